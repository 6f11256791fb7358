//! Requests from a machine that has only a token: to the peer ports for a member, and to the
//! client ports for an agent.
//!
//! The first request is not verified and carries nothing: it fetches the CA certificate. A
//! [`Contact`] exists only if that matches the token's pin, and it trusts only that CA.

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use bytes::Bytes;
use ca::protocol::{Hello, JOIN_PATH, Listed};
use ca::{Token, TokenKind};
use http::{Request, StatusCode};
use serde::de::DeserializeOwned;
use transport::dial::{Dialer, connect_any};
use transport::dns;
use transport::http_client::{Client, Limits};
use transport::tls::{AGENT_PROTOCOL, Connector, JOIN_PROTOCOL};
use transport::url::Url;

const DIAL_TIMEOUT: Duration = Duration::from_secs(4);
const LIMITS: Limits = Limits {
    timeout: Duration::from_secs(30),
    bytes_max: 1 << 20,
};
/// Largest accepted difference between the clocks, in seconds.
pub(super) const SKEW_MAX: u64 = 600;

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Unreachable(String),
    /// The same request may succeed soon.
    #[error("{0}")]
    Busy(String),
    #[error("{0}")]
    Refused(String),
    /// There is evidence that an agent's access has ended for good.
    #[error("{0}")]
    Ended(String),
}

pub(crate) struct Contact {
    /// The URL of the member that has responded.
    pub(crate) url: String,
    client: Client,
}

impl Contact {
    pub(crate) async fn verify(token: &Token) -> Result<Contact, String> {
        Contact::find(token).await.map_err(|why| why.to_string())
    }

    /// Agents try the members in random order, which spreads a fleet, and lets a second attempt avoid
    /// a member without a quorum.
    pub(crate) async fn find(token: &Token) -> Result<Contact, Failure> {
        let mut addresses = Vec::from_iter(&token.addresses);
        if token.kind == TokenKind::Agent {
            addresses.sort_by_cached_key(|_| ca::secret());
        }
        let (mut errors, mut is_busy) = (Vec::new(), false);
        for address in addresses {
            match Contact::verify_at(format!("https://{address}"), token).await {
                Ok(contact) => return Ok(contact),
                Err(why) => {
                    is_busy |= matches!(why, Failure::Busy(_));
                    errors.push(format!("  {address}: {}", cli::harmless(&why.to_string())));
                }
            }
        }
        let text = format!(
            "cannot join; the token was not sent to any of its members:\n{}",
            errors.join("\n")
        );
        Err(match is_busy {
            true => Failure::Busy(text),
            false => Failure::Unreachable(text),
        })
    }

    async fn verify_at(url: String, token: &Token) -> Result<Contact, Failure> {
        let (protocol, port) = match token.kind {
            TokenKind::Member => (JOIN_PROTOCOL, "peer"),
            TokenKind::Agent => (AGENT_PROTOCOL, "client"),
        };
        let trusting = |trusted| {
            let connector = Connector::for_joining(protocol, trusted);
            connector.map(client).map_err(Failure::Refused)
        };
        let hello = match hello(&trusting(None)?, &url).await {
            Err(Failure::Unreachable(why) | Failure::Refused(why) | Failure::Ended(why)) => {
                return Err(Failure::Unreachable(format!(
                    "{why}. Check that a member created by `quorate init` or `quorate join` runs \
                     there, and that the firewall allows its {port} port"
                )));
            }
            hello => hello?,
        };

        let mut trusted = hello.trusted.iter();
        let Some(pinned) = trusted.find(|pem| ca::fingerprint(pem) == token.pin) else {
            let why = "the server has another CA than the token pins. The token belongs to another \
                       cluster or predates a CA rotation, or the connection is intercepted";
            return Err(Failure::Refused(why.to_owned()));
        };

        let skew = hello.time.abs_diff(ca::now());
        if skew > SKEW_MAX {
            let skew = go::show_elapsed(Duration::from_secs(skew));
            return Err(Failure::Refused(format!(
                "its clock and this machine's differ by {skew}, so certificates would be rejected. \
                 Synchronize the clocks"
            )));
        }

        Ok(Contact {
            url,
            client: trusting(Some(pinned))?,
        })
    }

    pub(crate) async fn send<T: DeserializeOwned>(
        &self,
        url: &str,
        request: &impl serde::Serialize,
    ) -> Result<T, Failure> {
        post(&self.client, url, request).await
    }

    /// The address from which this machine reaches the member. No packet is sent.
    pub(crate) async fn local_address(&self) -> Option<IpAddr> {
        let remote = *dns::addresses(Url::parse(&self.url).ok()?.host_port())
            .await
            .ok()?
            .first()?;
        let socket = UdpSocket::bind(if remote.is_ipv4() {
            "0.0.0.0:0"
        } else {
            "[::]:0"
        })
        .ok()?;
        socket.connect(remote).ok()?;
        Some(socket.local_addr().ok()?.ip())
    }
}

/// Checks that the client port of at least one voter is reachable, which the promotion needs.
pub(crate) async fn check_client_ports(members: &[Listed]) -> Result<(), String> {
    let voters = members.iter().filter(|member| !member.is_learner);
    let urls: Vec<_> = voters
        .flat_map(|voter| {
            client::dialable(&voter.client_urls, &voter.peer_urls, client::Vantage::Peer)
        })
        .flat_map(|url| Url::parse(&url))
        .collect();
    for url in &urls {
        let addresses = dns::addresses(url.host_port()).await.unwrap_or_default();
        if let Ok(Ok(_)) = tokio::time::timeout(DIAL_TIMEOUT, connect_any(&addresses)).await {
            return Ok(());
        }
    }
    let urls = transport::url::show_list(&urls);
    Err(format!(
        "cannot reach the client port of any member ({urls}); allow it in the firewall"
    ))
}

pub(crate) fn client(connector: Connector) -> Client {
    Client::new(Dialer::new(DIAL_TIMEOUT, None, connector))
}

pub(super) async fn hello(client: &Client, url: &str) -> Result<Hello, Failure> {
    let request = Request::get(JOIN_PATH).body(Bytes::new()).expect("a path");
    fetch(client, url, request).await
}

pub(crate) async fn post<T: DeserializeOwned>(
    client: &Client,
    url: &str,
    request: &impl serde::Serialize,
) -> Result<T, Failure> {
    let body = serde_json::to_vec(request).expect("texts");
    let request = Request::post(JOIN_PATH).body(body.into()).expect("a path");
    fetch(client, url, request).await
}

async fn fetch<T: DeserializeOwned>(
    client: &Client,
    url: &str,
    request: Request<Bytes>,
) -> Result<T, Failure> {
    let url = Url::parse(url).ok().filter(Url::is_tls);
    let url = url.ok_or_else(|| Failure::Refused("the URL is not a valid https URL".into()))?;
    let response = client.fetch(&url, request, LIMITS).await;
    let response = response.map_err(|why| Failure::Unreachable(why.to_string()))?;

    let text = || -> String {
        String::from_utf8_lossy(response.body())
            .trim_end()
            .chars()
            .take(1000)
            .collect()
    };
    match response.status() {
        StatusCode::OK => serde_json::from_slice(response.body()).map_err(|why| {
            // Valid JSON without a required field comes from a release that is too old.
            Failure::Refused(if why.to_string().starts_with("missing field") {
                cluster::release::too_old("it")
            } else {
                "invalid response".to_owned()
            })
        }),
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS => {
            Err(Failure::Busy(text()))
        }
        status if status == ca::protocol::ACCESS_ENDED => Err(Failure::Ended(text())),
        _ => Err(Failure::Refused(text())),
    }
}
