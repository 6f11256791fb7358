//! Clients that move to renewed certificates, and the warnings until they have.

use std::net::SocketAddr;

use conformance::dns::{Resolved, resolve};
use conformance::server::free_ports;

use super::*;

/// The seconds left by the metric behind the expiry alert.
fn seconds_left(node: &Member, labels: &str) -> u64 {
    let page = node
        .identity("m/admin")
        .http(node.socket(), "GET /metrics", "", "")
        .expect("a page")
        .body;
    let name = format!("etcd_network_tls_not_after_timestamp_seconds{{{labels}}} ");
    let end = page
        .lines()
        .find_map(|line| line.strip_prefix(&name)?.parse::<u64>().ok());
    end.expect(&name).saturating_sub(now())
}

#[test]
fn a_renewed_certificate_is_reported_until_its_clients_have_moved() {
    let [one, two] = cluster("--cert-lifetime 40s");
    let alert_fires = || seconds_left(&one, r#"side="client",kind="issued""#) < 14 * 86_400;
    two.ok("cert issue shop --readwrite /shop/ --ttl 2d --dir m");
    let client = watcher(&two, "shop", "shop");
    one.ok("cert rotate-ca --dir m");
    two.ok("cert renew shop --out new --dir m");
    let assert_pending = |reason| {
        assert_has(&one.ok("cert list --dir m"), reason);
        one.fails("cert rotate-ca --finish --dir m", reason);
        assert_has(
            &findings(&one),
            "client-certificate-expiring deploy-client-certificate",
        );
        assert!(alert_fires());
    };
    assert_pending("still in use");
    drop(client);
    wait::until(LIMIT, "the disconnection", || {
        one.list("cert").iter().all(|row| row["connections"] == 0)
    });
    assert_pending("no client has connected with the new files");
    let _client = watcher(&two, "shop", "new");
    finish_rotation(&one);
    one.until_healthy();
    assert!(!alert_fires());
}

/// An agent, a registered service and a gRPC proxy. Their files are in the directory of `desk`.
pub struct OwnClients {
    dns: SocketAddr,
    proxy: u16,
    _processes: [Process; 3],
}

impl OwnClients {
    pub const NAMES: [&str; 3] = ["agent", "web", "edge"];

    pub fn start(desk: &Member, nodes: &[Member], ttl: &str) -> OwnClients {
        let dir = nodes[0].path("m");
        for line in [
            "agent --read services",
            "web --readwrite services",
            "edge --proxy",
        ] {
            desk.ok(&format!(
                "cert issue {line} --ttl {ttl} --dir {}",
                dir.display()
            ));
        }
        nodes[0].ctl("user add ann:secret");
        nodes[0].ctl("user grant-role ann agent");
        let endpoints = Vec::from_iter(nodes.iter().map(Member::client_url)).join(",");
        let spawn = |name: &str, line: &str| {
            Process::spawn(&mut desk.quorate(&format!(
                "{line} --endpoints {endpoints} --cacert {name}/ca.crt --cert {name}/client.crt --key {name}/client.key"
            )))
        };
        let [dns, proxy] = free_ports();
        let dns = SocketAddr::from(([127, 0, 0, 1], dns));
        let processes = [
            spawn(
                "agent",
                &format!("agent --listen-dns {dns} --listen-catalog= --listen-gateway="),
            ),
            spawn("web", "service register web 127.0.0.7:80"),
            spawn(
                "edge",
                &format!(
                    "grpc-proxy start --listen-addr 127.0.0.1:{proxy} --advertise-client-url 127.0.0.1:{proxy}"
                ),
            ),
        ];
        OwnClients {
            dns,
            proxy,
            _processes: processes,
        }
    }

    /// Waits until each has done something that needs the cluster. `round` must be new.
    pub fn check(&self, node: &Member, round: u8) {
        node.ctl("del --prefix services/web/");
        let address = format!("127.0.1.{round}");
        node.ctl(&format!(
            r#"put services/probe/a {{"Addr":"{address}:80"}}"#
        ));
        for (service, address) in [("probe", &*address), ("web", "127.0.0.7")] {
            let expected = Ok(Resolved::Addresses(vec![address.to_owned()]));
            wait::until(LIMIT, service, || resolve(self.dns, service) == expected);
        }
        let line = format!(
            "etcdctl get --prefix services/web/ --user ann:secret --endpoints 127.0.0.1:{}",
            self.proxy
        );
        wait::until(LIMIT, "the proxy", || {
            run(&mut node.quorate(&line)).out.contains("127.0.0.7")
        });
    }
}

#[test]
fn our_own_clients_reload_their_files_and_survive_half_written_ones() {
    let mut nodes: [Member; 1] = cluster("--set ETCD_BCRYPT_COST=4");
    let clients = OwnClients::start(&nodes[0], &nodes, "30d");
    let [one] = &mut nodes;
    let mut watch = watcher(one, "shop", "m/admin");
    clients.check(one, 1);
    // After the second rotation, not even the first `ca.crt` works.
    for _ in 0..2 {
        one.ok("cert rotate-ca --dir m");
        for name in OwnClients::NAMES {
            one.delete(name);
            one.ok(&format!("cert renew {name} --dir m"));
        }
        one.ok("cert rotate-ca --finish --force --dir m");
    }
    one.restart();
    clients.check(one, 2);
    one.ctl("put /shop/a rotated");
    watch.until("rotated").expect("the watch resumes");

    one.write(
        "agent/client.crt",
        &read(one.path("agent/client.crt"))[..200],
    );
    one.write("web/client.key", read(one.path("agent/client.key")));
    for file in ["client.crt", "client.key"] {
        one.write(
            &format!("edge/{file}"),
            read(one.path("m/admin").join(file)),
        );
    }
    one.restart();
    clients.check(one, 3);
    one.fails(
        &format!("etcdctl get a --endpoints 127.0.0.1:{}", clients.proxy),
        "user name is empty",
    );
}

#[test]
#[ignore = "waits for periodic checks"]
fn the_certificate_for_a_witness_is_reported_and_reloaded() {
    let [mut store] = cluster("");
    store.ok("cert issue pair --role root --ttl 2d --dir m");
    let credentials = format!(
        "ETCDCTL_ENDPOINTS={0}\nETCDCTL_CACERT={1}/ca.crt\nETCDCTL_CERT={1}/client.crt\nETCDCTL_KEY={1}/client.key\n",
        store.client_url(),
        store.path("pair").display()
    );
    store.write("credentials", credentials);
    let flag = format!(
        "--witness-credentials-file={}",
        store.path("credentials").display()
    );
    let pair = Plan::with(Parameters::managed(2))
        .flags([flag])
        .start()
        .expect("a pair");
    pair.add_witness_at(&format!("etcd://{}/pair", store.socket()));
    assert_has(&findings(&pair[0]), "witness-certificate-expiring");
    assert!(seconds_left(&pair[0], r#"side="witness",kind="client-certificate""#) <= 2 * 86_400);
    for line in ["rotate-ca", "renew pair", "rotate-ca --finish --force"] {
        store.ok(&format!("cert {line} --dir m"));
    }
    store.restart();
    wait::until(LIMIT, "a connection with the new files", || {
        store
            .list("cert")
            .iter()
            .any(|row| row["state"] == "renewed")
    });
    pair[0].until_healthy();
}
