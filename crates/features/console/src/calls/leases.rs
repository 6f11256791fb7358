//! Lists the leases with their keys, and the locks and elections that are made of them.
//!
//! The API has one call for each lease. A listing makes a few at a time, and ends at a limit of
//! time or size; the response then says that it is incomplete.

use std::collections::BTreeSet;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use client::concurrency::end_of_prefix;
use client::pages::{PageSize, Pages};
use client::{Client, Error};
use futures_util::{StreamExt as _, stream};
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use serde::Serialize;
use tokio::time::{Instant, timeout_at};
use transport::grpc::status::Status;

use super::{Request, invalid, to_json};

const CONCURRENT_LEASES: usize = 32;
/// Lower, because these calls read values.
const CONCURRENT_LOCKS: usize = 4;
const LEASES_TIME_MAX: Duration = Duration::from_secs(6);
const LOCKS_TIME_MAX: Duration = Duration::from_secs(2);
const LEASES_MAX: usize = 20_000;
/// For each lease of a list. A single lease is limited only by bytes.
const LISTED_KEYS_MAX: usize = 1_000;
/// The order of a longer queue is not read.
const QUEUE_MAX: usize = 1_000;
const VALUE_BYTES_MAX: usize = 60;
/// The limit for each of the three parts of a response: leases, keys and locks.
const PART_BYTES_MAX: usize = 4 << 20;
/// The size of a lease or a lock in a response, without its strings of bytes.
const ROW_BYTES: usize = 100;
/// The same for a key.
const KEY_BYTES: usize = 24;
/// The same for a client of a lock.
const CLIENT_BYTES: usize = 40;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Listing {
    total: usize,
    leases: Vec<Lease>,
    locks: Vec<Lock>,
    has_all_leases: bool,
    has_all_locks: bool,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Lease {
    id: String,
    ttl: i64,
    granted: i64,
    /// `None` if the keys could not be read.
    key_count: Option<usize>,
    /// The first keys, in order. `None` if the user may not read them.
    keys: Option<Vec<String>>,
}

#[derive(Serialize)]
struct Lock {
    prefix: String,
    /// The holder, then the waiters. `None` if they may not be read, or are too many.
    queue: Option<Vec<LockClient>>,
}

#[derive(Serialize)]
struct LockClient {
    lease: String,
    value: String,
}

/// A lease, and the prefixes of the locks that it holds or waits for.
struct Found {
    lease: Lease,
    prefixes: Vec<Vec<u8>>,
    has_all_prefixes: bool,
}

/// The limits for the keys of one lease.
#[derive(Clone, Copy)]
struct Share {
    keys: usize,
    bytes: usize,
}

/// Answers for all leases, or for the one that the query names as `id=HEX`.
pub(super) async fn answer(client: &impl Client, request: &Request<'_>) -> Result<String, Status> {
    let part_bytes = (request.bytes_max / 3).min(PART_BYTES_MAX);
    let deadline = Instant::now() + LEASES_TIME_MAX;
    let timed_out = || Status::from(&error::TIMEOUT);

    let only = parse_query(request.query.unwrap_or_default())?;
    let mut ids = match only {
        Some(id) => vec![id],
        None => {
            let list = timeout_at(deadline, client.call(&pb::LeaseLeasesRequest {})).await;
            let list = list.map_err(|_| timed_out())??;
            Vec::from_iter(list.leases.into_iter().map(|lease| lease.id))
        }
    };
    let total = ids.len();
    ids.sort_unstable();
    ids.truncate(LEASES_MAX.min(part_bytes / ROW_BYTES));
    let share = Share {
        keys: only.map_or(LISTED_KEYS_MAX, |_| usize::MAX),
        bytes: part_bytes / ids.len().max(1),
    };

    let mut leases = Vec::new();
    let mut prefixes = BTreeSet::new();
    let mut has_all_prefixes = true;
    let mut ended = 0;
    let reads = stream::iter(ids).map(|id| read_lease(client, id, share));
    let mut reads = reads.buffered(CONCURRENT_LEASES);
    while let Some(found) = next_until(deadline, &mut reads).await {
        let Some(found) = found? else {
            ended += 1;
            continue;
        };
        leases.push(found.lease);
        prefixes.extend(found.prefixes);
        has_all_prefixes &= found.has_all_prefixes;
    }
    drop(reads);

    let total = total - ended;
    let has_all_leases = leases.len() == total;
    if leases.is_empty() && !has_all_leases {
        return Err(timed_out());
    }

    let (locks, has_all_queues) = read_locks(client, prefixes, part_bytes).await?;
    Ok(to_json(&Listing {
        total,
        leases,
        locks,
        has_all_leases,
        has_all_locks: has_all_leases && has_all_prefixes && has_all_queues,
    }))
}

/// Returns `None` at the deadline, even if an item is ready.
async fn next_until<S>(deadline: Instant, items: &mut S) -> Option<S::Item>
where
    S: futures_util::Stream + Unpin,
{
    if Instant::now() >= deadline {
        return None;
    }
    timeout_at(deadline, items.next()).await.ok()?
}

fn parse_query(query: &str) -> Result<Option<i64>, Status> {
    if query.is_empty() {
        return Ok(None);
    }
    let id = query.strip_prefix("id=");
    let id = id.and_then(|id| i64::from_str_radix(id, 16).ok());
    id.map(Some)
        .ok_or_else(|| invalid("invalid parameter: expected id= and a hexadecimal lease ID"))
}

/// Go's `%x`, with which clients name the keys of locks.
fn hex(id: i64) -> String {
    let sign = if id < 0 { "-" } else { "" };
    format!("{sign}{:x}", id.unsigned_abs())
}

fn is_denied(why: &Error) -> bool {
    why.is(&error::PERMISSION_DENIED)
}

/// Whether a response exceeds a limit on messages or on memory.
fn is_too_large(why: &Error) -> bool {
    matches!(why, Error::Status(status) if status.code == Code::ResourceExhausted)
}

/// Returns `None` if the lease has ended.
async fn read_lease(client: &impl Client, id: i64, share: Share) -> Result<Option<Found>, Error> {
    let read = async |keys| client.call(&pb::LeaseTimeToLiveRequest { id, keys }).await;
    let (mut response, refusal) = match read(true).await {
        Err(why) if is_denied(&why) || is_too_large(&why) => (read(false).await?, Some(why)),
        response => (response?, None),
    };
    if response.ttl < 0 && response.granted_ttl == 0 {
        return Ok(None);
    }

    // etcd returns the keys in a random order.
    response.keys.sort_unstable();
    let keys = response.keys.iter().map(|key| &key[..]);
    let listed = within(share.bytes, keys.clone()).take(share.keys);
    let listed = listed.map(|key| BASE64.encode(key)).collect();

    // Each client of a lock has the key `NAME/LEASE`.
    let id = hex(id);
    let prefixes = keys.filter_map(|key| key.strip_suffix(id.as_bytes()));
    let prefixes = prefixes.filter(|prefix| prefix.ends_with(b"/"));
    let kept = Vec::from_iter(within(share.bytes, prefixes.clone()).map(<[u8]>::to_vec));

    Ok(Some(Found {
        has_all_prefixes: refusal.is_none() && kept.len() == prefixes.count(),
        prefixes: kept,
        lease: Lease {
            id,
            ttl: response.ttl.max(0),
            granted: response.granted_ttl,
            key_count: refusal.is_none().then_some(response.keys.len()),
            keys: (!refusal.as_ref().is_some_and(is_denied)).then_some(listed),
        },
    }))
}

/// The first keys, as far as their base64 fits into `bytes`.
fn within<'a>(
    bytes: usize,
    keys: impl Iterator<Item = &'a [u8]>,
) -> impl Iterator<Item = &'a [u8]> {
    keys.scan(bytes, |left, key| {
        *left = left.checked_sub(KEY_BYTES + key.len().div_ceil(3) * 4)?;
        Some(key)
    })
}

/// Also returns whether all prefixes were read.
async fn read_locks(
    client: &impl Client,
    prefixes: BTreeSet<Vec<u8>>,
    bytes_max: usize,
) -> Result<(Vec<Lock>, bool), Error> {
    let deadline = Instant::now() + LOCKS_TIME_MAX;
    let mut unread = prefixes.len();
    let mut bytes = 0;
    let mut locks = Vec::new();

    let reads = stream::iter(prefixes).map(|prefix| read_lock(client, prefix));
    let mut reads = reads.buffered(CONCURRENT_LOCKS);
    while let Some(lock) = next_until(deadline, &mut reads).await {
        let lock = lock?;
        let clients = lock.queue.iter().flatten();
        let queue_bytes: usize = clients.map(|one| CLIENT_BYTES + one.value.len()).sum();
        bytes += ROW_BYTES + lock.prefix.len() + queue_bytes;
        if bytes > bytes_max {
            break;
        }

        unread -= 1;
        if !lock.queue.as_ref().is_some_and(Vec::is_empty) {
            locks.push(lock);
        }
    }
    Ok((locks, unread == 0))
}

async fn read_lock(client: &impl Client, prefix: Vec<u8>) -> Result<Lock, Error> {
    let queue = match read_queue(client, &prefix).await {
        Err(why) if is_denied(&why) || is_too_large(&why) => None,
        queue => queue?,
    };
    let prefix = BASE64.encode(prefix);
    Ok(Lock { prefix, queue })
}

/// The oldest key with the prefix holds the lock. The keys are sorted here, because etcd would load
/// a range of any size to sort it.
async fn read_queue(client: &impl Client, prefix: &[u8]) -> Result<Option<Vec<LockClient>>, Error> {
    let range = pb::RangeRequest {
        key: prefix.to_vec().into(),
        range_end: end_of_prefix(prefix).into(),
        ..Default::default()
    };
    let mut pages = Pages::new(range, PageSize::BOUNDED);
    let mut queue = Vec::new();
    while pages.has_more {
        let page = pages.next(client).await?;
        pages.pin(&page);
        if queue.len() + page.count as usize > QUEUE_MAX {
            return Ok(None);
        }
        queue.extend(page.kvs.iter().map(|pair| {
            let lease = hex(pair.lease);
            let value = BASE64.encode(&pair.value[..pair.value.len().min(VALUE_BYTES_MAX)]);
            (pair.create_revision, LockClient { lease, value })
        }));
    }

    queue.sort_by_key(|(created, _)| *created);
    Ok(Some(queue.into_iter().map(|(_, one)| one).collect()))
}

#[cfg(test)]
mod tests {
    use contain::Boundary;
    use prost::Message as _;
    use proto::methods::Method;
    use serde_json::{Value, json};
    use services::{Limits, Prefixes};

    use super::*;

    const DENIED: i64 = 1;
    const HUGE: i64 = 2;
    const ENDED: i64 = 3;

    /// Has this many leases, with 2,000 keys for each of the first ten.
    struct Store(i64);

    impl Client for Store {
        async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, Error> {
            let response = if Q::METHOD == Method::LeaseLeases {
                let leases = (1..=self.0).rev().map(|id| pb::LeaseStatus { id });
                let leases = leases.collect();
                let header = None;
                pb::LeaseLeasesResponse { header, leases }.encode_to_vec()
            } else {
                let request = pb::LeaseTimeToLiveRequest::decode(&*request.encode_to_vec());
                time_to_live(request.unwrap())?.encode_to_vec()
            };
            Ok(Q::Response::decode(&*response).unwrap())
        }
    }

    fn time_to_live(
        request: pb::LeaseTimeToLiveRequest,
    ) -> Result<pb::LeaseTimeToLiveResponse, Status> {
        let (ttl, granted_ttl, count) = match (request.id, request.keys) {
            (DENIED, true) => return Err(Status::from(&error::PERMISSION_DENIED)),
            (HUGE, true) => return Err(Status::new(Code::ResourceExhausted, "too large")),
            (ENDED, _) => (-1, 0, 0),
            (..=10, true) => (5, 60, 2_000),
            _ => (5, 60, 0),
        };
        let keys = (0..count).rev().map(|at| format!("k{at:04}").into());
        Ok(pb::LeaseTimeToLiveResponse {
            ttl,
            granted_ttl,
            keys: keys.collect(),
            ..Default::default()
        })
    }

    fn list(leases: i64, query: &str, bytes_max: usize) -> Result<Value, Status> {
        let request = Request {
            is_post: false,
            query: Some(query),
            prefixes: Prefixes::in_query(None, services::PREFIX).unwrap(),
            limits: Limits::of_process(),
            bytes_max,
            boundary: Boundary::new("console"),
        };
        let runtime = transport::runtime().unwrap();
        let text = runtime.block_on(answer(&Store(leases), &request))?;
        assert!(text.len() <= bytes_max);
        Ok(serde_json::from_str(&text).unwrap())
    }

    #[test]
    fn a_lease_whose_keys_cannot_be_read_is_listed_without_them() {
        let listing = list(4, "", 3 << 20).unwrap();
        let [denied, huge, large] = &listing["leases"].as_array().unwrap()[..] else {
            panic!("{listing}");
        };
        assert!(denied["keys"].is_null() && denied["keyCount"].is_null());
        assert!(huge["keys"] == json!([]) && huge["keyCount"].is_null());
        assert_eq!(large["keyCount"], 2_000);
        assert_eq!(large["keys"].as_array().unwrap().len(), LISTED_KEYS_MAX);
        assert_eq!(large["keys"][0], BASE64.encode("k0000"));
        assert_eq!(listing["total"], 3);
        assert_eq!(listing["hasAllLeases"], true);
        assert_eq!(listing["hasAllLocks"], false);
    }

    #[test]
    fn a_listing_that_exceeds_its_memory_is_incomplete() {
        let listing = list(100_000, "", 256 << 10).unwrap();
        assert_eq!(listing["total"], 99_999);
        assert_eq!(listing["hasAllLeases"], false);
    }

    #[test]
    fn one_lease_is_named_in_hexadecimal() {
        let listing = list(20, "id=0A", 3 << 20).unwrap();
        let lease = &listing["leases"][0];
        assert_eq!(lease["id"], "a");
        assert_eq!(lease["keys"].as_array().unwrap().len(), 2_000);
        assert_eq!(hex(i64::MIN), "-8000000000000000");
        for query in ["id=", "id=xyz", "id=8000000000000000", "from=1"] {
            assert!(list(20, query, 3 << 20).is_err(), "{query}");
        }
    }
}
