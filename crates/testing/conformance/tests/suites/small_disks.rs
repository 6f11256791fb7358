//! Disks that are smaller than the quota. Writes continue while dead data can make room, and
//! otherwise stop while deleting and compacting still helps.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bytes::Bytes;
use conformance::cluster::disk::{Disk, Mounted};
use conformance::cluster::{Cluster, Plan, admin};
use conformance::grpc::{self, Failure, Grpc, block_on};
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, http, http_with, metric};
use conformance::suite::{Rng, note};
use conformance::{need, wait};
use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request::RequestPut;

const SUITE: &str = "small disks";
const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 64 << 10;
const KEYS_PER_MIB: u64 = MIB / VALUE_BYTES as u64;
pub(crate) const TIMEOUT: Duration = Duration::from_secs(90);
/// Longer than the delay of a notice's new text.
const STEADY: Duration = Duration::from_secs(5);

/// A sole member whose data directory has a disk of its own.
pub(crate) struct Sole {
    pub server: Server,
    disk: Mounted,
    _scratch: tempfile::TempDir,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wal {
    Beside,
    Elsewhere,
}

impl Sole {
    pub(crate) fn start(program: &Program, disk_mib: u32, wal: Wal, flags: &[&str]) -> Sole {
        let scratch = tempfile::tempdir().expect("a directory");
        let disk = need!(SUITE, Disk::Memory(disk_mib).mount(scratch.path()));
        let disk = disk.expect("a file system");
        let wal_dir = format!("--wal-dir={}", scratch.path().join("wal").display());
        let server = Launch::new(program)
            .data_dir(&disk.folder().join("data"))
            .flags(flags.iter().copied())
            .flags((wal == Wal::Elsewhere).then_some(wal_dir))
            .start();
        Sole {
            server,
            disk,
            _scratch: scratch,
        }
    }

    fn free_mib(&self) -> u64 {
        free_bytes(self.disk.folder()) / MIB
    }

    /// A store without keys frees its disk by itself, unless not even the record of that fits.
    pub(crate) fn add_room_for_a_commit_if_needed(&self) {
        let mib = self.needed_mib();
        let free = free_bytes(self.disk.folder());
        assert!(
            mib == 0 || mib <= 2 && free < MIB / 2,
            "it needs {mib} MiB beside {free} free bytes"
        );
        grow(self.disk.folder(), mib);
    }

    /// Adds the room that `status` asks for, unless the member frees enough by itself.
    pub(crate) fn add_room_if_needed(&self) {
        grow(self.disk.folder(), self.needed_mib());
    }

    fn needed_mib(&self) -> i64 {
        let member = self.server.socket();
        let (mut last, mut since) = (None, Instant::now());
        let mib = wait::for_answer(TIMEOUT, "status says how much room is needed", || {
            // The figure changes while the member works, and a notice follows it with a delay.
            let now = needed_mib(member, "no room for new data").or(has_room(member).then_some(0));
            if std::mem::replace(&mut last, now) != now {
                since = Instant::now();
            }
            now.filter(|_| since.elapsed() >= STEADY)
        });
        note(&format!("{SUITE}: it needs {mib} MiB"));
        mib
    }
}

pub(crate) fn free_bytes(dir: &Path) -> u64 {
    let stat = rustix::fs::statvfs(dir).expect("a file system");
    stat.f_bavail * stat.f_frsize
}

/// Changes the size of a memory file system by this much.
fn grow(mount_point: &Path, mib: i64) {
    let stat = rustix::fs::statvfs(mount_point).expect("a file system");
    let size = (stat.f_blocks * stat.f_frsize).saturating_add_signed(mib << 20);
    let mut mount = Command::new("mount");
    mount.args(["-o", &format!("remount,size={size}")]);
    assert!(mount.arg(mount_point).status().expect("mount").success());
}

pub(crate) fn status_of(member: SocketAddr) -> String {
    let quorate = need!(SUITE, programs::quorate());
    let mut status = Command::new(quorate.path);
    let status = status.args(["status", "--endpoints", &member.to_string()]);
    let output = status.output().expect("status starts");
    let words = String::from_utf8_lossy(&output.stdout);
    words.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The figure of the finding that contains `subject`.
fn needed_mib(member: SocketAddr, subject: &str) -> Option<i64> {
    let status = status_of(member);
    let (_, figure) = status.split_once(subject)?.1.split_once("It needs ")?;
    figure.split_once(" MiB more")?.0.parse().ok()
}

/// Writes values that no compression shrinks.
pub(crate) struct Writer {
    member: SocketAddr,
    rng: Rng,
    noise: Bytes,
    keys: u64,
}

impl Writer {
    pub(crate) fn new(member: SocketAddr) -> Writer {
        let mut rng = Rng(1);
        let words = (0..MIB / 8).map(|_| rng.next_u64());
        Writer {
            member,
            noise: words.flat_map(u64::to_le_bytes).collect(),
            rng,
            keys: 0,
        }
    }

    fn put_all(&mut self, keys: impl IntoIterator<Item = u64>) -> Result<(), Failure> {
        block_on(async {
            let connection = Grpc::connect(self.member).await?;
            let keys: Vec<_> = keys.into_iter().collect();
            for some in keys.chunks(KEYS_PER_MIB as usize) {
                let mut puts = tokio::task::JoinSet::new();
                for key in some {
                    let at = self.rng.below((self.noise.len() - VALUE_BYTES) as u64) as usize;
                    let value = self.noise.slice(at..at + VALUE_BYTES);
                    let (connection, key) = (connection.clone(), format!("{}/{key}", key % 2));
                    puts.spawn(async move { connection.put(&key, value).await });
                }
                for put in puts.join_all().await {
                    put?;
                }
            }
            Ok(())
        })
    }

    pub(crate) fn add(&mut self, mib: u64) -> Result<(), Failure> {
        let first = self.keys;
        self.keys += mib * KEYS_PER_MIB;
        self.put_all(first..self.keys)
    }

    /// Adds data until the alarm rejects it. Returns how much it added.
    pub(crate) fn add_until_alarm(&mut self) -> u64 {
        let (mib, why) = (0..)
            .find_map(|mib| Some((mib, self.add(1).err()?)))
            .expect("the disk is small");
        assert_eq!(why.message(), error::NO_SPACE.text, "after {mib} MiB");
        mib
    }

    /// Overwrites 2% of the keys and compacts, this many times.
    pub(crate) fn churn(&mut self, turns: u64) -> Result<(), Failure> {
        for _ in 0..turns {
            let keys = (0..self.keys / 50).map(|_| self.rng.below(self.keys));
            let keys: Vec<_> = keys.collect();
            self.put_all(keys)?;
            admin::compact_all(self.member)?;
        }
        Ok(())
    }

    /// Deletes every second key, which are spread over all files, and compacts.
    pub(crate) fn delete_half(&self) {
        self.delete("0/", "00");
    }

    pub(crate) fn delete_all(&self) {
        self.delete("0/", "10");
    }

    fn delete(&self, key: &'static str, end: &'static str) {
        let request = pb::DeleteRangeRequest {
            key: key.into(),
            range_end: end.into(),
            ..Default::default()
        };
        let delete = || admin::call(self.member, grpc::DELETE_RANGE, &request);
        let _: pb::DeleteRangeResponse = admin::persist(TIMEOUT, delete).expect("a deletion");
        admin::compact_all(self.member).expect("a compaction");
    }

    pub(crate) fn until_writes_resume(&mut self) {
        wait::until(TIMEOUT, "the member has room again", || {
            has_room(self.member)
        });
        self.add(1).expect("writes resume");
    }
}

/// False also if the member takes writes only into its memory.
fn has_room(member: SocketAddr) -> bool {
    let status = status_of(member);
    let is_short = ["no room", "NOSPACE", "is full"].map(|it| status.contains(it));
    admin::revision(member).is_ok() && !is_short.contains(&true)
}

fn has_alarm(member: SocketAddr) -> bool {
    let status = admin::status(member).expect("a status");
    status.errors.iter().any(|error| error.contains("NOSPACE"))
}

#[test]
fn overwrites_continue_on_every_disk_that_suffices_for_etcd() {
    let programs = [programs::etcd_reference(), programs::quorate()].map(|it| need!(SUITE, it));
    for (disk_mib, data_mib, quota) in [
        (110, 80, "--quota-backend-bytes=104857600"),
        (100, 60, "--quota-backend-bytes=0"),
    ] {
        for program in &programs {
            let sole = Sole::start(program, disk_mib, Wal::Elsewhere, &[quota]);
            let mut writer = Writer::new(sole.server.socket());
            let written = writer.add(data_mib).and_then(|()| writer.churn(100));
            let case = format!("{}, {data_mib} MiB on {disk_mib}", program.name);
            note(&format!("{SUITE}: {case}: {} MiB free", sole.free_mib()));
            written.unwrap_or_else(|why| panic!("{case}: {why}"));
        }
    }
}

#[test]
fn the_alarm_comes_while_deleting_still_helps_and_ends_with_more_room() {
    let quorate = need!(SUITE, programs::quorate());
    for wal in [Wal::Beside, Wal::Elsewhere] {
        let mut sole = Sole::start(&quorate, 64, wal, &[]);
        let mut writer = Writer::new(sole.server.socket());
        let mib = writer.add_until_alarm();
        assert!(mib > 40, "{wal:?}: the alarm came after {mib} MiB");
        let status = status_of(writer.member);
        assert!(status.contains("no quorum has enough disk"), "{status}");

        writer.delete_half();
        writer.until_writes_resume();

        // The alarm outlasts the process, but not its cause.
        writer.add_until_alarm();
        sole.server.kill();
        sole.server.start_without_waiting().expect("a start");
        wait::until(TIMEOUT, "it serves", || {
            admin::revision(writer.member).is_ok()
        });
        assert!(has_alarm(writer.member));
        sole.add_room_if_needed();
        writer.until_writes_resume();
    }
}

#[test]
fn a_member_frees_a_disk_that_another_program_has_filled() {
    let quorate = need!(SUITE, programs::quorate());
    let mut sole = Sole::start(&quorate, 64, Wal::Beside, &[]);
    let mut writer = Writer::new(sole.server.socket());
    writer.add(30).expect("room");
    sole.server.kill();
    sole.disk.fill().expect("a full disk");

    sole.server.start_without_waiting().expect("a start");
    wait::until(TIMEOUT, "the alarm", || {
        admin::status(writer.member).is_ok() && has_alarm(writer.member)
    });
    let refused = admin::status(writer.member).expect("a status").raft_index;
    assert!(writer.add(1).is_err());
    let index = admin::status(writer.member).expect("a status").raft_index;
    assert!(index < refused + KEYS_PER_MIB, "rejected puts fill the WAL");

    writer.delete_all();
    writer.until_writes_resume();
    assert!(sole.free_mib() > 15, "{} MiB free", sole.free_mib());
}

#[test]
fn the_tombstones_of_small_keys_do_not_keep_the_alarm_on() {
    let quorate = need!(SUITE, programs::quorate());
    let sole = Sole::start(&quorate, 24, Wal::Beside, &[]);
    let mut writer = Writer::new(sole.server.socket());
    let put_many = |first: u64| {
        let put = |key: u64| pb::RequestOp {
            request: Some(RequestPut(grpc::put_request(format!("0/{key:0200}"), "v"))),
        };
        let request = pb::TxnRequest {
            success: (first..first + 128).map(put).collect(),
            ..Default::default()
        };
        admin::call::<_, pb::TxnResponse>(writer.member, grpc::TXN, &request).err()
    };
    let why = (0..).step_by(128).find_map(put_many).expect("an end");
    assert_eq!(why.message(), error::NO_SPACE.text);

    // No later revision exists, so the compaction keeps all tombstones.
    writer.delete_all();
    writer.until_writes_resume();
}

#[test]
fn deleting_v2_keys_frees_the_disk_too() {
    let quorate = need!(SUITE, programs::quorate());
    let sole = Sole::start(&quorate, 32, Wal::Elsewhere, &[]);
    let member = sole.server.socket();
    let set = |key: u64, bytes: usize| {
        let form = "Content-Type: application/x-www-form-urlencoded\r\n";
        let (path, value) = (format!("/v2/keys/dir/{key}"), "v".repeat(bytes));
        http_with(member, "PUT", &path, form, &format!("value={value}")).expect("a response")
    };
    let mut replies = (0..).map(|key| set(key, VALUE_BYTES * 4));
    let rejected = replies.find(|reply| reply.status != 201);
    assert!(has_alarm(member), "{}", rejected.expect("an end").body);

    let deleted = http(member, "DELETE", "/v2/keys/dir?recursive=true", "");
    assert_eq!(deleted.expect("a response").status, 200);
    let mut writer = Writer::new(member);
    writer.until_writes_resume();
    // The v2 history has a copy of each value until 1,000 later events have replaced it.
    for key in 0..1000 {
        assert_eq!(set(key, 1).status, 201);
    }
    writer.add(20).expect("the room of the v2 keys");
}

#[test]
fn stalled_downloads_are_ended_before_they_fill_the_disk() {
    let quorate = need!(SUITE, programs::quorate());
    let sole = Sole::start(&quorate, 100, Wal::Elsewhere, &[]);
    let mut writer = Writer::new(sole.server.socket());
    writer.add(30).expect("room");

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let mut downloads = Vec::new();
    for _ in 0..4 {
        downloads.push(runtime.block_on(async {
            let connection = Grpc::connect(writer.member).await.expect("a connection");
            let mut call = connection.open(grpc::SNAPSHOT).await.expect("a call");
            call.send(&pb::SnapshotRequest {}).await.expect("sent");
            call.close_sending().expect("sent");
            let first = call.next::<pb::SnapshotResponse>().await;
            assert!(first.expect("a download").is_some());
            (connection, call)
        }));
        writer.churn(50).expect("writes continue");
    }

    let (_connection, mut oldest) = downloads.swap_remove(0);
    let ended = runtime.block_on(async {
        while oldest.next::<pb::SnapshotResponse>().await?.is_some() {}
        Ok::<(), Failure>(())
    });
    let why = ended.expect_err("the download has lost its files");
    assert!(why.message().contains("nearly full"), "{why}");
    writer.churn(1).expect("the member runs");
}

fn three_on(disk_mib: u32) -> Cluster {
    let plan = Plan::new(&vec![need!(SUITE, programs::quorate()); 3]);
    let cluster = need!(SUITE, plan.disk(Disk::Memory(disk_mib)).start());
    cluster.lead(0).expect("a leader");
    cluster
}

fn mount_point(cluster: &Cluster, member: usize) -> std::path::PathBuf {
    let data = cluster.data_dir(member);
    data.parent().expect("a disk").to_owned()
}

#[test]
fn three_equal_disks_raise_the_alarm_in_time() {
    let cluster = three_on(64);
    let mut writer = Writer::new(cluster.address(1));
    writer.add_until_alarm();
    writer.delete_half();
    writer.until_writes_resume();
    cluster.compare_hashes(&[0, 1, 2]).expect("equal data");
}

#[test]
fn a_minority_without_room_withdraws_and_raises_no_alarm() {
    let cluster = three_on(256);
    grow(&mount_point(&cluster, 0), -224);
    let mut writer = Writer::new(cluster.address(1));
    wait::until(TIMEOUT, "the small member withdraws", || {
        // A write can be lost when the leader hands over.
        if let Err(why) = writer.add(1) {
            assert_ne!(why.message(), error::NO_SPACE.text);
        }
        !cluster.is_healthy(0)
    });
    writer.add(8).expect("the others continue");
    assert!(!has_alarm(writer.member));

    let mib = wait::for_answer(TIMEOUT, "status and the metric agree", || {
        let bytes = metric(cluster.address(0), "quorate_disk_needed_bytes");
        needed_mib(writer.member, "no room for new data")
            .filter(|mib| mib.unsigned_abs() == bytes.div_ceil(MIB) && bytes > 16 * MIB)
    });
    grow(&mount_point(&cluster, 0), mib);
    cluster.wait_in_step(0, 1).expect("it returns");
    writer.until_writes_resume();
}

#[test]
fn a_leader_keeps_its_room_while_a_snapshot_for_a_follower_stalls() {
    let mut cluster = three_on(160);
    let mut writer = Writer::new(cluster.address(0));
    cluster.kill(2);
    writer.add(40).expect("room");
    writer.churn(50).expect("room");

    cluster.start(2).expect("a start");
    cluster.wait_log(2, "receiving database snapshot");
    cluster.pause(2).expect("a pause");
    writer.churn(200).expect("writes continue");

    cluster.resume(2).expect("it continues");
    cluster.wait_in_step(2, 0).expect("it catches up");
    cluster.compare_hashes(&[0, 1, 2]).expect("equal data");
}

#[test]
fn a_follower_catches_up_on_more_entries_than_it_has_room_for() {
    let mut cluster = three_on(64);
    let mut writer = Writer::new(cluster.address(0));
    writer.add(30).expect("room");
    cluster.wait_in_step(2, 0).expect("equal logs");
    cluster.kill(2);
    writer.churn(80).expect("room");

    cluster.start(2).expect("a start");
    cluster.wait_in_step(2, 0).expect("it catches up");
    assert!(!cluster.log(2).contains("receiving database snapshot"));
}

#[test]
fn a_follower_without_room_for_its_snapshot_withdraws_and_says_how_much_it_needs() {
    let mut cluster = three_on(256);
    let mut writer = Writer::new(cluster.address(0));
    writer.add(40).expect("room");
    cluster.kill(2);
    writer.churn(100).expect("room");

    let small = mount_point(&cluster, 2);
    grow(
        &small,
        24 - i64::try_from(free_bytes(&small) / MIB).expect("small"),
    );
    cluster.start(2).expect("a start");
    let mib = wait::for_answer(TIMEOUT, "status says how much room is needed", || {
        needed_mib(writer.member, "snapshot does not fit")
    });
    assert!(!has_alarm(writer.member));
    wait::until(TIMEOUT, "it withdraws", || {
        status_of(writer.member).contains("withdrawn")
    });

    let etcdctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    let run = |members: &[SocketAddr], line: &str| {
        let endpoints = Vec::from_iter(members.iter().map(SocketAddr::to_string)).join(",");
        let mut command = Command::new(&etcdctl.path);
        let command = command.args(["--endpoints", &endpoints]);
        conformance::process::ok(command.args(line.split(' ')))
    };
    for _ in 0..12 {
        run(&cluster.addresses(), "put new value");
        assert!(run(&cluster.addresses(), "get new").contains("value"));
    }
    let stale = run(&[cluster.address(2)], "get 0/0 --keys-only --consistency=s");
    assert!(stale.contains("0/0"), "{stale}");

    let attempts = || {
        cluster
            .log(2)
            .matches("receiving database snapshot")
            .count()
    };
    let (before, since) = (attempts(), Instant::now());
    wait::until(TIMEOUT, "two more attempts", || attempts() >= before + 2);
    assert!(since.elapsed() >= Duration::from_secs(2), "no pause");

    grow(&small, mib);
    cluster.wait_in_step(2, 0).expect("it catches up");
    wait::until(TIMEOUT, "it serves again", || cluster.is_healthy(2));
}
