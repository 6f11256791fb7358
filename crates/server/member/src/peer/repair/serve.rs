//! Serves other members' repair requests ([`super::protocol`]). Only a barrier needs a quorum.

use std::sync::Arc;

use http::{HeaderMap, Method, Response, StatusCode};
use replica::repair::RequiredState;
use state::membership::id_to_hex;

use crate::peer::rafthttp::{Body, rows, rows_of};
use crate::peer::repair::protocol::{CONFIRMED_ONLY, Records, RepairRequest};
use crate::peer::response::{Rejection, allow, refuse, with_type};
use crate::verdict::CopyRefusal;
use crate::{Error, Member, Verdict, reads};

/// Bytes of records in one answer, unless a single one is larger.
const RECORDS_BYTES: usize = 1 << 20;

pub(crate) async fn answer(
    member: &Arc<Member>,
    wanted: RepairRequest,
    asker: u64,
    method: &Method,
    headers: &HeaderMap,
) -> Result<Response<Body>, Rejection> {
    allow(method, Method::POST)?;
    let conflict = |why: CopyRefusal| refuse(StatusCode::CONFLICT, &why.to_string());
    if member.verdict() == Verdict::Differs {
        return Err(conflict(CopyRefusal::Differs));
    }

    let not_now = |why: &str| refuse(StatusCode::SERVICE_UNAVAILABLE, why);
    let failed = |why: Error| not_now(&why.message());
    match wanted {
        // The requesting member checks each record against a checksum of its own.
        RepairRequest::Records(from, to) => {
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
        RepairRequest::Copy(need) => {
            let place = member.long_calls.snapshot().map_err(failed)?;
            if need == RequiredState::Barrier {
                let barrier = member.propose(state::digest::carrier()).await;
                barrier.map_err(|why| {
                    not_now(&format!(
                        "no quorum without the corrupt member ({})",
                        why.text
                    ))
                })?;
            }
            let view = member.view.load_full();
            if matches!(need, RequiredState::From(index) if view.applied().0 < index) {
                return Err(not_now("this member has not reached the entry"));
            }

            let is_confirmed = member.verify_copy(asker).await.map_err(conflict)?;
            let needs_confirmation = headers
                .get(CONFIRMED_ONLY)
                .is_some_and(|only| only == "true");
            if needs_confirmation && !is_confirmed {
                return Err(not_now("no other member has confirmed this member's data"));
            }

            tracing::info!(
                "remote-peer-id" = id_to_hex(asker),
                confirmed = is_confirmed,
                index = view.applied().0,
                "sending a copy of the store to a member with corrupt files"
            );
            let pieces = rows_of(view.lent().into(), place).map_err(failed)?;
            Ok(with_type(rows::ROWS, "").map(|_| Body::Chunks(pieces)))
        }
    }
}
