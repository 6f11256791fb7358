//! The TCP gateway, the gRPC proxy and the v2 proxy.

use std::net::{Ipv4Addr, SocketAddr};

use conformance::cluster::{Cluster, TIMEOUT, admin};
use conformance::process::Process;
use conformance::proxies;
use conformance::server::{free_ports, http};

use crate::{assert_has, single};

/// Starts a proxy in front of member 0, and puts the key `a` through it.
fn put_through(cluster: &Cluster, command: &str) {
    let [port] = free_ports();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let line = format!(
        "{command} --endpoints={} --listen-addr={address}",
        cluster.address(0)
    );
    let _proxy = Process::spawn(&mut cluster.tool(0, &line));
    admin::persist(TIMEOUT, || admin::put(address, "a", "b".into())).expect("a put");
}

#[test]
fn the_tcp_gateway_forwards_a_put() {
    let cluster = single();
    put_through(&cluster, "gateway start");
    assert!(cluster.has(0, "a"));
}

#[test]
fn the_grpc_proxy_adds_its_namespace() {
    let cluster = single();
    put_through(&cluster, "grpc-proxy start --namespace=team/");
    assert!(cluster.has(0, "team/a") && !cluster.has(0, "a"));
}

#[test]
fn the_v2_proxy_finds_a_member_and_forwards_a_put() {
    let cluster = single();
    let proxy = proxies::proxy(cluster.program(0), &cluster.initial_cluster(), &[]);
    proxies::wait_for_a_member(&proxy);
    let put = http(proxy.socket(), "PUT", "/v2/keys/a?value=b", "");
    assert_eq!(put.expect("a response").status, 201);
    assert_has(
        &cluster.get(0, "/v2/keys/a").expect("a response").body,
        r#""value":"b""#,
    );
}
