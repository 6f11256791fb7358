//! Requests over HTTP/1.1: the v2 API, and the v3 API as JSON. Each client has a connection of its
//! own.
//!
//! In the v2 API, key number 1,234,567 is `/bench/00001234/567`. So each directory has 1000 keys.

use super::keys::{KEY_BYTES_MIN, Keyspace};
use super::{Load, Shared};
use crate::stats::Nanos;
use crate::transport::Outcome;
use crate::transport::http1::{ANSWER_BYTES_MAX, Conn};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use std::ops::Range;

/// The largest value: the answer to a set has the old value and the new one.
pub const VALUE_BYTES_MAX: usize = ANSWER_BYTES_MAX / 4;

const ROOT: &[u8] = b"/v2/keys";
const FIELD: &str = "value=";
/// Characters that need no escape in a form and in JSON.
const PLAIN: &[u8; 64] = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz-_";

/// One kind of request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    /// Get a random key of the v2 API. A key that does not exist is an error.
    Get,
    /// Set a random key of the v2 API.
    Set,
    /// Set each key of the range once through the v2 API, in order, then stop.
    SetEach(Range<u64>),
    /// Read a random key of the v3 API.
    JsonRange,
    /// Put a random key of the v3 API.
    JsonPut,
}

impl Op {
    /// The keys of the requests. Those of the v2 API have only as many characters as their number
    /// needs.
    pub fn keys(&self, keys: Keyspace) -> Keyspace {
        match self {
            Op::JsonRange | Op::JsonPut => keys,
            _ => Keyspace {
                key_bytes: KEY_BYTES_MIN,
                ..keys
            },
        }
    }
}

/// A client that sends its next request when the last one was answered.
pub struct Client {
    op: Op,
    /// Time of the request that waits for its answer.
    sent: Option<Nanos>,
    path: Vec<u8>,
    form: Vec<u8>,
    body: String,
}

impl Client {
    /// A client with this kind of request.
    pub fn new(op: Op) -> Client {
        Client {
            op,
            sent: None,
            path: ROOT.to_vec(),
            form: FIELD.into(),
            body: String::new(),
        }
    }

    fn send(&mut self, conn: &mut Conn, shared: &mut Shared) {
        let key = match &mut self.op {
            Op::SetEach(range) => match range.next() {
                Some(key) => key,
                None => return,
            },
            _ => shared.random.below(shared.keys.count),
        };
        shared.keys.key(key, &mut shared.key);
        match self.op {
            Op::JsonRange | Op::JsonPut => self.send_json(conn, shared),
            _ => self.send_v2(conn, shared),
        }
        self.sent = Some(shared.now);
        shared.in_flight += 1;
    }

    fn send_v2(&mut self, conn: &mut Conn, shared: &mut Shared) {
        self.path.truncate(ROOT.len());
        self.path.extend_from_slice(&shared.key);
        if self.op == Op::Get {
            return conn.get(&self.path);
        }
        let value = shared.values.pick(&mut shared.random);
        self.form.truncate(FIELD.len());
        let plain = |byte: &u8| PLAIN[usize::from(byte % 64)];
        self.form.extend(value.iter().map(plain));
        conn.put(&self.path, &self.form);
    }

    fn send_json(&mut self, conn: &mut Conn, shared: &mut Shared) {
        self.body.clear();
        self.body.push_str("{\"key\":\"");
        STANDARD.encode_string(&shared.key, &mut self.body);
        let mut path = "/v3/kv/range";
        if self.op == Op::JsonPut {
            path = "/v3/kv/put";
            self.body.push_str("\",\"value\":\"");
            let value = shared.values.pick(&mut shared.random);
            STANDARD.encode_string(value, &mut self.body);
        }
        self.body.push_str("\"}");
        conn.post(path.as_bytes(), self.body.as_bytes());
    }
}

impl Load<Conn> for Client {
    fn start(&mut self, conn: &mut Conn, shared: &mut Shared) {
        self.send(conn, shared);
    }

    fn end(&mut self, conn: &mut Conn, shared: &mut Shared, _: u32, outcome: Outcome) {
        let sent = self.sent.take().unwrap_or(shared.now);
        shared.in_flight -= 1;
        let lost = outcome == Outcome::Lost;
        // Without the key, the gateway answers as well, but only with a header.
        let bytes_min = match self.op {
            Op::JsonRange => shared.values.bytes() as u64,
            _ => 0,
        };
        match outcome {
            Outcome::Ok { bytes } if bytes < bytes_min => {
                let why = "the answer is too short to hold the key that is there";
                let now = shared.now;
                shared.stats.failed(sent, now, "wrong answer", why);
            }
            Outcome::Ok { bytes } => shared.stats.completed(sent, shared.now, false, bytes),
            other => shared.failed(sent, &other),
        }
        if !shared.stopping && !lost {
            self.send(conn, shared);
        }
    }

    fn abandon(&mut self, shared: &mut Shared) {
        if let Some(sent) = self.sent {
            shared.unanswered(sent);
        }
    }
}
