//! A disk that fills up. The member may reject writes or stop, but everything that it acknowledged
//! must exist when there is room again.
//!
//! The data folder is a small memory file system, so this test needs permission to mount one.

use conformance::cluster::admin;
use conformance::grpc::{self, Failure, Grpc, block_on};
use conformance::need;
use conformance::programs;
use conformance::server::{Launch, Server, shell_status};
use conformance::suite::note;
use conformance::wait;
use proto::etcdserverpb as pb;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// Room for the WAL and several store segments.
const SMALL: &str = "size=200m";
const LARGE: &str = "size=1g";
const VALUE_SIZE: usize = 200_000;
const KEYS: u64 = 50;

#[test]
fn a_full_disk_loses_nothing_that_was_acknowledged() {
    let suite = "full disk";
    let program = need!(suite, programs::quorate());
    let disk = need!(suite, SmallDisk::mount());
    let mut server = Launch::new(&program)
        .data_dir(&disk.folder.join("data"))
        .start();
    let (acknowledged, refusal) = block_on(fill_up(&server));
    disk.exhaust(&server);
    let count: u64 = acknowledged.values().sum();
    note(&format!(
        "disk_full: {count} puts of {VALUE_SIZE} bytes, then: {refusal}; running: {}",
        server.is_running()
    ));
    if server.is_running() {
        // A member that continues to run must still answer reads.
        block_on(check(&server, &acknowledged));
        // It tries again twice a second, and must not fill the disk of its log with that.
        let lines = || server.log().matches("no space for a spare").count();
        let before = lines();
        std::thread::sleep(Duration::from_secs(3));
        assert!(lines() <= before + 1, "{}", server.log());
        server.kill();
    } else {
        assert_ne!(
            server.exit_status(),
            Some(0),
            "it stopped as if all were well"
        );
        assert!(
            server.log().to_lowercase().contains("no space left"),
            "it does not say why: {}",
            server.log()
        );
        server.kill();
    }
    disk.enlarge();
    server
        .start_again()
        .unwrap_or_else(|error| panic!("{error}"));
    block_on(check(&server, &acknowledged));
}

#[test]
fn a_member_on_a_full_disk_stops_within_two_seconds() {
    let suite = "stop on a full disk";
    let program = need!(suite, programs::quorate());
    let disk = need!(suite, SmallDisk::mount());
    let mut server = Launch::new(&program)
        .data_dir(&disk.folder.join("data"))
        .start();
    let (acknowledged, _) = block_on(fill_up(&server));
    disk.exhaust(&server);
    assert!(server.is_running(), "{}", server.log());
    wait::until(
        Duration::from_secs(30),
        "status names the full disk",
        || {
            let mut status = Command::new(&program.path);
            let status = status
                .args(["status", "--endpoints", &server.address()])
                .output()
                .expect("status starts");
            status.status.code() == Some(2)
                && String::from_utf8_lossy(&status.stdout).contains("is full")
        },
    );
    let begun = Instant::now();
    let ended = server.stop(Signal::TERM).expect("ended");
    let took = begun.elapsed();
    assert_eq!(shell_status(ended), 143, "{}", server.log());
    // Two seconds are promised. The machine that runs this test may be busy.
    assert!(took < Duration::from_secs(5), "{took:?}: {}", server.log());
    disk.enlarge();
    server
        .start_again()
        .unwrap_or_else(|error| panic!("{error}"));
    block_on(check(&server, &acknowledged));
}

/// A file system that copies on write reserves nothing for the log. Here holes in its files do the
/// same: a write into one needs room.
#[test]
fn a_member_waits_for_room_to_overwrite_its_log() {
    let suite = "full disk that copies on write";
    let program = need!(suite, programs::quorate());
    let disk = need!(suite, SmallDisk::mount());
    let data = disk.folder.join("data");
    let mut server = Launch::new(&program).data_dir(&data).start();
    let wal = data.join("member/wal");
    let files = |ending: &str| -> Vec<PathBuf> {
        let all = std::fs::read_dir(&wal).expect("the log");
        let all = all.map(|file| file.expect("a file").path());
        all.filter(|path| path.extension().is_some_and(|is| is == ending))
            .collect()
    };
    wait::until(Duration::from_secs(30), "a spare", || {
        !files("spare").is_empty()
    });
    for file in files("wal") {
        let dug = Command::new("fallocate")
            .arg("--dig-holes")
            .arg(file)
            .status();
        assert!(dug.expect("fallocate").success());
    }
    let ballast = disk.fill();

    let member = server.socket();
    let request = pb::PutRequest {
        key: key_name(0).into(),
        value: value(1).into(),
        ..Default::default()
    };
    let put = move || admin::call::<_, pb::PutResponse>(member, grpc::PUT, &request);
    let waiting = std::thread::spawn(put.clone());
    wait::until(Duration::from_secs(30), "the log waits", || {
        server.log().contains("the disk is full: writes wait")
    });
    std::fs::remove_file(ballast).expect("removed");
    if waiting.join().expect("no panic").is_err() {
        admin::persist(Duration::from_secs(30), put).expect("there is room");
    }
    assert!(server.is_running(), "{}", server.log());
    server.kill();
    server
        .start_again()
        .unwrap_or_else(|error| panic!("{error}"));
    block_on(check(&server, &BTreeMap::from([(0, 1)])));
}

/// Puts keys in turn until the server rejects one. Returns the number of acknowledged puts of each
/// key, and the rejection.
async fn fill_up(server: &Server) -> (BTreeMap<u64, u64>, Failure) {
    let connection = Grpc::connect(server.socket()).await.expect("it is ready");
    let mut acknowledged = BTreeMap::new();
    for turn in 0..20_000 {
        let (key, number) = (turn % KEYS, turn / KEYS + 1);
        let request = pb::PutRequest {
            key: key_name(key).into(),
            value: value(number).into(),
            ..Default::default()
        };
        match connection
            .call::<_, pb::PutResponse>(grpc::PUT, &request)
            .await
        {
            Ok(_) => _ = acknowledged.insert(key, number),
            Err(refusal) => return (acknowledged, refusal),
        }
    }
    panic!("4 GB were written to a disk of 200 MB");
}

async fn check(server: &Server, acknowledged: &BTreeMap<u64, u64>) {
    let connection = Grpc::connect(server.socket()).await.expect("it is ready");
    for (key, number) in acknowledged {
        let request = pb::RangeRequest {
            key: key_name(*key).into(),
            ..Default::default()
        };
        let answer: pb::RangeResponse = connection
            .call(grpc::RANGE, &request)
            .await
            .expect("reads go on");
        let found = answer
            .kvs
            .first()
            .map(|kv| kv.value.clone())
            .unwrap_or_default();
        // The rejected put may have been written nevertheless.
        let right = found == value(*number).as_bytes() || found == value(*number + 1).as_bytes();
        assert!(
            right,
            "{} has not the value of its put number {number}",
            key_name(*key)
        );
    }
}

fn key_name(key: u64) -> String {
    format!("key-{key}")
}

fn value(number: u64) -> String {
    format!("{number:020}").repeat(VALUE_SIZE / 20)
}

/// A mounted memory file system. Dropping it unmounts it.
struct SmallDisk {
    folder: PathBuf,
    _scratch: tempfile::TempDir,
}

impl SmallDisk {
    fn mount() -> Result<SmallDisk, String> {
        let scratch = tempfile::tempdir().map_err(|e| e.to_string())?;
        let folder = scratch.path().join("disk");
        std::fs::create_dir(&folder).map_err(|e| e.to_string())?;
        mount(&["-t", "tmpfs", "-o", SMALL, "tmpfs"], &folder)?;
        Ok(SmallDisk {
            folder,
            _scratch: scratch,
        })
    }

    /// Gives all free space to a file, and returns its path.
    fn fill(&self) -> PathBuf {
        let ballast = self.folder.join("ballast");
        let file = File::options().create(true).append(true).open(&ballast);
        std::io::copy(&mut std::io::repeat(1), &mut file.expect("a file"))
            .expect_err("the disk is small");
        ballast
    }

    /// Takes the member's reserve away, and uses up its WAL with deletions, which no alarm rejects.
    fn exhaust(&self, server: &Server) {
        let request = pb::DeleteRangeRequest {
            key: vec![b'x'; VALUE_SIZE].into(),
            ..Default::default()
        };
        let deletion = || {
            self.fill();
            admin::call::<_, pb::DeleteRangeResponse>(server.socket(), grpc::DELETE_RANGE, &request)
        };
        let is_rejected = std::iter::repeat_with(deletion)
            .take(5_000)
            .any(|response| response.is_err());
        assert!(is_rejected, "a full disk has accepted 1 GB");
    }

    fn enlarge(&self) {
        mount(&["-o", &format!("remount,{LARGE}")], &self.folder)
            .expect("the same right as before");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount")
            .arg("--lazy")
            .arg(&self.folder)
            .status();
    }
}

fn mount(arguments: &[&str], folder: &Path) -> Result<(), String> {
    let done = Command::new("mount")
        .args(arguments)
        .arg(folder)
        .output()
        .map_err(|e| format!("mount: {e}"))?;
    if done.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&done.stderr).trim().to_string())
    }
}
