//! The names of services, in Consul's forms, and those of their addresses.
//!
//! | name below the domain | has |
//! |---|---|
//! | `[TAG.]NAME.service[.DC]` | A, AAAA, SRV, TXT of the passing instances |
//! | `_NAME._TAG[.service][.DC]` | the same; `_tcp` and `_udp` mean all tags |
//! | `HOST.node[.DC]` | see [`node`] |
//! | `HEX.addr[.DC]` | the address of an instance: the target of its SRV record |

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::rc::Rc;

use hickory_proto::rr::RecordType;

use super::node;
use super::record::{Glue, Record, Ttl};
use super::resolve::{Found, Search};
use crate::directory::Entry;
use crate::names::{below, is_dns_name};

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
    if ["", "service", "addr", "node"].contains(&labels) {
        return Some(Vec::new());
    }
    if labels == SERVER {
        return Some(search.own_address(kind));
    }
    if let Some(hex) = below(labels, "addr") {
        let ip = address_of(hex)?;
        let Some(entry) = search.directory.at(ip).next() else {
            return search.none(search.directory.doubt(None));
        };
        let record = Record::address(ip, ttl(search, entry));
        return Some(Vec::from_iter((record.kind == kind).then_some(record)));
    }
    if let Some(host) = below(labels, "node") {
        return node::find(search, name, host, kind);
    }
    let inner = below(labels, "service");
    let labels = inner.unwrap_or(labels);
    let (directory, mut readings) = (search.directory, readings(labels, inner.is_some()));
    let (mut doubt, work) = (None, search.work);
    for (service, tag) in readings.clone() {
        let (mut is_registered, is_first_service) = (false, search.work == work);
        let found = directory.find(service, |Entry { instance, .. }| {
            search.work += 1;
            let has_tag = tag.is_none_or(|tag| instance.has_tag(tag));
            is_registered |= has_tag;
            has_tag && instance.is_passing()
        });
        match found {
            Ok(entries) if !entries.is_empty() => {
                search.service = is_first_service.then(|| service.into());
                return Some(instances(search, name, &entries, tag, kind));
            }
            Ok(_) => {}
            Err(why) if directory.is_evicted(service) => return search.none(Some(why)),
            Err(why) => doubt = Some(why),
        }
        // A failing service must not send its clients to another reading of the name.
        if is_registered {
            break;
        }
    }
    // The name still exists if it is the end of a longer service name or tag.
    let (before, last) = labels.rsplit_once('.').unwrap_or(("", labels));
    let ends_a_tag = |(service, end): (_, Option<&str>)| {
        end.is_some_and(|end| {
            let has_tag = |Entry { instance, .. }: &Entry| {
                let mut tags = instance.tags.iter();
                instance.is_passing()
                    && tags.any(|tag| below(&tag.to_ascii_lowercase(), end).is_some())
            };
            directory
                .find(service, has_tag)
                .is_ok_and(|found| !found.is_empty())
        })
    };
    let exists = last.starts_with('_')
        && (before.is_empty() || directory.has_service_below(before))
        || inner.is_some() && (directory.has_service_below(labels) || readings.any(ends_a_tag));
    exists.then(Vec::new).or_else(|| search.none(doubt))
}

/// The services and tags that `labels` can mean, longest service name first, so that a tag
/// cannot take the name of another service. Both may have dots.
fn readings(
    labels: &str,
    is_below_service: bool,
) -> impl Iterator<Item = (&str, Option<&str>)> + Clone {
    let (before, last) = labels.rsplit_once('.').unwrap_or(("", labels));
    let (first, has_more) = match (before.strip_prefix('_'), last.strip_prefix('_')) {
        (Some(service), Some("tcp" | "udp")) => (Some((service, None)), false),
        (Some(service), Some(tag)) => (Some((service, Some(tag))), false),
        _ => (is_below_service.then_some((labels, None)), is_below_service),
    };
    let dots = labels
        .bytes()
        .enumerate()
        .filter(move |(_, byte)| has_more && *byte == b'.');
    let tagged = dots.map(|(at, _)| (&labels[at + 1..], Some(&labels[..at])));
    first.into_iter().chain(tagged)
}

fn instances(
    search: &mut Search<'_>,
    name: &str,
    entries: &[&Rc<Entry>],
    tag: Option<&str>,
    kind: RecordType,
) -> Vec<Record> {
    match kind {
        RecordType::A | RecordType::AAAA | RecordType::CNAME => {
            let hosts: Vec<_> = entries
                .iter()
                .map(|entry| (&entry.instance.address.host, ttl(search, entry)))
                .collect();
            search.addresses(name, &hosts, kind)
        }
        RecordType::SRV => locations(search, entries, tag),
        RecordType::TXT => entries
            .iter()
            .map(|entry| description(search, entry))
            .collect(),
        _ => Vec::new(),
    }
}

fn ttl<'a>(search: &Search<'_>, entry: &'a Entry) -> Ttl<'a> {
    Ttl(search.zones.ttl_s, entry.expiry.as_ref())
}

/// One SRV record for each host and port.
fn locations(search: &Search<'_>, entries: &[&Rc<Entry>], tag: Option<&str>) -> Vec<Record> {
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

/// The first and last address that a name below `in-addr.arpa` or `ip6.arpa` covers.
fn reverse_range(name: &str) -> Option<(IpAddr, IpAddr)> {
    if let Some(labels) = below(name, "in-addr.arpa") {
        let missing = 4_usize.checked_sub(labels.split('.').count())?;
        let end = |fill: &str| {
            let reversed: Ipv4Addr = (fill.repeat(missing) + labels).parse().ok()?;
            Some(IpAddr::V4(reversed.to_bits().swap_bytes().into()))
        };
        return end("0.").zip(end("255."));
    }
    let nibbles = below(name, "ip6.arpa")?.rsplit('.');
    let hex: String = nibbles
        .map(|nibble| (nibble.len() == 1).then_some(nibble))
        .collect::<Option<_>>()?;
    address_of(&format!("{hex:0<32}")).zip(address_of(&format!("{hex:f<32}")))
}

/// The services at the address that a name below `in-addr.arpa` or `ip6.arpa` stands for.
pub(super) fn reverse(search: &mut Search<'_>, name: &str, kind: RecordType) -> Found {
    let (ip, last) = reverse_range(name)?;
    if ip != last {
        return search.directory.has_address_in(ip..=last).then(Vec::new);
    }
    let mut services = BTreeMap::new();
    for entry in search.directory.at(ip) {
        search.work += 1;
        services.entry(&entry.service).or_insert(entry);
    }
    services.first_key_value()?;
    let records = services
        .iter()
        .filter(|(service, _)| kind == RecordType::PTR && is_dns_name(service));
    let records = records.filter_map(|(service, entry)| {
        let target = format!("{service}.service.{}", search.zones.domain);
        Record::to(kind, ttl(search, entry), &[], &target)
    });
    Some(records.collect())
}
