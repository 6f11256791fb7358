//! Status, restarts, `rejoin`, `recover` and restores in a cluster with a witness.

use std::process::Command;

use conformance::cluster::{TIMEOUT, admin};
use conformance::ctl::{CommandOutput, Ctl};
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, free_ports, http_get, http_with, metric};
use conformance::snapshots::{self, Tool, text};
use conformance::witness::{Pair, Store};
use conformance::{need, wait};

use crate::services::dig;

const SUITE: &str = "witness operations";
const FORCE: &[&str] = &["--force-new-cluster"];
pub(super) const FOREIGN_RECORD: &str = "quorate-witness 1\nwitness 1f\nterm 3\nsequence 7\n\
    in-sync a1 b2\nindex 42\nretired false\ncrc32c 47f05a53\n";

fn ours() -> Program {
    programs::quorate().expect("the program")
}

/// Spaces separate the words of `line`.
fn quorate(line: &str) -> CommandOutput {
    let mut command = Command::new(ours().path);
    let output = command.env_clear().args(line.split_whitespace()).output();
    output.expect("the command starts").into()
}

/// Runs a command that takes a member's options.
fn offline(pair: &Pair, member: usize, line: &str) -> CommandOutput {
    let members = format!("--initial-cluster={}", pair.cluster.initial_cluster());
    pair.cluster.run_with_options(member, line, &[&members])
}

#[track_caller]
fn says(answer: &CommandOutput, code: i32, part: &str) {
    let has_part = answer.out.contains(part) || answer.err.contains(part);
    assert!(answer.code == code && has_part, "{part}: {answer:?}");
}

/// Waits for an exit status of `quorate status`, and exactly these findings.
fn status(pair: &Pair, member: usize, code: i32, kinds: &[&str]) {
    let endpoint = pair.cluster.address(member).to_string();
    crate::status::expect(&ours(), &endpoint, code, kinds);
}

/// Kills the follower, and writes the key `alone`. Returns the survivor and the stale member.
pub(super) fn lose_follower(pair: &mut Pair) -> (usize, usize) {
    let (survivor, stale) = pair.wait_protected();
    pair.cluster.kill(stale);
    pair.put(survivor, "alone");
    (survivor, stale)
}

/// A pair whose recoveries watch a held record for only one update.
fn pair_with_short_watch() -> Pair {
    let mut pair = Pair::start(Store::quorate(), &[]);
    (0..2).for_each(|member| shorten_watch(&mut pair, member));
    pair
}

fn shorten_watch(pair: &mut Pair, member: usize) {
    pair.cluster.members[member]
        .environment
        .push(("QUORATE_TEST_WAIT_PERCENT", "20".into()));
}

/// Restarts the survivor at another peer port, where it is visible only through the witness.
fn hide(pair: &mut Pair, survivor: usize) {
    pair.cluster.kill(survivor);
    let listed = std::mem::replace(
        &mut pair.cluster.members[survivor].peer,
        free_ports::<1>()[0],
    );
    pair.cluster.start_with(survivor, &["--witness-cold-start"]);
    pair.cluster.wait_ready(survivor).unwrap();
    pair.cluster.members[survivor].peer = listed;
}

/// Adds a machine with a copy of a stopped member's data.
fn copy_of(pair: &mut Pair, member: usize) -> usize {
    let copy = pair.cluster.add_unstarted();
    let paths = [member, copy].map(|member| pair.cluster.data_dir(member));
    assert!(
        Command::new("cp")
            .arg("-aT")
            .args(paths)
            .status()
            .unwrap()
            .success()
    );
    copy
}

fn is_retired(pair: &Pair) -> bool {
    pair.store
        .read()
        .expect("a record")
        .contains("retired true")
}

#[track_caller]
fn assert_restored(server: &Server) {
    let ctl = Ctl::ours(&ours(), server.address());
    says(&ctl.run(&["get", "alone"]), 0, "alone");
    says(&ctl.run(&["put", "restored", "1"]), 0, "OK");
    assert_eq!(metric(server.socket(), "quorate_witness_enabled"), 0);
}

#[test]
fn status_explains_each_stage_of_an_outage() {
    let mut pair = Pair::without_witness(Store::quorate(), &[]);
    status(&pair, 0, 0, &["even-voters", "no-witness"]);
    pair.wait_status(0, "docs/deploy/witness.md");
    pair.add_witness();
    status(&pair, 0, 0, &[]);
    pair.wait_status(0, "Tolerates 1 member failure");
    assert_eq!(pair.try_etcdctl(0, "member list").out.lines().count(), 2);

    let (survivor, stale) = lose_follower(&mut pair);
    status(&pair, survivor, 1, &["only-one-copy", "member-unreachable"]);
    pair.cluster.kill(survivor);
    pair.cluster.start(stale).unwrap();
    status(
        &pair,
        stale,
        2,
        &["no-quorum", "witness-out-of-sync", "member-unreachable"],
    );
    for path in ["/health", "/readyz", "/console/", "/v2/keys/"] {
        let reply = http_get(pair.cluster.address(stale), path).unwrap();
        assert_eq!(reply.status, 503, "{path}");
        assert!(reply.body.contains("missed writes"), "{}", reply.body);
    }
    let read = pair.try_etcdctl(stale, "get alone --consistency=s --command-timeout=1s");
    assert_ne!(read.code, 0, "{read:?}");
    pair.cluster.start(survivor).unwrap();
    assert!(pair.has(stale, "alone"));

    // The leader goes first, because it would claim the witness sooner.
    let (leader, follower) = pair.wait_protected();
    pair.cluster.pause(leader).unwrap();
    pair.cluster.kill(follower);
    pair.cluster.kill(leader);
    pair.cluster.start(follower).unwrap();
    status(
        &pair,
        follower,
        2,
        &["no-quorum", "witness-cold-start", "member-unreachable"],
    );
    pair.cluster.kill(follower);
    pair.cluster.start_with(follower, &["--witness-cold-start"]);
    assert!(pair.has(follower, "alone"));
}

#[test]
fn a_restarted_survivor_serves_dns_and_its_backups_restore_without_the_witness() {
    let dns_client = need!(SUITE, programs::peer("dns-tools", "bin/dig"));
    let etcdutl = Tool::real(&need!(SUITE, programs::peer("etcd-3.5.1", "etcdutl")));
    let (dir, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let url = format!("file://{}", dir.path().display());
    let mut pair = Pair::without_witness(Store::quorate(), &[&format!("--backup-url={url}")]);
    let until_stored = |pair: &Pair, member| {
        let read = |name| metric(pair.cluster.address(member), name);
        wait::until(TIMEOUT, "the backups are current", || {
            let stored = read("quorate_backup_restorable_revision");
            stored == read("etcd_debugging_mvcc_current_revision")
        });
    };
    // A restore replays the entries that follow this full backup.
    pair.put(0, "before");
    until_stored(&pair, pair.cluster.leader().unwrap());
    pair.add_witness();
    says(&pair.run(0, &["witness", "remove"]), 0, "");
    pair.add_witness();

    let ((survivor, _), [port]) = (lose_follower(&mut pair), free_ports());
    pair.cluster.kill(survivor);
    pair.cluster
        .start_with(survivor, &[&format!("--listen-dns=127.0.0.1:{port}")]);
    pair.cluster.wait_ready(survivor).unwrap();
    assert_eq!(
        http_get(pair.cluster.address(survivor), "/readyz")
            .unwrap()
            .status,
        200
    );
    says(
        &pair.try_etcdctl(survivor, "put services/web/1 10.0.0.1:80"),
        0,
        "OK",
    );
    wait::until(TIMEOUT, "DNS has the service", || {
        dig(&dns_client, port, "web.service.quorate") == "10.0.0.1"
    });
    until_stored(&pair, survivor);

    let restore = |flags: &[&str], part, fill: &dyn Fn(&Server, &str) -> CommandOutput| {
        let mut server = Launch::new(&ours()).flags(flags.iter().copied()).prepare();
        says(&fill(&server, text(server.data_dir())), 0, part);
        server.start_again().unwrap();
        assert_restored(&server);
        server.log()
    };
    let (file, warning) = (scratch.path().join("db"), "witness is not restored");
    snapshots::save(
        &Ctl::ours(&ours(), pair.cluster.address(survivor).to_string()),
        &file,
    );
    restore(&[], warning, &|server, _| {
        Tool::ours(&ours()).restore(&file, server, &[])
    });
    restore(&[], "", &|server, _| etcdutl.restore(&file, server, &[]));
    restore(&[], warning, &|_, to| {
        quorate(&format!("backup restore --from={url} --data-dir={to}"))
    });
    let from = pair.cluster.data_dir(survivor);
    let log = restore(FORCE, "", &|server, to| {
        let v2 = Ctl::ours(&ours(), format!("http://{}", server.address())).api("2");
        v2.run(&["backup", "--data-dir", text(&from), "--backup-dir", to])
    });
    assert!(log.contains("has no witness"), "{log}");
    assert!(!is_retired(&pair), "a copy must not affect the original");
}

#[test]
fn rejoin_keeps_the_witness_and_other_commands_name_the_first_step() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    says(&offline(&pair, 0, "leave"), 1, "witness remove");
    let (survivor, lost) = lose_follower(&mut pair);
    let dir = pair.cluster.data_dir(lost);
    let back = quorate(&format!(
        "migrate back --to=3.7 --data-dir={}",
        dir.display()
    ));
    says(&back, 1, "witness remove");

    pair.cluster.wipe(lost).unwrap();
    says(&offline(&pair, lost, "rejoin"), 0, "Promoted");
    pair.cluster.start(lost).unwrap();
    let third = pair.cluster.add_unstarted();
    pair.wait_protected();
    says(&offline(&pair, third, "rejoin"), 1, "witness remove");
    assert_eq!(
        pair.try_etcdctl(survivor, "member list")
            .out
            .lines()
            .count(),
        2
    );
    pair.wait_protected();
    pair.cluster.kill(survivor);
    assert!(pair.has(lost, "alone"));
}

#[test]
fn recover_reports_missed_writes_and_fences_the_old_partner() {
    let mut pair = pair_with_short_watch();
    let (survivor, stale) = lose_follower(&mut pair);
    pair.cluster.kill(survivor);
    let dry_run = offline(&pair, survivor, "recover --dry-run");
    says(&dry_run, 0, "no other member accepted writes alone");
    assert!(!is_retired(&pair));

    says(&offline(&pair, stale, "recover --yes"), 0, "missed writes");
    // This is the state of a run that was interrupted after it retired the record.
    let dir = pair.cluster.data_dir(stale);
    std::fs::remove_dir_all(dir.join("member")).unwrap();
    std::fs::rename(dir.join("aside.1/member"), dir.join("member")).unwrap();
    says(
        &offline(&pair, stale, "recover --yes"),
        0,
        "Retired the witness",
    );
    pair.cluster.start(stale).unwrap();
    assert!(!pair.has(stale, "alone"));

    // From here on, only the record shows the recovery.
    pair.cluster.kill(stale);
    pair.cluster.start(survivor).unwrap();
    status(
        &pair,
        survivor,
        2,
        &["no-quorum", "witness-retired", "member-unreachable"],
    );
    pair.cluster.kill(survivor);
    for record in [&pair.store.read().unwrap(), FOREIGN_RECORD] {
        pair.store.write(record);
        says(
            &offline(&pair, survivor, "recover --yes"),
            1,
            "recovered already",
        );
        pair.cluster.start_with(survivor, FORCE);
        assert_ne!(pair.cluster.wait_end(survivor).unwrap(), 0);
        assert!(
            pair.cluster[survivor]
                .last_log()
                .contains("recovered already")
        );
    }
    says(
        &offline(&pair, survivor, "recover --yes --skip-witness"),
        0,
        "NOT retired",
    );
}

#[test]
fn a_copy_at_another_address_neither_takes_nor_retires_the_record() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    let (survivor, _) = lose_follower(&mut pair);
    pair.cluster.kill(survivor);
    let copy = copy_of(&mut pair, survivor);
    pair.cluster.start(copy).unwrap();
    pair.cluster
        .wait_log(copy, "has not reached the other member");
    pair.cluster.kill(copy);
    shorten_watch(&mut pair, copy);
    says(&offline(&pair, copy, "recover --yes"), 0, "may be a copy");
    pair.cluster.start(survivor).unwrap();
    pair.put(survivor, "still");
}

#[test]
fn updates_under_its_own_id_expose_a_copy_that_advertises_the_listed_address() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    let (survivor, _) = lose_follower(&mut pair);
    pair.cluster.kill(survivor);
    let copy = copy_of(&mut pair, survivor);
    hide(&mut pair, survivor);
    // As in a separate network, the original cannot reach the copy at this address.
    let listed = format!(
        "--initial-advertise-peer-urls={}",
        pair.cluster[survivor].peer_url()
    );
    pair.cluster.members[copy].flags.push(listed);
    let recovered = pair.cluster.run_with_options(copy, "recover --yes", &[]);
    says(&recovered, 1, "this data is a copy");
    pair.cluster.start_with(copy, FORCE);
    assert!(pair.has(copy, "alone"));
    assert!(!is_retired(&pair));
    pair.put(survivor, "still");
}

#[test]
fn recover_does_not_take_a_slow_holder_for_dead() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    let (survivor, stale) = lose_follower(&mut pair);
    hide(&mut pair, survivor);
    pair.cluster.pause(survivor).unwrap();
    std::thread::scope(|scope| {
        let recovered = scope.spawn(|| offline(&pair, stale, "recover --yes"));
        std::thread::sleep(std::time::Duration::from_secs(15));
        pair.cluster.resume(survivor).unwrap();
        says(&recovered.join().unwrap(), 1, "serving alone");
    });
}

#[test]
fn nothing_replaces_a_cluster_whose_other_member_serves_alone() {
    let mut pair = Pair::start(Store::quorate(), &[]);
    let (survivor, stale) = lose_follower(&mut pair);
    says(&offline(&pair, stale, "recover --yes"), 1, "has a leader");

    hide(&mut pair, survivor);
    says(&offline(&pair, stale, "recover --yes"), 1, "serving alone");
    pair.cluster.start_with(stale, FORCE);
    pair.cluster.wait_log(stale, "ignoring --force-new-cluster");
    pair.put(survivor, "still");
    assert!(!is_retired(&pair));
}

#[test]
fn a_forced_start_retires_the_witness_and_recover_says_when_it_cannot() {
    let mut pair = pair_with_short_watch();
    let (survivor, stale) = lose_follower(&mut pair);
    pair.cluster.kill(survivor);
    pair.cluster.start_with(stale, FORCE);
    pair.cluster.wait_log(stale, "missed writes");
    pair.put(stale, "forced");
    assert!(is_retired(&pair));

    pair.cluster.kill(stale);
    pair.store.pause();
    says(&offline(&pair, survivor, "recover --yes"), 0, "NOT retired");
    pair.cluster.start(survivor).unwrap();
    assert!(pair.has(survivor, "alone"));
}

#[test]
fn an_outage_is_explained_although_no_login_succeeds() {
    let mut pair = Pair::start(Store::quorate(), &["--bcrypt-cost=4"]);
    for line in ["user add root:secret", "auth enable"] {
        says(&pair.try_etcdctl(0, line), 0, "");
    }
    let (leader, follower) = pair.wait_protected();
    pair.store.pause();
    pair.cluster.kill(leader);
    let address = pair.cluster.address(follower);
    let target = format!("{address} --user root:secret");
    crate::status::expect(&ours(), &target, 2, &["witness-unreachable", "no-leader"]);
    let (path, header) = (
        "/console/api/v3/auth/authenticate",
        "X-Quorate-Console: 1\r\n",
    );
    let login = http_with(address, "POST", path, header, "{}").unwrap();
    assert!(
        login.body.contains("witness is unreachable"),
        "{}",
        login.body
    );
}

#[test]
fn auto_replaces_an_emptied_member_and_admits_a_third_only_without_the_witness() {
    let mut pair = Pair::start(Store::quorate(), &["--initial-cluster-state=auto"]);
    let (survivor, lost) = lose_follower(&mut pair);
    pair.cluster.wipe(lost).unwrap();
    pair.cluster.start(lost).unwrap();
    assert!(pair.has(lost, "alone"));
    pair.wait_protected();

    let third = pair.cluster.add_unstarted();
    let members = format!("--initial-cluster={}", pair.cluster.initial_cluster());
    pair.cluster.start_with(third, &[&members]);
    pair.cluster.wait_log(third, "witness remove");
    assert_eq!(
        admin::member_list(pair.cluster.address(survivor))
            .unwrap()
            .len(),
        2
    );
    says(&pair.run(survivor, &["witness", "remove"]), 0, "");
    assert!(pair.has(third, "alone"));
}

#[test]
fn a_member_that_lost_its_log_is_repaired_only_if_it_did_not_write_alone() {
    let corrupt_log = |pair: &Pair, member| {
        // A checkpoint could otherwise cover the damage.
        let store = pair.cluster.data_dir(member).join("member/store");
        for file in store.read_dir().unwrap() {
            std::fs::write(file.unwrap().path(), "corrupt").unwrap();
        }
        for file in pair
            .cluster
            .data_dir(member)
            .join("member/wal")
            .read_dir()
            .unwrap()
        {
            let path = file.unwrap().path();
            let mut bytes = std::fs::read(&path).unwrap();
            if let Some(at) = bytes.windows(6).rposition(|word| word == b"marked") {
                bytes[at] ^= 1;
                std::fs::write(path, bytes).unwrap();
            }
        }
    };
    let mut pair = Pair::start(Store::quorate(), &[]);
    ["marked", "a", "b"].iter().for_each(|key| pair.put(0, key));
    let (_, stale) = lose_follower(&mut pair);
    corrupt_log(&pair, stale);
    pair.cluster.start(stale).unwrap();
    pair.cluster.wait_log(stale, "copied the store");
    assert!(pair.has(stale, "alone"));

    let (survivor, stale) = lose_follower(&mut pair);
    ["marked", "c", "d"]
        .iter()
        .for_each(|key| pair.put(survivor, key));
    pair.cluster.kill(survivor);
    corrupt_log(&pair, survivor);
    pair.cluster.start(stale).unwrap();
    pair.cluster.start(survivor).unwrap();
    pair.cluster.wait_log(survivor, "requesting a copy");
    status(
        &pair,
        stale,
        2,
        &["no-quorum", "witness-out-of-sync", "member-waiting"],
    );
    assert!(!pair.cluster.is_healthy(survivor));
}
