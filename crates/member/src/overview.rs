//! Reports the state of this member and of the others to the console. It needs no leader.

use std::time::Duration;

use futures_util::future::join_all;
use proto::etcdserverpb::AlarmType;
use serde_json::{Value, json};
use state::membership::{Member as ClusterMember, id_to_hex};
use transport::metrics::Histogram;

use crate::Member;
use crate::metrics::recent::{self, Sample};
use crate::peer::client::RequestError;

const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The values of this moment.
pub fn sample(member: &Member) -> Sample {
    let total = |times: &Histogram| (times.counts().sum::<u64>(), times.sum().as_secs_f64());
    let (metrics, links) = (&member.metrics, member.links.counts());
    let round_trips = links.iter().map(|(.., peer)| total(&peer.round_trip));
    Sample {
        time: recent::now(),
        reads: metrics.ranges.get() + metrics.calls().ranges.get(),
        writes: metrics.puts.get() + metrics.deletes.get(),
        syncs: total(&metrics.wal_fsync),
        round_trips: round_trips.fold((0, 0.0), |sum, one| (sum.0 + one.0, sum.1 + one.1)),
        size: member.view.load().file_bytes(),
        memory: member.settings().memory.used(),
    }
}

/// The state of this member.
pub fn report(member: &Member) -> Value {
    let (view, memory) = (member.view.load(), &member.settings().memory);
    let (now, before) = (sample(member), member.metrics.recent.minute_ago());
    let mean = |now: (u64, f64), before: (u64, f64)| {
        (now.0 > before.0).then(|| (now.1 - before.1) / (now.0 - before.0) as f64)
    };
    let sides = member.tls.each().into_iter().filter(|side| side.is_used());
    json!({
        "program": concat!("Quorate ", env!("CARGO_PKG_VERSION")),
        "leader": id_to_hex(member.raft.get().leader),
        "applied": view.applied().0,
        "revision": view.revision().to_string(),
        "keys": view.readable_key_count(),
        "size": now.size,
        "quota": member.settings().quota_shown,
        "memory": now.memory,
        "memoryLimit": memory.limit(),
        "isMemoryShort": memory.is_short(),
        "isOutOfService": member.raft.is_quarantined(),
        "syncSeconds": mean(now.syncs, before.syncs),
        "roundTripSeconds": mean(now.round_trips, before.round_trips),
        "damagedFiles": member.metrics.damaged_files.get(),
        "backups": member.backups.as_ref().map(|backups| backups.report()),
        "certificatesEnd": sides.flat_map(|side| side.ends()).map(|(_, end)| end).min(),
    })
}

/// All members, the alarms, and this member's last hour.
pub async fn overview(member: &Member) -> Value {
    let (list, alarms) = {
        let view = member.view.load();
        (view.members().list(), view.alarms().get(0))
    };
    let alarms = alarms.iter().map(|alarm| {
        let kind = AlarmType::try_from(alarm.alarm).unwrap_or_default();
        json!({ "member": id_to_hex(alarm.member_id), "kind": kind.as_str_name() })
    });
    let mut hour = member.metrics.recent.samples();
    hour.push(sample(member));
    json!({
        "self": id_to_hex(member.member_id),
        "members": join_all(list.iter().map(|other| row(member, other))).await,
        "alarms": alarms.collect::<Vec<_>>(),
        "hour": hour,
        "slow": member.metrics.recent.slow(),
    })
}

async fn row(member: &Member, other: &ClusterMember) -> Value {
    let (client, urls) = (&member.peer_client, other.peer_urls());
    let answer = if other.id == member.member_id {
        Ok(report(member))
    } else {
        match client
            .report((other.id, urls), member.identity(), PEER_TIMEOUT)
            .await
        {
            // etcd and our earlier versions know only this path.
            Err(RequestError::Refused { status, .. }) if status == 404 => {
                let versions = client.version(urls, PEER_TIMEOUT).await;
                versions.map(|versions| json!({ "program": format!("etcd {}", versions.server) }))
            }
            answer => answer,
        }
    };
    json!({
        "id": id_to_hex(other.id),
        "name": other.name,
        "peerURLs": urls,
        "clientURLs": other.client_urls,
        "isLearner": other.is_learner,
        "error": answer.as_ref().err().map(ToString::to_string),
        "report": answer.ok(),
    })
}
