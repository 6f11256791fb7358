//! `GET /members`: the only way to learn what runs at a peer URL.

use std::collections::BTreeSet;
use std::error::Error as _;
use std::io::{self, ErrorKind};
use std::time::Duration;

use bytes::Bytes;
use cluster::identity::{Ancestry, Lineage};
use cluster::{LogReport, PeerStatus, RemoteCluster, Survey, release};
use futures_util::future::join_all;
use http::{HeaderName, Request, Response, StatusCode};
use state::membership::{Member, id_from_hex, id_to_hex};
use transport::BoxFuture;
use transport::http_client::Error;

use super::{
    CLUSTER_ID, MEMBERS_MAX, PEER_URLS, PeerClient, RequestError, SERVER_FROM, build, read_members,
    refused, starting,
};

pub(crate) const REPORT: HeaderName = HeaderName::from_static("x-quorate-log");
pub(crate) const ANCESTRY: HeaderName = HeaderName::from_static("x-quorate-ancestry");
pub(crate) const LINEAGE: HeaderName = HeaderName::from_static("x-quorate-history");
/// A member ID in the request. The response repeats the header if that member was removed.
pub(crate) const REMOVED: HeaderName = HeaderName::from_static("x-quorate-removed");

/// Upper bound for the URLs of one round.
const URLS_MAX: usize = 256;
const ERROR_CHARS_MAX: usize = 500;

/// The extent of a survey.
#[derive(Clone, Copy, Debug)]
pub struct Query {
    /// Time limit per peer URL.
    pub timeout: Duration,
    /// Whether to ask the further members that the responses list.
    pub follows_lists: bool,
    /// The member for [`RemoteCluster::has_removed`], or 0.
    pub member_id: u64,
    /// Whether that member names itself and its peer URLs, so that the others can survey it too.
    pub names_sender: bool,
}

impl Query {
    pub const DIRECT: Query = Query::within(Duration::from_secs(2));
    pub const TRANSITIVE: Query = Query {
        follows_lists: true,
        ..Query::DIRECT
    };

    pub const fn within(timeout: Duration) -> Query {
        Query {
            timeout,
            follows_lists: false,
            member_id: 0,
            names_sender: false,
        }
    }
}

/// All peer URLs of these members.
pub fn urls_of<'a>(members: impl IntoIterator<Item = &'a Member>) -> Vec<String> {
    members
        .into_iter()
        .flat_map(Member::peer_urls)
        .cloned()
        .collect()
}

impl PeerClient {
    /// Asks at all URLs concurrently.
    pub fn survey(&self, urls: Vec<String>, query: Query) -> BoxFuture<'_, Survey> {
        Box::pin(async move {
            let mut survey = Survey::default();
            self.extend(&mut survey, urls, query).await;
            if query.follows_lists {
                let listed = urls_of(survey.clusters().flat_map(|(_, cluster)| &cluster.members));
                self.extend(&mut survey, listed, query).await;
            }
            survey
        })
    }

    async fn extend(&self, survey: &mut Survey, mut urls: Vec<String>, query: Query) {
        urls.retain(|url| !survey.0.contains_key(url));
        let urls = BTreeSet::from_iter(urls);
        let statuses = join_all(
            urls.iter()
                .take(URLS_MAX)
                .map(|url| self.status(url, query)),
        )
        .await;
        survey.0.extend(urls.into_iter().zip(statuses));
    }

    pub async fn status(&self, url: &str, query: Query) -> PeerStatus {
        let id = id_to_hex(query.member_id);
        let mut head = Request::get("/members").header(REMOVED, &id);
        if let Some(urls) = self.own_urls.as_ref().filter(|_| query.names_sender) {
            head = head.header(SERVER_FROM, id).header(PEER_URLS, urls);
        }

        let response = self
            .send(url, build(head, ""), MEMBERS_MAX, query.timeout)
            .await;
        response
            .and_then(|response| read_cluster(&response))
            .map_or_else(|why| classify(&why), PeerStatus::Member)
    }
}

/// Infers from a failed `GET /members` what runs at the URL. A Quorate process that is no running
/// member describes itself in the body of its error.
fn classify(why: &RequestError) -> PeerStatus {
    if let Some(body) = why.refused_with(StatusCode::NOT_FOUND)
        && let Ok(applicant) = serde_json::from_str(body)
    {
        return PeerStatus::Applicant(applicant);
    }
    if let Some(body) = why.refused_with(StatusCode::SERVICE_UNAVAILABLE)
        && let Some(id) = body
            .split(' ')
            .filter_map(id_from_hex)
            .find(|id| body == starting(*id))
    {
        return PeerStatus::Starting(id);
    }
    if let Some(body) = why.refused_with(StatusCode::SERVICE_UNAVAILABLE)
        && let Ok(process) = serde_json::from_str(body)
    {
        return PeerStatus::Waiting(process);
    }

    let text = why.to_string().chars().take(ERROR_CHARS_MAX).collect();
    let is_tls = |why: &io::Error| why.kind() == ErrorKind::InvalidData;
    let has_server = match why {
        RequestError::Http(Error::Dial(why)) if why.kind() == ErrorKind::ConnectionRefused => {
            return PeerStatus::Stopped(text);
        }
        RequestError::Http(Error::Dial(why)) => is_tls(why),
        // With TLS 1.3, a server rejects a client certificate after the handshake.
        RequestError::Http(Error::Connection(why)) => {
            let mut causes = std::iter::successors(why.source(), |&cause| cause.source());
            causes.any(|cause| cause.downcast_ref().is_some_and(is_tls))
        }
        RequestError::Refused { status, .. } => ![404, 502, 504].contains(&status.as_u16()),
        _ => false,
    };
    if has_server {
        PeerStatus::Rejected(text)
    } else {
        PeerStatus::Unreachable(text)
    }
}

pub(super) fn read_cluster(response: &Response<Bytes>) -> Result<RemoteCluster, RequestError> {
    let nonsense = |why: String| refused(response, &why);
    let id = response
        .headers()
        .get(&CLUSTER_ID)
        .and_then(|id| id_from_hex(id.to_str().ok()?))
        .ok_or_else(|| nonsense("failed to parse cluster ID".to_owned()))?;
    let mut members = read_members(response.body()).map_err(nonsense)?;
    members.sort_by_key(|member| member.id);

    let header = |name| response.headers().get(name)?.to_str().ok();
    // Without its report, a member that is too old would pass for etcd.
    let too_old = || nonsense(release::too_old("the member"));
    let log = header(REPORT)
        .map(|text| LogReport::decode(text).ok_or_else(too_old))
        .transpose()?;

    Ok(RemoteCluster {
        id,
        members,
        log,
        ancestry: header(ANCESTRY)
            .and_then(Ancestry::decode)
            .unwrap_or_default(),
        lineage: header(LINEAGE).and_then(Lineage::decode),
        has_removed: header(REMOVED).is_some(),
    })
}
