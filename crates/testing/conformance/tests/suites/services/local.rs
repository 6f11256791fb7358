//! Programs register through their agent: at its socket, and with Consul's API.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use conformance::process::{ok, run};
use conformance::server::HttpReply;
use serde_json::{Value, json};

use super::*;

/// An agent with the address 127.0.0.1, in a folder that all users can enter.
pub(super) struct Host {
    pub process: Process,
    pub catalog: SocketAddr,
    pub dns: u16,
    line: String,
    folder: tempfile::TempDir,
}

impl Host {
    pub(super) fn start(server: &Server, flags: &str) -> Host {
        let (folder, [catalog, dns]) = (tempfile::tempdir().expect("a folder"), free_ports());
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o755)).expect("a folder");
        fs::create_dir(folder.path().join("in")).expect("a folder");
        let line = format!(
            "agent --endpoints {} --services-dir {1}/in --data-dir {1}/data --listen-socket {1}/sock \
             --advertise-address 127.0.0.1 --listen-gateway= --listen-dns {2} --listen-catalog {3} {flags}",
            server.address(),
            folder.path().display(),
            local(dns),
            local(catalog)
        );
        let host = Host {
            process: Process::start(&need!("services", programs::quorate()), &line),
            catalog: local(catalog),
            dns,
            line,
            folder,
        };
        until("it is healthy", || {
            http_get(host.catalog, "/health").is_ok_and(|it| it.status == 200)
        });
        host
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn restart(&mut self) {
        self.process
            .0
            .kill()
            .and_then(|()| self.process.0.wait())
            .expect("it ends");
        self.process = Process::start(&need!("services", programs::quorate()), &self.line);
        until("it listens", || http_get(self.catalog, "/health").is_ok());
    }

    #[track_caller]
    fn put(&self, path: &str, body: &Value, status: u16) -> String {
        let reply = http(self.catalog, "PUT", path, &body.to_string()).expect("a response");
        assert_eq!(reply.status, status, "{path}: {reply:?}");
        reply.body
    }

    fn get(&self, path: &str) -> HttpReply {
        http_get(self.catalog, path).expect("a response")
    }

    /// The status and the body. `wrapper` precedes curl, which runs as `user`.
    fn curl(&self, wrapper: &str, user: u32, request: &str, body: &str) -> String {
        let (method, path) = request.split_once(' ').expect("a method");
        let line = format!(
            "{wrapper} setpriv --reuid {user} curl -s -w %{{http_code}} --unix-socket {} -X {method} localhost{path} -d",
            self.path("sock").display()
        );
        ok(Command::new("env").args(line.split_whitespace()).arg(body))
    }
}

fn stored(server: &Server, key: &str) -> String {
    let reply = http_get(server.socket(), &format!("/v3/text/services/{key}"));
    reply
        .ok()
        .filter(|it| it.status == 200)
        .map(|it| it.body)
        .unwrap_or_default()
}

#[track_caller]
fn until_stored(server: &Server, key: &str, part: &str) {
    until(&format!("{key} has {part}"), || {
        stored(server, key).contains(part)
    });
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in {text:?}");
}

const PASSING: &str = r#"{"Addr""#;
const REGISTER: &str = "/v1/agent/service/register";

#[test]
fn nobody_registers_until_the_operator_allows_it_and_then_only_within_limits() {
    let server = Server::start(&need!("services", programs::quorate()));
    let web = json!({"Name": "web", "Port": 80});
    let closed = Host::start(&server, "--enable-consul-catalog");
    closed.put(REGISTER, &web, 405);
    assert!(!closed.path("sock").exists());

    let host = Host::start(&server, "--allow-users nobody,1001");
    host.put("/local/services", &json!({"name": "web", "port": 80}), 403);
    fs::write(host.path("in/db.yaml"), "{name: db, id: a, port: 1}").expect("written");
    until_stored(&server, "db/a", PASSING);
    let (register, web) = (
        "PUT /local/services",
        r#"{"name":"web","id":"a","port":80}"#,
    );
    let checked = r#"{"name":"web","id":"b","port":80,"check":"tcp"}"#;
    assert_has(&host.curl("", 65_534, register, web), "200");
    assert_has(&stored(&server, "web/a"), PASSING);
    for (wrapper, user, request, body, expected) in [
        (
            "",
            1_002,
            "GET /services",
            "",
            "add it to the agent's --allow-users\n403",
        ),
        ("", 0, register, web, "403"),
        ("", 1_001, register, web, "another user has registered"),
        ("", 1_001, "DELETE /local/services/web/a", "", "403"),
        (
            "",
            1_001,
            "DELETE /local/services/db/a",
            "",
            "belongs to the file",
        ),
        (
            "",
            1_001,
            register,
            r#"{"name":"db","id":"a","port":2}"#,
            "already has the ID \"a\"\n409",
        ),
        (
            "",
            1_001,
            register,
            r#"{"name":"a","port":1,"check-cacert":"/etc/shadow"}"#,
            "403",
        ),
        (
            "",
            1_001,
            register,
            r#"{"name":"a","prot":1}"#,
            "unknown field \"prot\"",
        ),
        (
            "",
            65_534,
            "PUT /local/health/web/a?fail",
            "",
            "unknown parameter",
        ),
        (
            "",
            65_534,
            "PUT /local/health/web/a",
            "failing=down",
            "has no body",
        ),
        (
            "",
            65_534,
            "PUT /local/health/web/a?failing",
            "",
            "no TTL check\n409",
        ),
        (
            "",
            1_001,
            "PUT /v1/agent/service/register",
            "{}",
            "--enable-consul-api",
        ),
        (
            "unshare --net",
            1_001,
            register,
            checked,
            "another network namespace",
        ),
        ("", 1_001, register, checked, "}\n200"),
    ] {
        assert_has(&host.curl(wrapper, user, request, body), expected);
    }
    assert_has(&stored(&server, "db/a"), "127.0.0.1:1");
    assert_has(
        &host.curl("", 65_534, "DELETE /local/services/web/a", ""),
        "200",
    );
    assert_eq!(stored(&server, "web/a"), "");

    assert_has(
        &host.curl("", 1_001, register, r#"{"name":"plain","port":1}"#),
        "200",
    );
    let by_key = "DELETE /local/services/plain/127.0.0.1:1";
    assert_eq!(host.curl("", 1_001, by_key, ""), "200");
}

#[test]
fn a_held_instance_outlasts_the_agent_and_ends_with_its_program() {
    let quorate = need!("services", programs::quorate());
    let (server, [port]) = (Server::start(&quorate), free_ports());
    let mut host = Host::start(&server, "--allow-users *");
    // The build directory may be closed to other users.
    fs::copy(&quorate.path, host.path("quorate")).expect("a copy");
    let in_container = |line: &str| {
        let (program, socket) = (host.path("quorate"), host.path("sock"));
        let mut command = Command::new("setpriv");
        command
            .args(["--reuid", "65534"])
            .arg(program)
            .args(line.split(' '));
        command.arg("--agent-socket").arg(socket);
        command
    };
    let line = format!(
        "service register web 127.0.0.1:{port} --id a --ttl 1h --check tcp --check-interval 50ms"
    );
    let mut registrar = conformance::process::Process::spawn(&mut in_container(&line));
    until_stored(&server, "web/a", "connection refused");
    let service = TcpListener::bind(local(port)).expect("a port");
    std::thread::spawn(move || service.incoming().for_each(drop));
    until_stored(&server, "web/a", PASSING);
    until("it is listed", || {
        ok(&mut in_container("service list web")).contains("passing")
    });
    let conflict = run(&mut in_container("service register web/x 127.0.0.1:1"));
    assert_ne!(conflict.code, 0);
    let rival = run(&mut in_container("service register web 127.0.0.1:1 --id a"));
    assert_has(&rival.err, "a running program holds");

    let mut hanging = conformance::process::Process::spawn(&mut in_container(
        "service register job 127.0.0.1:1 --id a --ttl 2s",
    ));
    until_stored(&server, "job/a", PASSING);
    kill_process(Pid::from_child(&hanging.child), Signal::STOP).expect("it runs");
    until_stored(&server, "job/a", "has not reported its health within 2s");
    kill_process(Pid::from_child(&hanging.child), Signal::CONT).expect("it runs");
    until_stored(&server, "job/a", PASSING);
    hanging.child.kill().expect("it runs");

    let mut abandoned = conformance::process::Process::spawn(&mut in_container(
        "service register db 127.0.0.1:1 --id a --ttl 1h",
    ));
    until_stored(&server, "db/a", PASSING);
    kill_process(Pid::from_child(&abandoned.child), Signal::STOP).expect("it runs");
    host.restart();
    until("the abandoned one is gone", || {
        assert_has(&stored(&server, "web/a"), PASSING);
        stored(&server, "db/a").is_empty()
    });
    abandoned.child.kill().expect("it runs");

    registrar.child.kill().expect("it runs");
    until("it is withdrawn", || stored(&server, "web/a").is_empty());
}

#[test]
fn consuls_routes_register_during_an_outage_and_follow_reports() {
    let mut server = Server::start(&need!("services", programs::quorate()));
    let mut host = Host::start(&server, "--enable-consul-api");
    let none = Value::Null;
    let with_ttl =
        |id: &str, ttl: &str| json!({"Name": "web", "ID": id, "Port": 80, "Check": {"TTL": ttl}});
    host.put(REGISTER, &with_ttl("a", "1h"), 200);
    assert_has(&stored(&server, "web/a"), "has not reported");
    host.put("/v1/agent/check/pass/service:a", &none, 200);
    until_stored(&server, "web/a", PASSING);
    host.put(
        "/v1/agent/service/maintenance/a?enable=true&reason=disk",
        &none,
        200,
    );
    until_stored(&server, "web/a", "maintenance: disk");
    assert_eq!(host.get("/v1/agent/health/service/id/a").status, 503);
    host.put("/v1/agent/service/maintenance/a?enable=false", &none, 200);
    until_stored(&server, "web/a", PASSING);

    server.kill();
    host.put(REGISTER, &with_ttl("b", "1s"), 200);
    host.restart();
    server.start_again().expect("it starts");
    until_stored(&server, "web/b", "has not reported its health within 1s");
    assert_has(&stored(&server, "web/a"), PASSING);
    let failure = json!({"Status": "critical", "Output": "no\ndisk"});
    host.put("/v1/agent/check/update/service:a", &failure, 200);
    until_stored(&server, "web/a", "no disk");

    let hcl =
        "service {\n name = \"job\"\n id = \"j\"\n check {\n id = \"beat\"\n ttl = \"1h\"\n }\n}\n";
    fs::write(host.path("in/job.hcl"), hcl).expect("written");
    until_stored(&server, "job/j", "Failing");
    host.put("/v1/agent/check/pass/beat", &none, 200);
    until_stored(&server, "job/j", r#"{"Addr":"127.0.0.1","#);

    let script = json!({"Name": "a", "Port": 1, "Check": {"Args": ["true"], "Interval": "1s"}});
    for (path, body, status, part) in [
        (REGISTER, script, 400, "Check.Args; remove"),
        (
            REGISTER,
            json!({"Name": "a", "Connect": {"Native": true}}),
            400,
            "Connect",
        ),
        (
            REGISTER,
            json!({"Name": "other", "ID": "j"}),
            403,
            "job.hcl",
        ),
        (REGISTER, json!({"Port": 1}), 400, "Missing service name"),
        (
            "/v1/agent/service/deregister/j",
            none.clone(),
            403,
            "job.hcl",
        ),
        (
            "/v1/agent/service/deregister/x",
            none.clone(),
            404,
            "Unknown service ID",
        ),
        (
            "/v1/agent/check/pass/x",
            none.clone(),
            404,
            "Unknown check ID",
        ),
        ("/v1/kv/a", none.clone(), 501, "/v1/kv/a"),
    ] {
        assert_has(&host.put(path, &body, status), part);
    }
    assert_eq!(host.get("/v1/kv/a").status, 501);
    let page = http_with(
        host.catalog,
        "PUT",
        "/v1/agent/service/deregister/a",
        "Origin: http://a.test\r\n",
        "",
    );
    assert_eq!(page.expect("a response").status, 403);
    host.put("/v1/agent/service/deregister/a", &none, 200);
    assert_eq!(stored(&server, "web/a"), "");
}

#[test]
fn an_added_check_fails_at_first_and_outlasts_another_registration() {
    let server = Server::start(&need!("services", programs::quorate()));
    let (host, none) = (Host::start(&server, "--enable-consul-api"), Value::Null);
    host.put(REGISTER, &json!({"Name": "web", "Port": 80}), 200);
    until_stored(&server, "web/web", PASSING);
    let check = json!({"Name": "beat", "ServiceID": "web", "TTL": "1h"});
    host.put("/v1/agent/check/register", &check, 200);
    until_stored(&server, "web/web", "has not reported");
    host.put("/v1/agent/check/fail/beat?note=full", &none, 200);

    let web = json!({"Name": "web", "Port": 81});
    host.put(REGISTER, &web, 200);
    until("it has moved, and still fails", || {
        let value = stored(&server, "web/web");
        value.contains(":81") && value.contains("full")
    });
    let health = host.get("/v1/agent/health/service/id/web?format=text");
    assert_eq!((health.status, health.body.as_str()), (503, "critical"));

    host.put(
        &format!("{REGISTER}?replace-existing-checks=true"),
        &web,
        200,
    );
    until_stored(&server, "web/web", PASSING);
    host.put("/v1/agent/check/pass/beat", &none, 404);
}

#[test]
fn a_registration_that_the_host_may_not_write_fails() {
    let quorate = need!("services", programs::quorate());
    let server = Server::start(&quorate);
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "role add web",
        "role grant-permission web readwrite services/web/ --prefix",
        "user add web:secret",
        "user grant-role web web",
        "auth enable",
    ] {
        ctl(&quorate, &server.address(), line);
    }
    let host = Host::start(&server, "--enable-consul-api --user web:secret");
    host.put(REGISTER, &json!({"Name": "web", "Port": 80}), 200);
    // On a busy machine the cluster may answer too late for the first response.
    until("the denial", || {
        let reply = http(host.catalog, "PUT", REGISTER, r#"{"Name":"db","Port":1}"#);
        reply.is_ok_and(|it| it.status == 403 && it.body.contains("services/db/db"))
    });
    assert!(!host.get("/v1/agent/services").body.contains("db"));
}

#[test]
fn a_check_sends_its_method_headers_and_body() {
    let (server, [port]) = (
        Server::start(&need!("services", programs::quorate())),
        free_ports(),
    );
    let host = Host::start(&server, "--enable-consul-api");
    let service = TcpListener::bind(local(port)).expect("a port");
    let check = json!({
        "HTTP": format!("http://127.0.0.1:{port}/up"), "Interval": "1s", "Timeout": "90s",
        "Method": "POST", "Header": {"Host": ["web.test"], "X-Key": ["k"]}, "Body": "ping",
    });
    host.put(
        REGISTER,
        &json!({"Name": "web", "Port": port, "Check": check}),
        200,
    );

    let (mut connection, mut request) = (service.accept().expect("a check").0, String::new());
    while !request.ends_with("ping") {
        let mut buffer = [0; 1_024];
        let count = std::io::Read::read(&mut connection, &mut buffer).expect("a request");
        assert_ne!(count, 0, "{request}");
        request += str::from_utf8(&buffer[..count]).expect("text");
    }
    for part in ["POST /up ", "Host: web.test\r", "X-Key: k\r"] {
        assert_has(&request, part);
    }
}
