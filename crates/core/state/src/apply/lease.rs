//! Applies lease requests: grant, revoke and checkpoint.

use prost::Message;
use proto::error;
use proto::etcdserverpb as pb;
use storage::catalog::Table;
use storage::planted;

use super::{ApplyResult, Outputs};
use crate::State;
use crate::alarm::Effect;
use crate::auth::{self, Caller};
use crate::lease::{Lease, row_key, row_of};
use crate::mvcc::write::Writer;
use crate::outcome::{Fact, Response, header, reject};
use crate::quota;

pub(super) fn grant(
    state: &mut State,
    request: &pb::LeaseGrantRequest,
    outputs: &mut Outputs,
) -> ApplyResult {
    state.small.alarms.refuses(Effect::Grows)?;
    let room = quota::fits_quota(state, quota::LEASE_COST);
    let (id, lease) = (request.id, state.leases.grant(request.id, request.ttl)?);
    store(state, id, lease);
    outputs.facts.push(Fact::LeaseGranted {
        id,
        ttl_s: lease.ttl_s,
    });
    let response = pb::LeaseGrantResponse {
        header: header(state.store.revision),
        id,
        ttl: lease.ttl_s,
        error: String::new(),
    };
    quota::answer(state, room, Response::LeaseGrant(response), outputs)
}

/// Deletes the lease's keys in one revision and in key order, so that every member writes the same
/// records.
pub(super) fn revoke(
    state: &mut State,
    request: &pb::LeaseRevokeRequest,
    caller: Caller<'_>,
    outputs: &mut Outputs,
) -> ApplyResult {
    state.small.alarms.refuses(Effect::Touches)?;
    let id = request.id;
    let allowed = auth::check_lease(&state.small.auth, caller, state.leases.as_view(), id);
    planted!(PermissionByKind: allowed = Ok(()));
    allowed?;
    if state.leases.get(id).is_none() {
        return reject(&error::LEASE_NOT_FOUND);
    }
    let mut writer = Writer::new(&mut state.store, &mut state.leases, outputs);
    writer.delete_attached(id);
    let revision = writer.finish();
    state.leases.remove(id);
    state.tables.note(Table::Lease, row_key(id), None);
    outputs.facts.push(Fact::LeaseRevoked { id });
    Ok(Response::LeaseRevoke(pb::LeaseRevokeResponse {
        header: header(revision),
    }))
}

/// Stores the remaining TTL of leases. Ignores leases that no longer exist.
pub(super) fn checkpoint(
    state: &mut State,
    request: &pb::LeaseCheckpointRequest,
    outputs: &mut Outputs,
) -> ApplyResult {
    let persist = state.params.lease_checkpoint_persist || state.small.version.is_at_least(3, 6);
    for checkpoint in &request.checkpoints {
        let (id, remaining_s) = (checkpoint.id, checkpoint.remaining_ttl);
        let Some(lease) = state.leases.checkpoint(id, remaining_s) else {
            continue;
        };
        if persist {
            store(state, id, lease);
        }
        outputs
            .facts
            .push(Fact::LeaseCheckpointed { id, remaining_s });
    }
    Ok(Response::LeaseCheckpoint(pb::LeaseCheckpointResponse {
        header: header(state.store.revision),
    }))
}

fn store(state: &mut State, id: i64, lease: Lease) {
    assert_eq!(
        state.leases.get(id),
        Some(lease),
        "the row of lease {id:016x}"
    );
    state.tables.note(
        Table::Lease,
        row_key(id),
        Some(row_of(id, lease).encode_to_vec()),
    );
}
