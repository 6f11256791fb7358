//! Watches through the gRPC proxy: they are shared, lose nothing, and never go silent.

use std::io::{BufRead as _, BufReader, Write as _};

use conformance::cluster::Cluster;
use conformance::grpc::Call;
use pb::watch_request::RequestUnion;

use super::*;

pub(super) struct Watch(pub(super) Call);

impl Watch {
    pub(super) async fn open(client: &Grpc) -> Watch {
        Watch(client.open(grpc::WATCH).await.expect("a stream"))
    }

    /// A stream with one watcher.
    pub(super) async fn of(client: &Grpc, request: pb::WatchCreateRequest) -> Watch {
        let mut watch = Watch::open(client).await;
        let created = watch.create(request).await;
        assert!(!created.canceled, "{created:?}");
        watch
    }

    pub(super) async fn send(&mut self, request: RequestUnion) {
        let request_union = Some(request);
        self.0
            .send(&pb::WatchRequest { request_union })
            .await
            .expect("sent");
    }

    pub(super) async fn create(&mut self, request: pb::WatchCreateRequest) -> pb::WatchResponse {
        self.send(RequestUnion::CreateRequest(request)).await;
        let answer = self.next().await;
        assert!(answer.created, "{answer:?}");
        answer
    }

    pub(super) async fn next(&mut self) -> pb::WatchResponse {
        self.0.next().await.expect("an answer").expect("no end")
    }

    /// Checks that the next events have exactly these revisions.
    pub(super) async fn expect(&mut self, revisions: impl IntoIterator<Item = i64>) {
        let (expected, mut seen) = (Vec::from_iter(revisions), Vec::new());
        while seen.len() < expected.len() {
            let answer = self.next().await;
            assert!(!answer.events.is_empty(), "{answer:?}");
            seen.extend(
                answer
                    .events
                    .iter()
                    .flat_map(|event| &event.kv)
                    .map(|pair| pair.mod_revision),
            );
        }
        assert_eq!(seen, expected);
    }
}

pub(super) fn key(key: &'static str) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        key: key.into(),
        ..Default::default()
    }
}

/// All keys that begin with `a`.
fn from(start_revision: i64) -> pb::WatchCreateRequest {
    pb::WatchCreateRequest {
        range_end: "b".into(),
        start_revision,
        ..key("a")
    }
}

pub(super) async fn member_has(member: &Server, watches: u64) {
    let count = || {
        metric(
            member.socket(),
            "/metrics",
            "etcd_debugging_mvcc_watcher_total",
        )
    };
    eventually(&format!("the member has {watches} watches"), async || {
        count() == watches
    })
    .await;
}

#[test]
fn watchers_of_any_start_share_one_watch_at_our_member_and_at_etcd() {
    let ours = need!(SUITE, programs::quorate());
    let check = async |program: Program| {
        let member = Server::start(&program);
        let proxy = Proxy::start(&ours, &member.address(), &[]);
        let client = proxy.connect().await;
        let mut watches = Vec::new();
        for _ in 0..50 {
            watches.push(Watch::of(&client, from(0)).await);
        }
        member_has(&member, 1).await;
        let (first, second) = (put(&client, "a", "").await, put(&client, "a", "").await);
        for start in [second, first] {
            watches.push(Watch::of(&client, from(start)).await);
        }
        let mut future = Watch::of(&client, from(second + 2)).await;
        let mut now = Watch::of(&client, from(0)).await;
        put(&client, "a", "").await;
        let last = put(&client, "a", "").await;
        for (index, watch) in watches.iter_mut().enumerate() {
            watch
                .expect(if index == 50 { second } else { first }..=last)
                .await;
        }
        future.expect([last]).await;
        now.expect(second + 1..=last).await;
        member_has(&member, 1).await;
        now.send(RequestUnion::ProgressRequest(Default::default()))
            .await;
        let progress = now.next().await;
        assert_eq!(
            (
                progress.watch_id,
                progress.header.map(|header| header.revision)
            ),
            (-1, Some(last))
        );
        drop((watches, future, now));
        member_has(&member, 0).await;
    };
    block_on(check(ours.clone()));
    block_on(check(need!(SUITE, programs::etcd_reference())));
}

#[test]
fn watchers_that_come_during_writes_miss_nothing() {
    let (member, proxy) = need!(SUITE, pair(&[]));
    block_on(async {
        let (direct, client) = (connect(&member).await, proxy.connect().await);
        let writer = tokio::spawn(async move {
            for _ in 0..200 {
                put(&direct, "a", "").await;
            }
        });
        let mut watches = Vec::new();
        for number in 0..60 {
            let mut watch = Watch::open(&client).await;
            let start = if number % 2 == 0 {
                0
            } else {
                2 + number * 37 % 200
            };
            let now = watch
                .create(from(start))
                .await
                .header
                .expect("a header")
                .revision;
            watches.push((watch, if start == 0 { now + 1 } else { start }));
        }
        writer.await.expect("all is written");
        let last = put(&client, "a", "").await;
        for (watch, start) in &mut watches {
            watch.expect(*start..=last).await;
        }
        member_has(&member, 1).await;
    });
}

/// The answers to the requests of one stream, without their headers.
async fn transcript(client: Grpc) -> Vec<pb::WatchResponse> {
    let first = put(&client, "a", "1").await;
    let second = put(&client, "a", "2").await;
    call(
        &client,
        grpc::COMPACT,
        pb::CompactionRequest {
            revision: second,
            physical: true,
        },
    )
    .await;
    let (mut watch, mut seen) = (Watch::open(&client).await, Vec::new());
    for request in [
        pb::WatchCreateRequest {
            watch_id: 1,
            prev_kv: true,
            ..key("a")
        },
        pb::WatchCreateRequest {
            watch_id: 1,
            ..key("b")
        },
        pb::WatchCreateRequest {
            range_end: "a".into(),
            ..key("b")
        },
        from(-1),
        // Without puts.
        pb::WatchCreateRequest {
            filters: vec![0],
            ..key("a")
        },
        from(first),
    ] {
        seen.push(watch.create(request).await);
    }
    seen.push(watch.next().await);
    put(&client, "a", "3").await;
    seen.push(watch.next().await);
    for watch_id in [77, 1] {
        watch
            .send(RequestUnion::CancelRequest(pb::WatchCancelRequest {
                watch_id,
            }))
            .await;
    }
    seen.push(watch.next().await);
    watch.0.close_sending().expect("closed");
    call(
        &client,
        grpc::DELETE_RANGE,
        pb::DeleteRangeRequest {
            key: "a".into(),
            ..Default::default()
        },
    )
    .await;
    seen.push(watch.next().await);
    seen.iter_mut().for_each(|answer| answer.header = None);
    seen
}

#[test]
fn ids_options_refusals_and_compactions_are_as_at_a_member() {
    let (_member, proxy) = need!(SUITE, pair(&["--namespace=n/"]));
    let other = Server::start(&need!(SUITE, programs::quorate()));
    block_on(async {
        let expected = transcript(connect(&other).await).await;
        assert!(expected.iter().any(|answer| answer.compact_revision > 0));
        assert_eq!(transcript(proxy.connect().await).await, expected);
    });
}

#[test]
fn progress_is_reported_on_request_and_at_intervals() {
    let program = need!(SUITE, programs::quorate());
    let member = Launch::new(&program)
        .flags(["--watch-progress-notify-interval=200ms"])
        .start();
    let proxy = Proxy::start(&program, &member.address(), &[]);
    block_on(async {
        let (direct, client) = (connect(&member).await, proxy.connect().await);
        let mut asking = Watch::of(&client, key("a")).await;
        let mut notified = Watch::of(
            &client,
            pb::WatchCreateRequest {
                progress_notify: true,
                ..key("a")
            },
        )
        .await;
        let revision = put(&direct, "other", "").await;
        while notified.next().await.header.expect("a header").revision < revision {}
        let mut ask = async |more: Option<_>, answers| {
            if let Some(request) = more {
                asking.create(request).await;
            }
            asking
                .send(RequestUnion::ProgressRequest(Default::default()))
                .await;
            let mut seen = Vec::new();
            for _ in 0..answers {
                let answer = asking.next().await;
                seen.push((answer.watch_id, answer.header.expect("a header").revision));
            }
            seen.sort();
            seen
        };
        assert_eq!(ask(None, 1).await, [(-1, revision)]);
        assert_eq!(ask(Some(key("b")), 2).await, [(0, revision), (1, revision)]);
    });
}

#[test]
fn a_large_revision_comes_in_fragments_to_those_who_allow_it() {
    let (member, proxy) = need!(SUITE, pair(&["--max-send-bytes=50000"]));
    block_on(async {
        let client = proxy.connect().await;
        let mut whole = Watch::of(&client, from(0)).await;
        let mut split = Watch::of(
            &client,
            pb::WatchCreateRequest {
                fragment: true,
                ..from(0)
            },
        )
        .await;
        let puts = [
            ("a1", 20_000),
            ("a2", 20_000),
            ("a3", 60_000),
            ("a4", 20_000),
        ];
        let puts = puts.map(|(key, size)| Request::RequestPut(put_request(key, &"x".repeat(size))));
        call(&connect(&member).await, grpc::TXN, txn(puts.into())).await;
        let shape = |answer: pb::WatchResponse| (answer.events.len(), answer.fragment);
        assert_eq!(shape(whole.next().await), (4, false));
        for expected in [(2, true), (1, true), (1, false)] {
            assert_eq!(shape(split.next().await), expected);
        }
    });
}

#[test]
fn a_client_that_does_not_read_costs_bounded_memory_and_loses_nothing() {
    let (member, proxy) = need!(SUITE, pair(&[]));
    block_on(async {
        let (direct, client) = (connect(&member).await, proxy.connect().await);
        let mut slow = Watch::of(&proxy.connect().await, from(0)).await;
        let mut fast = Watch::of(&client, from(0)).await;
        let (value, mut revisions) = ("x".repeat(1 << 20), Vec::new());
        // The slow client's own window takes 16 of them.
        for _ in 0..80 {
            revisions.push(put(&direct, "a", &value).await);
            fast.expect(revisions.last().copied()).await;
        }
        assert!(proxy.metric("quorate_grpc_proxy_watchers_fell_behind_total") > 0);
        let held = proxy.server.memory_kib("RssAnon:").expect("it runs");
        assert!(held < 40 << 10, "{held} KiB");
        slow.expect(revisions).await;
        member_has(&member, 1).await;
    });
}

#[test]
fn each_watcher_needs_its_own_permission_and_learns_when_it_is_lost() {
    let (_member, proxy) = need!(SUITE, pair(&[]));
    block_on(async {
        let nobody = proxy.connect().await;
        let mut early = Watch::of(&nobody, key("a")).await;
        let [root, reader] = users(&nobody).await;
        let _shared = Watch::of(&root, key("b")).await;
        for (client, reason) in [
            (&nobody, "user name is empty"),
            (&reader, "permission denied"),
        ] {
            let answer = Watch::open(client).await.create(key("b")).await;
            assert!(
                answer.canceled && answer.cancel_reason.contains(reason),
                "{answer:?}"
            );
        }
        let mut allowed = Watch::of(&reader, key("a")).await;
        allowed.expect([put(&root, "a", "").await]).await;
        let ended = early.0.next::<pb::WatchResponse>().await;
        assert_eq!(ended.expect_err("it has no user").code(), code::UNAVAILABLE);
        auth(
            &root,
            "RoleDelete",
            pb::AuthRoleDeleteRequest {
                role: "reader".into(),
            },
        )
        .await;
        put(&root, "a", "").await;
        let answer = allowed.next().await;
        assert!(
            answer.canceled && answer.cancel_reason.contains("permission denied"),
            "{answer:?}"
        );
    });
}

#[test]
fn a_watch_goes_on_at_another_member_and_ends_without_a_leader_if_asked_to() {
    let program = need!(SUITE, programs::quorate());
    let mut members = Cluster::unstarted(&program, 3);
    members.bootstrap(&[]);
    let sockets: Vec<_> = members
        .members
        .iter()
        .map(|member| member.socket())
        .collect();
    let proxy = Proxy::start(
        &program,
        &sockets[0].to_string(),
        &["--endpoints-auto-sync-interval=100ms"],
    );
    until("the proxy knows all members", || {
        let log = proxy.server.log();
        sockets
            .iter()
            .all(|socket| log.contains(&format!("http://{socket}")))
            .then_some(())
    });
    block_on(async {
        let client = proxy.connect().await;
        let write = async |client: &Grpc| {
            let request = put_request("a", "");
            let mut header = None;
            eventually("a put succeeds", async || {
                let answer = client.call::<_, pb::PutResponse>(grpc::PUT, &request).await;
                header = answer.ok().and_then(|answer| answer.header);
                header.is_some()
            })
            .await;
            header.expect("a header").revision
        };
        let before = write(&client).await;
        let mut patient = Watch::of(&client, key("a")).await;
        members.kill(0);
        let direct = Grpc::connect(sockets[1]).await.expect("a connection");
        let last = write(&direct).await;
        patient.expect(before + 1..=last).await;

        let mut strict = Watch::of(&client.clone().wanting_leader(), key("a")).await;
        members.kill(1);
        let ended = strict.0.next::<pb::WatchResponse>().await;
        assert_eq!(
            ended.expect_err("no leader").to_string(),
            "code 14: etcdserver: no leader"
        );
        members.start_with(0, &[]);
        patient.expect(last + 1..=write(&client).await).await;
    });
}

#[test]
fn a_json_client_shares_the_watch() {
    let (member, proxy) = need!(SUITE, pair(&["--namespace=n/"]));
    let mut socket = std::net::TcpStream::connect(proxy.socket).expect("a connection");
    socket.set_read_timeout(Some(TIMEOUT)).expect("an option");
    let body = r#"{"create_request":{"key":"YQ=="}}"#;
    let head = format!(
        "POST /v3/watch HTTP/1.1\r\nHost: a\r\nContent-Length: {}",
        body.len()
    );
    write!(socket, "{head}\r\n\r\n{body}").expect("sent");
    let lines = BufReader::new(socket)
        .lines()
        .map(|line| line.expect("a line"));
    let mut answers = lines.filter(|line| line.starts_with('{'));
    let mut next =
        || serde_json::from_str::<Value>(&answers.next().expect("an answer")).expect("JSON");
    assert_eq!(next()["result"]["created"], true);
    block_on(async {
        let client = proxy.connect().await;
        let _other = Watch::of(&client, key("a")).await;
        member_has(&member, 1).await;
        put(&client, "a", &"x".repeat(30_000)).await;
    });
    let pair = &next()["result"]["events"][0]["kv"];
    assert_eq!(
        (&pair["key"], &pair["value"]),
        (&json!("YQ=="), &json!("eHh4".repeat(10_000)))
    );
    drop(answers);
    block_on(member_has(&member, 0));
}
