//! Clients that ask for more than fits into 256 MiB wait or are refused. Others are served meanwhile,
//! and the member starts again with all that it has accepted.
//!
//! The member runs in a real control group where the test may make one. Elsewhere it gets
//! `--memory-limit`. In both cases its peak is checked.

pub mod capped;
mod cgroups;
mod changed_limit;
mod large_effects;
mod loads;
mod open;
mod reports;
mod stalled;

use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use conformance::cluster::{Cluster, admin};
use conformance::ctl::Ctl;
use conformance::grpc::{self, Grpc};
use conformance::programs::Program;
use conformance::server::{Launch, Server, http_get, metric};
use conformance::snapshots::{self, Tool, text};
use conformance::suite::{self, Rng};
use conformance::{need, programs, wait};
use proto::etcdserverpb as pb;
use rustix::process::Signal;

use capped::Capped;
use loads::{Watcher, put, put_small_keys, v2_set};

const SUITE: &str = "overload";
const TOO_MANY: &str = "etcdserver: too many requests";
const EVICTED: &str = "quorate_refused_requests_total{reason=\"bodies\"}";
const TIMEOUT: Duration = Duration::from_secs(60);

fn status(member: std::net::SocketAddr) -> pb::StatusResponse {
    let path = "/etcdserverpb.Maintenance/Status";
    admin::call(member, path, &pb::StatusRequest::default()).expect("a status")
}

/// The password of `root` is `secret`.
fn enable_auth(program: &Program, server: &Server) {
    let ctl = Ctl::ours(program, server.address());
    for command in [
        "user add root:secret",
        "user grant-role root root",
        "auth enable",
    ] {
        let output = ctl.run(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(output.code, 0, "{output:?}");
    }
}

#[test]
fn v2_sets_end_in_a_refusal_and_the_member_starts_with_those_it_accepted() {
    let mut capped = Capped::start(&need!(SUITE, programs::quorate()));
    let (member, value) = (capped.server.socket(), "v".repeat(50_000));
    let set_until_refused = |client: usize| {
        let refused = (0..1_000).find_map(|number| {
            let reply = v2_set(member, &format!("{client}/{number}"), &value).expect("an answer");
            (reply.status != 201).then_some((number, reply.body))
        });
        let (accepted, why) = refused.expect("1.6 GB do not fit");
        assert!(why.contains(TOO_MANY), "{why}");
        accepted
    };
    let mut accepted: usize = thread::scope(|scope| {
        let clients: Vec<_> = (0..32)
            .map(|client| scope.spawn(move || set_until_refused(client)))
            .collect();
        clients
            .into_iter()
            .map(|client| client.join().expect("a client"))
            .sum()
    });
    assert!(accepted > 400, "only {accepted} of 50 KB");
    assert!(status(member).db_size as usize > accepted * value.len());
    // A checkpoint may have taken the memory for a moment. In the end it is the keys' share that refuses.
    let mut clients = 32..;
    wait::until(TIMEOUT, "the share of the keys is used up", || {
        accepted += set_until_refused(clients.next().expect("a number"));
        metric(member, "quorate_refused_requests_total{reason=\"v2_keys\"}") > 0
    });
    put(member, "other", 10).expect("v3 is served");
    assert_eq!(v2_set(member, "small", "1").expect("an answer").status, 201);
    for signal in [Signal::KILL, Signal::TERM] {
        capped.restart(signal);
        let all = http_get(member, "/v2/keys/?recursive=true").expect("a listing");
        assert_eq!(all.body.matches("\"value\"").count(), accepted + 1);
    }
}

#[test]
#[ignore = "takes minutes"]
fn a_member_starts_again_with_1_200_000_keys() {
    let mut capped = Capped::start(&need!(SUITE, programs::quorate()));
    let member = capped.server.socket();
    thread::scope(|scope| {
        for client in 0..4 {
            scope.spawn(move || put_small_keys(member, client, 300_000));
        }
    });
    for signal in [Signal::KILL, Signal::TERM] {
        capped.restart(signal);
        wait::until(TIMEOUT, "all keys are back", || {
            metric(member, "etcd_debugging_mvcc_keys_total") == 1_200_000
        });
        capped.check();
    }
}

#[test]
#[ignore = "takes minutes"]
fn concurrent_large_writes_keep_a_cluster_within_its_limit() {
    let mut cluster = Cluster::unstarted(&need!(SUITE, programs::quorate()), 3);
    let repository = tempfile::tempdir().expect("a directory");
    let backups = format!("--backup-url=file://{}", repository.path().display());
    cluster.bootstrap(&["--memory-limit=256MiB", &backups]);
    thread::scope(|scope| {
        for client in 0..64 {
            let member = cluster.address(client % 3);
            scope.spawn(move || {
                for _ in 0..4 {
                    admin::persist(TIMEOUT, || put(member, &client.to_string(), 1_400_000))
                        .expect("a put");
                }
            });
        }
    });
    cluster.compare_hashes(&[0, 1, 2]).expect("equal data");
    for member in 0..3 {
        let peak_mib = cluster.peak_kib(member) >> 10;
        assert!(peak_mib < 256, "member {member}: {peak_mib} MiB");
    }
}

#[test]
fn refreshes_of_a_large_v2_value_cost_no_memory() {
    let mut capped = Capped::start(&need!(SUITE, programs::quorate()));
    let (member, value) = (capped.server.socket(), "v".repeat(300_000));
    assert_eq!(
        v2_set(member, "a?ttl=999", &value)
            .expect("an answer")
            .status,
        201
    );
    for _ in 0..500 {
        let refreshed = v2_set(member, "a?ttl=999&refresh=true&noValueOnSuccess=true", "");
        assert_eq!(refreshed.expect("an answer").status, 200);
    }
    capped.restart(Signal::TERM);
    assert!(
        http_get(member, "/v2/keys/a")
            .expect("the key")
            .body
            .contains(&value)
    );
    assert_eq!(v2_set(member, "b", &value).expect("an answer").status, 201);
}

#[test]
fn v2_sets_keep_to_the_quota_until_keys_are_deleted() {
    let program = need!(SUITE, programs::quorate());
    let server = Launch::new(&program)
        .flags(["--quota-backend-bytes=2000000"])
        .start();
    let (member, value) = (server.socket(), "v".repeat(50_000));
    let set = |number: usize| v2_set(member, &format!("dir/{number}"), &value).expect("an answer");
    let refused = (0..50)
        .map(set)
        .position(|reply| reply.body.contains("database space exceeded"));
    assert_eq!(refused, Some(39));
    assert!(status(member).errors.concat().contains("NOSPACE"));
    let deleted = conformance::server::http(member, "DELETE", "/v2/keys/dir?recursive=true", "");
    assert_eq!(deleted.expect("an answer").status, 200);
    assert_eq!(set(0).status, 201);
    wait::until(TIMEOUT, "the alarm ends", || {
        status(member).errors.is_empty()
    });
}

#[test]
#[ignore = "fills the memory, which is slow"]
fn many_clients_list_20_mb_of_v2_keys_at_once_beside_others_that_do_not_read() {
    let mut capped = Capped::start(&need!(SUITE, programs::quorate()));
    let (member, value) = (capped.server.socket(), "v".repeat(50_000));
    for number in 0..400 {
        let reply = v2_set(member, &format!("{}/{number}", number % 7), &value);
        assert_eq!(reply.expect("an answer").status, 201);
    }
    let path = "/v2/keys/?recursive=true";
    let _stalled: Vec<TcpStream> = (0..100).map(|_| loads::unread_get(member, path)).collect();
    thread::scope(|scope| {
        for _ in 0..20 {
            scope.spawn(|| {
                let all = http_get(member, path).expect("a listing").body;
                assert_eq!(all.matches("\"value\"").count(), 400);
                assert!(all.len() > 20_000_000 && all.ends_with("}]}}\n"));
            });
        }
        put(member, "other", 10).expect("others are served");
    });
    capped.restart(Signal::TERM);
}

#[test]
#[ignore = "fills the memory, which is slow"]
fn watchers_that_arrive_one_by_one_and_never_read_keep_no_reader_from_its_events() {
    let mut capped = Capped::start(&need!(SUITE, programs::quorate()));
    let member = capped.server.socket();
    for number in 0..100 {
        put(member, &format!("key{number}"), 200_000).expect("a put");
    }
    let mut stalled = Vec::new();
    for kind in Watcher::ALL {
        for _ in 0..110 {
            stalled.push(kind.open(member));
            // The next one comes when this one has begun to catch up, so that they share no read.
            put(member, "other", 10).expect("others are served");
            thread::sleep(Duration::from_millis(10));
        }
    }
    let revision = admin::revision(member).expect("a revision");
    let reading = async {
        let connection = Grpc::connect(member).await.expect("a connection");
        let mut watch = connection.open(grpc::WATCH).await.expect("a stream");
        watch.send(&loads::watch_all()).await.expect("sent");
        let mut next = 2;
        while next <= revision {
            let response: pb::WatchResponse = watch.next().await.expect("events").expect("no end");
            for event in response.events {
                assert_eq!(event.kv.expect("a pair").mod_revision, next);
                next += 1;
            }
        }
    };
    grpc::block_on(reading);
    capped.restart(Signal::TERM);
}

#[test]
fn a_tool_that_is_short_of_memory_says_so_and_goes_on() {
    let program = need!(SUITE, programs::quorate());
    let (_, high) = need!(SUITE, capped::memory_high(&program, 1 << 30));
    let (server, scratch) = (
        Launch::new(&program).start(),
        tempfile::tempdir().expect("a folder"),
    );
    let file = scratch.path().join("snapshot");
    snapshots::save(&Ctl::ours(&program, server.address()), &file);
    let tool = Tool::ours(&high.around(&program));
    for (limit, warnings) in [(1 << 30, 0), (4096, 1)] {
        high.set(limit);
        let dir = scratch.path().join(limit.to_string());
        let answer = tool.run(&["snapshot", "restore", text(&file), "--data-dir", text(&dir)]);
        let warned = answer.err.matches("memory is short").count();
        assert_eq!((answer.code, warned), (0, warnings), "{answer:?}");
    }
}

#[test]
fn a_burst_of_logins_with_one_password_is_accepted() {
    let program = need!(SUITE, programs::quorate());
    let server = Launch::new(&program).flags(["--bcrypt-cost=12"]).start();
    enable_auth(&program, &server);

    grpc::block_on(async {
        let client = Grpc::connect(server.socket()).await.expect("a connection");
        let mut logins = tokio::task::JoinSet::new();
        for client in vec![client; 500] {
            logins.spawn(async move {
                let request = pb::AuthenticateRequest {
                    name: "root".into(),
                    password: "secret".into(),
                };
                let login = client.call::<_, ()>("/etcdserverpb.Auth/Authenticate", &request);
                login.await.expect("a token");
            });
        }
        logins.join_all().await;
    });
}

#[test]
fn many_small_unfinished_requests_stay_within_the_limit() {
    let program = need!(SUITE, programs::quorate());
    let mut capped = Capped::within(&program, 128 << 20, |launch| launch);
    let member = capped.server.socket();
    put(member, "witness", 10).expect("a put");

    // Together they have 216 MB.
    let stalled: Vec<_> = (0..60)
        .map(|_| loads::unfinished_small_puts(member))
        .collect();
    capped.check();
    assert!(metric(member, EVICTED) > 0);
    let value = http_get(member, "/v3/text/witness").map(|reply| reply.body.len());
    assert_eq!(value, Ok(10));

    drop(stalled);
    wait::until(TIMEOUT, "room for puts", || {
        put(member, "key", 60_000).is_ok()
    });
}

#[test]
fn calls_that_never_reach_their_declared_length_do_not_block_writes() {
    let program = need!(SUITE, programs::quorate());
    let mut capped = Capped::within(&program, 128 << 20, |launch| launch);
    let member = capped.server.socket();
    let request = grpc::put_request("stalled", vec![0; 60_000]);

    grpc::block_on(async {
        // Together they have 216 MB.
        let mut stalled = Vec::new();
        for _ in 0..60 {
            let client = Grpc::connect(member).await.expect("a connection");
            let client = client.with_header("content-length", "70000");
            for _ in 0..60 {
                let mut call = client.open(grpc::PUT).await.expect("a call");
                // The member may reject the call before it has read the message.
                let _ = call.send(&request).await;
                stalled.push(call);
            }
        }

        wait::until(TIMEOUT, "a full budget", || metric(member, EVICTED) > 0);
        let puts = tokio::task::spawn_blocking(move || {
            wait::until(TIMEOUT, "room for puts", || {
                (0..3).all(|_| put(member, "key", 60_000).is_ok())
            });
        });
        puts.await.expect("puts while the calls are open");
    });
    capped.check();
}

/// `QUORATE_SEED` chooses other mixes, `QUORATE_ROUNDS` more of them. With the usual seed, stalled
/// clients come when v2 keys and caches have filled most of the memory.
#[test]
fn random_mixes_of_all_loads_never_kill_a_member() {
    const CLIENTS: u64 = 24;
    const ROUND: Duration = Duration::from_secs(4);
    let mut capped = Capped::start(&need!(SUITE, programs::quorate()));
    let (member, seed) = (capped.server.socket(), suite::number("QUORATE_SEED", 6));
    let mut rng = Rng(seed);
    put(member, "witness", 10).expect("a put");
    for round in 0..suite::number("QUORATE_ROUNDS", 4) {
        let mix: Vec<_> = (0..1 + rng.below(5))
            .map(|_| loads::pick(&mut rng))
            .collect();
        let names: Vec<_> = mix.iter().map(|(name, _)| name).collect();
        suite::note(&format!(
            "{SUITE}: QUORATE_SEED={seed}, round {round}: {names:?}"
        ));
        let (is_over, until) = (AtomicBool::new(false), Instant::now() + ROUND);
        thread::scope(|scope| {
            for client in 0..CLIENTS as usize {
                let (load, mut rng, is_over) =
                    (mix[client % mix.len()].1, Rng(rng.next_u64()), &is_over);
                scope.spawn(move || {
                    let mut stalled = Vec::new();
                    while !is_over.load(Ordering::Relaxed)
                        && Instant::now() < until
                        && stalled.len() < 25
                    {
                        stalled.extend(load(member, &mut rng));
                    }
                    thread::sleep(until.saturating_duration_since(Instant::now()));
                });
            }
            while Instant::now() < until {
                let value = http_get(member, "/v3/text/witness").map(|reply| reply.body.len());
                is_over.store(value != Ok(10), Ordering::Relaxed);
                assert_eq!(value, Ok(10), "{}", capped.server.log());
                thread::sleep(Duration::from_millis(100));
            }
        });
        capped.check();
    }
    capped.restart(Signal::KILL);
}
