//! Streams the progress and the result of a search for the history of keys to the console.

use std::sync::atomic::Ordering;

use audit_log::AuditEntry;
use bytes::Bytes;
use console::history_lines::{self, PROGRESS_INTERVAL};
use http::Response;
use member::Error;
use member::cluster::administrator::Administrator;
use member::threads::backups::key_history::{self, Request, Running};
use proto::error;
use proto::etcdserverpb::RangeRequest;
use transport::grpc::body::Body;

use super::admin::Authorized;
use crate::access;
use crate::admission::{Cost, admit};
use crate::call::Call;

pub(super) const REQUEST_BYTES_MAX: usize = Request::BYTES_MAX;

/// The grounds on which the caller gets a history.
enum Grant {
    Administrator(Administrator),
    /// The permission to read this range.
    Reader(RangeRequest),
}

impl Grant {
    fn check(&self, call: &Call) -> Result<(), Error> {
        match self {
            Grant::Administrator(by) => by.check(call.member())?,
            Grant::Reader(range) => call.permit(&call.member().view.load(), |auth, user| {
                auth.may_read(user, &range.key, &range.range_end)
            })?,
        }
        Ok(())
    }
}

pub(super) fn wants_backups(body: &[u8]) -> bool {
    Request::wants_backups(body)
}

pub(super) fn with_backups(request: Authorized) -> Result<Response<Body>, Error> {
    let Authorized { call, by, body } = request;
    let query = key_history::query(call.member(), &body)?;
    let search = key_history::search_backups(call.member(), query)?;
    Ok(respond(call, Grant::Administrator(by), search))
}

/// Has the access rules of a serializable range, which `call` must be.
pub(super) fn without_backups(
    call: Call,
    body: &[u8],
    line: &mut Option<AuditEntry>,
) -> Result<Response<Body>, Error> {
    let query = key_history::query(call.member(), body)?;
    let range = query.range(0);
    if let Some(line) = line {
        line.bytes("key", &range.key);
        if query.is_prefix {
            line.bytes("range_end", &range.range_end);
        }
    }

    access::check(&call)?;
    let grant = Grant::Reader(range);
    grant.check(&call)?;
    let search = key_history::search_view(call.member(), query)?;
    Ok(respond(call, grant, search))
}

fn respond(call: Call, grant: Grant, search: Running) -> Response<Body> {
    let lines = futures_util::stream::unfold(Some((call, grant, search)), |state| async move {
        let (call, grant, mut search) = state?;
        let last = match result(&call, &grant, &mut search).await {
            Ok(None) => return Some((progress(&search), Some((call, grant, search)))),
            Ok(Some(line)) => line,
            Err(why) => history_lines::error(why.code(), &why.message()),
        };
        Some((last, None))
    });

    let mut response = console::json_text("");
    transport::streams::respond_with(&mut response, lines, None);
    response
}

fn progress(search: &Running) -> Bytes {
    let total = search.progress.total_bytes.load(Ordering::Relaxed);
    let bytes = search.progress.bytes.load(Ordering::Relaxed);
    history_lines::progress(bytes, total)
}

/// The line with the history, if the search ends within [`PROGRESS_INTERVAL`].
async fn result(call: &Call, grant: &Grant, search: &mut Running) -> Result<Option<Bytes>, Error> {
    let member = call.member();
    let history = tokio::select! {
        result = &mut search.result => result.map_err(|_| &error::STOPPED)??,
        () = member.is_closing() => return Err((&error::STOPPED).into()),
        () = tokio::time::sleep(PROGRESS_INTERVAL) => return Ok(None),
    };
    // A search may take minutes, in which the caller's access can end.
    grant.check(call)?;

    let line = history_lines::history(history);
    let bytes = line.len();
    let permit = admit(call, Cost::Response { bytes, kept: bytes }).await?;
    Ok(Some(permit.into_hold().attach(line)))
}
