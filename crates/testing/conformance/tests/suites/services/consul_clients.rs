//! Consul's clients get the same results from an agent as from Consul, and can move between them.

use std::fs;
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering::Relaxed};

use conformance::process::ok;
use serde_json::json;

use super::local::Host;
use super::*;

/// Consul in development mode, with its HTTP address and its DNS port.
fn consul() -> (Process, SocketAddr, u16) {
    let program = need!("services", programs::peer("consul", "consul"));
    let [http, dns, server, serf] = free_ports();
    let line = format!(
        "agent -dev -bind=127.0.0.1 -log-level=err -hcl=disable_update_check=true -hcl=ports={{grpc=-1}} \
         -http-port={http} -dns-port={dns} -server-port={server} -serf-lan-port={serf} -serf-wan-port=-1"
    );
    let process = Process::start(&program, &line);
    until("Consul has a leader", || {
        http_get(local(http), "/v1/catalog/services").is_ok_and(|it| it.body.contains("consul"))
    });
    (process, local(http), dns)
}

fn clients() -> std::path::PathBuf {
    let go = need!("services", programs::peer("consul-clients", "go")).path;
    go.parent().expect("a folder").to_owned()
}

#[test]
#[ignore = "long: it needs the peers consul and consul-clients"]
fn the_go_and_python_clients_print_the_same_as_with_consul() {
    let server = Server::start(&need!("services", programs::quorate()));
    let (host, (_consul, consul, _)) = (Host::start(&server, "--enable-consul-api"), consul());
    let script = programs::repository().join("crates/testing/conformance/clients/consul/client.py");
    let mut python = Command::new("python3");
    python
        .arg(script)
        .env("PYTHONPATH", clients().join("python"));
    for mut command in [Command::new(clients().join("go")), python] {
        let [ours, theirs] =
            [host.catalog, consul].map(|at| ok(command.env("CONSUL_HTTP_ADDR", at.to_string())));
        assert_eq!(ours, theirs);
        assert!(ours.ends_with("done\n"), "{ours}");
    }
}

#[test]
#[ignore = "long: it needs the peer consul-clients"]
fn spring_applications_with_a_check_and_with_heartbeats_find_each_other() {
    let server = Server::start(&need!("services", programs::quorate()));
    let (host, mut ports) = (
        Host::start(&server, "--enable-consul-api"),
        free_ports::<2>(),
    );
    ports.sort_by_key(u16::to_string);
    let start = |port: u16, more: &str| {
        let settings = format!(
            "--spring.cloud.consul.port={} --server.port={port} --spring.application.name=spring \
             --spring.cloud.consul.discovery.query-passing=true --spring.cloud.consul.discovery.hostname=localhost {more}",
            host.catalog.port()
        );
        let mut java = Command::new("java");
        java.args([
            "-XX:TieredStopAtLevel=1",
            "-cp",
            "classes:lib/*",
            "probe.App",
        ]);
        conformance::process::Process::spawn(
            java.args(settings.split_whitespace())
                .current_dir(clients().join("spring")),
        )
    };
    let heartbeat = "--spring.cloud.consul.discovery.heartbeat";
    let apps = [
        start(
            ports[0],
            "--spring.cloud.consul.discovery.health-check-interval=1s",
        ),
        start(
            ports[1],
            &format!("{heartbeat}.enabled=true {heartbeat}.ttl=6s"),
        ),
    ];
    let found = |port| {
        http_get(local(port), "/found")
            .map(|it| it.body)
            .unwrap_or_default()
    };
    let both = format!("{} {}", ports[0], ports[1]);
    wait::until(Duration::from_secs(300), "they find each other", || {
        ports.iter().all(|port| found(*port) == both)
    });

    // The checks of both together outlast the TTL several times.
    let passed = || {
        let page = http_get(host.catalog, "/metrics").expect("a page").body;
        let line = page
            .lines()
            .find(|line| line.contains("checks_total{result=\"pass"));
        line.and_then(|line| line.rsplit(' ').next()?.parse::<u32>().ok())
            .expect(&page)
    };
    let before = passed();
    until("they stay healthy", || {
        assert_eq!(found(ports[0]), both);
        passed() > before + 30
    });
    for (app, port) in apps.iter().zip(ports) {
        assert_eq!(
            http_get(local(port), "/actuator/health")
                .expect("a response")
                .status,
            200
        );
        assert!(!app.log().contains("ERROR"), "{}", app.log());
    }

    apps[1].terminate();
    until("one has left", || found(ports[0]) == ports[0].to_string());
    apps[0].terminate();
    until("both are deregistered", || {
        http_get(host.catalog, "/v1/agent/services").is_ok_and(|it| it.body == "{}")
    });
}

/// The script of the manual that mirrors the services of one agent into a file for the other.
fn mirror(from: SocketAddr, to: &std::path::Path) {
    let blocks = crate::manual::sections("migrate/from-consul.md").into_iter();
    let mut blocks = blocks.flat_map(|(_, blocks)| blocks);
    let function = blocks
        .find(|block| block.starts_with("mirror()"))
        .expect("the function");
    let script = format!("{function}\nmirror {from} {}", to.display());
    ok(Command::new("bash").args(["-c", &script]));
}

#[test]
#[ignore = "long: it needs the peer consul"]
fn a_program_and_its_clients_move_from_consul_and_back_without_a_failed_lookup() {
    let client = need!("services", tool("dig"));
    let server = Server::start(&need!("services", programs::quorate()));
    let (_consul, consul, consul_dns) = consul();
    let host = Host::start(&server, "--enable-consul-api --dns-domain consul");
    let web = json!({"Name": "web", "ID": "web-1", "Address": "127.0.0.7", "Port": 80}).to_string();
    let call = |at, path: &str, body: &str| {
        let reply =
            http(at, "PUT", &format!("/v1/agent/service/{path}"), body).expect("a response");
        assert_eq!(reply.status, 200, "{reply:?}");
    };
    let resolves = |port| dig(&client, port, "web.service.consul").starts_with("127.0.0.7");
    let passing = |at| {
        http_get(at, "/v1/health/service/web?passing")
            .expect("a response")
            .body
    };
    call(consul, "register", &web);
    until("Consul resolves it", || resolves(consul_dns));

    let (dns, is_done) = (AtomicU16::new(consul_dns), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            let lookups = std::iter::repeat_with(|| resolves(dns.load(Relaxed)));
            Vec::from_iter(lookups.take_while(|_| !is_done.load(Relaxed)))
        });
        let steps = scope.spawn(|| {
            mirror(consul, &host.path("in/mirror.json"));
            until("Quorate resolves it", || resolves(host.dns));
            dns.store(host.dns, Relaxed);

            // The program moves, and Consul's remaining clients get its mirror.
            call(host.catalog, "register", &web);
            mirror(host.catalog, &host.path("back.json"));
            let file = fs::read_to_string(host.path("back.json")).expect("a file");
            let file: serde_json::Value = serde_json::from_str(&file).expect("JSON");
            call(consul, "register", &file["services"][0].to_string());
            until("Consul has the mirror", || {
                passing(consul).contains("web-1-mirror")
            });
            call(consul, "deregister/web-1", "");
            until("the old mirror fails", || {
                !passing(host.catalog).contains("mirror")
            });
            assert!(resolves(consul_dns));

            call(consul, "register", &web);
            dns.store(consul_dns, Relaxed);
            until("the old mirror passes", || {
                passing(host.catalog).contains("mirror")
            });
            call(host.catalog, "deregister/web-1", "");
            until("Consul's mirror fails", || {
                !passing(consul).contains("mirror")
            });
            assert!(resolves(host.dns));
        });
        let outcome = steps.join();
        is_done.store(true, Relaxed);
        let lookups = load.join().expect("the load");
        outcome.expect("the steps");
        assert!(
            lookups.len() > 20 && !lookups.contains(&false),
            "{lookups:?}"
        );
    });
}
