//! Applies alarm requests: list, raise and clear.

use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::alarm_request::AlarmAction;
use storage::catalog::Table;

use super::{ApplyResult, Outputs};
use crate::State;
use crate::alarm::{QUARANTINE, row_key};
use crate::outcome::{Fact, Response, reject};
use crate::quota;

/// An action that does not exist is rejected. (etcd gives no response to it, and the member that
/// waits for the response then stops.)
pub(super) fn apply(
    state: &mut State,
    request: &pb::AlarmRequest,
    outputs: &mut Outputs,
) -> ApplyResult {
    let (member, kind) = (request.member_id, request.alarm);
    let none = kind == pb::AlarmType::None as i32;
    let is_nospace = kind == pb::AlarmType::Nospace as i32;
    let changed = vec![pb::AlarmMember {
        member_id: member,
        alarm: kind,
    }];
    let alarms = match AlarmAction::try_from(request.action) {
        Ok(AlarmAction::Get) => state.small.alarms.get(kind),
        Ok(AlarmAction::Activate) if none => {
            if state.small.members.get(member).is_some() {
                quarantine(state, member, true, outputs);
            }
            Vec::new()
        }
        Ok(AlarmAction::Activate) => {
            if state.small_mut().alarms.raise(member, kind) {
                let row = row_key(member, kind);
                assert!(
                    !state.tables.contains(Table::Alarm, &row),
                    "a cleared alarm has left its row"
                );
                state.tables.set(Table::Alarm, row, Vec::new());
                outputs.facts.push(Fact::AlarmRaised { member, kind });
                if is_nospace && member != quota::DISK_ALARM_ID {
                    quota::alarms_changed(state, true);
                }
            }
            changed
        }
        Ok(AlarmAction::Deactivate) if none => Vec::new(),
        Ok(AlarmAction::Deactivate) => {
            let is_released =
                kind == pb::AlarmType::Corrupt as i32 && quarantine(state, member, false, outputs);
            let is_cleared = state.small_mut().alarms.clear(member, kind);
            if is_cleared {
                state.tables.remove(Table::Alarm, row_key(member, kind));
                outputs.facts.push(Fact::AlarmCleared { member, kind });
                if is_nospace {
                    quota::alarms_changed(state, false);
                }
            }
            if is_released || is_cleared {
                changed
            } else {
                Vec::new()
            }
        }
        Err(_) => return reject(&error::UNKNOWN_METHOD),
    };
    Ok(Response::Alarm(pb::AlarmResponse {
        header: None,
        alarms,
    }))
}

/// Takes a member out of service, or back into it. Returns whether this is a change.
pub(super) fn quarantine(
    state: &mut State,
    member: u64,
    is_on: bool,
    outputs: &mut Outputs,
) -> bool {
    if state.small.alarms.is_quarantined(member) == is_on {
        return false;
    }
    let (alarms, row) = (&mut state.small_mut().alarms, row_key(member, QUARANTINE));
    if is_on {
        alarms.raise(member, QUARANTINE);
        assert!(
            !state.tables.contains(Table::Alarm, &row),
            "an ended quarantine has left its row"
        );
        state.tables.set(Table::Alarm, row, Vec::new());
    } else {
        alarms.clear(member, QUARANTINE);
        state.tables.remove(Table::Alarm, row);
    }
    outputs.facts.push(Fact::Quarantine { member, is_on });
    true
}
