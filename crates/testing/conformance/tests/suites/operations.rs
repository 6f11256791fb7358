//! Calls, clients and log lines that matter to an operator or a large installation: downgrades,
//! sorted streams, watches of large values, lines that tools wait for.

use std::process::Command;
use std::time::{Duration, Instant};

use conformance::ctl::Ctl;
use conformance::grpc::{self, Grpc, block_on, code};
use conformance::need;
use conformance::programs::{self, repository};
use conformance::server::{Launch, Server, http_get};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::downgrade_request::DowngradeAction;
use proto::etcdserverpb::range_request::{SortOrder, SortTarget};

/// Time limit for a change of the cluster's version. The leader checks it every four seconds.
const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn a_downgrade_can_be_cancelled_after_it_lowered_the_version() {
    let suite = "a downgrade and its end";
    let server = need!(suite, programs::quorate().map(|p| Server::start(&p)));
    // No etcdctl before 3.6 has this command, so this makes its calls and its texts.
    let downgrade = |args: &[&str]| {
        let action = match args[0] {
            "validate" => DowngradeAction::Validate,
            "enable" => DowngradeAction::Enable,
            _ => DowngradeAction::Cancel,
        };
        let request = pb::DowngradeRequest {
            action: action.into(),
            version: args.get(1).copied().unwrap_or_default().to_owned(),
        };
        let answer: Result<pb::DowngradeResponse, _> = block_on(async {
            let connection = Grpc::connect(server.socket()).await.expect("a connection");
            connection.call(grpc::DOWNGRADE, &request).await
        });
        match answer {
            Ok(done) => format!(
                "Downgrade {} success, cluster version {}",
                args[0], done.version
            ),
            Err(why) => format!("Error: {}", why.message()),
        }
    };
    let success =
        |action, version| format!("Downgrade {action} success, cluster version {version}");
    let invalid = "Error: etcdserver: invalid downgrade target version";
    let busy = "Error: etcdserver: cluster has a downgrade job in progress";
    let wait = |version: &str| {
        let wanted = format!("\"etcdcluster\":\"{version}\"");
        let until = Instant::now() + TIMEOUT;
        loop {
            let body = http_get(server.socket(), "/version")
                .expect("an answer")
                .body;
            if body.contains(&wanted) {
                return;
            }
            assert!(Instant::now() < until, "{body} is not {version}");
            std::thread::sleep(Duration::from_millis(50));
        }
    };
    wait("3.7.0");
    // The answers of etcd 3.7.1 to the same commands.
    assert_eq!(downgrade(&["cancel"]), success("cancel", "3.7"));
    assert_eq!(downgrade(&["validate", "3.6"]), success("validate", "3.7"));
    assert_eq!(downgrade(&["validate", "3.7"]), invalid);
    assert_eq!(downgrade(&["enable", "3.5"]), invalid);
    assert_eq!(
        downgrade(&["enable", "abc"]),
        "Error: etcdserver: wrong downgrade target version format"
    );
    assert_eq!(downgrade(&["enable", "3.6"]), success("enable", "3.7"));
    wait("3.6.0");
    // Long enough for the leader to look again: the downgrade is not over while a newer program
    // runs.
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(downgrade(&["enable", "3.6"]), invalid);
    assert_eq!(downgrade(&["enable", "3.5"]), busy);
    assert_eq!(downgrade(&["validate", "3.5"]), busy);
    assert_eq!(downgrade(&["cancel"]), success("cancel", "3.6"));
    wait("3.7.0");
    assert_eq!(downgrade(&["cancel"]), success("cancel", "3.7"));
    assert_eq!(downgrade(&["validate", "3.6"]), success("validate", "3.7"));
}

#[test]
fn a_streamed_range_has_the_order_of_the_same_range_in_one_answer() {
    let suite = "RangeStream in every order";
    let server = need!(suite, programs::quorate().map(|p| Server::start(&p)));
    block_on(async {
        let connection = Grpc::connect(server.socket()).await.expect("a connection");
        // More than the first piece holds. Values, versions and revisions each have their own
        // order.
        for n in (0..60).chain([3, 50, 7, 7]) {
            let put = pb::PutRequest {
                key: format!("k{:02}", n * 7 % 60).into(),
                value: format!("v{:02}", n * 13 % 60).into(),
                ..Default::default()
            };
            let _: pb::PutResponse = connection.call(grpc::PUT, &put).await.expect("put");
        }
        let targets = [
            SortTarget::Key,
            SortTarget::Version,
            SortTarget::Create,
            SortTarget::Mod,
            SortTarget::Value,
        ];
        for target in targets {
            for (limit, keys_only) in [(0, false), (15, false), (0, true), (100, true)] {
                let request = pb::RangeRequest {
                    key: "k".into(),
                    range_end: "l".into(),
                    sort_target: target as i32,
                    limit,
                    keys_only,
                    ..Default::default()
                };
                let whole: pb::RangeResponse = connection
                    .call(grpc::RANGE, &request)
                    .await
                    .expect("a range");
                let joined = streamed(&connection, &request).await.expect("a stream");
                assert_eq!(joined, whole, "{target:?}, limit {limit}, {keys_only}");
            }
            // etcd refuses these, and clients then ask for a plain range.
            let descending = pb::RangeRequest {
                key: "k".into(),
                range_end: "l".into(),
                sort_target: target as i32,
                sort_order: SortOrder::Descend as i32,
                ..Default::default()
            };
            let refused = streamed(&connection, &descending).await;
            assert_eq!(refused.unwrap_err().code(), code::UNIMPLEMENTED);
        }
    });
}

/// All messages of a streamed range as one answer.
async fn streamed(
    connection: &Grpc,
    request: &pb::RangeRequest,
) -> Result<pb::RangeResponse, grpc::Failure> {
    let mut call = connection.open(grpc::RANGE_STREAM).await?;
    call.send(request).await?;
    call.close_sending()?;
    let mut joined = pb::RangeResponse::default();
    while let Some(part) = call.next::<pb::RangeStreamResponse>().await? {
        let part = part.range_response.expect("a part of the range");
        assert!(joined.header.is_none(), "the header is in the last message");
        joined.kvs.extend(part.kvs);
        (joined.header, joined.more, joined.count) = (part.header, part.more, part.count);
    }
    Ok(joined)
}

#[test]
fn a_watch_of_large_values_fits_a_client_with_grpcs_usual_limit() {
    let suite = "Python watch of large values";
    let python = need!(suite, programs::peer("python", "bin/python"));
    let program = need!(suite, programs::quorate());
    let server = Launch::new(&program)
        .flags(["--max-request-bytes=10485760"])
        .start();
    let address = server.socket();
    let done = Command::new(&python.path)
        .arg(repository().join("crates/testing/conformance/clients/python/large_watch.py"))
        .args([address.ip().to_string(), address.port().to_string()])
        .output()
        .expect("Python starts");
    let err = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{}\n{err}", done.status);
}

#[test]
fn the_log_has_the_lines_that_tools_wait_for() {
    let suite = "log lines of maintenance";
    let etcdctl = need!(suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let program = need!(suite, programs::quorate());
    let flags = [
        "--max-snapshots=3",
        "--v2-deprecation=write-only",
        "--snapshot-catchup-entries=4321",
    ];
    let server = Launch::new(&program).flags(flags).start();
    let ctl = Ctl::new(&etcdctl, server.address());
    for value in ["1", "2", "3"] {
        assert_eq!(ctl.run(&["put", "a", value]).code, 0);
    }
    // Revisions 2 and 3 of the key go.
    assert_eq!(ctl.run(&["compact", "4", "--physical"]).code, 0);
    assert_eq!(ctl.run(&["defrag"]).code, 0);
    let lines = [
        "--max-snapshots is deprecated in 3.6 and will be decommissioned in 3.8.",
        "--v2-deprecation is deprecated and scheduled for removal in v3.8. The default value is enforced, ignoring user input.",
        "\"snapshot-catchup-entries\":4321",
        "\"msg\":\"finished scheduled compaction\",\"compact-revision\":4,\"took\":",
        "\"number-of-keys-compacted\":2,\"hash\":",
        "\"msg\":\"defragmenting\",\"path\":",
        "\"msg\":\"finished defragmenting directory\",\"path\":",
        "\"current-db-size-in-use-bytes-diff\":",
    ];
    wait_for_lines(&server, &lines);
}

#[test]
fn the_debug_log_shows_who_asks_for_which_keys_and_never_a_value() {
    let suite = "the debug log";
    let etcdctl = need!(suite, programs::peer("etcd-3.5.1", "etcdctl"));
    let program = need!(suite, programs::quorate());
    let server = Launch::new(&program).flags(["--log-level=debug"]).start();
    let ctl = Ctl::new(&etcdctl, server.address());
    let secret = "hunter2";
    assert_eq!(ctl.run(&["put", "some-key", secret]).code, 0);
    assert_eq!(ctl.run(&["get", "some-key", "some-kez"]).code, 0);
    assert_eq!(ctl.run(&["compact", "2"]).code, 0);
    assert_ne!(ctl.run(&["get", "some-key", "--rev=1"]).code, 0);
    assert_eq!(ctl.run(&["lease", "grant", "2"]).code, 0);
    ctl.run(&["watch", "watched-key", "--rev=1"]);
    // Authentication is off, so this fails, and its password must not show for all that.
    ctl.run(&["--user", &format!("alice:{secret}"), "get", "some-key"]);
    let lines = [
        "\"response type\":\"/etcdserverpb.KV/Put\"",
        "\"request content\":\"key:\\\"some-key\\\" value_size:7\"",
        "\"request content\":\"key:\\\"some-key\\\" range_end:\\\"some-kez\\\"\"",
        "\"remote\":\"127.0.0.1:",
        "\"code\":\"OutOfRange\"",
        "\"time spent\":",
        "key:\\\"watched-key\\\" start_revision:1",
        "required revision has been compacted",
        "\"msg\":\"lease expired\"",
    ];
    wait_for_lines(&server, &lines);
    assert!(!server.log().contains(secret), "a secret is in the log");
}

fn wait_for_lines(server: &Server, lines: &[&str]) {
    let until = Instant::now() + TIMEOUT;
    loop {
        let log = server.log();
        let missing: Vec<_> = lines.iter().filter(|line| !log.contains(**line)).collect();
        if missing.is_empty() {
            return;
        }
        assert!(Instant::now() < until, "not in the log: {missing:#?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}
