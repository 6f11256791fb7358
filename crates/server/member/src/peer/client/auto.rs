//! The peer requests of `--initial-cluster-state=auto`. Decision 0021 describes the protocol.

use std::time::Duration;

use http::{HeaderName, Request, StatusCode};
use serde::{Deserialize, Serialize};
use state::membership::id_to_hex;
use storage::wal::Identity;

use super::{MEMBERS_MAX, PeerClient, RemoteCluster, RequestError, build, read_cluster};

pub(crate) const JOIN: &str = "/members/join";
pub(crate) const PROMOTE_SELF: &str = "/members/self/promote";
/// A member ID in `GET /members`. The response repeats the header if that member was removed.
pub(crate) const REMOVED: HeaderName = HeaderName::from_static("x-quorate-removed");

/// Time limit for a probe.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for a membership change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(15);

/// A process that wants to become a member. It responds to `GET /members` with status 404 and this
/// body, and posts the same body to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Applicant {
    /// Its future member ID, which is random at each start.
    pub id: u64,
    pub peer_urls: Vec<String>,
    /// The peer URLs of the declared members; empty while they are unknown.
    pub founders: Vec<Vec<String>>,
    /// Whether it has no evidence of an existing cluster.
    pub is_pristine: bool,
    /// Whether it will stay a learner.
    #[serde(default)]
    pub is_read_replica: bool,
    /// Whether it has a backup repository.
    #[serde(default)]
    pub has_repository: bool,
}

/// The process at a peer URL.
#[derive(Clone, Debug, PartialEq)]
pub enum Probe {
    Applicant(Applicant),
    Member {
        cluster: RemoteCluster,
        /// Whether that cluster has removed the member ID in the request.
        has_removed: bool,
    },
    /// No usable response, for this reason.
    Silent(String),
}

impl RequestError {
    /// The applicant that has responded to `GET /members` in place of a member.
    pub fn applicant(&self) -> Option<Applicant> {
        serde_json::from_str(self.refused_with(StatusCode::NOT_FOUND)?).ok()
    }
}

impl PeerClient {
    /// Asks what runs at `url`, and whether the member `own_id` was removed.
    pub async fn probe(&self, url: &str, own_id: u64) -> Probe {
        let request = build(
            Request::get("/members").header(REMOVED, id_to_hex(own_id)),
            "",
        );
        let response = self.send(url, request, MEMBERS_MAX, TIMEOUT).await;
        let member = response.and_then(|response| {
            Ok(Probe::Member {
                cluster: read_cluster(&response)?,
                has_removed: response.headers().contains_key(REMOVED),
            })
        });
        member.unwrap_or_else(|why| {
            let silent = || Probe::Silent(why.to_string().chars().take(300).collect());
            why.applicant().map_or_else(silent, Probe::Applicant)
        })
    }

    /// Asks the member at `url` to add a learner. Repeatable. `None`: that member is not a leader
    /// with the state `auto`.
    pub async fn join(
        &self,
        url: &str,
        applicant: &Applicant,
    ) -> Result<Option<RemoteCluster>, RequestError> {
        let request = build(
            Request::post(JOIN),
            serde_json::json!(applicant).to_string(),
        );
        match self.send(url, request, MEMBERS_MAX, CHANGE_TIMEOUT).await {
            Err(why) if why.refused_with(StatusCode::NOT_FOUND).is_some() => Ok(None),
            response => read_cluster(&response?).map(Some),
        }
    }

    /// Asks the leader at `urls` to promote this learner.
    pub(crate) async fn promote_self(
        &self,
        urls: &[String],
        me: Identity,
    ) -> Result<(), RequestError> {
        let (request, _proof) = self.as_member(me, Request::post(PROMOTE_SELF));
        match self.first(urls, request, CHANGE_TIMEOUT).await {
            // A leader without `auto` has only etcd's route, which authentication may close.
            Err(why) if why.refused_with(StatusCode::NOT_FOUND).is_some() => {
                let head = Request::post(format!("/members/promote/{}", me.member_id));
                self.first(urls, build(head, ""), CHANGE_TIMEOUT)
                    .await
                    .map(drop)
            }
            response => response.map(drop),
        }
    }
}
