//! What must hold after each step. [`super::advice`] checks the commands that messages recommend.

use std::collections::BTreeSet;
use std::time::Duration;

use conformance::dns::{Resolved, resolve};
use conformance::grpc::{self, Failure};
use proto::etcdserverpb as pb;

use super::client::User;
use super::data::{ADDRESS, CANARY, Keys, ROUND, web_address};
use super::rules::Rule;
use super::world::{Outcome, World, require, retry, retry_for};
use super::{advice, rules, status};

/// Time for a verdict to reach DNS and the backups, after clients have seen it.
const VERDICT_SPREADS: Duration = Duration::from_secs(15);
/// What a quarantined member answers.
const QUARANTINED: &str = "there is no connection available";

pub fn all(world: &mut World, compacts: bool) -> Outcome {
    let revision = rules::cluster_works(world, Rule::KeepsWorking)?;
    rules::one_cluster(world)?;
    rules::outsiders_stay_apart(world)?;
    if compacts {
        let compact = ["compact", &revision.to_string()];
        world.etcdctl(world.sound()[0], &compact, Some("has been compacted"))?;
    }
    if world.settings.is_managed() {
        certificates(world)?;
    }
    for member in world.serving() {
        serves_the_model(world, member, &format!("m{member}"))?;
    }
    membership(world)?;
    let expected = world.diverged.map(|member| world.id(member)).transpose()?;
    let alarms = alarms(world)?;
    let is_right = alarms.iter().all(|id| Some(*id) == expected);
    require(
        is_right,
        format!("members with the right data have an alarm: {alarms:x?}"),
    )?;
    // Before the verdict nobody knows which data is right, so the backups may wait for it.
    let has_ours = world.sound().iter().any(|m| !world.cluster[*m].runs_etcd());
    if world.diverged.is_none() && has_ours && world.settings.cluster.backups {
        await_backup(world, revision)?;
        world.with_trial_host(|world, host| {
            restore_newest(world, host)?;
            world.start(host);
            serves_the_model(world, host, "the restored backup")
        })?;
    }
    witness(world)?;
    let report = status::matches_the_processes(world)?;
    advice::suits_the_installation(world, &report)
}

/// Each member has completed `init` or `join`, accepts a write with the current client certificate,
/// and rejects the revoked ones.
fn certificates(world: &mut World) -> Outcome {
    for user in [&world.root, &world.app, &world.guest] {
        user.disconnect();
    }
    for member in world.serving() {
        if !world.cluster[member].runs_as_service() {
            world.cluster[member].outcome()?;
        }
        let key = format!("/app/through/m{member}/{}", world.data().round);
        let put = grpc::put_request(key.clone(), "");
        retry(&format!("m{member} accepts a write"), || {
            world
                .app
                .call::<_, pb::PutResponse>(&world.cluster, member, grpc::PUT, &put)
        })?;
        world.data().keys.insert(key, String::new());
        for revoked in &world.revoked {
            retry(&format!("m{member} rejects a revoked certificate"), || {
                require(revoked.is_locked_out(&world.cluster[member]), "it does not")
            })?;
        }
    }
    Ok(())
}

/// With a witness, either member may fail, or one reports that it runs alone. A recovered cluster
/// has no witness.
fn witness(world: &World) -> Outcome {
    if !world.settings.cluster.witness {
        return Ok(());
    }
    match world.sound()[..] {
        [survivor] => world.cluster.wait_alone(survivor),
        _ if world.has_witness => {
            world.cluster.wait_protected();
        }
        _ => {
            let [enabled] = world.cluster.metrics(0, ["quorate_witness_enabled"])?;
            require(enabled == 0.0, "the recovery has kept the witness")?;
        }
    }
    Ok(())
}

/// Keys, permissions and DNS records.
pub fn serves_the_model(world: &mut World, host: usize, who: &str) -> Outcome {
    let keys = world.await_keys(host)?;
    let compared = world.data().compare(&keys);
    if let Err(why) = compared {
        world.journal.violation(format!(
            "{who} does not have the acknowledged writes: {why}"
        ));
        return Ok(());
    }
    let dns = world.cluster[host].dns_socket();
    let may_read = |user: &User| {
        let request = pb::RangeRequest {
            key: ROUND.into(),
            ..Default::default()
        };
        retry(
            &format!("{who} checks a permission"),
            || match user.call::<_, pb::RangeResponse>(&world.cluster, host, grpc::RANGE, &request)
            {
                Err(why) if why.message().contains("permission denied") => Ok(false),
                read => read.map(|_| true),
            },
        )
    };
    if world.settings.cluster.users && (!may_read(&world.app)? || may_read(&world.guest)?) {
        world
            .journal
            .violation(format!("{who} has lost users or permissions"));
    }
    if world.cluster[host].runs_etcd() {
        return Ok(());
    }
    let only = |address: String| Resolved::Addresses(vec![address]);
    let web = only(web_address(world.data().round));
    retry(&format!("DNS of {who} follows the keys"), || {
        let found = resolve(dns, "web")?;
        require(found == web, format!("{found:?}, expected {web:?}"))
    })?;
    let canary = retry(&format!("DNS of {who} answers"), || {
        match resolve(dns, "canary")? {
            Resolved::ServFail => Err("SERVFAIL".to_owned()),
            addresses => Ok(addresses),
        }
    })?;
    if canary != only(ADDRESS.into()) {
        world
            .journal
            .violation(format!("DNS of {who} answers {canary:?} for {ADDRESS}"));
    }
    Ok(())
}

/// Each member lists exactly the operator's voters, and the read replicas as learners.
fn membership(world: &World) -> Outcome {
    let replicas = world.settings.replicas();
    let entry = |m: &usize| (vec![world.cluster[*m].peer_url()], replicas.contains(m));
    let expected: BTreeSet<_> = world.members.iter().chain(&replicas).map(entry).collect();
    let request = pb::MemberListRequest { linearizable: true };
    for member in world.serving() {
        retry(
            &format!("the member list of m{member} is as expected"),
            || {
                let response: pb::MemberListResponse = world
                    .call(member, grpc::MEMBER_LIST, &request)
                    .map_err(|why| why.to_string())?;
                let listed = response.members.into_iter();
                let listed: BTreeSet<_> = listed.map(|m| (m.peer_ur_ls, m.is_learner)).collect();
                require(
                    listed == expected,
                    format!("{listed:?}, expected {expected:?}"),
                )
            },
        )?;
    }
    Ok(())
}

/// The ids that `alarm list` names.
pub fn alarms(world: &World) -> Outcome<Vec<u64>> {
    let response: pb::AlarmResponse = world.insist(grpc::ALARM, &pb::AlarmRequest::default())?;
    Ok(response
        .alarms
        .iter()
        .map(|alarm| alarm.member_id)
        .collect())
}

pub fn is_quarantined<T>(read: &Result<T, Failure>) -> bool {
    read.as_ref().is_err_and(|why| why.message() == QUARANTINED)
}

pub fn has_right_canary(keys: &Keys) -> bool {
    keys.get(CANARY)
        .is_some_and(|value| value.starts_with(ADDRESS))
}

/// A member that is known to differ serves neither keys nor DNS records.
pub fn serves_nothing(world: &World, member: usize) {
    let dns = world.cluster[member].dns_socket();
    let refuses = retry_for(VERDICT_SPREADS, "it serves nothing", || {
        require(world.keys(member, true).is_err(), "it serves keys")?;
        match resolve(dns, "canary") {
            Ok(Resolved::Addresses(found)) => Err(format!("its DNS answers {found:?}")),
            Ok(Resolved::ServFail) | Err(_) => Ok(()),
        }
    });
    if let Err(why) = refuses {
        world
            .journal
            .violation(format!("m{member} is known to differ; {why}"));
    }
}

/// After a verdict, a restore fails or has the right value. It may be of an earlier point.
pub fn restores_no_wrong_data(world: &mut World) {
    let checked = retry_for(VERDICT_SPREADS, "a restore fails or is right", || {
        let is_right = world.with_trial_host(|world, host| {
            if restore(world, host, &[host], &[]).is_err() {
                return Ok(true);
            }
            world.start(host);
            let keys = world.await_keys(host)?;
            Ok(has_right_canary(&keys) || keys.is_empty())
        })?;
        require(
            is_right,
            "it exits 0 with the value of the quarantined member",
        )
    });
    if let Err(why) = checked {
        world.journal.violation(why);
    }
}

/// Waits until the leader reports that the backups have this revision.
pub fn await_backup(world: &mut World, revision: i64) -> Outcome {
    retry("the backups have all writes", || {
        let leader = world.leader()?;
        if world.cluster[leader].runs_etcd() {
            let ours = world
                .sound()
                .into_iter()
                .find(|m| !world.cluster[*m].runs_etcd());
            world.try_to_lead(ours.expect("a member runs Quorate"))?;
            return Err("etcd led".to_owned());
        }
        let [stored, age] = world.cluster.metrics(
            leader,
            [
                "quorate_backup_restorable_revision",
                "quorate_backup_restorable_age_seconds",
            ],
        )?;
        let is_stored = stored >= revision as f64 && age == 0.0;
        require(
            is_stored,
            format!("m{leader} reports revision {stored} of {revision}, age {age}"),
        )
    })
}

/// A new leader may begin a timeline at any moment, and until its first full backup a restore fails.
pub fn restore_newest(world: &World, host: usize) -> Outcome {
    retry("a restore", || restore(world, host, &[host], &[])).map(drop)
}

/// `backup restore` into the data directory of a host. Returns what it printed.
pub fn restore(world: &World, host: usize, cluster: &[usize], point: &[&str]) -> Outcome<String> {
    let from = format!(
        "--from={}",
        world.cluster.backup_url.as_ref().expect("a repository")
    );
    let run = |line: &[&str]| {
        restore_with(
            world,
            host,
            cluster,
            &[&["backup", "restore", &from], point, line].concat(),
        )
    };
    with_timeline(world, run)
}

/// Runs a command that reads the backups, again with `--timeline` if it has reason to ask for that.
pub fn with_timeline(world: &World, run: impl Fn(&[&str]) -> Outcome<String>) -> Outcome<String> {
    run(&[]).or_else(|why| {
        // The operator knows of the snapshot restore, and chooses the last timeline that is offered.
        let offered = why
            .rsplit_once("  --timeline ")
            .and_then(|(_, rest)| rest.split_once(':'));
        match offered.filter(|_| world.has_reused_id) {
            Some((number, _)) => run(&["--timeline", number]),
            None => Err(why),
        }
    })
}

/// Runs a restore command with the flags that describe the new member.
pub fn restore_with(
    world: &World,
    host: usize,
    cluster: &[usize],
    command: &[&str],
) -> Outcome<String> {
    let host = &world.cluster[host];
    let flags = [
        format!("--name={}", host.name),
        format!("--data-dir={}", host.data_dir().display()),
        format!("--initial-advertise-peer-urls={}", host.peer_url()),
        format!("--initial-cluster={}", world.cluster.cluster_of(cluster)),
    ];
    world.tool(&[command, &flags.each_ref().map(String::as_str)].concat())
}
