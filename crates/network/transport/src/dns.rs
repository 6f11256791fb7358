//! The resolver of the whole program: addresses, names of addresses, and SRV records.
//!
//! A name must lead to the same host as in etcd, so this follows the rules of Go's resolver, and
//! uses its error texts (`net.DNSError`). The files in `/etc` are read for each lookup, and no
//! answer is kept. Nothing may ask the C library instead (decision 0012).

mod files;
mod query;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV6};

use hickory_proto::rr::{Name, RData, RecordType};

use crate::BoxFuture;
use files::Settings;

/// The name servers that `/etc/resolv.conf` has now. There is at least one.
#[must_use]
pub fn system_servers() -> Vec<SocketAddr> {
    Settings::read().servers
}

/// Addresses of `host:port`, those of IPv4 first; never empty.
///
/// # Errors
/// There is no port, or the host has no address.
pub fn addresses(host_port: &str) -> BoxFuture<'_, Result<Vec<SocketAddr>, String>> {
    Box::pin(async move {
        if let Ok(address) = host_port.parse() {
            return Ok(vec![address]);
        }
        let parts = host_port.rsplit_once(':');
        let Some((host, Ok(port))) = parts.map(|(host, port)| (host, port.parse())) else {
            return Err(format!("address {host_port}: invalid port"));
        };
        if let Some(address) = with_interface(host, port) {
            return Ok(vec![address.into()]);
        }
        // Go accepts brackets around any host, so templates write them for both address families.
        let host = crate::url::split_host_port(host_port).map_or(host, |(host, _)| host);
        let found = lookup_host(host).await?;
        Ok(found.into_iter().map(|ip| (ip, port).into()).collect())
    })
}

/// The first of [`addresses`], for code that is not asynchronous. It blocks.
pub fn first_address(host_port: &str) -> Option<SocketAddr> {
    let lookup = || {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().ok()?;
        runtime
            .block_on(addresses(host_port))
            .ok()?
            .first()
            .copied()
    };
    // The caller's thread may have a runtime, and can't have two.
    std::thread::scope(|scope| scope.spawn(lookup).join().ok()?)
}

/// An address such as `[fe80::1%eth0]`.
fn with_interface(host: &str, port: u16) -> Option<SocketAddrV6> {
    let (ip, interface) = host.strip_prefix('[')?.strip_suffix(']')?.split_once('%')?;
    let index = machine::network::interface_index(interface)?;
    Some(SocketAddrV6::new(ip.parse().ok()?, port, 0, index))
}

/// Addresses of a host, those of IPv4 first; never empty.
///
/// # Errors
/// No server can be asked, or the host has no address.
pub fn lookup_host(host: &str) -> BoxFuture<'_, Result<Vec<IpAddr>, String>> {
    Box::pin(async move {
        if let Ok(address) = host.parse() {
            return Ok(vec![address]);
        }
        let name = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
        let mut found =
            files::hosts(|address, listed| listed.eq_ignore_ascii_case(&name).then_some(address));
        // RFC 6761. A container may have no hosts file.
        if name.rsplit('.').next() == Some("localhost") {
            if found.is_empty() {
                found = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
            }
        } else if found.is_empty() {
            let records = query::search(&Settings::read(), host, RecordType::A).await?;
            found.extend(records.iter().filter_map(RData::ip_addr));
        }
        if found.is_empty() {
            return Err(format!("lookup {host}: no such host"));
        }
        found.sort_by_key(IpAddr::is_ipv6);
        Ok(found)
    })
}

/// Names of an address, without the dot at their end.
///
/// # Errors
/// No server can be asked, or the address has no name.
pub fn lookup_names(address: IpAddr) -> BoxFuture<'static, Result<Vec<String>, String>> {
    Box::pin(async move {
        let listed = files::hosts(|listed, name| (listed == address).then(|| name.to_owned()));
        if !listed.is_empty() {
            return Ok(listed);
        }
        if address.is_loopback() {
            return Ok(vec!["localhost".to_owned()]);
        }
        let name = Name::from(address).to_ascii();
        let found = query::search(&Settings::read(), &name, RecordType::PTR).await?;
        let names = found.iter().filter_map(|data| match data {
            RData::PTR(name) => Some(name.0.to_ascii().trim_end_matches('.').to_owned()),
            _ => None,
        });
        Ok(names.collect())
    })
}

/// One host of a service. Source: RFC 2782.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Srv {
    /// Hosts with the lowest number come first; others only if none of these can be reached.
    pub priority: u16,
    /// Share of the clients among hosts of the same priority.
    pub weight: u16,
    /// Name of the host, without the dot at its end.
    pub target: String,
    pub port: u16,
}

/// Hosts of `_SERVICE._tcp.DOMAIN` by priority; never empty.
///
/// # Errors
/// No server can be asked, there are no such records, or they say that the domain lacks the
/// service. The text names the records.
pub fn lookup_srv<'a>(
    service: &'a str,
    domain: &'a str,
) -> BoxFuture<'a, Result<Vec<Srv>, String>> {
    Box::pin(async move {
        let name = format!("_{service}._tcp.{domain}");
        let answer = query::search(&Settings::read(), &name, RecordType::SRV).await?;
        let records = answer.iter().filter_map(|data| match data {
            RData::SRV(srv) => Some(Srv {
                priority: srv.priority,
                weight: srv.weight,
                target: srv.target.to_utf8(),
                port: srv.port,
            }),
            _ => None,
        });
        usable(records).map_err(|why| format!("lookup {name}: {why}"))
    })
}

/// Removes the dot that ends each name, and records without a host: a target of `.` means that the
/// domain does not offer the service.
fn usable(records: impl Iterator<Item = Srv>) -> Result<Vec<Srv>, &'static str> {
    let mut found: Vec<_> = records
        .map(|mut srv| {
            srv.target.truncate(srv.target.trim_end_matches('.').len());
            srv
        })
        .collect();
    let is_empty = found.is_empty();
    found.retain(|srv| !srv.target.is_empty());
    found.sort();
    found.dedup();
    match (is_empty, found.is_empty()) {
        (true, _) => Err("no such host"),
        (false, true) => Err("the SRV record has no target: the domain does not offer the service"),
        _ => Ok(found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn srv(priority: u16, target: &str) -> Srv {
        Srv {
            priority,
            weight: 0,
            target: target.to_owned(),
            port: 2380,
        }
    }

    #[test]
    fn addresses_and_names_of_this_machine_need_no_server() {
        for (host_port, expected) in [
            ("10.0.0.1:1", Some("10.0.0.1:1")),
            ("LocalHost:2", Some("127.0.0.1:2")),
            #[cfg(target_os = "linux")]
            ("[fe80::1%lo]:3", Some("[fe80::1%1]:3")),
            ("localhost", None),
            (":4", None),
        ] {
            let found = first_address(host_port).map(|address| address.to_string());
            assert_eq!(found.as_deref(), expected, "{host_port}");
        }
    }

    #[test]
    fn records_come_by_priority_and_without_the_dot() {
        let records = [
            srv(1, "b.example."),
            srv(0, "c.example."),
            srv(1, "a.example"),
        ];
        let expected = [
            srv(0, "c.example"),
            srv(1, "a.example"),
            srv(1, "b.example"),
        ];
        assert_eq!(usable(records.into_iter()), Ok(expected.to_vec()));
    }

    #[test]
    fn a_record_without_a_target_is_no_host() {
        let some = [srv(0, "."), srv(0, "a.example.")];
        assert_eq!(usable(some.into_iter()), Ok(vec![srv(0, "a.example")]));
        let none = usable([srv(0, ".")].into_iter()).expect_err("no host");
        assert!(none.contains("has no target"), "{none}");
        assert_eq!(usable([].into_iter()), Err("no such host"));
    }
}
