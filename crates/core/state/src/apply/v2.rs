//! Applies requests of the v2 API.
//!
//! etcd up to 3.5 also writes two requests of its own in this form: to publish a member's name and
//! URLs, and to set the cluster version. Both are below `/0`, where no client can write.

use proto::error;
use proto::etcdserverpb::Request;
use proto::raftpb::Entry;

use super::{ApplyResult, Outputs, membership, not_understood, version};
use crate::State;
use crate::membership::{Member, id_from_hex};
use crate::outcome::{Response, reject};

pub(super) fn apply(
    state: &mut State,
    request: &Request,
    entry: &Entry,
    outputs: &mut Outputs,
) -> ApplyResult {
    if request.path().starts_with(b"/0/") && matches!(request.method(), "PUT" | "POST" | "DELETE") {
        return own(state, request, entry, outputs);
    }
    let (index, changes) = (state.v2.as_view().index(), outputs.v2.len());
    let result = state.v2.apply(request, &mut outputs.v2);
    let changes = (outputs.v2.len() - changes) as u64;
    assert_eq!(
        state.v2.as_view().index().wrapping_sub(index),
        changes,
        "watchers get an event for each index"
    );
    assert!(
        result.is_ok() || changes == 0,
        "a refused request has changed keys"
    );
    Ok(match result.transpose() {
        Some(result) => Response::V2(result),
        None => Response::None,
    })
}

/// Applies a request that a member of etcd has proposed, as the members of etcd do.
pub(super) fn apply_of_etcd(
    state: &mut State,
    request: &Request,
    entry: &Entry,
    outputs: &mut Outputs,
) -> ApplyResult {
    if state.small.version.is_at_least(3, 5) && state.v2.as_view().updates_dir(request) {
        return Ok(Response::None);
    }
    apply(state, request, entry, outputs)
}

/// Applies a request of a member.
fn own(state: &mut State, request: &Request, entry: &Entry, outputs: &mut Outputs) -> ApplyResult {
    let path = text(request.path());
    let id = path
        .strip_prefix("/0/members/")
        .and_then(|rest| rest.strip_suffix("/attributes"))
        .and_then(id_from_hex);
    match id {
        _ if request.method() != "PUT" => {}
        None if path == "/0/version" => return version::set(state, &text(request.val()), outputs),
        None => {}
        Some(id) => {
            let Ok(member) = Member::from_json(text(request.val()).as_bytes()) else {
                return reject(&error::MEMBER_NOT_FOUND);
            };
            return membership::publish(state, id, member.name, member.client_urls, outputs);
        }
    }
    let why = format!("it is a v2 write to the reserved path \"{path}\"");
    Err(not_understood(entry, &why).into())
}

/// Converts a field to text. In v2 these fields may have any bytes, but the two kinds of path that
/// matter here and their values are plain text.
fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
