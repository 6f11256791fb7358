//! Keeps the answers to serializable reads for a moment, each for the token that asked.
//!
//! A write through the proxy removes what it touches before its client gets the answer. A read that
//! was on its way meanwhile is not kept. Other writes show after [`AGE_MAX`].

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::HeaderValue;
use prost::Message as _;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};
use proto::methods::Method;
use transport::metrics::Counter;

/// Bounds the time in which a write elsewhere, an expired lease or a lost permission goes unseen.
const AGE_MAX: Duration = Duration::from_secs(1);
/// With this many entries or bytes, answers are not kept until others have expired.
const ENTRIES_MAX: usize = 2048;
const BYTES_MAX: usize = 32 << 20;

/// The token and the encoded request.
type Key = (Option<Vec<u8>>, Vec<u8>);

pub(crate) struct Cache {
    entries: RefCell<BTreeMap<Key, Entry>>,
    bytes: Cell<usize>,
    /// When expired entries were last removed.
    swept: Cell<Instant>,
    /// Number of finished writes.
    writes: Cell<u64>,
    /// Lowest revision that a read may have: that of the last write, and with `is_ordered` that of
    /// the last read. 0 before the first.
    floor: Cell<i64>,
    is_ordered: bool,
    pub hits: Counter,
    pub misses: Counter,
}

struct Entry {
    span: Span,
    answer: Bytes,
    revision: i64,
    asked: Instant,
    bytes: usize,
}

/// A read that the cache could not answer.
#[derive(Debug)]
pub(crate) struct Miss {
    /// Lowest revision that the answer may have.
    pub floor: i64,
    key: Key,
    writes: u64,
    asked: Instant,
}

/// A key and a range end, as in requests.
pub(crate) struct Span(Bytes, Bytes);

impl Span {
    fn overlaps(&self, other: &Span) -> bool {
        !self.ends_before(&other.0) && !other.ends_before(&self.0)
    }

    fn ends_before(&self, key: &Bytes) -> bool {
        match &self.1[..] {
            b"" => self.0 < key,
            b"\0" => false,
            end => end <= &key[..],
        }
    }
}

/// The answers that a call may make wrong.
pub(crate) enum Change {
    Keys(Vec<Span>),
    All,
}

impl Change {
    /// `None`: the call changes no answer.
    pub(crate) fn of(method: Method, request: &Bytes) -> Option<Change> {
        let request = request.clone();
        let request = match method {
            Method::Put => PutRequest::decode(request).map(Request::RequestPut),
            Method::DeleteRange => {
                DeleteRangeRequest::decode(request).map(Request::RequestDeleteRange)
            }
            Method::Txn => TxnRequest::decode(request).map(Request::RequestTxn),
            Method::Compact
            | Method::LeaseRevoke
            | Method::Lock
            | Method::Unlock
            | Method::Campaign
            | Method::Proclaim
            | Method::Resign
            | Method::AuthEnable
            | Method::AuthDisable
            | Method::UserDelete
            | Method::UserChangePassword
            | Method::UserRevokeRole
            | Method::RoleDelete
            | Method::RoleGrantPermission
            | Method::RoleRevokePermission => return Some(Change::All),
            _ => return None,
        };
        // A member may understand more than this decoder does.
        let Ok(request) = request else {
            return Some(Change::All);
        };
        let (mut spans, mut open) = (Vec::new(), vec![request]);
        while let Some(request) = open.pop() {
            match request {
                Request::RequestRange(_) => {}
                Request::RequestPut(put) => spans.push(Span(put.key, Bytes::new())),
                Request::RequestDeleteRange(delete) => {
                    spans.push(Span(delete.key, delete.range_end))
                }
                Request::RequestTxn(txn) => {
                    let ops = txn.success.into_iter().chain(txn.failure);
                    open.extend(ops.filter_map(|op| op.request));
                }
            }
        }
        match spans.len() {
            0 => None,
            1..=16 => Some(Change::Keys(spans)),
            // Comparing each with each entry would take too long.
            _ => Some(Change::All),
        }
    }
}

impl Cache {
    pub(crate) fn new(is_ordered: bool) -> Cache {
        Cache {
            entries: RefCell::default(),
            bytes: Cell::new(0),
            swept: Cell::new(Instant::now()),
            writes: Cell::new(0),
            floor: Cell::new(0),
            is_ordered,
            hits: Counter::default(),
            misses: Counter::default(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.borrow().len()
    }

    pub(crate) fn get(
        &self,
        token: Option<&HeaderValue>,
        request: &[u8],
        now: Instant,
    ) -> Result<Bytes, Miss> {
        if now >= self.swept.get() + AGE_MAX {
            self.swept.set(now);
            self.retain(|entry| now < entry.asked + AGE_MAX);
        }
        let key = (
            token.map(|token| token.as_bytes().to_vec()),
            request.to_vec(),
        );
        let floor = self.floor.get();
        if let Some(entry) = self.entries.borrow().get(&key)
            && now < entry.asked + AGE_MAX
            && (!self.is_ordered || entry.revision >= floor)
        {
            self.hits.inc();
            return Ok(entry.answer.clone());
        }
        self.misses.inc();
        Err(Miss {
            // Clients may have seen any revision before this process began.
            floor: if self.is_ordered && floor == 0 {
                i64::MAX
            } else {
                floor
            },
            key,
            writes: self.writes.get(),
            asked: now,
        })
    }

    pub(crate) fn insert(&self, miss: Miss, request: &RangeRequest, answer: &[u8], revision: i64) {
        self.saw(revision);
        let (token, encoded) = &miss.key;
        let bytes = token.as_ref().map_or(0, Vec::len) + 2 * encoded.len() + answer.len();
        let mut entries = self.entries.borrow_mut();
        if let Some(old) = entries.remove(&miss.key) {
            self.bytes.set(self.bytes.get() - old.bytes);
        }
        let is_full = entries.len() >= ENTRIES_MAX || self.bytes.get() + bytes > BYTES_MAX;
        if is_full || miss.writes != self.writes.get() {
            return;
        }
        // Copies, because the originals are parts of larger buffers.
        let copy = Bytes::copy_from_slice;
        let entry = Entry {
            span: Span(copy(&request.key), copy(&request.range_end)),
            answer: copy(answer),
            revision,
            asked: miss.asked,
            bytes,
        };
        self.bytes.set(self.bytes.get() + bytes);
        entries.insert(miss.key, entry);
    }

    /// Notes the revision of a read.
    pub(crate) fn saw(&self, revision: i64) {
        if self.is_ordered {
            self.floor.set(self.floor.get().max(revision));
        }
    }

    /// Notes the end of a write. `revision` is 0 if it has failed; it may have had its effect anyway.
    pub(crate) fn changed(&self, change: &Change, revision: i64) {
        self.writes.set(self.writes.get() + 1);
        self.floor.set(self.floor.get().max(revision));
        self.retain(|entry| match change {
            Change::Keys(spans) => !spans.iter().any(|span| span.overlaps(&entry.span)),
            Change::All => false,
        });
    }

    fn retain(&self, keeps: impl Fn(&Entry) -> bool) {
        let mut entries = self.entries.borrow_mut();
        entries.retain(|_, entry| keeps(entry));
        self.bytes
            .set(entries.values().map(|entry| entry.bytes).sum());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn miss(cache: &Cache, request: &[u8], now: Instant) -> Miss {
        cache.get(None, request, now).expect_err("a miss")
    }

    fn range(key: &'static str, end: &'static str) -> RangeRequest {
        RangeRequest {
            key: key.into(),
            range_end: end.into(),
            ..Default::default()
        }
    }

    fn put(key: &'static str) -> Change {
        Change::Keys(vec![Span(key.into(), Bytes::new())])
    }

    #[test]
    fn a_write_removes_exactly_the_ranges_that_hold_its_key() {
        for (key, end, stays) in [
            ("b", "", false),
            ("a", "", true),
            ("c", "", true),
            ("a", "b", true),
            ("a", "c", false),
            ("b", "c", false),
            ("a", "\0", false),
            ("c", "\0", true),
        ] {
            let (cache, now) = (Cache::new(false), Instant::now());
            cache.insert(miss(&cache, b"q", now), &range(key, end), b"answer", 1);
            cache.changed(&put("b"), 2);
            assert_eq!(cache.get(None, b"q", now).is_ok(), stays, "{key} {end:?}");
        }
    }

    #[test]
    fn a_read_that_a_write_overtakes_is_not_kept_and_the_next_must_be_as_new() {
        let (cache, now) = (Cache::new(false), Instant::now());
        let read = miss(&cache, b"q", now);
        cache.changed(&put("a"), 7);
        cache.insert(read, &range("a", ""), b"old", 6);
        assert_eq!(miss(&cache, b"q", now).floor, 7);
    }

    #[test]
    fn an_answer_serves_one_token_for_a_second() {
        let (cache, now) = (Cache::new(false), Instant::now());
        let [one, other] = ["one", "other"].map(HeaderValue::from_static);
        let read = cache.get(Some(&one), b"q", now).expect_err("a miss");
        cache.insert(read, &range("a", ""), b"answer", 1);
        assert!(cache.get(Some(&one), b"q", now + AGE_MAX / 2).is_ok());
        assert!(cache.get(Some(&other), b"q", now).is_err());
        assert!(cache.get(None, b"q", now).is_err());
        assert!(cache.get(Some(&one), b"q", now + AGE_MAX).is_err());
    }

    #[test]
    fn ordered_reads_never_go_back() {
        let (cache, now) = (Cache::new(true), Instant::now());
        let first = miss(&cache, b"q", now);
        assert_eq!(first.floor, i64::MAX);
        cache.insert(first, &range("a", ""), b"answer", 5);
        assert!(cache.get(None, b"q", now).is_ok());
        cache.saw(6);
        assert_eq!(miss(&cache, b"q", now).floor, 6);
    }

    #[test]
    fn entries_and_bytes_are_bounded() {
        for (size, expected) in [(1, ENTRIES_MAX), (BYTES_MAX / 3, 2)] {
            let (cache, now, answer) = (Cache::new(false), Instant::now(), vec![0; size]);
            for number in 0..=ENTRIES_MAX {
                let read = miss(&cache, &number.to_be_bytes(), now);
                cache.insert(read, &range("a", ""), &answer, 1);
            }
            assert_eq!(cache.len(), expected);
            miss(&cache, b"later", now + 2 * AGE_MAX);
            assert_eq!((cache.len(), cache.bytes.get()), (0, 0));
        }
    }
}
