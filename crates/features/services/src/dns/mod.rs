//! DNS: from the bytes of a query to the bytes of its answer.
//!
//! ```text
//! sockets --> Responder::respond --> resolve --> service, skydns --> Answer --> wire
//! ```
//!
//! hickory reads queries. `wire` writes answers, because it must stop at a size without touching the
//! records that do not fit. Only `sockets` and `recursor` have a clock or a socket.
//! Start with [`Responder::respond`].

mod amplification;
mod answer_cache;
mod external;
mod node;
mod record;
mod recursor;
mod resolve;
mod service;
mod skydns;
pub(crate) mod sockets;
#[cfg(test)]
mod tests;
mod wire;

use std::net::IpAddr;

use hickory_proto::op::{Message, OpCode, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RecordType};

use crate::directory::Directory;
use crate::settings::Zones;
use amplification::Budgets;
use answer_cache::AnswerCache;
use wire::{HEADER_BYTES, Writer};

/// Largest answer over UDP. It passes every network without fragments. Source: DNS flag day 2020.
const UDP_BYTES_MAX: u16 = 1232;

/// The transport of a query.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Via {
    Udp { from: IpAddr },
    Tcp,
}

/// The time, by a clock that never goes back and by the calendar.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Now {
    pub ms: u64,
    pub unix_s: u32,
}

pub(crate) struct Responder {
    zones: Zones,
    answer_cache: AnswerCache,
    external: external::Cache,
    /// The lookups that the last answer lacked. Once they are cached, respond again.
    missing: Vec<external::Question>,
    budgets: Budgets,
    /// Counts answers, for the rotation of those that are not kept.
    turn: u64,
    /// The omission in the last answer, for the log.
    pub note: Option<String>,
}

impl Responder {
    pub(crate) fn new(zones: Zones, memo_bytes: usize) -> Responder {
        Responder {
            zones,
            answer_cache: AnswerCache::new(memo_bytes),
            budgets: Budgets::default(),
            external: external::Cache::default(),
            missing: Vec::new(),
            turn: 0,
            note: None,
        }
    }

    /// Replaces `out` with SERVFAIL, after [`Responder::respond`] has panicked.
    pub(crate) fn fail(&mut self, query: &[u8], out: &mut Vec<u8>) {
        self.answer_cache.clear();
        out.clear();
        if query.len() >= HEADER_BYTES && query[2] & 0x80 == 0 {
            let name = query[HEADER_BYTES..].iter().position(|byte| *byte == 0);
            let question = name.and_then(|end| query.get(HEADER_BYTES..HEADER_BYTES + end + 5));
            let question = question.unwrap_or_default();
            Writer::new(out, query, question, None, query.len()).end(ResponseCode::ServFail);
        }
    }

    /// Replaces `out` with the answer to `query`; empty if none is due. Without a directory, nothing
    /// is known yet. `local` is the address at which the query arrived.
    pub(crate) fn respond(
        &mut self,
        directory: Option<&Directory>,
        (query, via, local): (&[u8], Via, Option<IpAddr>),
        now: Now,
        out: &mut Vec<u8>,
    ) {
        out.clear();
        // An answer to an answer could go back and forth for ever.
        if query.len() < HEADER_BYTES || query[2] & 0x80 != 0 {
            return;
        }
        let message = Message::from_vec(query).ok();
        let Some((message, question)) = message.as_ref().and_then(|message| {
            let [question] = &message.queries[..] else {
                return None;
            };
            // A name with a pointer would be longer in the answer than in the query.
            let labels = question.name.iter().map(|label| label.len() + 1);
            let bytes = query.get(HEADER_BYTES..HEADER_BYTES + labels.sum::<usize>() + 5)?;
            wire::is_plain_question(bytes).then_some((message, bytes))
        }) else {
            return Writer::new(out, query, &[], None, HEADER_BYTES).end(ResponseCode::FormErr);
        };
        let bytes_max = match via {
            Via::Udp { .. } => message.max_payload().clamp(512, UDP_BYTES_MAX),
            Via::Tcp => u16::MAX,
        };
        let edns = message.edns.as_ref();
        let mut writer = Writer::new(out, query, question, edns, bytes_max.into());
        if let Some(code) = refusal(message) {
            return writer.end(code);
        }
        let (name, kind) = (
            text_of(&message.queries[0].name),
            message.queries[0].query_type,
        );
        let Some(directory) = directory else {
            let is_ours = resolve::zone_of(&self.zones, &name).is_some();
            return writer.end(if is_ours {
                ResponseCode::ServFail
            } else {
                ResponseCode::Refused
            });
        };
        self.turn += 1;
        let answer = self
            .answer_cache
            .answer(directory, &name, kind, now.ms, || {
                let context = resolve::Context {
                    external: &self.external,
                    local,
                    now,
                };
                resolve::answer(directory, &self.zones, &name, kind, context).turned(self.turn)
            });
        self.missing.clone_from(&answer.missing);
        self.note.clone_from(&answer.note);
        let written = writer.answer(&answer, now.ms);
        match (via, answer.records.len()) {
            (_, all) if written == all => {}
            (Via::Udp { .. }, _) => writer.mark_cut(),
            // Resolvers take TC over TCP for a failure, and would use none of the records.
            (Via::Tcp, all) => {
                self.note = Some(format!(
                    "{name}: {written} of {all} records fit into a message"
                ));
            }
        }
        writer.end(answer.code);
        if let Via::Udp { from } = via
            && !self
                .budgets
                .spend(from, out.len().saturating_sub(query.len()), now.ms)
        {
            let mut writer = Writer::new(out, query, question, edns, bytes_max.into());
            writer.mark_cut();
            writer.end(ResponseCode::NoError);
        }
    }
}

fn refusal(message: &Message) -> Option<ResponseCode> {
    let question = &message.queries[0];
    let is_transfer = matches!(question.query_type, RecordType::AXFR | RecordType::IXFR);
    if message.version() != 0 {
        Some(ResponseCode::BADVERS)
    } else if message.metadata.op_code != OpCode::Query {
        Some(ResponseCode::NotImp)
    } else if is_transfer || !matches!(question.query_class, DNSClass::IN | DNSClass::ANY) {
        Some(ResponseCode::Refused)
    } else {
        None
    }
}

/// The name in small letters. A byte that would change its meaning becomes DEL, which no name has.
fn text_of(name: &Name) -> String {
    let mut text = String::with_capacity(64);
    for label in name.iter() {
        text.extend(label.iter().map(|byte| match byte {
            b'.' | b'/' | ..=b' ' | 0x7f.. => '\x7f',
            _ => char::from(byte.to_ascii_lowercase()),
        }));
        text.push('.');
    }
    text.pop();
    text
}
