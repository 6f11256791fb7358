//! Adds and removes the witness. Either voter can coordinate this. Results are texts for the
//! operator.

pub(crate) mod guard;

use std::fmt::Display;
use std::time::{Duration, Instant};

use proto::error::{Code, RpcError};
use proto::raftpb::ConfChange;
use replica::witness::Record;
use state::membership::{Member as ClusterMember, WITNESS_EXISTS, WITNESS_NEEDS_TWO, Witness};
use witness::{Location, Store};

use super::administrator::Administrator;
use super::changes;
use crate::peer::client::Coverage;
use crate::peer::client::witness_check::Check;
use crate::{Error, Member};

const POLL: Duration = Duration::from_millis(50);
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);
const READY_TIMEOUT: Duration = Duration::from_secs(15);
const VERSIONING_WARNING: &str = " Warning: the bucket has versioning, and a member that runs alone writes \
    17,280 versions a day. Expire noncurrent versions, or use a bucket without versioning.";

/// Adds a witness unless the cluster already has this one, and waits until both voters are ready.
/// Do not cancel it: that could leave a record behind.
pub async fn add(
    member: &Member,
    by: &Administrator,
    location: &Location,
) -> Result<String, Error> {
    let _changing = begin(member)?;
    let url = location.to_string();

    let existing = member.view.load().members().witness().cloned();
    if let Some(other) = existing.as_ref().filter(|witness| witness.url != url) {
        return Err(refused(format!(
            "{} (it is {})",
            WITNESS_EXISTS.text, other.url
        )));
    }
    let [partner] = member.other_voters().try_into().map_err(|others: Vec<_>| {
        let (text, voters) = (WITNESS_NEEDS_TWO.text, others.len() + 1);
        refused(format!(
            "{text}, but the cluster has {voters}; learners count only once they are promoted"
        ))
    })?;

    let mut warning = "";
    let done = match existing {
        Some(_) => format!("The cluster already has the witness {url}"),
        None => {
            check_support(member).await?;
            if create(member, by, &partner, url.clone())
                .await?
                .keeps_versions()
            {
                warning = VERSIONING_WARNING;
            }
            format!("Added the witness {url}")
        }
    };

    let ready = retry(READY_TIMEOUT, async || {
        ask(member, &partner, Check::Ready, PEER_TIMEOUT).await?;
        respond(member, Check::Ready).await
    });
    ready
        .await
        .map_err(|why| refused(format!("{done}, but it is not ready: {why}")))?;
    Ok(format!(
        "{done}. Either member can fail without stopping the cluster.{warning}"
    ))
}

/// Removes the witness, whatever the state of its store.
pub async fn remove(member: &Member, by: &Administrator) -> Result<String, Error> {
    let _changing = begin(member)?;
    let Some(witness) = member.view.load().members().witness().cloned() else {
        return Ok("The cluster has no witness.".into());
    };

    wait_for_voters(member).await.map_err(|other| {
        refused(format!(
            "{} is down or lagging, so the cluster would lose its quorum without the witness; \
             start that member and let it catch up, or first run `etcdctl member remove {:x}`",
            label(&other),
            other.id
        ))
    })?;
    by.confirm(member).await?;
    propose(member, witness.removal())
        .await
        .map_err(uncertain)?;

    let done = format!("Removed the witness {}.", witness.url);
    Ok(match retire(member, &witness).await {
        Ok(()) => done,
        Err(why) => format!(
            "{done} Its record was not retired: {why}. To reuse the key, delete it once no cluster \
             uses it."
        ),
    })
}

/// Runs a check on this member.
pub(crate) async fn respond(member: &Member, check: Check) -> Result<(), String> {
    let outcome = match check {
        Check::Probe { id, url } => match member.witness.open(&url) {
            Ok(mut store) => store.probe(id).await.map(drop),
            Err(why) => Err(why.to_string()),
        },
        Check::Ready => {
            let status = member.raft.get().witness.unwrap_or_default();
            let error = member.witness.last_error();
            let error = error.map(|why| format!(" ({why})")).unwrap_or_default();
            match status.problem.map(witness::explain) {
                Some(text) => Err(format!("{}{error}; {}", text.cause, text.remedy)),
                None if status.is_ready => Ok(()),
                None => Err("the members are not in sync yet; see `quorate status`".into()),
            }
        }
    };
    outcome.map_err(|why| attributed(member, why))
}

/// Takes the lock that excludes other witness commands on this member. Fails on a learner.
fn begin(member: &Member) -> Result<tokio::sync::MutexGuard<'_, ()>, Error> {
    let unavailable = |why| Error::new(Code::Unavailable, why);
    if member.raft.is_learner() {
        return Err(unavailable(
            "this member is a learner; pass a voting member in --endpoints",
        ));
    }
    let changing = member.witness.changing.try_lock();
    changing.map_err(|_| refused("another witness command is running; try again"))
}

async fn check_support(member: &Member) -> Result<(), Error> {
    let members = member.view.load().members().list();
    for other in members.iter().filter(|one| one.id != member.member_id) {
        let connected = retry(PEER_TIMEOUT, async || {
            let support = member.witness.is_supported_by(other.id);
            member.connected_for(other.id).and(support).ok_or(())
        });
        let why = match connected.await {
            Ok(true) => continue,
            Ok(false) => "runs etcd, which has no witness support; migrate it to Quorate",
            Err(()) => "is not connected, so its witness support is unknown; start or remove it",
        };
        return Err(refused(format!("{} {why}", label(other))));
    }
    Ok(())
}

async fn create(
    member: &Member,
    by: &Administrator,
    partner: &ClusterMember,
    url: String,
) -> Result<Store, Error> {
    let id = u64::from_le_bytes(machine::host::random()).max(1);
    let witness = Witness { id, url };
    let unusable = |why| refused(format!("cannot use {}: {why}", witness.url));

    let mut store = member.witness.open(&witness.url).map_err(refused)?;
    let expected = store.check_unused(member.cluster_id).await;
    let expected = expected.map_err(|why| unusable(attributed(member, why)))?;

    let prepared = match prepare(member, partner, &witness, &mut store, expected).await {
        Ok(()) => by.confirm(member).await.map_err(Error::from),
        Err(why) => Err(unusable(why)),
    };
    let failure = match prepared {
        Err(why) => why,
        Ok(()) => match propose(member, witness.addition()).await {
            Ok(()) => return Ok(store),
            Err(why) if [WITNESS_EXISTS, WITNESS_NEEDS_TWO].contains(why) => why.into(),
            // The change may still commit, and then needs its record.
            Err(why) => return Err(uncertain(why)),
        },
    };

    // If this fails, the next attempt explains the leftover record.
    let _ = store.retire(id).await;
    Err(failure)
}

/// Writes the new record, and has both voters probe it. Each must see the other's write.
async fn prepare(
    member: &Member,
    partner: &ClusterMember,
    witness: &Witness,
    store: &mut Store,
    expected: Option<String>,
) -> Result<(), String> {
    let Witness { id, url } = witness.clone();
    let written = store.write(&Record::new(id), expected.as_deref()).await;
    let advice = "a witness needs write permission and atomic conditional writes";
    written.map_err(|why| attributed(member, format!("{why}; {advice}")))?;

    ask(member, partner, Check::Probe { id, url }, PROBE_TIMEOUT).await?;
    match store
        .probe(id)
        .await
        .map_err(|why| attributed(member, why))?
    {
        2.. => Ok(()),
        _ => Err("the members see different copies of the record; give both the same store".into()),
    }
}

async fn retire(member: &Member, witness: &Witness) -> Result<(), String> {
    // A second entry, which the state rejects, waits until the removal's commit index is durable.
    // Until then, a sole voter that restarts would need the witness's vote.
    let repeated = propose(member, witness.removal()).await;
    if repeated != Err(&proto::error::MEMBER_NOT_FOUND) || wait_for_voters(member).await.is_err() {
        return Err("a member has not confirmed the removal".into());
    }

    let retired = async { member.witness.open(&witness.url)?.retire(witness.id).await };
    match retired.await {
        Ok(_) | Err(witness::Error::Missing) => Ok(()),
        Err(why) => Err(why.to_string()),
    }
}

/// Waits until the other voters have applied as much as this one. Fails with one that has not.
async fn wait_for_voters(member: &Member) -> Result<(), ClusterMember> {
    let (applied, client) = (member.view.load().applied(), &member.peer_client);
    for other in member.other_voters() {
        let current = retry(PEER_TIMEOUT, async || {
            let asked =
                client.coverage(other.peer_urls(), member.identity(), applied, PEER_TIMEOUT);
            let is_current =
                matches!(asked.await, Ok(Coverage::Reached)) && !member.raft.leads_alone();
            is_current.then_some(()).ok_or(())
        });
        current.await.map_err(|()| other.clone())?;
    }
    Ok(())
}

async fn propose(member: &Member, mut change: ConfChange) -> Result<(), &'static RpcError> {
    change.id = Some(member.ids.next());
    changes::submit(member, change).await.map(drop)
}

async fn ask(
    member: &Member,
    other: &ClusterMember,
    check: Check,
    timeout: Duration,
) -> Result<(), String> {
    let (client, me) = (&member.peer_client, member.identity());
    let response = client
        .check_witness(other.peer_urls(), me, &check, timeout)
        .await;
    response.map_err(|why| {
        format!(
            "{} did not respond: {why}; check that it runs",
            label(other)
        )
    })?
}

async fn retry<T, E>(limit: Duration, attempt: impl AsyncFn() -> Result<T, E>) -> Result<T, E> {
    let begun = Instant::now();
    loop {
        match attempt().await {
            Err(_) if begun.elapsed() < limit => tokio::time::sleep(POLL).await,
            outcome => return outcome,
        }
    }
}

fn label(member: &ClusterMember) -> String {
    match member.name.as_str() {
        "" => format!("member {:x}", member.id),
        name => format!("member {name}"),
    }
}

/// Prefixes a failure with this member's name.
fn attributed(member: &Member, why: String) -> String {
    let own = member
        .view
        .load()
        .members()
        .get(member.member_id)
        .map(label);
    format!("{}: {why}", own.as_deref().unwrap_or("this member"))
}

fn refused(why: impl Display) -> Error {
    Error::new(Code::FailedPrecondition, why.to_string())
}

fn uncertain(why: &RpcError) -> Error {
    let text = format!(
        "{}; the change may still take effect, so repeat the command",
        why.text
    );
    Error::new(Code::Unavailable, text)
}
