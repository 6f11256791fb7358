//! The reads that are expensive for etcd, and the limits that keep our own requests cheap. Pure.
//!
//! Quorate streams all of these in bounded slices. etcd does not, and a member that runs out of
//! memory is killed; a client that then fails over repeats the request at the next one.
//!
//! - **An old watch** starts at a past revision. etcd decodes the revisions of *all* keys from
//!   there to the present, under a lock that writes need. It keeps the matching ones in memory,
//!   sends 1,000 revisions, and starts over. A watch has no end revision. [`BACKLOG_MAX`] is the
//!   limit. Source: `server/storage/mvcc/watchable_store.go`, `syncWatchers` and `rangeEvents`.
//! - **Fragments** take quadratic time, because etcd measures the whole fragment again after each
//!   event. They are never requested. Source: `server/etcdserver/api/v3rpc/watch.go`,
//!   `sendFragments`.
//! - **`prev_kv`** adds one read for each event, and the values to a single response. The deletion
//!   of a prefix then loads all its values. Source: the same file, `sendLoop`.
//! - **A page** is built in memory and then encoded, and only its number of keys can be limited.
//!   Before etcd 3.7, `keys_only` loads the values too. To fill in `count`, each page walks the
//!   index to the end of the range, so small pages take quadratic time. [`etcd_page_keys`] balances
//!   the two, and [`PageSize::BOUNDED`] shortens the walk with a nearer end of the range. Source:
//!   `server/storage/mvcc/kvstore_txn.go`, `rangeKeys`.
//! - **A range that sorts, or filters by revision,** is read completely, whatever its limit. Only
//!   the queue of a lock is read that way. Source: `server/etcdserver/txn/range.go`, `rangeLimit`.
//! - **A hash** reads every revision in the database. Only a user requests one. Source:
//!   `server/storage/mvcc/hash.go`, `unsafeHashByRev`.
//! - **A snapshot** needs little memory and blocks no write, but etcd cannot reuse freed pages
//!   until the download ends, so its file can reach the quota. Only a user requests one, or the
//!   trial, which cancels it in time. Source: `server/storage/backend/backend.go`, `Snapshot`.
//!
//! Every watch and page size that Quorate chooses is built here. A request that a user has spelled
//! out passes unchanged; the repository test `costs` lists the files that forward one.

use bytes::Bytes;
use proto::error::Code;
use proto::etcdserverpb::{RangeRequest, StatusResponse, WatchCreateRequest};
use transport::grpc::status::Status;

/// The program that serves a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    Quorate,
    /// Also a proxy, and any other server that has not identified itself as Quorate.
    Etcd,
}

/// The size of a member's database without its free pages. etcd updates it every 100 ms.
pub fn bytes_in_use(status: &StatusResponse) -> u64 {
    match status.db_size_in_use {
        0 => status.db_size.unsigned_abs(),
        bytes => bytes.unsigned_abs(),
    }
}

/// The largest backlog that a watch of etcd may have.
pub const BACKLOG_MAX: Backlog = Backlog {
    revisions: 2_000,
    bytes: 4 << 20,
};

/// The changes of all keys between the position of a watch and the present.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backlog {
    pub revisions: i64,
    pub bytes: u64,
}

impl Backlog {
    /// No backlog: the watch starts at the present.
    pub const NONE: Backlog = Backlog {
        revisions: 0,
        bytes: 0,
    };
    /// A backlog that was not measured, or whose member has refused its status.
    pub const UNKNOWN: Backlog = Backlog {
        revisions: i64::MAX,
        bytes: u64::MAX,
    };

    /// An upper bound for a watch from `start_revision`: the whole database may be that recent.
    pub fn at_most(start_revision: i64, status: &StatusResponse) -> Backlog {
        match (status.header, bytes_in_use(status)) {
            (Some(header), bytes @ 1..) => Backlog {
                revisions: (header.revision.saturating_sub(start_revision.max(1)) + 1).max(0),
                bytes,
            },
            _ => Backlog::UNKNOWN,
        }
    }

    pub fn is_small(self) -> bool {
        self.revisions == 0
            || self.revisions <= BACKLOG_MAX.revisions && self.bytes <= BACKLOG_MAX.bytes
    }
}

/// The grounds for sending an old watch to etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allowance {
    /// The watch is sent only if this backlog is small.
    Backlog(Backlog),
    /// The user has been shown the cost, and insists.
    RequestedByUser,
}

/// An old watch was not sent. The console's `api.js` recognizes this text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the backlog is too large for a watch of etcd")]
pub struct TooExpensive;

impl From<TooExpensive> for Status {
    fn from(why: TooExpensive) -> Status {
        Status::new(Code::FailedPrecondition, why.to_string())
    }
}

/// A watch of the changes after its creation, which is cheap for any server.
pub fn watch_from_now(key: Bytes, range_end: Bytes) -> WatchCreateRequest {
    WatchCreateRequest {
        key,
        range_end,
        ..WatchCreateRequest::default()
    }
}

/// A watch that continues a read which has just returned. Its backlog is one round trip.
pub fn watch_after_read(key: Bytes, range_end: Bytes, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        start_revision,
        ..watch_from_now(key, range_end)
    }
}

/// A watch of a revision that is known to be compacted. etcd cancels it without reading history.
pub fn watch_of_compacted(key: Bytes, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        start_revision,
        ..watch_from_now(key, Bytes::new())
    }
}

/// Narrows `range` to the keys that were written at or after `revision`. Quorate finds them in its
/// index; etcd would load the whole range, so it gets no request.
pub fn written_since(server: Server, revision: i64, range: RangeRequest) -> Option<RangeRequest> {
    (server == Server::Quorate).then_some(RangeRequest {
        min_mod_revision: revision,
        ..range
    })
}

/// Like [`written_since`], for the keys that were last written at or before `revision`.
pub fn written_until(server: Server, revision: i64, range: RangeRequest) -> Option<RangeRequest> {
    (server == Server::Quorate).then_some(RangeRequest {
        max_mod_revision: revision,
        ..range
    })
}

/// A watch whose request depends on the server. [`crate::Channel::watch`] opens it.
#[derive(Clone, Debug)]
pub struct WatchPlan {
    /// The request for Quorate.
    request: WatchCreateRequest,
    allowance: Allowance,
    /// Whether etcd can afford `prev_kv`.
    keeps_previous: bool,
    pub(crate) is_merged: bool,
}

impl WatchPlan {
    /// The changes after its creation. Quorate sends a large revision in fragments.
    pub fn from_now(key: Bytes, range_end: Bytes) -> WatchPlan {
        WatchPlan::since(0, key, range_end, Allowance::Backlog(Backlog::NONE))
    }

    /// The changes from `start_revision` on. Quorate sends a large revision in fragments.
    pub fn since(
        start_revision: i64,
        key: Bytes,
        range_end: Bytes,
        allowance: Allowance,
    ) -> WatchPlan {
        WatchPlan {
            request: WatchCreateRequest {
                start_revision,
                fragment: true,
                ..watch_from_now(key, range_end)
            },
            allowance,
            keeps_previous: false,
            is_merged: false,
        }
    }

    /// Adds the previous values, for a watch that is closed once it has delivered its backlog.
    /// The allowance covers them, because they are in the database too.
    #[must_use]
    pub fn with_previous_values(mut self) -> WatchPlan {
        self.request.prev_kv = true;
        self.keeps_previous = true;
        self
    }

    /// Lets Quorate delay the events of the whole stream by up to 250 ms, to send them together.
    #[must_use]
    pub fn merged(self, is_merged: bool) -> WatchPlan {
        WatchPlan { is_merged, ..self }
    }

    /// A watch that the console's page has built. It may stay open for a later deletion of any
    /// size, so etcd sends previous values only for a single key.
    pub fn of_console(request: WatchCreateRequest, allowance: Allowance) -> WatchPlan {
        WatchPlan {
            keeps_previous: request.range_end.is_empty(),
            is_merged: false,
            request,
            allowance,
        }
    }

    /// # Errors
    /// The server is etcd, and the backlog is not known to be small.
    pub fn request(&self, server: Server) -> Result<WatchCreateRequest, TooExpensive> {
        let mut request = self.request.clone();
        if server == Server::Quorate {
            return Ok(request);
        }
        if matches!(self.allowance, Allowance::Backlog(backlog) if !backlog.is_small()) {
            return Err(TooExpensive);
        }

        request.fragment = false;
        request.prev_kv &= self.keeps_previous;
        Ok(request)
    }
}

/// Limits on the size of a page. For etcd, [`etcd_page_keys`] lowers them.
#[derive(Clone, Copy, Debug)]
pub struct PageSize {
    pub(crate) keys_first: i64,
    pub(crate) keys_max: i64,
    /// Maximum factor by which the number of keys grows from one page to the next.
    pub(crate) growth: i64,
    /// Target size. Large values lower the number of keys.
    pub(crate) bytes: usize,
    /// No order of values makes a page of etcd exceed [`ETCD_PAGE_BYTES_MAX`].
    pub(crate) is_bounded: bool,
}

impl PageSize {
    /// For copying or comparing many keys.
    pub const BULK: PageSize = PageSize {
        keys_first: 16,
        keys_max: 2_000,
        growth: 4,
        bytes: 4 << 20,
        is_bounded: false,
    };

    /// For values of any size. A large etcd gets more round trips than with [`PageSize::BULK`].
    pub const BOUNDED: PageSize = PageSize {
        is_bounded: true,
        ..PageSize::BULK
    };

    /// For service records. DNS queries wait while a page is added to the directory.
    pub const SERVICES: PageSize = PageSize {
        keys_first: 500,
        keys_max: 500,
        growth: 32,
        ..PageSize::BULK
    };

    /// For a scan that reports its progress, in pages of about `bytes`.
    pub const fn interactive(bytes: usize) -> PageSize {
        PageSize {
            keys_first: 8,
            keys_max: 1_000,
            growth: 1_000,
            bytes,
            is_bounded: false,
        }
    }
}

/// A page of this many keys is always allowed: 24 MiB at etcd's default limit for a request.
pub(crate) const ETCD_PAGE_KEYS_MIN: i64 = 16;
/// That size. If the unread part of the database is smaller, no page can exceed it either.
pub(crate) const ETCD_PAGE_BYTES_MAX: u64 = 24 << 20;
/// After a bounded page whose `count` exceeds this, the next one gets a nearer end of the range.
pub(crate) const ETCD_WALK_KEYS: i64 = 1_024;
/// The limit for a page whose keys may be far larger than the average.
const ETCD_PAGE_KEYS: i64 = 128;
/// A page may also have this fraction of the remaining keys. All pages together then walk the index
/// of the range about this often, however long the range is.
const ETCD_INDEX_WALKS: i64 = 256;
const ETCD_PAGE_BYTES: u64 = 4 << 20;

/// The largest page to request from etcd, which reveals the size of a value only by loading it.
///
/// `unread_bytes` is the size of the database, if known, minus the pages so far. All of it may be
/// in the remaining keys.
pub fn etcd_page_keys(remaining_keys: i64, unread_bytes: Option<u64>) -> i64 {
    let by_count = ETCD_PAGE_KEYS.max(remaining_keys / ETCD_INDEX_WALKS);
    match unread_bytes {
        None => by_count,
        Some(..=ETCD_PAGE_BYTES) => i64::MAX,
        Some(bytes) => {
            let by_average = ETCD_PAGE_BYTES.saturating_mul(remaining_keys.max(0) as u64) / bytes;
            (by_average as i64).clamp(ETCD_PAGE_KEYS_MIN, by_count)
        }
    }
}

#[cfg(test)]
mod tests {
    use proto::etcdserverpb::ResponseHeader;

    use super::*;

    fn status(revision: i64, db_size_in_use: i64) -> StatusResponse {
        StatusResponse {
            header: Some(ResponseHeader {
                revision,
                ..ResponseHeader::default()
            }),
            db_size_in_use,
            ..StatusResponse::default()
        }
    }

    #[test]
    fn a_backlog_is_small_only_if_both_its_revisions_and_the_database_are() {
        let is_small = |start, status| Backlog::at_most(start, &status).is_small();
        assert!(is_small(1_001, status(3_000, 4 << 20)));
        assert!(!is_small(1_000, status(3_000, 4 << 20)));
        assert!(!is_small(3_000, status(3_000, 5 << 20)));
        assert!(is_small(3_001, status(3_000, 5 << 20)));
        assert!(!is_small(2, status(3, 0)));
        assert!(!is_small(2, StatusResponse::default()));
    }

    #[test]
    fn etcd_gets_no_fragments_and_a_large_backlog_only_from_the_user() {
        let plan = |allowance| WatchPlan::since(2, "a".into(), "b".into(), allowance);
        let unknown = plan(Allowance::Backlog(Backlog::UNKNOWN));
        assert!(unknown.request(Server::Quorate).unwrap().fragment);
        assert_eq!(unknown.request(Server::Etcd), Err(TooExpensive));

        let insisted = plan(Allowance::RequestedByUser).with_previous_values();
        let request = insisted.request(Server::Etcd).unwrap();
        assert!(!request.fragment && request.prev_kv);
    }

    #[test]
    fn the_console_gets_previous_values_from_etcd_only_for_a_single_key() {
        let has_previous = |range_end: &'static str, server| {
            let mut request = watch_from_now("a".into(), range_end.into());
            request.prev_kv = true;
            let plan = WatchPlan::of_console(request, Allowance::Backlog(Backlog::NONE));
            plan.request(server).unwrap().prev_kv
        };
        assert!(has_previous("", Server::Etcd) && has_previous("b", Server::Quorate));
        assert!(!has_previous("b", Server::Etcd));
    }

    #[test]
    fn pages_of_etcd_shrink_while_the_remaining_keys_may_be_large() {
        assert_eq!(etcd_page_keys(100_000, Some(4 << 20)), i64::MAX);
        assert_eq!(etcd_page_keys(1_000_000, None), 3_906);
        assert_eq!(etcd_page_keys(10_000, Some(150 << 20)), 128);
        assert_eq!(etcd_page_keys(1_500, Some(150 << 20)), 40);
        assert_eq!(etcd_page_keys(300, Some(150 << 20)), 16);
    }
}
