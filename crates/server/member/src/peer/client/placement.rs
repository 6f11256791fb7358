//! The peer requests of leader placement.
//!
//! Each uses a new connection, and the receiver connects back to identify the sender. A response
//! therefore shows that the link works in both directions now.

use std::time::Duration;

use http::Request;
use serde::{Deserialize, Serialize};
use state::membership::{Member, id_to_hex};
use storage::wal::Identity;

use super::{PeerClient, RequestError, read_json};

/// A voter's report about itself as a possible leader.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Candidacy {
    pub(crate) priority: i64,
    pub(crate) is_healthy: bool,
    pub(crate) applied: u64,
    /// Whether the voter recently transferred the leadership to the current leader on an operator's
    /// request.
    pub(crate) pins_leader: bool,
    /// The voters that responded to its probes, if any were requested. It does not probe the caller.
    pub(crate) reached: Vec<u64>,
}

/// The extent of a [`Candidacy`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Query {
    /// `GET /members/candidacy/<id>`
    Local,
    /// `GET /members/reach/<id>`, for which the member probes the other voters.
    WithReach,
}

impl PeerClient {
    /// Requests a voter's report. etcd responds with status 404.
    pub(crate) async fn candidacy(
        &self,
        voter: &Member,
        me: Identity,
        query: Query,
        timeout: Duration,
    ) -> Result<Candidacy, RequestError> {
        let route = match query {
            Query::Local => "candidacy",
            Query::WithReach => "reach",
        };
        let head = Request::get(format!("/members/{route}/{}", id_to_hex(voter.id)));
        let (request, _proof) = self.as_member(me, head);
        read_json(&self.first(voter.peer_urls(), request, timeout).await?)
    }
}
