//! The quota on the size of a member's data.
//!
//! A write that exceeds the quota is applied anyway, because the other members may have room. But
//! its response is "no space", and the member proposes an alarm, which then blocks such writes on
//! all members. Source of the rules: upstream `server/storage/quota.go`, `apply/quota.go`.
//!
//! Dead records do not count ([`counted_bytes`]): the member removes them eagerly once its files come
//! near the quota ([`is_crowded`]). The alarm ends by itself once space has come back
//! ([`Usage::is_healed`]).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use storage::catalog::{Table, Tables};

use crate::apply::Outputs;
use crate::outcome::{Fact, ReadError, Response, reject};
use crate::{ReadView, State};

/// Estimated bytes for a key, besides the key itself and its value.
const KV_OVERHEAD: u64 = 256;
/// Estimated bytes for a lease.
pub const LEASE_COST: u64 = 64;

/// The member ID of the NOSPACE alarm that a leader raises while no quorum has disk space. It
/// belongs to no member, so that any leader can end it, even if the members without space are down.
pub const DISK_ALARM_ID: u64 = 0xd15c;

/// Estimated bytes that a put adds.
#[must_use]
pub fn put_cost(request: &pb::PutRequest) -> u64 {
    KV_OVERHEAD + request.key.len() as u64 + request.value.len() as u64
}

/// Estimated bytes that a transaction adds: those of its larger branch, nested transactions
/// included. 0 if it has no put.
#[must_use]
pub fn txn_cost(request: &pb::TxnRequest) -> u64 {
    let branch = |ops: &[pb::RequestOp]| ops.iter().map(op_cost).sum::<u64>();
    branch(&request.success).max(branch(&request.failure))
}

fn op_cost(op: &pb::RequestOp) -> u64 {
    match &op.request {
        Some(Request::RequestPut(put)) => put_cost(put),
        Some(Request::RequestTxn(txn)) => txn_cost(txn),
        _ => 0,
    }
}

/// Estimated bytes that a request of the v2 API adds. 0 for a deletion and a usual refresh.
#[must_use]
pub fn v2_cost(request: &pb::Request) -> u64 {
    let is_small = request.path().len() <= crate::v2::REFRESH_BYTES_MAX;
    if request.method() == "DELETE" || request.refresh() && is_small {
        return 0;
    }
    KV_OVERHEAD + request.path().len() as u64 + request.val().len() as u64
}

/// The history of v3, and the keys and values of v2.
pub(crate) fn file_bytes(state: &State) -> u64 {
    state.store.segments.total_bytes() + state.v2.as_view().bytes()
}

/// [`file_bytes`] without dead records.
pub(crate) fn live_bytes(state: &State) -> u64 {
    state.store.segments.live_bytes() + state.v2.as_view().bytes()
}

/// The size that the quota limits: the live data. If rewrites fail or fall behind, the amount by
/// which the files exceed the quota counts instead, so that they end at twice the quota.
pub(crate) fn counted_bytes(state: &State) -> u64 {
    let quota = state.params.quota_bytes.unwrap_or(u64::MAX);
    live_bytes(state).max(file_bytes(state).saturating_sub(quota))
}

/// Whether the files have reached 95% of the quota.
pub(crate) fn is_crowded(state: &State) -> bool {
    (state.params.quota_bytes).is_some_and(|quota| file_bytes(state) >= quota - quota / 20)
}

/// A tenth below this size. An alarm that ends there does not come back with the next write.
#[must_use]
pub fn healed_bytes(bytes: u64) -> u64 {
    bytes - bytes / 10
}

/// The sizes that decide when a member's alarm ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The size that the quota limits.
    pub counted_bytes: u64,
    /// That size when the alarm began. `None`: no alarm is on, the quota has been raised since, or
    /// the files come from a snapshot.
    pub alarm_bytes: Option<u64>,
}

impl Usage {
    /// Whether the data has at most `bytes_max`, and has shrunk by a tenth since the alarm began.
    /// A request that is large beside the quota raises the alarm far below `bytes_max`.
    #[must_use]
    pub fn is_healed(self, bytes_max: u64) -> bool {
        let shrunk = self.alarm_bytes.map_or(u64::MAX, healed_bytes);
        self.counted_bytes <= bytes_max.min(shrunk)
    }
}

/// This member's [`counted_bytes`] at the alarm. It differs between members.
#[derive(Clone, Default)]
pub(crate) struct AlarmLevel {
    alarm_bytes: Option<u64>,
    /// The size when the last request was rejected, or 0. Space may come back between that and the
    /// entry of the alarm. All views share this value.
    rejected_bytes: Arc<AtomicU64>,
    is_suspended: bool,
}

/// Key in [`Table::Local`]: [`Usage::alarm_bytes`] and the quota of that time, 8 bytes each, big
/// endian.
const LEVEL_KEY: &[u8] = b"nospace";

impl AlarmLevel {
    /// The level that a checkpoint has stored.
    pub(crate) fn stored(tables: &Tables, quota_bytes: Option<u64>) -> AlarmLevel {
        let row = tables.get(Table::Local, LEVEL_KEY).unwrap_or_default();
        let alarm_bytes = match row.as_chunks() {
            ([level, quota], [])
                if quota_bytes.unwrap_or(u64::MAX) <= u64::from_be_bytes(*quota) =>
            {
                Some(u64::from_be_bytes(*level))
            }
            _ => None,
        };
        AlarmLevel {
            alarm_bytes,
            ..AlarmLevel::default()
        }
    }
}

impl State {
    /// While suspended, this member's quota causes no error and no alarm. The replicated state does
    /// not depend on it.
    pub fn suspend_quota(&mut self, is_suspended: bool) {
        if self.small.alarm_level.is_suspended != is_suspended {
            self.small_mut().alarm_level.is_suspended = is_suspended;
        }
    }
}

impl ReadView {
    /// The sizes that decide when this member's alarm ends.
    #[must_use]
    pub fn usage(&self) -> Usage {
        assert!(
            self.small.alarm_level.alarm_bytes.is_none()
                || self.small.alarms.is_on(pb::AlarmType::Nospace),
            "the level ends with the last alarm"
        );
        Usage {
            counted_bytes: self.counted_bytes,
            alarm_bytes: self.small.alarm_level.alarm_bytes,
        }
    }

    /// Notes that the quota has no room for a request. Call it before proposing the alarm.
    pub fn note_lack_of_room(&self) {
        let rejected_bytes = &self.small.alarm_level.rejected_bytes;
        rejected_bytes.store(self.counted_bytes, Ordering::Relaxed);
    }
}

/// Keeps the level after the alarm of any member was raised or cleared.
pub(crate) fn alarms_changed(state: &mut State, is_raised: bool) {
    let level = &state.small.alarm_level;
    let alarm_bytes = if is_raised {
        assert!(state.small.alarms.is_on(pb::AlarmType::Nospace));
        let rejected_bytes = level.rejected_bytes.load(Ordering::Relaxed);
        let counted_bytes = counted_bytes(state);
        level
            .alarm_bytes
            .max(Some(rejected_bytes.max(counted_bytes)))
    } else if state.small.alarms.is_on(pb::AlarmType::Nospace) {
        return;
    } else {
        level.rejected_bytes.store(0, Ordering::Relaxed);
        None
    };
    let quota = state.params.quota_bytes.unwrap_or(u64::MAX);
    let row = alarm_bytes.map(|bytes| [bytes, quota].map(u64::to_be_bytes).concat());
    state.tables.note(Table::Local, LEVEL_KEY, row);
    state.small_mut().alarm_level.alarm_bytes = alarm_bytes;
}

/// Whether an alarm blocks writes that would be allowed again if this member removed all dead
/// records from its files.
pub(crate) fn is_blocked_by_dead_records(state: &State) -> bool {
    let Some(quota) = state.params.quota_bytes else {
        return false;
    };
    let is_healed_at = |counted_bytes| {
        let alarm_bytes = state.small.alarm_level.alarm_bytes;
        let usage = Usage {
            counted_bytes,
            alarm_bytes,
        };
        usage.is_healed(healed_bytes(quota))
    };
    state.small.alarms.is_on(pb::AlarmType::Nospace)
        && !is_healed_at(counted_bytes(state))
        && is_healed_at(live_bytes(state))
}

/// Whether a request with this estimated size fits into the quota. Call it before applying the
/// request.
pub(crate) fn fits_quota(state: &State, cost: u64) -> bool {
    match state.params.quota_bytes {
        Some(quota) if cost > 0 && !state.small.alarm_level.is_suspended => {
            // The first test implies the second, and need not visit each segment.
            file_bytes(state) + cost < quota || counted_bytes(state) + cost < quota
        }
        _ => true,
    }
}

/// The response to a request that was applied. `room` is the result of [`fits_quota`].
pub(crate) fn answer(
    state: &State,
    room: bool,
    response: Response,
    outputs: &mut Outputs,
) -> Result<Response, ReadError> {
    if room {
        return Ok(response);
    }
    if !state.small.alarms.is_on(pb::AlarmType::Nospace) {
        let rejected_bytes = &state.small.alarm_level.rejected_bytes;
        rejected_bytes.store(counted_bytes(state), Ordering::Relaxed);
        outputs.facts.push(Fact::QuotaExceeded);
    }
    reject(&error::NO_SPACE)
}
