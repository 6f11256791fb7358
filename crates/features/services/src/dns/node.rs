//! `HOST.node[.DC]`: the addresses of the instances that name a host, whatever their health.

use std::collections::{BTreeMap, BTreeSet};

use hickory_proto::rr::RecordType;

use super::record::Ttl;
use super::resolve::{Found, Search};
use crate::directory::Entry;

/// `host` is the part of `name` before `.node`.
pub(super) fn find(search: &mut Search<'_>, name: &str, host: &str, kind: RecordType) -> Found {
    let directory = search.directory;
    let found = directory.find_on_host(host);
    let mut entries = match found {
        Ok(entries) if !entries.is_empty() => entries,
        // The name still exists if it is the end of a longer one.
        _ if directory.has_host_below(host) => return Some(Vec::new()),
        _ => return search.none(found.err()),
    };
    search.work += entries.len();

    if !have_one_owner(&entries) {
        return search.fail(format!(
            "{name}: several groups have a host with this name; see `quorate host list {host}`"
        ));
    }
    if !kind.is_ip_addr() && kind != RecordType::CNAME {
        return Some(Vec::new());
    }

    // Other machines would reach themselves at a loopback address.
    let is_loopback = |entry: &&Entry| {
        let ip = entry.instance.address.host.ip();
        ip.is_some_and(|ip| ip.is_loopback())
    };
    if !entries.iter().all(is_loopback) {
        entries.retain(|entry| !is_loopback(entry));
    }
    let ttl_s = search.zones.ttl_s;
    let addresses = entries.iter().map(|entry| {
        let ttl = Ttl(ttl_s, entry.expiry.as_ref());
        (&entry.instance.address.host, ttl)
    });
    Some(search.addresses(name, &Vec::from_iter(addresses), kind))
}

/// Whether all groups with this host name have the same addresses, as one machine does that has
/// just changed its group.
fn have_one_owner(entries: &[&Entry]) -> bool {
    let mut groups = BTreeMap::<_, BTreeSet<_>>::new();
    for Entry { instance, .. } in entries {
        let addresses = groups.entry(instance.host.as_deref()).or_default();
        addresses.insert(&instance.address.host);
    }
    BTreeSet::from_iter(groups.into_values()).len() == 1
}
