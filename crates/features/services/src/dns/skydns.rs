//! The zones whose records are below `/skydns`, by the rules of CoreDNS's etcd plugin where they
//! agree with the RFCs.
//!
//! `a.web.example.org` has the records below `/skydns/org/example/web/a/`, or else that of this key.
//! `docs/reference/services-reference.md` lists the differences. Source of the rules: CoreDNS `plugin/etcd/etcd.go`,
//! `plugin/backend_lookup.go`.

use std::collections::{BTreeMap, BTreeSet};

use hickory_proto::rr::RecordType;

use super::record::{Glue, Record, Ttl};
use super::resolve::{Found, Search};
use crate::directory::{Directory, SkyEntry, Unknown};
use crate::layout::SKYDNS;
use crate::names::{Host, below};
use crate::settings::Zones;

/// The zone's servers, below the zone.
pub(super) const SERVER: &str = "ns.dns";
/// The zone's own addresses, below the zone.
const APEX: &str = "apex.dns";
pub(super) const NEGATIVE_TTL_S: u32 = 30;
/// For a record that names none.
const TTL_S: u32 = 300;

pub(super) fn find(search: &mut Search<'_>, zone: &str, name: &str, kind: RecordType) -> Found {
    let zones = search.zones;
    let special = |search: &mut _, labels| lookup(search, zone, &format!("{labels}.{zone}"));
    let keys = match kind {
        RecordType::NS if name == zone => special(search, SERVER).or(Some(Keys::default())),
        RecordType::A | RecordType::AAAA if name == zone => {
            special(search, APEX).or_else(|| lookup(search, zone, name))
        }
        _ => lookup(search, zone, name),
    };
    let Some(Keys { mut entries, depth }) = keys else {
        return match below(name, zone)? {
            SERVER => Some(search.own_address(kind)),
            labels => below(SERVER, labels).map(|_| Vec::new()),
        };
    };
    let mut hosts = entries.clone();
    hosts.retain(|entry| entry.record.host.is_some());
    keep_group(&mut hosts);
    // external-dns stores a name's records one level below it, with `targetstrip: 1`.
    let mut own = hosts.clone();
    own.retain(|entry| {
        [0, entry.record.target_strip].contains(&depth_of(entry).saturating_sub(depth))
    });
    let is_reverse = ["in-addr.arpa", "ip6.arpa"]
        .iter()
        .any(|tree| below(name, tree).is_some());
    // CoreDNS merges the records of deeper names into this one's, but not external-dns's CNAMEs.
    let is_deeper = |entry: &SkyEntry| {
        (1..depth_of(entry).saturating_sub(depth)).contains(&entry.record.target_strip)
    };
    let inherits = own.is_empty() && !hosts.iter().any(|entry| is_deeper(entry));
    if name != zone
        && !is_reverse
        && let Some((target, ttl)) = alias_in(zones, if inherits { &hosts } else { &own })
    {
        return Some(search.alias(name, target, kind, ttl));
    }
    Some(match kind {
        RecordType::A | RecordType::AAAA | RecordType::CNAME => {
            let hosts = hosts
                .iter()
                .filter_map(|entry| match entry.record.host.as_ref()? {
                    // The keys of a name below this one are among these already.
                    Host::Name(host)
                        if is_reverse || entry.record.is_mail || below(host, name).is_some() =>
                    {
                        None
                    }
                    Host::Name(_) if is_deeper(entry) && !entry.record.text.is_empty() => None,
                    host => Some((host, ttl(zones, entry))),
                });
            search.addresses(name, &hosts.collect::<Vec<_>>(), kind)
        }
        RecordType::TXT => {
            entries.retain(|entry| entry.record.host.is_some() || !entry.record.text.is_empty());
            keep_group(&mut entries);
            entries.retain(|SkyEntry { record, .. }| {
                !record.text.is_empty() && !matches!(record.host, Some(Host::Ip(_)))
            });
            entries
                .iter()
                .map(|entry| Record::text([entry.record.text.as_str()], ttl(zones, entry)))
                .collect()
        }
        RecordType::SRV | RecordType::MX => targets(search, kind, &hosts),
        RecordType::NS if name == zone => {
            let mut servers = targets(search, kind, &hosts);
            if servers.is_empty() {
                servers.extend(Record::to(
                    kind,
                    Ttl(TTL_S, None),
                    &[],
                    &format!("{SERVER}.{zone}"),
                ));
            }
            servers
        }
        RecordType::PTR => own
            .iter()
            .filter_map(|entry| match &entry.record.host {
                Some(Host::Name(host)) => Record::to(kind, ttl(zones, entry), &[], host),
                _ => None,
            })
            .collect(),
        _ => Vec::new(),
    })
}

/// The reason why keys of a zone may be missing.
pub(super) fn doubt(directory: &Directory, zone: &str) -> Option<Unknown> {
    let parts = Vec::from_iter(zone.split_terminator('.').rev());
    let of_keys = directory.sky_doubt(&[SKYDNS, &path(&parts, b'/')].concat());
    // A reverse zone also has the addresses of instances.
    of_keys.or_else(|| below(zone, "arpa").and_then(|_| directory.doubt(None)))
}

/// The target, if these keys are a CNAME: they have one host name, and are neither SRV nor MX records.
fn alias_in<'a>(zones: &Zones, entries: &[&'a SkyEntry]) -> Option<(&'a str, Ttl<'a>)> {
    let first = *entries.first()?;
    let is_alias = entries.iter().all(|SkyEntry { record, .. }| {
        record.host == first.record.host && !record.is_mail && record.port.unwrap_or(0) == 0
    });
    match &first.record.host {
        Some(Host::Name(target)) if is_alias => Some((target, ttl(zones, first))),
        _ => None,
    }
}

#[derive(Default)]
struct Keys<'a> {
    entries: Vec<&'a SkyEntry>,
    /// The number of labels in the name or wildcard that they are at or below.
    depth: usize,
}

fn depth_of(entry: &SkyEntry) -> usize {
    entry.path.split(|byte| *byte == b'/').count()
}

/// The keys of a name, or else those of the wildcard that stands in for it (RFC 4592, 3.3.1).
fn lookup<'a>(search: &mut Search<'a>, zone: &str, name: &str) -> Option<Keys<'a>> {
    let directory = search.directory;
    let labels = |name: &'_ str| name.split_terminator('.').count();
    let parts: Vec<&str> = name.split_terminator('.').rev().collect();
    let mut depth = parts.len();
    let is_any = |part: &str| matches!(part, "*" | "any");
    let fixed = parts
        .iter()
        .position(|part| is_any(part))
        .unwrap_or(parts.len());
    let exists = |parts: &[&str]| {
        let mut keys = directory
            .sky(path(parts, b'/'))
            .chain(directory.sky(path(parts, 0)));
        keys.next().is_some()
    };
    let mut entries = keys(directory, &parts[..fixed]);
    if !exists(&parts) && fixed == parts.len() {
        let closest = (labels(zone)..parts.len()).rfind(|count| exists(&parts[..*count]))?;
        entries = keys(directory, &[&parts[..closest], &["*"]].concat());
        depth = closest + 1;
    }
    search.work += entries.len();
    entries.first()?;
    if fixed < parts.len() {
        entries.retain(|entry| {
            let mut own = entry.path.split(|byte| *byte == b'/');
            let fits = |part: &&str| {
                own.next()
                    .is_some_and(|own| is_any(part) || own == part.as_bytes())
            };
            parts.iter().all(fits)
        });
    }
    Some(Keys { entries, depth })
}

/// Children hide the key itself.
fn keys<'a>(directory: &'a Directory, parts: &[&str]) -> Vec<&'a SkyEntry> {
    let mut entries: Vec<_> = directory.sky(path(parts, b'/')).collect();
    if entries.is_empty() {
        entries.extend(directory.sky(path(parts, 0)));
    }
    entries
}

fn path(parts: &[&str], end: u8) -> Vec<u8> {
    let mut path = parts.join("/").into_bytes();
    // The root has all keys below it.
    if !(path.is_empty() && end == b'/') {
        path.push(end);
    }
    path
}

/// The group of the shortest key selects: its records and those without a group remain. The result
/// depends on the order of the keys, as it does in CoreDNS.
fn keep_group(entries: &mut Vec<&SkyEntry>) {
    let Some(mut shortest) = entries.first().copied() else {
        return;
    };
    let mut seen = entries.len();
    for (index, entry) in entries.iter().enumerate() {
        if depth_of(entry) >= depth_of(shortest) {
            continue;
        }
        if entry.record.group.is_empty() {
            seen = index;
            break;
        }
        shortest = entry;
    }
    let group = &shortest.record.group;
    let differs = |entry: &SkyEntry| !entry.record.group.is_empty() && entry.record.group != *group;
    let is_disputed = entries[..seen]
        .iter()
        .any(|entry| depth_of(entry) == depth_of(shortest) && differs(entry));
    if !group.is_empty() && !is_disputed {
        entries.retain(|entry| !differs(entry));
    }
}

/// The end of a lease is not known, so such a record is cached no longer than an instance.
fn ttl(zones: &Zones, entry: &SkyEntry) -> Ttl<'static> {
    let stored_s = Some(entry.record.ttl_s).filter(|ttl_s| *ttl_s != 0);
    let limit_s = if entry.has_lease {
        zones.ttl_s
    } else {
        u32::MAX
    };
    Ttl(stored_s.unwrap_or(TTL_S).min(limit_s), None)
}

/// The records of the types SRV, MX or NS, with the addresses of their targets.
fn targets(search: &mut Search<'_>, kind: RecordType, entries: &[&SkyEntry]) -> Vec<Record> {
    let zones = search.zones;
    let mut weights = BTreeMap::<u16, u64>::new();
    for SkyEntry { record, .. } in entries {
        *weights.entry(record.priority).or_default() += u64::from(record.weight);
    }
    let (mut records, mut seen) = (Vec::new(), BTreeSet::new());
    let mut addresses = BTreeMap::<String, Vec<Record>>::new();
    for entry in entries {
        let sky = &entry.record;
        // In floating point, because CoreDNS rounds so.
        let share = 100.0 / weights[&sky.priority] as f64 * f64::from(sky.weight);
        let numbers = match (kind, sky.port) {
            (RecordType::SRV, Some(port)) => vec![sky.priority, (share as u16).max(1), port],
            (RecordType::MX, _) if sky.is_mail => vec![sky.priority],
            (RecordType::NS, _) => Vec::new(),
            _ => continue,
        };
        let target = match &sky.host {
            Some(Host::Ip(ip)) => {
                let own = String::from_utf8_lossy(&entry.path);
                let target = stripped(
                    &own.rsplit('/').collect::<Vec<_>>().join("."),
                    sky.target_strip,
                );
                let address = Record::address(*ip, ttl(zones, entry));
                if seen.insert((target.clone(), Err(*ip))) {
                    addresses.entry(target.clone()).or_default().push(address);
                }
                if !seen.insert((target.clone(), Ok(numbers.last().copied()))) {
                    continue;
                }
                target
            }
            Some(Host::Name(host)) if sky.text.is_empty() && kind != RecordType::NS => {
                let target = stripped(host, sky.target_strip);
                if !addresses.contains_key(&target) {
                    let found = search.follow(&target, RecordType::A);
                    addresses.insert(target.clone(), found.unwrap_or_default());
                }
                target
            }
            _ => continue,
        };
        records.extend(
            Record::to(kind, ttl(zones, entry), &numbers, &target).map(|record| (record, target)),
        );
    }
    let glues: BTreeMap<_, _> = addresses
        .into_iter()
        .map(|(target, records)| (target, Glue::new(records)))
        .collect();
    let glued = |(record, target)| Record {
        glue: glues.get(&target).cloned(),
        ..record
    };
    records.into_iter().map(glued).collect()
}

/// A name without its first labels, if any remain.
fn stripped(name: &str, count: usize) -> String {
    let rest = name.splitn(count.saturating_add(1), '.').nth(count);
    rest.unwrap_or(name).to_owned()
}
