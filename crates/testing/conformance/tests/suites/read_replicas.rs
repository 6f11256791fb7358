//! `--read-replica`. The suites `auto` and `secure` test the other ways to add one.

use conformance::cluster::{Cluster, Parameters, Plan, TIMEOUT, admin};
use conformance::ctl::Ctl;
use conformance::server::{Launch, http, http_get, metric};
use conformance::{need, programs, wait};

const SUITE: &str = "read replicas";

#[test]
fn a_replica_serves_every_api_and_no_stale_read() {
    let ours = need!(SUITE, programs::quorate());
    let parameters = Parameters {
        read_replicas: 1,
        ..Parameters::plain(1)
    };
    let mut cluster = Plan::with(parameters).start().expect("a cluster");
    let voter = cluster.address(0);
    let replica = cluster.address(1);
    let ctl = Ctl::ours(&ours, replica.to_string());
    let run = |line: &str| ctl.run(&line.split(' ').collect::<Vec<_>>());
    let ok = |line: &str| {
        wait::for_answer(TIMEOUT, line, || Some(run(line)).filter(|it| it.code == 0)).out
    };
    let revision = |at| admin::persist(TIMEOUT, || admin::revision(at)).expect("a read");
    for round in 0..20 {
        let (writer, reader) = [(voter, replica), (replica, voter)][round % 2];
        admin::persist(TIMEOUT, || admin::put(writer, "n", Vec::new())).expect("a write");
        assert!(revision(reader) >= round as i64 + 2);
    }
    let watch = ctl.follow(&["watch", "a", "--rev=1"]);
    let granted = ok("lease grant 600");
    let lease = granted.split(' ').nth(1).expect("an ID");
    ok(&format!("put a b --lease={lease}"));
    assert_eq!(watch.lines(3), ["PUT", "a", "b"]);
    assert!(ok(&format!("lease keep-alive --once {lease}")).contains("TTL(600)"));
    assert!(ok(&format!("lease timetolive --keys {lease}")).contains("[a]"));
    for (method, path, body, part) in [
        ("POST", "/v3/kv/range", r#"{"key":"YQ=="}"#, "Yg=="),
        ("PUT", "/v2/keys/old?value=kept", "", "kept"),
        ("GET", "/v2/keys/old?quorum=true", "", "kept"),
        ("GET", "/readyz?verbose", "", "[+]non_learner ok"),
    ] {
        wait::until(TIMEOUT, path, || {
            let reply = http(replica, method, path, body);
            reply.is_ok_and(|it| it.status < 300 && it.body.contains(part))
        });
    }

    let status = wait::for_answer(TIMEOUT, "the role", || {
        let flags = ["status".to_owned(), format!("--endpoints={replica}")];
        let ended = Launch::new(&ours).bare().flags(flags).run_to_end();
        Some(ended.output).filter(|text| text.contains("read replica"))
    });
    assert!(!status.contains("promote"), "{status}");
    let refusal = run(&format!(
        "member promote {:x}",
        cluster.id(1).expect("an ID")
    ));
    assert!(
        refusal.err.contains("without --read-replica"),
        "{refusal:?}"
    );

    cluster.kill(0);
    wait::until(TIMEOUT, "the loss of the leader", || {
        metric(replica, "etcd_server_has_leader") == 0
    });
    assert_eq!(http_get(replica, "/health").expect("a reply").status, 503);
    assert_ne!(run("get a --command-timeout=300ms").code, 0);
    assert_eq!(ok("get a --consistency=s"), "a\nb\n");
    cluster.start_with(0, &["--read-replica"]);
    cluster.wait_log(0, "ignoring --read-replica");
    cluster.wait_ready(1).expect("it serves again");

    ok("user add root:secret");
    ok("auth enable");
    assert!(run("get a").err.contains("user name is empty"));
    assert_eq!(ok("get a --user=root:secret"), "a\nb\n");
}

#[test]
fn replicas_leave_room_for_one_learner_and_can_be_converted() {
    let mut cluster = Cluster::unstarted(&need!(SUITE, programs::quorate()), 1);
    cluster.start_with(0, &["--read-replica"]);
    cluster.wait_log(0, "--read-replica cannot bootstrap");
    cluster.wait_end(0).expect("an exit");
    cluster.bootstrap(&[]);
    cluster.add_replica().expect("a replica");
    cluster.add_replica().expect("a replica");
    cluster.kill(2);
    cluster[2].is_replica = false;
    cluster.start(2).expect("it starts");
    cluster.id(2).expect("it runs as an ordinary learner");
    let next = cluster.add_unstarted();
    let url = cluster.members[next].peer_url();
    let refusal = admin::member_add(cluster.address(0), &url, true).expect_err("the limit");
    assert!(refusal.message().contains("too many learner"), "{refusal}");
    cluster.promote(2, 0).expect("a voter");
}
