//! One process, one mirror, one reload.

use std::net::SocketAddr;

use conformance::grpc::{self, put_request};
use conformance::server::{free_ports, http_get};
use proto::etcdserverpb as pb;
use rustix::process::{Pid, Signal, kill_process};

use super::holding::register;
use super::*;

const PORTS: &str = "{{ service('web') | map(attribute='port') | join(' ') }}";

fn metric(address: SocketAddr, name: &str) -> f64 {
    let page = http_get(address, "/metrics")
        .map(|it| it.body)
        .unwrap_or_default();
    let mut values = page
        .lines()
        .filter_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    values.next().unwrap_or(f64::NAN)
}

fn watchers(server: &Server) -> f64 {
    metric(server.socket(), "etcd_debugging_mvcc_watcher_total")
}

fn send(process: &Process, signal: Signal) {
    kill_process(Pid::from_child(&process.child), signal).expect("it runs");
}

#[test]
fn without_an_agent_the_catalog_is_loaded_once_also_after_a_hangup() {
    let server = quorate();
    let host = Host::new(&server, PORTS);
    let padding = format!(
        r#"{{"Addr":"10.0.0.1:1","Meta":{{"a":"{}"}}}}"#,
        "x".repeat(2_000)
    );
    (0..100).for_each(|id| put(&server, &format!("services/other/{id}"), &padding));
    register(&server, "web", 1, 1);
    register(&server, "db", 2, 1);
    for name in ["a", "b", "c"] {
        host.write(
            &format!("{name}.yaml"),
            format!("{{source: source, dest: {name}}}"),
        );
    }
    let mut running = Process::spawn(&mut host.quorate("template --templates-dir ."));
    ["a", "b", "c"]
        .iter()
        .for_each(|name| host.until(name, "1"));
    wait::until(LIMIT, "the watch", || watchers(&server) >= 2.0);
    assert_eq!(watchers(&server), 2.0);

    host.write(
        "source",
        PORTS.replace("service('web')", "service(key('/name'))"),
    );
    host.write("d.yaml", "{source: source, dest: d}");
    put(&server, "/name", "db");
    send(&running, Signal::HUP);
    ["a", "d"].iter().for_each(|name| host.until(name, "2"));
    let sent = metric(server.socket(), "etcd_network_client_grpc_sent_bytes_total");
    assert!((200_000.0..300_000.0).contains(&sent), "{sent}");
    assert_eq!(running.status(), None);
}

#[test]
fn the_agent_supplies_the_instances_and_reports_the_problems() {
    let (server, [port]) = (quorate(), free_ports());
    let catalog = SocketAddr::from(([127, 0, 0, 1], port));
    let host = Host::new(&server, PORTS);
    let start_agent = || {
        let line = format!(
            "agent --data-dir agent --listen-gateway= --listen-dns= --listen-catalog {catalog}"
        );
        let agent = Process::spawn(&mut host.quorate(&line));
        wait::until(LIMIT, "the agent", || {
            http_get(catalog, "/health").is_ok_and(|it| it.status == 200)
        });
        agent
    };
    let until_watchers = |count| wait::until(LIMIT, "the watchers", || watchers(&server) == count);
    let agent = start_agent();
    // The agent opens its watch after the load.
    register(&server, "web", 1, 1);
    wait::until(LIMIT, "an event", || {
        http_get(catalog, "/services/web").is_ok_and(|it| it.body.contains("\"address\""))
    });
    let of_agent = watchers(&server);
    let check = "! grep 3 $STAGED_FILE >/dev/null || ! echo secret";
    let mut running = host.start(&["--agent-data-dir=agent", "--check", check]);
    host.until("dest", "1");
    register(&server, "web", 2, 1);
    host.until("dest", "1 2");
    assert_eq!(watchers(&server), of_agent);

    let problems = || metric(catalog, "quorate_agent_problems{kind=\"template\"}");
    register(&server, "web", 3, 1);
    wait::until(LIMIT, "the problem", || problems() == 1.0);
    let health = http_get(catalog, "/health").expect("a response").body;
    assert!(
        health.contains("holding back") && !health.contains("secret"),
        "{health}"
    );
    running.until("secret").unwrap();
    wait::until(LIMIT, "the record", || {
        process::run(&mut host.quorate("host list --problems"))
            .out
            .contains("holding back")
    });
    host.ctl("del services/web/3");
    wait::until(LIMIT, "its end", || problems() == 0.0);

    drop(agent);
    host.ctl("del services/web/1");
    host.until("dest", "2");
    let agent = start_agent();
    until_watchers(of_agent);
    register(&server, "web", 4, 1);
    host.until("dest", "2 4");

    send(&agent, Signal::STOP);
    register(&server, "web", 5, 1);
    host.until("dest", "2 4 5");
    send(&agent, Signal::CONT);

    until_watchers(of_agent);
    register(&server, "web", 3, 1);
    wait::until(LIMIT, "the problem", || problems() == 1.0);
    send(&running, Signal::KILL);
    let is_reported = || http_get(catalog, "/health").is_ok_and(|it| it.body.contains("has ended"));
    wait::until(LIMIT, "its end is reported", is_reported);
    let mut running = host.start(&["--agent-data-dir=agent", "--check", check]);
    wait::until(LIMIT, "its return", || !is_reported() && problems() == 1.0);
    running.terminate();
    wait::until(LIMIT, "a clean stop", || {
        running.status() == Some(0) && problems() == 0.0
    });

    // That agent has the instances of other keys.
    put(&server, "other/web/1", "127.0.0.1:9");
    assert_eq!(
        host.once(&["--agent-data-dir=agent", "--services-prefix=other"])
            .code,
        0
    );
    assert_eq!(host.read("dest"), "9");
}

#[test]
fn files_that_change_together_are_replaced_before_their_one_reload() {
    let server = quorate();
    let host = Host::new(&server, "{{ key('/missing') }}");
    let reload = "reload: 'echo $(cat crt key) >>loaded', debounce: 0";
    for (name, check) in [("crt", "sleep 0.2 <$STAGED_FILE"), ("key", "")] {
        host.write(&format!("{name}.j2"), format!("{{{{ key('/{name}') }}}}\n"));
        let definition = format!("{{source: {name}.j2, dest: {name}, check: '{check}', {reload}}}");
        host.write(&format!("{name}.yaml"), definition);
    }
    host.write(
        "broken.yaml",
        format!("{{source: source, dest: broken, {reload}}}"),
    );
    let write = |number: u32| {
        let success = ["/crt", "/key"].map(|key| pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(put_request(
                key,
                number.to_string(),
            ))),
        });
        let request = pb::TxnRequest {
            success: success.into(),
            ..Default::default()
        };
        admin::call::<_, ()>(server.socket(), grpc::TXN, &request).expect("a transaction");
    };
    write(0);
    let _running = Process::spawn(&mut host.quorate("template --templates-dir ."));
    for round in 1..=5 {
        write(10 * round);
        write(round);
        wait::until(LIMIT, "the reload", || {
            host.read("loaded").ends_with(&format!("{round} {round}\n"))
        });
    }

    let loaded = host.read("loaded");
    let pairs = Vec::from_iter(loaded.lines().map(|line| line.split_once(' ').expect(line)));
    assert!(pairs.iter().all(|(crt, key)| crt == key), "{loaded}");
    assert!(pairs.is_sorted_by(|one, other| one != other), "{loaded}");
}
