//! Our proxies and clients leave a member that is isolated or frozen, even for impatient callers.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use conformance::cluster::network::Network;
use conformance::cluster::{Cluster, Plan, TIMEOUT, admin};
use conformance::grpc::{self, Grpc, block_on};
use conformance::process::Process;
use conformance::server::{free_ports, http_get};
use conformance::{need, programs, proxies, wait};
use proto::etcdserverpb as pb;

const SUITE: &str = "client failover";
/// Far below a member's request timeout of 7 s, but enough for a put on a busy machine.
const DEADLINE: Duration = Duration::from_millis(1_500);
/// A move takes about two seconds. An HTTP/2 keepalive would detect a frozen member after 16.
const MOVE_MAX: Duration = Duration::from_secs(14);

fn start() -> Cluster {
    let plan = Plan::new(&vec![need!(SUITE, programs::quorate()); 3]);
    let plan = plan.network(need!(SUITE, Network::create()));
    plan.start().expect("a cluster")
}

/// Starts a command with all endpoints.
fn spawn(cluster: &Cluster, command: &str) -> Process {
    let endpoints = [0, 1, 2].map(|member| cluster.address(member).to_string());
    let line = format!("{command} --endpoints={}", endpoints.join(","));
    Process::spawn(&mut cluster.tool(0, &line))
}

fn spawn_proxy(cluster: &Cluster, name: &str) -> (Process, SocketAddr) {
    let [port] = free_ports();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let process = spawn(cluster, &format!("{name} start --listen-addr={address}"));
    admin::persist(TIMEOUT, || admin::revision(address)).expect("a read");
    (process, address)
}

fn index_of(cluster: &Cluster, id: u64) -> usize {
    (0..3)
        .find(|member| cluster.id(*member) == Ok(id))
        .expect("a member")
}

/// The member that a proxy forwards a new connection to.
fn member_behind(cluster: &Cluster, proxy: SocketAddr) -> usize {
    let status = admin::status(proxy).expect("a status");
    index_of(cluster, status.header.expect("a header").member_id)
}

fn isolate(cluster: &Cluster, member: usize) -> Result<(), String> {
    cluster.network().expect("a network").isolate(member)
}

fn impatient_put(proxy: SocketAddr, key: String) -> bool {
    let put = async { Grpc::connect(proxy).await?.put(&key, "v").await };
    block_on(async { matches!(tokio::time::timeout(DEADLINE, put).await, Ok(Ok(_))) })
}

fn impatient_v2_put(proxy: SocketAddr, key: String) -> bool {
    let mut stream = TcpStream::connect(proxy).expect("a connection");
    stream.set_read_timeout(Some(DEADLINE)).expect("an option");
    write!(stream, "PUT /v2/keys/{key}?value=v HTTP/1.0\r\n\r\n").expect("sent");
    let mut start = [0; 12];
    stream.read_exact(&mut start).is_ok() && start.ends_with(b"201")
}

/// Puts new keys until more succeed in a row than round-robin could explain.
fn until_served(proxy: SocketAddr, put: fn(SocketAddr, String) -> bool) {
    let mut keys = (0..).map(|number| format!("key{number}"));
    wait::until(MOVE_MAX, "four puts in a row", || {
        keys.by_ref().take(4).all(|key| put(proxy, key))
    });
}

#[test]
fn the_grpc_proxy_leaves_an_isolated_member_and_repeats_no_write() {
    let cluster = start();
    let (_process, proxy) = spawn_proxy(&cluster, "grpc-proxy");
    isolate(&cluster, member_behind(&cluster, proxy)).expect("a fault");
    until_served(proxy, impatient_put);
    assert_eq!(admin::get(proxy, "key0").expect("a read"), None);
}

#[test]
fn the_grpc_proxy_takes_its_watches_along_from_a_frozen_member() {
    let cluster = start();
    let (_process, proxy) = spawn_proxy(&cluster, "grpc-proxy");
    let line = format!("etcdctl --endpoints={proxy} watch --prefix --rev=1 watched");
    let mut watch = Process::spawn(&mut cluster.tool(0, &line));
    cluster.put(0, "watched-before");
    watch.until("watched-before").expect("an event");

    let frozen = member_behind(&cluster, proxy);
    cluster.pause(frozen).expect("a fault");
    until_served(proxy, impatient_put);
    cluster.put((frozen + 1) % 3, "watched-after");
    wait::until(MOVE_MAX / 2, "an event", || {
        watch.log().contains("watched-after")
    });
    assert_eq!(watch.log().matches("watched-before").count(), 1);
}

#[test]
fn the_v2_proxy_leaves_an_isolated_or_frozen_member() {
    for fault in [isolate, Cluster::pause] {
        let cluster = start();
        let proxy = proxies::proxy(cluster.program(0), &cluster.initial_cluster(), &[]);
        proxies::wait_for_a_member(&proxy);
        let stats = http_get(proxy.socket(), "/v2/stats/self").expect("a response");
        let stats: serde_json::Value = serde_json::from_str(&stats.body).expect("JSON");
        let id = u64::from_str_radix(stats["id"].as_str().expect("an ID"), 16).expect("hex");

        fault(&cluster, index_of(&cluster, id)).expect("a fault");
        until_served(proxy.socket(), impatient_v2_put);
        let first = http_get(proxy.socket(), "/v2/keys/key0").expect("a response");
        assert_eq!(first.status, 404, "the write was repeated");
    }
}

#[test]
fn the_gateway_bypasses_an_isolated_or_frozen_member_until_it_returns() {
    let cluster = start();
    let (_process, gateway) = spawn_proxy(&cluster, "gateway");
    let follower = (cluster.leader().expect("a leader") + 1) % 3;
    for fault in [isolate, Cluster::pause] {
        fault(&cluster, follower).expect("a fault");
        until_served(gateway, impatient_put);

        cluster
            .network()
            .expect("a network")
            .heal()
            .expect("healed");
        cluster.resume(follower).expect("resumed");
        wait::until(TIMEOUT, "its return", || {
            member_behind(&cluster, gateway) == follower
        });
    }
}

#[test]
fn etcdctl_keeps_a_lease_alive_when_its_member_freezes() {
    let cluster = start();
    let grant = pb::LeaseGrantRequest { id: 7, ttl: 12 };
    admin::call::<_, ()>(cluster.address(0), grpc::LEASE_GRANT, &grant).expect("a lease");
    let mut etcdctl = spawn(&cluster, "etcdctl lease keep-alive 7 -w json");
    let renewers = |log: String| -> Vec<u64> {
        let id = |rest: &str| rest.split_once(',')?.0.parse().ok();
        log.split("\"member_id\":").filter_map(id).collect()
    };
    let first = wait::for_answer(TIMEOUT, "a renewal", || renewers(etcdctl.log()).pop());

    cluster.pause(index_of(&cluster, first)).expect("a fault");
    wait::until(TIMEOUT, "a renewal by another member", || {
        assert_eq!(etcdctl.status(), None, "{}", etcdctl.log());
        renewers(etcdctl.log()).last() != Some(&first)
    });
}
