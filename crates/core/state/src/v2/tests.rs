use proto::etcdserverpb::Request;

use super::*;

/// A time of this century.
const NOW: i64 = 1_700_000_000_000_000_000;
const SECOND: i64 = 1_000_000_000;

#[derive(Default)]
struct Bench {
    store: Store,
    changes: Vec<Change>,
}

impl Bench {
    /// Applies a request and returns the body of its response, with the header `X-Etcd-Index`.
    fn run(&mut self, request: Request) -> String {
        let mut out = Vec::new();
        let index = match self.store.apply(&request, &mut self.changes) {
            Ok(Some(event)) => {
                write_event(&mut out, &event, KEYS.as_bytes(), NOW, true);
                event.index
            }
            Ok(None) => self.store.as_view().index(),
            Err(error) => {
                write_error(&mut out, &error, KEYS.as_bytes());
                error.index
            }
        };
        format!("{index} {}", String::from_utf8_lossy(&out))
    }

    #[track_caller]
    fn check(&mut self, request: Request, expected: &str) {
        assert_eq!(self.run(request), expected);
    }

    fn seen(&self) -> Vec<String> {
        let changes = self.changes.iter();
        let seen = changes.map(|change| {
            let key = String::from_utf8_lossy(&change.event.node.key).into_owned();
            format!("{} {key}", change.event.action.name())
        });
        seen.collect()
    }
}

fn request(method: &str, path: &str) -> Request {
    Request {
        method: Some(method.into()),
        path: Some(format!("/1{path}").into_bytes().into()),
        time: Some(NOW),
        ..Request::default()
    }
}

fn put(path: &str, value: &str) -> Request {
    Request {
        val: Some(value.to_owned().into()),
        ..request("PUT", path)
    }
}

fn dir(path: &str) -> Request {
    Request {
        dir: Some(true),
        ..request("PUT", path)
    }
}

/// The same request with a TTL.
fn with_ttl(seconds: i64, request: Request) -> Request {
    Request {
        expiration: Some(NOW + seconds * SECOND),
        ..request
    }
}

fn sync(seconds: i64) -> Request {
    Request {
        method: Some("SYNC".into()),
        time: Some(NOW + seconds * SECOND),
        ..Request::default()
    }
}

#[test]
fn answers_are_etcds() {
    let mut bench = Bench::default();
    let exists = |exists, request| Request {
        prev_exist: Some(exists),
        ..request
    };
    bench.check(
        put("/a", "1"),
        r#"1 {"action":"set","node":{"key":"/a","value":"1","modifiedIndex":1,"createdIndex":1}}"#,
    );
    bench.check(
        put("/a", "2"),
        r#"2 {"action":"set","node":{"key":"/a","value":"2","modifiedIndex":2,"createdIndex":2},"prevNode":{"key":"/a","value":"1","modifiedIndex":1,"createdIndex":1}}"#,
    );
    bench.check(
        exists(true, put("/a", "3")),
        r#"3 {"action":"update","node":{"key":"/a","value":"3","modifiedIndex":3,"createdIndex":2},"prevNode":{"key":"/a","value":"2","modifiedIndex":2,"createdIndex":2}}"#,
    );
    bench.check(
        exists(false, put("/a", "3")),
        r#"3 {"errorCode":105,"message":"Key already exists","cause":"/a","index":3}"#,
    );
    bench.check(
        Request {
            prev_value: Some("x".into()),
            prev_index: Some(1),
            ..put("/a", "4")
        },
        r#"3 {"errorCode":101,"message":"Compare failed","cause":"[x != 3] [1 != 3]","index":3}"#,
    );
    bench.check(
        Request {
            prev_value: Some("3".into()),
            ..put("/a", "4")
        },
        r#"4 {"action":"compareAndSwap","node":{"key":"/a","value":"4","modifiedIndex":4,"createdIndex":2},"prevNode":{"key":"/a","value":"3","modifiedIndex":3,"createdIndex":2}}"#,
    );
    bench.check(
        put("/a/b", "1"),
        r#"4 {"errorCode":104,"message":"Not a directory","cause":"/a","index":4}"#,
    );
    bench.check(
        put("", "1"),
        r#"4 {"errorCode":107,"message":"Root is read only","cause":"/","index":4}"#,
    );
    bench.check(
        Request {
            method: Some("POST".into()),
            ..with_ttl(5, put("/q/r", "1"))
        },
        r#"5 {"action":"create","node":{"key":"/q/r/00000000000000000005","value":"1","expiration":"2023-11-14T22:13:25Z","ttl":5,"modifiedIndex":5,"createdIndex":5}}"#,
    );
    bench.check(
        request("DELETE", "/q"),
        r#"5 {"errorCode":102,"message":"Not a file","cause":"/q","index":5}"#,
    );
    bench.check(
        Request {
            dir: Some(true),
            ..request("DELETE", "/q")
        },
        r#"5 {"errorCode":108,"message":"Directory not empty","cause":"/q","index":5}"#,
    );
    bench.check(
        Request {
            recursive: Some(true),
            ..request("QGET", "/")
        },
        r#"5 {"action":"get","node":{"dir":true,"nodes":[{"key":"/a","value":"4","modifiedIndex":4,"createdIndex":2},{"key":"/q","dir":true,"nodes":[{"key":"/q/r","dir":true,"nodes":[{"key":"/q/r/00000000000000000005","value":"1","expiration":"2023-11-14T22:13:25Z","ttl":5,"modifiedIndex":5,"createdIndex":5}],"modifiedIndex":5,"createdIndex":5}],"modifiedIndex":5,"createdIndex":5}]}}"#,
    );
    bench.check(
        Request {
            recursive: Some(true),
            ..request("DELETE", "/q")
        },
        r#"6 {"action":"delete","node":{"key":"/q","dir":true,"modifiedIndex":6,"createdIndex":5},"prevNode":{"key":"/q","dir":true,"modifiedIndex":5,"createdIndex":5}}"#,
    );
    bench.check(
        request("QGET", "/q/r/x"),
        r#"6 {"errorCode":100,"message":"Key not found","cause":"/q","index":6}"#,
    );
}

#[test]
fn nodes_expire_in_the_order_of_their_times_and_only_by_the_logs_clock() {
    let mut bench = Bench::default();
    bench.run(with_ttl(3, put("/c", "")));
    bench.run(with_ttl(2, dir("/a")));
    bench.run(with_ttl(1, put("/a/b", "")));
    bench.run(with_ttl(9, put("/a/z", "")));
    bench.run(with_ttl(2, put("/kept", "")));
    bench.run(put("/kept", ""));
    assert_eq!(bench.store.as_view().expiring(), 4);
    bench.changes.clear();
    bench.run(sync(0));
    assert_eq!(bench.seen(), [""; 0]);
    bench.run(sync(3));
    assert_eq!(
        bench.seen(),
        ["expire /1/a/b", "expire /1/a", "expire /1/c"]
    );
    let view = bench.store.view();
    assert_eq!((view.expiring(), view.index(), view.len()), (0, 9, 1));
    assert_eq!(view.counters().expirations, 3);
}

#[test]
fn a_refresh_keeps_the_value_and_is_not_delivered() {
    let mut bench = Bench::default();
    bench.run(with_ttl(1, put("/a", "v")));
    let refresh = |path| Request {
        refresh: Some(true),
        ..with_ttl(9, request("PUT", path))
    };
    bench.check(
        refresh("/a"),
        r#"2 {"action":"set","node":{"key":"/a","value":"v","expiration":"2023-11-14T22:13:29Z","ttl":9,"modifiedIndex":2,"createdIndex":2},"prevNode":{"key":"/a","value":"v","expiration":"2023-11-14T22:13:21Z","ttl":1,"modifiedIndex":1,"createdIndex":1}}"#,
    );
    bench.check(
        refresh("/b"),
        r#"2 {"errorCode":100,"message":"Key not found","cause":"/b","index":2}"#,
    );
    let view = bench.store.view();
    assert_eq!(view.scan(b"/1/a", false, 2), Ok(None));
    let first = view.scan(b"/1/a", false, 1).expect("it is in the history");
    assert_eq!(first.map(|event| event.node.modified), Some(1));
}

#[test]
fn the_history_has_the_last_thousand_events() {
    let mut bench = Bench::default();
    for number in 0..1_005 {
        bench.run(put(&format!("/d/{}", number % 7), ""));
    }
    let view = bench.store.view();
    let found = |path: &[u8], recursive, from| {
        let event = view.scan(path, recursive, from);
        event.map(|event| event.map(|event| event.node.modified))
    };
    assert_eq!(found(b"/1/d", true, 6), Ok(Some(6)));
    assert_eq!(found(b"/1/d", false, 6), Ok(None));
    assert_eq!(found(b"/1/d/0", false, 6), Ok(Some(8)));
    assert_eq!(found(b"/1", true, 1_005), Ok(Some(1_005)));
    assert_eq!(found(b"/1", true, 1_006), Ok(None));
    assert_eq!(found(b"/1", true, 0), Ok(None));
    let mut body = Vec::new();
    write_error(&mut body, &found(b"/1/d", true, 5).unwrap_err(), b"/1");
    assert_eq!(
        String::from_utf8_lossy(&body),
        r#"{"errorCode":401,"message":"The event in requested index is outdated and cleared","cause":"the requested history has been cleared [6/5]","index":1005}"#
    );
}

#[test]
fn removing_a_directory_concerns_watchers_below_it() {
    let mut bench = Bench::default();
    bench.run(put("/a/b/c", ""));
    bench.run(Request {
        recursive: Some(true),
        ..request("DELETE", "/a")
    });
    let view = bench.store.view();
    let found = view.scan(b"/1/a/b/c", false, 2).expect("it is kept");
    assert_eq!(
        found.map(|event| event.node.key.clone()),
        Some(b"/1/a".to_vec())
    );
    let change = bench.changes.last().expect("a change");
    let before = change.before.as_ref().expect("it removed a directory");
    assert!(before.contains(b"/1/a/b/c"));
    assert!(view.is_empty(), "everything below is gone");
}

#[test]
fn hidden_nodes_are_left_out_of_listings() {
    let mut bench = Bench::default();
    bench.run(put("/_a/b", "1"));
    bench.run(put("/c/_d", "1"));
    bench.check(
        Request {
            recursive: Some(true),
            ..request("QGET", "/")
        },
        r#"2 {"action":"get","node":{"dir":true,"nodes":[{"key":"/c","dir":true,"modifiedIndex":2,"createdIndex":2}]}}"#,
    );
    bench.check(
        request("QGET", "/_a"),
        r#"2 {"action":"get","node":{"key":"/_a","dir":true,"nodes":[{"key":"/_a/b","value":"1","modifiedIndex":1,"createdIndex":1}],"modifiedIndex":1,"createdIndex":1}}"#,
    );
}

#[test]
fn the_key_count_excludes_directories_and_users() {
    let user = Request {
        path: Some(b"/2/users/ann".to_vec().into()),
        ..put("", "{}")
    };
    let delete_tree = Request {
        recursive: Some(true),
        ..request("DELETE", "/a")
    };

    let mut bench = Bench::default();
    for (request, count) in [
        (put("/a/b/c", "1"), 1),
        (put("/a/b/c", "2"), 1),
        (put("/a/_hidden", ""), 2),
        (put("/top", "1"), 3),
        (user, 3),
        (dir("/top"), 2),
        (delete_tree, 0),
    ] {
        let response = bench.run(request);
        assert_eq!(bench.store.view().key_count(), count, "{response}");
        assert_eq!(Store::of(bench.store.view()).view().key_count(), count);
    }
}

#[test]
fn changes_count_as_unsaved_until_their_checkpoint_has_ended() {
    let mut run = Bench::default();
    let value = "v".repeat(10_000);
    run.run(put("/a", &value));
    run.run(put("/a", &value));
    let estimate = run.store.unsaved_bytes();
    assert_eq!(estimate / 10_000, 5);

    let rows = run.store.take_changes()();
    let written = rows
        .iter()
        .filter_map(|(.., row)| row.as_ref())
        .map(Vec::len);
    assert_eq!(written.sum::<usize>() / 10_000, 4);
    assert_eq!(run.store.unsaved_bytes(), estimate);
    run.store.saved();
    assert_eq!(run.store.unsaved_bytes(), 0);
}
