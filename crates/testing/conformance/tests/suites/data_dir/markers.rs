//! The witness record and the marker files of a release keep their meaning.
//!
//! `scripts/make-marker-fixture.sh` writes the fixture, and describes each scenario. Every member
//! with valid data has the key `k` with the value `v`.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use conformance::cluster::{TIMEOUT, admin};
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, free_ports, http};
use conformance::{releases, wait};
use tempfile::TempDir;

/// The directory in which the scenarios were written.
const ORIGIN: &str = "/srv/fixture";
/// The witness's store, as recorded in the membership.
const STORE: &str = "127.76.64.1:12379";

/// The fixtures with an ancestry, an intent and `cluster.json`. The first has only those.
fn with_identity() -> Vec<&'static str> {
    [vec!["3464b834"], releases::since("0.3.0")].concat()
}

/// The fixtures with lineage IDs. The first has only the markers that were new then.
fn with_lineage() -> Vec<&'static str> {
    [vec!["3514d9d9"], releases::since("0.4.0")].concat()
}

#[test]
fn a_witness_record_lets_its_holder_serve_alone_unless_the_holder_released_it() {
    for scenario in Scenario::of_each_release("witness") {
        let urls =
            ["listen", "advertise"].map(|kind| format!("--{kind}-client-urls=http://{STORE}"));
        let _store = Launch::new(&quorate()).flags(urls).spawn();
        let store: SocketAddr = STORE.parse().expect("an address");
        let record = fs::read(scenario.path("record")).expect("the record");
        admin::persist(TIMEOUT, || admin::put(store, "/pair", record.clone())).expect("a put");

        let released = scenario.member("m1", "released").spawn();
        wait_log(&released, "has not reached the other member");
        drop(released);
        let holder = scenario.member("m1", "m1").start();
        assert_has_data(&holder);
        admin::put(holder.socket(), "alone", Vec::new()).expect("a put");

        // Its peer URL is relative, so the clone has the same address and reaches only the store.
        let clone = Scenario::unpack(scenario.build, "witness");
        fs::remove_dir_all(clone.path("m1")).expect("the old data");
        let copied = Command::new("cp")
            .arg("-a")
            .args([scenario.path("m1"), clone.path("m1")])
            .status();
        assert!(copied.expect("cp").success());
        assert_refused(clone.member("m1", "m1"), "so this data is a copy");
        admin::put(holder.socket(), "still alone", Vec::new()).expect("a put");
        drop(holder);

        // The marker was the only reason for the refusal.
        admin::put(store, "/pair", record).expect("a put");
        let fresh = Scenario::unpack(scenario.build, "witness");
        fs::remove_file(fresh.path("released/member/witness")).expect("the marker");
        assert_has_data(&fresh.member("m1", "released").start());
    }
}

#[test]
fn a_fence_stops_a_member_with_or_without_data() {
    for scenario in Scenario::of_each_release("fenced") {
        let cluster = "--initial-cluster=m1=unix://m1:0,m2=unix://m2:0,m3=unix://m3:0";
        let check = ["check-config".to_owned(), scenario.write_options("m2")];
        assert_refused(
            scenario.launch().bare().flags(check),
            "has fenced this member",
        );

        for name in ["m2", "m3"] {
            let member = scenario
                .member(name, name)
                .flags([cluster])
                .environment("QUORATE_TEST_WAIT_PERCENT", "10");
            assert_refused(member, "an earlier start has fenced this member");
        }
    }
}

#[test]
fn a_forced_start_is_not_repeated_after_a_reboot() {
    for scenario in Scenario::of_each_release("forced") {
        let member = scenario.member("m1", "m1").flags(["--force-new-cluster"]);
        wait_log(&member.spawn(), "it was set at the last start too");
    }
}

#[test]
fn a_disputed_member_is_reported_without_a_new_comparison() {
    for scenario in Scenario::of_each_release("disputed") {
        let output = scenario.run(&format!(
            "recover --dry-run --data-dir=m1 {}",
            identity("m1")
        ));
        assert!(
            output.contains("data differed from another member"),
            "{output}"
        );
    }
}

#[test]
fn a_peer_that_is_down_is_remembered_as_etcd() {
    for scenario in Scenario::of_each_release("peers") {
        let _second = scenario.member("m2", "m2").spawn();
        let first = scenario.member("m1", "m1").flags(["--enable-v2"]).start();
        let update = "/v2/keys/dir?dir=true&prevExist=true&ttl=100";
        let reply = http(first.socket(), "PUT", update, "").expect("a response");
        assert!(reply.body.contains("a member runs etcd 3.5"), "{reply:?}");
    }
}

#[test]
fn a_member_resumes_its_recorded_backup_timeline() {
    const MARKER: &str = "m1/member/backup-timeline";
    let start = |scenario: &Scenario| {
        let url = format!("--backup-url=file://{}", scenario.path("backups").display());
        scenario.member("m1", "m1").flags([url]).start()
    };
    for scenario in Scenario::of_each_release("timeline") {
        scenario.relocate(MARKER);
        wait_log(&start(&scenario), "resumed backups");
    }
    for scenario in Scenario::of_each_release("timeline") {
        fs::remove_file(scenario.path(MARKER)).expect("the marker");
        wait_log(&start(&scenario), "started a new backup timeline");
    }
}

#[test]
fn an_outdated_store_is_replaced_by_a_copy() {
    for scenario in Scenario::of_each_release("outdated") {
        let _second = scenario.member("m2", "m2").spawn();
        let _first = scenario.member("m1", "m1").start();
        let third = scenario.member("m3", "m3").start();
        wait_log(&third, "the store is missing a record");
        assert_has_data(&third);
        assert!(!scenario.path("m3/member/store/outdated").exists());
    }
}

#[test]
fn a_missing_wal_dir_flag_is_named() {
    for scenario in Scenario::of_each_release("wal") {
        scenario.relocate("m1/member/wal-dir");
        let flag = format!("--wal-dir={}", scenario.path("separate").display());
        assert_refused(scenario.member("m1", "m1"), &flag);
        assert_has_data(&scenario.member("m1", "m1").flags([flag]).start());
    }
}

#[test]
fn a_finished_setup_does_not_start_again_without_its_data() {
    for scenario in Scenario::of_each_release("setup") {
        scenario.relocate("m1/etcd.conf");
        scenario.relocate("m1/etcdctl.conf");
        let [client, peer] = free_ports();
        scenario.replace("m1/etcd.conf", ":12379", &format!(":{client}"));
        scenario.replace("m1/etcd.conf", ":12380", &format!(":{peer}"));
        fs::remove_dir_all(scenario.path("m1/data")).expect("the data");
        let init = scenario.launch().bare().flags(["init", "--dir=m1"]);
        assert_refused(init, "is missing, and this member knows no other");
    }
}

#[test]
fn an_interrupted_first_start_is_discarded_but_a_restore_must_be_repeated() {
    for scenario in Scenario::of_each_release("create") {
        assert!(scenario.path("bootstrap/member.tmp").exists());
        drop(scenario.member("m1", "bootstrap").start());
        assert!(!scenario.path("bootstrap/member.tmp").exists());

        assert_refused(
            scenario.member("m1", "restore"),
            "a restore into it has not finished",
        );
        scenario.run("etcdutl snapshot restore snapshot --data-dir=restore");
        assert_has_data(&scenario.member("m1", "restore").start());
    }
}

#[test]
fn an_interrupted_migration_or_rollback_loses_nothing() {
    for scenario in Scenario::of_each_release("switch") {
        for stage in [
            "staged",
            "committed",
            "moving",
            "back-staged",
            "back-committed",
        ] {
            assert_has_data(&scenario.member("m1", stage).start());
        }
    }
}

#[test]
fn an_interrupted_recovery_finishes_when_it_is_repeated() {
    for scenario in Scenario::of_each_release("recover") {
        for stage in ["ready", "install"] {
            assert_refused(scenario.member("m1", stage), "a recovery has not finished");
        }
        for stage in ["tmp", "ready", "install"] {
            scenario.run(&format!(
                "recover --yes --data-dir={stage} {}",
                identity("m1")
            ));
            assert!(!scenario.path(&format!("{stage}/recover.{stage}")).exists());
            let member = scenario.member("m1", stage).start();
            assert_has_data(&member);
            // That run was interrupted just after it had created an empty `aside.1`.
            let number = if stage == "ready" { 2 } else { 1 };
            assert!(
                scenario
                    .path(&format!("{stage}/aside.{number}/member"))
                    .is_dir()
            );
        }
    }
}

#[test]
fn an_ancestry_names_the_revision_of_the_recovery() {
    for build in with_identity() {
        let scenario = Scenario::unpack(build, "ancestry");
        let recovered = scenario.member("m1", "m1").start();
        assert_has_data(&recovered);
        assert_refused(scenario.member("m2", "m2"), "any writes after revision 2");
    }
}

#[test]
fn a_member_that_has_left_founds_no_cluster() {
    for build in with_identity() {
        let scenario = Scenario::unpack(build, "left");
        assert_refused(
            scenario.member("m2", "m2"),
            "this member has left its cluster",
        );
    }
}

#[test]
fn a_founder_without_data_waits_for_its_recorded_peers() {
    for build in with_identity() {
        let scenario = Scenario::unpack(build, "registered");
        scenario.relocate("m1/etcd.conf");
        let [client, peer, other] = free_ports();
        scenario.replace("m1/etcd.conf", ":12379", &format!(":{client}"));
        scenario.replace("m1/etcd.conf", ":12380", &format!(":{peer}"));
        scenario.replace("m1/cluster.json", ":22380", &format!(":{other}"));
        let founder = scenario.launch().bare().flags(["init", "--dir=m1"]).spawn();
        wait_log(&founder, "no member of its cluster responds");
    }
}

#[test]
fn a_fence_names_the_successor_and_ends_when_the_recovery_is_undone() {
    for build in with_lineage() {
        let scenario = Scenario::unpack(build, "replaced");
        let alone = scenario
            .member("m2", "m2")
            .environment("QUORATE_TEST_WAIT_PERCENT", "10");
        assert_refused(alone, "was replaced by cluster");
        assert_fence_is_a_warning(&scenario, "m2");

        let original = scenario.member("m1", "before").spawn();
        wait_log(&original, "restarting local member");
        let fenced = scenario.member("m2", "m2").start();
        wait_log(&fenced, "lifted the fence");
        assert_has_data(&fenced);
    }
}

#[test]
fn the_fence_of_a_blank_founder_ends_when_all_members_are_empty() {
    for build in with_lineage() {
        let scenario = Scenario::unpack(build, "blank");
        assert_fence_is_a_warning(&scenario, "m1");

        let cluster = "--initial-cluster=m1=unix://m1:0,m2=unix://m2:0,m3=unix://m3:0";
        let members =
            ["m2", "m3", "m1"].map(|name| scenario.member(name, name).flags([cluster]).spawn());
        wait_log(&members[2], "lifted the fence");
    }
}

#[test]
fn a_member_remembers_the_restores_that_it_awaits_or_has_accepted() {
    const WAIT: &str = "so that it does not undo the restore";
    for build in with_lineage() {
        let scenario = Scenario::unpack(build, "restores");
        // The restored member is down, so only the marker knows of it.
        wait_log(&scenario.member("m1", "m1").spawn(), WAIT);

        let restored = scenario.member("m3", "m3").start();
        let accepted = scenario.member("m1", "accepted").spawn();
        let _second = scenario.member("m2", "m2").start();
        assert!(!accepted.log().contains(WAIT), "{}", accepted.log());
        wait_log(&restored, "another lineage, so this member continues");
    }
}

#[test]
fn a_corrupt_catalog_is_repaired_from_the_last_known_peers() {
    for build in with_lineage() {
        let scenario = Scenario::unpack(build, "known");
        let _second = scenario.member("m2", "m2").spawn();
        let _third = scenario.member("m3", "m3").start();

        let marker = scenario.path("m1/member/last-known");
        let hidden = scenario.path("last-known");
        fs::rename(&marker, &hidden).expect("the marker");
        assert_refused(scenario.member("m1", "m1"), "catalog");

        fs::rename(&hidden, &marker).expect("the marker");
        assert_has_data(&scenario.member("m1", "m1").start());
    }
}

#[test]
fn status_reports_the_stored_reason_of_a_stop() {
    for build in with_lineage() {
        let scenario = Scenario::unpack(build, "stopped");
        let status = ["status", "-w", "json", &scenario.write_options("m1")];
        let output = scenario.launch().bare().flags(status).run_to_end().output;
        assert!(output.contains(r#""reason":"corrupt""#), "{output}");
    }
}

#[test]
fn a_rollback_without_a_cluster_version_uses_the_recorded_release() {
    const ROLLBACK: &str = "migrate back --data-dir=m1";
    for build in with_lineage() {
        let output = Scenario::unpack(build, "release").run(ROLLBACK);
        assert!(output.contains("etcd 3.5"), "{output}");

        let scenario = Scenario::unpack(build, "release");
        fs::remove_file(scenario.path("m1/member/etcd-release")).expect("the marker");
        assert_refused(
            scenario.launch().bare().flags(ROLLBACK.split(' ')),
            "has no version yet",
        );
    }
}

/// One directory of an unpacked fixture.
struct Scenario {
    build: &'static str,
    name: &'static str,
    fixture: TempDir,
}

impl Scenario {
    fn of_each_release(name: &'static str) -> impl Iterator<Item = Scenario> {
        releases::since("0.2.0")
            .into_iter()
            .map(move |build| Scenario::unpack(build, name))
    }

    fn unpack(build: &'static str, name: &'static str) -> Scenario {
        let fixture = tempfile::tempdir().expect("a scratch directory");
        programs::unpack_fixture(&format!("{build}-markers"), fixture.path());
        Scenario {
            build,
            name,
            fixture,
        }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.fixture.path().join(self.name).join(file)
    }

    /// Points the absolute paths in a file at the unpacked fixture.
    fn relocate(&self, file: &str) {
        self.replace(file, ORIGIN, self.fixture.path().to_str().expect("UTF-8"));
    }

    fn replace(&self, file: &str, from: &str, to: &str) {
        let text = fs::read_to_string(self.path(file)).expect(file);
        fs::write(self.path(file), text.replace(from, to)).expect(file);
    }

    /// Runs the program in the scenario's directory, where the peers' Unix sockets are.
    fn launch(&self) -> Launch {
        let env = Program {
            name: format!("{} of {}", self.name, self.build),
            path: "env".into(),
        };
        Launch::new(&env).before([
            "-C".to_owned(),
            self.path("").display().to_string(),
            quorate().path.display().to_string(),
        ])
    }

    fn member(&self, name: &str, data_dir: &str) -> Launch {
        let launch = self.launch().without_founding();
        launch
            .data_dir(&self.path(data_dir))
            .flags(identity(name).split(' '))
    }

    /// Writes a configuration file for a member. Returns its name.
    fn write_options(&self, name: &str) -> String {
        let [port] = free_ports();
        let text = format!(
            "ETCD_NAME={name}\n\
             ETCD_DATA_DIR={}\n\
             ETCD_LISTEN_PEER_URLS=unix://{name}:0\n\
             ETCD_INITIAL_ADVERTISE_PEER_URLS=unix://{name}:0\n\
             ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:{port}\n\
             ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:{port}\n",
            self.path(name).display()
        );
        let file = format!("{name}.conf");
        fs::write(self.path(&file), text).expect("the options");
        file
    }

    /// Returns the output of a command that must succeed.
    #[track_caller]
    fn run(&self, command: &str) -> String {
        let ended = self.launch().bare().flags(command.split(' ')).run_to_end();
        assert_eq!(ended.shell_status(), 0, "{command}: {}", ended.output);
        ended.output
    }
}

fn quorate() -> Program {
    programs::quorate().expect("the program")
}

/// The flags with a member's name and peer URL.
fn identity(name: &str) -> String {
    let url = format!("unix://{name}:0");
    format!("--name={name} --listen-peer-urls={url} --initial-advertise-peer-urls={url}")
}

#[track_caller]
fn assert_refused(launch: Launch, cause: &str) {
    let ended = launch.run_to_end();
    assert_eq!(ended.shell_status(), 1, "{}", ended.output);
    assert!(ended.output.contains(cause), "{}", ended.output);
}

#[track_caller]
fn assert_fence_is_a_warning(scenario: &Scenario, name: &str) {
    let output = scenario.run(&format!("check-config {}", scenario.write_options(name)));
    assert!(output.contains("starts only if its peers show"), "{output}");
}

#[track_caller]
fn assert_has_data(server: &Server) {
    let what = format!("the key in {}", server.data_dir().display());
    wait::until(TIMEOUT, &what, || {
        let keys = admin::keys_at(server.socket(), 0).unwrap_or_default();
        keys.iter().any(|kv| kv.key == "k" && kv.value == "v")
    });
}

#[track_caller]
fn wait_log(server: &Server, text: &str) {
    wait::until(TIMEOUT, text, || server.log().contains(text));
}
