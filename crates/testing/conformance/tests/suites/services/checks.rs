//! Health checks against real sockets, and the problems of registrations.

use std::io::{BufRead as _, BufReader, Write as _};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use super::*;

/// An HTTP server whose response a test changes.
#[derive(Clone, Default)]
struct Service(Arc<Mutex<Behavior>>);

#[derive(Default)]
struct Behavior {
    /// The status, and any headers.
    head: String,
    delay: Duration,
    requests: usize,
}

impl Service {
    fn start(port: u16, head: &str) -> Service {
        let service = Service::default();
        service.respond(head, Duration::ZERO);
        let listener = TcpListener::bind(local(port)).expect("a port");
        let shared = service.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let shared = shared.clone();
                std::thread::spawn(move || shared.serve(stream));
            }
        });
        service
    }

    fn serve(&self, mut stream: TcpStream) {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        lines.take_while(|line| !line.is_empty()).for_each(drop);
        let (head, delay) = {
            let mut behavior = self.0.lock().expect("no panic");
            behavior.requests += 1;
            (behavior.head.clone(), behavior.delay)
        };
        std::thread::sleep(delay);
        let _ = stream.write_all(format!("HTTP/1.1 {head}\r\n\r\n").as_bytes());
    }

    fn respond(&self, head: &str, delay: Duration) {
        let mut behavior = self.0.lock().expect("no panic");
        behavior.head = head.to_owned();
        behavior.delay = delay;
    }

    fn requests(&self) -> usize {
        self.0.lock().expect("no panic").requests
    }
}

/// An agent with one service file.
struct Host {
    process: Process,
    line: String,
    catalog: SocketAddr,
    folder: tempfile::TempDir,
}

impl Host {
    fn start(server: &Server, flags: &str, services: &Value) -> Host {
        let folder = tempfile::tempdir().expect("a folder");
        let [catalog] = free_ports().map(local);
        std::fs::write(folder.path().join("all.json"), services.to_string()).expect("written");
        let line = format!(
            "agent --endpoints {} {flags} --services-dir {1} --data-dir {1}/data \
             --listen-dns= --listen-gateway= --listen-catalog {catalog}",
            server.address(),
            folder.path().display(),
        );
        Host {
            process: Process::start(&need!("services", programs::quorate()), &line),
            line,
            catalog,
            folder,
        }
    }

    fn edit(&self, services: &Value) {
        let path = |name| self.folder.path().join(name);
        std::fs::write(path("all.new~"), services.to_string()).expect("written");
        std::fs::rename(path("all.new~"), path("all.json")).expect("renamed");
    }

    fn restart(&mut self) {
        self.process.stop();
        self.process = Process::start(&need!("services", programs::quorate()), &self.line);
    }

    fn get(&self, path: &str) -> String {
        http_get(self.catalog, path).map_or(String::new(), |reply| reply.body)
    }

    /// The problems of registrations, as JSON.
    fn problems(&self) -> String {
        let health: Value = serde_json::from_str(&self.get("/health")).unwrap_or_default();
        let all = health["problems"].as_array().into_iter().flatten();
        let own = all.filter(|problem| problem["kind"] == "registration");
        own.map(Value::to_string).collect()
    }
}

/// The stored value of `services/web/1`, or nothing.
fn stored(server: &Server) -> String {
    let reply = http_get(server.socket(), "/v3/text/services/web/1").expect("a response");
    if reply.status == 200 {
        reply.body
    } else {
        String::new()
    }
}

fn is_passing(server: &Server) -> bool {
    let value = stored(server);
    !value.is_empty() && !value.contains("Failing")
}

fn web(port: u16, more: Value) -> Value {
    let mut service = json!({ "name": "web", "id": "1", "address": local(port), "check": "/" });
    for (name, value) in more.as_object().expect("an object") {
        service[name] = value.clone();
    }
    service
}

#[test]
fn a_failing_instance_shows_its_present_reason_and_is_no_problem() {
    let server = Server::start(&need!("services", programs::quorate()));
    let [port] = free_ports();
    let host = Host::start(&server, "", &web(port, json!({ "check-interval": "50ms" })));
    let all_show = |reason: &str| {
        until(reason, || {
            let places = [
                stored(&server),
                host.get("/services/web?failing"),
                host.process.log(),
            ];
            places.iter().all(|text| text.contains(reason))
        });
    };

    all_show("connection refused");
    let service = Service::start(port, "503 Busy");
    all_show("status 503");
    service.respond("302 Found\r\nLocation: /login", Duration::ZERO);
    all_show("status 302");
    assert_eq!(host.problems(), "");
}

#[test]
fn a_restart_or_an_edit_applies_the_threshold_and_a_new_address_starts_afresh() {
    let server = Server::start(&need!("services", programs::quorate()));
    let [port, other] = free_ports();
    let service = Service::start(port, "200 OK");
    let file = |port, tag: &str, failures: u32| {
        web(
            port,
            json!({ "check-interval": "50ms", "check-failures": failures, "tag": tag }),
        )
    };
    let mut host = Host::start(&server, "", &file(port, "first", 60_000));
    until("it passes", || is_passing(&server));
    let stays_passing = || {
        let before = service.requests();
        until("ten checks have failed", || {
            assert!(is_passing(&server), "{}", stored(&server));
            service.requests() > before + 10
        });
    };

    service.respond("503 Busy", Duration::ZERO);
    host.restart();
    stays_passing();
    host.edit(&file(port, "second", 60_000));
    until("it is edited", || stored(&server).contains("second"));
    stays_passing();

    host.edit(&file(port, "third", 3));
    until("it fails", || stored(&server).contains("status 503"));
    service.respond("200 OK", Duration::ZERO);
    until("it passes again", || is_passing(&server));
    host.edit(&file(other, "fourth", 60_000));
    until("it has moved", || stored(&server).contains("fourth"));
    assert!(!is_passing(&server));
}

#[test]
fn a_restart_during_or_after_an_outage_brings_back_no_withdrawn_instance() {
    let mut server = Server::start(&need!("services", programs::quorate()));
    let [port, closed] = free_ports();
    let service = Service::start(port, "200 OK");
    let failing = |failures: u32| {
        let options =
            json!({ "check-interval": "50ms", "check-failures": failures, "ttl": "300s" });
        web(port, options)
    };
    let unchecked = |id: u8| {
        let address = format!("10.0.0.{id}:80");
        json!({ "name": "web", "id": id.to_string(), "address": address, "ttl": "300s" })
    };
    let moved = web(closed, json!({ "id": "3", "ttl": "300s" }));
    let all = json!([failing(3), unchecked(2), unchecked(3)]);
    let mut host = Host::start(&server, "--enable-consul-catalog", &all);
    // `None` while the agent does not listen.
    let served = |host: &Host| {
        let list: Value = serde_json::from_str(&host.get("/v1/health/service/web?passing")).ok()?;
        Some(list.as_array()?.len())
    };
    until("all pass", || served(&host) == Some(3));

    server.kill();
    service.respond("503 Busy", Duration::ZERO);
    host.edit(&json!([failing(3), moved]));
    until("all are withdrawn", || served(&host) == Some(0));
    // From here on, the threshold would keep a passing instance.
    host.edit(&json!([failing(60_000), moved]));
    let stays_withdrawn = |host: &Host| {
        let before = service.requests();
        until("ten checks have failed", || {
            let served = served(host).inspect(|count| assert_eq!(*count, 0));
            served.is_some() && service.requests() > before + 10
        });
    };
    for _ in 0..2 {
        host.restart();
        stays_withdrawn(&host);
    }

    server.start_again().expect("it starts");
    until("the cluster knows", || {
        assert_eq!(served(&host), Some(0));
        stored(&server).contains("status 503") && host.process.log().contains("deleted a key")
    });
    stays_withdrawn(&host);
    // The removed instance is in its grace period.
    host.restart();
    stays_withdrawn(&host);

    service.respond("200 OK", Duration::ZERO);
    until("it passes again", || served(&host) == Some(1));
    let saved = host.folder.path().join("data/withdrawn.json");
    until("the agent has forgotten its withdrawal", || {
        !std::fs::read_to_string(&saved)
            .expect("a file")
            .contains("web/1")
    });
}

#[test]
fn a_key_outlasts_a_restart_whose_first_check_takes_longer_than_the_ttl() {
    let server = Server::start(&need!("services", programs::quorate()));
    let [port] = free_ports();
    let service = Service::start(port, "200 OK");
    let file = web(port, json!({ "ttl": "4s", "check-timeout": "60s" }));
    let mut host = Host::start(&server, "", &file);
    until("it passes", || is_passing(&server));

    service.respond("200 OK", Duration::from_secs(6));
    host.restart();
    until("the first check has passed", || {
        assert!(is_passing(&server), "{:?}", stored(&server));
        host.process.log().contains("passes its checks")
    });
}

#[test]
fn a_consul_check_follows_a_redirect_to_https_with_a_small_key() {
    let server = Server::start(&need!("services", programs::quorate()));
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().display();
    let made = Command::new("openssl")
        .args("req -x509 -newkey rsa:1024 -nodes -subj /CN=old -keyout key -out cert".split(' '))
        .current_dir(&folder)
        .output();
    assert!(made.expect("openssl runs").status.success());

    for version in ["-tls1_2", "-tls1_3"] {
        let [port, secure] = free_ports();
        let log = tempfile::NamedTempFile::new().expect("a file");
        let line = format!(
            "s_server -quiet -www {version} -cipher DEFAULT@SECLEVEL=0 -key {path}/key -cert {path}/cert -accept {}",
            local(secure)
        );
        let child = Command::new("openssl").args(line.split(' ')).spawn();
        let _old = Process(child.expect("openssl starts"), log);
        let _service = Service::start(
            port,
            &format!("301 Moved\r\nLocation: https://{}/", local(secure)),
        );

        let check = json!({ "http": format!("http://{}/", local(port)), "interval": "50ms", "tls_skip_verify": true });
        let service = json!({ "name": "web", "id": version, "address": "127.0.0.1", "port": port, "check": check });
        let host = Host::start(&server, "", &json!({ "service": service }));
        until("it passes", || {
            host.get("/services/web").contains(&local(port).to_string())
        });
    }
}

#[test]
fn a_rejected_instance_is_a_problem_until_it_is_permitted() {
    let quorate = need!("services", programs::quorate());
    let server = Launch::new(&quorate).flags(["--bcrypt-cost", "4"]).start();
    let run = |line| ctl(&quorate, &server.address(), line);
    run("role add host");
    run("role grant-permission host read services/ --prefix");
    run("role grant-permission host readwrite services/web/ --prefix");
    run("user add root:root");
    run("user add host:secret");
    run("user grant-role host host");
    run("auth enable");

    let file =
        ["web", "db"].map(|name| json!({ "name": name, "id": "1", "address": "10.0.0.1:80" }));
    let host = Host::start(&server, "--user host:secret", &json!(file));
    until("only one is rejected", || {
        let problems = host.problems();
        assert!(!problems.contains("services/web/1"), "{problems}");
        problems.contains("services/db/1") && problems.contains("readwrite permission")
    });
    run("--user root:root role grant-permission host readwrite services/db/ --prefix");
    until("it is registered", || {
        host.get("/services/db").contains("10.0.0.1") && host.problems().is_empty()
    });
}

#[test]
fn a_lease_is_a_problem_while_it_is_not_renewed_or_keeps_ending() {
    let quorate = need!("services", programs::quorate());
    let mut server = Server::start(&quorate);
    let file = json!({ "name": "web", "id": "1", "address": "10.0.0.1:80", "ttl": "2s" });
    let host = Host::start(&server, "", &file);
    until("it is registered", || is_passing(&server));

    server.kill();
    until("the outage is a problem", || {
        host.problems().contains("not renewed")
    });
    server.start_again().expect("it starts");
    until("it has ended", || host.problems().is_empty());

    for _ in 0..2 {
        until("it is registered", || is_passing(&server));
        let leases = Ctl::ours(&quorate, server.address())
            .run(&["lease", "list"])
            .out;
        let lease = leases.lines().last().expect("a lease");
        ctl(
            &quorate,
            &server.address(),
            &format!("lease revoke {lease}"),
        );
    }
    until("the losses are a problem", || {
        host.problems().contains("keeps ending")
    });
    host.edit(&json!([]));
    until("it ends with the instance", || host.problems().is_empty());
}
