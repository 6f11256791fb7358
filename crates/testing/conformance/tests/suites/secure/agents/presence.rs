//! An agent keeps its host's record, obeys its drain, and stops or leaves cleanly.

use std::net::TcpListener;

use super::*;

/// The revisions and the leases of the keys with a prefix.
fn stored(node: &Member, prefix: &str) -> Value {
    let said = node.ctl(&format!("get {prefix} --prefix -w json"));
    serde_json::from_str::<Value>(&said).expect(&said)["kvs"].take()
}

fn keys(node: &Member, prefix: &str) -> String {
    let said = node.ctl(&format!("get {prefix} --prefix --keys-only"));
    Vec::from_iter(said.split_whitespace()).join(" ")
}

impl Host {
    /// Its lease outlasts the test.
    fn define_lasting(&self, service: &str, more: &str) {
        let text = format!("name: {service}\nid: a\nport: 80\nttl: 1h\n{more}");
        (self.home).write(&format!("a/services.d/{service}.yaml"), text);
    }

    #[track_caller]
    fn until_withdrawn(&self, service: &str) {
        wait::until(LIMIT, service, || {
            resolve((self.home.socket().ip(), 8600).into(), service)
                == Ok(Resolved::Addresses(Vec::new()))
        });
    }
}

#[test]
fn the_record_follows_the_agent_and_an_idle_one_writes_nothing() {
    let [one] = cluster("--set ETCD_LISTEN_METRICS_URLS=http://127.0.0.1:2381");
    let mut host = Host::join(11, &agent_token(&one, "apps"));
    host.define("web", "10.0.0.1");
    host.home.write("a/services.d/broken.yaml", "nme: db\n");
    until_listed(&one, "app11", "instance_count", 1);
    let listed = until_listed(&one, "app11", "problem_count", 1);
    assert_eq!(listed["state"], "alive");
    assert_eq!(listed["address"], "127.0.0.11");
    assert_eq!(listed["version"], env!("CARGO_PKG_VERSION"));
    assert!(listed["certificate_expires"].as_u64() > Some(now()));
    assert_has(&one.ok("host list --problems --dir m"), "broken.yaml");

    // Four renewals span more than one TTL, and at least two heartbeats.
    let metric = |port, line: &str| -> f64 {
        let page = conformance::server::http_get(port, "/metrics")
            .expect("metrics")
            .body;
        let lines = page.lines().filter(|one| one.starts_with(line));
        lines
            .filter_map(|one| one.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    };
    let calls = || {
        metric(
            ([127, 0, 0, 1], 2381).into(),
            "grpc_server_msg_received_total",
        )
    };
    let renewals = || {
        metric(
            ([127, 0, 0, 11], 8500).into(),
            "quorate_agent_renewals_total",
        )
    };
    let (before, first) = (stored(&one, "quorate/"), renewals());
    let (began, first_calls) = (std::time::Instant::now(), calls());
    wait::until(LIMIT, "renewals", || renewals() >= first + 7.0);
    let count = calls() - first_calls;
    assert!(
        (6.0..=began.elapsed().as_secs_f64()).contains(&count),
        "{count}"
    );
    assert_eq!(stored(&one, "quorate/"), before);

    one.ctl("del quorate/hosts/apps/app11/ --prefix");
    until_listed(&one, "app11", "state", "alive");
    host.terminate();
    until_listed(&one, "app11", "state", "stopped");
    host.restart("");
    until_listed(&one, "app11", "state", "alive");
    host.stop();
    wait::until(LIMIT, "the explanation", || {
        let said = run(one
            .quorate("service list web")
            .env("QUORATE_ETCDCTL_CONF", one.path("m/etcdctl.conf")));
        said.out.contains("gone: its host failed at 20")
    });
}

#[test]
fn a_restart_writes_no_unchanged_instance_and_removes_those_without_a_file() {
    let [one] = cluster("");
    let mut host = Host::join(11, &agent_token(&one, "apps"));
    let service = TcpListener::bind("127.0.0.11:80").expect("a port");
    host.define_lasting("Kept", "");
    host.define_lasting("gone", "");
    host.define_lasting("web", "check: tcp\ncheck-interval: 1h\n");
    for name in ["kept", "gone", "web"] {
        host.until_resolved(name, "127.0.0.11");
    }
    let kept = || ["Kept", "kept"].map(|name| stored(&one, &format!("services/{name}/")));
    let before = kept();
    assert!(before.iter().all(Value::is_array));

    drop(service);
    host.terminate();
    assert_has(&one.ctl("get services/web/a"), "Failing");

    // A full store accepts deletions, but no lease and no put.
    let identity = one.identity("m/admin");
    let alarm = r#"{"action":"ACTIVATE","memberID":"1","alarm":"NOSPACE"}"#;
    let raised = identity.http(one.socket(), "POST /v3/maintenance/alarm", "", alarm);
    assert_eq!(raised.expect("a response").status, 200);
    fs::remove_file(host.home.path("a/services.d/gone.yaml")).expect("a file");
    host.restart("");
    wait::until(LIMIT, "the removal", || {
        keys(&one, "services/gone/").is_empty()
    });
    host.until_resolved("kept", "127.0.0.11");
    assert_eq!(kept(), before);

    one.ctl("alarm disarm");
    host.until_status("2 registered, 0 pending");
    until_listed(&one, "app11", "state", "alive");
    assert_eq!(kept(), before);
}

#[test]
fn a_drain_covers_later_instances_and_outlasts_leaving() {
    let [mut one] = cluster("");
    let token = agent_token(&one, "apps");
    let [mut host, other] = [11, 12].map(|number| Host::join(number, &token));
    host.define_lasting("web", "");
    other.until_resolved("web", "127.0.0.11");
    until_listed(&one, "app11", "instance_count", 1);
    let denied = run(&mut other.command("host drain app11"));
    assert_has(&denied.err, "may drain only itself");

    one.ok("host drain app11 --reason disk --command-timeout 60s --dir m");
    other.until_withdrawn("web");
    host.define_lasting("db", "");
    let _registrar = Process::spawn(&mut host.command("service register cache 127.0.0.11:81"));
    let drained = || {
        one.ctl("get services/ --prefix")
            .matches("host drain: disk")
            .count()
    };
    wait::until(LIMIT, "three drained instances", || drained() == 3);
    ok(&mut host.command("service drain web a --reason own"));
    let said = run(&mut host.command("service undrain db a")).err;
    assert_has(&said, "stays drained with its host");

    ok(&mut host.command("host leave --data-dir a --delay 0s"));
    assert_eq!(
        keys(&one, "services/"),
        "services/cache/127.0.0.11:81 services/web/a@drained"
    );
    until_listed(&one, "app11", "state", "left");
    host.until_status("this host has left");
    host.restart("");
    wait::until(LIMIT, "the return", || drained() == 3);
    let puts = one.ctl("get services/db/a -w json");
    assert_has(&puts, r#""version":1,"#);

    one.ok("host undrain app11 --dir m");
    other.until_resolved("db", "127.0.0.11");
    other.until_resolved("cache", "127.0.0.11");
    wait::until(LIMIT, "its own drain", || {
        one.ctl("get services/web/a").contains(r#""Reason":"own""#)
    });

    // It may not register this one, which must not delay its departure.
    one.ctl("role revoke-permission agent/apps services/ --prefix");
    for name in ["web", "db", "cache"] {
        one.ctl(&format!(
            "role grant-permission agent/apps readwrite services/{name}/ --prefix"
        ));
    }
    host.define_lasting("denied", "");
    host.until_status("1 pending");
    ok(&mut host.command("host leave --delay 0s"));
    wait::until(LIMIT, "the registrar's withdrawal", || {
        one.ctl("get services/cache/ --prefix")
            .contains("the host is leaving")
    });
    one.fails("host forget app11 --dir m", "is running");

    host.restart("");
    host.until_status("2 registered");
    one.kill();
    let answer = run(&mut host.command("host leave --data-dir a --delay 1h"));
    assert_eq!(answer.code, 1, "{answer:?}");
    assert_has(&answer.err, "may stay until their leases expire");
}

#[test]
fn a_replacement_serves_the_address_and_id_of_a_dead_host_at_once() {
    let [one] = cluster("");
    let token = agent_token(&one, "apps");
    let [mut dead, new] = [11, 12].map(|number| Host::join(number, &token));
    let file = "name: web\nid: a\naddress: 10.0.0.1:80\n";
    (dead.home).write("a/services.d/web.yaml", format!("{file}ttl: 1h\n"));
    new.until_resolved("web", "10.0.0.1");
    dead.stop();

    new.home.write("a/services.d/web.yaml", file);
    new.until_status("1 registered, 0 pending");
    until_listed(&one, "app11", "state", "failed");
    one.ok("host forget app11 --dir m");
    wait::until(LIMIT, "the takeover", || {
        keys(&one, "services/") == "services/web/a"
    });
    assert_has(&one.ctl("get services/web/a"), "apps/app12");
}
