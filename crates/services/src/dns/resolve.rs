//! Finds the zone of a name, follows CNAMEs within our zones, and makes negative answers.
//!
//! No other server is ever asked. Start with [`answer`].

use std::cell::Cell;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;

use super::record::{self, Answer, Record, Ttl};
use super::{service, skydns};
use crate::directory::Directory;
use crate::names::below;
use crate::settings::Zones;

/// Longest chain of CNAMEs, as in CoreDNS.
const ALIASES_MAX: usize = 8;
/// An answer that has read this many keys follows no more names.
const WORK_MAX: usize = 50_000;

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

/// The work on one question.
pub(super) struct Search<'a> {
    pub directory: &'a Directory,
    pub zones: &'a Zones,
    pub work: usize,
    /// The service that the question names.
    pub service: Option<Box<str>>,
    has_followed: bool,
    /// The names whose records are being looked for, from the question on.
    chain: Vec<String>,
    note: Option<String>,
}

pub(super) fn answer(
    directory: &Directory,
    zones: &Zones,
    name: &str,
    kind: RecordType,
    serial: u32,
) -> Answer {
    let mut search = Search {
        directory,
        zones,
        work: 0,
        service: None,
        has_followed: false,
        chain: Vec::new(),
        note: None,
    };
    let zone = zone_of(zones, name);
    let (apex, server, ttl_s) = match zone {
        Some(Zone::Services) => (&*zones.domain, service::SERVER, zones.ttl_s),
        Some(Zone::Sky(zone)) => (zone, skydns::SERVER, skydns::NEGATIVE_TTL_S),
        None => (name, service::SERVER, zones.ttl_s),
    };
    let soa = || Record::soa(apex, server, serial, ttl_s);
    let found = match kind {
        RecordType::SOA if zone.is_some() && name == apex => Some(soa().into_iter().collect()),
        // One small record instead of all. Source: RFC 8482, 4.2.
        RecordType::ANY => search.find(zone, name, RecordType::A).map(|_| {
            let data = b"\x07RFC8482\x00".to_vec();
            vec![Record::new(RecordType::HINFO, Ttl(0, None), data)]
        }),
        _ => search.find(zone, name, kind),
    };
    let code = match (&found, zone) {
        (Some(_), _) => ResponseCode::NoError,
        (None, Some(_)) => ResponseCode::NXDomain,
        (None, None) => ResponseCode::Refused,
    };
    let records = found.unwrap_or_default();
    Answer {
        code,
        authority: (records.is_empty() && code != ResponseCode::Refused)
            .then(soa)
            .flatten(),
        rotates: records
            .iter()
            .all(|record| record.kind != RecordType::CNAME),
        records,
        note: search.note,
        service: search.service.filter(|_| !search.has_followed),
        work: search.work,
        turn: Cell::new(0),
    }
}

impl Search<'_> {
    fn find(&mut self, zone: Option<Zone<'_>>, name: &str, kind: RecordType) -> Found {
        match zone {
            Some(Zone::Services) => service::find(self, name, kind),
            Some(Zone::Sky(zone)) => {
                skydns::find(self, zone, name, kind).or_else(|| service::reverse(self, name, kind))
            }
            None => service::reverse(self, name, kind),
        }
    }

    /// A CNAME from `name` to `target`, and the target's records if it is in one of our zones. Empty
    /// for a loop, and for a target in the same zone without such records.
    pub(super) fn alias(
        &mut self,
        name: &str,
        target: &str,
        kind: RecordType,
        ttl: Ttl<'_>,
    ) -> Vec<Record> {
        if name == target || self.chain.iter().any(|earlier| earlier == target) {
            self.note = Some(format!("{name}: the CNAME to {target} closes a loop"));
            return Vec::new();
        }
        if self.chain.len() >= ALIASES_MAX {
            self.note = Some(format!(
                "{name}: more than {ALIASES_MAX} CNAMEs follow each other"
            ));
            return Vec::new();
        }
        self.chain.push(name.to_owned());
        let mut rest = self.follow(target, kind);
        self.chain.pop();
        if rest.is_empty() && zone_of(self.zones, target) == zone_of(self.zones, name) {
            return rest;
        }
        let owner = record::owner(target);
        for record in rest.iter_mut().filter(|record| record.owner.is_none()) {
            record.owner.clone_from(&owner);
        }
        let alias = Record::to(RecordType::CNAME, ttl, &[], target);
        alias.into_iter().chain(rest).collect()
    }

    /// The records of another name, if it is in one of our zones.
    pub(super) fn follow(&mut self, name: &str, kind: RecordType) -> Vec<Record> {
        let Some(zone) = zone_of(self.zones, name) else {
            return Vec::new();
        };
        self.has_followed = true;
        self.work += 1;
        if self.work > WORK_MAX {
            self.note = Some(format!(
                "{name}: not followed, the answer has too many names"
            ));
            return Vec::new();
        }
        self.find(Some(zone), name, kind).unwrap_or_default()
    }
}
