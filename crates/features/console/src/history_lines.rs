//! The JSON lines of a history search: its progress, and then the history or an error.

use std::fmt::Display;
use std::time::Duration;

use bytes::Bytes;
use proto::error::Code;
use serde_json::json;

/// Interval between progress lines. Sending them also detects a disconnected client, which cancels
/// the search.
pub const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// The stored bytes that the search has read, and may have to read. Both are 0 if they are unknown.
pub fn progress(bytes: u64, total_bytes: u64) -> Bytes {
    let progress = json!({ "bytes": bytes.min(total_bytes), "totalBytes": total_bytes });
    format!("{}\n", json!({ "result": { "progress": progress } })).into()
}

/// The last line of a search that has succeeded. `json` must display as JSON on one line.
pub fn history(json: impl Display) -> Vec<u8> {
    format!("{{\"result\":{{\"history\":{json}}}}}\n").into_bytes()
}

/// The last line of a search that has failed.
pub fn error(code: Code, message: &str) -> Bytes {
    let error = json!({ "code": code.number(), "message": message });
    format!("{}\n", json!({ "error": error })).into()
}
