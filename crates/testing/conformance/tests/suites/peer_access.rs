//! Only members get data from the peer port. A client with a valid certificate tries every route.

use std::io::{Read as _, Write as _};
use std::net::SocketAddr;
use std::process::Command;

use conformance::certs::CertSpec;
use conformance::cluster::{Cluster, TIMEOUT};
use conformance::ctl::Ctl;
use conformance::programs::{self, Program};
use conformance::server::{HttpReply, http_with, parse_reply};
use conformance::tls::{Client, World};
use conformance::{need, wait};

#[path = "../../../../server/member/src/peer/routes.rs"]
mod routes;

const SUITE: &str = "peer_access";
const SHARED: &str = "the peer port accepts client certificates";

/// The requests that need no proof of membership: etcd's, joining, and the confirmation of a proof.
/// `OTHER` is the id of another member.
const OPEN: [&str; 14] = [
    "GET /version",
    "GET /members",
    "GET /members/hashkv",
    "GET /downgrade/enabled",
    "POST /members/promote/1",
    "POST /members/join",
    "POST /leases",
    "POST /leases/internal",
    "POST /raft",
    "POST /raft/snapshot",
    "GET /raft/probing",
    "GET /raft/stream/message/OTHER",
    "GET /raft/stream/msgapp/OTHER",
    "GET /members/proof/OTHER/00000000000000000000000000000000",
];

/// The path of each row of the server's table.
pub fn peer_paths() -> impl Iterator<Item = &'static str> {
    routes::ROUTES.iter().map(|(path, ..)| *path)
}

/// Requests for every other row of the server's table, whatever access the row claims, and for a
/// route of a later release. `SELF` is the id of the member that is asked.
fn for_members_only() -> Vec<String> {
    let open = OPEN.map(|request| {
        let (_, path) = request.split_once(' ').expect("a method");
        routes::find(path).expect(request).0
    });
    let closed = routes::ROUTES
        .iter()
        .filter(|(_, route, _)| !open.contains(route));
    let paths = closed.map(|(path, ..)| *path);

    let mut requests = Vec::new();
    for path in paths.chain(["/members/copy/barrier", "/members/later/route"]) {
        let argument = if path.ends_with('/') { "SELF" } else { "" };
        requests.extend(["GET", "POST"].map(|method| format!("{method} {path}{argument}")));
    }
    requests
}

/// Two members, and the ids that any response header shows to a client.
struct Scene {
    cluster: Cluster,
    /// Cluster, first member, second member.
    ids: [String; 3],
}

impl Scene {
    /// `flags` and `ctl_flags` are for TLS; without any, both ports are plain.
    fn new(ours: &Program, flags: &[String], ctl_flags: &[String]) -> Scene {
        let mut cluster = Cluster::unstarted(ours, 2);
        let scheme = if flags.is_empty() { "http" } else { "https" };
        for member in &mut cluster.members {
            member.client_scheme = scheme;
            member.peer_scheme = scheme;
            member.flags = flags.to_vec();
        }
        let initial = cluster.initial_cluster();
        for member in 0..2 {
            cluster.start_with(member, &["--initial-cluster", &initial]);
        }
        let clients = [0, 1].map(|member| cluster[member].client_url());
        let header = |client: &String| {
            let put = || {
                Ctl::ours(ours, client)
                    .run_flagged(ctl_flags, &["put", "k", "secret", "-w", "json"])
            };
            let put =
                wait::for_answer(TIMEOUT, "a put", || Some(put()).filter(|put| put.code == 0));
            conformance::snapshots::json(&put)["header"].clone()
        };
        let [first, second] = [&clients[0], &clients[1]].map(header);
        let ids = [
            &first["cluster_id"],
            &first["member_id"],
            &second["member_id"],
        ];
        let ids = ids.map(|id| format!("{:x}", id.as_u64().expect("an id")));
        Scene { cluster, ids }
    }

    fn peer(&self) -> SocketAddr {
        self.cluster.members[0].peer_socket()
    }

    /// Sends a request to the first member in the name of the second, with a made-up proof or without.
    fn forge(
        &self,
        client: Option<&Client>,
        route: &str,
        has_proof: bool,
    ) -> Result<HttpReply, String> {
        let [cluster_id, own, other] = self.ids.each_ref().map(String::as_str);
        let route = route.replace("SELF", own).replace("OTHER", other);
        let mut headers = vec![
            ("X-Etcd-Cluster-ID", cluster_id),
            ("X-Server-From", other),
            ("X-Raft-To", own),
            ("X-Server-Version", "3.7.0"),
        ];
        headers
            .extend(has_proof.then_some(("X-Quorate-Proof", "0123456789abcdef0123456789abcdef")));
        let lines = headers
            .iter()
            .map(|(name, value)| format!("{name}: {value}\r\n"));
        let headers: String = lines.collect();
        let Some(client) = client else {
            let (method, path) = route.split_once(' ').expect("a method");
            return http_with(self.peer(), method, path, &headers, "");
        };
        let request = format!("{route} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}\r\n");
        let (mut stream, mut bytes) = (client.connect(self.peer())?, Vec::new());
        let sent = stream.write_all(request.as_bytes());
        match sent.and_then(|()| stream.read_to_end(&mut bytes)) {
            Err(why) if bytes.is_empty() => Err(why.to_string()),
            _ => parse_reply(&bytes),
        }
    }

    fn refuses_our_routes(&self, client: Option<&Client>) {
        for (route, has_proof) in for_members_only()
            .iter()
            .flat_map(|route| [(route, false), (route, true)])
        {
            let reply = self.forge(client, route, has_proof).expect("a response");
            assert_eq!(reply.status, 403, "{route}: {}", reply.body);
        }
    }
}

/// The flags of the manual. `peer` and `peer_ca` name the files for the peer port.
fn tls_flags(world: &World, peer: &str, peer_ca: &str) -> Vec<String> {
    let peers = [
        format!(
            "--peer-cert-file={}",
            world.folder.text(&format!("{peer}.pem"))
        ),
        format!(
            "--peer-key-file={}",
            world.folder.text(&format!("{peer}-key.pem"))
        ),
        format!("--peer-trusted-ca-file={}", world.folder.text(peer_ca)),
        "--peer-client-cert-auth".to_owned(),
    ];
    [&world.closed()[..], &peers].concat()
}

/// A client's certificate with the address of the members, which passes etcd's check of addresses.
fn client(world: &World) -> conformance::certs::Issued {
    let issued = world.authority.issue(&CertSpec {
        common_name: "ann",
        ..CertSpec::default()
    });
    world.folder.put_pair("client", &issued);
    issued
}

/// The output of `check-config` for a member with these flags.
fn checked(ours: &Program, world: &World, flags: &[String]) -> String {
    let [client, peer] =
        conformance::server::free_ports().map(|port| format!("https://127.0.0.1:{port}"));
    let urls = [
        ("listen-client", &client),
        ("advertise-client", &client),
        ("listen-peer", &peer),
    ];
    let mut lines: Vec<_> = urls
        .iter()
        .map(|(name, url)| format!("--{name}-urls={url}"))
        .collect();
    lines.push(format!("--data-dir={}", world.folder.text("data")));
    for flag in flags {
        match flag.starts_with("--") {
            true => lines.push(flag.clone()),
            false => *lines.last_mut().expect("its flag") += &format!("={flag}"),
        }
    }
    let variable = |line: &String| {
        let (name, value) = line[2..].split_once('=').unwrap_or((&line[2..], "true"));
        format!("ETCD_{}={value}\n", name.replace('-', "_").to_uppercase())
    };
    let file = world
        .folder
        .put("etcd.conf", lines.iter().map(variable).collect::<String>());
    let output = Command::new(&ours.path)
        .args(["check-config", &file])
        .output()
        .expect("it starts");
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
}

#[test]
fn without_tls_our_routes_refuse_a_caller_that_only_names_a_member() {
    Scene::new(&need!(SUITE, programs::quorate()), &[], &[]).refuses_our_routes(None);
}

#[test]
fn with_a_shared_ca_our_routes_refuse_a_client_and_the_member_warns() {
    let (ours, world) = (need!(SUITE, programs::quorate()), World::default());
    let (client, flags) = (
        world.with(&client(&world)),
        tls_flags(&world, "server", "ca.pem"),
    );
    let scene = Scene::new(&ours, &flags, &world.ctl_flags(Some("client")));
    scene.refuses_our_routes(Some(&client));
    scene.cluster.wait_log(0, SHARED);
    assert!(checked(&ours, &world, &flags).contains(SHARED));
    // The clients' CA is below that of the members.
    let below = world.stranger.intermediate("clients");
    world.folder.put("peer-ca.pem", world.stranger.pem());
    world.folder.put("ca.pem", below.pem());
    assert!(checked(&ours, &world, &tls_flags(&world, "server", "peer-ca.pem")).contains(SHARED));
}

#[test]
fn the_configurations_of_the_manual_close_every_route() {
    let (ours, world) = (need!(SUITE, programs::quorate()), World::default());
    let issued = client(&world);
    world.folder.put("peer-ca.pem", world.stranger.pem());
    world
        .folder
        .put_pair("peer", &world.stranger.issue(&CertSpec::default()));
    let by_name = [
        tls_flags(&world, "server", "ca.pem"),
        vec!["--peer-cert-allowed-cn=quorate".to_owned()],
    ];
    for (flags, peer_ca) in [
        (tls_flags(&world, "peer", "peer-ca.pem"), &world.stranger),
        (by_name.concat(), &world.authority),
    ] {
        let scene = Scene::new(&ours, &flags, &world.ctl_flags(Some("client")));
        let member = Client::trusting(peer_ca).showing(&peer_ca.issue(&CertSpec::default()));
        assert_eq!(
            scene
                .forge(Some(&member), OPEN[0], false)
                .map(|reply| reply.status),
            Ok(200)
        );
        let client = Client::trusting(peer_ca).showing(&issued);
        for route in for_members_only().iter().map(String::as_str).chain(OPEN) {
            let reply = scene.forge(Some(&client), route, true);
            assert!(
                reply.is_err(),
                "{route}: {:?}",
                reply.map(|reply| reply.status)
            );
        }
        let said = scene.cluster.log(0) + &checked(&ours, &world, &flags);
        assert!(!said.contains("the peer port"), "{said}");
    }
}
