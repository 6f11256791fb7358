//! Answers before they are written: records with their data in the form of RFC 1035.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::rc::Rc;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;

use super::external::Question;
use crate::directory::Expiry;

/// All records for a question, whether or not they fit into a message.
#[derive(Debug)]
pub(super) struct Answer {
    pub code: ResponseCode,
    pub records: Vec<Record>,
    /// The SOA of a negative answer.
    pub authority: Option<Record>,
    /// The omission, for the log.
    pub note: Option<String>,
    /// The only service that it depends on, if there is one.
    pub service: Option<Box<str>>,
    /// Number of keys that were read for it.
    pub work: usize,
    /// The lookups in other zones that it lacks.
    pub missing: Vec<Question>,
    /// The time from which it is outdated even if no key changes.
    pub expires_ms: u64,
    /// Counts its messages. It decides which record is first.
    pub turn: Cell<u64>,
    /// A chain of CNAMEs must keep its order.
    pub rotates: bool,
}

impl Answer {
    pub(super) fn turned(self, turn: u64) -> Answer {
        // Mixed, because a client that alternates between two names would always see the same order.
        self.turn
            .set(turn.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 40);
        self
    }
}

#[derive(Clone, Debug)]
pub(super) struct Record {
    /// `None`: the name that was asked for, or in [`Glue`] the target.
    pub owner: Option<Rc<[u8]>>,
    pub kind: RecordType,
    pub ttl_s: u32,
    pub data: Vec<u8>,
    pub expiry: Option<Rc<Expiry>>,
    pub glue: Option<Rc<Glue>>,
}

/// The addresses of a target, for the additional section. Records with the same target share it.
#[derive(Debug)]
pub(super) struct Glue {
    pub records: Vec<Record>,
    /// The last turn in which it was written.
    pub written: Cell<Option<u64>>,
}

impl Glue {
    pub(super) fn new(mut records: Vec<Record>) -> Rc<Glue> {
        normalize(&mut records);
        Rc::new(Glue {
            records,
            written: Cell::new(None),
        })
    }
}

/// The TTL of a record, and what shortens it.
#[derive(Clone, Copy)]
pub(super) struct Ttl<'a>(pub u32, pub Option<&'a Rc<Expiry>>);

impl Record {
    pub(super) fn new(kind: RecordType, Ttl(ttl_s, expiry): Ttl<'_>, data: Vec<u8>) -> Record {
        Record {
            owner: None,
            kind,
            ttl_s,
            data,
            expiry: expiry.cloned(),
            glue: None,
        }
    }

    pub(super) fn address(ip: IpAddr, ttl: Ttl<'_>) -> Record {
        match ip {
            IpAddr::V4(ip) => Record::new(RecordType::A, ttl, ip.octets().into()),
            IpAddr::V6(ip) => Record::new(RecordType::AAAA, ttl, ip.octets().into()),
        }
    }

    /// A record of numbers and then a name: CNAME, PTR, NS, MX or SRV. `None`: DNS can't carry the name.
    pub(super) fn to(
        kind: RecordType,
        ttl: Ttl<'_>,
        numbers: &[u16],
        target: &str,
    ) -> Option<Record> {
        let mut data = Vec::with_capacity(2 * numbers.len() + target.len() + 2);
        data.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
        push_name(&mut data, target)?;
        Some(Record::new(kind, ttl, data))
    }

    /// The offset of the target in the data of a record that may have glue.
    pub(super) fn target_offset(&self) -> usize {
        match self.kind {
            RecordType::SRV => 6,
            RecordType::MX => 2,
            _ => 0,
        }
    }

    /// A text of more than 255 bytes goes on in the next string.
    pub(super) fn text<'a>(texts: impl IntoIterator<Item = &'a str>, ttl: Ttl<'_>) -> Record {
        let mut data = Vec::new();
        for piece in texts
            .into_iter()
            .flat_map(|text| text.as_bytes().chunks(255))
        {
            data.push(piece.len() as u8);
            data.extend_from_slice(piece);
        }
        Record::new(RecordType::TXT, ttl, data)
    }

    /// `server` is the name of the zone's server below the zone. The timers are those of CoreDNS.
    pub(super) fn soa(zone: &str, server: &str, serial: u32, ttl_s: u32) -> Option<Record> {
        let mut data = Vec::new();
        push_name(&mut data, &format!("{server}.{zone}"))?;
        push_name(&mut data, &format!("hostmaster.{zone}"))?;
        let numbers = [serial, 7_200, 1_800, 86_400, ttl_s];
        data.extend(numbers.iter().flat_map(|number| number.to_be_bytes()));
        Some(Record {
            owner: Some(owner(zone)?),
            ..Record::new(RecordType::SOA, Ttl(ttl_s, None), data)
        })
    }
}

/// Removes duplicates, and gives each RRset its shortest TTL. Source: RFC 2181, 5.
pub(super) fn normalize(records: &mut Vec<Record>) {
    if records.len() < 2 {
        return;
    }
    let (mut seen, mut ttls) = (BTreeSet::new(), BTreeMap::new());
    let mut is_first = Vec::with_capacity(records.len());
    for record in records.iter() {
        let is_new = seen.insert((&record.data, record.kind, &record.owner));
        is_first.push(is_new);
        if is_new {
            let ttl_s = ttls
                .entry((record.kind, record.owner.clone()))
                .or_insert(u32::MAX);
            *ttl_s = record.ttl_s.min(*ttl_s);
        }
    }
    let mut is_first = is_first.into_iter();
    records.retain_mut(|record| {
        record.ttl_s = ttls[&(record.kind, record.owner.clone())];
        is_first.next() == Some(true)
    });
}

pub(super) fn owner(name: &str) -> Option<Rc<[u8]>> {
    let mut bytes = Vec::new();
    push_name(&mut bytes, name)?;
    Some(bytes.into())
}

/// Never with a pointer: RFC 2782 forbids it for the target of SRV.
fn push_name(out: &mut Vec<u8>, name: &str) -> Option<()> {
    let start = out.len();
    for label in name.split_terminator('.') {
        out.push(
            u8::try_from(label.len())
                .ok()
                .filter(|size| (1..=63).contains(size))?,
        );
        out.extend_from_slice(label.as_bytes());
    }
    out.push(0);
    (out.len() - start <= 255).then_some(())
}
