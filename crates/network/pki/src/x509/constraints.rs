//! Name constraints: the alternative names that an authority permits or excludes in all
//! certificates below it. The common name is never constrained.
//!
//! Source: Go `crypto/x509`, `constraints.go`; `parser.go`, `parseNameConstraintsExtension`.

use core::net::IpAddr;

use super::certificate::Certificate;
use super::der::{Reader, SEQUENCE, constructed};
use super::extensions::{AlternativeNames, DNS, EMAIL, IP, URI, address, ascii};
use go::quote;

/// Limit of names times constraints in one verification, as in Go until 1.25.
pub(crate) const COMPARISONS_MAX: usize = 250_000;

#[derive(Debug, Default)]
pub(crate) struct NameConstraints<'a> {
    permitted: Vec<Subtree<'a>>,
    excluded: Vec<Subtree<'a>>,
    /// Whether a constraint concerns another kind of name, such as a directory name.
    pub has_unknown_kind: bool,
}

/// A constraint, or a name that is compared with constraints.
#[derive(Debug)]
struct Subtree<'a> {
    /// Tag of the `GeneralName`.
    kind: u8,
    /// For messages.
    text: String,
    base: Base<'a>,
}

#[derive(Debug)]
enum Base<'a> {
    Domain(&'a str),
    /// Local part and domain.
    Mailbox(String, &'a str),
    /// An address, and how many of its first bits count.
    Network(IpAddr, u32),
}

/// Checks the names in a chain, which begins with the leaf.
///
/// # Errors
/// A name is not allowed or cannot be compared, or the comparisons are used up.
pub(crate) fn check(
    chain: &[&Certificate<'_>],
    comparisons_left: &mut usize,
) -> Result<(), String> {
    for (at, certificate) in chain.iter().enumerate() {
        let above = chain[at + 1..].iter();
        for constraints in above.filter_map(|above| above.extensions.constraints.as_ref()) {
            let names = &certificate.extensions.names;
            let count = 1 + constraints.permitted.len() + constraints.excluded.len();
            *comparisons_left = comparisons_left
                .checked_sub(count.saturating_mul(names.count()))
                .ok_or("too many names and constraints to compare")?;
            for name in comparable(names)? {
                constraints.check(&name)?;
            }
        }
    }
    Ok(())
}

fn comparable<'a>(names: &AlternativeNames<'a>) -> Result<Vec<Subtree<'a>>, String> {
    let mut all = Vec::new();
    let mut add = |kind, text: &str, base| {
        let text = text.to_owned();
        all.push(Subtree { kind, text, base });
    };
    for address in &names.addresses {
        add(IP, &address.to_string(), Base::Network(*address, 128));
    }
    for host in &names.hosts {
        if !is_domain(host) {
            return Err(format!("x509: cannot parse dnsName {}", quote(host)));
        }
        add(DNS, host, Base::Domain(host));
    }
    for uri in &names.uris {
        let unfit = |has: &str| {
            let uri = quote(uri);
            format!("URI with {has} ({uri}) cannot be matched against constraints")
        };
        match host_of(uri).unwrap_or_default() {
            "" => return Err(unfit("empty host")),
            host if host.starts_with('[') || host.parse::<IpAddr>().is_ok() => {
                return Err(unfit("IP"));
            }
            host if host.contains(':') || !is_domain(host) => return Err(unfit("invalid host")),
            host => add(URI, uri, Base::Domain(host)),
        }
    }
    for email in &names.emails {
        let unfit = || format!("cannot parse rfc822Name {}", quote(email));
        add(EMAIL, email, mailbox(email).ok_or_else(unfit)?);
    }
    Ok(all)
}

impl<'a> NameConstraints<'a> {
    pub(crate) fn parse(mut value: Reader<'a>) -> Result<Self, String> {
        let invalid = "x509: invalid NameConstraints extension";
        let mut fields = value.enter(SEQUENCE).ok_or(invalid)?;
        let mut next = |number| fields.optional(constructed(number)).ok_or(invalid);
        let [permitted, excluded] = [next(0)?, next(1)?].map(Option::unwrap_or_default);
        if !value.is_empty() || !fields.is_empty() {
            return Err(invalid.into());
        }
        if permitted.is_empty() && excluded.is_empty() {
            return Err("x509: empty name constraints extension".into());
        }
        let mut all = NameConstraints::default();
        for (mut list, subtrees) in [
            (Reader(permitted), &mut all.permitted),
            (Reader(excluded), &mut all.excluded),
        ] {
            while !list.is_empty() {
                let base = list.enter(SEQUENCE).and_then(|mut fields| fields.any());
                match base.ok_or(invalid)? {
                    (IP, bytes) => subtrees.push(network(bytes)?),
                    (kind @ (DNS | EMAIL | URI), bytes) => subtrees.push(named(kind, bytes)?),
                    _ => all.has_unknown_kind = true,
                }
            }
        }
        Ok(all)
    }

    fn check(&self, name: &Subtree<'_>) -> Result<(), String> {
        let refuse = |why: &str| {
            let kind = match name.kind {
                IP => "IP address",
                DNS => "DNS name",
                URI => "URI",
                _ => "email address",
            };
            Err(format!("{kind} {} is {why}", quote(&name.text)))
        };
        let is_same_kind = |subtree: &&Subtree<'_>| subtree.kind == name.kind;
        let mut permitted = self.permitted.iter().filter(is_same_kind).peekable();
        if permitted.peek().is_some() && !permitted.any(|subtree| subtree.contains(name)) {
            return refuse("not permitted by any constraint");
        }
        let mut excluded = self.excluded.iter().filter(is_same_kind);
        match excluded.find(|subtree| subtree.contains(name) || subtree.is_covered_by(name)) {
            Some(subtree) => refuse(&format!("excluded by constraint {}", quote(&subtree.text))),
            None => Ok(()),
        }
    }
}

impl Subtree<'_> {
    fn contains(&self, name: &Subtree<'_>) -> bool {
        match (&self.base, &name.base) {
            (Base::Domain(domain), Base::Domain(host) | Base::Mailbox(_, host)) => {
                is_within(host, domain)
            }
            (Base::Mailbox(local, domain), Base::Mailbox(other, host)) => {
                local == other && domain.eq_ignore_ascii_case(host)
            }
            (Base::Network(network, length), Base::Network(address, _)) => {
                let family = |ip: &IpAddr| (ip.is_ipv4(), ip.to_canonical().is_ipv4());
                family(network) == family(address)
                    && (bits(*network) ^ bits(*address)).leading_zeros() >= *length
            }
            _ => false,
        }
    }

    /// Whether `name` is a wildcard that stands for this domain, too.
    fn is_covered_by(&self, name: &Subtree<'_>) -> bool {
        let (Base::Domain(domain), Base::Domain(host)) = (&self.base, &name.base) else {
            return false;
        };
        let parents = domain.split_once('.').zip(host.split_once('.'));
        host.starts_with('*') && parents.is_some_and(|((_, a), (_, b))| a.eq_ignore_ascii_case(b))
    }
}

/// `example.com` contains itself and its subdomains, `.example.com` only the subdomains, and the
/// empty domain everything. Both texts are ASCII.
fn is_within(host: &str, domain: &str) -> bool {
    let Some(at) = host.len().checked_sub(domain.len()) else {
        return false;
    };
    let (before, end) = host.split_at(at);
    let is_at_label = at == 0 || before.ends_with('.') || domain.starts_with('.');
    domain.is_empty() || is_at_label && end.eq_ignore_ascii_case(domain)
}

/// The bits of an address, from the most significant one on.
fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn network(bytes: &[u8]) -> Result<Subtree<'_>, String> {
    let (base, mask) = bytes.split_at(bytes.len() / 2);
    let (Some(base), Some(mask)) = (address(base), address(mask).map(bits)) else {
        let length = bytes.len();
        return Err(format!(
            "x509: IP constraint contained value of length {length}"
        ));
    };
    let length = mask.leading_ones();
    if length != mask.count_ones() {
        return Err("x509: IP constraint contained invalid mask".into());
    }
    Ok(Subtree {
        kind: IP,
        text: format!("{base}/{length}"),
        base: Base::Network(base, length),
    })
}

fn named(kind: u8, bytes: &[u8]) -> Result<Subtree<'_>, String> {
    let text = ascii(bytes).ok_or("x509: invalid constraint value")?;
    let base = match kind {
        EMAIL if text.contains('@') => mailbox(text),
        URI if text.parse::<IpAddr>().is_ok() => None,
        _ if text == "." => None,
        _ => is_domain(text.strip_prefix('.').unwrap_or(text)).then_some(Base::Domain(text)),
    };
    let name = match kind {
        DNS => "dnsName",
        URI => "URI",
        _ => "rfc822Name",
    };
    let unfit = || format!("x509: failed to parse {name} constraint {}", quote(text));
    Ok(Subtree {
        kind,
        text: text.to_owned(),
        base: base.ok_or_else(unfit)?,
    })
}

/// Whether a text is empty, or consists of labels of visible characters.
fn is_domain(text: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|c| c.is_ascii_graphic());
    text.is_empty() || text.split('.').all(is_label)
}

/// Parses an email address (RFC 2821, 4.1.2).
fn mailbox(text: &str) -> Option<Base<'_>> {
    let is_quoted = text.starts_with('"');
    let mut rest = text[usize::from(is_quoted)..].chars();
    let mut local = String::new();
    loop {
        match rest.next()? {
            '\\' => local.push(rest.next()?),
            '"' if is_quoted => break (rest.next()? == '@').then_some(())?,
            '@' if !is_quoted => break (!local.split('.').any(str::is_empty)).then_some(())?,
            '\0' | '\t' | '\n' | '\r' => return None,
            c if is_quoted || c.is_ascii_graphic() && !"\"(),:;<>[]".contains(c) => local.push(c),
            _ => return None,
        }
    }
    is_domain(rest.as_str()).then_some(Base::Mailbox(local, rest.as_str()))
}

/// The host in a URI, without the port. Empty if there is none; `None` if the URI is malformed.
pub(crate) fn host_of(uri: &str) -> Option<&str> {
    if uri.contains(|c: char| c.is_ascii_control()) {
        return None;
    }
    let path = uri.split(['?', '#']).next()?;
    let after_scheme = match path.split_once(':') {
        Some((scheme, rest)) if !scheme.contains('/') => rest,
        _ => path,
    };
    let Some(rest) = after_scheme.strip_prefix("//") else {
        return Some("");
    };
    let host_port = rest.split('/').next()?.rsplit('@').next()?;
    if !is_domain(host_port) || host_port.contains(['%', '\\', '^', '`', '{', '|', '}']) {
        return None;
    }
    match host_port.rsplit_once(':') {
        Some((host, port)) if !host_port.ends_with(']') => {
            port.bytes().all(|c| c.is_ascii_digit()).then_some(host)
        }
        _ => Some(host_port),
    }
}
