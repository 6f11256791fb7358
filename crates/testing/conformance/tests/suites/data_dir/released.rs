//! The data directory, the backup repository and the agent's cache that a release wrote.
//!
//! `scripts/make-fixture.sh` makes a fixture, and records the responses of its writer in it. The
//! present program must give the same responses from each of the three.

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::process::Command;

use conformance::cluster::{TIMEOUT, admin};
use conformance::ctl::{CommandOutput, Ctl};
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, free_ports, http, http_get, metric};
use conformance::{need, process, releases, wait};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;

const SUITE: &str = "data of released commits";
/// The first release whose fixture has backups and an agent's cache.
const WITH_BACKUPS: &str = "0.1.0-b";
/// The first one whose fixture also has the directory of a trial.
const WITH_TRIAL: &str = "0.3.0";
/// The first one whose fixture also has a drained instance and exports of keys.
const WITH_EXPORTS: &str = "0.4.0";
/// Fields that depend on the cluster's identity or on the time.
const VOLATILE: &[&str] = &["cluster_id", "member_id", "raft_term", "TTL", "ttl"];
/// Segments of version 3 have LZ4 frames, and those of version 2 Zstandard frames.
const LZ4_HEADER: &[u8] = b"QRTSEGMT\x03";
const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

#[test]
fn a_data_directory_serves_all_its_data() {
    let program = need!(SUITE, programs::quorate());
    for release in releases::since(WITH_BACKUPS) {
        let fixture = Fixture::unpack(&program, release);
        let is_compressed = |file: &Path| {
            let bytes = std::fs::read(file).expect("a file");
            bytes.starts_with(LZ4_HEADER) || bytes.windows(4).any(|window| window == ZSTD_MAGIC)
        };
        let store = super::files(Path::new(&fixture.path("data/member/store")));
        assert!(store.iter().any(|file| is_compressed(file)), "{store:?}");

        let mut server = fixture.member("data").start();
        fixture.assert_responses("member.txt", server.socket());
        // The second start reads what this version has written.
        server.stop_with_checkpoint();
        server.start_again().expect("it starts again");
        fixture.assert_responses("member.txt", server.socket());
        fixture.assert_logins(&server);
    }
}

#[test]
fn a_backup_repository_verifies_and_restores() {
    let program = need!(SUITE, programs::quorate());
    for release in releases::since(WITH_BACKUPS) {
        let fixture = Fixture::unpack(&program, release);
        fixture.backup(&["verify"]);
        let server = fixture.restore("newest", &[]);
        fixture.assert_responses("member.txt", server.socket());
        fixture.assert_logins(&server);

        // From the first full backup and the log after it.
        let server = fixture.restore("early", &["--revision", "3"]);
        let keys = admin::keys_at(server.socket(), 0).expect("all keys");
        let keys: Vec<_> = keys.iter().map(|kv| &kv.key).collect();
        assert_eq!(keys, ["a", "deleted"]);
    }
}

#[test]
fn an_upgraded_member_goes_on_with_its_backup_repository() {
    let program = need!(SUITE, programs::quorate());
    for release in releases::since(WITH_BACKUPS) {
        let fixture = Fixture::unpack(&program, release);
        let member = fixture.member("data");
        let mut server = member.flags(["--backup-url", &fixture.url()]).start();
        let socket = server.socket();
        admin::put(socket, "upgraded", b"yes".to_vec()).expect("a put");
        let revision = admin::revision(socket).expect("a revision");
        wait::until(TIMEOUT, "the upload", || {
            metric(socket, "quorate_backup_restorable_revision") == revision as u64
        });
        let keys = admin::keys_at(socket, revision).expect("all keys");
        server.stop(Signal::TERM).expect("it stops");

        fixture.backup(&["verify"]);
        let restored = fixture.restore("newest", &[]);
        let restored = admin::keys_at(restored.socket(), 0).expect("all keys");
        assert_eq!(restored, keys);
    }
}

#[test]
fn an_agent_serves_its_cache_without_a_cluster() {
    let program = need!(SUITE, programs::quorate());
    for release in releases::since(WITH_BACKUPS) {
        let fixture = Fixture::unpack(&program, release);
        let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
        let cluster = silent.local_addr().expect("its address");
        let [port] = free_ports();
        let catalog = SocketAddr::from(([127, 0, 0, 1], port));
        let _agent = Launch::new(&program)
            .bare()
            .flags(["agent", "--listen-dns=", "--listen-gateway="])
            .flags(["--listen-catalog", &catalog.to_string()])
            .flags(["--endpoints", &cluster.to_string()])
            .flags(["--data-dir", &fixture.path("agent")])
            .spawn();
        wait::until(TIMEOUT, "the catalog", || {
            http_get(catalog, "/services").is_ok_and(|reply| reply.status == 200)
        });
        fixture.assert_responses("agent.txt", catalog);
    }
}

#[test]
fn a_trial_resumes_its_copy_and_verifies_it() {
    let program = need!(SUITE, programs::quorate());
    for release in releases::since(WITH_TRIAL) {
        let fixture = Fixture::unpack(&program, release);
        let marker = || -> Value {
            let text = std::fs::read(fixture.path("trial/quorate-trial")).expect("the marker");
            serde_json::from_slice(&text).expect("JSON")
        };
        let before = marker();
        let server = fixture.member("data").start();
        let revision = admin::revision(server.socket()).expect("a revision");
        assert!(before["verifiedRevision"].as_i64() < Some(revision));

        let mut command = Command::new(&program.path);
        command.args(["trial", "--once", "--endpoints", &server.address()]);
        let output = process::run(command.args(["--dir", &fixture.path("trial")]));
        assert_eq!(output.code, 0, "{release}: {output:?}");

        let after = marker();
        assert_eq!(after["verifiedRevision"], revision);
        assert_eq!(after["snapshotRevision"], before["snapshotRevision"]);
    }
}

#[test]
fn a_drain_still_applies_and_exports_equal_their_keys() {
    let program = need!(SUITE, programs::quorate());
    for release in releases::since(WITH_EXPORTS) {
        let fixture = Fixture::unpack(&program, release);
        let server = fixture.member("data").start();
        let run = |args: &[&str]| {
            let mut command = Command::new(&program.path);
            let output = process::run(command.args(args).args(["--endpoints", &server.address()]));
            assert_eq!(output.code, 0, "{release}: {output:?}");
            output.out
        };

        let listed = run(&["service", "list", "web"]);
        assert!(
            listed.contains("drained") && listed.contains("maintenance"),
            "{listed}"
        );
        for export in ["export", "export.json", "export.yaml"] {
            run(&["keys", "diff", "pods/", &fixture.path(export)]);
        }
    }
}

/// An unpacked fixture, and the program under test.
struct Fixture {
    program: Program,
    release: &'static str,
    dir: TempDir,
}

impl Fixture {
    fn unpack(program: &Program, release: &'static str) -> Fixture {
        let dir = tempfile::tempdir().expect("a scratch directory");
        programs::unpack_fixture(release, dir.path());
        Fixture {
            program: program.clone(),
            release,
            dir,
        }
    }

    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn url(&self) -> String {
        format!("file://{}", self.path("backups"))
    }

    fn member(&self, data_dir: &str) -> Launch {
        let launch = Launch::new(&self.program).flags(["--enable-v2"]);
        launch.data_dir(&self.dir.path().join(data_dir))
    }

    /// Runs a command of `quorate backup`, which must succeed.
    fn backup(&self, args: &[&str]) {
        let mut command = Command::new(&self.program.path);
        command.arg("backup").args(args);
        command.args(["--from", &self.url()]);
        let answer = CommandOutput::from(command.output().expect("it starts"));
        assert_eq!(answer.code, 0, "{}: {args:?}: {answer:?}", self.release);
    }

    /// Restores the backups with their revisions and history, and starts a member on the result.
    fn restore(&self, data_dir: &str, point: &[&str]) -> Server {
        let path = self.path(data_dir);
        let restore = ["restore", "--bump-revision", "0", "--data-dir", &path];
        self.backup(&[&restore[..], point].concat());
        self.member(data_dir).start()
    }

    /// Repeats the requests that are recorded in the file `name`.
    fn assert_responses(&self, name: &str, server: SocketAddr) {
        let text = std::fs::read_to_string(self.path(name)).expect("the recorded responses");
        let lines: Vec<_> = text.lines().collect();
        assert!(!lines.is_empty(), "{}: {name} is empty", self.release);
        let json = |text: &str| -> Value {
            serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
        };
        for pair in lines.chunks(2) {
            let request: Vec<_> = pair[0].splitn(3, ' ').collect();
            let reply = http(server, request[0], request[1], request[2]).expect("a response");
            let (recorded, found) = (json(pair[1]), json(&reply.body));
            assert!(
                includes(&found, &recorded),
                "{}: {}\nrecorded: {recorded}\nfound: {found}",
                self.release,
                pair[0]
            );
        }
    }

    /// The stored password hashes and permissions work.
    fn assert_logins(&self, server: &Server) {
        let ctl = Ctl::ours(&self.program, server.address());
        let enabled = ctl.run(&["auth", "enable"]);
        assert_eq!(enabled.code, 0, "{enabled:?}");
        let get = |user, key| ctl.run(&["--user", user, "get", key]);
        let allowed = get("ann:secret", "pods/11");
        assert!(allowed.out.contains(r#""pod":11"#), "{allowed:?}");
        let denied = get("ann:secret", "a");
        assert!(denied.err.contains("permission denied"), "{denied:?}");
    }
}

/// Whether `found` has all that `recorded` has. A later version may add fields.
fn includes(found: &Value, recorded: &Value) -> bool {
    match (found, recorded) {
        (Value::Object(found), Value::Object(recorded)) => recorded.iter().all(|(name, value)| {
            let is_volatile = VOLATILE.contains(&name.as_str());
            (found.get(name)).is_some_and(|found| is_volatile || includes(found, value))
        }),
        (Value::Array(found), Value::Array(recorded)) => {
            let mut pairs = found.iter().zip(recorded);
            found.len() == recorded.len() && pairs.all(|(found, value)| includes(found, value))
        }
        _ => found == recorded,
    }
}
