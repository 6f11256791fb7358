//! Finds the keys in encoded messages, without allocating. This also covers requests that are
//! rejected before they are decoded. A malformed message counts as far as it can be read.

use prost::encoding::decode_varint;
use proto::methods::Method;

use crate::{Api, Keys};

/// Limits the work for a transaction that has not been validated.
const FIELDS_MAX: usize = 2_048;
const DEPTH_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation<'a> {
    pub keys: Keys<'a>,
    pub is_write: bool,
    /// Its part of the request.
    pub bytes: usize,
}

impl Operation<'_> {
    /// Orders lists before single reads, and those before writes.
    fn response_rank(&self) -> (bool, bool) {
        (!self.is_write, !self.keys.is_key)
    }
}

/// Returns the operation of a request that probably has the largest response, and passes each
/// other one to `other`.
#[inline(never)]
pub fn operations<'a>(
    method: Method,
    message: &'a [u8],
    other: &mut dyn FnMut(Operation<'a>),
) -> Option<Operation<'a>> {
    match method {
        Method::Range | Method::RangeStream => {
            Some(range(message, false)).filter(|read| !is_probe(read.keys, message))
        }
        Method::DeleteRange => Some(range(message, true)),
        Method::Put | Method::Lock | Method::Unlock | Method::Campaign => {
            Some(single(message, true))
        }
        Method::Leader | Method::Observe => Some(single(message, false)),
        Method::Proclaim | Method::Resign => Some(single(field(message, 1), true)),
        Method::Txn => {
            let mut main: Option<Operation> = None;
            transaction(message, 0, &mut |next| match &mut main {
                None => main = Some(next),
                Some(main) if next.response_rank() > main.response_rank() => {
                    other(std::mem::replace(main, next));
                }
                Some(_) => other(next),
            });
            main
        }
        _ => None,
    }
}

/// Our commands and proxies test a member by counting one of these keys. Other reads of them count.
/// `status` also lists all hosts.
fn is_probe(keys: Keys<'_>, message: &[u8]) -> bool {
    const COUNT_ONLY: u64 = 9;
    if !keys.is_key {
        return keys.name == hosts::PREFIX.as_bytes();
    }
    matches!(keys.name, b"health" | b"\0") && repeated(message, COUNT_ONLY).next().is_some()
}

/// The user in an `AuthenticateRequest`.
#[must_use]
pub fn login_name(message: &[u8]) -> &str {
    str::from_utf8(field(message, 1)).unwrap_or_default()
}

/// The key of the first event in the `events` field of a `WatchResponse`.
#[inline(never)]
#[must_use]
pub fn first_event(events: &[u8]) -> Keys<'_> {
    let key = field(field(field(events, 11), 2), 1);
    Keys::new(Api::V3, key, !key.is_empty())
}

fn single(message: &[u8], is_write: bool) -> Operation<'_> {
    let key = field(message, 1);
    Operation {
        keys: Keys::new(Api::V3, key, !key.is_empty()),
        is_write,
        bytes: message.len(),
    }
}

fn range(message: &[u8], is_write: bool) -> Operation<'_> {
    Operation {
        keys: Keys::range(field(message, 1), field(message, 2)),
        is_write,
        bytes: message.len(),
    }
}

/// The outcome is not known yet, so this visits the first branch that writes, or else the first that
/// reads, or else the comparisons.
fn transaction<'a>(message: &'a [u8], depth: usize, visit: &mut dyn FnMut(Operation<'a>)) {
    // Field numbers of `TxnRequest` and `RequestOp`.
    const COMPARE: u64 = 1;
    const BRANCHES: [u64; 2] = [2, 3];
    const RANGE: u64 = 1;
    const PUT: u64 = 2;
    const DELETE_RANGE: u64 = 3;
    const TXN: u64 = 4;

    let requests = |branch| repeated(message, branch).filter_map(|op| fields(op).next());
    let writes = |branch: &u64| requests(*branch).any(|(kind, _)| kind != RANGE);
    let reads = |branch: &u64| requests(*branch).next().is_some();
    let branch = BRANCHES.into_iter().find(writes);
    let Some(branch) = branch.or_else(|| BRANCHES.into_iter().find(reads)) else {
        for compare in repeated(message, COMPARE) {
            let keys = Keys::range(field(compare, 3), field(compare, 64));
            visit(Operation {
                keys,
                is_write: false,
                bytes: compare.len(),
            });
        }
        return;
    };
    for (kind, request) in requests(branch) {
        match kind {
            RANGE => visit(range(request, false)),
            PUT => visit(single(request, true)),
            DELETE_RANGE => visit(range(request, true)),
            TXN if depth < DEPTH_MAX => transaction(request, depth + 1, visit),
            _ => {}
        }
    }
}

fn field(message: &[u8], number: u64) -> &[u8] {
    repeated(message, number).next().unwrap_or_default()
}

fn repeated(message: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    fields(message).filter_map(move |(found, bytes)| (found == number).then_some(bytes))
}

/// The number and content of each field; integers have none. These messages have no other types.
fn fields(mut message: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    let next = move || {
        // A decoding error would allocate.
        if message.is_empty() {
            return None;
        }
        let tag = decode_varint(&mut message).ok()?;
        let value = decode_varint(&mut message).ok()?;
        let length = match tag & 7 {
            0 => 0,
            2 => usize::try_from(value).ok()?,
            _ => return None,
        };
        Some((tag >> 3, message.split_off(..length)?))
    };
    std::iter::from_fn(next).take(FIELDS_MAX)
}
