//! Gives a member copies of what it has lost ([`super::copies`]). It needs no quorum, except for a barrier.

use std::sync::Arc;

use http::{HeaderMap, Method, Response, StatusCode};
use replica::repair::Need;
use state::membership::{id_from_hex, id_to_hex};

use super::copies::{CLUSTER_ID, Records, SERVER_FROM, Wanted};
use super::rafthttp::{Body, rows, rows_of};
use super::response::{Rejection, allow, refuse, with_type};
use crate::{Error, Member, reads};

/// Bytes of records in one answer, unless a single one is larger.
const RECORDS_BYTES: usize = 1 << 20;

pub(crate) async fn answer(
    member: &Arc<Member>,
    wanted: Wanted,
    method: &Method,
    headers: &HeaderMap,
) -> Result<Response<Body>, Rejection> {
    allow(method, Method::POST)?;
    let id = |name| id_from_hex(headers.get(name)?.to_str().ok()?);
    if id(CLUSTER_ID) != Some(member.cluster_id) {
        return Err(refuse(
            StatusCode::PRECONDITION_FAILED,
            "cluster ID mismatch",
        ));
    }
    let Some(asker) = id(SERVER_FROM).filter(|asker| member.peers().contains(asker)) else {
        return Err(refuse(
            StatusCode::FORBIDDEN,
            "the sender is no other member of this cluster",
        ));
    };
    if member.raft.is_quarantined() {
        return Err(refuse(
            StatusCode::CONFLICT,
            "the data of this member differs from that of the others",
        ));
    }
    let not_now = |why: &str| refuse(StatusCode::SERVICE_UNAVAILABLE, why);
    let failed = |why: Error| not_now(&why.message());
    match wanted {
        Wanted::Records(from, to) => {
            let place = member.long_calls.range().await.map_err(failed)?;
            let view = member.view.load_full();
            if view.revision() < from.main {
                return Err(not_now("this member has not reached the revision"));
            }
            let read = move || Records {
                compacted: view.compact_revision(),
                records: view.segments().donate(from, to, RECORDS_BYTES),
            };
            let records = reads::beside(place, read).await.map_err(failed)?;
            Ok(with_type("application/octet-stream", records.encode()).map(Body::from))
        }
        Wanted::Copy(need) => {
            let place = member.long_calls.snapshot().map_err(failed)?;
            if need == Need::Barrier {
                let barrier = member.propose(state::digest::carrier()).await;
                barrier.map_err(|why| {
                    not_now(&format!(
                        "no quorum without the damaged member ({})",
                        why.text
                    ))
                })?;
            }
            let view = member.view.load_full();
            if matches!(need, Need::From(index) if view.applied().0 < index) {
                return Err(not_now("this member has not reached the entry"));
            }
            tracing::info!(
                "remote-peer-id" = id_to_hex(asker),
                index = view.applied().0,
                "sending a copy of the store to a member whose files are damaged"
            );
            let pieces = rows_of(view, place).map_err(failed)?;
            Ok(with_type(rows::ROWS, "").map(|_| Body::Pieces(pieces)))
        }
    }
}
