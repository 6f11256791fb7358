//! A member uses the room that its file system really gives it, and names the limits that the free
//! bytes do not show.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use conformance::cluster::disk::{Disk, Mounted};
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server};
use conformance::suite::note;
use conformance::{need, wait};

use crate::data_dir::unprivileged;
use crate::small_disks::{TIMEOUT, Writer, free_bytes, status_of};

const SUITE: &str = "file systems";
const MIB: u64 = 1 << 20;
/// The reserve and the WAL of a member on a small disk, and the overhead of its records.
const UNUSED_MIB_MAX: u64 = 24;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum User {
    Root,
    Other,
}

/// A disk that a member shares with another program.
struct Shared {
    disk: Mounted,
    scratch: tempfile::TempDir,
}

impl Shared {
    fn new(disk: Disk) -> Shared {
        let scratch = tempfile::tempdir().expect("a directory");
        let disk = need!(SUITE, disk.mount(scratch.path())).expect("a file system");
        for dir in [scratch.path(), disk.folder()] {
            fs::set_permissions(dir, fs::Permissions::from_mode(0o777)).expect("a mode");
        }
        Shared { disk, scratch }
    }

    fn with_quota(size: &str) -> Shared {
        let shared = Shared::new(Disk::Btrfs(768));
        shared.btrfs("quota enable");
        shared.btrfs("quota rescan -w");
        shared.btrfs(&format!("qgroup limit {size}"));
        shared
    }

    fn launch(&self, program: &Program, user: User) -> Launch {
        let launch = match user {
            User::Root => Launch::new(program),
            User::Other => unprivileged(program, self.scratch.path()),
        };
        launch.data_dir(&self.disk.folder().join("data"))
    }

    fn start_quorate(&self, user: User) -> Server {
        self.launch(&need!(SUITE, programs::quorate()), user)
            .start()
    }

    /// The other program takes all but this much of the room that `user` has.
    fn leave(&self, user: User, mib: u64) {
        self.disk.fill().expect("a full disk");
        self.disk.give_back(mib * MIB).expect("room");
        // Only this figure, and only for such a user, is defined by POSIX.
        while user == User::Other && free_bytes(self.disk.folder()) < (mib - 1) * MIB {
            let step = (mib * MIB - free_bytes(self.disk.folder())).next_multiple_of(MIB);
            self.disk.give_back(step).expect("room");
        }
    }

    fn btrfs(&self, arguments: &str) {
        let btrfs = need!(SUITE, programs::peer("file-systems", "bin/btrfs"));
        let mut command = Command::new(btrfs.path);
        conformance::process::ok(command.args(arguments.split(' ')).arg(self.disk.folder()));
    }
}

fn until_status_has(server: &Server, text: &str) -> String {
    wait::for_answer(TIMEOUT, text, || {
        Some(status_of(server.socket())).filter(|status| status.contains(text))
    })
}

fn until_the_limit_is_gone(server: &Server, writer: &mut Writer) {
    wait::until(TIMEOUT, "the notice ends", || {
        !status_of(server.socket()).contains("the file system of")
    });
    writer.until_writes_resume();
}

fn the_room_is_used_up_to_the_reserve(disk: Disk, user: User, room_mib: u64) {
    let etcds_mib = {
        let shared = Shared::new(disk);
        let etcd = need!(SUITE, programs::etcd_reference());
        let server = shared.launch(&etcd, user).start();
        shared.leave(user, room_mib);
        let mut writer = Writer::new(server.socket());
        (0..).find(|_| writer.add(1).is_err()).expect("an end")
    };

    let shared = Shared::new(disk);
    let server = shared.start_quorate(user);
    shared.leave(user, room_mib);
    let mut writer = Writer::new(server.socket());
    let mib = writer.add_until_alarm();
    let case = format!("{disk:?}, {user:?}: {mib} of {room_mib} MiB, and etcd {etcds_mib}");
    note(&format!("{SUITE}: {case}"));
    assert!(mib + UNUSED_MIB_MAX >= room_mib.max(etcds_mib), "{case}");

    writer.delete_half();
    writer.until_writes_resume();
}

/// It reserves 204 MiB for root.
const EXT4: Disk = Disk::Ext4(4096);

#[test]
fn root_uses_the_blocks_that_ext4_reserves_for_it() {
    the_room_is_used_up_to_the_reserve(EXT4, User::Root, 100);
}

#[test]
fn another_user_keeps_its_reserve_below_those_blocks() {
    the_room_is_used_up_to_the_reserve(EXT4, User::Other, 100);
}

#[test]
fn every_user_of_roots_overlayfs_uses_those_blocks() {
    let shared = Shared::new(EXT4);
    let [lower, upper, work, merged] = ["lower", "upper", "work", "merged"].map(|name| {
        let dir = shared.disk.folder().join(name);
        fs::create_dir(&dir).expect("a directory");
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o777)).expect("a mode");
        dir
    });
    let [lower, upper, work] = [&lower, &upper, &work].map(|dir| dir.display());
    let options = format!("lowerdir={lower},upperdir={upper},workdir={work}");
    let mut mount = Command::new("mount");
    conformance::process::ok(
        mount
            .args(["-t", "overlay", "overlay", "-o", &options])
            .arg(&merged),
    );

    let launch = shared.launch(&need!(SUITE, programs::quorate()), User::Other);
    let server = launch.data_dir(&merged.join("data")).start();
    shared.leave(User::Root, 100);
    Writer::new(server.socket()).add(32).expect("room");
}

#[test]
fn the_space_that_xfs_preallocates_does_not_count_as_used() {
    for user in [User::Root, User::Other] {
        the_room_is_used_up_to_the_reserve(Disk::Xfs(512), user, 200);
    }
}

#[test]
fn the_space_that_btrfs_keeps_for_metadata_does_not_count_as_free() {
    for user in [User::Root, User::Other] {
        the_room_is_used_up_to_the_reserve(Disk::Btrfs(768), user, 100);
    }
}

/// XFS and btrfs report the space of a removed file with a delay. The sizes and the separate WAL are
/// those with which `small_disks` compares the member with etcd.
#[test]
fn overwrites_continue_near_the_reserve() {
    let with_room = |disk| {
        let shared = Shared::new(disk);
        shared.leave(User::Root, 100);
        shared
    };
    for (case, shared) in [
        ("XFS", with_room(Disk::Xfs(512))),
        ("btrfs", with_room(Disk::Btrfs(768))),
        ("a quota", Shared::with_quota("100M")),
    ] {
        let wal_dir = format!("--wal-dir={}", shared.scratch.path().join("wal").display());
        let launch = shared.launch(&need!(SUITE, programs::quorate()), User::Root);
        let server = launch.flags([wal_dir]).start();
        let mut writer = Writer::new(server.socket());
        let written = writer.add(60).and_then(|()| writer.churn(60));
        written.unwrap_or_else(|why| panic!("{case}: {why}"));
    }
}

#[test]
fn a_member_starts_and_writes_on_a_large_disk_that_is_nearly_full() {
    for disk in [Disk::Ext4, Disk::Xfs, Disk::Btrfs].map(|kind| kind(100 << 10)) {
        for user in [User::Root, User::Other] {
            let shared = Shared::new(disk);
            shared.leave(user, 1024);
            let server = shared.start_quorate(user);
            let written = Writer::new(server.socket()).add(16);
            written.unwrap_or_else(|why| panic!("{disk:?}, {user:?}: {why}"));
        }
    }
}

#[test]
fn under_a_quota_the_alarm_comes_while_deleting_still_helps() {
    for user in [User::Root, User::Other] {
        let shared = Shared::with_quota("96M");
        let server = shared.start_quorate(user);
        let mut writer = Writer::new(server.socket());
        let mib = writer.add_until_alarm();
        note(&format!("{SUITE}: {user:?}: {mib} MiB under a quota of 96"));
        // The measurement of a quota is less exact than the free bytes are.
        assert!(mib + UNUSED_MIB_MAX + 8 >= 96, "{user:?}: {mib} MiB");
        // The first alarm can end by itself, because the WAL gives up its spare files.
        wait::until(TIMEOUT, "status names the quota", || {
            writer.add_until_alarm();
            status_of(server.socket()).contains("by a disk quota")
        });

        writer.delete_half();
        writer.until_writes_resume();

        writer.add_until_alarm();
        shared.btrfs("qgroup limit none");
        until_the_limit_is_gone(&server, &mut writer);
    }
}

#[test]
fn a_quota_that_stops_a_separate_wal_is_named_until_it_ends() {
    let shared = Shared::with_quota("96M");
    let wal_dir = format!("--wal-dir={}", shared.disk.folder().join("wal").display());
    let quorate = need!(SUITE, programs::quorate());
    let server = Launch::new(&quorate).flags([wal_dir]).start();

    shared.btrfs("qgroup limit 1M");
    let mut writer = Writer::new(server.socket());
    assert!(writer.add(1).is_err());
    until_status_has(&server, "the WAL refuses writes because of a disk quota");

    shared.btrfs("qgroup limit none");
    until_the_limit_is_gone(&server, &mut writer);
}

#[test]
fn a_lack_of_inodes_is_named_until_it_ends() {
    let shared = Shared::new(Disk::Ext4(128));
    let server = shared.start_quorate(User::Root);

    let others = shared.disk.folder().join("others");
    fs::create_dir(&others).expect("a directory");
    let mut names = (0_u64..).map(|number| others.join(number.to_string()));
    let mut writer = Writer::new(server.socket());
    wait::until(TIMEOUT, "writes stop", || {
        while File::create(names.next().expect("a name")).is_ok() {}
        writer.add(1).is_err()
    });
    let status = until_status_has(&server, "has no free inodes");
    for wrong in ["removing compacted", "delete unused keys"] {
        assert!(!status.contains(wrong), "{status}");
    }

    fs::remove_dir_all(&others).expect("free inodes");
    until_the_limit_is_gone(&server, &mut writer);
}
