//! Endpoints, time limits and errors of all commands.

use std::path::PathBuf;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use clap::{Arg, ArgMatches};
use cli::flags::{Given as _, duration, switch, text};
use cli::{CommandError, terminal};
use client::http1::{self, Http};
use client::{Endpoint, TlsOptions, shuffle};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::members::Members;
use crate::online::session::discovered;

/// Exit codes. Source: upstream 3.4 `etcdctl/ctlv2/command/error.go`.
pub(super) const BAD_ARGS: u8 = 1;
const BAD_CONNECTION: u8 = 2;
pub(super) const SERVER_ERROR: u8 = 4;
pub(super) const NOT_HEALTHY: u8 = 5;

/// Used if no endpoints are given.
const ENDPOINTS: &str = "http://127.0.0.1:2379,http://127.0.0.1:4001";
/// Longest time for connecting.
const CONNECT_MAX: Duration = Duration::from_secs(30);

/// Flags of every command.
pub(super) fn flags() -> Vec<Arg> {
    let flags = vec![
        text(
            "ca-file",
            "verify certificates of HTTPS-enabled servers using this CA bundle",
        ),
        text(
            "cert-file",
            "identify HTTPS client using this SSL certificate file",
        ),
        switch(
            "debug",
            "output cURL commands which can be used to reproduce the request",
        ),
        text(
            "discovery-srv",
            "domain name to query for SRV records describing cluster endpoints",
        )
        .short('D'),
        text(
            "endpoint",
            "DEPRECATED - \"--endpoints\" should be used instead",
        ),
        text(
            "endpoints",
            "a comma-delimited list of machine addresses in the cluster (default: \"http://127.0.0.1:2379,http://127.0.0.1:4001\")",
        ),
        switch(
            "insecure-discovery",
            "accept insecure SRV records describing cluster endpoints",
        ),
        text("key-file", "identify HTTPS client using this SSL key file"),
        switch(
            "no-sync",
            "don't synchronize cluster information before sending request",
        ),
        text(
            "output",
            "output response in the given format (simple, extended or json)",
        )
        .short('o')
        .default_value("simple"),
        text(
            "peers",
            "DEPRECATED - \"--endpoints\" should be used instead",
        )
        .short('C'),
        duration("timeout", "connection timeout per request").default_value("2s"),
        duration(
            "total-timeout",
            "timeout for the command execution (except watch)",
        )
        .default_value("5s"),
        text(
            "username",
            "provide username[:password] and prompt if password is not supplied.",
        )
        .short('u'),
    ];
    flags.into_iter().map(|flag| flag.global(true)).collect()
}

/// The reason why a request has no result. The texts are those of etcd's Go client.
#[derive(Debug)]
pub(super) enum Error {
    /// The server's answer, in words.
    KeysResponse(String),
    /// No endpoint answered; each with its reason, and whether that was a broken connection.
    Cluster(Vec<(String, bool)>),
    Deadline,
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Error::KeysResponse(why) => f.write_str(why),
            Error::Deadline => f.write_str("context deadline exceeded"),
            Error::Cluster(errors) => {
                f.write_str("client: etcd cluster is unavailable or misconfigured")?;
                let mut errors = errors.iter().enumerate();
                errors.try_for_each(|(number, (why, _))| writeln!(f, "; error #{number}: {why}"))
            }
        }
    }
}

impl Error {
    pub(super) fn from_status(status: StatusCode) -> Error {
        Error::KeysResponse(format!("unexpected status code {}", status.as_u16()))
    }

    fn is_connection(&self) -> bool {
        match self {
            Error::Cluster(errors) => errors.iter().all(|(_, is_broken)| *is_broken),
            Error::Deadline => true,
            Error::KeysResponse(_) => false,
        }
    }

    /// As most commands end: `Error:` with two blanks, and each endpoint's reason once more.
    pub(super) fn exit(self, code: u8) -> CommandError {
        let mut text = self.to_string();
        if let Error::Cluster(errors) = &self {
            text.push('\n');
            for (number, (why, _)) in errors.iter().enumerate() {
                text.push_str(&format!("error #{number}: {why}\n"));
            }
        }
        wrong(text, code)
    }

    /// As commands about members and access end: the bare text.
    pub(super) fn exit_bare(self) -> CommandError {
        CommandError::bare(self.to_string(), BAD_ARGS)
    }
}

/// A failed command in the form of this tool: `Error:` with two blanks.
pub(super) fn wrong(text: impl Into<String>, code: u8) -> CommandError {
    CommandError {
        prefix: "Error:  ",
        ..CommandError::bare(text, code)
    }
}

/// A request, to be sent to whichever endpoint answers.
#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) method: Method,
    /// With the query.
    pub(super) path: String,
    pub(super) content_type: &'static str,
    pub(super) body: String,
    /// Ends with the first endpoint that may have received it: it must not be carried out twice.
    pub(super) is_one_shot: bool,
    /// Waits for a change, without a time limit.
    pub(super) waits: bool,
}

impl Call {
    pub(super) fn new(method: Method, path: impl Into<String>) -> Self {
        Call {
            method,
            path: path.into(),
            content_type: "",
            body: String::new(),
            is_one_shot: false,
            waits: false,
        }
    }

    pub(super) fn json(method: Method, path: impl Into<String>, body: String) -> Self {
        Call {
            content_type: "application/json",
            body,
            ..Call::new(method, path)
        }
    }
}

/// The settings of one run.
#[derive(Debug)]
pub(super) struct Session {
    http: Http,
    /// In random order.
    pub(super) endpoints: Vec<Endpoint>,
    /// Index of the endpoint that answered last. The next request begins there.
    pinned: AtomicUsize,
    /// The format of `--output`.
    pub(super) output: String,
    authorization: Option<HeaderValue>,
    timeout: Duration,
    deadline: Instant,
    prints_curl: bool,
}

impl Session {
    /// Checks the flags, and asks the cluster for the endpoints of its members unless `--no-sync` is
    /// given.
    pub(super) async fn new(given: &ArgMatches) -> Result<Self, CommandError> {
        let mut session = Session::without_sync(given)?;
        if given.is_on("no-sync") {
            return Ok(session);
        }
        let list = |session: &Session| {
            let endpoints: Vec<String> =
                session.endpoints.iter().map(ToString::to_string).collect();
            endpoints.join(",")
        };
        if session.prints_curl {
            let endpoints = list(&session);
            eprintln!("start to sync cluster using endpoints({endpoints})");
        }
        let members = session.get::<Members>("/v2/members").await;
        // The command has a time limit of its own.
        session.deadline = Instant::now() + given.duration("total-timeout");
        let members = match members {
            Ok(members) => members.members,
            Err(why) if why.is_connection() => return Err(why.exit(BAD_CONNECTION)),
            // A server without this method: the given endpoints will do.
            Err(_) => return Ok(session),
        };
        let from = client::Vantage::of_client(session.answered(), members.len());
        let urls: Vec<_> = members
            .iter()
            .flat_map(|member| client::dialable(&member.client_urls, &member.peer_urls, from))
            .collect();
        let is_inferred = members.iter().flat_map(|it| &it.client_urls).ne(&urls);
        let mut published: Vec<Endpoint> = urls
            .iter()
            .filter_map(|url| Endpoint::of_v2(url).ok())
            .collect();
        if published.is_empty() {
            let endpoints = list(&session);
            eprintln!("etcd cluster has no published client endpoints.");
            eprintln!(
                "Try '--no-sync' if you want to access non-published client endpoints({endpoints})."
            );
            return Err(wrong("client: no endpoints available", SERVER_ERROR));
        }
        let is_known = |endpoint: &Endpoint| session.endpoints.contains(endpoint);
        if is_inferred {
            // The peers' network may be unreachable from here, so the given endpoints stay first.
            published.retain(|endpoint| !is_known(endpoint));
            session.endpoints.extend(published);
        } else if published.len() != session.endpoints.len() || !published.iter().all(is_known) {
            shuffle(&mut published);
            session.endpoints = published;
            session.pinned = AtomicUsize::new(0);
        }
        if session.prints_curl {
            eprintln!("got endpoints({}) after sync", list(&session));
            eprintln!("Cluster-Endpoints: {}", list(&session).replace(',', ", "));
        }
        Ok(session)
    }

    /// The endpoint that answered last.
    pub(super) fn answered(&self) -> &Endpoint {
        &self.endpoints[self.pinned.load(Ordering::Relaxed)]
    }

    /// Checks the flags.
    pub(super) fn without_sync(given: &ArgMatches) -> Result<Self, CommandError> {
        let value = |flag: &str, variable: &str| match given.text(flag) {
            "" => std::env::var(variable).unwrap_or_default(),
            value => value.to_owned(),
        };
        let sources = [
            ("endpoints", "ETCDCTL_ENDPOINTS"),
            ("endpoint", "ETCDCTL_ENDPOINT"),
            ("peers", "ETCDCTL_PEERS"),
        ];
        let mut endpoints = sources.iter().map(|(flag, variable)| value(flag, variable));
        let endpoints = endpoints.find(|endpoints| !endpoints.is_empty());
        let endpoints = endpoints.unwrap_or_else(|| ENDPOINTS.to_owned());
        let endpoints = endpoints.split(',').map(Endpoint::of_v2);
        let bare = |why: String| CommandError::bare(why, BAD_ARGS);
        let is_insecure = given.is_on("insecure-discovery")
            || std::env::var_os("ETCDCTL_INSECURE_DISCOVERY").is_some_and(|on| !on.is_empty());
        let domain = value("discovery-srv", "ETCDCTL_DISCOVERY_SRV");
        let name = std::env::var("ETCDCTL_DISCOVERY_SRV_NAME").unwrap_or_default();
        let mut endpoints = match discovered(&domain, &name, is_insecure).map_err(bare)? {
            found if found.is_empty() => endpoints.collect::<Result<_, _>>().map_err(bare)?,
            found => found,
        };
        shuffle(&mut endpoints);
        let file = |flag: &str, variable: &str| {
            let path = value(flag, variable);
            (!path.is_empty()).then(|| PathBuf::from(path))
        };
        let certificate = file("cert-file", "ETCDCTL_CERT_FILE");
        let key = file("key-file", "ETCDCTL_KEY_FILE");
        if certificate.is_some() != key.is_some() {
            let show = |path: Option<PathBuf>| path.unwrap_or_default().display().to_string();
            let (key, certificate) = (show(key), show(certificate));
            return Err(bare(format!(
                "KeyFile and CertFile must both be present[key: {key}, cert: {certificate}]"
            )));
        }
        let tls = TlsOptions {
            certificate: certificate.zip(key),
            authorities: file("ca-file", "ETCDCTL_CA_FILE"),
            ..TlsOptions::default()
        };
        let total = given.duration("total-timeout");
        let connect = if total.is_zero() {
            CONNECT_MAX
        } else {
            total.min(CONNECT_MAX)
        };
        Ok(Session {
            http: Http::new(Some(&tls), connect).map_err(bare)?,
            endpoints,
            pinned: AtomicUsize::new(0),
            output: given.text("output").to_owned(),
            authorization: authorization(&value("username", "ETCDCTL_USERNAME"))?,
            timeout: given.duration("timeout"),
            deadline: Instant::now() + total,
            prints_curl: given.is_on("debug"),
        })
    }

    /// Sends a request to one endpoint after the other, until one answers without an error of its
    /// own.
    pub(super) async fn send(&self, call: &Call) -> Result<Response<Bytes>, Error> {
        let mut errors = Vec::new();
        let (first, count) = (self.pinned.load(Ordering::Relaxed), self.endpoints.len());
        for index in (first..first + count).map(|turn| turn % count) {
            let endpoint = &self.endpoints[index];
            let answer = self.send_to(endpoint, call);
            let answer = if call.waits {
                answer.await
            } else {
                let answer = tokio::time::timeout_at(self.deadline, answer).await;
                answer.map_err(|_| Error::Deadline)?
            };
            let why = match answer {
                Ok(answer) if !answer.status().is_server_error() => {
                    self.pinned.store(index, Ordering::Relaxed);
                    return Ok(answer);
                }
                Ok(answer) => failed(refused(endpoint, answer.status())),
                Err(why) => why,
            };
            if call.is_one_shot && why.may_have_arrived {
                return Err(if why.is_connection {
                    Error::Cluster(vec![(why.text, true)])
                } else {
                    Error::KeysResponse(why.text)
                });
            }
            errors.push((why.text, why.is_connection));
        }
        Err(Error::Cluster(errors))
    }

    async fn send_to(
        &self,
        endpoint: &Endpoint,
        call: &Call,
    ) -> Result<Response<Bytes>, http1::Error> {
        if self.prints_curl {
            let data = match call.body.as_str() {
                "" => String::new(),
                body => format!(" -d {body:?}"),
            };
            let (method, path) = (&call.method, &call.path);
            let endpoint = endpoint.to_string();
            let base = endpoint.trim_end_matches('/');
            eprintln!("cURL Command: curl -X {method} {base}{path}{data}");
        }
        let mut request = Request::new(Bytes::from(call.body.clone()));
        *request.method_mut() = call.method.clone();
        let path = call.path.parse();
        *request.uri_mut() = path.map_err(|why| failed(format!("{}: {why}", call.path)))?;
        let headers = request.headers_mut();
        if !call.content_type.is_empty() {
            let value = HeaderValue::from_static(call.content_type);
            headers.insert(header::CONTENT_TYPE, value);
        }
        if let Some(value) = &self.authorization {
            headers.insert(header::AUTHORIZATION, value.clone());
        }
        let answer = self.http.send(endpoint, request);
        if call.waits || self.timeout.is_zero() {
            return answer.await;
        }
        let answer = tokio::time::timeout(self.timeout, answer).await;
        answer.map_err(|_| {
            failed(format!(
                "client: endpoint {endpoint} exceeded header timeout"
            ))
        })?
    }

    /// Reads JSON with a status that says that all is well.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        let answer = self.send(&Call::new(Method::GET, path)).await?;
        match answer.status() {
            StatusCode::OK => parse(answer.body()),
            _ if is_absent(answer.body()) => Err(Error::KeysResponse(ABSENT.to_owned())),
            status => Err(Error::from_status(status)),
        }
    }

    /// One request to an URL of a member, without a time limit of its own.
    pub(super) async fn get_from(&self, url: &str, path: &str) -> Result<Response<Bytes>, String> {
        let endpoint = Endpoint::of_v2(url)?;
        let mut request = Request::new(Bytes::new());
        *request.uri_mut() = path.parse().map_err(|_| format!("invalid path {path}"))?;
        let answer = self.http.send(&endpoint, request).await;
        answer.map_err(|why| format!("Get \"{url}{path}\": {}", why.text))
    }
}

const ABSENT: &str = "the server does not serve the v2 API: it was started with --enable-v2=false, was migrated from etcd 3.6 or later and lacks --enable-v2, or authentication of the v3 API is enabled";

/// Whether this is the answer of a server without the v2 API.
fn is_absent(body: &[u8]) -> bool {
    body.starts_with(b"404 page not found")
}

/// Reads JSON.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Error> {
    if is_absent(body) {
        return Err(Error::KeysResponse(ABSENT.to_owned()));
    }
    let invalid = "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint";
    serde_json::from_slice(body).map_err(|_| Error::KeysResponse(invalid.to_owned()))
}

/// A failure other than a broken connection.
fn failed(text: String) -> http1::Error {
    http1::Error {
        text,
        is_connection: false,
        may_have_arrived: true,
    }
}

fn refused(endpoint: &Endpoint, status: StatusCode) -> String {
    match status.as_u16() {
        500 | 503 => format!("client: etcd member {endpoint} has no leader"),
        _ => {
            let reason = status.canonical_reason().unwrap_or_default();
            format!("client: etcd member {endpoint} returns server error [{reason}]")
        }
    }
}

/// The header for `name[:password]`.
fn authorization(user: &str) -> Result<Option<HeaderValue>, CommandError> {
    if user.is_empty() {
        return Ok(None);
    }
    let (name, password) = name_and_password(user, "Password: ")?;
    let encoded = BASE64_STANDARD.encode(format!("{name}:{password}"));
    let value = HeaderValue::try_from(format!("Basic {encoded}"));
    Ok(Some(value.map_err(|why| why.to_string())?))
}

/// Splits `name[:password]`, and asks for a password that is not there.
pub(super) fn name_and_password(
    user: &str,
    prompt: &str,
) -> Result<(String, String), CommandError> {
    match user.split_once(':') {
        Some((name, password)) => Ok((name.to_owned(), password.to_owned())),
        None => Ok((user.to_owned(), terminal::ask_password(prompt)?)),
    }
}
