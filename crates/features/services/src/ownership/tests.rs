//! Tests of ownership.

use std::collections::BTreeMap;

use serde_json::json;

use super::*;
use crate::calls::{delete, operations};

#[derive(Default)]
struct Store(BTreeMap<Bytes, KeyValue>);

impl Stored for Store {
    type Error = !;

    fn revision(&self) -> i64 {
        7
    }

    fn range(
        &self,
        key: &[u8],
        range_end: &[u8],
    ) -> impl Iterator<Item = Result<KeyValue, !>> + use<'_> {
        let is_in = |kv: &&KeyValue| match range_end {
            [] => kv.key == key,
            _ => key <= &kv.key[..] && &kv.key[..] < range_end,
        };
        Vec::from_iter(self.0.values().filter(is_in).cloned().map(Ok)).into_iter()
    }
}

fn store(keys: &[(&'static str, &str, i64)]) -> Store {
    let stored = keys.iter().map(|(key, value, lease)| KeyValue {
        key: Bytes::from(*key),
        value: (*value).to_owned().into(),
        lease: *lease,
        mod_revision: 5,
        ..KeyValue::default()
    });
    Store(stored.map(|kv| (kv.key.clone(), kv)).collect())
}

fn owner(name: &str) -> Owner {
    HostId::new(Some("apps"), name).unwrap().owner().unwrap()
}

fn lease(name: &str) -> i64 {
    owner(name).lease(1)
}

fn put(key: &str, value: &str, lease: i64) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        lease,
        ..pb::PutRequest::default()
    })
}

fn delete_range(key: &'static str, end: &'static str) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key: key.into(),
        range_end: end.into(),
        prev_kv: false,
    })
}

fn otherwise(requests: impl IntoIterator<Item = Request>) -> Request {
    Request::RequestTxn(pb::TxnRequest {
        failure: operations(requests),
        ..pb::TxnRequest::default()
    })
}

/// As the host `me`.
fn check(store: &Store, request: &mut Request) -> Result<Allowed, &'static str> {
    let writer = Writer {
        owner: owner("me"),
        group: "apps".into(),
        prefixes: vec!["s/".into(), "/s/".into()],
    };
    writer.check(request, store).map_err(|why| match why {
        Refusal::Denied { reason, .. } => reason,
    })
}

#[track_caller]
fn assert_decisions(store: &Store, rows: impl IntoIterator<Item = (Request, bool)>) {
    for (request, is_allowed) in rows {
        for mut request in [otherwise([otherwise([request.clone()])]), request] {
            let outcome = check(store, &mut request);
            assert_eq!(outcome.is_ok(), is_allowed, "{request:?}: {outcome:?}");
        }
    }
}

#[test]
fn an_instance_belongs_to_the_host_of_its_lease() {
    let store = store(&[
        ("/s/db/1", "h:1", lease("other")),
        ("s/web/mine", "h:2", lease("me")),
        ("s/web/old", "h:3", 5),
        ("s/web/static", "h:4", 0),
        ("s/web/theirs", "h:5", lease("other")),
        ("locks/a", "", lease("other")),
    ]);
    let naming = |host: &str| json!({"Addr": "h:1", "Meta": {"quorate_host": host}}).to_string();
    let twice = r#"{"Addr":"h:1","Meta":{"quorate_host":"apps/x","quorate_host":"apps/x"}}"#;
    assert_decisions(
        &store,
        [
            (put("s/web/mine", "h:9", lease("me")), true),
            (put("s/web/old", "h:9", lease("me")), true),
            (put("s/web/static", "h:9", 0), true),
            (put("s/web/theirs", "h:9", lease("me")), false),
            (put("/s/db/1", "h:9", 0), false),
            (put("s/web/new", "h:9", lease("other")), false),
            (put("elsewhere", "", lease("other")), false),
            (put("s/web/new", &naming("apps/me"), 0), true),
            (put("s/web/new", &naming("-/me"), 0), true),
            (put("s/web/new", &naming("apps/other"), 0), false),
            (put("s/web/new", &naming("db/me"), 0), false),
            (put("s/web/new", &naming("-/other"), 0), false),
            (put("s/web/new", twice, 0), false),
            (delete("s/web/mine".into()), true),
            (delete("s/web/theirs".into()), false),
            (delete("locks/a".into()), true),
            (delete_range("s/web/", "s/web/theirs"), true),
            (delete_range("s/web/", "s/web0"), false),
            (delete_range("r", "\0"), false),
            (delete_range("/", "0"), false),
            (delete_range("t", "\0"), true),
        ],
    );
}

#[test]
fn a_host_writes_only_its_own_part_of_its_record() {
    let key = |rest: &str| format!("{}{rest}", hosts::PREFIX);
    let rows = [
        ("apps/me/agent", true),
        ("apps/me/alive", true),
        ("apps/me/drain", true),
        ("apps/me/enrollment", false),
        ("apps/me/absence", false),
        ("apps/me/more", false),
        ("apps/ME/agent", false),
        ("-/me/agent", false),
        ("apps/other/drain", false),
    ];
    let requests = rows.into_iter().flat_map(|(rest, is_allowed)| {
        [put(&key(rest), "{}", 0), delete(key(rest).into())].map(|request| (request, is_allowed))
    });
    let large = "x".repeat(RECORD_BYTES_MAX + 1);
    let more = [
        (put(&key("apps/me/agent"), &large, 0), false),
        (delete_range("q", "r"), false),
    ];
    assert_decisions(&Store::default(), requests.chain(more));
}

#[test]
fn a_drain_belongs_to_the_owner_of_its_instance() {
    let marker = |address: &str, newcomer: Option<&str>| {
        let drained = json!({"Reason": "r", "Address": address, "Newcomer": newcomer});
        json!({"Drained": drained, "Meta": {"quorate_host": "apps/other"}}).to_string()
    };
    let plain = r#"{"Drained":{"Reason":""}}"#;
    let store = store(&[
        ("s/a/mine", "me:1", lease("me")),
        ("s/a/theirs", "other:1", lease("other")),
        ("s/a/gone@drained", &marker("other:1", None), 0),
        ("s/held/id", "me:1", lease("me")),
        ("s/held/id@drained", &marker("me:1", Some("other:1")), 0),
        ("s/held/id@other:1", "other:1", lease("other")),
        ("s/taken/id", "other:1", lease("other")),
        ("s/taken/id@drained", &marker("other:1", None), 0),
        ("s/taken/id@me:1", "me:1", lease("me")),
    ]);
    let without_host = r#"{"Drained":{"Reason":"r","Address":"other:1","Newcomer":"me:1"}}"#;
    let with_instance = [put("s/a/new@drained", plain, 0), put("s/a/new", "me:2", 0)];
    let as_newcomer = || {
        let value = marker("other:1", Some("me:1"));
        put("s/taken/id@drained", &value, lease("me"))
    };
    assert_decisions(
        &store,
        [
            (put("s/a/mine@drained", plain, 0), true),
            (put("s/a/theirs@drained", plain, 0), false),
            (put("s/a/theirs@other:1@drained", plain, 0), false),
            (put("s/a/future@drained", plain, 0), false),
            (otherwise(with_instance), true),
            (put("s/a/gone@drained", plain, 0), false),
            (delete("s/a/gone@drained".into()), false),
            (delete_range("s/a/g", "s/a/h"), false),
            (delete("s/held/id@drained".into()), true),
            (put("s/held/id@me:1@drained", plain, 0), true),
            (put("s/held/id@other:1@drained", plain, 0), false),
            (delete("s/taken/id@drained".into()), false),
            (put("s/taken/id@drained", "no marker", 0), false),
            (put("s/taken/id@drained", &marker("me:1", None), 0), false),
            (put("s/taken/id@drained", without_host, 0), false),
            (as_newcomer(), true),
        ],
    );

    // Otherwise the newcomer could end the drain with its lease.
    let mut request = as_newcomer();
    check(&store, &mut request).unwrap();
    assert!(matches!(request, Request::RequestPut(put) if put.ignore_lease && put.lease == 0));
}

#[test]
fn a_service_key_without_a_lease_gets_an_owner_and_a_guard() {
    let mut request = put("s/a/1", "h:1", 0);
    let allowed = check(&Store::default(), &mut request).unwrap();
    assert_eq!(request, put("s/a/1", "h:1", owner("me").permanent_lease()));
    assert!(allowed.needs_permanent_lease);
    assert_eq!((allowed.new_keys, allowed.guards.len()), (1, 1));

    let mut request = put("config", "h:1", 0);
    let allowed = check(&Store::default(), &mut request).unwrap();
    assert_eq!(request, put("config", "h:1", 0));
    assert!(allowed.guards.is_empty() && !allowed.needs_permanent_lease);
}

#[test]
fn the_deepest_allowed_transaction_can_be_decoded_within_its_guards() {
    use prost::Message as _;

    let nested = |depth| (0..depth).fold(put("s/a/1", "", 0), |inner, _| otherwise([inner]));
    assert!(check(&Store::default(), &mut nested(DEPTH_MAX)).is_ok());
    assert!(check(&Store::default(), &mut nested(DEPTH_MAX + 1)).is_err());
    let Request::RequestTxn(guarded) = nested(DEPTH_MAX + 1) else {
        unreachable!()
    };
    assert!(proto::nested::txn(guarded.encode_to_vec().into()).is_some());
}
