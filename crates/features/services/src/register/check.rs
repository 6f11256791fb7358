//! Checks by HTTP, TCP and gRPC's health service. Each has a connection of its own.
//!
//! The reason of a failure is stored for all to read. So it has no part of an answer's body, and no query.

use std::time::Duration;

use bytes::Bytes;
use client::http1::Http;
use client::{Channel, Endpoint, Options, TlsOptions};
use http::{Request, Uri, header};
use proto::grpc::health::v1::health_check_response::ServingStatus;
use proto::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse};
use proto::methods::Method;

use crate::names::{Address, quoted};

const REASON_CHARS_MAX: usize = 300;

#[derive(Clone, Debug)]
pub(super) struct Check {
    /// The URL without its query.
    name: String,
    endpoint: Endpoint,
    kind: Kind,
}

#[derive(Clone, Debug)]
enum Kind {
    Http {
        http: Http,
        target: String,
    },
    Tcp(Http),
    Grpc {
        tls: Option<TlsOptions>,
        service: String,
    },
}

impl Check {
    /// Reads a URL. `tcp`, `grpc` and `/path` stand for one with the instance's own address.
    pub(super) fn parse(text: &str, own: &Address, tls: &TlsOptions) -> Result<Check, String> {
        let wrong = |cause: &str| format!("invalid check {}: {cause}", quoted(text));
        let usage = "expected http://HOST:PORT/PATH, tcp://HOST:PORT or grpc://HOST:PORT; script checks are not supported";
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
        let tls = Some(tls).filter(|_| scheme.ends_with('s'));
        // The limit of the whole check ends the connecting.
        let http = || Http::new(tls, Duration::from_secs(3_600));
        let kind = match scheme.as_str() {
            "http" | "https" => {
                let query = url
                    .query()
                    .map(|query| format!("?{query}"))
                    .unwrap_or_default();
                Kind::Http {
                    http: http()?,
                    target: format!("{}{query}", url.path()),
                }
            }
            "tcp" | "grpc" | "grpcs" if place.port().is_none() => {
                return Err(wrong("missing port"));
            }
            "tcp" => Kind::Tcp(http()?),
            "grpc" | "grpcs" => {
                http()?;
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

    /// # Errors
    /// The reason why the check has failed.
    pub(super) async fn run(&self, limit: Duration) -> Result<(), String> {
        let late = |_| Err(format!("no answer within {}", go::show_elapsed(limit)));
        let outcome = tokio::time::timeout(limit, self.ask())
            .await
            .unwrap_or_else(late);
        outcome.map_err(|why| {
            format!("{}: {why}", self.name)
                .chars()
                .take(REASON_CHARS_MAX)
                .collect()
        })
    }

    async fn ask(&self) -> Result<(), String> {
        match &self.kind {
            Kind::Tcp(http) => http
                .connect(&self.endpoint)
                .await
                .map(drop)
                .map_err(|why| why.text),
            Kind::Http { http, target } => {
                let mut connection = http.connect(&self.endpoint).await.map_err(|why| why.text)?;
                let request = Request::get(target)
                    .header(header::USER_AGENT, "quorate-check")
                    .header(header::CONNECTION, "close");
                let request = request.body(Bytes::new()).map_err(|why| why.to_string())?;
                let answer = connection
                    .send(request.map(http_body_util::Full::new))
                    .await;
                let (head, body) = answer.map_err(|why| why.to_string())?.into_parts();
                // Servers log a connection that breaks while they write. A stream is not waited for.
                let read = transport::http_client::read_body(body, 64 << 10);
                let _ = tokio::time::timeout(Duration::from_millis(50), read).await;
                match head.status {
                    status if status.is_success() => Ok(()),
                    status if status.is_redirection() => {
                        Err(format!("status {status}; a check follows no redirect"))
                    }
                    status => Err(format!("status {status}")),
                }
            }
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
                let answer: HealthCheckResponse = answer.await.map_err(|why| why.to_string())?;
                match answer.status() {
                    ServingStatus::Serving => Ok(()),
                    ServingStatus::NotServing => Err("status NOT_SERVING".to_owned()),
                    ServingStatus::ServiceUnknown => Err("status SERVICE_UNKNOWN".to_owned()),
                    ServingStatus::Unknown => Err("status UNKNOWN".to_owned()),
                }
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
        Check::parse(text, own, &TlsOptions::default())
            .expect(text)
            .run(limit)
            .await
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
                Check::parse(text, &own, &TlsOptions::default()).is_err(),
                "{text}"
            );
        }
    }
}
