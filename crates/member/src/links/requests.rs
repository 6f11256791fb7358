//! Requests to other members on their peer port, each with a limit on the answer's size and time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, StatusCode, header};
use http_body::Body as _;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1::SendRequest;
use hyper_util::rt::TokioIo;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::leasepb::{LeaseInternalRequest, LeaseInternalResponse};
use serde_json::{Value, json};
use state::KvHash;
use state::digest::Digest;
use state::membership::{Member, id_from_hex, id_to_hex};
use transport::dial::Dialer;
use transport::go_errors;
use transport::url::Url;

use super::CLUSTER_ID;

/// Largest answer with a few numbers or words, in bytes.
const SMALL_MAX: usize = 64 << 10;
/// Largest list of members, in bytes.
const MEMBERS_MAX: usize = 4 << 20;
/// Largest answer about a lease with all its keys, in bytes. Source: upstream
/// `maxLeaseHTTPResponseSize`.
const LEASE_MAX: usize = 100 << 20;
/// Idle connections kept per peer URL. More are closed after their answer.
const IDLE_MAX: usize = 16;

/// Reasons why a request got no valid answer.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The member's peer URL is not valid.
    #[error("{0}")]
    Url(String),
    /// Connecting failed.
    #[error("{}", go_errors::of_io(.0))]
    Dial(#[from] std::io::Error),
    /// The connection broke, or the answer is not HTTP.
    #[error("{}", go_errors::of(.0))]
    Http(#[from] hyper::Error),
    /// The time limit has passed.
    #[error("no answer within {0:?}")]
    Late(Duration),
    /// The answer exceeds its limit.
    #[error("the answer is larger than {0} bytes")]
    TooLarge(usize),
    /// The member rejected the request, or its answer makes no sense.
    #[error("{status}: {text}")]
    Refused { status: StatusCode, text: String },
}

/// A cluster as one of its members describes it.
#[derive(Clone, Debug, PartialEq)]
pub struct RemoteCluster {
    pub id: u64,
    /// By ascending id.
    pub members: Vec<Member>,
}

/// Versions that a member reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versions {
    pub server: String,
    /// `not_decided` while the cluster has none.
    pub cluster: String,
}

/// Sends requests to other members. Cheap to clone; all clones share the idle connections.
#[derive(Clone, Debug)]
pub struct PeerClient {
    dialer: Dialer,
    /// Idle connections by URL. Locked only to add or take one.
    idle: Arc<Mutex<BTreeMap<String, Vec<Sender>>>>,
}

/// A connection for one request after the other.
type Sender = SendRequest<Full<Bytes>>;

struct InternalCall<'a> {
    method: Method,
    url: &'a str,
    path: &'a str,
    headers: HeaderMap,
    body: Bytes,
    timeout: Duration,
    bytes_max: usize,
    /// Whether to use an idle connection, and keep it afterwards. The request
    /// may reach the member twice.
    keep: bool,
}

struct Answered {
    status: StatusCode,
    headers: HeaderMap,
    body: Bytes,
}

impl PeerClient {
    pub fn new(dialer: Dialer) -> Self {
        PeerClient {
            dialer,
            idle: Arc::default(),
        }
    }

    /// `GET /members` of one member.
    pub async fn members(&self, url: &str, timeout: Duration) -> Result<RemoteCluster, AskError> {
        let mut question = InternalCall::get(url, "/members", timeout);
        question.bytes_max = MEMBERS_MAX;
        let answered = self.ask(question).await?.ok()?;
        let nonsense = |why: String| answered.refusal(&why);
        let id = answered
            .headers
            .get(&CLUSTER_ID)
            .and_then(|id| id_from_hex(id.to_str().ok()?))
            .ok_or_else(|| nonsense("failed to parse cluster ID".to_owned()))?;
        let mut members = read_members(&answered.body).map_err(nonsense)?;
        members.sort_by_key(|member| member.id);
        Ok(RemoteCluster { id, members })
    }

    /// `GET /version` of a member, at the first of its URLs that answers.
    pub async fn version(&self, urls: &[String], timeout: Duration) -> Result<Versions, AskError> {
        let question = |url| InternalCall::get(url, "/version", timeout);
        let answered = self.first(urls, question).await?;
        let value: Value = serde_json::from_slice(&answered.body)
            .map_err(|why| answered.refusal(&why.to_string()))?;
        let text = |name| {
            let text = value.get(name).and_then(Value::as_str);
            text.unwrap_or_default().to_owned()
        };
        Ok(Versions {
            server: text("etcdserver"),
            cluster: text("etcdcluster"),
        })
    }

    /// `GET /downgrade/enabled` of a member.
    pub async fn downgrade_enabled(
        &self,
        urls: &[String],
        timeout: Duration,
    ) -> Result<bool, AskError> {
        let question = |url| InternalCall::get(url, "/downgrade/enabled", timeout);
        let answered = self.first(urls, question).await?;
        match &answered.body[..] {
            b"true" => Ok(true),
            b"false" => Ok(false),
            _ => Err(answered.refusal("neither true nor false")),
        }
    }

    /// `POST /members/promote/<id>` to the leader. `token` is that of the user who wants it.
    pub async fn promote(
        &self,
        url: &str,
        id: u64,
        token: Option<&HeaderValue>,
        timeout: Duration,
    ) -> Result<Vec<Member>, AskError> {
        let path = format!("/members/promote/{id}");
        let mut question = InternalCall::get(url, &path, timeout);
        question.method = Method::POST;
        question.bytes_max = MEMBERS_MAX;
        if let Some(token) = token {
            let headers = &mut question.headers;
            headers.insert(header::AUTHORIZATION, token.clone());
        }
        let answered = self.ask(question).await?.ok()?;
        read_members(&answered.body).map_err(|why| answered.refusal(&why))
    }

    /// `POST /leases` to the leader: the granted TTL in seconds, or `None` if
    /// the lease does not exist.
    pub async fn renew(
        &self,
        url: &str,
        id: i64,
        timeout: Duration,
    ) -> Result<Option<i64>, AskError> {
        let body = pb::LeaseKeepAliveRequest { id }.encode_to_vec();
        let question = InternalCall::protobuf(url, "/leases", body, timeout);
        let answered = self.ask(question).await?;
        if answered.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let answered = answered.ok()?;
        match pb::LeaseKeepAliveResponse::decode(answered.body.clone()) {
            Ok(response) if response.id == id => Ok(Some(response.ttl)),
            _ => Err(answered.refusal("lease: renew id mismatch")),
        }
    }

    /// `POST /leases/internal` to the leader: TTL and keys of a lease, or
    /// `None` if it does not exist.
    pub async fn time_to_live(
        &self,
        url: &str,
        request: pb::LeaseTimeToLiveRequest,
        timeout: Duration,
    ) -> Result<Option<pb::LeaseTimeToLiveResponse>, AskError> {
        let id = request.id;
        let body = LeaseInternalRequest {
            lease_time_to_live_request: Some(request),
        };
        let mut question =
            InternalCall::protobuf(url, "/leases/internal", body.encode_to_vec(), timeout);
        question.bytes_max = LEASE_MAX;
        let answered = self.ask(question).await?;
        if answered.status == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        let answered = answered.ok()?;
        let decoded = LeaseInternalResponse::decode(answered.body.clone())
            .ok()
            .and_then(|response| response.lease_time_to_live_response);
        match decoded {
            Some(response) if response.id == id => Ok(Some(response)),
            _ => Err(answered.refusal("lease: TTL id mismatch")),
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
    ) -> Result<KvHash, AskError> {
        let cluster = HeaderValue::from_str(&id_to_hex(cluster_id)).expect("hex is ASCII");
        let question = |url| {
            let mut question = InternalCall::get(url, "/members/hashkv", timeout);
            question.body = json!({ "revision": revision }).to_string().into();
            let kind = HeaderValue::from_static("application/json");
            question.headers.insert(header::CONTENT_TYPE, kind);
            question.headers.insert(CLUSTER_ID, cluster.clone());
            question
        };
        let answered = self.first(urls, question).await?;
        // Members of 3.5.1 don't check the cluster. A new cluster at the same
        // addresses has other data.
        if answered.headers.get(&CLUSTER_ID) != Some(&cluster) {
            return Err(answered.refusal("cluster ID mismatch"));
        }
        read_hash(&answered.body, revision)
            .ok_or_else(|| answered.refusal("the answer contains no hash"))
    }

    /// `GET /members/digest/<mark>` of a member: its digest at this entry of the log.
    pub async fn digest(
        &self,
        urls: &[String],
        cluster_id: u64,
        mark: u64,
        timeout: Duration,
    ) -> Result<Digest, AskError> {
        let path = format!("/members/digest/{mark}");
        let question = |url| InternalCall::get(url, &path, timeout);
        let answered = self.first(urls, question).await?;
        let cluster = answered.headers.get(&CLUSTER_ID);
        if cluster.is_none_or(|cluster| *cluster != id_to_hex(cluster_id)) {
            return Err(answered.refusal("cluster ID mismatch"));
        }
        serde_json::from_slice(&answered.body).map_err(|why| answered.refusal(&why.to_string()))
    }

    /// The first answer with status 200 from one of a member's URLs, or the last URL's error.
    async fn first<'a>(
        &self,
        urls: &'a [String],
        question: impl Fn(&'a str) -> InternalCall<'a>,
    ) -> Result<Answered, AskError> {
        let mut last = AskError::Url("the member has no peer URL".to_owned());
        for url in urls {
            let answered = self.ask(question(url)).await;
            match answered.and_then(Answered::ok) {
                Ok(answered) => return Ok(answered),
                Err(why) => last = why,
            }
        }
        Err(last)
    }

    async fn ask(&self, question: InternalCall<'_>) -> Result<Answered, AskError> {
        let timeout = question.timeout;
        tokio::time::timeout(timeout, self.ask_on_some_connection(question))
            .await
            .unwrap_or(Err(AskError::Late(timeout)))
    }

    async fn ask_on_some_connection(
        &self,
        question: InternalCall<'_>,
    ) -> Result<Answered, AskError> {
        if question.keep
            && let Some(mut kept) = self.kept(question.url)
        {
            // The member may have closed an idle connection. If it fails, try a new one.
            if let Ok(answered) = ask_on(&mut kept, &question).await {
                self.keep(question.url, kept);
                return Ok(answered);
            }
        }
        let url = Url::parse(question.url).map_err(AskError::Url)?;
        let stream = TokioIo::new(self.dialer.dial(&url).await?);
        let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
        // The task ends when the sender is dropped or the member closes the connection. The
        // sender returns its errors.
        tokio::spawn(connection);
        let answered = ask_on(&mut sender, &question).await?;
        if question.keep {
            self.keep(question.url, sender);
        }
        Ok(answered)
    }

    fn kept(&self, url: &str) -> Option<Sender> {
        let mut idle = self
            .idle
            .lock()
            .expect("no thread panics while it holds connections");
        let kept = idle.get_mut(url)?;
        kept.retain(|sender| !sender.is_closed());
        kept.pop()
    }

    fn keep(&self, url: &str, sender: Sender) {
        let mut idle = self
            .idle
            .lock()
            .expect("no thread panics while it holds connections");
        let kept = idle.entry(url.to_owned()).or_default();
        if kept.len() < IDLE_MAX && !sender.is_closed() {
            kept.push(sender);
        }
    }
}

async fn ask_on(sender: &mut Sender, question: &InternalCall<'_>) -> Result<Answered, AskError> {
    sender.ready().await?;
    let response = sender.send_request(question.request()?).await?;
    let (head, body) = response.into_parts();
    if body.size_hint().lower() > question.bytes_max as u64 {
        return Err(AskError::TooLarge(question.bytes_max));
    }
    let body = Limited::new(body, question.bytes_max).collect().await;
    let body = body.map_err(|why| match why.downcast::<hyper::Error>() {
        Ok(why) => AskError::Http(*why),
        Err(_) => AskError::TooLarge(question.bytes_max),
    })?;
    Ok(Answered {
        status: head.status,
        headers: head.headers,
        body: body.to_bytes(),
    })
}

impl<'a> InternalCall<'a> {
    fn get(url: &'a str, path: &'a str, timeout: Duration) -> Self {
        InternalCall {
            method: Method::GET,
            url,
            path,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            timeout,
            bytes_max: SMALL_MAX,
            keep: false,
        }
    }

    fn protobuf(url: &'a str, path: &'a str, body: Vec<u8>, timeout: Duration) -> Self {
        let mut question = InternalCall::get(url, path, timeout);
        question.method = Method::POST;
        let kind = HeaderValue::from_static("application/protobuf");
        question.headers.insert(header::CONTENT_TYPE, kind);
        question.body = body.into();
        question.keep = true;
        question
    }

    fn request(&self) -> Result<Request<Full<Bytes>>, AskError> {
        let host = Url::parse(self.url).map_err(AskError::Url)?;
        let host = if host.is_socket() {
            "localhost"
        } else {
            host.host_port()
        };
        let mut request = Request::builder()
            .method(self.method.clone())
            .uri(self.path)
            .header(header::HOST, host)
            .body(Full::new(self.body.clone()))
            .map_err(|why| AskError::Url(why.to_string()))?;
        request.headers_mut().extend(self.headers.clone());
        Ok(request)
    }
}

impl Answered {
    fn ok(self) -> Result<Answered, AskError> {
        match self.status {
            StatusCode::OK => Ok(self),
            _ => Err(self.refusal("")),
        }
    }

    /// An error with the status of this answer and the text `why`, or the answer's
    /// own text if `why` is empty.
    fn refusal(&self, why: &str) -> AskError {
        let text = match why {
            "" => String::from_utf8_lossy(&self.body).trim_end().to_owned(),
            why => why.to_owned(),
        };
        AskError::Refused {
            status: self.status,
            text,
        }
    }
}

impl AskError {
    /// The text of the answer, if the member rejected the request with status `wanted`.
    pub fn refused_with(&self, wanted: StatusCode) -> Option<&str> {
        match self {
            AskError::Refused { status, text } if *status == wanted => Some(text),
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
        PeerClient::new(crate::links::dial::to_members(&config, tls.members.clone()))
    }

    const TIMEOUT: Duration = Duration::from_secs(5);

    #[tokio::test]
    async fn members_come_with_the_id_of_their_cluster() {
        let list =
            r#"[{"id":9,"peerURLs":["http://a:1"],"name":"a"},{"id":2,"peerURLs":["http://b:1"]}]"#;
        let url = member(&[ok("X-Etcd-Cluster-Id: ebb44d8d1f09e651\r\n", list)]).await;
        let cluster = peer_client()
            .members(&url, TIMEOUT)
            .await
            .expect("an answer");
        assert_eq!(cluster.id, 0xebb4_4d8d_1f09_e651);
        let ids: Vec<u64> = cluster.members.iter().map(|member| member.id).collect();
        assert_eq!(ids, [2, 9]);
    }

    #[tokio::test]
    async fn a_member_that_knows_nobody_yet_says_null() {
        let url = member(&[ok("X-Etcd-Cluster-Id: 1\r\n", "null\n")]).await;
        let cluster = peer_client()
            .members(&url, TIMEOUT)
            .await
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
                matches!(outcome, Err(AskError::Refused { .. })),
                "{outcome:?}"
            );
        }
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
            assert!(matches!(outcome, Err(AskError::TooLarge(_))), "{outcome:?}");
        }
        let url = member(&[String::new()]).await;
        let outcome = peer_client()
            .version(&[url], Duration::from_millis(50))
            .await;
        assert!(matches!(outcome, Err(AskError::Late(_))), "{outcome:?}");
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
        fuzz::target("peer-answers", &[members, hash], |body| {
            let _ = (read_members(body), read_hash(body, 7));
        });
    }
}
