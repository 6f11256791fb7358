//! Finds the address of this host, for the services that name only a port.
//!
//! It sends no packet: connecting a UDP socket makes the kernel choose the source address.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;

use client::Endpoint;

use crate::names::{Host, quoted};

/// Reserved for documentation, so only the default route leads there.
const ELSEWHERE: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9);
const RESOLVE_EVERY: Duration = Duration::from_secs(60);
/// The pause while no member's name has resolved.
const RESOLVE_RETRY: Duration = Duration::from_secs(2);

/// The value of `--advertise-address`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostAddress {
    DefaultRoute,
    /// The address from which this host reaches the members.
    Auto,
    Fixed(String),
}

impl HostAddress {
    pub const AUTO: &str = "auto";

    pub fn new(text: &str) -> HostAddress {
        match text.trim() {
            "" => HostAddress::DefaultRoute,
            text if text.eq_ignore_ascii_case(HostAddress::AUTO) => HostAddress::Auto,
            host => HostAddress::Fixed(host.to_owned()),
        }
    }

    /// # Errors
    /// No instance can have this address.
    pub fn check(&self) -> Result<(), String> {
        let HostAddress::Fixed(text) = self else {
            return Ok(());
        };
        match Host::parse(text.trim_matches(['[', ']'])) {
            Some(host) if !host.ip().is_some_and(|ip| ip.is_unspecified()) => Ok(()),
            _ => Err(format!(
                "invalid address {}: expected auto, or the IP address or DNS name at which other \
                 hosts reach this one, without a port",
                quoted(text)
            )),
        }
    }
}

/// The place of this host in the network.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Location {
    /// `None`: there is no route.
    pub address: Option<String>,
    /// The address that reaches the members, if `address` is only a default and another one.
    pub better: Option<IpAddr>,
    pub are_members_remote: bool,
}

pub(super) struct Locator {
    wanted: HostAddress,
    endpoints: Vec<Endpoint>,
    endpoints_file: Option<PathBuf>,
    /// By `host:port`. `None`: the name has never resolved.
    members: RefCell<BTreeMap<String, Option<SocketAddr>>>,
}

impl Locator {
    pub(super) fn new(wanted: HostAddress, cluster: &client::Options) -> Locator {
        let locator = Locator {
            wanted,
            endpoints: cluster.endpoints.clone(),
            endpoints_file: cluster.endpoints_file.clone(),
            members: RefCell::default(),
        };
        locator.set_members(&locator.endpoints);
        locator
    }

    fn set_members(&self, endpoints: &[Endpoint]) {
        let old = self.members.take();
        // A Unix socket leads to this host.
        let places = (endpoints.iter()).map(|one| one.host_port().unwrap_or("127.0.0.1:1"));
        let known = |place: &str| place.parse().ok().or_else(|| *old.get(place)?);
        let members = places.map(|place| (place.to_owned(), known(place)));
        self.members.replace(members.collect());
    }

    /// Keeps the members' addresses current. A failed lookup leaves the last result.
    pub(super) async fn follow_members(&self) -> ! {
        loop {
            let listed = self.endpoints_file.as_deref();
            if let Some(Ok(endpoints)) = listed.map(client::endpoints_file::read) {
                self.set_members(&endpoints);
            }
            let places = Vec::from_iter(self.members.borrow().keys().cloned());
            let lookups = places.into_iter().map(async |place| {
                if let Ok(found) = transport::dns::addresses(&place).await {
                    // A name may have several addresses, in changing order.
                    let routed = found.iter().filter(|one| source_for(**one).is_some());
                    let chosen = routed.min().or(found.first()).copied();
                    self.members.borrow_mut().insert(place, chosen);
                }
            });
            futures_util::future::join_all(lookups).await;

            let is_known = self.members.borrow().values().any(Option::is_some);
            let pause = if is_known {
                RESOLVE_EVERY
            } else {
                RESOLVE_RETRY
            };
            tokio::time::sleep(pause).await;
        }
    }

    pub(super) fn locate(&self) -> Location {
        let members = Vec::from_iter(self.members.borrow().values().copied());
        locate(&self.wanted, &members, source_for)
    }
}

fn locate(
    wanted: &HostAddress,
    members: &[Option<SocketAddr>],
    source_for: impl Fn(SocketAddr) -> Option<IpAddr>,
) -> Location {
    let (mut remote, mut local) = (Vec::new(), Vec::new());
    for member in members.iter().flatten() {
        match source_for(*member) {
            Some(source) if source.is_loopback() || source == member.ip() => local.push(source),
            source => remote.extend(source),
        }
    }
    let default_route = || source_for(ELSEWHERE).filter(|ip| !ip.is_loopback());

    let mut better = None;
    let address = match wanted {
        HostAddress::Fixed(host) => Some(host.clone()),
        HostAddress::DefaultRoute => {
            let own = default_route();
            better = commonest(&remote).filter(|_| own.is_some_and(|own| !remote.contains(&own)));
            own.map(|ip| ip.to_string())
        }
        HostAddress::Auto => {
            // Other hosts cannot reach the loopback address of a local member or tunnel.
            let of_local = || {
                let reachable = local.iter().copied().filter(|ip| !ip.is_loopback());
                let is_known = !local.is_empty() && members.iter().all(Option::is_some);
                reachable
                    .min()
                    .or_else(|| default_route().filter(|_| is_known))
            };
            commonest(&remote)
                .or_else(of_local)
                .map(|ip| ip.to_string())
        }
    };
    Location {
        address,
        better,
        are_members_remote: local.is_empty() && !remote.is_empty(),
    }
}

/// The result does not depend on the order of `addresses`.
fn commonest(addresses: &[IpAddr]) -> Option<IpAddr> {
    let count = |ip: &IpAddr| addresses.iter().filter(|other| *other == ip).count();
    let ranked = addresses
        .iter()
        .map(|ip| (std::cmp::Reverse(count(ip)), *ip));
    ranked.min().map(|(_, ip)| ip)
}

fn source_for(target: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(target).ok()?;
    let source = socket.local_addr().ok()?.ip().to_canonical();
    (!source.is_unspecified()).then_some(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A virtual machine with a private network, and a default route through NAT.
    fn located(wanted: &str, members: &str) -> Location {
        let members = members.split(' ').map(|ip| format!("{ip}:1").parse().ok());
        let source_for = |target: SocketAddr| {
            let source = match target.to_string() {
                text if text.starts_with("127.") => "127.0.0.1",
                text if text.starts_with("10.78.") => "10.78.0.2",
                _ => "10.0.2.15",
            };
            source.parse().ok()
        };
        locate(
            &HostAddress::new(wanted),
            &Vec::from_iter(members),
            source_for,
        )
    }

    #[test]
    fn auto_is_the_address_that_reaches_the_members_and_never_loopback() {
        for (members, address) in [
            ("10.78.0.1", Some("10.78.0.2")),
            ("10.1.0.1 10.78.0.1 10.78.0.3", Some("10.78.0.2")),
            ("127.0.0.1 unresolved 10.78.0.1", Some("10.78.0.2")),
            ("10.78.0.2", Some("10.78.0.2")),
            ("127.0.0.1", Some("10.0.2.15")),
            ("unresolved", None),
        ] {
            assert_eq!(located("auto", members).address.as_deref(), address);
        }
    }

    #[test]
    fn only_a_default_that_reaches_no_remote_member_is_doubtful() {
        let doubtful = located("", "10.78.0.1");
        assert_eq!(doubtful.address.as_deref(), Some("10.0.2.15"));
        assert_eq!(doubtful.better, "10.78.0.2".parse().ok());
        assert!(doubtful.are_members_remote);

        assert_eq!(located("10.0.2.15", "10.78.0.1").better, None);
        for members in ["10.1.0.1 10.78.0.1", "127.0.0.1", "unresolved"] {
            assert_eq!(located("", members).better, None);
        }
        assert!(!located("", "10.78.0.1 10.78.0.2").are_members_remote);
    }
}
