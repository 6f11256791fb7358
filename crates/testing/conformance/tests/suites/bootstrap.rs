//! The start of new members, ours and real etcd's side by side: a static cluster whose members
//! start one after the other, a member that joins, and the mistakes that stop a member.

use conformance::cluster::{Cluster, joining};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::free_ports;
use conformance::suite::note;

const SUITE: &str = "bootstrap";

/// The reason why the program stopped: the last fatal line of its log.
fn why(cluster: &Cluster, member: usize) -> String {
    let log = cluster.log(member);
    let fatal = log
        .lines()
        .rfind(|line| line.contains("\"level\":\"fatal\""));
    let fatal = fatal.unwrap_or_else(|| panic!("no fatal line:\n{}", cluster.tail(member)));
    let line: serde_json::Value = serde_json::from_str(fatal).expect("a line of JSON");
    // etcd's message names the step; the reason is in the field beside it.
    let text = line.get("error").or_else(|| line.get("msg"));
    text.and_then(|text| text.as_str())
        .unwrap_or_default()
        .to_owned()
}

/// Starts a member that must fail. Returns the reason and its exit code.
fn mistake(cluster: &mut Cluster, member: usize, flags: &[&str]) -> (String, i32) {
    cluster.start_with(member, flags);
    let code = cluster.wait_end(member).expect("an exit");
    (why(cluster, member), code)
}

/// Runs the same steps for both programs, one after the other, on the same ports.
fn compare(steps: impl Fn(&mut Cluster) -> Vec<(String, i32)>, ports: Vec<[u16; 2]>) {
    let ours = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd_reference());
    let run = |program: &Program| {
        let mut cluster = Cluster::unstarted(program, ports.len());
        for (member, ports) in cluster.members.iter_mut().zip(&ports) {
            [member.client, member.peer] = *ports;
        }
        steps(&mut cluster)
    };
    let (etcds, ours) = (run(&etcd), run(&ours));
    assert_eq!(etcds.len(), ours.len());
    for ((wanted, wanted_code), (found, code)) in etcds.into_iter().zip(ours) {
        assert!(
            found.starts_with(&wanted),
            "etcd says   {wanted}\nquorate says {found}"
        );
        assert_eq!(wanted_code, code, "the exit code of {wanted}");
        note(&format!("{SUITE}: {found}"));
    }
}

#[test]
fn mistakes_of_a_new_cluster_stop_with_etcds_words() {
    let ports = vec![free_ports(), free_ports()];
    compare(
        |cluster| {
            let (own, other) = (cluster.members[0].peer_url(), cluster.members[1].peer_url());
            let mut stop = |initial: String| mistake(cluster, 0, &["--initial-cluster", &initial]);
            vec![
                // The own name is missing.
                stop(format!("a={own},b={other}")),
                // The URL differs from the advertised one.
                stop(format!("m0={other}")),
                // Two names share one URL.
                stop(format!("m0={own},b={own}")),
                stop(String::new()),
            ]
        },
        ports,
    );
}

#[test]
fn mistakes_of_joining_stop_with_etcds_words() {
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    let ports = vec![free_ports(), free_ports(), free_ports()];
    compare(
        |cluster| {
            let urls: Vec<_> = cluster.members.iter().map(|one| one.peer_url()).collect();
            let mut told = Vec::new();
            // No other member is running.
            let both = format!("m0={},m1={}", urls[0], urls[1]);
            let existing =
                |initial: &str| -> Vec<String> { joining(initial).map(str::to_owned).to_vec() };
            let mut join = |cluster: &mut Cluster, initial: &str| {
                let flags = existing(initial);
                let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
                told.push(mistake(cluster, 1, &flags));
            };
            join(cluster, &both);
            cluster.start_with(0, &["--initial-cluster", &format!("m0={}", urls[0])]);
            cluster.wait_ready(0).expect("ready");
            // The member was not added.
            join(cluster, &both);
            // The member was added with another URL.
            let added = cluster.insist(&ctl, 0, &["member", "add", "m1", "--peer-urls", &urls[2]]);
            assert_eq!(added.code, 0);
            join(cluster, &both);
            // The id of an added member depends on the current second, and the order of members on
            // the ids.
            for (text, _) in &mut told {
                if let Some((before, after)) = text.split_once(" Members:[") {
                    let (_, why) = after.split_once("]}: ").expect("and why");
                    let why = why.split("existing member (").map(|part| {
                        let id = part.split_once(", [http");
                        id.map_or(part.to_owned(), |(_, rest)| format!("<id>, [http{rest}"))
                    });
                    let why: Vec<String> = why.collect();
                    *text = format!("{before}: {}", why.join("existing member ("));
                }
            }
            told
        },
        ports,
    );
}

#[test]
fn a_founding_member_that_was_wiped_is_told_so_and_what_to_do() {
    let ports = vec![free_ports(), free_ports(), free_ports()];
    compare(
        |cluster| {
            cluster.bootstrap(&[]);
            cluster.kill(2);
            cluster.wipe(2).expect("wiped");
            let initial = cluster.initial_cluster();
            // Members may have come since the founding. Such a list has another cluster id.
            let grown = format!("{initial},m3=http://127.0.0.1:1");
            [initial, grown]
                .map(|initial| mistake(cluster, 2, &["--initial-cluster", &initial]))
                .into()
        },
        ports,
    );
}

/// An operator who follows the message of a wiped member gets a working member.
#[test]
fn a_wiped_member_comes_back_as_another_one() {
    let program = need!(SUITE, programs::quorate());
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    let mut cluster = Cluster::unstarted(&program, 3);
    cluster.bootstrap(&[]);
    cluster.insist(&ctl, 0, &["put", "k", "v"]);
    cluster.kill(2);
    cluster.wipe(2).expect("wiped");
    let initial = cluster.initial_cluster();
    let (told, _) = mistake(&mut cluster, 2, &["--initial-cluster", &initial]);
    let id = told.split(' ').nth(1).expect("an id").to_owned();
    cluster.insist(&ctl, 0, &["member", "remove", &id]);
    let url = cluster.members[2].peer_url();
    cluster.insist(&ctl, 0, &["member", "add", "m2", "--peer-urls", &url]);
    let existing = joining(&initial);
    cluster.start_with(2, &existing);
    cluster.wait_ready(2).expect("ready");
    assert_eq!(cluster.insist(&ctl, 2, &["get", "k"]).out, "k\nv\n");
    // The flags of the first start do not disturb the next one.
    cluster.kill(2);
    cluster.start_with(2, &existing);
    cluster.wait_ready(2).expect("ready");
    cluster.kill(2);
    cluster.start_with(2, &["--initial-cluster", &initial]);
    cluster.wait_ready(2).expect("ready");
}

/// Its data did not say who else is in the cluster, and it asked nobody: it never served.
#[test]
fn a_joining_member_that_is_killed_before_its_first_entry_comes_back() {
    let program = need!(SUITE, programs::quorate());
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    let mut cluster = Cluster::unstarted(&program, 1);
    cluster.bootstrap(&[]);
    cluster.insist(&ctl, 0, &["put", "k", "v"]);
    let new = cluster.add_unstarted();
    let url = cluster.members[new].peer_url();
    cluster.insist(&ctl, 0, &["member", "add", "m1", "--peer-urls", &url]);
    let initial = cluster.initial_cluster();
    let existing = joining(&initial);
    cluster.start_with(new, &existing);
    let log = cluster.members[new].data_dir().join("member").join("wal");
    while !log.exists() {
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    cluster.kill(new);
    cluster.start_with(new, &existing);
    cluster.wait_ready(new).expect("ready");
    assert_eq!(cluster.insist(&ctl, new, &["get", "k"]).out, "k\nv\n");
}

/// Two members with the same name and address, but with different cluster tokens, never serve each
/// other.
#[test]
fn a_member_of_another_cluster_is_refused_by_both_sides() {
    let program = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&program, 2);
    let initial = cluster.initial_cluster();
    cluster.start_with(0, &["--initial-cluster", &initial]);
    let other = [
        "--initial-cluster",
        &initial,
        "--initial-cluster-token",
        "x",
    ];
    cluster.start_with(1, &other);
    for member in 0..2 {
        cluster.wait_log(member, "cluster ID mismatch");
        assert!(!cluster.is_healthy(member));
    }
}

/// A member starts again on its own directory, whatever the flags say about the other members.
#[test]
fn the_survivor_of_a_lost_cluster_goes_on_alone_if_told_to() {
    let program = need!(SUITE, programs::quorate());
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    let mut cluster = Cluster::unstarted(&program, 3);
    cluster.bootstrap(&[]);
    cluster.insist(&ctl, 0, &["put", "k", "v"]);
    for member in 0..3 {
        cluster.kill(member);
    }
    cluster.start_with(1, &["--force-new-cluster"]);
    cluster.wait_ready(1).expect("ready");
    let list = cluster.insist(&ctl, 1, &["member", "list"]).out;
    assert_eq!(list.lines().count(), 1, "{list}");
    assert!(list.contains(", m1, "), "{list}");
    assert_eq!(cluster.insist(&ctl, 1, &["get", "k"]).out, "k\nv\n");
    cluster.insist(&ctl, 1, &["put", "k", "w"]);
    // The flag may stay: there are no other members left to remove.
    cluster.kill(1);
    cluster.start_with(1, &["--force-new-cluster"]);
    cluster.wait_ready(1).expect("ready");
    assert_eq!(cluster.insist(&ctl, 1, &["get", "k"]).out, "k\nw\n");
    // The cluster can grow again.
    cluster.wipe(2).expect("wiped");
    let url = cluster.members[2].peer_url();
    cluster.insist(&ctl, 1, &["member", "add", "m2", "--peer-urls", &url]);
    let initial = format!("m1={},m2={url}", cluster.members[1].peer_url());
    cluster.start_with(2, &joining(&initial));
    cluster.wait_ready(2).expect("ready");
    assert_eq!(cluster.insist(&ctl, 2, &["get", "k"]).out, "k\nw\n");
}

#[test]
fn an_added_member_with_the_state_new_is_refused_or_told_how_to_join() {
    let ours = &need!(SUITE, programs::quorate());
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    let mut cluster = Cluster::unstarted(ours, 1);
    cluster.bootstrap(&[]);
    cluster.insist(&ctl, 0, &["put", "k", "v"]);
    let new = cluster.add_unstarted();
    let url = cluster.members[new].peer_url();
    cluster.insist(&ctl, 0, &["member", "add", "m1", "--peer-urls", &url]);
    let initial = cluster.initial_cluster();
    let founding = ["--initial-cluster", &initial];

    let (reason, code) = mistake(&mut cluster, new, &founding);
    assert!(code == 1 && reason.contains("STATE=existing"), "{reason}");
    assert!(!cluster.data_dir(new).join("member").exists());

    // A silent peer is no evidence, so the member stores a cluster of its own.
    cluster.pause(0).expect("paused");
    cluster.start_with(new, &founding);
    cluster.wait_log(new, "the new cluster is waiting for");
    cluster.resume(0).expect("resumed");
    for (member, kinds) in [
        (0, &["no-quorum", "added-as-new"][..]),
        (new, &["added-as-new"]),
    ] {
        cluster.wait_log(member, "empty its data directory");
        let report = crate::status::expect(ours, &cluster.address(member).to_string(), 2, kinds);
        assert!(
            !report["findings"].to_string().contains("recover"),
            "{report}"
        );
    }

    cluster.kill(new);
    std::fs::remove_dir_all(cluster.data_dir(new)).expect("removed");
    cluster.start_with(new, &joining(&initial));
    cluster.wait_ready(new).expect("ready");
    assert_eq!(cluster.insist(&ctl, new, &["get", "k"]).out, "k\nv\n");
}
