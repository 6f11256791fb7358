//! Chooses the address that a new member advertises, and the one that it listens on.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};

use clap::ArgMatches;
use cli::flags::Given as _;
use config::Config;
use nix::net::if_::InterfaceFlags;

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
/// Debian's `/etc/hosts` gives the machine's own name this address. Others resolve it differently.
const OWN_NAME: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));
/// Interfaces that lead only to the containers and virtual machines of this host.
const BRIDGES: [&str; 6] = ["docker", "br-", "virbr", "cni", "podman", "lxdbr"];

#[derive(Debug)]
pub(crate) struct Address {
    /// A name, or an IP address without brackets.
    pub(super) host: String,
    pub(crate) peer: SocketAddr,
    /// The last one is for local clients.
    pub(crate) clients: Vec<SocketAddr>,
}

impl Address {
    /// A service is alone on its machine, so it also serves clients on 127.0.0.1.
    pub(super) fn new(
        given: &ArgMatches,
        route: Option<IpAddr>,
        is_service: bool,
    ) -> Result<Address, String> {
        let port = |flag| {
            let port = u16::try_from(given.unsigned(flag))
                .ok()
                .filter(|port| *port > 0);
            port.ok_or(format!("--{flag} must be between 1 and 65535"))
        };
        let (client_port, peer_port) = (port("client-port")?, port("peer-port")?);
        let mut host = host(given.text("address"))?;
        let transient = machine::network::transient_addresses();
        if host.is_empty() {
            host = choose(interfaces()?, &transient, route)?.to_string();
        }
        let listen = match host.parse() {
            Ok(address) if !is_local_address(address) => {
                eprintln!(
                    "warning: {address} is not an address of this machine. Assuming NAT: the member \
                     listens on all interfaces, and both of its ports must be forwarded. \
                     `quorate join --move --address ADDRESS` corrects a member's address"
                );
                wildcard(address)
            }
            Ok(address) => address,
            Err(_) => listen_address_of(&host)?,
        };
        if transient.contains(&listen) {
            eprintln!("warning: {listen} is a temporary address; the member fails when it expires");
        }
        let mut clients = vec![SocketAddr::new(listen, client_port)];
        if is_service && !listen.is_unspecified() && listen != LOCALHOST {
            clients.push(SocketAddr::new(LOCALHOST, client_port));
        }
        Ok(Address {
            host,
            peer: SocketAddr::new(listen, peer_port),
            clients,
        })
    }

    pub(super) fn default_name(&self) -> String {
        let host = &self.host[..self.host.len().min(58)];
        match self.peer.port() {
            2380 => host.to_owned(),
            port => format!("{host}-{port}"),
        }
    }

    pub(crate) fn peer_url(&self) -> String {
        self.url(self.peer.port())
    }

    pub(super) fn client_url(&self) -> String {
        self.url(self.clients[0].port())
    }

    /// The client URL for commands on this machine.
    pub(super) fn local_url(&self) -> String {
        let listener = self.clients[self.clients.len() - 1];
        format!(
            "https://{}",
            SocketAddr::new(local_address(listener.ip()), listener.port())
        )
    }

    fn url(&self, port: u16) -> String {
        match self.host.contains(':') {
            true => format!("https://[{}]:{port}", self.host),
            false => format!("https://{}:{port}", self.host),
        }
    }

    pub(super) fn check_ports(&self) -> Result<(), String> {
        let bind = |address: &SocketAddr| {
            TcpListener::bind(address).map_err(|why| match why.kind() {
                ErrorKind::AddrInUse => format!(
                    "{address} is already in use. Stop the program that listens there, or choose \
                     another --address (on one machine: 127.0.0.2), --client-port or --peer-port"
                ),
                ErrorKind::AddrNotAvailable if address.is_ipv4() && address.ip().is_loopback() => {
                    format!(
                        "{0} is not an address of this machine. On macOS, add it with \
                         `sudo ifconfig lo0 alias {0}`",
                        address.ip()
                    )
                }
                _ => format!("cannot listen on {address}: {why}"),
            })
        };
        let all = self.clients.iter().chain([&self.peer]);
        all.map(bind).collect::<Result<Vec<_>, _>>().map(drop)
    }
}

/// The canonical form of `--address`, which may be empty.
pub(crate) fn host(text: &str) -> Result<String, String> {
    let host = text
        .trim()
        .trim_matches(['[', ']'])
        .trim_end_matches('.')
        .to_lowercase();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    match host.parse::<IpAddr>() {
        Ok(address)
            if !address.is_unspecified()
                && !address.is_multicast()
                && address != Ipv4Addr::BROADCAST =>
        {
            Ok(address.to_string())
        }
        Err(_) if host.len() <= 253 && host.chars().all(is_allowed) => Ok(host),
        _ => Err(format!(
            "invalid --address {text:?}: expected the IP address or host name at which others reach \
             this machine, without a scheme or port (see --client-port and --peer-port)"
        )),
    }
}

/// A name may later resolve to another address, so its member listens on all of them.
fn listen_address_of(name: &str) -> Result<IpAddr, String> {
    let found = transport::dns::first_address(&format!("{name}:1"));
    let address = found
        .ok_or(format!("--address: cannot resolve {name}"))?
        .ip();
    if !address.is_loopback() || address == OWN_NAME {
        return Ok(wildcard(address));
    }
    if name.split('.').any(|label| label == "localhost") {
        return Ok(address);
    }

    // Many hosts files add the machine's name to the line of `localhost`.
    let own_name = machine::host::name().to_lowercase();
    let is_localhost = address == local_address(wildcard(address));
    if is_localhost && own_name.split('.').next() == name.split('.').next() {
        return Ok(wildcard(address));
    }

    // Any other alias may be one of several members on this machine, which share their ports.
    eprintln!(
        "warning: {name} resolves to {address} here, so the member listens only on loopback, and \
         other machines cannot join or connect. `quorate join --move --address ADDRESS` corrects \
         a member's address"
    );
    Ok(address)
}

/// Whether this machine has the address.
pub(crate) fn is_local_address(address: IpAddr) -> bool {
    // With `ip_nonlocal_bind`, any address can be bound.
    let is_unlisted = || interfaces().is_ok_and(|all| all.iter().all(|(_, own)| *own != address));
    address.is_loopback() || TcpListener::bind((address, 0)).is_ok() && !is_unlisted()
}

fn wildcard(family: IpAddr) -> IpAddr {
    match family {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// The address at which this machine reaches its own listener.
pub(super) fn local_address(listener: IpAddr) -> IpAddr {
    match listener {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => LOCALHOST,
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        address => address,
    }
}

/// The URL at which commands reach the member of this machine. Behind NAT or a load
/// balancer, the advertised URL leads nowhere or to another member.
pub(crate) fn local_url(config: &Config) -> String {
    let mut urls = config.urls.listen_client.iter();
    let url = urls.rfind(|url| url.is_tls() && !url.is_socket());
    let Some(url) = url.or(config.urls.listen_client.first()) else {
        return String::new();
    };
    match url.host_port().parse::<SocketAddr>() {
        Ok(mut listener) if !url.is_socket() => {
            listener.set_ip(local_address(listener.ip()));
            url.with_host(listener.to_string()).to_string()
        }
        _ => url.to_string(),
    }
}

fn interfaces() -> Result<Vec<(String, IpAddr)>, String> {
    let all = nix::ifaddrs::getifaddrs();
    let all =
        all.map_err(|why| format!("cannot list the network interfaces ({why}); pass --address"))?;
    let up = all.filter(|interface| interface.flags.contains(InterfaceFlags::IFF_UP));
    let named = up.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| v4.ip().into());
        let v6 = address.as_sockaddr_in6().map(|v6| v6.ip().into());
        Some((interface.interface_name, v4.or(v6)?))
    });
    Ok(named.collect())
}

/// The address that others can reach, and that lasts. `route` is the source address that the kernel
/// selects for the cluster, which is a temporary one if the interface has any.
fn choose(
    mut all: Vec<(String, IpAddr)>,
    transient: &[IpAddr],
    route: Option<IpAddr>,
) -> Result<IpAddr, String> {
    if let Some(route) = route {
        if !transient.contains(&route) {
            return Ok(route);
        }
        // A temporary address shares its prefix of 64 bits with the stable one.
        let prefix = |address| match address {
            IpAddr::V4(_) => None,
            IpAddr::V6(v6) => Some(v6.to_bits() >> 64),
        };
        all.retain(|(_, address)| prefix(*address) == prefix(route));
    }
    all.retain(|(interface, address)| {
        let is_link_local = match address {
            IpAddr::V4(v4) => v4.is_link_local(),
            IpAddr::V6(v6) => v6.is_unicast_link_local(),
        };
        let is_bridge =
            route.is_none() && BRIDGES.iter().any(|prefix| interface.starts_with(prefix));
        !(address.is_loopback() || is_link_local || is_bridge || transient.contains(address))
    });
    if all.iter().any(|(_, address)| address.is_ipv4()) {
        all.retain(|(_, address)| address.is_ipv4());
    }
    // Point-to-point interfaces may share one address.
    all.dedup_by_key(|(_, address)| *address);
    match &all[..] {
        [] if !transient.is_empty() => Err(
            "this machine has only temporary addresses on the network. Add a stable one, or pass --address".into(),
        ),
        [] => Err(
            "this machine has no network address. For a local cluster, pass --address 127.0.0.1"
                .into(),
        ),
        [(_, address)] => Ok(*address),
        _ => {
            let all: Vec<_> = all
                .iter()
                .map(|(name, address)| format!("{address} ({name})"))
                .collect();
            Err(format!(
                "this machine has several addresses: {}. Choose one with --address",
                all.join(", ")
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_address_is_detected_only_if_it_is_unambiguous() {
        for (interfaces, expected) in [
            (
                "lo=127.0.0.1 eth0=10.0.0.1 eth0=fd00::1 docker0=172.17.0.1",
                Some("10.0.0.1"),
            ),
            (
                "eth0=fe80::1 eth0=fd00::1 eth1=169.254.0.9",
                Some("fd00::1"),
            ),
            ("eth0=10.0.0.1 eth1=10.1.0.1", None),
            ("lo=127.0.0.1", None),
        ] {
            let all = interfaces
                .split(' ')
                .filter_map(|pair| pair.split_once('='));
            let all = all.map(|(name, address)| (name.to_owned(), address.parse().unwrap()));
            let chosen = super::choose(all.collect(), &[], None)
                .ok()
                .map(|address| address.to_string());
            assert_eq!(chosen.as_deref(), expected);
        }
    }
}
