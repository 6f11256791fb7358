//! The resolver of the whole program: addresses, names of addresses, and SRV records.
//!
//! It asks `/etc/hosts` first, then the servers in `/etc/resolv.conf`, as etcd's releases do. Both
//! files are read for each lookup, and no answer is kept. Nothing may ask the C library instead
//! (decision 0012). Texts of errors are Go's (`net.DNSError`).

use std::io;
use std::net::{IpAddr, SocketAddr, SocketAddrV6};
use std::time::Duration;

use crate::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use hickory_resolver::config::{
    LookupIpStrategy, NameServerConfig, ResolveHosts, ResolverConfig, ResolverOpts,
};
use hickory_resolver::lookup::Lookup;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::op::{Query, ResponseCode};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use hickory_resolver::{Hosts, TokioResolver};

/// Time for a name server to answer before the next one is asked, too.
const HEAD_START: Duration = Duration::from_millis(400);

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
        let unknown = || format!("lookup {host}: no such host");
        let name = Name::from_str_relaxed(host).ok();
        let name = name.filter(|_| !host.is_empty()).ok_or_else(unknown)?;
        let listed = in_hosts_file(&name, &[RecordType::A, RecordType::AAAA]);
        let mut found: Vec<IpAddr> = listed.iter().filter_map(RData::ip_addr).collect();
        if found.is_empty() {
            let answer = ask(host, &Question::Addresses(name)).await?;
            found.extend(answer.iter().filter_map(RData::ip_addr));
        }
        if found.is_empty() {
            return Err(unknown());
        }
        Ok(found)
    })
}

/// Names of an address, without the dot at their end.
///
/// # Errors
/// No server can be asked, or the address has no name.
pub fn lookup_names(address: IpAddr) -> BoxFuture<'static, Result<Vec<String>, String>> {
    Box::pin(async move {
        let name = Name::from(address);
        let mut found = in_hosts_file(&name, &[RecordType::PTR]);
        if found.is_empty() {
            found = ask(&name.to_ascii(), &Question::Names(address)).await?;
        }
        let names = found.iter().filter_map(|data| match data {
            RData::PTR(name) => Some(name.0.to_ascii().trim_end_matches('.').to_owned()),
            _ => None,
        });
        Ok(names.collect())
    })
}

fn in_hosts_file(name: &Name, kinds: &[RecordType]) -> Vec<RData> {
    let text = std::fs::read("/etc/hosts").unwrap_or_default();
    let mut hosts = Hosts::default();
    // Only bytes that are no UTF-8 could make it fail.
    let _ = hosts.read_hosts_conf(String::from_utf8_lossy(&text).as_bytes());
    let mut found = Vec::new();
    for kind in kinds {
        if let Some(listed) = hosts.lookup_static_host(&Query::query(name.clone(), *kind)) {
            found.extend(listed.answers().iter().map(|record| record.data.clone()));
        }
    }
    found
}

enum Question {
    Addresses(Name),
    Names(IpAddr),
    Srv,
}

/// Asks the servers of `/etc/resolv.conf` about `name`, in their order.
///
/// "No such host" counts only if all servers before have failed. The library would believe the
/// fastest one, which may be a public fallback that lacks the internal names.
///
/// The future is boxed, so that the library's generic code is compiled here and not in each crate that awaits it.
#[inline(never)]
fn ask<'a>(name: &'a str, question: &'a Question) -> BoxFuture<'a, Result<Vec<RData>, String>> {
    let send = move |resolver: TokioResolver| async move {
        match question {
            Question::Addresses(host) => resolver.lookup_ip(host.clone()).await.map(Lookup::from),
            Question::Names(address) => resolver.reverse_lookup(*address).await,
            Question::Srv => resolver.srv_lookup(name).await,
        }
    };
    Box::pin(async move {
        let text = std::fs::read("/etc/resolv.conf").unwrap_or_default();
        let (config, options) = settings(&text);
        let found = ask_servers(name, &config, &options, send).await?;
        Ok(found
            .answers()
            .iter()
            .map(|record| record.data.clone())
            .collect())
    })
}

async fn ask_servers<T, F: Future<Output = Result<T, NetError>>>(
    name: &str,
    config: &ResolverConfig,
    options: &ResolverOpts,
    question: impl Fn(TokioResolver) -> F,
) -> Result<T, String> {
    let servers = config.name_servers();
    let mut asked = FuturesUnordered::new();
    for (place, server) in servers.iter().enumerate() {
        let (domain, search) = (config.domain().cloned(), config.search().to_vec());
        let one = ResolverConfig::from_parts(domain, search, vec![server.clone()]);
        let resolver = TokioResolver::builder_with_config(one, TokioRuntimeProvider::default());
        let answer = resolver
            .with_options(options.clone())
            .build()
            .map(&question);
        asked.push(async move {
            tokio::time::sleep(HEAD_START * place as u32).await;
            (place, async { answer?.await }.await)
        });
    }
    let mut failures = vec![None; servers.len()];
    while let Some((place, answer)) = asked.next().await {
        match answer {
            Ok(found) => return Ok(found),
            Err(why) => failures[place] = Some(why),
        }
        for (place, why) in failures.iter().map_while(Option::as_ref).enumerate() {
            if why.is_no_records_found() || why.is_nx_domain() || place + 1 == servers.len() {
                let server = servers[place].ip;
                return Err(format!("lookup {name} on {server}:53: {}", reason(why)));
            }
        }
    }
    Err(format!("lookup {name}: no name server"))
}

/// Reads a `resolv.conf`, and skips its invalid parts. The default server is on this machine.
fn settings(file: &[u8]) -> (ResolverConfig, ResolverOpts) {
    let text = String::from_utf8_lossy(file);
    let (file, errors) = resolv_conf::Config::parse_with_errors(text.as_bytes());
    for error in errors {
        tracing::warn!(%error, "ignored an invalid part of /etc/resolv.conf");
    }
    let mut servers: Vec<IpAddr> = file.nameservers.iter().map(Into::into).collect();
    if servers.is_empty() {
        servers.push(IpAddr::from([127, 0, 0, 1]));
    }
    // `--` is a placeholder, not a domain.
    let name = |text: &String| Name::from_str_relaxed(text).ok().filter(|_| text != "--");
    let config = ResolverConfig::from_parts(
        file.get_system_domain().as_ref().and_then(name),
        file.get_last_search_or_domain().filter_map(name).collect(),
        servers
            .into_iter()
            .map(NameServerConfig::udp_and_tcp)
            .collect(),
    );
    let mut options = ResolverOpts::default();
    options.use_hosts_file = ResolveHosts::Never;
    options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    options.timeout = Duration::from_secs(file.timeout.max(1).into());
    options.attempts = file.attempts as usize;
    options.ndots = file.ndots as usize;
    options.edns0 = file.edns0;
    (config, options)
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
        let answer = ask(&name, &Question::Srv).await?;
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

/// Go's words for a failed lookup.
fn reason(why: &NetError) -> String {
    if why.is_no_records_found() || why.is_nx_domain() {
        return "no such host".to_owned();
    }
    match why {
        NetError::Timeout => "i/o timeout".to_owned(),
        NetError::Dns(DnsError::ResponseCode(ResponseCode::ServFail)) => {
            "server misbehaving".to_owned()
        }
        NetError::Io(why) if why.kind() == io::ErrorKind::ConnectionRefused => {
            "connection refused".to_owned()
        }
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use hickory_resolver::net::NoRecords;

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
    fn mistakes_in_resolv_conf_leave_the_rest_in_force() {
        let file = b"search a..b -- t.test # \xe4\noptions timeout:0 ndots:5 attempts:3 edns0";
        let (config, options) = settings(file);
        let search: Vec<String> = config.search().iter().map(Name::to_ascii).collect();
        assert_eq!(search, ["t.test"]);
        assert!(config.name_servers()[0].ip.is_loopback());
        assert_eq!(options.timeout, Duration::from_secs(1));
        assert_eq!(
            (options.ndots, options.attempts, options.edns0),
            (5, 3, true)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_later_server_that_lacks_a_name_does_not_overrule_a_slow_one() {
        let (config, options) = settings(b"nameserver 10.0.0.1\nnameserver 10.0.0.2");
        let missing = || Err(NoRecords::new(Query::new(), ResponseCode::NXDomain).into());
        let ask = async |slow, fast| {
            let answers = RefCell::new(vec![(Duration::ZERO, fast), (3 * HEAD_START, slow)]);
            let question = |_| {
                let (time, answer) = answers.borrow_mut().pop().expect("one for each server");
                async move {
                    tokio::time::sleep(time).await;
                    answer
                }
            };
            ask_servers("a", &config, &options, question).await
        };
        assert_eq!(ask(Ok(1), missing()).await, Ok(1));
        assert_eq!(ask(Err(NetError::Timeout), Ok(2)).await, Ok(2));
        let why = ask(Err(NetError::Timeout), missing()).await;
        assert_eq!(why, Err("lookup a on 10.0.0.2:53: no such host".into()));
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
