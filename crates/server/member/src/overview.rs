//! Collects the state of all members for the console and `quorate status`. It needs no leader.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use auth::TokenKind;
use client::{Vantage, dialable};
use cluster::identity::{Relation, relate};
use cluster::{PeerStatus, RemoteCluster};
use futures_util::future::{join, join_all};
use health::{Alarm, Assessed, Id, Neighbor, Overview, Report, Sample};
use metrics::recent;
use proto::etcdserverpb::AlarmType;
use state::membership::Member as ClusterMember;
use transport::metrics::Histogram;

use crate::Member;
use crate::notices::Topic;
use crate::own_status::own_status;
use crate::peer::client::RequestError;
use crate::peer::client::survey::Query;

/// `quorate status` waits this long for a starting member, before it gets the reason instead.
pub const STATUS_DELAY: Duration = Duration::from_secs(1);
const PEER_TIMEOUT: Duration = Duration::from_secs(1);
/// Keeps a report within the size limit of a peer response.
const NEIGHBORS_MAX: usize = 32;

/// The current counters and gauges.
pub fn sample(member: &Member) -> Sample {
    let total = |times: &Histogram| (times.counts().sum::<u64>(), times.sum().as_secs_f64());
    let metrics = &member.metrics;
    let links = member.links.counts();
    let round_trips = links.iter().map(|(.., peer)| total(&peer.round_trip));
    Sample {
        time: recent::now(),
        reads: metrics.ranges.get() + metrics.calls().ranges.get(),
        writes: metrics.puts.get() + metrics.deletes.get(),
        syncs: total(&metrics.wal_fsync),
        round_trips: round_trips.fold((0, 0.0), |sum, one| (sum.0 + one.0, sum.1 + one.1)),
        size: member.view.load().counted_bytes(),
        memory: member.settings().memory.used(),
    }
}

/// Records the samples for the console's graphs, and reports lost audit entries. Never returns.
pub async fn record_samples(member: std::sync::Arc<Member>) {
    let mut dropped = 0;
    let mut tls_failures = 0;
    loop {
        member
            .neighbors
            .earlier_tls_failures
            .store(tls_failures, Ordering::Relaxed);
        tls_failures = member.tls.members.counts.failed.get();

        let total = member.audit.as_ref().map_or(0, |audit| audit.dropped.get());
        if std::mem::replace(&mut dropped, total) < total {
            member.notices().report(
                Topic::AUDIT,
                "the audit log is losing entries; check its disk",
                "",
            );
        }

        member.metrics.recent.add(sample(&member));
        member.metrics.attribution.advance();
        member.witness.read_certificate().await;
        tokio::time::sleep(recent::SAMPLE_EVERY).await;
    }
}

/// The state of this member.
pub fn report(member: &Member) -> Report {
    let view = member.view.load();
    let memory = &member.settings().memory;
    let now = sample(member);
    let before = member.metrics.recent.minute_ago();
    let mean = |now: (u64, f64), before: (u64, f64)| {
        (now.0 > before.0).then(|| (now.1 - before.1) / (now.0 - before.0) as f64)
    };

    let managed = member.settings().managed.as_ref();
    let sides = member.tls.each().into_iter().filter(|side| side.is_used());
    let neighbors = member.neighbors.found.load();
    let neighbors = neighbors.iter().take(NEIGHBORS_MAX).map(|other| Neighbor {
        revision_max: other.revision_max.map(|max| max.to_string()),
        ..neighbor(
            member,
            &other.url,
            &other.cluster,
            other.relation,
            other.listed,
        )
    });

    let last = own_status(member).log.map(|log| log.last);
    let advertised = &member.settings().advertised_peer_urls;
    let has_moved = view
        .members()
        .get(member.member_id)
        .is_some_and(|own| own.peer_urls() != advertised);

    // The default of this option depends on the cluster.
    let mut settings = member.settings().shared.clone();
    if let Some(value) = settings.get_mut("ETCD_ENABLE_V2") {
        *value = member.enables_v2().to_string();
    }

    Report {
        program: concat!("Quorate ", env!("CARGO_PKG_VERSION")).to_owned(),
        lineage: member
            .lineage()
            .filter(|it| !it.is_pending())
            .map(|it| Id(it.id)),
        last_entry: last.map(|last| (last.term, last.index)),
        leader: Some(Id(member.raft.get().leader)),
        applied: Some(view.applied().0),
        revision: Some(view.revision().to_string()),
        keys: Some(view.readable_key_count()),
        v2_keys: Some(view.v2().key_count()).filter(|count| *count > 0),
        size: Some(now.size),
        quota: Some(member.settings().quota_shown),
        memory: Some(now.memory),
        memory_limit: Some(memory.limit()),
        memory_of_others: Some(memory.foreign()).filter(|bytes| *bytes > 0),
        memory_freed_by_restart: memory.freed_by_restart(),
        is_memory_short: memory.is_short(),
        is_disk_full: member.raft.disks().blocking == replica::DiskState::Full,
        can_acknowledge: Some(own_status(member).can_acknowledge()),
        is_disk_stalled: member.is_disk_stalled(),
        is_open: member.settings().has_open_port && !view.auth().is_enabled(),
        is_starting: member.state().admitted_at().is_none(),
        state: Some(member.state().get()),
        cause: member.state().cause(),
        installation: Some(member.settings().installation.clone()),
        advertised_peer_urls: if has_moved {
            advertised.clone()
        } else {
            Vec::new()
        },
        neighbors: neighbors.collect(),
        notices: notices(member),
        confirmation_file: member.confirmation_file.load().as_deref().cloned(),
        settings,
        is_read_replica: member.is_read_replica(),
        is_quarantined: member.raft.is_quarantined(),
        is_disputed: member.verdicts.is_disputed(),
        sync_seconds: mean(now.syncs, before.syncs),
        round_trip_seconds: mean(now.round_trips, before.round_trips),
        corrupt_files: member.metrics.corrupt_files.get(),
        repaired_files: member.metrics.repaired_files.get(),
        backups: Some(member.backups.as_ref().map(|backups| backups.report())),
        witness: witness_report(member),
        certificate_lifetime: managed.map(|managed| managed.lifetime),
        witness_certificate_expiry: witness_certificate_expiry(member),
        certificate_expiry: sides.flat_map(|side| side.ends()).map(|(_, end)| end).min(),
        ..Report::default()
    }
}

/// The Unix time at which the certificate for the witness's store expires.
pub fn witness_certificate_expiry(member: &Member) -> Option<i64> {
    member
        .raft
        .get()
        .witness
        .and(member.witness.certificate_expiry())
}

/// This member's view of the witness. `None` without one, and on a learner.
pub fn witness_report(member: &Member) -> Option<health::Witness> {
    let status = member.raft.get().witness?;
    Some(health::Witness {
        url: member.view.load().members().witness()?.url.clone(),
        is_alone: status.is_alone,
        is_ready: status.is_ready,
        problem: (status.problem).map(|problem| witness::explain(problem).name.to_owned()),
        error: status.problem.and(member.witness.last_error()),
    })
}

/// The cause and the remedy, if this member has no leader and cannot get the witness's vote.
/// Reveals no more than the metrics do, so it needs no login.
pub fn witness_outage(member: &Member) -> Option<String> {
    let raft = member.raft.get();
    let text = witness::explain(raft.witness.filter(|_| raft.leader == 0)?.problem?);
    Some(format!("no leader: {}; {}", text.cause, text.remedy))
}

/// Names the members that keep a new cluster from electing its first leader.
pub fn missing_founders(member: &Member) -> Option<String> {
    let members = member.view.load().members().list();
    // Publishing client URLs needs a quorum.
    let has_formed = members.iter().any(|other| !other.client_urls.is_empty());
    if has_formed || member.raft.has_leader() {
        return None;
    }

    let missing: Vec<_> = members
        .iter()
        .filter(|other| other.id != member.member_id && member.connected_for(other.id).is_none())
        .map(|other| format!("{} at {}", other.name, other.peer_urls().join(",")))
        .collect();
    (!missing.is_empty())
        .then(|| format!("the new cluster is waiting for {}", missing.join(" and ")))
}

/// The peer URLs of this member and of another founder, if their cluster tokens keep this one
/// waiting. A founder that already serves comes first, because its token must stay.
pub fn token_differs(member: &Member) -> Option<(String, String)> {
    let own = own_status(member);
    let neighbors = member.neighbors.found.load();
    let other = neighbors
        .iter()
        .filter(|other| own.awaits_with_other_token(&other.cluster))
        .min_by_key(|other| other.cluster.is_unformed())?;
    let own_urls = &member.settings().advertised_peer_urls;
    Some((own_urls.join(","), other.url.clone()))
}

/// Whether this member waits for a new cluster, although a running one has added it.
pub fn is_added_elsewhere(member: &Member) -> bool {
    let own_urls = &member.settings().advertised_peer_urls;
    let neighbors = member.neighbors.found.load();
    neighbors
        .iter()
        .any(|other| other.cluster.awaits_added(own_urls))
        && own_status(member).is_unformed()
}

/// The peer URL of an added member, this one or another, that has bootstrapped a new cluster.
pub fn added_as_new(member: &Member) -> Option<String> {
    if is_added_elsewhere(member) {
        return Some(member.settings().advertised_peer_urls.join(","));
    }

    let neighbors = member.neighbors.found.load();
    let mut unformed = neighbors.iter().filter(|other| other.cluster.is_unformed());
    let added =
        unformed.find(|other| own_status(member).awaits_added(std::slice::from_ref(&other.url)));
    added.map(|other| other.url.clone())
}

/// All members, the alarms, the findings, and this member's last hour.
pub async fn overview(member: &Member) -> Assessed {
    let (list, alarms, is_corrupt) = {
        let view = member.view.load();
        let is_corrupt = view.alarms().is_on(AlarmType::Corrupt);
        (view.members().list(), view.alarms().get(0), is_corrupt)
    };
    let alarms = alarms.iter().map(|alarm| {
        let kind = AlarmType::try_from(alarm.alarm).unwrap_or_default();
        Alarm {
            member: Id(alarm.member_id),
            kind: kind.as_str_name().to_owned(),
            is_quarantine: kind == AlarmType::Corrupt && !is_corrupt,
        }
    });

    let mut hour = member.metrics.recent.samples();
    hour.push(sample(member));

    let rows = join_all(list.iter().map(|other| row(member, other)));
    let (rows, untrusted) = join(rows, untrusted_predecessors(member, &list)).await;
    let (members, neighbors): (_, Vec<_>) = rows.into_iter().unzip();

    let ancestry = member.ancestry();
    let overview = Overview {
        collector: Some(Id(member.member_id)),
        cluster: Some(Id(member.cluster_id)),
        ancestry: (!ancestry.is_empty()).then(|| ancestry.encode()),
        lineage: member.lineage().map(|lineage| lineage.encode()),
        neighbors: neighbors.into_iter().flatten().chain(untrusted).collect(),
        members,
        alarms: alarms.collect(),
        hour: Some(hour),
        slow: Some(member.metrics.recent.slow()),
        largest_prefixes: Vec::new(),
    };
    health::assess(overview, recent::now() as i64)
}

/// The state of a member, and the other cluster at its address, if there is one.
async fn row(member: &Member, other: &ClusterMember) -> (health::Member, Option<Neighbor>) {
    let client = &member.peer_client;
    let urls = other.peer_urls();
    let mut row = health::Member {
        id: Id(other.id),
        name: other.name.clone(),
        peer_urls: urls.to_vec(),
        client_urls: other.client_urls.clone(),
        dial_urls: dialable(&other.client_urls, urls, Vantage::AnyHost),
        is_learner: other.is_learner,
        ..health::Member::default()
    };

    let survey = || client.survey(urls.to_vec(), Query::within(PEER_TIMEOUT));
    if other.id == member.member_id {
        let mut own = report(member);
        if let Some(managed) = &member.settings().managed {
            let members = member.view.load().members().list();
            managed
                .ask_peers(client, member.identity(), members, PEER_TIMEOUT)
                .await;
            managed.report(&member.view.load(), member.cluster_id, &mut own);
        }
        if !own.advertised_peer_urls.is_empty() && !member.other_voters().is_empty() {
            row.serves_peers = Some(survey().await.responds(member.cluster_id, urls));
        }
        row.report = Some(own);
        return (row, None);
    }

    let answer = client
        .report((other.id, urls), member.identity(), PEER_TIMEOUT)
        .await;
    row.serves_peers = Some(answer.is_ok());
    row.error = answer.as_ref().err().map(ToString::to_string);

    let Err(RequestError::Refused { status, .. }) = answer else {
        row.report = answer.ok();
        // With the operator's own certificates, an unknown CA is usually a mistake in the options.
        let error = row
            .error
            .as_deref()
            .filter(|_| member.settings().managed.is_some());
        let stranger =
            error.and_then(|error| neighbor_by_tls(&urls.join(","), error, Some(row.id)));
        return (row, stranger);
    };

    // The process at this address refused the request. Find out what it is.
    let own = own_status(member).process();
    let mut stranger = None;
    for (url, found) in survey().await.0 {
        match &found {
            PeerStatus::Member(found) if !own.shares_lineage_with(&found.process()) => {
                let relation = relate(&own, &found.process());
                stranger = Some(neighbor(member, &url, found, relation, Some(other.id)));
            }
            PeerStatus::Member(found) if found.log.is_none_or(|log| log.member_id == other.id) => {
                row.serves_peers = Some(true)
            }
            PeerStatus::Applicant(_) | PeerStatus::Starting(_) | PeerStatus::Waiting(_) => {
                row.waiting = found.member().err().map(str::to_owned)
            }
            _ => {}
        }
    }

    // etcd has no report, but it serves its version.
    if status == 404
        && row.serves_peers == Some(true)
        && let Ok(versions) = client.version(urls, PEER_TIMEOUT).await
    {
        row.error = None;
        row.report = Some(Report {
            program: format!("etcd {}", versions.server),
            ..Report::default()
        });
    }
    (row, stranger)
}

/// The members of a replaced cluster that a CA rotation keeps from learning of the recovery.
///
/// They keep calling this member, unlike an unrelated cluster that has taken over their hosts.
async fn untrusted_predecessors(member: &Member, members: &[ClusterMember]) -> Vec<Neighbor> {
    let earlier = member
        .neighbors
        .earlier_tls_failures
        .load(Ordering::Relaxed);
    if member.tls.members.counts.failed.get() == earlier {
        return Vec::new();
    }

    let mut urls = member.ancestry().former_urls;
    urls.retain(|url| {
        members
            .iter()
            .all(|listed| !listed.peer_urls().contains(url))
    });

    let survey = member
        .peer_client
        .survey(urls, Query::within(PEER_TIMEOUT))
        .await;
    let found = survey
        .0
        .iter()
        .filter_map(|(url, status)| neighbor_by_tls(url, status.member().err()?, None));
    found
        .filter(|other| other.relation == health::Relation::Untrusted)
        .collect()
}

fn neighbor_by_tls(url: &str, error: &str, listed: Option<Id>) -> Option<Neighbor> {
    Some(Neighbor {
        url: url.to_owned(),
        relation: health::relation_by_tls(error)?,
        listed,
        ..Neighbor::default()
    })
}

fn neighbor(
    member: &Member,
    url: &str,
    found: &RemoteCluster,
    relation: Relation,
    listed: Option<u64>,
) -> Neighbor {
    // Use only the responder's entry: its member list may also have addresses at which this
    // cluster's members run.
    let responder = found.member_at(&[url.to_owned()]);
    Neighbor {
        url: url.to_owned(),
        cluster: Id(found.id),
        lineage: found.process().lineage_id().map(Id),
        revision: found.log.and_then(|log| Some(log.revision?.to_string())),
        revision_max: None,
        endpoints: responder
            .map(|it| dialable(&it.client_urls, it.peer_urls(), Vantage::Peer))
            .unwrap_or_default(),
        relation: relation.into(),
        is_loss_accepted: Neighbor::accepts_loss(&own_status(member).process(), &found.process()),
        listed: listed.map(Id),
        is_unformed: found.is_unformed(),
        token_differs_from: found
            .awaits_with_other_token(&own_status(member))
            .then(|| member.settings().advertised_peer_urls.join(",")),
        is_endpoint: false,
    }
}

/// The current notices. Adds those for failed reloads, which are logged where they happen.
fn notices(member: &Member) -> Vec<health::Notice> {
    let is_tls_stale = member
        .tls
        .each()
        .into_iter()
        .any(|side| side.counts.is_stale.get() > 0);
    let are_keys_stale =
        matches!(&member.settings().auth.tokens, TokenKind::Jwt(keys) if keys.is_stale());

    let now = Instant::now();
    for (topic, files, is_stale) in [
        (Topic::TLS_FILES, "TLS files", is_tls_stale),
        (Topic::TOKEN_KEYS, "--auth-token keys", are_keys_stale),
    ] {
        if is_stale {
            let text = format!(
                "cannot reload the {files}, so a restart would fail; the log names the file to fix"
            );
            member.notices().record(topic, &text, now);
        } else {
            member.notices().clear(topic);
        }
    }

    member.notices().current(now)
}
