//! The names of services, in Consul's forms, and those of their addresses.
//!
//! | name below the domain | has |
//! |---|---|
//! | `[TAG.]NAME.service[.DC]` | A, AAAA, SRV, TXT of the passing instances |
//! | `_NAME._TAG[.service][.DC]` | the same; `_tcp` and `_udp` mean all tags |
//! | `HEX.addr[.DC]` | the address of an instance: the target of its SRV record |

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use hickory_proto::rr::RecordType;

use super::record::{Glue, Record, Ttl};
use super::resolve::{Found, Search};
use crate::directory::Entry;
use crate::names::{Host, below};

/// The zone's server, below the domain.
pub(super) const SERVER: &str = "ns";

pub(super) fn find(search: &mut Search<'_>, name: &str, kind: RecordType) -> Found {
    let zones = search.zones;
    let labels = below(name, &zones.domain).expect("the name is in the zone");
    if labels.is_empty() && kind == RecordType::NS {
        let server = format!("{SERVER}.{}", zones.domain);
        return Some(
            Record::to(kind, Ttl(zones.ttl_s, None), &[], &server)
                .into_iter()
                .collect(),
        );
    }
    let labels = below(labels, &zones.datacenter).unwrap_or(labels);
    // Resolvers ask for each label in turn, and give up at one that does not exist (RFC 9156).
    if ["", "service", "addr", SERVER].contains(&labels) {
        return Some(Vec::new());
    }
    if let Some(hex) = below(labels, "addr") {
        let ip = address_of(hex)?;
        let entry = search.directory.at(ip).next()?;
        let record = Record::address(ip, ttl(search, entry));
        return Some(Vec::from_iter((record.kind == kind).then_some(record)));
    }
    let inner = below(labels, "service");
    let labels = inner.unwrap_or(labels);
    let (before, last) = labels.rsplit_once('.').unwrap_or(("", labels));
    let (service, tag) = match (before.strip_prefix('_'), last.strip_prefix('_')) {
        (Some(service), Some("tcp" | "udp")) => (service, None),
        (Some(service), Some(tag)) => (service, Some(tag)),
        (_, Some(_)) if before.is_empty() && search.directory.service(last).is_none() => {
            return Some(Vec::new());
        }
        _ => (
            inner.and(Some(last))?,
            Some(before).filter(|tag| !tag.is_empty()),
        ),
    };
    instances(search, name, (service, tag), kind)
}

fn instances(
    search: &mut Search<'_>,
    name: &str,
    (service, tag): (&str, Option<&str>),
    kind: RecordType,
) -> Found {
    search.service.get_or_insert_with(|| service.into());
    let mut entries: Vec<&Entry> = search.directory.service(service)?.entries().collect();
    search.work += entries.len();
    entries.retain(|Entry { instance, .. }| {
        instance.failing.is_none() && tag.is_none_or(|tag| instance.has_tag(tag))
    });
    let first = *entries.first()?;
    let has_ips = entries
        .iter()
        .any(|entry| entry.instance.address.host.ip().is_some());
    Some(match (kind, &first.instance.address.host) {
        // A name can have one CNAME, and then no addresses.
        (RecordType::A | RecordType::AAAA, Host::Name(host)) if !has_ips => {
            search.alias(name, host, kind, ttl(search, first))
        }
        (RecordType::A | RecordType::AAAA, _) => {
            let mut seen = BTreeSet::new();
            let addresses = entries.iter().filter_map(|entry| {
                let ip = entry.instance.address.host.ip()?;
                let is_due = ip.is_ipv4() == (kind == RecordType::A) && seen.insert(ip);
                is_due.then(|| Record::address(ip, ttl(search, entry)))
            });
            addresses.collect()
        }
        (RecordType::SRV, _) => locations(search, &entries, tag),
        (RecordType::TXT, _) => entries
            .iter()
            .map(|entry| description(search, entry))
            .collect(),
        _ => Vec::new(),
    })
}

fn ttl<'a>(search: &Search<'_>, entry: &'a Entry) -> Ttl<'a> {
    Ttl(search.zones.ttl_s, entry.expiry.as_ref())
}

/// One SRV record for each host and port.
fn locations(search: &Search<'_>, entries: &[&Entry], tag: Option<&str>) -> Vec<Record> {
    let (mut seen, mut glues) = (BTreeSet::new(), BTreeMap::new());
    let records = entries.iter().filter_map(|entry| {
        let (instance, ttl) = (&entry.instance, ttl(search, entry));
        let (host, port) = (&instance.address.host, instance.port_for(tag)?);
        let domain = &search.zones.domain;
        let target = match host.ip() {
            Some(IpAddr::V4(ip)) => format!("{:08x}.addr.{domain}", ip.to_bits()),
            Some(IpAddr::V6(ip)) => format!("{:032x}.addr.{domain}", ip.to_bits()),
            None => host.to_string(),
        };
        let numbers = [instance.priority, instance.weight, port];
        let mut record = Record::to(RecordType::SRV, ttl, &numbers, &target)?;
        record.glue = host.ip().map(|ip| {
            let glue = glues.entry(ip);
            glue.or_insert_with(|| Glue::new(vec![Record::address(ip, ttl)]))
                .clone()
        });
        seen.insert((port, target)).then_some(record)
    });
    records.collect()
}

/// Strings of the form `name=value`, as in RFC 6763, 6.
fn description(search: &Search<'_>, entry: &Entry) -> Record {
    let instance = &entry.instance;
    let mut texts = vec![
        format!("id={}", entry.id),
        format!("address={}", instance.address),
    ];
    texts.extend(instance.tags.iter().map(|tag| format!("tag={tag}")));
    texts.extend(
        instance
            .metadata
            .iter()
            .map(|(name, value)| format!("{name}={value}")),
    );
    Record::text(texts.iter().map(String::as_str), ttl(search, entry))
}

fn address_of(hex: &str) -> Option<IpAddr> {
    let is_hex = hex.bytes().all(|byte| byte.is_ascii_hexdigit());
    let bits = u128::from_str_radix(hex, 16).ok().filter(|_| is_hex)?;
    match hex.len() {
        8 => Some(Ipv4Addr::from_bits(bits as u32).into()),
        32 => Some(Ipv6Addr::from_bits(bits).into()),
        _ => None,
    }
}

/// The services at the address that a name below `in-addr.arpa` or `ip6.arpa` stands for.
pub(super) fn reverse(search: &mut Search<'_>, name: &str, kind: RecordType) -> Found {
    let ip = match (below(name, "in-addr.arpa"), below(name, "ip6.arpa")) {
        (Some(labels), _) => {
            Ipv4Addr::from_bits(labels.parse::<Ipv4Addr>().ok()?.to_bits().swap_bytes()).into()
        }
        (_, Some(labels)) if labels.len() == 63 => {
            address_of(&labels.rsplit('.').collect::<String>())?
        }
        _ => return None,
    };
    let mut services = BTreeMap::new();
    for entry in search.directory.at(ip) {
        search.work += 1;
        services.entry(&entry.service).or_insert(entry);
    }
    services.first_key_value()?;
    let records = services.iter().filter(|_| kind == RecordType::PTR);
    let records = records.filter_map(|(service, entry)| {
        let target = format!("{service}.service.{}", search.zones.domain);
        Record::to(kind, ttl(search, entry), &[], &target)
    });
    Some(records.collect())
}
