//! An operator sees and manages the hosts.

use conformance::cluster::admin;
use conformance::programs::Program;
use conformance::server::{Launch, Server, free_ports, http_get};

use super::*;

/// 2026-01-01T00:00:00Z.
const THEN: u64 = 1_767_225_600;

/// A server without authentication, whose records the test writes as agents and members would.
struct Fleet(Server);

impl Fleet {
    fn start(program: &Program, flags: &str) -> Fleet {
        let fleet = Fleet(Launch::new(program).flags(flags.split_whitespace()).start());
        assert_has(&fleet.run("host list", 0), "knows no hosts");
        assert!(!fleet.run("status", 0).contains("Hosts"));

        fleet.agent("apps/app1", 1, json!({"instances": ["web/1"]}));
        fleet.part("apps/app1/alive", json!({}));
        fleet.part(
            "apps/app1/enrollment",
            json!({"expires": now() + 2_000_000}),
        );
        fleet.instance("web/1", 1, "apps/app1");

        fleet.agent("apps/app2", 2, json!({"instances": ["web/2", "db/2"]}));
        fleet.part("apps/app2/absence", json!({"since": THEN + 60}));

        let hostile = json!({
            "version": "0.5.1\x1b[2J",
            "problems": ["web.yaml is invalid\x1b[2J\nforged"],
            "problem_count": 3,
        });
        fleet.agent("db/app1", 3, hostile);
        fleet.part("db/app1/alive", json!({}));
        fleet.part("db/app1/enrollment", json!({"expires": now() + 3_600}));

        let left = json!({"activity": "left", "instances": ["web/4"]});
        fleet.agent("-/solo", 4, left);
        fleet.part("apps/old/enrollment", json!({"address": "127.0.0.5"}));
        fleet
    }

    fn put(&self, key: &str, value: &Value) {
        admin::put(self.0.socket(), key, value.to_string().into()).expect("a put");
    }

    fn part(&self, key: &str, mut value: Value) {
        value["format"] = json!(1);
        self.put(&format!("quorate/hosts/{key}"), &value);
    }

    fn agent(&self, host: &str, number: u8, mut facts: Value) {
        let fields = facts.as_object_mut().expect("an object");
        fields.entry("version").or_insert(json!("0.10.0"));
        facts["since"] = json!(THEN);
        facts["address"] = json!(format!("127.0.0.{number}"));
        self.part(&format!("{host}/agent"), facts);
    }

    fn instance(&self, name: &str, number: u8, host: &str) {
        let value = json!({"Addr": format!("127.0.0.{number}:80"), "Meta": {"quorate_host": host}});
        self.put(&format!("services/{name}"), &value);
    }

    /// Both outputs, with single spaces between the words.
    #[track_caller]
    fn run(&self, line: &str, code: i32) -> String {
        let mut command = Command::new(need!(SUITE, programs::quorate()).path);
        command
            .args(line.split(' '))
            .env("QUORATE_ETCDCTL_CONF", "");
        let answer = run(command.args(["--endpoints", &self.0.address()]));
        assert_eq!(answer.code, code, "{line}: {answer:?}");
        let said = answer.out + &answer.err;
        assert!(!said.contains('\x1b'), "{said}");
        Vec::from_iter(conformance::process::words(&said)).join(" ")
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        let said = self.run(&format!("{line} -w json"), 0);
        serde_json::from_str(&said).expect(&said)
    }

    /// The last digit of each listed host's address.
    #[track_caller]
    fn listed(&self, filter: &str) -> String {
        let list = self.json(format!("host list {filter}").trim_end());
        let hosts = list["hosts"].as_array().expect("hosts").iter();
        let digits = hosts.filter_map(|host| host["address"].as_str()?.chars().last());
        digits.collect()
    }
}

#[test]
fn hosts_are_listed_filtered_and_summed_up_also_in_etcd() {
    for program in [programs::quorate(), programs::etcd("etcd-3.4")] {
        let fleet = Fleet::start(&need!(SUITE, program), "");
        let table = fleet.run("host list", 0);
        assert_has(
            &table,
            "\napp2 apps 127.0.0.2 failed 2026-01-01T00:01:00Z 0.10.0 - 2 0 -\n",
        );
        assert_has(&table, "\nold apps 127.0.0.5 unknown - - - - - -\n");
        for (filter, expected) in [
            ("", "41253"),
            ("APP1", "13"),
            ("db/app1 solo", "43"),
            ("--group apps", "125"),
            ("--state failed,left", "42"),
            ("--group db --state failed", ""),
            ("--problems", "3"),
            ("--expires-within 7d", "3"),
            ("--version-below 0.6", "53"),
        ] {
            assert_eq!(fleet.listed(filter), expected, "{filter}");
        }
        assert_has(
            &fleet.run("host list --problems", 0),
            "Problems of db/app1:\n web.yaml is invalid\\u{1b}[2J\\nforged\n 2 more",
        );
        for (mistake, code, part) in [
            (
                "app1 app3",
                1,
                "did you mean apps/app1, apps/app2, db/app1?",
            ),
            ("--group app", 1, "knows no host in the group"),
            ("--state dead", 128, "expected alive, stopped"),
            ("--expires-within 7", 128, "such as 7d"),
            ("--version-below new", 128, "such as 1.2.3"),
        ] {
            assert_has(&fleet.run(&format!("host list {mistake}"), code), part);
        }

        let status = fleet.run("status --command-timeout 30s", 0);
        assert_has(
            &status,
            "2 alive, 1 left, 1 failed, 1 unknown; 1 with problems; 1 with a cert",
        );
        assert_has(&status, "version 0.10.0 (3), ");
        let status = fleet.json("status --command-timeout 30s");
        assert_eq!(status["health"], "healthy");
        assert_eq!(status["hosts"]["states"]["failed"], 1);

        let services = fleet.run("service list web", 0);
        assert_has(&services, "web 1 127.0.0.1:80 1 - passing apps/app1\n");
        assert_has(
            &services,
            "web 2 - - - gone: its host failed at 2026-01-01T00:01:00Z apps/app2\n",
        );
        assert_has(
            &services,
            "gone: its host left at 2026-01-01T00:00:00Z solo",
        );
        assert!(!services.contains("db"), "{services}");
    }
}

#[test]
fn a_drain_that_no_agent_obeys_fails_and_only_a_dead_host_is_forgotten() {
    let fleet = Fleet::start(&need!(SUITE, programs::quorate()), "");
    for (line, code, part) in [
        ("drain app1", 1, "name one of apps/app1, db/app1"),
        ("drain app2 nobody", 1, "knows no host \"nobody\""),
        ("drain app2 --reason a\nb", 128, "one line"),
        ("drain", 128, "no record of this machine"),
        ("forget", 128, "expected the name"),
        ("forget app2 apps/app1", 1, "apps/app1 is running"),
    ] {
        assert_has(&fleet.run(&format!("host {line}"), code), part);
    }
    assert_eq!(fleet.listed("--drained"), "");

    for (line, code, part) in [
        ("apps/app1 --reason disk", 1, "are not drained: web 1."),
        ("apps/app1 --services-prefix other", 1, "only 0 of its 1"),
        ("old", 1, "has written no record"),
        ("app2", 0, "apps/app2 is drained"),
        ("app2", 0, "apps/app2 was already drained"),
    ] {
        let line = format!("host drain {line} --command-timeout 100ms");
        assert_has(&fleet.run(&line, code), part);
    }
    assert_has(&fleet.run("host list apps/app1", 0), " yes: disk\n");
    assert_has(
        &fleet.run("service list", 0),
        "passing (its host is drained)",
    );
    assert_has(&fleet.run("host undrain old", 0), "no longer drained");
    assert_eq!(fleet.listed("--drained"), "12");

    let marker = json!({"Drained": {"Reason": "old"}, "Meta": {"quorate_host": "apps/app2"}});
    fleet.put("services/web/2@drained", &marker);
    assert_has(&fleet.run("host forget app2", 0), "apps/app2 is forgotten");
    assert_eq!(fleet.listed(""), "4153");
    let services = fleet.run("service list", 0);
    assert!(!services.contains("web 2"), "{services}");
    assert_has(&services, "web 1");
}

#[test]
fn prometheus_keeps_a_failed_host_as_a_target_and_alerts_only_about_that_one() {
    let prometheus = need!(SUITE, programs::peer("consumers", "prometheus"));
    let [catalog, web, unused] = free_ports().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let flags = format!("--listen-catalog {catalog} --enable-consul-catalog");
    let fleet = Fleet::start(&need!(SUITE, programs::quorate()), &flags);
    fleet.agent("apps/repaired", 6, json!({}));
    fleet.part("apps/repaired/drain", json!({}));

    let manual = read(programs::repository().join("docs/operate/monitoring.md"));
    let mut blocks = manual
        .split("```")
        .filter_map(|it| it.strip_prefix("yaml\n"));
    let block = blocks.find(|block| block.contains("/prometheus/hosts"));
    let settings = block
        .expect("a block")
        .replace("192.168.126.135:8500", &catalog.to_string())
        .replace("port=8500", &format!("port={}", unused.port()))
        .replace("refresh_interval: 30s", "refresh_interval: 1s");
    assert!(!settings.contains("192.168."), "{settings}");
    let rules = read(programs::repository().join("packaging/agent-alerts.yaml"));
    let home = tempfile::tempdir().expect("a folder");
    let write = |name: &str, text: String| fs::write(home.path().join(name), text).expect("a file");
    let global = "global: {scrape_interval: 500ms, evaluation_interval: 500ms}\n";
    write("prometheus.yml", format!("{global}{settings}"));
    write("agent-alerts.yaml", rules.replace("for: 1m", "for: 0s"));
    let mut command = Command::new(&prometheus.path);
    command.arg(format!("--web.listen-address={web}"));
    let _prometheus = Process::spawn(command.current_dir(home.path()));

    let until_hosts = |query: &str, expected: &str| {
        wait::until(LIMIT, &format!("{query} has {expected}"), || {
            let query = query.replace('{', "%7B").replace('}', "%7D");
            let reply = http_get(web, &format!("/api/v1/query?query={query}"));
            let body = reply.map(|reply| reply.body).unwrap_or_default();
            let body: Value = serde_json::from_str(&body).unwrap_or_default();
            let series = body["data"]["result"].as_array().into_iter().flatten();
            let mut hosts = Vec::from_iter(series.flat_map(|one| one["metric"]["host"].as_str()));
            hosts.sort_unstable();
            hosts.join(" ") == expected
        });
    };
    let firing = |name: &str| format!("ALERTS{{alertname='{name}',alertstate='firing'}}");
    until_hosts("up", "app1 app1 app2 old repaired solo");
    // Nothing listens at the targets.
    until_hosts(&firing("QuorateAgentDown"), "app1 app1 app2 old");
    until_hosts(&firing("QuorateHostDown"), "app2");

    let get = |path: &str| http_get(catalog, path).expect("a response");
    assert_has(&get("/v1/health/service/web").body, r#""Node":"app1""#);
    assert_has(&get("/prometheus").body, r#""__meta_quorate_host":"app1""#);
    assert_eq!(get("/prometheus/hosts?grup=db").status, 400);
    let of_group: Value = serde_json::from_str(&get("/prometheus/hosts?group=db").body).unwrap();
    assert_eq!(of_group[0]["targets"], json!(["127.0.0.3:8500"]));
    assert_eq!(of_group[1], Value::Null);

    // Its lease expires.
    fleet.run("etcdctl del quorate/hosts/db/app1/alive", 0);
    until_hosts(&firing("QuorateHostDown"), "app1 app2");
}
