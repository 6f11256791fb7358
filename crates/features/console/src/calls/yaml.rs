//! Checks the editor's YAML with the parser of `keys import`.

use bytes::Bytes;
use keys::files::{is_same_yaml, yaml_error};
use serde::Deserialize;
use serde_json::json;
use transport::grpc::status::Status;

use super::Turn;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    text: String,
    /// The text before it was formatted.
    original: Option<String>,
}

pub(super) fn answer(body: Bytes, _turn: Turn) -> Result<String, Status> {
    let Request { text, original } = super::parse(&body)?;
    let error = yaml_error(text.as_bytes()).map(|why| {
        let message = why.problem.to_string();
        json!({ "line": why.place.line, "column": why.place.character, "message": message })
    });
    let is_same = original.map(|original| is_same_yaml(original.as_bytes(), text.as_bytes()));
    Ok(json!({ "error": error, "isSame": is_same }).to_string())
}
