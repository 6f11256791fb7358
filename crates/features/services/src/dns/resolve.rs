//! Finds the zone of a name, resolves the host names in its keys, and makes negative answers.
//!
//! Caching resolvers rely on two rules. Whether a name exists does not depend on the query type, and
//! its ancestors exist too (RFC 8020). A name with a CNAME has no other data (RFC 2181, 10.1);
//! [`Search::addresses`] has the one exception. Start with [`answer`].

use std::cell::Cell;
use std::collections::BTreeSet;
use std::net::IpAddr;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;

use super::external::{Cache, Question};
use super::record::{self, Answer, Record, Ttl};
use super::{Now, service, skydns};
use crate::directory::{Directory, Unknown};
use crate::names::{Host, below};
use crate::settings::Zones;

/// Longest chain of CNAMEs, as in CoreDNS.
const ALIASES_MAX: usize = 8;
/// An answer that has read this many keys follows no more names.
const WORK_MAX: usize = 50_000;
/// Maximum number of host names in other zones that one answer resolves.
const EXTERNAL_MAX: usize = 32;
/// Lifetime in the memo of an answer with their addresses.
const EXTERNAL_MEMO_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Zone<'a> {
    Services,
    Sky(&'a str),
}

/// The longest of our zones that has the name.
pub(super) fn zone_of<'a>(zones: &'a Zones, name: &str) -> Option<Zone<'a>> {
    let sky = zones.skydns.iter().map(|zone| (zone, Zone::Sky(zone)));
    let all = sky.chain([(&zones.domain, Zone::Services)]);
    let fitting = all.filter(|(zone, _)| below(name, zone).is_some());
    fitting
        .max_by_key(|(zone, _)| zone.len())
        .map(|(_, zone)| zone)
}

/// The records of a name. `None`: the name does not exist.
pub(super) type Found = Option<Vec<Record>>;

/// The inputs of an answer besides the keys and the zones.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub external: &'a Cache,
    /// The address at which the query arrived.
    pub local: Option<IpAddr>,
    pub now: Now,
}

/// The work on one question.
pub(super) struct Search<'a> {
    pub directory: &'a Directory,
    pub zones: &'a Zones,
    context: Context<'a>,
    pub work: usize,
    /// The service that the question names, if no other one can affect the answer.
    pub service: Option<Box<str>>,
    has_followed: bool,
    /// The names whose records are being looked for, from the question on.
    chain: Vec<String>,
    /// Counts the names that were not followed because of a loop or a limit.
    abandoned: usize,
    /// The last target of a CNAME chain, and whether it exists.
    chain_end: Option<(String, bool)>,
    external_count: usize,
    /// Whether records may be missing, so that an answer without any would be a guess.
    has_unresolved: bool,
    missing: Vec<Question>,
    expires_ms: u64,
    note: Option<String>,
}

pub(super) fn answer(
    directory: &Directory,
    zones: &Zones,
    name: &str,
    kind: RecordType,
    context: Context<'_>,
) -> Answer {
    let mut search = Search {
        directory,
        zones,
        context,
        work: 0,
        service: None,
        has_followed: false,
        chain: Vec::new(),
        abandoned: 0,
        chain_end: None,
        external_count: 0,
        has_unresolved: false,
        missing: Vec::new(),
        expires_ms: u64::MAX,
        note: None,
    };
    let found = match kind {
        // One small record instead of all. Source: RFC 8482, 4.2.
        RecordType::ANY => search.find(name, RecordType::CNAME).map(|mut alias| {
            let data = b"\x07RFC8482\x00".to_vec();
            vec![
                alias
                    .pop()
                    .unwrap_or(Record::new(RecordType::HINFO, Ttl(0, None), data)),
            ]
        }),
        _ => search.find(name, kind),
    };
    let exists = found.is_some();
    let mut records = found.unwrap_or_default();
    record::normalize(&mut records);
    let has_data = records
        .iter()
        .any(|record| record.kind == kind || kind == RecordType::ANY);
    // The code and the SOA describe the last name of a chain. Source: RFC 6604, 3.
    let (last, exists) = match &search.chain_end {
        Some((target, exists)) if !has_data && !records.is_empty() => (target.as_str(), *exists),
        _ => (name, exists),
    };
    let is_ours = zone_of(zones, last).is_some();
    let code = match (exists, is_ours) {
        _ if search.has_unresolved && !has_data => ResponseCode::ServFail,
        (true, _) => ResponseCode::NoError,
        (false, true) => ResponseCode::NXDomain,
        (false, false) => ResponseCode::Refused,
    };
    let mut authority = None;
    match code {
        ResponseCode::ServFail | ResponseCode::Refused => records.clear(),
        _ if has_data => {}
        _ if is_ours || records.is_empty() => authority = search.soa(last),
        // dnsmasq caches an unfinished chain as "the target has no data", for the CNAME's TTL.
        _ => records.iter_mut().for_each(|record| record.ttl_s = 0),
    }
    Answer {
        code,
        authority,
        rotates: records
            .iter()
            .all(|record| record.kind != RecordType::CNAME),
        records,
        note: search.note,
        service: search.service.filter(|_| !search.has_followed),
        work: search.work,
        missing: search.missing,
        expires_ms: search.expires_ms,
        turn: Cell::new(0),
    }
}

impl Search<'_> {
    fn find(&mut self, name: &str, kind: RecordType) -> Found {
        let zones = self.zones;
        let apexes = || zones.skydns.iter().chain([&zones.domain]);
        if kind == RecordType::SOA && apexes().any(|apex| apex == name) {
            return Some(Vec::from_iter(self.soa(name)));
        }
        let found = match zone_of(zones, name) {
            Some(Zone::Services) => service::find(self, name, kind),
            Some(Zone::Sky(zone)) => skydns::find(self, zone, name, kind)
                .or_else(|| service::reverse(self, name, kind))
                .or_else(|| self.none(skydns::doubt(self.directory, zone))),
            None => return service::reverse(self, name, kind),
        };
        found.or_else(|| {
            apexes()
                .any(|apex| below(apex, name).is_some())
                .then(Vec::new)
        })
    }

    fn soa(&self, name: &str) -> Option<Record> {
        let zones = self.zones;
        let (apex, server, ttl_s) = match zone_of(zones, name) {
            Some(Zone::Services) => (&*zones.domain, service::SERVER, zones.ttl_s),
            Some(Zone::Sky(zone)) => (zone, skydns::SERVER, skydns::NEGATIVE_TTL_S),
            None => (name, service::SERVER, zones.ttl_s),
        };
        Record::soa(apex, server, self.context.now.unix_s, ttl_s)
    }

    /// The result for a name without records. If it is in doubt, the answer fails.
    pub(super) fn none(&mut self, doubt: Option<Unknown>) -> Found {
        self.has_unresolved |= doubt.is_some();
        None
    }

    /// The result for a name whose records may be wrong. The answer fails, and `note` is logged.
    pub(super) fn fail(&mut self, note: String) -> Found {
        self.has_unresolved = true;
        self.note = Some(note);
        None
    }

    /// The records of this name server's own name.
    pub(super) fn own_address(&mut self, kind: RecordType) -> Vec<Record> {
        self.expires_ms = 0;
        let ttl = Ttl(self.zones.ttl_s, None);
        let record = self
            .context
            .local
            .map(|ip| Record::address(ip.to_canonical(), ttl));
        Vec::from_iter(record.filter(|record| record.kind == kind))
    }

    /// The A, AAAA or CNAME records of a name that stands for `hosts` and has other data too.
    ///
    /// Host names are replaced by their addresses. Those in other zones count only if no host is an IP
    /// address. If all lead to other zones and there is no recursor, a CNAME to the first is the only way
    /// to an address. It would hide the other data in a cache, so its TTL is 0, and neither an apex nor
    /// `_service._proto` gets one.
    pub(super) fn addresses(
        &mut self,
        name: &str,
        hosts: &[(&Host, Ttl<'_>)],
        kind: RecordType,
    ) -> Vec<Record> {
        let zones = self.zones;
        let is_external = |host: &Host| match host {
            Host::Name(target) => host.ip().is_none() && zone_of(zones, target).is_none(),
            Host::Ip(_) => false,
        };
        let may_alias = !zones.has_recursors()
            && !name.starts_with('_')
            && zone_of(zones, name) != Some(Zone::Sky(name));
        if kind == RecordType::CNAME && !may_alias {
            return Vec::new();
        }
        let has_ips = hosts.iter().any(|(host, _)| host.ip().is_some());
        let (mut records, mut seen) = (Vec::with_capacity(hosts.len()), BTreeSet::new());
        let mut all_leave_our_zones = !has_ips;
        let address_kind = if kind.is_ip_addr() {
            kind
        } else {
            RecordType::A
        };
        for &(host, ttl) in hosts {
            match (host.ip(), host) {
                (Some(ip), _) => records.push(Record::address(ip, ttl)),
                (None, Host::Name(target))
                    if !(has_ips && is_external(host)) && seen.insert(target) =>
                {
                    let found = self.resolve(name, target, address_kind).unwrap_or_default();
                    all_leave_our_zones &= is_external(host) || self.ends_elsewhere(&found);
                    let ttl_s = found
                        .iter()
                        .map(|record| record.ttl_s)
                        .fold(ttl.0, u32::min);
                    records.extend(found.into_iter().map(|record| Record {
                        owner: None,
                        ttl_s,
                        expiry: ttl.1.cloned().or(record.expiry),
                        ..record
                    }));
                }
                _ => {}
            }
        }
        if let [(Host::Name(target), _), ..] = hosts
            && may_alias
            && all_leave_our_zones
        {
            return self.alias(name, target, kind, Ttl(0, None));
        }
        records.retain(|record| record.kind == kind && kind.is_ip_addr());
        records
    }

    /// Whether the records that were just resolved are a CNAME chain into another zone.
    fn ends_elsewhere(&self, records: &[Record]) -> bool {
        records
            .last()
            .is_some_and(|last| last.kind == RecordType::CNAME)
            && matches!(&self.chain_end, Some((end, _)) if zone_of(self.zones, end).is_none())
    }

    /// A CNAME from `name` to `target`, and the target's records if they are known. Empty for a loop.
    pub(super) fn alias(
        &mut self,
        name: &str,
        target: &str,
        kind: RecordType,
        ttl: Ttl<'_>,
    ) -> Vec<Record> {
        let mut records = Vec::from_iter(Record::to(RecordType::CNAME, ttl, &[], target));
        if kind == RecordType::CNAME {
            return records;
        }
        let abandoned = self.abandoned;
        let rest = self.resolve(name, target, kind);
        if rest.as_ref().is_none_or(Vec::is_empty) {
            if self.abandoned > abandoned {
                return Vec::new();
            }
            self.chain_end = Some((target.to_owned(), rest.is_some()));
        }
        let owner = record::owner(target);
        records.extend(rest.into_iter().flatten().map(|record| Record {
            owner: record.owner.or_else(|| owner.clone()),
            ..record
        }));
        records
    }

    /// The records of `target`, in any zone, to which `name` refers.
    fn resolve(&mut self, name: &str, target: &str, kind: RecordType) -> Found {
        if name == target || self.chain.iter().any(|earlier| earlier == target) {
            return self.abandon(format!("{name}: the CNAME to {target} forms a loop"));
        }
        if self.chain.len() >= ALIASES_MAX {
            return self.abandon(format!(
                "{name}: the CNAME chain is longer than {ALIASES_MAX}"
            ));
        }
        if zone_of(self.zones, target).is_none() {
            return Some(self.external(target, kind));
        }
        self.chain.push(name.to_owned());
        let found = self.follow(target, kind);
        self.chain.pop();
        found
    }

    /// The records of another name, if it is in one of our zones.
    pub(super) fn follow(&mut self, name: &str, kind: RecordType) -> Found {
        zone_of(self.zones, name)?;
        self.has_followed = true;
        self.work += 1;
        if self.work > WORK_MAX {
            return self.abandon(format!(
                "{name}: not followed, the answer has too many names"
            ));
        }
        self.find(name, kind)
    }

    fn abandon(&mut self, note: String) -> Found {
        self.abandoned += 1;
        self.note = Some(note);
        None
    }

    /// The cached addresses of a host in another zone. A cache miss is added to [`Answer::missing`].
    fn external(&mut self, host: &str, kind: RecordType) -> Vec<Record> {
        if !self.zones.has_recursors() || !kind.is_ip_addr() {
            return Vec::new();
        }
        self.external_count += 1;
        if self.external_count > EXTERNAL_MAX {
            self.note = Some(format!(
                "{host}: an answer resolves at most {EXTERNAL_MAX} host names"
            ));
            return Vec::new();
        }
        let (question, now_ms) = ((host.to_owned(), kind), self.context.now.ms);
        let Some(lookup) = self.context.external.get(&question, now_ms) else {
            (self.has_unresolved, self.expires_ms) = (true, 0);
            self.missing.push(question);
            return Vec::new();
        };
        self.expires_ms = self.expires_ms.min(now_ms + EXTERNAL_MEMO_MS);
        let Some(addresses) = &lookup.addresses else {
            self.has_unresolved = true;
            self.note = Some(format!(
                "{host}: the lookup failed; check --dns-recursor, or else /etc/resolv.conf"
            ));
            return Vec::new();
        };
        let ttl = Ttl(lookup.remaining_s(now_ms), None);
        addresses
            .ips
            .iter()
            .map(|ip| Record::address(*ip, ttl))
            .collect()
    }
}
