//! Serves the connections that need no certificate: of new members on the peer port, and of agents on
//! the client port. They reach one path and nothing else, make one request each, and have limits of
//! their own, so they take nothing from members or clients.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ca::protocol::{Hello, JOIN_PATH, REQUEST_BYTES_MAX};
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use transport::http_client::read_body;
use transport::listen::{Remote, Stream};

use super::managed::Managed;
use super::service::{Failure, agents, join};
use crate::Member;
use crate::peer::response::{Rejection, refuse, with_type};

const WINDOW: Duration = Duration::from_secs(5);
/// Time limit for the header, and for the body.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Port {
    Peer,
    Client,
}

/// The limits of one thread.
pub(crate) struct Joining {
    port: Port,
    connections: Semaphore,
    /// Requests per [`WINDOW`], from one address and from all.
    requests_max: u32,
    all_requests_max: u32,
    /// The start of the window, and its admitted requests.
    window: RefCell<(Instant, BTreeMap<Option<IpAddr>, u32>)>,
}

/// Serves the agents of one connection thread. Callers without a certificate have separate limits, so
/// that they cannot prevent a renewal.
pub struct Agents {
    enrolling: Joining,
    polling: Joining,
}

impl Default for Agents {
    fn default() -> Agents {
        // Thousands of hosts can share the address of a NAT gateway.
        Agents {
            enrolling: Joining::new(Port::Client, 128, 1000, 2000),
            polling: Joining::new(Port::Client, 256, 2000, 4000),
        }
    }
}

impl Agents {
    pub async fn serve(&self, member: &Arc<Member>, stream: Stream, remote: &Remote) {
        let Some(managed) = &member.settings().managed else {
            return;
        };
        let limits = match &remote.certificate {
            Some(names) if !managed.denies(names) => &self.polling,
            _ => &self.enrolling,
        };
        limits.serve(member, managed, stream, remote).await;
    }
}

impl Joining {
    pub(crate) fn for_members() -> Joining {
        Joining::new(Port::Peer, 64, 60, 300)
    }

    fn new(
        port: Port,
        connections_max: usize,
        requests_max: u32,
        all_requests_max: u32,
    ) -> Joining {
        Joining {
            port,
            connections: Semaphore::new(connections_max),
            requests_max,
            all_requests_max,
            window: RefCell::new((Instant::now(), BTreeMap::new())),
        }
    }

    pub(crate) async fn serve(
        &self,
        member: &Arc<Member>,
        managed: &Managed,
        stream: Stream,
        remote: &Remote,
    ) {
        // Require TLS, because the response contains the CA keys.
        let open = self.connections.try_acquire();
        // The client port has its own limit on connections, so it can afford to send a refusal.
        if !remote.is_tls || open.is_err() && self.port == Port::Peer {
            return;
        }

        let from = remote.address.map(|address| address.ip());
        let is_admitted = open.is_ok() && self.admit(from, Instant::now());
        let service = service_fn(|request| async move {
            let response = if is_admitted {
                self.respond(member, managed, remote, request).await
            } else {
                Err(refuse(
                    StatusCode::TOO_MANY_REQUESTS,
                    "too many join requests",
                ))
            };
            Ok::<_, !>(
                response
                    .unwrap_or_else(|rejection| *rejection)
                    .map(Full::new),
            )
        });

        let served = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(if is_admitted {
                READ_TIMEOUT
            } else {
                READ_TIMEOUT / 10
            })
            .max_buf_size(2 * REQUEST_BYTES_MAX)
            .keep_alive(false)
            .serve_connection(TokioIo::new(stream), service);
        // An error concerns only the other end.
        let _ = timeout(CONNECTION_TIMEOUT, managed.boundary.run_async(served)).await;
    }

    fn admit(&self, from: Option<IpAddr>, now: Instant) -> bool {
        let (start, counts) = &mut *self.window.borrow_mut();
        if now - *start > WINDOW {
            *start = now;
            *counts = BTreeMap::new();
        }
        let is_admitted = counts.values().sum::<u32>() < self.all_requests_max
            && counts
                .get(&from)
                .is_none_or(|count| *count < self.requests_max);
        if is_admitted {
            *counts.entry(from).or_default() += 1;
        }
        is_admitted
    }

    async fn respond(
        &self,
        member: &Arc<Member>,
        managed: &Managed,
        remote: &Remote,
        request: Request<Incoming>,
    ) -> Result<Response<Bytes>, Rejection> {
        let rejection = |why: Failure| refuse(why.status(), &why.to_string());
        let json = match (request.method(), request.uri().path(), self.port) {
            (&Method::GET, JOIN_PATH, port) => serde_json::to_vec(&Hello {
                trusted: match port {
                    Port::Peer => managed.authority().peer.trusted(),
                    Port::Client => managed.authority().client.trusted(),
                },
                time: ca::now(),
            }),
            (&Method::POST, JOIN_PATH, Port::Peer) => {
                let admitted = join::admit(member, managed, &read(request).await?).await;
                serde_json::to_vec(&admitted.map_err(rejection)?)
            }
            (&Method::POST, JOIN_PATH, Port::Client) => {
                let response = agents::respond(member, managed, remote, read(request).await?).await;
                serde_json::to_vec(&response.map_err(rejection)?)
            }
            (_, _, Port::Peer) => {
                let why = "a peer certificate is required";
                return Err(refuse(StatusCode::UNAUTHORIZED, why));
            }
            (_, _, Port::Client) => {
                let why = "this protocol serves only the enrollment of agents";
                return Err(refuse(StatusCode::UNAUTHORIZED, why));
            }
        };
        Ok(with_type(
            "application/json",
            json.expect("texts and numbers"),
        ))
    }
}

async fn read<T: DeserializeOwned>(request: Request<Incoming>) -> Result<T, Rejection> {
    let body = read_body(request.into_body(), REQUEST_BYTES_MAX);
    let body = timeout(READ_TIMEOUT, body).await.ok();
    let request = body.and_then(|body| serde_json::from_slice(&body.ok()?).ok());
    request.ok_or_else(|| refuse(StatusCode::BAD_REQUEST, "invalid join request"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_limited_for_each_address_and_for_all() {
        let (joining, now) = (Joining::for_members(), Instant::now());
        let admitted = |host: u8, now| {
            let from = Some(IpAddr::from([10, 0, 0, host]));
            (0..100).filter(|_| joining.admit(from, now)).count()
        };
        assert_eq!(
            [1, 1, 2, 3, 4, 5, 6].map(|host| admitted(host, now)),
            [60, 0, 60, 60, 60, 60, 0]
        );
        assert_eq!(admitted(1, now + 2 * WINDOW), 60);
    }
}
