//! The answers about keys, against a store in memory.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::rc::Rc;

use base64::Engine as _;
use futures_util::TryStreamExt as _;
use prost::Message;
use proto::etcdserverpb::RangeResponse;
use proto::mvccpb::KeyValue;
use serde_json::Value;

use super::*;

#[derive(Clone, Default)]
struct Store {
    pairs: Rc<BTreeMap<Vec<u8>, Vec<u8>>>,
    /// Keys that were returned.
    read: Rc<Cell<usize>>,
}

impl Store {
    fn of(keys: impl IntoIterator<Item = Vec<u8>>) -> Store {
        let pair = |key: Vec<u8>| (key.clone(), [b"The Value of ", &key[..]].concat());
        Store {
            pairs: Rc::new(keys.into_iter().map(pair).collect()),
            read: Rc::default(),
        }
    }
}

impl Client for Store {
    async fn server(&self) -> client::cost::Server {
        client::cost::Server::Quorate
    }

    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, client::Error> {
        let request = RangeRequest::decode(&*request.encode_to_vec()).unwrap();
        let is_in = |key: &[u8]| *request.range_end == [0] || *key < *request.range_end;
        let from = (Bound::Included(&request.key[..]), Bound::Unbounded);
        let all = self
            .pairs
            .range::<[u8], _>(from)
            .take_while(|(key, _)| is_in(key));
        let limit = if request.count_only {
            0
        } else {
            request.limit as usize
        };
        let pair = |(key, value): (&Vec<u8>, &Vec<u8>)| KeyValue {
            key: key.clone().into(),
            value: if request.keys_only {
                Bytes::new()
            } else {
                value.clone().into()
            },
            version: 2,
            ..KeyValue::default()
        };
        let (count, kvs) = (
            all.clone().count(),
            all.take(limit).map(pair).collect::<Vec<_>>(),
        );
        self.read.set(self.read.get() + kvs.len());
        let page = RangeResponse {
            more: count > limit,
            count: count as i64,
            kvs,
            header: None,
        };
        Ok(Message::decode(&*page.encode_to_vec()).unwrap())
    }
}

fn run<T>(work: impl Future<Output = Result<T, Status>>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build();
    runtime.unwrap().block_on(work).unwrap()
}

fn bytes(text: &Value) -> Option<Vec<u8>> {
    base64::engine::general_purpose::STANDARD
        .decode(text.as_str()?)
        .ok()
}

/// All pages of a level. A key has no count.
fn whole_level(store: &Store, mut query: Query) -> Vec<(Vec<u8>, Option<u64>)> {
    let mut found = Vec::new();
    loop {
        let page = run(level::level(store, &query));
        let entries = page["entries"].as_array().unwrap();
        assert!(entries.len() <= level::ENTRIES_MAX);
        for entry in entries {
            let name = bytes(&entry["key"]).or(bytes(&entry["folder"]));
            found.push((name.unwrap(), entry["count"].as_u64()));
        }
        match bytes(&page["next"]) {
            Some(next) => query.from = next.into(),
            None => return found,
        }
    }
}

#[test]
fn a_level_previews_values_only_on_request() {
    let store = Store::of([b"a".to_vec(), vec![b'b'; 1_000]]);
    let entries =
        |query| run(level::level(&store, &Query::parse(query).unwrap()))["entries"].take();

    let previewed = entries("values=true");
    assert_eq!(bytes(&previewed[0]["preview"]).unwrap(), b"The Value of a");
    assert_eq!(bytes(&previewed[1]["preview"]).unwrap().len(), 160);
    assert_eq!(previewed[1]["size"], 1_013);
    assert!(entries("")[0]["preview"].is_null());
}

#[test]
fn levels_are_those_of_a_walk_over_all_keys() {
    const LETTERS: [u8; 5] = [0, b'/', b'0', b'a', 0xff];
    let word = |mut number: usize| {
        let mut word = Vec::new();
        while number > 0 {
            word.push(LETTERS[(number - 1) % 5]);
            number = (number - 1) / 5;
        }
        word
    };
    let store = Store::of((1..4_000).filter(|number| number % 7 != 3).map(word));
    for separator in [&b"/"[..], b"\xff", b"a/", b""] {
        for prefix in (0..40).map(word) {
            let query = Query {
                prefix: prefix.clone().into(),
                separator: separator.into(),
                ..Query::default()
            };
            let mut expected = BTreeMap::new();
            for key in store.pairs.keys().filter(|key| key.starts_with(&prefix)) {
                let mut ends = prefix.len() + separator.len()..=key.len();
                match ends.find(|end| !separator.is_empty() && key[..*end].ends_with(separator)) {
                    Some(end) => {
                        *expected
                            .entry(key[..end].to_vec())
                            .or_insert(None)
                            .get_or_insert(0) += 1
                    }
                    None => drop(expected.insert(key.clone(), None)),
                }
            }
            assert_eq!(
                whole_level(&store, query),
                Vec::from_iter(expected),
                "{prefix:?} by {separator:?}"
            );
        }
    }
}

#[test]
fn a_level_reads_one_key_of_each_folder() {
    let store = Store::of((0..20_000).map(|number| format!("{}/{number}", number % 10).into()));
    assert_eq!(whole_level(&store, Query::parse("").unwrap()).len(), 10);
    assert_eq!(store.read.get(), 10);
}

#[test]
fn a_search_ignores_case_and_goes_on_where_it_has_stopped() {
    let store = Store::of((0..3_000).map(|number| format!("/k/{number:04}").into()));
    let hits = |query: &str| {
        let lines: Vec<_> =
            run(scan::search(store.clone(), &Query::parse(query).unwrap()).try_collect());
        let hits = lines
            .iter()
            .map(|line| line["hits"].as_array().unwrap().len());
        (hits.sum::<usize>(), bytes(&lines.last().unwrap()["next"]))
    };
    assert_eq!(hits("text=K/012"), (10, None));
    assert_eq!(hits("text=value+of+/k/012"), (0, None));
    assert_eq!(hits("text=value+of+/k/012&values=true"), (10, None));
    assert_eq!(hits("text=k"), (1_008, Some(b"/k/1007\0".into())));
    assert_eq!(hits("text=k&from=/k/2499%00"), (500, None));
}

#[test]
fn folders_beyond_the_bound_count_for_their_parent() {
    let store = Store::of((0..1_500).map(|number| format!("/{number:04}/k").into()));
    let lines: Vec<_> =
        run(scan::usage(store, &Query::parse("").unwrap(), async |usage| Ok(usage)).try_collect());
    let folders = lines.last().unwrap()["folders"].as_array().unwrap();
    assert_eq!(folders.len(), 1_001);
    assert_eq!(
        folders[0],
        json!({ "folder": "", "keys": 500, "bytes": 500 * 27, "writes": 1_000 })
    );
    assert_eq!(bytes(&folders[1]["folder"]).unwrap(), b"/0000/");
}
