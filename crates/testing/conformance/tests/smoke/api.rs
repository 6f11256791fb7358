//! The interfaces of one member.

use conformance::cluster::{Cluster, Parameters, TIMEOUT};
use conformance::ctl::Ctl;
use conformance::dns::{Resolved, resolve};
use conformance::process::Process;
use conformance::server::http;
use conformance::wait;
use rustix::process::{Signal, kill_process};

use crate::{assert_has, ok, plan, single, start};

/// An `etcdctl` without credentials.
fn etcdctl(cluster: &Cluster) -> Ctl {
    Ctl::ours(cluster.program(0), cluster[0].client_url())
}

#[test]
fn keys_have_a_history_until_it_is_compacted() {
    let cluster = single();
    let ctl = |line| cluster.try_etcdctl(0, line);
    assert_eq!(ok(ctl("put a 1")), "OK\n");
    ok(ctl("put a 2"));
    ok(ctl("put ab 3"));
    assert_eq!(ok(ctl("get a --prefix")), "a\n2\nab\n3\n");
    assert_eq!(ok(ctl("get a --rev=2")), "a\n1\n");
    assert_eq!(ok(ctl("del a --prefix")), "2\n");
    ok(ctl("compact 4"));
    assert_has(&ctl("get a --rev=2").err, "has been compacted");
}

#[test]
fn a_transaction_takes_the_branch_that_its_comparison_selects() {
    let cluster = single();
    let txn = "version(\"a\") = \"0\"\n\nput a created\n\nput a existed\n\n";
    for (verdict, pair) in [("SUCCESS", "a\ncreated\n"), ("FAILURE", "a\nexisted\n")] {
        assert_has(&ok(etcdctl(&cluster).run_with(&["txn"], txn)), verdict);
        assert_eq!(cluster.etcdctl(0, "get a"), pair);
    }
}

#[test]
fn a_watch_sees_a_key_end_with_its_lease() {
    let cluster = single();
    let watch = etcdctl(&cluster).follow(&["watch", "a", "--rev=1"]);
    let granted = cluster.etcdctl(0, "lease grant 600");
    let lease = granted.split(' ').nth(1).expect("an ID");
    cluster.etcdctl(0, &format!("put a b --lease={lease}"));
    assert_eq!(watch.lines(3), ["PUT", "a", "b"]);
    assert_has(
        &cluster.etcdctl(0, &format!("lease keep-alive --once {lease}")),
        "TTL(600)",
    );
    cluster.etcdctl(0, &format!("lease revoke {lease}"));
    assert_eq!(watch.lines(2), ["DELETE", "a"]);
}

#[test]
fn a_lease_expires() {
    let cluster = single();
    cluster.etcdctl(0, "lease grant 2");
    wait::until(TIMEOUT, "the expiry", || {
        cluster.etcdctl(0, "lease list") == "found 0 leases\n"
    });
}

#[test]
fn a_lock_passes_to_the_next_client_when_it_is_released() {
    let cluster = single();
    let lock = || etcdctl(&cluster).follow(&["lock", "job", "--ttl=600"]);
    let holder = lock();
    assert_has(&holder.line(TIMEOUT).expect("the lock"), "job/");
    let waiter = lock();
    wait::until(TIMEOUT, "the second client waits", || {
        cluster
            .etcdctl(0, "get job/ --prefix")
            .matches("job/")
            .count()
            == 2
    });
    assert_eq!(waiter.line(std::time::Duration::from_millis(200)), None);
    kill_process(holder.pid(), Signal::TERM).expect("it runs");
    assert_has(&waiter.line(TIMEOUT).expect("the lock"), "job/");
}

#[test]
fn the_json_gateway_shares_its_keys_with_grpc() {
    let cluster = single();
    let post = |path, body| http(cluster.address(0), "POST", path, body).expect("a response");
    assert_eq!(
        post("/v3/kv/put", r#"{"key":"YQ==","value":"Yg=="}"#).status,
        200
    );
    assert_has(
        &post("/v3/kv/range", r#"{"key":"YQ=="}"#).body,
        r#""value":"Yg==""#,
    );
    assert_eq!(cluster.etcdctl(0, "get a"), "a\nb\n");
}

#[test]
fn the_v2_api_sets_and_compares_keys() {
    let cluster = single();
    let put = |path| http(cluster.address(0), "PUT", path, "").expect("a response");
    assert_eq!(put("/v2/keys/a?value=b").status, 201);
    assert_eq!(put("/v2/keys/a?value=c&prevValue=other").status, 412);
    assert_eq!(ok(etcdctl(&cluster).api("2").run(&["get", "/a"])), "b\n");
}

#[test]
fn a_user_needs_its_password_and_has_only_its_permissions() {
    let cluster = start(Parameters {
        users: true,
        ..Parameters::plain(1)
    });
    cluster.etcdctl(0, "role add app");
    cluster.etcdctl(0, "role grant-permission app readwrite /app/ --prefix");
    cluster.etcdctl(0, "user add ann:right");
    cluster.etcdctl(0, "user grant-role ann app");
    let ctl = etcdctl(&cluster);
    let put = |key, user| ctl.run(&["put", key, "1", "--dial-timeout=15s", "--user", user]);
    ok(put("/app/a", "ann:right"));
    assert_has(&put("/other", "ann:right").err, "permission denied");
    assert_has(&put("/app/a", "ann:wrong").err, "authentication failed");
    assert_has(&ctl.run(&["get", "/app/a"]).err, "user name is empty");
}

#[test]
fn a_registered_service_appears_in_dns() {
    let cluster = plan(Parameters::plain(1)).dns().start().expect("a member");
    let line = format!(
        "service register web 127.0.0.7:80 --endpoints={}",
        cluster.address(0)
    );
    let _instance = Process::spawn(&mut cluster.tool(0, &line));
    let expected = Ok(Resolved::Addresses(vec!["127.0.0.7".into()]));
    wait::until(TIMEOUT, "the record", || {
        resolve(cluster[0].dns_socket(), "web") == expected
    });
}

#[test]
fn the_console_is_served() {
    let page = single().get(0, "/console/").expect("a response");
    assert_eq!(page.status, 200);
    assert_has(page.header("content-type").expect("a type"), "text/html");
}

#[test]
fn metrics_follow_the_store() {
    let cluster = single();
    ok(cluster.try_etcdctl(0, "put a b"));
    let names = [
        "etcd_server_has_leader",
        "etcd_debugging_mvcc_current_revision",
    ];
    assert_eq!(cluster.metrics(0, names), Ok([1.0, 2.0]));
}
