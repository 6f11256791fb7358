//! Turns the client URLs of a member list into addresses to dial.
//!
//! Many configurations advertise `http://0.0.0.0:2379`, which leads to the caller's own host.

use std::net::IpAddr;

use crate::{Endpoint, Url};

/// The caller's position relative to the member.
#[derive(Clone, Copy, Debug)]
pub enum Vantage<'a> {
    /// The caller may run on the member's host, so a loopback URL may be the only one that works.
    AnyHost,
    /// The caller is another member, so it shares a host only if the peer URL is a loopback URL.
    Peer,
    /// The caller reaches the member here. Behind a container's published port, no listed host works.
    Through(&'a Endpoint),
}

impl<'a> Vantage<'a> {
    /// The position of a client that has received a list of `members` from the endpoint `answered`.
    pub fn of_client(answered: &'a Endpoint, members: usize) -> Self {
        if members == 1 {
            Vantage::Through(answered)
        } else {
            Vantage::AnyHost
        }
    }
}

/// One address for each of a member's client URLs. A URL that identifies no host gets the host of
/// the member's peer URL.
pub fn dialable(client_urls: &[String], peer_urls: &[String], from: Vantage<'_>) -> Vec<String> {
    let tcp = |text: &String| Url::parse(text).ok().filter(|url| !url.is_socket());
    let is_wildcard = |url: &Url| {
        url.hostname()
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_unspecified())
    };
    let peers = peer_urls.iter().filter_map(tcp);
    let peer = peers
        .filter(|url| !is_wildcard(url))
        .min_by_key(Url::is_loopback);

    let replacement = |text: &String| {
        let url = tcp(text)?;
        let needs_host = match from {
            Vantage::Through(endpoint) => return is_wildcard(&url).then(|| endpoint.to_string()),
            Vantage::Peer if url.is_loopback() => !peer.as_ref()?.is_loopback(),
            Vantage::Peer | Vantage::AnyHost => is_wildcard(&url),
        };
        let (host, _) = peer.as_ref()?.host_port().rsplit_once(':')?;
        needs_host.then(|| {
            url.with_host(format!("{host}:{}", url.port_text()))
                .to_string()
        })
    };
    let urls = client_urls.iter();
    urls.map(|url| replacement(url).unwrap_or_else(|| url.clone()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::Vantage::{AnyHost, Peer};
    use super::*;

    #[test]
    fn only_a_url_that_identifies_no_host_is_replaced() {
        let given = Endpoint::in_list("c:3");
        let [sole, several] = [1, 2].map(|members| Vantage::of_client(&given, members));
        #[rustfmt::skip]
        let cases = [
            ("http://0.0.0.0:1", "https://a:2", AnyHost, "http://a:1"),
            ("https://[::]:1", "http://[fd::7]:2", Peer, "https://[fd::7]:1"),
            ("http://b:1", "http://a:2", Peer, "http://b:1"),
            ("http://0.0.0.0:1", "unix://a:2", AnyHost, "http://0.0.0.0:1"),
            ("unix://0.0.0.0:1", "http://a:2", AnyHost, "unix://0.0.0.0:1"),
            ("http://localhost:1", "http://a:2", AnyHost, "http://localhost:1"),
            ("http://localhost:1", "http://a:2", Peer, "http://a:1"),
            ("http://127.0.0.2:1", "http://127.0.0.1:2", Peer, "http://127.0.0.2:1"),
            ("http://0.0.0.0:1", "http://a:2", sole, "c:3"),
            ("http://b:1", "http://a:2", sole, "http://b:1"),
            ("http://0.0.0.0:1", "http://a:2", several, "http://a:1"),
        ];
        for (client, peer, from, expected) in cases {
            assert_eq!(dialable(&[client.into()], &[peer.into()], from), [expected]);
        }
    }
}
