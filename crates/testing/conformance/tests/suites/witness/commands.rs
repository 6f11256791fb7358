//! `quorate witness add` and `remove`, and the membership changes that a witness restricts.

use std::net::SocketAddr;

use conformance::certs::CertSpec;
use conformance::cluster::{Cluster, TIMEOUT, admin};
use conformance::ctl::{CommandOutput, Ctl};
use conformance::grpc::{self, Failure};
use conformance::server::{Launch, http};
use conformance::tls::World;
use conformance::witness::{Pair, Store};
use conformance::{need, programs, wait};
use proto::etcdserverpb as pb;

const SUITE: &str = "witness";

#[track_caller]
fn assert_fails(answer: CommandOutput, part: &str) {
    assert!(answer.code != 0 && answer.err.contains(part), "{answer:?}");
}

#[track_caller]
fn assert_prints(answer: CommandOutput, part: &str) {
    assert!(answer.code == 0 && answer.out.contains(part), "{answer:?}");
}

#[track_caller]
fn assert_rejected(outcome: Result<(), Failure>, part: &str) {
    let why = outcome.expect_err(part).to_string();
    assert!(why.contains(part), "{why}");
}

/// Also sends the request for an ID that is not listed.
fn remove_id(address: SocketAddr, id: u64) -> Result<(), Failure> {
    admin::call(
        address,
        grpc::MEMBER_REMOVE,
        &pb::MemberRemoveRequest { id },
    )
}

#[test]
fn a_dead_member_is_replaced_and_unsafe_changes_are_refused() {
    let mut pair = Pair::without_witness(Store::quorate(), &[]);
    let (url, quorate) = (pair.store.url(), pair.cluster.program(0).clone());
    let (add, remove) = (["witness", "add", &url], ["witness", "remove"]);
    let own = format!("etcd://{}/key", pair.cluster.address(1));
    assert_prints(pair.run(0, &remove), "has no witness");
    assert_fails(pair.run(0, &["witness", "add", &own]), "in this cluster");
    pair.store.write("precious");
    assert_fails(pair.run(0, &add), "already holds other data");
    assert_eq!(pair.store.read().as_deref(), Some("precious"));
    pair.store.delete();
    assert_prints(pair.run(1, &add), "Added the witness");
    assert_prints(pair.run(0, &add), "already has the witness");
    assert_fails(
        pair.run(0, &["witness", "add", &own]),
        "quorate witness remove",
    );

    let (survivor, dead) = pair.wait_protected();
    let (address, dead_id) = (
        pair.cluster.address(survivor),
        pair.cluster.id(dead).unwrap(),
    );
    let record = pair.store.read().unwrap();
    let id = record
        .lines()
        .find_map(|line| line.strip_prefix("witness "));
    let id = u64::from_str_radix(id.unwrap(), 16).unwrap();
    let unused = format!("http://{}", pair.store.socket());
    assert_rejected(remove_id(address, id), "member not found");
    assert!(admin::move_leader(address, id).is_err());
    assert_rejected(
        remove_id(pair.cluster.address(dead), dead_id),
        "quorate witness remove",
    );
    assert_rejected(admin::member_add(address, &unused, false), "at most two");

    pair.cluster.kill(dead);
    pair.wait_alone(survivor);
    assert_fails(
        pair.run(survivor, &remove),
        &format!("member remove {dead_id:x}"),
    );
    pair.cluster.remove(dead, survivor).unwrap();
    assert_rejected(admin::member_add(address, &unused, false), "--learner");
    let new = pair.cluster.add(&quorate, true, survivor).unwrap();
    pair.cluster.promote(new, survivor).unwrap();
    assert_prints(pair.run(new, &add), "Either member can fail");

    pair.cluster.kill(survivor);
    pair.cluster.remove(survivor, new).unwrap();
    assert_prints(pair.run(new, &remove), "Removed the witness");
    assert!(pair.store.read().unwrap().contains("retired true"));
    pair.cluster.kill(new);
    pair.cluster.start_again(new).unwrap();
    pair.put(new, "without a witness");
    assert_fails(pair.run(new, &add), "exactly two");
}

#[test]
fn an_etcd_learner_gets_no_entries_and_prevents_a_new_witness() {
    let etcd = need!(SUITE, programs::etcd("etcd-3.5.1"));
    let (mut cluster, store) = (
        Cluster::unstarted(&programs::quorate().unwrap(), 2),
        Store::quorate(),
    );
    cluster.bootstrap(&["--strict-reconfig-check=false", "--version-for-peers=3.5"]);
    let mut pair = Pair { cluster, store };
    let early = pair.cluster.add(&etcd, true, 0).unwrap();
    pair.cluster.wait_log(early, "published local member");
    assert_fails(
        pair.run(0, &["witness", "add", &pair.store.url()]),
        "member m2 runs etcd",
    );
    assert_eq!(pair.store.read(), None);
    pair.cluster.remove(early, 0).unwrap();
    pair.add_witness();

    let (leader, follower) = pair.wait_protected();
    pair.cluster.kill(follower);
    pair.cluster.remove(follower, leader).unwrap();
    let late = pair.cluster.add(&etcd, true, leader).unwrap();
    pair.cluster.wait_log(leader, "rejected peer");
    let id = pair.cluster.id_by(late, leader).unwrap();
    assert_rejected(
        admin::member_promote(pair.cluster.address(leader), id),
        "upgrade the member",
    );
    assert!(!pair.cluster.log(late).contains("elected leader"));
}

#[test]
fn a_store_needs_each_members_credentials_and_the_command_needs_root() {
    let (world, quorate) = (World::default(), programs::quorate().unwrap());
    let flags = [world.closed(), vec!["--bcrypt-cost=4".into()]].concat();
    let store = Launch::new(&quorate).https().flags(flags).spawn();
    let (cert, key) = world
        .folder
        .put_pair("client", &world.authority.issue(&CertSpec::default()));
    let enable_auth = |ctl: Ctl, flags: &[String]| {
        let run = |line: &str| ctl.run_flagged(flags, &Vec::from_iter(line.split(' ')));
        wait::until(TIMEOUT, "the server serves", || run("get key").code == 0);
        assert_prints(run("user add root:secret"), "created");
        assert_prints(run("auth enable"), "Enabled");
    };
    let endpoint = format!("https://{}", store.socket());
    enable_auth(
        Ctl::ours(&quorate, &endpoint),
        &world.ctl_flags(Some("client")),
    );

    // The first endpoint of the URL accepts connections, and never responds.
    let silent = Store::quorate();
    silent.pause();
    let hosts = format!("{},{}", silent.socket(), store.socket());
    let mut cluster = Cluster::unstarted(&quorate, 2);
    let (initial, audit) = (cluster.initial_cluster(), world.folder.text("audit-0"));
    for member in 0..2 {
        let file = world.folder.text(&format!("credentials-{member}"));
        let audit = world.folder.text(&format!("audit-{member}"));
        let own = ["--witness-credentials-file", &file, "--audit-log", &audit];
        let common = ["--initial-cluster", &initial, "--bcrypt-cost=4"];
        cluster.start_with(member, &[&own[..], &common].concat());
    }
    (0..2).for_each(|member| cluster.wait_ready(member).unwrap());
    let pair = Pair {
        cluster,
        store: silent,
    };
    let ca = world.folder.text("ca.pem");
    let set_password = |member: usize, password: &str| {
        let text = format!(
            "ETCDCTL_ENDPOINTS={hosts}\nETCDCTL_USER=root:{password}\n\
             ETCDCTL_CACERT={ca}\nETCDCTL_CERT={cert}\nETCDCTL_KEY={key}\n"
        );
        world.folder.put(&format!("credentials-{member}"), text);
    };
    set_password(0, "secret");
    set_password(1, "old-secret");
    let (url, address) = (format!("etcd://{hosts}/shop-17"), pair.cluster.address(0));
    let add = |url: &str| pair.run(0, &["witness", "add", url, "--user=root:secret"]);
    assert_fails(
        add(&format!("etcd://{address}/key")),
        "ETCDCTL_ENDPOINTS does not list",
    );
    let body = format!(r#"{{"command":"add","url":"etcd://root:secret@{address}/key"}}"#);
    assert_eq!(
        http(address, "POST", "/quorate/witness", &body)
            .unwrap()
            .status,
        400
    );

    let ctl = || Ctl::ours(&quorate, address.to_string());
    assert_prints(ctl().run(&["user", "add", "guest:secret"]), "created");
    enable_auth(ctl(), &[]);
    assert_fails(pair.run(0, &["witness", "add", &url]), "user name is empty");
    assert_fails(
        pair.run(0, &["witness", "remove", "--user=guest:secret"]),
        "permission denied",
    );
    assert_fails(add(&url), "member m1: etcdserver: authentication failed");
    set_password(1, "secret");
    assert_prints(add(&url), "Added the witness");

    set_password(0, "old-secret");
    assert_prints(
        pair.run(0, &["witness", "remove", "--user=root:secret"]),
        "was not retired",
    );
    assert_fails(
        pair.run(1, &["witness", "add", &url, "--user=root:secret"]),
        "earlier witness",
    );
    let audit = wait::for_answer(TIMEOUT, "the removal is audited", || {
        std::fs::read_to_string(&audit)
            .ok()
            .filter(|text| text.contains(r#""command":"remove""#))
    });
    assert!(audit.contains(&format!("add {url}")), "{audit}");
    for log in [audit, pair.cluster.log(0), pair.cluster.log(1)] {
        assert!(!log.contains("secret"), "{log}");
    }
}
