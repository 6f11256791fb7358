//! An agent reads the catalog once: neither a restart nor a broken connection makes it start again.

use std::io::Read as _;
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use conformance::grpc::{self, Grpc};
use proto::etcdserverpb as pb;
use proto::methods::Method;

use super::agent::Agent;
use super::*;

const LOADS: &str = "quorate_services_syncs_total{kind=\"load\"}";
const RESUMES: &str = "quorate_services_syncs_total{kind=\"resume\"}";

/// Stores 100 instances of each of so many services, with about 300 bytes each.
fn fill(server: &Server, services: usize) {
    grpc::block_on(async {
        let client = Grpc::connect(server.socket()).await.expect("a connection");
        for service in 0..services {
            let put = |number| {
                let value = format!(r#"{{"Addr":"10.0.0.{number}:80","Tags":["{number:0230}"]}}"#);
                let put = grpc::put_request(format!("services/s{service}/{number}"), value);
                let request = Some(pb::request_op::Request::RequestPut(put));
                pb::RequestOp { request }
            };
            let txn = pb::TxnRequest {
                success: (0..100).map(put).collect(),
                ..pb::TxnRequest::default()
            };
            let stored = client.call::<_, pb::TxnResponse>(Method::Txn.info().path, &txn);
            stored.await.expect("stored");
        }
    });
}

/// Forwards to `server`, and breaks each connection after so many bytes from it. Returns its own
/// address, and the bytes of all connections.
fn relay(server: SocketAddr, bytes_max: u64) -> (SocketAddr, Arc<AtomicU64>) {
    let listener = TcpListener::bind(local(0)).expect("a port");
    let (address, total) = (
        listener.local_addr().expect("bound"),
        Arc::<AtomicU64>::default(),
    );
    let counted = total.clone();
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(server).expect("it runs");
            let [from, to] = [&client, &server].map(|it| it.try_clone().expect("a socket"));
            std::thread::spawn(move || std::io::copy(&mut &from, &mut &to));
            let counted = counted.clone();
            std::thread::spawn(move || {
                let mut source = (&server).take(bytes_max);
                while let Ok(bytes @ 1..) = forward(&mut source, &client) {
                    counted.fetch_add(bytes as u64, Relaxed);
                }
                let _ = [&client, &server].map(|it| it.shutdown(Shutdown::Both));
            });
        }
    });
    (address, total)
}

fn forward(from: &mut impl std::io::Read, mut to: &TcpStream) -> std::io::Result<usize> {
    let mut buffer = [0; 16 << 10];
    let length = from.read(&mut buffer)?;
    std::io::Write::write_all(&mut to, &buffer[..length]).map(|()| length)
}

#[test]
fn a_restart_receives_only_what_has_changed_and_lists_the_same() {
    let quorate = need!("services", programs::quorate());
    let server = Server::start(&quorate);
    fill(&server, 30);
    put(&server, "services/bad/1", "hello");
    let (address, bytes) = relay(server.socket(), u64::MAX);
    let mut agent = Agent::start(&format!("--endpoints {address}"), "[]");
    assert_eq!(agent.process.stop(), Some(0));
    assert!(bytes.swap(0, Relaxed) > 800_000);

    put(&server, "services/new/1", "10.0.1.1:80");
    agent.restart();
    until("the change arrives", || {
        agent.addresses("/services/new").len() == 1
    });
    assert_eq!(agent.metric(LOADS), 0);
    assert!(bytes.load(Relaxed) < 100_000, "{bytes:?}");

    let list = format!("service list -w json --endpoints {}", server.address());
    let listed = agent.get("/services").body + "\n";
    assert!(listed.contains("hello") && listed == output(&quorate, &list));
}

#[test]
fn a_key_that_nested_prefixes_have_hidden_is_served_after_they_change() {
    let quorate = need!("services", programs::quorate());
    let server = Server::start(&quorate);
    put(&server, "services/web/a", "10.0.0.1:80");
    let plain = format!("--endpoints {}", server.address());
    let nested = format!("{plain} --services-prefix services,services/web");
    let mut agent = Agent::start(&nested, "[]");
    assert_eq!(agent.addresses("/services/web").len(), 0);
    assert_eq!(agent.process.stop(), Some(0));

    agent.line = agent.line.replace(&nested, &plain);
    agent.restart();
    until("it is served", || {
        agent.addresses("/services/web").len() == 1
    });
}

#[test]
fn a_rollback_while_the_agent_is_stopped_is_noticed_although_only_a_deletion_differs() {
    let quorate = need!("services", programs::quorate());
    let mut server = Server::start(&quorate);
    put(&server, "services/web/1", "10.0.0.1:80");
    put(&server, "services/web/2", "10.0.0.2:80");
    fill(&server, 1);
    let copy = tempfile::tempdir().expect("a folder");
    server.stop(Signal::TERM).expect("it stops");
    let disk = copy.path().join("disk");
    conformance::process::ok(
        Command::new("cp")
            .arg("-a")
            .args([server.data_dir(), &disk]),
    );
    server.start_again().expect("it starts");

    let mut agent = Agent::start(&format!("--endpoints {}", server.address()), "[]");
    let revision = |server: &Server| {
        let line = format!("etcdctl get x -w fields --endpoints {}", server.address());
        let fields = output(&quorate, &line);
        let revision = fields
            .lines()
            .find_map(|it| it.strip_prefix("\"Revision\" : "));
        revision.expect(&fields).parse::<i64>().expect("a number")
    };
    ctl(&quorate, &server.address(), "del services/web/1");
    until("it is gone", || {
        agent.addresses("/services/web") == ["10.0.0.2:80"]
    });
    assert_eq!(agent.process.stop(), Some(0));
    let reached = revision(&server);

    server.kill();
    std::fs::remove_dir_all(server.data_dir()).expect("removed");
    std::fs::rename(disk, server.data_dir()).expect("moved");
    server.start_again().expect("it starts");
    ctl(&quorate, &server.address(), "del services/web/2");
    while revision(&server) < reached {
        put(&server, "other", "1");
    }
    agent.restart();
    until("it follows the rollback", || {
        agent.addresses("/services/web") == ["10.0.0.1:80"]
    });
    assert_eq!([LOADS, RESUMES].map(|name| agent.metric(name)), [1, 0]);
}

#[test]
fn a_load_continues_on_the_next_connection() {
    let server = Server::start(&need!("services", programs::quorate()));
    fill(&server, 100);
    let (address, bytes) = relay(server.socket(), 1_000_000);
    let agent = Agent::start(&format!("--endpoints {address}"), "[]");
    assert_eq!(
        agent.metric("quorate_services_instances{health=\"passing\"}"),
        10_000
    );
    assert!(
        (3_000_000..5_000_000).contains(&bytes.load(Relaxed)),
        "{bytes:?}"
    );
}
