//! Power failures and cgroup v2 limits under Debian's kernel, which `scripts/guest.sh` boots in QEMU.
//!
//! The clients run on the host, so they remember what a member acknowledged before a power failure.
//! The guest loses its page cache, but its disk keeps every write that it has received. Crash
//! enumeration in `storage` covers disks that reorder and tear writes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use conformance::cluster::admin;
use conformance::process::Process;
use conformance::server::free_ports;
use conformance::suite::{self, Rng, note};
use conformance::{need, programs, values, wait};
use rustix::process::{Pid, Signal, kill_process};

const SUITE: &str = "guest";
/// The CPU is emulated, so this only detects a hang.
const TIMEOUT: Duration = Duration::from_secs(900);
const WRITERS: usize = 4;

/// A running `scripts/guest.sh`. Dropping it cuts the power.
struct Guest(Process);

impl Guest {
    fn boot(arguments: &[&str]) -> Guest {
        Guest(Process::spawn(
            Command::new(programs::repository().join("scripts/guest.sh"))
                .args(arguments)
                .env("QUORATE_PEERS", programs::peers_folder())
                .env("QUORATE_BIN", need!(SUITE, programs::quorate()).path),
        ))
    }

    /// Runs the shell commands `setup` and then a member, and waits until the member serves.
    fn serve(options: &[&str], setup: &str) -> (Guest, SocketAddr) {
        let [port] = free_ports();
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let script = format!(
            "{setup}
            exec \"$QUORATE_BIN\" --data-dir $TMPDIR/data --log-level warn \
                --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://127.0.0.1:2379"
        );
        let mut guest =
            Guest::boot(&[options, &["-p", &port.to_string(), "sh", "-ec", &script]].concat());

        wait::until(TIMEOUT, "the member in the guest", || {
            assert_eq!(guest.0.status(), None, "the guest has ended");
            admin::revision(address).is_ok()
        });
        (guest, address)
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the guest's console:\n{}", self.0.log());
        }
        // SIGKILL would end only the script, and leave QEMU running.
        if self.0.status().is_none() {
            let _ = kill_process(Pid::from_child(&self.0.child), Signal::TERM);
            let _ = self.0.child.wait();
        }
    }
}

/// The value of a key. Sizes range from part of a sector to many pages.
fn value(key: u64) -> Vec<u8> {
    values::noise(key, 100 << (key % 11))
}

/// Writes the keys from `first` on, and cuts the power while the writers are still busy, after
/// `count` acknowledgments. Returns the acknowledged keys.
fn write_until_power_failure(guest: Guest, member: SocketAddr, first: u64, count: u64) -> Vec<u64> {
    let next = AtomicU64::new(first);
    let total = AtomicU64::new(0);
    let is_off = AtomicBool::new(false);
    let deadline = Instant::now() + TIMEOUT;

    let write = || {
        let mut acknowledged = Vec::new();
        while !is_off.load(SeqCst) && Instant::now() < deadline {
            let key = next.fetch_add(1, SeqCst);
            if admin::put(member, &key.to_string(), value(key)).is_ok() {
                acknowledged.push(key);
                total.fetch_add(1, SeqCst);
            }
            // Let the failure also hit the store's background work.
            if key % 100 == 99 {
                let _ = admin::compact_all(member);
            }
        }
        acknowledged
    };

    std::thread::scope(|scope| {
        let writers = [(); WRITERS].map(|()| scope.spawn(write));
        wait::until(TIMEOUT, "the writes", || total.load(SeqCst) >= count);
        drop(guest);
        is_off.store(true, SeqCst);
        writers
            .into_iter()
            .flat_map(|writer| writer.join().expect("a writer"))
            .collect()
    })
}

/// The acknowledged keys that are missing or wrong after the first power failure that harms any.
fn lost_keys(file_system: &str, setup: &str) -> BTreeSet<u64> {
    let directory = tempfile::tempdir().expect("a directory");
    let image = directory.path().join("disk");
    let options = ["-f", file_system, "-d", image.to_str().expect("UTF-8")];
    let seed = suite::seed();
    let mut rng = Rng(seed);

    let mut acknowledged = BTreeSet::new();
    let (mut guest, mut member) = Guest::serve(&options, setup);
    for cut in 1..=suite::number("QUORATE_POWER_CUTS", 10).max(1) {
        let count = 20 + rng.below(400);
        acknowledged.extend(write_until_power_failure(guest, member, cut << 32, count));
        (guest, member) = Guest::serve(&options, setup);

        let mut lost = acknowledged.clone();
        lost.retain(|key| {
            let found = admin::persist(TIMEOUT, || admin::get(member, &key.to_string()));
            found.expect("a read") != Some(value(*key).into())
        });
        note(&format!(
            "{SUITE}: {file_system}, seed {seed}, power failure {cut}: lost {} of {} keys",
            lost.len(),
            acknowledged.len()
        ));
        if !lost.is_empty() {
            return lost;
        }
    }
    BTreeSet::new()
}

#[test]
#[ignore = "needs QEMU"]
fn power_failures_lose_no_write_on_ext4() {
    assert_eq!(lost_keys("ext4", ""), BTreeSet::new());
}

#[test]
#[ignore = "needs QEMU"]
fn power_failures_lose_no_write_on_xfs() {
    assert_eq!(lost_keys("xfs", ""), BTreeSet::new());
}

#[test]
#[ignore = "needs QEMU"]
fn power_failures_lose_no_write_on_btrfs() {
    assert_eq!(lost_keys("btrfs", ""), BTreeSet::new());
}

/// Shows that the tests above can fail.
#[test]
#[ignore = "needs QEMU"]
fn power_failures_lose_writes_without_fsync() {
    // btrfs returns to its last commit. Other file systems may leave files that prevent a start.
    assert!(!lost_keys("btrfs", "export ETCD_UNSAFE_NO_FSYNC=true").is_empty());
}

#[test]
#[ignore = "needs QEMU"]
fn a_member_keeps_to_the_cgroup_v2_limits_of_its_slice() {
    const LIMIT: usize = 128 << 20;
    const ROOM: usize = LIMIT / 2;
    const KEY_BYTES: usize = 100_000;

    for file in ["memory.max", "memory.high"] {
        // A file on tmpfs takes half of the limit.
        let setup = format!(
            "echo {LIMIT} >/sys/fs/cgroup/user.slice/{file}; fallocate -l {ROOM} /dev/shm/ballast"
        );
        let (_guest, member) = Guest::serve(&[], &setup);

        // Unlike values, keys stay in memory.
        let key = |number: usize| format!("{number}{}", "k".repeat(KEY_BYTES));
        let (accepted, refusal) = (0..ROOM / KEY_BYTES)
            .find_map(|number| Some((number, admin::put(member, &key(number), vec![1]).err()?)))
            .expect("a refusal below the limit");
        note(&format!("{SUITE}: {file}: {accepted} keys, then {refusal}"));

        assert!(refusal.message().contains("too many requests"));
        assert!(accepted * KEY_BYTES > ROOM / 8, "refused too early");
        assert_eq!(admin::revision(member), Ok(accepted as i64 + 1));
    }
}

/// Runs the tests of this program that insist on a real cgroup.
#[test]
#[ignore = "needs QEMU"]
fn files_on_tmpfs_count_against_a_cgroup_v2_limit() {
    let program = std::env::current_exe().expect("the test program");
    let mut guest = Guest::boot(&[
        program.to_str().expect("UTF-8"),
        "data_on_tmpfs_counts_against_the_limit_of_the_cgroup",
        "backups_on_tmpfs_fail_before_they_exhaust_the_cgroup",
    ]);

    assert_eq!(
        wait::for_answer(TIMEOUT, "the tests", || guest.0.status()),
        0
    );
    assert!(guest.0.log().contains(" 2 passed;"));
}
