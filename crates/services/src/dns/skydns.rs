//! The zones whose records are below `/skydns`, by the rules of CoreDNS's etcd plugin.
//!
//! `a.web.example.org` has the records below `/skydns/org/example/web/a/`, or else that of this key.
//! `docs/services.md` lists the differences. Source of the rules: CoreDNS `plugin/etcd/etcd.go`,
//! `plugin/backend_lookup.go`.

use std::collections::{BTreeMap, BTreeSet};

use hickory_proto::rr::RecordType;

use super::record::{Glue, Record, Ttl};
use super::resolve::{Found, Search};
use crate::directory::{Directory, SkyEntry};
use crate::names::{Host, below};

/// The zone's servers, below the zone.
pub(super) const SERVER: &str = "ns.dns";
/// The zone's own addresses, below the zone.
const APEX: &str = "apex.dns";
pub(super) const NEGATIVE_TTL_S: u32 = 30;
/// For a record that names none.
const TTL_S: u32 = 300;

pub(super) fn find(search: &mut Search<'_>, zone: &str, name: &str, kind: RecordType) -> Found {
    let special = |search: &mut _, labels| lookup(search, zone, &format!("{labels}.{zone}"), kind);
    let entries = match kind {
        RecordType::NS if name == zone => special(search, SERVER),
        RecordType::A | RecordType::AAAA if name == zone => {
            special(search, APEX).or_else(|| lookup(search, zone, name, kind))
        }
        _ => lookup(search, zone, name, kind),
    };
    let mut entries = entries?;
    entries.retain(|SkyEntry { record, .. }| {
        record.host.is_some() || kind == RecordType::TXT && !record.text.is_empty()
    });
    keep_group(&mut entries);
    Some(match kind {
        RecordType::A | RecordType::AAAA | RecordType::TXT => values(search, name, kind, &entries),
        RecordType::SRV | RecordType::MX => targets(search, kind, &entries),
        RecordType::NS if name == zone => targets(search, kind, &entries),
        RecordType::CNAME | RecordType::PTR => {
            let first = entries.first().and_then(|entry| match &entry.record.host {
                Some(Host::Name(host)) => Record::to(kind, ttl(entry), &[], host),
                _ => None,
            });
            first.into_iter().collect()
        }
        _ => Vec::new(),
    })
}

/// The keys of a name, or else those of the wildcard that stands in for it (RFC 4592, 3.3.1).
fn lookup<'a>(
    search: &mut Search<'a>,
    zone: &str,
    name: &str,
    kind: RecordType,
) -> Option<Vec<&'a SkyEntry>> {
    let directory = search.directory;
    let labels = |name: &'_ str| name.split_terminator('.').count();
    let parts: Vec<&str> = name.split_terminator('.').rev().collect();
    let is_exact = matches!(kind, RecordType::CNAME | RecordType::PTR);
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
    let mut entries = keys(directory, &parts[..fixed], is_exact);
    if !exists(&parts) && fixed == parts.len() {
        let closest = (labels(zone)..parts.len()).rfind(|count| exists(&parts[..*count]))?;
        entries = keys(directory, &[&parts[..closest], &["*"]].concat(), is_exact);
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
    Some(entries)
}

/// Children hide the key itself.
fn keys<'a>(directory: &'a Directory, parts: &[&str], is_exact: bool) -> Vec<&'a SkyEntry> {
    let mut entries = Vec::new();
    if !is_exact {
        entries.extend(directory.sky(path(parts, b'/')));
    }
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
    let depth = |entry: &SkyEntry| entry.path.iter().filter(|byte| **byte == b'/').count();
    let Some(mut shortest) = entries.first().copied() else {
        return;
    };
    let mut seen = entries.len();
    for (index, entry) in entries.iter().enumerate() {
        if depth(entry) >= depth(shortest) {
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
        .any(|entry| depth(entry) == depth(shortest) && differs(entry));
    if !group.is_empty() && !is_disputed {
        entries.retain(|entry| !differs(entry));
    }
}

fn ttl(entry: &SkyEntry) -> Ttl<'_> {
    let ttl_s = Some(entry.record.ttl_s).filter(|ttl_s| *ttl_s != 0);
    Ttl(ttl_s.unwrap_or(TTL_S), entry.expiry.as_ref())
}

/// The records of the types A, AAAA or TXT, each once, and the CNAMEs that lead to more.
fn values(
    search: &mut Search<'_>,
    name: &str,
    kind: RecordType,
    entries: &[&SkyEntry],
) -> Vec<Record> {
    let (mut records, mut seen) = (Vec::new(), BTreeSet::new());
    for entry in entries {
        let text = entry.record.text.as_str();
        let record = match &entry.record.host {
            Some(Host::Ip(ip)) => Record::address(*ip, ttl(entry)),
            Some(Host::Name(host)) if text.is_empty() => {
                // A name below this one would find this key again.
                let target = if below(host, name).is_some() {
                    name
                } else {
                    host
                };
                records.extend(search.alias(name, target, kind, ttl(entry)));
                continue;
            }
            _ => Record::text([text], ttl(entry)),
        };
        if record.kind == kind && seen.insert(record.data.clone()) {
            records.push(record);
        }
    }
    records
}

/// The records of the types SRV, MX or NS, with the addresses of their targets.
fn targets(search: &mut Search<'_>, kind: RecordType, entries: &[&SkyEntry]) -> Vec<Record> {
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
                let address = Record::address(*ip, ttl(entry));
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
                    addresses.insert(target.clone(), search.follow(&target, RecordType::A));
                }
                target
            }
            _ => continue,
        };
        records
            .extend(Record::to(kind, ttl(entry), &numbers, &target).map(|record| (record, target)));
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
