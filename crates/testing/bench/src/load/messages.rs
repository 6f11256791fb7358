//! etcd's requests, encoded in place, and the few response fields that a load reads.

use crate::stats::Nanos;
use crate::transport::pb::{self, Fields};

/// Marks values that hold the time of their put. Events of other clients lack it and are not
/// counted.
const STAMP: &[u8; 8] = b"qbstamp1";

/// As the end of a range: no end. As its beginning: the first key.
pub const ALL_KEYS: &[u8] = b"\0";

/// The smallest value that holds a stamp.
pub const STAMP_BYTES: usize = 16;

/// PutRequest.
pub fn put(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    pb::bytes(out, 1, key);
    pb::bytes(out, 2, value);
}

/// PutRequest that attaches the key to a lease.
pub fn put_with_lease(out: &mut Vec<u8>, key: &[u8], value: &[u8], lease: i64) {
    put(out, key, value);
    pb::uint(out, 3, lease as u64);
}

/// PutRequest whose value begins with the time of sending.
pub fn put_stamped(out: &mut Vec<u8>, key: &[u8], value: &[u8], now: Nanos) {
    put(out, key, value);
    let start = out.len() - value.len();
    stamp(&mut out[start..], now);
}

/// Writes the time of sending over the first [`STAMP_BYTES`] of a value.
pub fn stamp(value: &mut [u8], now: Nanos) {
    value[..8].copy_from_slice(STAMP);
    value[8..STAMP_BYTES].copy_from_slice(&now.to_be_bytes());
}

/// RangeRequest. An empty `range_end` means the one key.
pub fn range(out: &mut Vec<u8>, key: &[u8], range_end: &[u8], serializable: bool) {
    pb::bytes(out, 1, key);
    pb::bytes(out, 2, range_end);
    pb::uint(out, 7, u64::from(serializable));
}

/// RangeRequest for keys without their values.
pub fn range_keys_only(out: &mut Vec<u8>, key: &[u8], range_end: &[u8]) {
    range(out, key, range_end, false);
    pb::uint(out, 8, 1);
}

/// RangeRequest for the number of keys.
pub fn range_count(out: &mut Vec<u8>, key: &[u8], range_end: &[u8]) {
    range(out, key, range_end, false);
    pb::uint(out, 9, 1);
}

/// RangeRequest for the first `limit` keys from `key` on, with an open end.
pub fn range_page(out: &mut Vec<u8>, key: &[u8], limit: u64) {
    range(out, key, ALL_KEYS, false);
    pb::uint(out, 3, limit);
}

/// RangeRequest for a page of a list: at most `limit` keys at `revision`, or with 0 at the newest.
pub fn range_page_at(out: &mut Vec<u8>, key: &[u8], range_end: &[u8], limit: u64, revision: i64) {
    range(out, key, range_end, false);
    pb::uint(out, 3, limit);
    pb::uint(out, 4, revision as u64);
}

/// DeleteRangeRequest.
pub fn delete(out: &mut Vec<u8>, key: &[u8], range_end: &[u8]) {
    pb::bytes(out, 1, key);
    pb::bytes(out, 2, range_end);
}

/// DeleteRangeRequest for all keys.
pub fn delete_all(out: &mut Vec<u8>) {
    delete(out, ALL_KEYS, ALL_KEYS);
}

/// A transaction of one put, without a comparison.
pub fn txn_put(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    txn_then_put(out, |o| put(o, key, value));
}

/// Adds a PutRequest to the success branch of a transaction.
pub fn txn_then_put(out: &mut Vec<u8>, request: impl FnOnce(&mut Vec<u8>)) {
    pb::message(out, 2, |o| pb::message(o, 2, request));
}

/// Adds a deletion to the success branch of a transaction.
pub fn txn_delete(out: &mut Vec<u8>, key: &[u8]) {
    pb::message(out, 2, |o| pb::message(o, 3, |o| delete(o, key, &[])));
}

/// The transaction of a Kubernetes update: put if the key is still at `mod_revision`, else read it.
pub fn txn_update(out: &mut Vec<u8>, key: &[u8], value: &[u8], mod_revision: i64) {
    txn_guard(out, key, mod_revision);
    txn_put(out, key, value);
}

/// The comparison and the failure branch of [`txn_update`].
pub fn txn_guard(out: &mut Vec<u8>, key: &[u8], mod_revision: i64) {
    const TARGET_MOD: u64 = 2;
    pb::message(out, 1, |o| {
        pb::uint(o, 2, TARGET_MOD);
        pb::bytes(o, 3, key);
        // A field of a oneof is written even when it is 0.
        pb::varint(o, 6 << 3);
        pb::varint(o, mod_revision as u64);
    });
    pb::message(out, 3, |o| pb::message(o, 1, |o| range(o, key, &[], false)));
}

/// CompactionRequest.
pub fn compact(out: &mut Vec<u8>, revision: i64, physical: bool) {
    pb::uint(out, 1, revision as u64);
    pb::uint(out, 2, u64::from(physical));
}

/// LeaseGrantRequest; the server chooses the id.
pub fn lease_grant(out: &mut Vec<u8>, ttl_s: i64) {
    pb::uint(out, 1, ttl_s as u64);
}

/// LeaseKeepAliveRequest.
pub fn lease_keep_alive(out: &mut Vec<u8>, id: i64) {
    pb::uint(out, 1, id as u64);
}

/// WatchRequest that creates a watcher.
pub fn watch_create(out: &mut Vec<u8>, key: &[u8], range_end: &[u8]) {
    pb::message(out, 1, |o| {
        pb::bytes(o, 1, key);
        pb::bytes(o, 2, range_end);
    });
}

/// WatchRequest that creates a watcher whose events have the previous values (`prev_kv`).
pub fn watch_create_with_previous(out: &mut Vec<u8>, key: &[u8], range_end: &[u8]) {
    pb::message(out, 1, |o| {
        pb::bytes(o, 1, key);
        pb::bytes(o, 2, range_end);
        pb::uint(o, 6, 1);
    });
}

/// A user of the v3 API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// Its name.
    pub name: String,
    /// Its password.
    pub password: String,
}

/// AuthenticateRequest. AuthUserAddRequest has the same fields.
pub fn authenticate(out: &mut Vec<u8>, user: &User) {
    pb::bytes(out, 1, user.name.as_bytes());
    pb::bytes(out, 2, user.password.as_bytes());
}

/// AuthUserGrantRoleRequest.
pub fn user_grant_role(out: &mut Vec<u8>, user: &User, role: &str) {
    pb::bytes(out, 1, user.name.as_bytes());
    pb::bytes(out, 2, role.as_bytes());
}

/// MemberAddRequest for a voter.
pub fn member_add(out: &mut Vec<u8>, peer_url: &str) {
    pb::bytes(out, 1, peer_url.as_bytes());
}

/// MemberRemoveRequest.
pub fn member_remove(out: &mut Vec<u8>, id: u64) {
    pb::uint(out, 1, id);
}

/// Id of the responding member, from the response header.
pub fn header_member(response: &[u8]) -> u64 {
    let header = Fields::last(response, 1).map_or(&[][..], |v| v.bytes());
    Fields::last(header, 2).map_or(0, |v| v.int() as u64)
}

/// The leader in a StatusResponse; 0 if the member knows of none.
pub fn status_leader(response: &[u8]) -> u64 {
    Fields::last(response, 4).map_or(0, |v| v.int() as u64)
}

/// The revision in a response header; field 1 of every response.
pub fn header_revision(response: &[u8]) -> i64 {
    let header = Fields::last(response, 1).map_or(&[][..], |v| v.bytes());
    Fields::last(header, 3).map_or(0, |v| v.int())
}

/// Whether the comparison of a transaction held.
pub fn txn_succeeded(response: &[u8]) -> bool {
    Fields::last(response, 2).is_some_and(|v| v.int() != 0)
}

/// The key's mod_revision after a [`txn_update`]: from the header if it put, from the key if it
/// read, 0 if the key does not exist.
pub fn txn_mod_revision(response: &[u8]) -> i64 {
    if txn_succeeded(response) {
        return header_revision(response);
    }
    let op = Fields::last(response, 3).map_or(&[][..], |v| v.bytes());
    let range = Fields::last(op, 1).map_or(&[][..], |v| v.bytes());
    let kv = Fields::last(range, 2).map_or(&[][..], |v| v.bytes());
    Fields::last(kv, 3).map_or(0, |v| v.int())
}

/// The number of keys in the range, including those that the RangeResponse leaves out.
pub fn range_total(response: &[u8]) -> i64 {
    Fields::last(response, 4).map_or(0, |v| v.int())
}

/// Whether the limit of a RangeRequest has left keys out.
pub fn range_more(response: &[u8]) -> bool {
    Fields::last(response, 3).is_some_and(|v| v.int() != 0)
}

/// The number of keys in a RangeResponse.
pub fn range_kvs(response: &[u8]) -> usize {
    Fields(response).filter(|(f, _)| *f == 2).count()
}

/// Calls `each` with key and mod_revision of every key of a RangeResponse.
pub fn range_mod_revisions(response: &[u8], mut each: impl FnMut(&[u8], i64)) {
    for (_, kv) in Fields(response).filter(|(f, _)| *f == 2) {
        let key = Fields::last(kv.bytes(), 1).map_or(&[][..], |v| v.bytes());
        each(key, Fields::last(kv.bytes(), 3).map_or(0, |v| v.int()));
    }
}

/// The id in a LeaseGrantResponse or LeaseKeepAliveResponse.
pub fn lease_id(response: &[u8]) -> i64 {
    Fields::last(response, 2).map_or(0, |v| v.int())
}

/// The remaining TTL in a LeaseKeepAliveResponse: 0 means that the lease no longer exists.
pub fn lease_ttl(response: &[u8]) -> i64 {
    Fields::last(response, 3).map_or(0, |v| v.int())
}

/// The fields of a WatchResponse that a load reads, besides the events.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct WatchNote {
    /// The watcher exists now.
    pub created: bool,
    /// The watcher was cancelled.
    pub canceled: bool,
}

/// Reads a WatchResponse and calls `each` with the stamp of every event's value: `None` if the
/// event is not of a stamped put.
pub fn watch_response(response: &[u8], mut each: impl FnMut(Option<Nanos>)) -> WatchNote {
    let mut note = WatchNote::default();
    for (field, value) in Fields(response) {
        match field {
            3 => note.created = value.int() != 0,
            4 => note.canceled = value.int() != 0,
            11 => {
                let kv = Fields::last(value.bytes(), 2).map_or(&[][..], |v| v.bytes());
                let value = Fields::last(kv, 5).map_or(&[][..], |v| v.bytes());
                let stamp = value.strip_prefix(STAMP).and_then(|v| v.first_chunk());
                each(stamp.map(|s| u64::from_be_bytes(*s)));
            }
            _ => {}
        }
    }
    note
}

/// Whether a WatchResponse has an update or a deletion without the previous value.
pub fn lacks_previous(response: &[u8]) -> bool {
    let version = |event| Some(Fields::last(Fields::last(event, 2)?.bytes(), 4)?.int());
    Fields(response).any(|(field, event)| {
        field == 11 && Fields::last(event.bytes(), 3).is_none() && version(event.bytes()) != Some(1)
    })
}

/// Reads a WatchResponse and calls `each` with the key of every deletion.
pub fn watch_deletions(response: &[u8], mut each: impl FnMut(&[u8])) -> WatchNote {
    const DELETE: i64 = 1;
    for (_, event) in Fields(response).filter(|(field, _)| *field == 11) {
        let kind = Fields::last(event.bytes(), 1).map_or(0, |v| v.int());
        if kind == DELETE {
            let kv = Fields::last(event.bytes(), 2).map_or(&[][..], |v| v.bytes());
            each(Fields::last(kv, 1).map_or(&[][..], |v| v.bytes()));
        }
    }
    watch_response(response, |_| {})
}

/// The token in an AuthenticateResponse.
pub fn auth_token(response: &[u8]) -> String {
    String::from_utf8_lossy(Fields::last(response, 2).map_or(&[][..], |v| v.bytes())).into_owned()
}
