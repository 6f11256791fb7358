//! TLS between members: which connections the peer port accepts, compared between our server and
//! real etcd, and clusters of both programs with TLS.

use conformance::certs::CertSpec;
use conformance::cluster::{Cluster, Plan, TIMEOUT};
use conformance::programs::{self, Program};
use conformance::server::{Launch, free_ports};
use conformance::tls::{Client, World};
use conformance::{need, wait};
use std::net::{Ipv4Addr, SocketAddr};

fn flags(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

/// The flags of a member with a certificate. In real etcd before 3.6, one of them has another name.
fn peer_flags(world: &World, program: &Program, more: &[&str]) -> Vec<String> {
    let (cert, key) = (
        world.folder.text("server.pem"),
        world.folder.text("server-key.pem"),
    );
    let own = flags(&["--peer-cert-file", &cert, "--peer-key-file", &key]);
    let more = flags(more).into_iter().map(|flag| match flag.as_str() {
        "--peer-skip-client-san-verification" if program.name.starts_with("etcd") => {
            "--experimental-peer-skip-client-san-verification".to_owned()
        }
        _ => flag,
    });
    own.into_iter().chain(more).collect()
}

/// Whether a request on the peer port gets an answer.
fn is_heard(client: &Client, at: SocketAddr) -> Result<(), String> {
    match client.get(at, "/version") {
        Ok(reply) if reply.status == 200 => Ok(()),
        Ok(reply) => Err(format!("status {}", reply.status)),
        Err(why) => Err(why),
    }
}

#[test]
fn the_same_members_come_in_as_with_etcd() {
    let suite = "who comes in at the peer port";
    let all = [
        need!(suite, programs::quorate()),
        need!(suite, programs::etcd_reference()),
    ];
    let world = World::default();
    let issue = |spec: CertSpec| world.with(&world.authority.issue(&spec));
    let hosts = |hosts| {
        issue(CertSpec {
            hosts,
            ..CertSpec::default()
        })
    };
    let named = |common_name| {
        issue(CertSpec {
            common_name,
            ..CertSpec::default()
        })
    };
    let ca = world.folder.text("ca.pem");
    let revoked = world
        .folder
        .put("revoked.crl", world.authority.revoke(&[66]));
    let closed = ["--peer-client-cert-auth", "--peer-trusted-ca-file", &ca];
    let with = |more: &[&'static str]| [&closed[..], more].concat();
    let with_list = [&closed[..], &["--peer-crl-file", &revoked]].concat();
    let here = &["127.0.0.1"][..];
    let elsewhere = &["192.0.2.1"][..];
    let cases = [
        ("nothing is asked", vec![], world.client(), true),
        ("none is shown", with(&[]), world.client(), false),
        ("a good one", with(&[]), hosts(here), true),
        ("one without names", with(&[]), hosts(&[]), true),
        ("one of another address", with(&[]), hosts(elsewhere), false),
        (
            "one of a name of ours",
            with(&[]),
            hosts(&["localhost"]),
            true,
        ),
        (
            "one of another name",
            with(&[]),
            hosts(&["a.example.com"]),
            false,
        ),
        (
            "addresses are not looked at",
            with(&["--peer-skip-client-san-verification"]),
            hosts(elsewhere),
            true,
        ),
        (
            "a stranger's",
            with(&[]),
            world.with(&world.stranger.issue(&CertSpec::default())),
            false,
        ),
        (
            "one that has expired",
            with(&[]),
            issue(CertSpec {
                from: -9,
                until: -1,
                ..CertSpec::default()
            }),
            false,
        ),
        (
            "one for servers",
            with(&[]),
            issue(CertSpec {
                for_clients: false,
                ..CertSpec::default()
            }),
            false,
        ),
        ("not on the list", with_list.clone(), hosts(here), true),
        (
            "revoked",
            with_list,
            issue(CertSpec {
                serial: 66,
                ..CertSpec::default()
            }),
            false,
        ),
        (
            "an allowed name",
            with(&["--peer-cert-allowed-cn", "a,b"]),
            named("b"),
            true,
        ),
        (
            "another name than allowed",
            with(&["--peer-cert-allowed-cn", "a,b"]),
            named("c"),
            false,
        ),
        (
            "an allowed host",
            with(&[
                "--peer-cert-allowed-hostname",
                "b.example.com,a.example.com",
            ]),
            hosts(&["a.example.com", "127.0.0.1"]),
            true,
        ),
        (
            "another host than allowed",
            with(&["--peer-cert-allowed-hostname", "a.example.com"]),
            hosts(here),
            false,
        ),
    ];

    // The cases of a group have the same flags.
    let check = |program: &Program, group: &[(&str, Vec<&str>, Client, bool)]| {
        let [port] = free_ports();
        let at = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let _server = Launch::new(program)
            .flags(peer_flags(&world, program, &group[0].1))
            .flags([
                format!("--listen-peer-urls=https://{at}"),
                format!("--initial-advertise-peer-urls=https://{at}"),
                format!("--initial-cluster=default=https://{at}"),
            ])
            .start();

        let mut wrong = Vec::new();
        for (what, _, client, expected) in group {
            let got = is_heard(client, at);
            if got.is_ok() != *expected {
                wrong.push(format!("{}: {what}: {got:?}", program.name));
            }
        }
        wrong
    };

    // Each start of etcd waits for seconds, so the groups run at once.
    let wrong: Vec<String> = std::thread::scope(|scope| {
        let groups = cases.chunk_by(|one, next| one.1 == next.1);
        let running: Vec<_> = groups
            .map(|group| scope.spawn(|| all.each_ref().map(|program| check(program, group))))
            .collect();
        let results = running.into_iter().map(|group| group.join());
        results
            .flat_map(|result| result.expect("no panic").concat())
            .collect()
    });
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Starts three members with TLS on their peer ports. `flags` returns the TLS flags of each.
fn start(programs: [&Program; 3], flags: impl Fn(usize) -> Vec<String>) -> Cluster {
    let mut cluster = Plan::new(&programs.map(Clone::clone))
        .prepare()
        .expect("three members");
    for n in 0..3 {
        cluster[n].peer_scheme = "https";
        cluster[n].flags = flags(n);
    }
    let all = cluster.initial_cluster();
    for n in 0..3 {
        cluster[n].set_initial_cluster(&all, "new");
        cluster.start(n).expect("it starts");
    }
    cluster
}

#[track_caller]
fn wait_healthy(cluster: &Cluster, of: &[usize]) {
    wait::until(TIMEOUT, "healthy members", || {
        of.iter().all(|n| cluster.is_healthy(*n))
    });
}

/// Writes a value through each of these members, and reads it through all of them.
#[track_caller]
fn exchange(cluster: &Cluster, etcdctl: &Program, of: &[usize], value: &str) {
    let ctl = |n: usize| cluster.ctl(etcdctl, n);
    for writes in of {
        let key = format!("by-{writes}");
        let put = ctl(*writes).run(&["put", &key, value]);
        assert_eq!(put.code, 0, "{put:?}");
        for reads in of {
            let get = ctl(*reads).run(&["get", &key, "--print-value-only"]);
            assert_eq!(get.out.trim_end(), value, "{writes} {reads} {get:?}");
        }
    }
}

#[test]
fn a_cluster_speaks_tls_and_its_certificates_and_authority_are_replaced() {
    let ours = need!("TLS between members", programs::quorate());
    let etcdctl = need!(
        "TLS between members",
        programs::peer("etcd-3.5.1", "etcdctl")
    );
    let world = World::default();
    let ca = world.folder.text("ca.pem");
    let closed = ["--peer-client-cert-auth", "--peer-trusted-ca-file", &ca];
    let mut cluster = start([&ours; 3], |_| peer_flags(&world, &ours, &closed));
    wait_healthy(&cluster, &[0, 1, 2]);
    exchange(&cluster, &etcdctl, &[0, 1, 2], "one");

    // Steps of the change: all members trust both authorities; all members get a certificate of the
    // new authority; all members trust only the new one.
    let (old, new) = (&world.authority, &world.stranger);
    world.folder.put("ca.pem", old.pem() + &new.pem());
    world
        .folder
        .put_pair("server", &new.issue(&CertSpec::default()));
    world.folder.put("ca.pem", new.pem());
    for n in 0..3 {
        cluster.members[n].kill();
        cluster.start(n).expect("again");
        wait_healthy(&cluster, &[0, 1, 2]);
        exchange(&cluster, &etcdctl, &[0, 1, 2], &format!("without {n}"));
    }
}

#[test]
fn a_member_that_nobody_vouches_for_is_not_heard() {
    let ours = need!("a stranger among members", programs::quorate());
    let etcdctl = need!(
        "a stranger among members",
        programs::peer("etcd-3.5.1", "etcdctl")
    );
    let world = World::default();
    let theirs = World::default();
    let ca = world.folder.text("ca.pem");
    let closed = ["--peer-client-cert-auth", "--peer-trusted-ca-file", &ca];
    let cluster = start([&ours; 3], |n| match n {
        2 => peer_flags(&theirs, &ours, &closed),
        _ => peer_flags(&world, &ours, &closed),
    });
    wait_healthy(&cluster, &[0, 1]);
    exchange(&cluster, &etcdctl, &[0, 1], "two");
    assert!(!cluster.is_healthy(2));
    let log = cluster.members[0].log() + &cluster.members[1].log();
    assert!(
        log.contains("rejected connection on peer endpoint"),
        "{log}"
    );
}

#[test]
fn etcd_and_we_are_one_cluster_by_tls_given_or_generated() {
    let ours = need!("TLS with etcd's members", programs::quorate());
    let theirs = need!("TLS with etcd's members", programs::etcd_reference());
    let etcdctl = need!(
        "TLS with etcd's members",
        programs::peer("etcd-3.5.1", "etcdctl")
    );
    let world = World::default();
    let ca = world.folder.text("ca.pem");
    let closed = ["--peer-client-cert-auth", "--peer-trusted-ca-file", &ca];
    for generated in [false, true] {
        let programs = [&ours, &theirs, &ours];
        let cluster = start(programs, |n| {
            if generated {
                flags(&["--peer-auto-tls"])
            } else {
                peer_flags(&world, programs[n], &closed)
            }
        });
        wait_healthy(&cluster, &[0, 1, 2]);
        exchange(&cluster, &etcdctl, &[0, 1, 2], "three");
    }
}
