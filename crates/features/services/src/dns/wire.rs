//! Writes a message, with as many records as fit. Source: RFC 1035, 4.1; RFC 6891 for EDNS.

use hickory_proto::op::{Edns, ResponseCode};

use super::UDP_BYTES_MAX;
use super::record::{Answer, Record};

pub(super) const HEADER_BYTES: usize = 12;
const OPT_BYTES: usize = 11;
/// Type, class, TTL and length.
const FIXED_BYTES: usize = 10;
/// A pointer has 14 bits.
const POINTER_MAX: usize = 0x3fff;
const TO_QUESTION: [u8; 2] = [0xc0, HEADER_BYTES as u8];

/// Bits of the third byte.
const RESPONSE: u8 = 0x80;
const OPCODE_AND_RD: u8 = 0x79;
const AUTHORITATIVE: u8 = 0x04;
const TRUNCATED: u8 = 0x02;
/// Copied from the query: a bit of the fourth byte (RFC 4035, 3.1.6), and one of EDNS (RFC 3225, 3).
const CHECKING_DISABLED: u8 = 0x10;
const DNSSEC_OK: u8 = 0x80;

/// The offset of each section's count.
#[derive(Clone, Copy)]
enum Section {
    Question = 4,
    Answer = 6,
    Authority = 8,
    Additional = 10,
}

/// Whether `bytes` are a name without a pointer, a type and a class.
pub(super) fn is_plain_question(mut bytes: &[u8]) -> bool {
    while let [size @ 1..=63, rest @ ..] = bytes {
        bytes = rest.get(usize::from(*size)..).unwrap_or_default();
    }
    matches!(bytes, [0, _, _, _, _])
}

pub(super) struct Writer<'a> {
    out: &'a mut Vec<u8>,
    /// Without the room for OPT.
    bytes_max: usize,
    /// The first byte of the flags in OPT. `None`: the query has no EDNS.
    edns_flags: Option<u8>,
}

impl<'a> Writer<'a> {
    /// Begins the answer to `query`. The question is repeated as it came, with the case of its letters.
    pub(super) fn new(
        out: &'a mut Vec<u8>,
        query: &[u8],
        question: &[u8],
        edns: Option<&Edns>,
        bytes_max: usize,
    ) -> Self {
        out.clear();
        out.extend([query[0], query[1], RESPONSE | query[2] & OPCODE_AND_RD]);
        out.push(query[3] & CHECKING_DISABLED);
        out.resize(HEADER_BYTES, 0);
        out.extend_from_slice(question);
        let bytes_max = bytes_max - if edns.is_some() { OPT_BYTES } else { 0 };
        let mut writer = Writer {
            out,
            bytes_max,
            edns_flags: edns.map(|edns| if edns.flags().dnssec_ok { DNSSEC_OK } else { 0 }),
        };
        if !question.is_empty() {
            writer.count(Section::Question);
        }
        writer
    }

    /// Writes the records from the one whose turn it is. Returns how many have fitted.
    pub(super) fn answer(&mut self, answer: &Answer, now_ms: u64) -> usize {
        if answer.code != ResponseCode::Refused {
            self.out[2] |= AUTHORITATIVE;
        }
        let turn = answer.turn.replace(answer.turn.get() + 1);
        let first = match answer.records.len() as u64 {
            count if count > 0 && answer.rotates => (turn % count) as usize,
            _ => 0,
        };
        let records = answer.records[first..]
            .iter()
            .chain(&answer.records[..first]);
        // Each with the offset of its data.
        let mut written: Vec<(&Record, usize)> = Vec::with_capacity(answer.records.len().min(128));
        for record in records {
            let Some(at) = self.record(Section::Answer, &TO_QUESTION, record) else {
                break;
            };
            written.push((record, at));
        }
        let count = written.len();
        if let Some(soa) = &answer.authority
            && self.record(Section::Authority, &TO_QUESTION, soa).is_none()
        {
            self.mark_cut();
        }
        self.glue(&mut written, turn);
        // The records of a set must have one TTL, so the first known end counts for all.
        let ends = written.iter();
        let ends = ends.filter_map(|(record, _)| record.expiry.as_ref()?.left_s(now_ms));
        if let Some(left_s) = ends.min() {
            for (record, at) in written {
                let ttl_s = record.ttl_s.min(left_s);
                self.out[at - 6..at - 2].copy_from_slice(&ttl_s.to_be_bytes());
            }
        }
        count
    }

    /// Adds the addresses of the targets in `written`: for each all or none.
    fn glue(&mut self, written: &mut Vec<(&Record, usize)>, turn: u64) {
        for index in 0..written.len() {
            let (record, at) = written[index];
            let Some(glue) = &record.glue else { continue };
            if glue.written.replace(Some(turn)) == Some(turn) {
                continue;
            }
            let at = at + record.target_offset();
            let pointer = (0xc000 | at as u16).to_be_bytes();
            let target = match at {
                ..=POINTER_MAX => &pointer,
                _ => &record.data[record.target_offset()..],
            };
            let mut end = self.out.len();
            let fits = glue.records.iter().all(|record| {
                end += size_of_record(target, record);
                end <= self.bytes_max
            });
            if !fits {
                return;
            }
            for record in &glue.records {
                let at = self.record(Section::Additional, target, record);
                written.push((record, at.expect("the room was measured")));
            }
        }
    }

    /// Returns the offset of the record's data. `None`: it does not fit.
    fn record(&mut self, section: Section, asked: &[u8], record: &Record) -> Option<usize> {
        if self.out.len() + size_of_record(asked, record) > self.bytes_max {
            return None;
        }
        self.out
            .extend_from_slice(record.owner.as_deref().unwrap_or(asked));
        self.out.extend(u16::from(record.kind).to_be_bytes());
        self.out.extend([0, 1]);
        self.out.extend(record.ttl_s.to_be_bytes());
        self.out.extend((record.data.len() as u16).to_be_bytes());
        let at = self.out.len();
        self.out.extend_from_slice(&record.data);
        self.count(section);
        Some(at)
    }

    fn count(&mut self, section: Section) {
        let count = &mut self.out[section as usize..][..2];
        let more = u16::from_be_bytes([count[0], count[1]]) + 1;
        count.copy_from_slice(&more.to_be_bytes());
    }

    /// Makes the client ask again over TCP.
    pub(super) fn mark_cut(&mut self) {
        self.out[2] |= TRUNCATED;
    }

    pub(super) fn end(mut self, code: ResponseCode) {
        assert!(
            self.out.len() <= self.bytes_max,
            "{} bytes are too many",
            self.out.len()
        );
        self.out[3] |= code.low();
        if let Some(flags) = self.edns_flags {
            let [high, low] = UDP_BYTES_MAX.to_be_bytes();
            let opt: [u8; OPT_BYTES] = [0, 0, 41, high, low, code.high(), 0, flags, 0, 0, 0];
            self.out.extend(opt);
            self.count(Section::Additional);
        }
    }
}

fn size_of_record(asked: &[u8], record: &Record) -> usize {
    record.owner.as_deref().unwrap_or(asked).len() + FIXED_BYTES + record.data.len()
}
