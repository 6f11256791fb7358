//! Every listener explains an address that its host lacks.

use conformance::cluster::Member;
use conformance::process::run;
use conformance::programs;
use conformance::server::{Server, free_ports};

/// Reserved for documentation. The programs only try to bind it.
const MISSING: &str = "192.0.2.99:2379";

#[test]
fn a_missing_address_is_explained_with_its_option() {
    let server = Server::start(&programs::quorate().unwrap());
    let [client, peer, proxy] = free_ports();
    let member = format!(
        "--listen-client-urls=http://127.0.0.1:{client} --advertise-client-urls=http://127.0.0.1:{client} \
         --listen-peer-urls=http://127.0.0.1:{peer}"
    );
    let endpoints = format!("--endpoints={}", server.address());
    let v2_proxy = format!(
        "--proxy=on --initial-cluster=a=http://{} {member}",
        server.peer_address()
    );
    let grpc_proxy = format!("grpc-proxy start {endpoints} --listen-addr=127.0.0.1:{proxy}");
    let gateway = format!("gateway start {endpoints}");
    let agent = format!("agent {endpoints} --data-dir=agent --services-dir=.");
    let trial = format!("trial {endpoints} --dir=trial");

    for (command, option, scheme) in [
        (&member, "listen-client-urls", "http://"),
        (&member, "listen-client-http-urls", "http://"),
        (&member, "listen-peer-urls", "http://"),
        (&member, "listen-metrics-urls", "http://"),
        (&member, "listen-dns", ""),
        (&member, "listen-catalog", ""),
        (&v2_proxy, "listen-client-urls", "http://"),
        (&grpc_proxy, "listen-addr", ""),
        (&grpc_proxy, "metrics-addr", "http://"),
        (&gateway, "listen-addr", ""),
        (&agent, "listen-dns", ""),
        (&agent, "listen-catalog", ""),
        (&agent, "listen-gateway", ""),
        (&trial, "listen-metrics", ""),
    ] {
        let line = format!("{command} --{option}={scheme}{MISSING}");
        let answer = run(&mut Member::at(1).quorate(&line));
        assert_ne!(answer.code, 0, "{line}");
        assert_explains(&(answer.out + &answer.err), option);
    }

    let host = Member::at(1);
    host.write(
        "etcd.conf",
        format!("ETCD_LISTEN_METRICS_URLS=http://{MISSING}\n"),
    );
    let answer = run(&mut host.quorate("check-config etcd.conf"));
    assert_explains(&(answer.out + &answer.err), "listen-metrics-urls");
}

#[track_caller]
fn assert_explains(said: &str, option: &str) {
    let expected = format!(
        "listen tcp {MISSING}: bind: cannot assign requested address: this host has no such \
         address. Set --{option} to"
    );
    assert!(said.contains(&expected), "--{option}: {said}");
}
