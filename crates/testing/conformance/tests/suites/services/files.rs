//! Service files: their problems, their last valid version, the host's address, and `check-config`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;

use serde_json::Value;

use super::*;

const WEB: &str = "{name: web, port: 80, ttl: 2}";
const DB: &str = "{name: db, address: ':81', ttl: 2}";
const SAVED: &str = "data/service-files.saved";

/// The directories of an agent, and its member.
struct Host {
    quorate: Program,
    server: Server,
    folder: tempfile::TempDir,
    catalog: SocketAddr,
}

impl Host {
    fn new() -> Host {
        let quorate = need!("services", programs::quorate());
        let folder = tempfile::tempdir().expect("a folder");
        std::fs::create_dir(folder.path().join("in")).expect("created");
        Host {
            server: Server::start(&quorate),
            quorate,
            folder,
            catalog: local(free_ports::<1>()[0]),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).expect("written");
    }

    /// Later flags override the usual ones.
    fn start(&self, flags: &str) -> Process {
        let line = format!(
            "agent --endpoints {} --services-dir {1}/in --data-dir {1}/data --listen-dns= \
             --listen-gateway= --listen-catalog {2} --advertise-address 10.0.0.1 {flags}",
            self.server.address(),
            self.folder.path().display(),
            self.catalog
        );
        Process::start(&self.quorate, &line)
    }

    #[track_caller]
    fn until_registered(&self, expected: &[&str]) {
        let ctl = Ctl::ours(&self.quorate, self.server.address());
        until(&expected.join(" "), || {
            let keys = ctl
                .run(&["get", "--prefix", "--keys-only", "services/"])
                .out;
            let keys = keys.replace("services/", "");
            Vec::from_iter(keys.split_whitespace()) == expected
        });
    }

    /// Waits until there is one problem for each of `parts`, and no other of this kind.
    #[track_caller]
    fn until_problems(&self, kind: &str, parts: &[&str]) {
        until(&format!("the {kind} problems are {parts:?}"), || {
            let Ok(reply) = http_get(self.catalog, "/health") else {
                return false;
            };
            assert!(!reply.body.contains("secret"), "{reply:?}");
            let health: Value = serde_json::from_str(&reply.body).expect("JSON");
            let all = health["problems"].as_array().into_iter().flatten();
            let texts = Vec::from_iter(all.filter(|it| it["kind"] == kind).map(Value::to_string));
            let is_listed = |part: &&str| texts.iter().any(|text| text.contains(part));
            texts.len() == parts.len() && parts.iter().all(is_listed)
        });
    }

    #[track_caller]
    fn until_saved(&self, part: &str) {
        until("the files are saved", || {
            std::fs::read_to_string(self.path(SAVED)).is_ok_and(|text| text.contains(part))
        });
    }
}

#[test]
fn each_skipped_file_and_entry_is_a_problem_until_it_is_corrected() {
    let host = Host::new();
    let script = r#"{"services": [{"name": "db", "port": 81},
        {"name": "job", "port": 82, "token": "secret", "check": {"args": ["secret"]}}]}"#;
    let mistakes = [
        ("in/consul.json", script),
        ("in/twice.yaml", WEB),
        ("in/web.conf", WEB),
        ("in/web.hcl", "service {\n"),
    ];
    for (name, text) in mistakes
        .into_iter()
        .chain([("in/a.yaml", WEB), ("in/a.yaml.bak", DB)])
    {
        host.write(name, text);
    }
    std::os::unix::fs::symlink("missing", host.path("in/link.yaml")).expect("a link");
    let _agent = host.start("");

    host.until_registered(&["db/10.0.0.1:81", "web/10.0.0.1:80"]);
    let parts = ["check.args", "twice.yaml", "web.conf", "HCL", "link.yaml"];
    host.until_problems("file", &parts);
    for name in mistakes
        .map(|(name, _)| name)
        .into_iter()
        .chain(["in/link.yaml"])
    {
        std::fs::remove_file(host.path(name)).expect("removed");
    }
    host.until_problems("file", &[]);
    host.until_registered(&["web/10.0.0.1:80"]);
}

#[test]
fn the_last_valid_version_survives_a_restart_and_a_removed_file_does_not() {
    let host = Host::new();
    host.write("in/web.yaml", WEB);
    host.write("in/db.yaml", DB);
    let mut agent = host.start("--listen-catalog=");
    host.until_registered(&["db/10.0.0.1:81", "web/10.0.0.1:80"]);
    host.until_saved("web");
    let saved = || host.path(SAVED).metadata().expect("a file");
    assert_eq!(saved().permissions().mode() & 0o777, 0o600);
    assert_eq!(agent.stop(), Some(0));

    host.write("in/web.yaml", &WEB.replace("ttl", "tll"));
    std::fs::remove_file(host.path("in/db.yaml")).expect("removed");
    let mut agent = host.start("--advertise-address 10.0.0.2");
    host.until_registered(&["web/10.0.0.2:80"]);
    host.until_problems("file", &["previous version stays registered"]);
    host.until_saved(":true");
    assert_eq!(agent.stop(), Some(0));

    // A directory that was there is no mistyped flag.
    let inode = saved().ino();
    std::fs::rename(host.path("in"), host.path("away")).expect("moved");
    let _agent = host.start("--advertise-address 10.0.0.3");
    host.until_registered(&["web/10.0.0.3:80"]);
    host.until_problems("file", &["cannot read the services directory"]);
    std::fs::rename(host.path("away"), host.path("in")).expect("moved");
    host.until_problems("file", &["tll"]);
    assert_eq!(saved().ino(), inode, "nothing has changed");

    let mut mistyped = host.start(&format!("--services-dir {}", host.path("ni").display()));
    assert_eq!(mistyped.0.wait().expect("it ends").code(), Some(1));
    assert!(mistyped.log().contains("--services-dir"));
}

#[test]
fn a_corrupt_or_unwritable_saved_file_is_a_disk_problem() {
    let host = Host::new();
    let obstacle = host.path("data/service-files.tmp");
    std::fs::create_dir_all(&obstacle).expect("created");
    host.write(SAVED, "quorate-service-files 1 00000000\n{}");
    host.write("in/web.yaml", "name: [");
    let _agent = host.start("");
    host.until_problems("disk", &["corrupt", "cannot save"]);

    host.write("in/web.yaml", WEB);
    host.until_registered(&["web/10.0.0.1:80"]);
    host.until_problems("disk", &["cannot save"]);
    std::fs::remove_dir(obstacle).expect("removed");
    host.until_problems("disk", &[]);
    host.until_saved("web");
}

#[test]
fn a_consul_definition_keeps_its_meaning() {
    let backend = TcpListener::bind(local(0)).expect("a port");
    let at = backend.local_addr().expect("an address");
    std::thread::spawn(move || {
        for mut stream in backend.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = String::from_iter(lines.take_while(|line| !line.is_empty()));
            let status = match head.split(" HTTP").next() {
                Some("GET /moved") => "302 Found\r\nLocation: /busy",
                Some("GET /busy" | "HEAD /head") => "429 Too Many Requests",
                _ => "500 Error",
            };
            let _ = write!(stream, "HTTP/1.1 {status}\r\nContent-Length: 0\r\n\r\n");
        }
    });
    let host = Host::new();
    let text = r#"{"services": [
        {"name": "a", "port": 1, "tags": ["x,y"], "check": {"http": "URL/moved"}},
        {"name": "b", "port": 2, "check": {"http": "URL/head", "method": "HEAD"}},
        {"name": "c", "port": 3, "check": {"http": "URL/moved", "disable_redirects": true}},
        {"name": "d", "port": 4}, {"name": "e", "port": 5}]}"#;
    let checks = r#"{"checks": [{"http": "URL/head", "method": "HEAD"},
        {"service_id": "d", "http": "URL/dead"}, {"service_id": "e", "args": ["true"]}]}"#;
    for (path, text) in [("in/all.json", text), ("in/checks.json", checks)] {
        host.write(path, &text.replace("URL", &format!("http://{at}")));
    }
    let _agent = host.start("");

    for (path, part) in [
        ("a", "\"x,y\""),
        ("b", "10.0.0.1:2"),
        ("c?failing", "status 302"),
        ("d?failing", "status 500"),
        ("e?failing", "checks.json"),
    ] {
        until(path, || {
            let reply = http_get(host.catalog, &format!("/services/{path}"));
            let lookup: Option<Value> = reply.ok().and_then(|it| it.body.parse().ok());
            lookup.is_some_and(|it| it["instances"][0].to_string().contains(part))
        });
    }
}

#[test]
fn check_config_validates_service_files_of_any_name_and_an_agents_file() {
    let quorate = need!("services", programs::quorate());
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::create_dir(folder.path().join("services.d")).expect("created");
    let write = |name: &str, text: &str| {
        std::fs::write(folder.path().join(name), text).expect("written");
    };
    let check = |args: &str, code: i32, part: &str| {
        let mut command = Command::new(&quorate.path);
        command.arg("check-config").args(args.split_whitespace());
        command.env("QUORATE_ETCDCTL_CONF", folder.path().join("agent.conf"));
        let done = command
            .current_dir(folder.path())
            .output()
            .expect("it runs");
        let said = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
        assert!(
            done.status.code() == Some(code) && said.contains(part),
            "{args}: {said}"
        );
    };

    write("source", WEB);
    write("services.d/web.yaml", WEB);
    check("source", 0, "valid services: 1");
    check("services.d", 0, "valid services: 1");
    check("services.d source", 1, "already has the ID");
    check("missing", 1, "missing");
    write(
        "source",
        &format!("[{DB}, {{name: web, port: 80, chek: /}}]"),
    );
    check(
        "source",
        1,
        "source: service 2 (\"web\"): unknown field \"chek\"",
    );

    write("source", "AGENT_OPTS=--dns-ttl=1s\n");
    check("source", 1, "did you mean AGENT_OPTIONS?");
    write("agent.conf", "AGENT_OPTIONS=--dns-ttl=1s\n");
    check("agent.conf", 0, "an agent would start");
    write("services.d/db.yaml", "name: db\nport: 81\ncheck:\n");
    check("", 1, "db.yaml: service 1 (\"db\"): check has no value");
    check("--as services source", 1, "expected `name: NAME`");
}

#[test]
fn a_new_host_has_the_address_that_reaches_the_cluster_and_an_old_one_reports_its_own() {
    let quorate = need!("services", programs::quorate());
    let folder = tempfile::tempdir().expect("a folder");
    let mut command = Command::new("unshare");
    command.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    command.args(["bash", "-c", include_str!("two_networks.sh"), "test"]);
    command.arg(&quorate.path).current_dir(folder.path());
    let done = need!("namespaces", command.output());
    let said = [done.stdout, done.stderr].concat();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&said));
}
