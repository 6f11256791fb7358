//! Answers `etcdserverpb.Maintenance`.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use config::VERSION_ETCD;
use member::Error;
use member::backend_file::Backup;
use member::reads::{beside, hash_of};
use member::{Member, defragment};
use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::membershippb::DowngradeInfoSetRequest;
use replica::{MemberId, Reply, Request};
use state::version::Version;
use state::{ReadView, Response};
use tokio::sync::OwnedSemaphorePermit;

use super::kv::unexpected;
use super::snapshot;
use crate::access;
use crate::admission::{Cost, admitted};
use crate::call::Call;
use crate::message::{Requests, Responses};

/// Returns the state of this member, from its own knowledge. Works in every state of the cluster.
pub(crate) async fn status(
    call: &Call,
    _request: pb::StatusRequest,
) -> Result<pb::StatusResponse, Error> {
    let member = call.member();
    let raft = member.raft.get();
    let view = member.view.load();
    let downgrade = view.cluster_version().downgrade_target.clone();
    Ok(pb::StatusResponse {
        header: member.header(view.revision()),
        version: VERSION_ETCD.to_owned(),
        db_size: signed(view.file_bytes()),
        leader: raft.leader,
        raft_index: raft.committed,
        raft_term: raft.term,
        raft_applied_index: view.applied().0,
        errors: errors(member, raft.leader, &view),
        db_size_in_use: signed(view.live_bytes()),
        is_learner: raft.is_learner,
        storage_version: storage_version(&view),
        db_size_quota: signed(member.settings().quota_shown),
        downgrade_info: Some(pb::DowngradeInfo {
            enabled: downgrade.is_some(),
            target_version: downgrade.unwrap_or_default(),
        }),
    })
}

fn errors(member: &Member, leader: u64, view: &ReadView) -> Vec<String> {
    let mut errors = Vec::new();
    if leader == 0 {
        errors.push(error::NO_LEADER.text.to_owned());
    }

    let memory = &member.settings().memory;
    if memory.is_short() {
        let used = memory.needed() >> 20;
        let limit = memory.limit() >> 20;
        let others = match memory.foreign() >> 20 {
            0 => String::new(),
            mib => format!(", and others in its cgroup use {mib} MiB"),
        };
        errors.push(format!(
            "quorate: memory is short ({used} of {limit} MiB{others}), puts are refused"
        ));
    }

    // Each alarm is formatted as Go prints its protobuf message.
    errors.extend(view.alarms().get(0).into_iter().map(|alarm| {
        let kind = pb::AlarmType::try_from(alarm.alarm).map_or_else(
            |_| alarm.alarm.to_string(),
            |kind| kind.as_str_name().to_owned(),
        );
        format!("memberID:{} alarm:{kind}", alarm.member_id)
    }));
    errors
}

/// Version of the data format in snapshots: the cluster's version without the patch number. Empty
/// until the cluster has agreed on one.
pub(crate) fn storage_version(view: &ReadView) -> String {
    let version = view.cluster_version().version;
    version.map_or_else(String::new, |version| version.minor_only().to_string())
}

pub(crate) async fn alarm(
    call: &Call,
    mut request: pb::AlarmRequest,
) -> Result<pb::AlarmResponse, Error> {
    match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => {}
        Ok(_) => access::need_administrator(call).await?,
        Err(_) => return Err(Error::from(&error::UNKNOWN_METHOD)),
    }

    let activates_none = request.alarm == pb::AlarmType::None as i32
        && request.action == AlarmAction::Activate as i32;
    if activates_none {
        // Between members this is a quarantine (`state::alarm`). From a client it has no effect.
        request.member_id = 0;
    }

    let request = pb::InternalRaftRequest {
        alarm: Some(request),
        ..Default::default()
    };
    match call.response(Cost::Request, request).await? {
        Response::Alarm(mut response) => {
            call.member().complete(&mut response.header);
            Ok(response)
        }
        other => Err(unexpected(&other)),
    }
}

/// Frees disk space now.
pub(crate) async fn defragment(
    call: &Call,
    _request: pb::DefragmentRequest,
) -> Result<pb::DefragmentResponse, Error> {
    admitted(call, Cost::LongCall, defragment::defragment(call.member())).await?;
    let header = call.member().header(call.member().view.load().revision());
    Ok(pb::DefragmentResponse { header })
}

/// Hashes all data. This takes long, so it does not run on the connection's thread.
pub(crate) async fn hash(
    call: &Call,
    _request: pb::HashRequest,
) -> Result<pb::HashResponse, Error> {
    let place = admitted(call, Cost::LongCall, call.member().long_calls.hash()).await?;
    let view = call.member().view.load_full();
    let revision = view.revision();
    let begun = Instant::now();
    let hash = beside(place, move || view.hash()).await??;
    call.member().metrics.hash.observe(begun.elapsed());
    Ok(pb::HashResponse {
        header: call.member().header(revision),
        hash,
    })
}

pub(crate) async fn hash_kv(
    call: &Call,
    request: pb::HashKvRequest,
) -> Result<pb::HashKvResponse, Error> {
    let hash = admitted(
        call,
        Cost::LongCall,
        hash_of(call.member(), request.revision),
    )
    .await?;
    Ok(pb::HashKvResponse {
        header: call.member().header(hash.current_revision),
        hash: hash.hash,
        compact_revision: hash.compact_revision,
        hash_revision: hash.hash_revision,
    })
}

/// Moves the leadership to another member. The response has no header, as in etcd.
pub(crate) async fn move_leader(
    call: &Call,
    request: pb::MoveLeaderRequest,
) -> Result<pb::MoveLeaderResponse, Error> {
    if !call.member().raft.get().is_leader {
        return Err(Error::from(&error::NOT_LEADER));
    }

    let target = request.target_id;
    let is_voter = {
        let view = call.member().view.load();
        view.members()
            .get(target)
            .is_some_and(|member| !member.is_learner)
    };
    if !is_voter {
        return Err(Error::from(&error::BAD_LEADER_TRANSFEREE));
    }

    let term = call.member().raft.get().term;
    call.member().placement.set_manual_transfer(term, target);
    let target = MemberId(target);
    match call.shard.ask(call, Request::MoveLeader { target }).await? {
        Reply::LeaderMoved => Ok(pb::MoveLeaderResponse {
            header: call.member().header(call.member().view.load().revision()),
        }),
        other => Err(Error::internal(format!(
            "unexpected transfer reply {other:?}"
        ))),
    }
}

/// Lowest version that a cluster may be downgraded to. Older members do not know the log entries
/// that start and end a downgrade, and would stop at them for good.
const DOWNGRADE_MIN: Version = Version::new(3, 5, 0);

/// Validates, starts or cancels a downgrade of the cluster by one minor version.
pub(crate) async fn downgrade(
    call: &Call,
    request: pb::DowngradeRequest,
) -> Result<pb::DowngradeResponse, Error> {
    let version = match DowngradeAction::try_from(request.action) {
        Ok(DowngradeAction::Validate) => can_downgrade(call, &request.version).await?.1,
        Ok(DowngradeAction::Enable) => {
            let (target, version) = can_downgrade(call, &request.version).await?;
            announce(call, Some(target)).await?;
            version
        }
        Ok(DowngradeAction::Cancel) => {
            let view = call.view(false).await?;
            // Without a downgrade there is nothing to cancel. etcd reports this as success.
            if view.cluster_version().downgrade_target.is_some() {
                announce(call, None).await?;
            }
            let version = view.cluster_version().version;
            version.ok_or(&error::CLUSTER_VERSION_UNAVAILABLE)?
        }
        Err(_) => return Err(Error::from(&error::UNKNOWN_METHOD)),
    };
    Ok(pb::DowngradeResponse {
        header: call.member().header(call.member().view.load().revision()),
        version: format!("{}.{}", version.major, version.minor),
    })
}

/// Checks a downgrade. Returns the target, and the cluster's current version.
async fn can_downgrade(call: &Call, target: &str) -> Result<(Version, Version), Error> {
    let view = call.view(false).await?;
    let cluster = view.cluster_version();
    let target = downgrade_target(target)?;
    let version = cluster.version.ok_or(&error::CLUSTER_VERSION_UNAVAILABLE)?;

    let is_one_below =
        Some(target.minor) == version.minor.checked_sub(1) && target.major == version.major;
    if !is_one_below || target < DOWNGRADE_MIN {
        return Err(Error::from(&error::INVALID_DOWNGRADE_TARGET_VERSION));
    }
    if cluster.downgrade_target.is_some() {
        return Err(Error::from(&error::DOWNGRADE_IN_PROCESS));
    }
    Ok((target.minor_only(), version))
}

async fn announce(call: &Call, target: Option<Version>) -> Result<(), Error> {
    let request = pb::InternalRaftRequest {
        downgrade_info_set: Some(DowngradeInfoSetRequest {
            enabled: target.is_some(),
            ver: target.map_or_else(String::new, |target| target.to_string()),
        }),
        ..Default::default()
    };
    call.response(Cost::Request, request).await.map(|_| ())
}

/// Parses `X.Y` or `X.Y.Z`.
fn downgrade_target(text: &str) -> Result<Version, Error> {
    let version = Version::parse(text).or_else(|| Version::parse(&format!("{text}.0")));
    version.ok_or_else(|| Error::from(&error::WRONG_DOWNGRADE_VERSION_FORMAT))
}

/// Streams the data as etcd's backend file.
pub(crate) async fn snapshot(call: Rc<Call>, requests: Requests) -> Result<Responses, Error> {
    let _request: pb::SnapshotRequest = call.only(requests).await?;
    let place = async { call.member().long_calls.snapshot() };
    let place = SnapshotPlace {
        _place: admitted(&*call, Cost::Request, place).await?,
        member: call.member().clone(),
        begun: Instant::now(),
    };

    let view = call.member().view.load_full();
    let template = pb::SnapshotResponse {
        header: call.member().header(view.revision()),
        version: storage_version(&view),
        ..Default::default()
    };
    snapshot::stream_of(Arc::new(Backup(Arc::new(view.lent()))), template, place)
}

/// Permit of a running snapshot. Records its duration when dropped.
struct SnapshotPlace {
    _place: OwnedSemaphorePermit,
    member: Arc<Member>,
    begun: Instant,
}

impl Drop for SnapshotPlace {
    fn drop(&mut self) {
        let duration = &self.member.metrics.backend_snapshot;
        duration.observe(self.begun.elapsed());
    }
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
