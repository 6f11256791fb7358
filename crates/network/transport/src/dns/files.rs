//! Reads `/etc/resolv.conf` and `/etc/hosts`, and skips their invalid parts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use hickory_proto::rr::Name;

const PORT: u16 = 53;
/// The limits of resolv.conf(5).
const SERVERS_MAX: usize = 3;
const NDOTS_MAX: usize = 15;
const TIMEOUT_S_MAX: usize = 30;
const ATTEMPTS_MAX: usize = 5;

/// The content of `resolv.conf`.
pub(super) struct Settings {
    /// Never empty.
    pub servers: Vec<SocketAddr>,
    search: Vec<String>,
    ndots: usize,
    pub timeout: Duration,
    pub attempts: usize,
    pub uses_tcp: bool,
    /// The query for IPv6 addresses waits until that for IPv4 has ended.
    pub is_sequential: bool,
}

impl Settings {
    pub(super) fn read() -> Settings {
        let mut settings = Settings {
            servers: Vec::new(),
            search: Vec::new(),
            ndots: 1,
            timeout: Duration::from_secs(5),
            attempts: 2,
            uses_tcp: false,
            is_sequential: false,
        };
        // As in Go and glibc, a comment cannot follow a value.
        for line in read("/etc/resolv.conf").lines() {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["nameserver", address, ..] => settings.servers.extend(server(address)),
                ["domain", domain, ..] => settings.search = vec![domain.to_owned()],
                ["search", ref domains @ ..] => {
                    let domains = domains.iter().copied().filter(|domain| *domain != ".");
                    settings.search = domains.map(str::to_owned).collect();
                }
                ["options", ref options @ ..] => {
                    options.iter().for_each(|option| settings.set(option))
                }
                _ => {}
            }
        }
        settings.servers.truncate(SERVERS_MAX);
        if settings.servers.is_empty() {
            settings.servers = vec![
                (Ipv4Addr::LOCALHOST, PORT).into(),
                (Ipv6Addr::LOCALHOST, PORT).into(),
            ];
        }
        if settings.search.is_empty()
            && let Some((_, domain)) = machine::host::name().split_once('.')
        {
            settings.search.push(domain.to_owned());
        }
        settings
    }

    fn set(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        let digits = value.split(|c: char| !c.is_ascii_digit()).next();
        let number: usize = digits.unwrap_or_default().parse().unwrap_or(0);
        match name {
            "ndots" => self.ndots = number.min(NDOTS_MAX),
            "timeout" => self.timeout = Duration::from_secs(number.clamp(1, TIMEOUT_S_MAX) as u64),
            "attempts" => self.attempts = number.clamp(1, ATTEMPTS_MAX),
            "use-vc" | "usevc" | "tcp" => self.uses_tcp = true,
            "single-request" | "single-request-reopen" => self.is_sequential = true,
            _ => {}
        }
    }

    /// The absolute names that `name` may stand for, in the order in which they are tried.
    pub(super) fn candidates(&self, name: &str) -> Vec<Name> {
        let relative = name.strip_suffix('.').unwrap_or(name);
        // RFC 6761 and RFC 7686 keep these domains away from name servers.
        if matches!(relative.rsplit('.').next(), Some("" | "invalid" | "onion")) {
            return Vec::new();
        }
        let domains = self.search.iter().filter(|_| !name.ends_with('.'));
        let mut names: Vec<_> = domains
            .map(|domain| format!("{name}.{}.", domain.trim_end_matches('.')))
            .collect();
        let is_first = name.matches('.').count() >= self.ndots;
        names.insert(
            if is_first { 0 } else { names.len() },
            format!("{relative}."),
        );
        names
            .iter()
            .filter_map(|name| Name::from_str_relaxed(name).ok())
            .collect()
    }
}

fn server(address: &str) -> Option<SocketAddr> {
    if let Ok(address) = address.parse() {
        return Some(SocketAddr::new(address, PORT));
    }
    let by_name = super::with_interface(&format!("[{address}]"), PORT);
    by_name
        .map(Into::into)
        .or_else(|| format!("[{address}]:{PORT}").parse().ok())
}

/// Collects the results of `select` for each address and name in the hosts file.
pub(super) fn hosts<T: PartialEq>(select: impl Fn(IpAddr, &str) -> Option<T>) -> Vec<T> {
    let mut found = Vec::new();
    for line in read("/etc/hosts").lines() {
        let mut words = without_comment(line).split_whitespace();
        if let Some(Ok(address)) = words.next().map(str::parse) {
            found.extend(words.filter_map(|name| select(address, name.trim_end_matches('.'))));
        }
    }
    found.dedup();
    found
}

fn without_comment(line: &str) -> &str {
    line.split_once('#').map_or(line, |(text, _)| text)
}

fn read(path: &str) -> String {
    String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned()
}
