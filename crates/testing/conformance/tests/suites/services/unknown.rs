//! Lookups of names that an agent may not or cannot read.

use std::fs;

use super::*;

/// The flags and ports of an agent.
struct Agent {
    quorate: Program,
    dig: Program,
    folder: tempfile::TempDir,
    /// The endpoints and the user.
    connection: String,
    dns: u16,
    catalog: u16,
}

impl Agent {
    fn of(connection: String) -> Agent {
        let [dns, catalog] = free_ports();
        Agent {
            quorate: need!("services", programs::quorate()),
            dig: need!("services", tool("dig")),
            folder: tempfile::tempdir().expect("a folder"),
            connection,
            dns,
            catalog,
        }
    }

    fn start(&self) -> Process {
        let line = format!(
            "agent {} --data-dir {} --listen-gateway= --listen-dns {} --listen-catalog {} --enable-consul-catalog",
            self.connection,
            self.folder.path().display(),
            local(self.dns),
            local(self.catalog)
        );
        Process::start(&self.quorate, &line)
    }

    /// Waits until DNS has this code for a service, and all its HTTP paths this status.
    #[track_caller]
    fn answers(&self, name: &str, code: &str, status: u16) {
        let question = format!("@127.0.0.1 -p {} {name}.service.quorate", self.dns);
        until(&format!("{name}: {code}"), || {
            output(&self.dig, &question).contains(&format!("status: {code}"))
        });
        for path in [
            "/services/",
            "/services?service=",
            "/prometheus?service=",
            "/v1/health/service/",
        ] {
            let reply = http_get(local(self.catalog), &format!("{path}{name}")).expect("a reply");
            assert_eq!(reply.status, status, "{path}{name}: {reply:?}");
        }
    }

    /// The exit status and the output of a command with the agent's connection.
    fn run(&self, line: &str) -> (Option<i32>, String) {
        let mut process = Process::start(&self.quorate, &format!("{line} {}", self.connection));
        (process.0.wait().expect("it ends").code(), process.log())
    }

    /// The exit statuses of `service list`, and of a template that accepts an empty list.
    fn statuses(&self, name: &str) -> [Option<i32>; 2] {
        let source = self.folder.path().join("template");
        let text = format!("{{{{ service('{name}', allow_empty=true) | length }}}}");
        fs::write(&source, text).expect("written");
        let template = format!("template --once {0} {0}.out", source.display());
        [format!("service list {name}"), template].map(|line| self.run(&line).0)
    }

    fn health(&self) -> serde_json::Value {
        let reply = http_get(local(self.catalog), "/health").expect("a reply");
        serde_json::from_str(&reply.body).expect("JSON")
    }
}

#[test]
fn a_denied_name_is_unknown_in_every_interface_and_stays_so_in_an_outage() {
    let quorate = need!("services", programs::quorate());
    let mut server = Launch::new(&quorate).flags(["--bcrypt-cost=4"]).start();
    let at = server.address();
    let run = |line: &str| ctl(&quorate, &at, &format!("{line} --user root:root"));
    for line in [
        "put services/web/1 10.0.0.1:80",
        "put services/half/1 10.0.0.2:80",
        "put services/db/1 10.0.0.3:80",
        "user add root:root",
        "user add dns:secret",
        "role add dns",
        "user grant-role dns dns",
        "auth enable",
    ] {
        run(line);
    }
    for folder in "web/ db/ idle/ half/ bare/".split(' ') {
        run(&format!(
            "role grant-permission dns read services/{folder} --prefix"
        ));
    }
    for folder in "web/ db/ idle/".split(' ') {
        run(&format!(
            "role grant-permission dns read /services/{folder} --prefix"
        ));
    }
    let mut agent = Agent::of(format!("--endpoints {at} --user dns:secret"));
    let mut process = agent.start();
    agent.answers("db", "NOERROR", 200);

    run("role revoke-permission dns services/db/ --prefix");
    let expect_limits = |agent: &Agent| {
        agent.answers("db", "SERVFAIL", 403);
        agent.answers("bare", "SERVFAIL", 403);
        agent.answers("web", "NOERROR", 200);
        agent.answers("half", "NOERROR", 200);
        agent.answers("idle", "NXDOMAIN", 200);
    };
    expect_limits(&agent);
    for (name, status) in [("db", 1), ("bare", 1), ("web", 0), ("half", 0), ("idle", 0)] {
        assert_eq!(agent.statuses(name), [Some(status); 2], "{name}");
    }
    let (status, list) = agent.run("service list");
    assert!(status == Some(0) && list.contains("incomplete: "), "{list}");
    assert_eq!(agent.health()["health"], "true");

    process.stop();
    server.kill();
    let mut process = agent.start();
    expect_limits(&agent);
    process.stop();

    server.start_again().expect("it starts");
    agent.connection = format!("--endpoints {at} --user dns:wrong");
    let _process = agent.start();
    agent.answers("web", "SERVFAIL", 403);
    agent.answers("idle", "SERVFAIL", 403);
    for path in [
        "/prometheus",
        "/v1/catalog/services",
        "/services/web?index=1",
    ] {
        let reply = http_get(local(agent.catalog), path).expect("a reply");
        assert_eq!(reply.status, 403, "{path}");
    }
    let problem = &agent.health()["problems"][0];
    assert!(
        problem["cause"].to_string().contains("password"),
        "{problem}"
    );
}

#[test]
fn a_deep_key_of_v2_hides_no_instance() {
    let server = Server::start(&need!("services", programs::quorate()));
    let deep = format!("services/deep/{}1", "a/".repeat(70));
    for key in ["services/web/1", &deep] {
        put_v2(server.socket(), key, "value=10.0.0.1:80");
    }
    let agent = Agent::of(format!("--endpoints {}", server.address()));
    let _process = agent.start();

    agent.answers("web", "NOERROR", 200);
    agent.answers("none", "NXDOMAIN", 200);
    let (status, list) = agent.run("service list");
    assert!(
        status == Some(0) && list.contains("10.0.0.1:80") && list.contains("nested directories"),
        "{list}"
    );
}

#[test]
fn keys_of_v2_that_need_a_login_are_unknown() {
    let server = Server::start(&need!("services", programs::quorate()));
    put(&server, "services/web/1", "10.0.0.1:80");
    put_v2(server.socket(), "services/old/1", "value=10.0.0.2:80");
    let no_guest = r#"{"role":"guest","revoke":{"kv":{"read":["/*"],"write":[]}}}"#;
    let root = "Content-Type: application/json\r\nAuthorization: Basic cm9vdDpyb290\r\n";
    for (path, body) in [
        ("users/root", r#"{"user":"root","password":"root"}"#),
        ("enable", ""),
        ("roles/guest", no_guest),
    ] {
        let reply = http_with(
            server.socket(),
            "PUT",
            &format!("/v2/auth/{path}"),
            root,
            body,
        );
        assert!(
            reply.as_ref().is_ok_and(|reply| reply.status < 300),
            "{reply:?}"
        );
    }
    let agent = Agent::of(format!("--endpoints {}", server.address()));
    let _process = agent.start();

    agent.answers("web", "NOERROR", 200);
    agent.answers("old", "SERVFAIL", 403);
    assert_eq!(agent.statuses("old"), [Some(1); 2]);
    assert!(agent.health()["problems"].to_string().contains("v2"));
}

#[test]
fn an_agent_that_has_left_a_member_keeps_answering_when_that_one_is_quarantined() {
    let quorate = need!("services", programs::quorate());
    let mut cluster = Cluster::unstarted(&quorate, 3);
    cluster.bootstrap(&[]);
    let at = |member: usize| cluster.members[member].socket().to_string();
    let [first, second] = [at(0), at(1)];
    ctl(&quorate, &second, "put services/web/1 10.0.0.1:80");

    let endpoints = tempfile::NamedTempFile::new().expect("a file");
    fs::write(endpoints.path(), format!("http://{first}\n")).expect("written");
    let agent = Agent::of(format!("--endpoints file://{}", endpoints.path().display()));
    let process = agent.start();
    agent.answers("web", "NOERROR", 200);
    let id = failures::member_id(cluster.members[0].socket());
    fs::write(endpoints.path(), format!("http://{second}\n")).expect("written");
    cluster.kill(0);
    let syncs = |kind| {
        let name = format!("quorate_services_syncs_total{{kind=\"{kind}\"}}");
        conformance::server::metric(local(agent.catalog), &name)
    };
    until("it has resumed", || syncs("resume") > 0);

    let loads = syncs("load");
    failures::raise_corrupt(cluster.members[1].socket(), id);
    until("it has read the keys again", || {
        let reply = http_get(local(agent.catalog), "/services/web").expect("a reply");
        assert!(reply.body.contains("10.0.0.1"), "{reply:?}");
        syncs("load") > loads
    });
    let log = process.log();
    assert!(log.contains("corrupt data; reloading them"), "{log}");
}
