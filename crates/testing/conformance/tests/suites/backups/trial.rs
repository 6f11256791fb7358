//! `quorate trial` against real etcd.

mod bad_input;
mod budget;
mod long;
mod members;

use std::os::unix::fs::PermissionsExt as _;
use std::time::SystemTime;

use conformance::cluster::admin;
use conformance::grpc;
use conformance::process::{self, Process, words};
use conformance::server::free_ports;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::KeyValue;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::*;

const BACKUPS: &str = "--backup-url=URL --backup-upload-interval=100ms";

/// A running trial.
pub(super) struct Trial {
    process: Process,
    metrics: SocketAddr,
}

impl Trial {
    pub(super) fn with_backups(repo: &Repository, server: &Server) -> Trial {
        Trial::start(repo, &server.address(), BACKUPS)
    }

    fn start(repo: &Repository, endpoints: &str, flags: &str) -> Trial {
        let [port] = free_ports();
        let metrics = SocketAddr::from(([127, 0, 0, 1], port));
        let flags = format!("{flags} --listen-metrics={metrics}");
        Trial {
            process: Process::spawn(&mut command(repo, endpoints, &flags)),
            metrics,
        }
    }

    #[track_caller]
    fn until(&mut self, text: &str) -> String {
        self.process.until(text).expect(text)
    }

    #[track_caller]
    fn until_metric(&mut self, name: &str, least: i64) {
        wait::until(2 * LIMIT, name, || {
            assert_eq!(self.process.status(), None, "the trial has ended");
            http_get(self.metrics, "/metrics").is_ok_and(|page| page.body.contains(name))
                && metric_as::<i64>(self.metrics, name) >= least
        });
    }

    /// Waits until the backups have the server's revision, and returns that.
    #[track_caller]
    pub(super) fn until_stored(&mut self, server: &Server) -> i64 {
        let revision = revision(server);
        self.until_metric("quorate_backup_restorable_revision", revision);
        revision
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process.child), signal).expect("it runs");
    }

    #[track_caller]
    fn ends(mut self, status: i32, cause: &str) {
        self.until(cause);
        assert_eq!(
            wait::for_answer(LIMIT, "the exit", || self.process.status()),
            status
        );
    }
}

/// `URL` in `flags` stands for the repository.
fn command(repo: &Repository, endpoints: &str, flags: &str) -> Command {
    let mut command = Command::new(&repo.quorate.path);
    command
        .env_clear()
        .envs(repo.variables.clone())
        .env("QUORATE_ETCDCTL_CONF", "")
        .current_dir(repo.dir.path());
    command.args(["trial", "--dir=trial", "--endpoints", endpoints]);
    command.args(words(&flags.replace("URL", &repo.url)));
    command
}

/// Runs with `--once`, and returns the report, if there is one.
#[track_caller]
fn once(repo: &Repository, endpoints: &str, flags: &str, (status, cause): (i32, &str)) -> Value {
    let output = process::run(command(repo, endpoints, flags).args(["--once", "-w", "json"]));
    assert!(
        output.code == status && output.err.contains(cause),
        "{output:?}"
    );
    serde_json::from_str(&output.out).unwrap_or_default()
}

const VERIFIED: (i32, &str) = (0, "verified the copy");

fn launch(program: &Program) -> Launch {
    Launch::new(program).flags([
        "--heartbeat-interval=20",
        "--election-timeout=200",
        "--bcrypt-cost=4",
    ])
}

fn release(folder: &str) -> Program {
    programs::etcd(folder).expect("etcd")
}

pub(super) fn etcd() -> Server {
    launch(&release("etcd-late")).start()
}

fn revision(server: &Server) -> i64 {
    admin::revision(server.socket()).expect("a revision")
}

fn pairs(server: &Server) -> Vec<KeyValue> {
    admin::keys_at(server.socket(), 0).expect("the keys")
}

/// Runs `etcdctl` commands, which semicolons separate.
#[track_caller]
fn etcdctl(repo: &Repository, server: &Server, lines: &str) -> String {
    let run = |line| ok(repo.ctl(server).run(&words(line).collect::<Vec<_>>()));
    lines.split(';').map(run).collect()
}

fn grant(server: &Server, id: i64, ttl: i64) {
    admin::call::<_, ()>(
        server.socket(),
        grpc::LEASE_GRANT,
        &pb::LeaseGrantRequest { id, ttl },
    )
    .expect("a lease");
}

fn put_op(key: String, value: impl Into<bytes::Bytes>, lease: i64) -> Request {
    Request::RequestPut(pb::PutRequest {
        lease,
        ..grpc::put_request(key, value)
    })
}

fn txn(server: &Server, ops: impl IntoIterator<Item = Request>) -> Result<(), grpc::Failure> {
    let success = ops
        .into_iter()
        .map(Some)
        .map(|request| pb::RequestOp { request })
        .collect();
    admin::call(
        server.socket(),
        grpc::TXN,
        &pb::TxnRequest {
            success,
            ..Default::default()
        },
    )
}

/// The current time, for `--at`.
fn now() -> String {
    let seconds = SystemTime::UNIX_EPOCH
        .elapsed()
        .expect("a clock")
        .as_secs_f64();
    let date =
        process::ok(Command::new("date").args(["-u", &format!("-d@{seconds}"), "+%FT%T.%3NZ"]));
    date.trim().to_owned()
}

/// The number of restorable ranges in each timeline.
fn spans(repo: &Repository) -> Vec<usize> {
    let listed = conformance::snapshots::json(&repo.run(&["list", "-w", "json"]));
    let timelines = listed["timelines"].as_array().expect("timelines").iter();
    timelines
        .map(|timeline| timeline["spans"].as_array().map_or(0, Vec::len))
        .collect()
}

/// Restores a snapshot with etcd's own tool, and starts the server.
fn restore_into(server: &mut Server, file: &str) {
    let tool = match server.name() {
        "etcd-3.4" => programs::peer("etcd-3.4", "etcdctl"),
        _ => programs::peer("etcd-3.5.1", "etcdutl"),
    };
    let peer = format!("http://{}", server.peer_address());
    process::ok(
        Command::new(tool.expect("etcd's tool").path)
            .args([
                "snapshot",
                "restore",
                file,
                "--data-dir",
                text(server.data_dir()),
            ])
            .args([
                format!("--initial-cluster=default={peer}"),
                format!("--initial-advertise-peer-urls={peer}"),
            ]),
    );
    server.start_again().expect("it starts");
}

fn restored(repo: &Repository, program: &Program, flags: &str) -> Server {
    let (file, mut server) = (repo.path("restored.db"), launch(program).prepare());
    let line = format!("restore --bump-revision=0 --snapshot {file} {flags}");
    assert!(
        repo.ok(&words(&line).collect::<Vec<_>>())
            .contains("lack v2 keys")
    );
    restore_into(&mut server, &file);
    std::fs::remove_file(file).expect("the snapshot");
    server
}

fn follows_and_recovers(program: &Program) {
    let (repo, server) = (Repository::folder(), launch(program).start());
    grant(&server, 1, 600);
    etcdctl(&repo, &server, "put /app/a 1; put /app/b 2 --lease=1");
    let mut trial = Trial::with_backups(&repo, &server);
    trial.until_stored(&server);
    grant(&server, 2, 700);
    etcdctl(&repo, &server, "put /app/c 3 --lease=2; put /app/a 4");
    let (good, expected) = (trial.until_stored(&server), pairs(&server));
    let time = now();
    etcdctl(&repo, &server, "del /app/ --prefix; put other 5");
    trial.until_stored(&server);
    admin::compact_all(server.socket()).expect("a compaction");
    trial.signal(Signal::TERM);
    trial.ends(0, "does not test");

    let report = once(&repo, &server.address(), BACKUPS, VERIFIED);
    assert_eq!(report["snapshotRevision"], 3, "{report}");
    assert_eq!(report["verifiedRevision"], 7, "{report}");
    assert_eq!([&report["blockers"], &report["warnings"]], [&json!([]); 2]);
    assert!(
        report["source"]["memoryBytes"].as_u64() > Some(0),
        "{report}"
    );
    assert!(report["space"].to_string().contains("other"), "{report}");
    assert_eq!(spans(&repo), [1]);
    repo.ok(&["verify"]);

    let old = restored(&repo, program, &format!("--revision={good}"));
    assert_eq!(pairs(&old), expected);
    assert!(etcdctl(&repo, &old, "lease timetolive 2").contains("TTL(700s)"));
    repo.ok(&[
        "undo",
        "-y",
        "--prefix=/app/",
        "--at",
        &time,
        "--endpoints",
        &server.address(),
    ]);
    assert_eq!(
        keys(&repo.ctl(&server)),
        "/app/a 4 /app/b 2 /app/c 3 other 5"
    );
}

#[test]
fn etcd_3_4_gains_point_in_time_recovery() {
    follows_and_recovers(&release("etcd-3.4"));
}

#[test]
fn etcd_3_5_gains_point_in_time_recovery() {
    follows_and_recovers(&release("etcd-late"));
}

#[test]
#[ignore = "needs etcd 3.6 and 3.7"]
fn etcd_3_6_and_3_7_gain_point_in_time_recovery() {
    follows_and_recovers(&release("etcd-3.6"));
    follows_and_recovers(&release("etcd-3.7"));
}

#[test]
fn quorate_can_be_the_source() {
    follows_and_recovers(&programs::quorate().expect("the program"));
}

#[test]
fn the_source_is_unchanged_and_its_alarm_is_a_blocker() {
    let (repo, server) = (Repository::folder(), etcd());
    grant(&server, 1, 600);
    etcdctl(
        &repo,
        &server,
        "put /registry/k3s.cattle.io/addons/a 1 --lease=1; compact 2",
    );
    let alarm = pb::AlarmRequest {
        action: 1,
        member_id: 1,
        alarm: pb::AlarmType::Nospace.into(),
    };
    admin::call::<_, ()>(server.socket(), grpc::ALARM, &alarm).expect("an alarm");
    let state = || {
        let status = admin::status(server.socket()).expect("a status");
        (
            status.header,
            status.raft_index,
            status.errors,
            admin::member_list(server.socket()),
        )
    };
    let before = state();
    let blockers = once(&repo, &server.address(), BACKUPS, VERIFIED)["blockers"].to_string();
    assert_eq!(state(), before);
    assert!(
        blockers.contains("NOSPACE") && blockers.contains("k3s or RKE2"),
        "{blockers}"
    );
    etcdctl(&repo, &server, "alarm disarm; put b 2");
    assert_eq!(once(&repo, &server.address(), BACKUPS, VERIFIED)["keys"], 2);
}

#[test]
fn the_directory_is_private_and_serves_nothing_else() {
    let (repo, server) = (Repository::folder(), etcd());
    let (dir, address) = (repo.dir.path().join("trial"), server.address());
    std::fs::create_dir(&dir).expect("a directory");
    let mut trial = Trial::start(&repo, &address, "");
    trial.until("No migration blocker");
    assert_eq!(
        dir.metadata().expect("a mode").permissions().mode() & 0o777,
        0o700
    );
    once(&repo, &address, "", (1, "another trial is using it"));
    drop(trial);
    let ended = Launch::new(&repo.quorate).data_dir(&dir).run_to_end();
    assert!(
        !ended.status.success() && ended.output.contains("belongs to `quorate trial`"),
        "{ended:?}"
    );
    let init = process::run(
        Command::new(&repo.quorate.path)
            .args(["init", "--address=127.0.0.1", "--dir"])
            .arg(&dir),
    );
    assert!(init.err.contains("belongs to `quorate trial`"), "{init:?}");
    once(&repo, &address, "", VERIFIED);
    once(
        &repo,
        &address,
        &format!("--dir={}", text(server.data_dir())),
        (1, "neither empty nor"),
    );
    std::fs::write(dir.join("quorate-trial"), r#"{"version":2}"#).expect("a marker");
    once(&repo, &address, "", (1, "format version 2"));
}

/// The fixture is a trial that has stored `a`, and whose outbox has `b` and `c`.
#[test]
fn a_version_1_directory_uploads_its_outbox() {
    use std::os::unix::fs::MetadataExt as _;
    let repo = Repository::folder();
    programs::unpack_fixture("trial-1", repo.dir.path());
    let path = repo.path("trial/quorate-trial");
    let mut marker: Value =
        serde_json::from_slice(&std::fs::read(&path).expect("a marker")).expect("JSON");
    marker["inode"] = std::fs::metadata(repo.path("trial"))
        .expect("an inode")
        .ino()
        .into();
    std::fs::write(path, marker.to_string()).expect("a marker");

    // The fixture ages. A full backup that is due could reach revision 4 before the outbox does.
    let flags = format!("{BACKUPS} --backup-interval=876000h --backup-keep-log=876000h");
    let mut trial = Trial::start(&repo, "unix://absent.socket", &flags);
    trial.until_metric("quorate_backup_restorable_revision", 4);
    assert_eq!(repo.restored_keys(&["--revision=3"]), "a 1 b 2");
}
