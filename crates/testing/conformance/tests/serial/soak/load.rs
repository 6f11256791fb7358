//! The clients of the soak test. Key names never repeat, so a table that retains them grows.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use conformance::grpc::{self, Call, Failure, Grpc};
use conformance::server::{HttpReply, http_get, parse_reply};
use conformance::tls::Client;
use proto::etcdserverpb as pb;
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

use super::Member;

pub const PASSWORD: &str = "soak";
const TIMEOUT: Duration = Duration::from_secs(30);
const PUTS_PER_ROUND: usize = 40;
/// The number of rounds after which a key is deleted.
const LIFETIME: usize = 25;

type Outcome = Result<(), String>;

pub struct Load<'a> {
    members: &'a [Member; 3],
    tls: Client,
    runtime: Runtime,
    /// One long-lived connection and watch per member.
    connections: [Grpc; 3],
    watches: [Call; 3],
    /// Present while authentication is enabled.
    token: Option<String>,
    round: usize,
    events: [usize; 3],
    /// Successes and failures by kind of request.
    outcomes: BTreeMap<&'static str, [usize; 2]>,
}

fn run<T>(runtime: &Runtime, work: impl Future<Output = Result<T, Failure>>) -> Result<T, String> {
    let result = runtime.block_on(async { tokio::time::timeout(TIMEOUT, work).await });
    result.map_err(text)?.map_err(text)
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

async fn connect(tls: &Client, member: &Member) -> Result<Grpc, Failure> {
    let failed = |error| Failure::Transport(text(error));
    let address = member.client;
    let socket = tokio::net::TcpStream::connect(address)
        .await
        .map_err(failed)?;
    socket.set_nodelay(true).map_err(failed)?;
    let mut config = tls.config();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    Grpc::over(
        connector
            .connect(address.ip().into(), socket)
            .await
            .map_err(failed)?,
    )
    .await
}

async fn watch(connection: &Grpc, directory: &str) -> Result<Call, Failure> {
    let create = pb::WatchCreateRequest {
        key: format!("{directory}/").into(),
        range_end: format!("{directory}0").into(),
        ..Default::default()
    };
    let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
    let mut call = connection.open(grpc::WATCH).await?;
    call.send(&pb::WatchRequest { request_union }).await?;
    next_events(&mut call).await?;
    Ok(call)
}

async fn next_events(watch: &mut Call) -> Result<usize, Failure> {
    match watch.next::<pb::WatchResponse>().await? {
        Some(response) if !response.canceled => Ok(response.events.len()),
        other => Err(Failure::Transport(format!("the watch ended: {other:?}"))),
    }
}

pub async fn put(connection: Grpc, key: String, value: String, lease: i64) -> Result<(), Failure> {
    let request = pb::PutRequest {
        key: key.into(),
        value: value.into(),
        lease,
        ..Default::default()
    };
    connection.call(grpc::PUT, &request).await
}

fn expect_text(reply: Result<HttpReply, String>, part: &str) -> Outcome {
    match reply? {
        reply if reply.status < 300 && reply.body.contains(part) => Ok(()),
        reply => Err(format!("status {}: {:.200}", reply.status, reply.body)),
    }
}

impl<'a> Load<'a> {
    pub fn new(members: &'a [Member; 3], tls: Client) -> Self {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        let connections = members
            .each_ref()
            .map(|member| run(&runtime, connect(&tls, member)).expect("a connection"));
        let watches = connections
            .each_ref()
            .map(|connection| run(&runtime, watch(connection, "keys")).expect("a watch"));
        let load = Load {
            members,
            tls,
            runtime,
            connections,
            watches,
            token: None,
            round: 0,
            events: [0; 3],
            outcomes: BTreeMap::new(),
        };
        for (request, body) in [
            ("POST /v3/auth/user/add", credentials().as_str()),
            ("POST /v3/auth/role/add", r#"{"name":"root"}"#),
            (
                "POST /v3/auth/user/grant",
                r#"{"user":"root","role":"root"}"#,
            ),
        ] {
            expect_text(load.https(request, body), "header").expect(request);
        }
        load
    }

    /// Sends every kind of request to the next member.
    pub fn round(&mut self, with_auth: bool) {
        self.round += 1;
        let login = self.log_in(with_auth);
        self.record("login", login);
        self.record("keys", run(&self.runtime, self.replace_keys()));
        self.record("lease", run(&self.runtime, self.register_service()));
        for index in 0..3 {
            let outcome = self.drain_watch(index);
            self.record("watch", outcome);
        }
        let range = r#"{"key":"a2V5cy8=","range_end":"a2V5czA=","limit":20}"#;
        self.record(
            "gateway",
            expect_text(self.https("POST /v3/kv/range", range), "kvs"),
        );
        self.record("dns", self.resolve());
        if !with_auth {
            let request = format!("PUT /v2/keys/soak/{}?value=v&ttl=10", self.round);
            self.record("v2", expect_text(self.https(&request, ""), "expiration"));
        }
        let console = |path| self.https(&format!("GET /console/api/{path}"), "");
        let member = self.member();
        let (kind, reply, part) = match self.round % 5 {
            0 => (
                "metrics",
                http_get(member.metrics, "/metrics"),
                "etcd_server",
            ),
            1 => (
                "catalog",
                http_get(member.catalog, "/v1/catalog/services"),
                "web",
            ),
            2 => ("console", console("overview"), "health"),
            3 => ("console", console("level?prefix=keys/"), "entries"),
            _ => ("console", console("services"), "web"),
        };
        self.record(kind, expect_text(reply, part));
    }

    /// Asserts that most planned rounds ran, and that 98% of each kind of request succeeded.
    pub fn assert_served(&self, planned: usize) {
        println!(
            "[successes, failures]: {:?}; events: {:?}",
            self.outcomes, self.events
        );
        assert!(
            self.round * 2 > planned,
            "{} of {planned} rounds",
            self.round
        );
        for (kind, [successes, failures]) in &self.outcomes {
            assert!(*successes > failures * 49, "too many failures: {kind}");
        }
        // A key has two events: its creation and its deletion.
        let least = self.round * PUTS_PER_ROUND * 3 / 2;
        assert!(
            self.events.iter().all(|events| *events > least),
            "too few events"
        );
    }

    fn record(&mut self, kind: &'static str, outcome: Outcome) {
        self.outcomes.entry(kind).or_default()[usize::from(outcome.is_err())] += 1;
        if let Err(error) = outcome {
            println!("round {}: {kind}: {error}", self.round);
        }
    }

    fn member(&self) -> &'a Member {
        &self.members[self.round % 3]
    }

    fn authorized(&self, connection: Grpc) -> Grpc {
        match &self.token {
            Some(token) => connection.with_token(token),
            None => connection,
        }
    }

    /// Sends one request on a new connection. `request` is a method and a path.
    fn https(&self, request: &str, body: &str) -> Result<HttpReply, String> {
        let address = self.member().client;
        let token = self
            .token
            .as_ref()
            .map(|token| format!("Authorization: {token}\r\n"));
        let message = format!(
            "{request} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{}\
             X-Quorate-Console: 1\r\nContent-Length: {}\r\n\r\n{body}",
            token.unwrap_or_default(),
            body.len()
        );
        let mut stream = self.tls.connect(address)?;
        stream.write_all(message.as_bytes()).map_err(text)?;
        let mut reply = Vec::new();
        match stream.read_to_end(&mut reply) {
            Err(error) if reply.is_empty() => Err(text(error)),
            _ => parse_reply(&reply),
        }
    }

    /// Enables or disables authentication, and obtains a new token if it is enabled.
    fn log_in(&mut self, with_auth: bool) -> Outcome {
        if with_auth != self.token.is_some() {
            let action = if with_auth { "enable" } else { "disable" };
            expect_text(
                self.https(&format!("POST /v3/auth/{action}"), "{}"),
                "header",
            )?;
        }
        self.token = None;
        if with_auth {
            let body = self
                .https("POST /v3/auth/authenticate", &credentials())?
                .body;
            let reply: serde_json::Value = serde_json::from_str(&body).map_err(text)?;
            self.token = Some(reply["token"].as_str().ok_or(body)?.to_owned());
        }
        Ok(())
    }

    async fn replace_keys(&self) -> Result<(), Failure> {
        let connection = self.authorized(self.connections[self.round % 3].clone());
        let mut puts = JoinSet::new();
        for index in 0..PUTS_PER_ROUND {
            let key = format!("keys/{:08}/{index}", self.round);
            puts.spawn(put(connection.clone(), key, "v".repeat(index * 50), 0));
        }
        puts.join_all()
            .await
            .into_iter()
            .collect::<Result<(), _>>()?;
        let delete = pb::DeleteRangeRequest {
            key: "keys/".into(),
            range_end: format!("keys/{:08}", self.round.saturating_sub(LIFETIME)).into(),
            ..Default::default()
        };
        connection.call(grpc::DELETE_RANGE, &delete).await
    }

    /// Connects, registers an instance, and abandons its lease, keep-alive stream and watch.
    async fn register_service(&self) -> Result<(), Failure> {
        let connection = self.authorized(connect(&self.tls, self.member()).await?);
        let mut watch = watch(&connection, "services").await?;
        let grant = pb::LeaseGrantRequest { ttl: 10, id: 0 };
        let lease: pb::LeaseGrantResponse = connection.call(grpc::LEASE_GRANT, &grant).await?;
        let mut renewals = connection.open(grpc::LEASE_KEEP_ALIVE).await?;
        renewals
            .send(&pb::LeaseKeepAliveRequest { id: lease.id })
            .await?;
        renewals.next_bytes().await?;
        let key = format!("services/web/{}", self.round);
        put(connection, key, "127.0.0.1:80".into(), lease.id).await?;
        next_events(&mut watch).await.map(drop)
    }

    fn drain_watch(&mut self, index: usize) -> Outcome {
        let (call, events) = (&mut self.watches[index], &mut self.events[index]);
        let outcome = run(&self.runtime, async {
            while let Ok(count) = tokio::time::timeout(Duration::ZERO, next_events(call)).await {
                *events += count?;
            }
            Ok(())
        });
        if outcome.is_err() {
            let connection = self.authorized(self.connections[index].clone());
            self.watches[index] = run(&self.runtime, watch(&connection, "keys"))?;
        }
        outcome
    }

    fn resolve(&self) -> Outcome {
        const QUERY: &[u8] =
            b"\0\x01\0\0\0\x01\0\0\0\0\0\0\x03web\x07service\x07quorate\0\0\x01\0\x01";
        let socket = UdpSocket::bind("127.0.0.1:0").map_err(text)?;
        socket.set_read_timeout(Some(TIMEOUT)).map_err(text)?;
        socket.send_to(QUERY, self.member().dns).map_err(text)?;
        let mut reply = [0; 512];
        let length = socket.recv(&mut reply).map_err(text)?;
        match &reply[..length] {
            [.., 127, 0, 0, 1] => Ok(()),
            other => Err(format!("no address in {other:?}")),
        }
    }
}

fn credentials() -> String {
    format!(r#"{{"name":"root","password":"{PASSWORD}"}}"#)
}
