//! Requests to other members on their peer port, each with a limit on the answer's size and time.
//!
//! The other member answers them in `handlers`.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cluster::identity::Tag;
pub(crate) use cluster::startup::Coverage;
use http::{HeaderName, HeaderValue, Request, Response, StatusCode, header, request};
use prost::Message;
use proto::etcdserverpb as pb;
use proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use replica::repair::RequiredState;
use serde_json::{Value, json};
use state::KvHash;
use state::digest::Digest;
use state::membership::{Member, id_to_hex};
use storage::segments::Revision;
use storage::wal::Identity;
use transport::dial::Dialer;
use transport::http_client::{self, Client, Connection, Incoming, Limits};
use transport::url::Url;

pub use super::repair::protocol::CLUSTER_ID;
use super::repair::protocol::{CONFIRMED_ONLY, Records, RepairRequest, SERVER_FROM};

use proof::{PROOF, Proof, Proofs};

pub mod auto;
pub(crate) mod placement;
pub(crate) mod proof;
pub mod survey;
pub(crate) mod witness_check;

/// Largest response with records, in bytes. It ends with the first record beyond one MiB.
const RECORDS_MAX: usize = (1 << 30) + (2 << 20);
/// Largest answer with a few numbers or words, in bytes.
const SMALL_MAX: usize = 64 << 10;
/// Limit for a member's traffic: at most 768 names with their counts.
const TRAFFIC_MAX: usize = 1 << 20;
/// Largest list of members, in bytes.
const MEMBERS_MAX: usize = 4 << 20;
/// Largest answer about a lease with all its keys, in bytes. Source: upstream
/// `maxLeaseHTTPResponseSize`.
const LEASE_MAX: usize = 100 << 20;

/// Reasons why a request got no valid answer.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The member's peer URL is not valid.
    #[error("{0}")]
    Url(String),
    /// The connection failed, or the answer is late or too large.
    #[error(transparent)]
    Http(#[from] http_client::Error),
    /// The member rejected the request, or its response is invalid.
    #[error("{status}: {text}")]
    Refused { status: StatusCode, text: String },
}

/// Versions that a member reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versions {
    pub server: String,
    /// `not_decided` while the cluster has none.
    pub cluster: String,
}

/// The response to a sender that is not in the member list, with status 403.
pub(crate) const UNKNOWN_SENDER: &str = "the sender is no other member of this cluster";

/// The response of a member that is starting, with status 503.
pub(crate) fn starting(cluster_id: u64) -> String {
    format!("a member of cluster {} is starting", id_to_hex(cluster_id))
}

/// Header with the peer URLs of the sender.
pub(crate) const PEER_URLS: HeaderName = HeaderName::from_static("x-peerurls");

/// Peer URLs as a header value; `None` if they contain a byte that a header cannot carry.
pub(crate) fn urls_value(urls: &[Url]) -> Option<HeaderValue> {
    let urls: Vec<String> = urls.iter().map(Url::to_string).collect();
    HeaderValue::from_bytes(urls.join(",").as_bytes()).ok()
}

/// Sends requests to other members. Cheap to clone; all clones share the idle connections.
#[derive(Clone, Debug)]
pub struct PeerClient {
    http: Client,
    proofs: Proofs,
    own_urls: Option<HeaderValue>,
    lineage: super::lineage::Source,
}

impl PeerClient {
    pub fn new(dialer: Dialer) -> Self {
        PeerClient {
            http: Client::new(dialer),
            proofs: Proofs::default(),
            own_urls: None,
            lineage: super::lineage::Source(Arc::new(Tag::default)),
        }
    }

    /// Adds this member's peer URLs to its requests, so that an empty member can find its cluster.
    #[must_use]
    pub fn advertising(mut self, urls: &[Url]) -> Self {
        self.own_urls = urls_value(urls);
        self
    }

    /// Announces this lineage in each request.
    #[must_use]
    pub fn of_lineage(mut self, lineage: impl Fn() -> Tag + Send + Sync + 'static) -> Self {
        self.lineage = super::lineage::Source(Arc::new(lineage));
        self
    }

    fn with_lineage(&self, mut request: Request<Bytes>) -> Request<Bytes> {
        super::lineage::announce((self.lineage.0)(), request.headers_mut());
        request
    }

    /// Names `me` as the sender of a request that only members may make. Keep the proof until the
    /// response has begun.
    fn as_member(&self, me: Identity, head: request::Builder) -> (Request<Bytes>, Proof) {
        let proof = self.proofs.issue(me.member_id);
        let mut head = (head.header(CLUSTER_ID, id_to_hex(me.cluster_id)))
            .header(SERVER_FROM, id_to_hex(me.member_id))
            .header(PROOF, &proof.number);
        if let Some(urls) = &self.own_urls {
            head = head.header(PEER_URLS, urls);
        }
        (build(head, ""), proof)
    }

    /// Whether `path` names the proof of a request that this client has in flight.
    pub(crate) fn confirms(&self, path: &str) -> bool {
        self.proofs.confirms(path)
    }

    /// Asks member `id` whether it has sent the request with this proof.
    pub(crate) async fn check_proof(
        &self,
        (id, urls): (u64, &[String]),
        number: &str,
        timeout: Duration,
    ) -> Result<(), RequestError> {
        let path = proof::path(id, number).ok_or_else(|| RequestError::Refused {
            status: StatusCode::FORBIDDEN,
            text: "the request has no proof of identity".to_owned(),
        })?;
        let response = self
            .first(urls, build(Request::get(&path), ""), timeout)
            .await?;

        // Any server may respond with 200, so the body must repeat the path.
        if response.body() == path.as_bytes() {
            Ok(())
        } else {
            Err(refused(&response, "invalid proof of identity"))
        }
    }

    /// Whether one of `urls` leads to this process. Its peer port must be served meanwhile.
    pub async fn reaches_itself(&self, urls: &[String], timeout: Duration) -> bool {
        let proof = self.proofs.issue(0);
        self.check_proof((0, urls), &proof.number, timeout)
            .await
            .is_ok()
    }

    /// `GET /members/history/<index>/<term>` of a member.
    pub async fn coverage(
        &self,
        urls: &[String],
        me: Identity,
        (index, term): (u64, u64),
        timeout: Duration,
    ) -> Result<Coverage, RequestError> {
        let head = Request::get(format!("/members/history/{index}/{term}"));
        let (request, _proof) = self.as_member(me, head);
        read_json(&self.first(urls, request, timeout).await?)
    }

    /// `GET /version` of a member, at the first of its URLs that answers.
    pub async fn version(
        &self,
        urls: &[String],
        timeout: Duration,
    ) -> Result<Versions, RequestError> {
        let request = build(Request::get("/version"), "");
        let response = self.first(urls, request, timeout).await?;
        let value: Value = serde_json::from_slice(response.body())
            .map_err(|why| refused(&response, &why.to_string()))?;
        let text = |name| {
            let text = value.get(name).and_then(Value::as_str);
            text.unwrap_or_default().to_owned()
        };
        Ok(Versions {
            server: text("etcdserver"),
            cluster: text("etcdcluster"),
        })
    }

    /// `GET /members/report/<id>` of the member `id`: its state, for the console.
    pub async fn report(
        &self,
        (id, urls): (u64, &[String]),
        me: Identity,
        timeout: Duration,
    ) -> Result<health::Report, RequestError> {
        let head = Request::get(format!("/members/report/{}", id_to_hex(id)));
        let (request, _proof) = self.as_member(me, head);
        read_json(&self.first(urls, request, timeout).await?)
    }

    /// `GET /members/traffic/<id>/<seconds>` of the member `id`: its busiest clients and prefixes.
    pub(crate) async fn traffic(
        &self,
        (id, urls): (u64, &[String]),
        me: Identity,
        seconds: u64,
        timeout: Duration,
    ) -> Result<top::Traffic, RequestError> {
        let head = Request::get(format!("/members/traffic/{}/{seconds}", id_to_hex(id)));
        let (request, _proof) = self.as_member(me, head);
        read_json(
            &self
                .first_up_to(urls, request, TRAFFIC_MAX, timeout)
                .await?,
        )
    }

    /// `GET /members/authority/<generation>/<fingerprint>` of a member: its CAs, if they are newer,
    /// and the certificates that its clients use.
    pub(crate) async fn authority(
        &self,
        urls: &[String],
        me: Identity,
        own: &ca::Version,
        timeout: Duration,
    ) -> Result<ca::protocol::Exchange, RequestError> {
        // Without TLS, anybody could respond with CAs of their own.
        let urls: Vec<_> = urls
            .iter()
            .filter(|url| url.starts_with("https://"))
            .cloned()
            .collect();
        let head = Request::get(format!("/members/authority/{}/{}", own.0, own.1));
        let (request, _proof) = self.as_member(me, head);
        read_json(
            &self
                .first_up_to(&urls, request, MEMBERS_MAX, timeout)
                .await?,
        )
    }

    /// `GET /downgrade/enabled` of a member.
    pub async fn downgrade_enabled(
        &self,
        urls: &[String],
        timeout: Duration,
    ) -> Result<bool, RequestError> {
        let request = build(Request::get("/downgrade/enabled"), "");
        let response = self.first(urls, request, timeout).await?;
        match &response.body()[..] {
            b"true" => Ok(true),
            b"false" => Ok(false),
            _ => Err(refused(&response, "expected true or false")),
        }
    }

    /// `POST /members/promote/<id>` to the leader. `token` is that of the requesting user.
    pub async fn promote(
        &self,
        url: &str,
        id: u64,
        token: Option<&HeaderValue>,
        timeout: Duration,
    ) -> Result<Vec<Member>, RequestError> {
        let mut head = Request::post(format!("/members/promote/{id}"));
        if let Some(token) = token {
            head = head.header(header::AUTHORIZATION, token);
        }
        let request = build(head, "");
        let response = self.send(url, request, MEMBERS_MAX, timeout).await?;
        read_members(response.body()).map_err(|why| refused(&response, &why))
    }

    /// `POST /leases` to the leader: the granted TTL in seconds, or `None` if
    /// the lease does not exist.
    pub async fn renew(
        &self,
        url: &str,
        id: i64,
        timeout: Duration,
    ) -> Result<Option<i64>, RequestError> {
        let request = protobuf("/leases", &pb::LeaseKeepAliveRequest { id });
        let Some(response) = self.about_lease(url, request, SMALL_MAX, timeout).await? else {
            return Ok(None);
        };
        match pb::LeaseKeepAliveResponse::decode(response.body().clone()) {
            Ok(lease) if lease.id == id => Ok(Some(lease.ttl)),
            _ => Err(refused(&response, "lease: renew id mismatch")),
        }
    }

    /// `POST /leases/internal` to the leader: TTL and keys of a lease, or
    /// `None` if it does not exist.
    pub async fn time_to_live(
        &self,
        url: &str,
        request: pb::LeaseTimeToLiveRequest,
        timeout: Duration,
    ) -> Result<Option<pb::LeaseTimeToLiveResponse>, RequestError> {
        let id = request.id;
        let body = LeaseInternalRequest {
            lease_time_to_live_request: Some(request),
        };
        let request = protobuf("/leases/internal", &body);
        let Some(response) = self.about_lease(url, request, LEASE_MAX, timeout).await? else {
            return Ok(None);
        };
        let decoded = LeaseInternalResponse::decode(response.body().clone())
            .ok()
            .and_then(|decoded| decoded.lease_time_to_live_response);
        match decoded {
            Some(lease) if lease.id == id => Ok(Some(lease)),
            _ => Err(refused(&response, "lease: TTL id mismatch")),
        }
    }

    /// `GET /members/hashkv` of a member: the hash of its data up to a revision. The member rejects
    /// a revision that it has compacted or not reached yet.
    pub async fn hash_kv(
        &self,
        urls: &[String],
        cluster_id: u64,
        revision: i64,
        timeout: Duration,
    ) -> Result<KvHash, RequestError> {
        let cluster = HeaderValue::from_str(&id_to_hex(cluster_id)).expect("hex is ASCII");
        let head = Request::get("/members/hashkv")
            .header(header::CONTENT_TYPE, "application/json")
            .header(CLUSTER_ID, &cluster);
        let request = build(head, json!({ "revision": revision }).to_string());
        let response = self.first(urls, request, timeout).await?;

        // Members of 3.5.1 don't check the cluster. A new cluster at the same
        // addresses has other data.
        if response.headers().get(&CLUSTER_ID) != Some(&cluster) {
            return Err(refused(&response, "cluster ID mismatch"));
        }
        read_hash(response.body(), revision)
            .ok_or_else(|| refused(&response, "the response has no hash"))
    }

    /// `GET /members/digest/<mark>` of a member: its digest at this entry of the log.
    pub async fn digest(
        &self,
        urls: &[String],
        me: Identity,
        mark: u64,
        timeout: Duration,
    ) -> Result<Digest, RequestError> {
        let (request, _proof) = self.as_member(me, Request::get(format!("/members/digest/{mark}")));
        let response = self.first(urls, request, timeout).await?;
        let cluster = response.headers().get(&CLUSTER_ID);
        if cluster.is_none_or(|cluster| *cluster != id_to_hex(me.cluster_id)) {
            return Err(refused(&response, "cluster ID mismatch"));
        }
        read_json(&response)
    }

    /// Fetches a member's intact records of the revisions `from..=to`.
    pub async fn records(
        &self,
        url: &str,
        me: Identity,
        (from, to): (Revision, Revision),
        timeout: Duration,
    ) -> Result<Records, RequestError> {
        let head = Request::post(RepairRequest::Records(from, to).path());
        let (request, _proof) = self.as_member(me, head);
        let response = self.send(url, request, RECORDS_MAX, timeout).await?;
        Records::decode(response.body().clone())
            .ok_or_else(|| refused(&response, "malformed records"))
    }

    /// Streams all rows of a member. Dropping the connection ends the stream, and the caller limits
    /// the time. With `confirmed_only`, the member refuses unless a majority has just confirmed its
    /// data.
    pub async fn copy(
        &self,
        url: &str,
        me: Identity,
        need: RequiredState,
        confirmed_only: bool,
    ) -> Result<(Connection, Incoming), RequestError> {
        let url = Url::parse(url).map_err(RequestError::Url)?;
        let mut connection = self.http.connect(&url).await?;

        let head = Request::post(RepairRequest::Copy(need).path());
        let head = head.header(CONFIRMED_ONLY, confirmed_only.to_string());
        let (request, _proof) = self.as_member(me, head);
        let request = self
            .with_lineage(request)
            .map(|_| http_body_util::Empty::new());

        let (head, body) = connection.send(request).await?.into_parts();
        if head.status == StatusCode::OK {
            return Ok((connection, body));
        }
        let text = http_client::read_body(body, SMALL_MAX).await?;
        Err(RequestError::Refused {
            status: head.status,
            text: String::from_utf8_lossy(&text).trim_end().to_owned(),
        })
    }

    /// The first answer with status 200 from one of a member's URLs, or the last URL's error.
    async fn first(
        &self,
        urls: &[String],
        request: Request<Bytes>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, RequestError> {
        self.first_up_to(urls, request, SMALL_MAX, timeout).await
    }

    async fn first_up_to(
        &self,
        urls: &[String],
        request: Request<Bytes>,
        bytes_max: usize,
        timeout: Duration,
    ) -> Result<Response<Bytes>, RequestError> {
        let mut last = RequestError::Url("the member has no peer URL".to_owned());
        for url in urls {
            match self.send(url, request.clone(), bytes_max, timeout).await {
                Ok(response) => return Ok(response),
                Err(why) => last = why,
            }
        }
        Err(last)
    }

    /// Sends a request once, and expects status 200.
    async fn send(
        &self,
        url: &str,
        request: Request<Bytes>,
        bytes_max: usize,
        timeout: Duration,
    ) -> Result<Response<Bytes>, RequestError> {
        let url = Url::parse(url).map_err(RequestError::Url)?;
        let limits = Limits { timeout, bytes_max };
        let request = self.with_lineage(request);
        expect_ok(self.http.fetch(&url, request, limits).await?)
    }

    /// Like `send`, for a request about a lease, which is frequent and may reach the leader twice.
    /// Returns `None` if the lease does not exist.
    async fn about_lease(
        &self,
        url: &str,
        request: Request<Bytes>,
        bytes_max: usize,
        timeout: Duration,
    ) -> Result<Option<Response<Bytes>>, RequestError> {
        let url = Url::parse(url).map_err(RequestError::Url)?;
        let limits = Limits { timeout, bytes_max };
        let request = self.with_lineage(request);
        let response = self.http.fetch_idempotent(&url, request, limits).await?;
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        expect_ok(response).map(Some)
    }
}

fn build(head: request::Builder, body: impl Into<Bytes>) -> Request<Bytes> {
    head.body(body.into()).expect("a valid path and headers")
}

fn protobuf(path: &str, message: &impl Message) -> Request<Bytes> {
    let head = Request::post(path).header(header::CONTENT_TYPE, "application/protobuf");
    build(head, message.encode_to_vec())
}

fn read_json<T: serde::de::DeserializeOwned>(
    response: &Response<Bytes>,
) -> Result<T, RequestError> {
    serde_json::from_slice(response.body()).map_err(|why| refused(response, &why.to_string()))
}

fn expect_ok(response: Response<Bytes>) -> Result<Response<Bytes>, RequestError> {
    if response.status() == StatusCode::OK {
        return Ok(response);
    }
    let text = String::from_utf8_lossy(response.body());
    Err(refused(&response, text.trim_end()))
}

/// An error with the status of this answer and the text `why`.
fn refused(response: &Response<Bytes>, why: &str) -> RequestError {
    RequestError::Refused {
        status: response.status(),
        text: why.to_owned(),
    }
}

impl RequestError {
    /// Whether the error may be temporary, so that a retry can succeed.
    pub fn may_pass(&self) -> bool {
        matches!(self, RequestError::Http(_))
            || self.refused_with(StatusCode::SERVICE_UNAVAILABLE).is_some()
    }

    /// Whether a member of this cluster has responded that it is starting.
    pub fn is_starting(&self, cluster_id: u64) -> bool {
        self.refused_with(StatusCode::SERVICE_UNAVAILABLE) == Some(&starting(cluster_id))
    }

    /// Whether the other member has another cluster ID or lineage.
    pub fn is_foreign(&self) -> bool {
        matches!(
            self.refused_with(StatusCode::PRECONDITION_FAILED),
            Some("cluster ID mismatch" | super::lineage::MISMATCH)
        )
    }

    /// Whether the other member does not list this one.
    pub fn is_unknown_sender(&self) -> bool {
        self.refused_with(StatusCode::FORBIDDEN) == Some(UNKNOWN_SENDER)
    }

    /// The text of the answer, if the member rejected the request with status `wanted`.
    pub fn refused_with(&self, wanted: StatusCode) -> Option<&str> {
        match self {
            RequestError::Refused { status, text } if *status == wanted => Some(text),
            _ => None,
        }
    }
}

fn read_members(body: &[u8]) -> Result<Vec<Member>, String> {
    let values: Option<Vec<Value>> = serde_json::from_slice(body).map_err(|why| why.to_string())?;
    let member = |value: &Value| Member::from_json(value.to_string().as_bytes());
    values.unwrap_or_default().iter().map(member).collect()
}

/// Parses the answer of `/members/hashkv`. Go omits fields that are zero. Members before 3.6 omit
/// the hash's revision, so it is taken from the request.
fn read_hash(body: &[u8], revision: i64) -> Option<KvHash> {
    let value: Value = serde_json::from_slice(body).ok()?;
    let number = |name| match value.get(name) {
        None => Some(0),
        Some(number) => number.as_i64(),
    };
    Some(KvHash {
        hash: u32::try_from(number("hash")?).ok()?,
        compact_revision: number("compact_revision")?,
        hash_revision: revision,
        current_revision: value.get("header")?.get("revision")?.as_i64()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use transport::tls::{Role, TlsIdentities};

    /// Starts a member that sends one of these answers on each connection, whatever the request.
    async fn member(answers: &[String]) -> String {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let answers = answers.to_vec();
        tokio::spawn(async move {
            for answer in answers {
                let (mut stream, _) = listener.accept().await.expect("a connection");
                let mut request = [0; 4096];
                let _ = stream.read(&mut request).await;
                let _ = stream.write_all(answer.as_bytes()).await;
                if answer.is_empty() {
                    std::future::pending::<()>().await;
                }
            }
        });
        url
    }

    fn ok(header: &str, body: &str) -> String {
        let length = body.len();
        format!("HTTP/1.1 200 OK\r\n{header}Content-Length: {length}\r\n\r\n{body}")
    }

    fn peer_client() -> PeerClient {
        let config = config::Config::default();
        let (clients, members) = (config.tls(Role::Clients), config.tls(Role::Members));
        let (tls, _) = TlsIdentities::load(&clients, &members).expect("no files");
        PeerClient::new(crate::peer::dial::to_members(&config, tls.members.clone()))
    }

    const TIMEOUT: Duration = Duration::from_secs(5);

    #[tokio::test]
    async fn members_come_with_the_id_of_their_cluster() {
        let list =
            r#"[{"id":9,"peerURLs":["http://a:1"],"name":"a"},{"id":2,"peerURLs":["http://b:1"]}]"#;
        let url = member(&[ok("X-Etcd-Cluster-Id: ebb44d8d1f09e651\r\n", list)]).await;
        let cluster = peer_client()
            .status(&url, survey::Query::within(TIMEOUT))
            .await
            .member()
            .cloned()
            .expect("an answer");
        assert_eq!(cluster.id, 0xebb4_4d8d_1f09_e651);
        let ids: Vec<u64> = cluster.members.iter().map(|member| member.id).collect();
        assert_eq!(ids, [2, 9]);
    }

    #[tokio::test]
    async fn a_member_that_knows_nobody_yet_says_null() {
        let url = member(&[ok("X-Etcd-Cluster-Id: 1\r\n", "null\n")]).await;
        let cluster = peer_client()
            .status(&url, survey::Query::within(TIMEOUT))
            .await
            .member()
            .cloned()
            .expect("an answer");
        assert_eq!(cluster.members, []);
    }

    #[tokio::test]
    async fn a_hash_counts_only_if_it_is_one_of_this_cluster() {
        let own = "X-Etcd-Cluster-Id: a\r\n";
        let hash = r#"{"header":{"revision":9},"hash":4294967295,"compact_revision":-1}"#;
        let refused = "HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n".to_owned();
        let url = member(&[
            ok(own, hash),
            ok(own, r#"{"header":{"revision":9}}"#),
            ok("X-Etcd-Cluster-Id: b\r\n", hash),
            ok(own, r#"{"header":{"revision":9},"hash":-1}"#),
            ok(own, "{}"),
            refused,
        ])
        .await;
        let (peer_client, urls) = (peer_client(), [url]);
        let ask = async || peer_client.hash_kv(&urls, 10, 7, TIMEOUT).await;
        let known = KvHash {
            hash: u32::MAX,
            compact_revision: -1,
            hash_revision: 7,
            current_revision: 9,
        };
        assert_eq!(ask().await.expect("a hash"), known);
        assert_eq!(ask().await.expect("a hash of zero").hash, 0);
        for _ in 0..4 {
            let outcome = ask().await;
            assert!(
                matches!(outcome, Err(RequestError::Refused { .. })),
                "{outcome:?}"
            );
        }
    }

    #[tokio::test]
    async fn a_member_whose_report_lacks_fields_is_rejected_with_the_step_to_take() {
        let head = |fields| {
            format!(
                "X-Etcd-Cluster-Id: 1\r\nX-Quorate-Log: id=2 term=3 index=9 leader=1 corrupt=0 \
                 exempt=0 learners=1 blocked=0 incarnation=7{fields}\r\n"
            )
        };
        let query = survey::Query::within(TIMEOUT);
        let url = member(&[ok(&head(" applied=9 revision=4"), "[]")]).await;
        let status = peer_client().status(&url, query).await;
        assert_eq!(status.member().unwrap().log.unwrap().applied, 9);

        let url = member(&[ok(&head(""), "[]")]).await;
        let status = peer_client().status(&url, query).await;
        let step = format!("first upgrade every member to {}", cluster::release::LAST);
        assert!(
            matches!(&status, cluster::PeerStatus::Rejected(why) if why.contains(&step)),
            "{status:?}"
        );
    }

    #[tokio::test]
    async fn an_answer_without_end_is_cut_and_one_that_never_comes_is_given_up() {
        let endless = "HTTP/1.1 200 OK\r\nContent-Length: 99999999\r\n\r\n".to_owned();
        let chunk = format!("ffff\r\n{}\r\n", "x".repeat(0xffff));
        let chunked = format!(
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{}",
            chunk.repeat(3)
        );
        let url = member(&[endless, chunked]).await;
        for _ in 0..2 {
            let outcome = peer_client()
                .version(std::slice::from_ref(&url), TIMEOUT)
                .await;
            assert!(
                matches!(
                    outcome,
                    Err(RequestError::Http(http_client::Error::TooLarge(_)))
                ),
                "{outcome:?}"
            );
        }
        let url = member(&[String::new()]).await;
        let outcome = peer_client()
            .version(&[url], Duration::from_millis(50))
            .await;
        assert!(
            matches!(
                outcome,
                Err(RequestError::Http(http_client::Error::Timeout(_)))
            ),
            "{outcome:?}"
        );
    }

    #[tokio::test]
    async fn a_kept_connection_that_was_closed_is_replaced() {
        let gone = "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n".to_owned();
        let url = member(&[ok("", "\x10\x07\x18\x3c"), gone]).await;
        let peer_client = peer_client();
        let first = peer_client
            .renew(&url, 7, TIMEOUT)
            .await
            .expect("an answer");
        assert_eq!(first, Some(60));
        let second = peer_client.renew(&url, 7, TIMEOUT).await;
        assert_eq!(second.expect("another connection"), None);
    }

    #[test]
    fn changed_answers_of_members_never_panic() {
        let members =
            br#"[{"id":1,"peerURLs":["http://a:1"],"name":"a","clientURLs":["http://b:2"]}]"#;
        let hash = br#"{"header":{"revision":7},"hash":5,"compact_revision":3,"hash_revision":7}"#;
        fuzz::target("peer-answers", &[members, hash, b"8/7/105"], |body| {
            let tag = state::lineage::Tag::parse(body);
            assert_eq!(state::lineage::Tag::parse(tag.to_string().as_bytes()), tag);
            let _ = (read_members(body), read_hash(body, 7));
        });
    }
}
