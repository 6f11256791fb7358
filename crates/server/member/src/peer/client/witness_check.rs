//! `POST /members/witness/<check>`: asks the other voter to check a witness.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::Request;
use storage::wal::Identity;

use super::{PeerClient, RequestError, read_json};

const PATH: &str = "/members/witness/";

/// A request. The path carries it as JSON in base64.
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Check {
    /// Test conditional writes on the new record, with the receiver's own credentials.
    Probe { id: u64, url: String },
    /// Report whether the receiver could take over.
    Ready,
}

impl Check {
    pub(crate) fn parse(encoded: &str) -> Option<Check> {
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(encoded).ok()?).ok()
    }
}

impl PeerClient {
    /// The inner error is the reason why the check failed.
    pub(crate) async fn check_witness(
        &self,
        urls: &[String],
        me: Identity,
        check: &Check,
        timeout: Duration,
    ) -> Result<Result<(), String>, RequestError> {
        let check = URL_SAFE_NO_PAD.encode(serde_json::json!(check).to_string());
        let (request, _proof) = self.as_member(me, Request::post(format!("{PATH}{check}")));
        read_json(&self.first(urls, request, timeout).await?)
    }
}
