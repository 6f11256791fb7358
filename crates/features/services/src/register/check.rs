//! Checks by HTTP, TCP and gRPC's health service. Each has a connection of its own.
//!
//! The reason of a failure is stored for all to read. So it has no part of an answer's body, and no query.

mod redirect;
mod web;

use std::io;
use std::time::Duration;

use client::{Channel, Connections, Endpoint, Options, TlsOptions};
use http::Uri;
use http::uri::Authority;
use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse};
use proto::methods::Method;
use transport::go_errors;

use crate::names::{Address, quoted};
use web::WebCheck;

pub(super) const REASON_CHARS_MAX: usize = 300;
/// The limit of the whole check ends the connecting.
const CONNECT_MAX: Option<Duration> = Some(Duration::from_secs(3_600));

/// The options that the checks of an instance share.
#[derive(Clone, Debug, Default)]
pub(super) struct Settings {
    pub tls: TlsOptions,
    pub method: http::Method,
    pub headers: http::HeaderMap,
    pub body: bytes::Bytes,
    pub follows_redirects: bool,
    /// Whether requests and their statuses follow Consul's rules.
    pub is_consul: bool,
}

/// The result of a check that has not passed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub reason: String,
    /// No process listens at the address, so the check has cost the service nothing.
    pub is_refused: bool,
}

impl From<String> for Failure {
    fn from(reason: String) -> Failure {
        Failure {
            reason,
            is_refused: false,
        }
    }
}

impl From<io::Error> for Failure {
    fn from(why: io::Error) -> Failure {
        Failure {
            reason: go_errors::of_io(&why),
            is_refused: why.kind() == io::ErrorKind::ConnectionRefused,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Check {
    /// The URL without its query.
    name: String,
    endpoint: Endpoint,
    kind: Kind,
}

#[derive(Clone, Debug)]
enum Kind {
    Http(Box<WebCheck>),
    Tcp(Connections),
    Grpc {
        tls: Option<TlsOptions>,
        service: String,
    },
}

impl Check {
    /// Reads a URL. `tcp`, `grpc` and `/path` stand for one with the instance's own address.
    pub(super) fn parse(text: &str, own: &Address, settings: &Settings) -> Result<Check, String> {
        let wrong = |cause: &str| format!("invalid check {}: {cause}", quoted(text));
        let usage = "expected http://HOST:PORT/PATH, tcp://HOST:PORT or grpc://HOST:PORT; script checks are not supported, but a script can report its result with check-ttl";
        let url = match text.trim() {
            scheme @ ("http" | "https" | "tcp" | "grpc" | "grpcs") => format!("{scheme}://{own}"),
            path if path.starts_with('/') && !path.contains(' ') => format!("http://{own}{path}"),
            url => url.to_owned(),
        };
        let url: Uri = url.parse().map_err(|_| wrong(usage))?;
        let (Some(scheme), Some(place)) = (url.scheme_str(), url.authority()) else {
            return Err(wrong(usage));
        };
        if place.as_str().contains('@') {
            return Err("a check URL cannot contain a user or password".to_owned());
        }
        let scheme = scheme.to_ascii_lowercase();
        let tls = scheme.ends_with('s').then_some(&settings.tls);
        let connections = || Connections::new(tls, &[], CONNECT_MAX);
        let kind = match scheme.as_str() {
            "http" | "https" => Kind::Http(Box::new(WebCheck::new(&url, tls.is_some(), settings)?)),
            "tcp" | "grpc" | "grpcs" if place.port().is_none() => {
                return Err(wrong("missing port"));
            }
            "tcp" => Kind::Tcp(connections()?),
            "grpc" | "grpcs" => {
                connections()?;
                let service = url.path().trim_matches('/').to_owned();
                Kind::Grpc {
                    tls: tls.cloned(),
                    service,
                }
            }
            _ => return Err(wrong(usage)),
        };
        let endpoint = format!("{}://{place}", if tls.is_some() { "https" } else { "http" });
        let endpoint = Endpoint::of_v2(&endpoint).map_err(|why| wrong(&why))?;
        let path = url.path().trim_end_matches('/');
        Ok(Check {
            name: format!("{scheme}://{place}{path}"),
            endpoint,
            kind,
        })
    }

    /// `None`: its host is a name.
    pub(super) fn ip(&self) -> Option<std::net::IpAddr> {
        let place: Authority = self.endpoint.host_port()?.parse().ok()?;
        let ip: std::net::IpAddr = place.host().trim_matches(['[', ']']).parse().ok()?;
        Some(ip.to_canonical())
    }

    pub(super) async fn run(&self, limit: Duration) -> Result<(), Failure> {
        let late = |_| Err(format!("no answer within {}", go::show_elapsed(limit)).into());
        let outcome = tokio::time::timeout(limit, self.ask()).await;
        outcome.unwrap_or_else(late).map_err(|failure| {
            let reason = format!("{}: {}", self.name, failure.reason);
            Failure {
                reason: reason.chars().take(REASON_CHARS_MAX).collect(),
                ..failure
            }
        })
    }

    async fn ask(&self) -> Result<(), Failure> {
        match &self.kind {
            Kind::Tcp(connections) => Ok(connections.connect(&self.endpoint).await.map(drop)?),
            Kind::Http(check) => check.ask(&self.endpoint).await,
            Kind::Grpc { tls, service } => {
                let channel = Channel::new(Options {
                    tls: tls.clone(),
                    message_bytes_max: (64 << 10, 64 << 10),
                    ..Options::to(vec![self.endpoint.clone()])
                })?;
                let request = HealthCheckRequest {
                    service: service.clone(),
                };
                let answer = channel.unary_once(Method::HealthCheck.info().path, &request, None);
                let answer: HealthCheckResponse = answer.await.map_err(|why| {
                    let reason = why.to_string();
                    // gRPC has only a text for the cause.
                    let place = self.endpoint.host_port().unwrap_or_default();
                    let refusal = format!("{place}: connect: connection refused");
                    Failure {
                        is_refused: reason.contains(&refusal),
                        reason,
                    }
                })?;
                let status = match answer.status() {
                    ServingStatus::Serving => return Ok(()),
                    ServingStatus::NotServing => "NOT_SERVING",
                    ServingStatus::ServiceUnknown => "SERVICE_UNKNOWN",
                    ServingStatus::Unknown => "UNKNOWN",
                };
                Err(format!("status {status}").into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    async fn listener() -> (TcpListener, Address) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        (listener, Address::parse(&address).expect("an address"))
    }

    async fn outcome(text: &str, own: &Address, limit: Duration) -> Result<(), String> {
        let check = Check::parse(text, own, &Settings::default()).expect(text);
        check.run(limit).await.map_err(|failure| failure.reason)
    }

    /// Checks `/a/health` of a server that sends these responses. Also returns its requests.
    async fn exchange(settings: &Settings, heads: &[&str]) -> (Result<(), String>, Vec<String>) {
        let (server, own) = listener().await;
        let port = own.port.expect("a port").to_string();
        let mut requests = Vec::new();
        let serve = async {
            for head in heads {
                let (mut stream, _) = server.accept().await.expect("a check");
                let mut request = String::new();
                while !request.ends_with("\r\n\r\n") {
                    request.push(stream.read_u8().await.expect("a request").into());
                }
                requests.push(request.replace(&port, "PORT").to_lowercase());
                let response = format!("HTTP/1.1 {}\r\n\r\n", head.replace("PORT", &port));
                stream.write_all(response.as_bytes()).await.expect("sent");
            }
            std::future::pending().await
        };
        let check = Check::parse("/a/health", &own, settings).expect("a check");
        let outcome = tokio::select! {
            outcome = check.run(Duration::from_secs(20)) => outcome,
            never = serve => never,
        };
        let reason = |failure: Failure| failure.reason.replace(&port, "PORT");
        (outcome.map_err(reason), requests)
    }

    fn consul() -> Settings {
        Settings {
            follows_redirects: true,
            is_consul: true,
            ..Settings::default()
        }
    }

    #[tokio::test]
    async fn too_many_requests_passes_only_by_consuls_rules() {
        let (outcome, requests) = exchange(&consul(), &["429 Slow"]).await;
        assert_eq!(outcome, Ok(()));
        assert!(requests[0].contains("accept: text/plain, text/*, */*\r\n"));
        let (outcome, _) = exchange(&Settings::default(), &["429 Slow"]).await;
        assert!(outcome.expect_err("failed").contains("status 429"));
    }

    #[tokio::test]
    async fn redirects_keep_the_method_and_their_reason_has_no_query() {
        let settings = Settings {
            method: http::Method::HEAD,
            ..consul()
        };
        let heads = [
            "301 Moved\r\nLocation: health/",
            "303 Other\r\nLocation: http://localhost:PORT/b?key=secret",
            "503 Busy",
        ];
        let (outcome, requests) = exchange(&settings, &heads).await;
        assert!(requests[1].starts_with("head /a/health/ "));
        assert!(requests[2].starts_with("head /b?key=secret "));
        assert!(requests[2].contains("host: localhost:port\r\n"));
        let expected = "http://127.0.0.1:PORT/a/health: redirected to http://localhost:PORT/b: status 503 Service Unavailable";
        assert_eq!(outcome, Err(expected.to_owned()));
    }

    #[tokio::test]
    async fn malformed_headers_that_go_accepts_pass() {
        let head = format!("200 OK\r\nA: b\r\n c\r\nD : e{}", "\r\nF: g".repeat(120));
        assert_eq!(exchange(&Settings::default(), &[&head]).await.0, Ok(()));
    }

    #[tokio::test]
    async fn ten_redirects_are_followed_and_no_more() {
        let mut heads = vec!["302 Found\r\nLocation: /next"; 11];
        heads.push("200 OK");
        assert_eq!(exchange(&consul(), &heads[1..]).await.0, Ok(()));
        let why = exchange(&consul(), &heads).await.0.expect_err("a loop");
        assert!(why.ends_with("stopped after 10 redirects"), "{why}");
    }

    #[tokio::test]
    async fn every_kind_of_check_recognizes_a_refusal() {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let own = socket.local_addr().expect("an address").to_string();
        let own = Address::parse(&own).expect("an address");
        for text in ["tcp", "http", "https", "grpc"] {
            let check = Check::parse(text, &own, &Settings::default()).expect(text);
            let failure = check.run(Duration::from_secs(5)).await.expect_err(text);
            assert!(failure.is_refused, "{failure:?}");
        }
    }

    #[tokio::test]
    async fn only_a_success_passes_and_no_redirect_is_followed() {
        let ((server, own), (elsewhere, other)) = (listener().await, listener().await);
        for (status, expected) in [
            ("204 No Content", Ok(())),
            ("503 Busy", Err("status 503 Service Unavailable")),
            (
                "302 Found",
                Err("status 302 Found; a check follows no redirect"),
            ),
        ] {
            let serve = async {
                let (mut stream, _) = server.accept().await.expect("a check");
                let mut request = [0; 1024];
                let size = stream.read(&mut request).await.expect("a request");
                assert!(request[..size].starts_with(b"GET /health?key=secret HTTP/1.1"));
                let answer =
                    format!("HTTP/1.1 {status}\r\nLocation: http://{other}/\r\n\r\nprivate");
                stream.write_all(answer.as_bytes()).await.expect("written");
            };
            let check = outcome("/health?key=secret", &own, Duration::from_secs(60));
            let expected = expected.map_err(|why| format!("http://{own}/health: {why}"));
            assert_eq!(tokio::join!(serve, check).1, expected);
        }
        let visit = elsewhere.into_std().expect("a socket").accept();
        assert_eq!(
            visit.expect_err("nobody").kind(),
            std::io::ErrorKind::WouldBlock
        );
    }

    #[tokio::test]
    async fn a_check_that_hangs_fails_and_closes_its_connection() {
        let (server, own) = listener().await;
        assert_eq!(outcome("tcp", &own, Duration::from_secs(60)).await, Ok(()));
        drop(server.accept().await);
        for text in ["http", "grpc"] {
            let hang = async {
                let (mut stream, _) = server.accept().await.expect("a check");
                let _ = stream.read_to_end(&mut Vec::new()).await;
            };
            let both =
                async { tokio::join!(hang, outcome(text, &own, Duration::from_millis(200))).1 };
            let failed = tokio::time::timeout(Duration::from_secs(60), both)
                .await
                .expect("it is closed");
            assert_eq!(
                failed,
                Err(format!("{text}://{own}: no answer within 200ms"))
            );
        }
    }

    #[test]
    fn a_command_is_no_check() {
        let own = Address::parse("127.0.0.1:80").expect("an address");
        for text in [
            "curl -f localhost",
            "/bin/sh -c true",
            "exec://a:1",
            "./check.sh",
            "tcp://a",
            "http://u:p@a/",
        ] {
            assert!(
                Check::parse(text, &own, &Settings::default()).is_err(),
                "{text}"
            );
        }
    }
}
