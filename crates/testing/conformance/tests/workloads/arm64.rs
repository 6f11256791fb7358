//! The arm64 binary under QEMU, mixed with the native one, and driven by etcd's own `etcdctl`.
//!
//! `QUORATE_ARM64_BIN` names the static binary; `scripts/long-tests.sh release` builds it.

use std::fs::{self, Permissions};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use conformance::cluster::{Plan, TIMEOUT, admin};
use conformance::ctl::Ctl;
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, metric};
use conformance::values::{noise, pod};
use conformance::{need, suite, wait};

const SUITE: &str = "arm64";

/// Writes a launcher into `dir` that runs the binary with these QEMU options.
fn emulated(dir: &Path, options: &str) -> Result<Program, String> {
    let binary = std::env::var("QUORATE_ARM64_BIN").map_err(|_| "QUORATE_ARM64_BIN is not set")?;
    let (draft, path) = (dir.join("draft"), dir.join("quorate"));
    let script = format!("#!/bin/sh\nexec qemu-aarch64-static {options} {binary:?} \"$@\"\n");
    fs::write(&draft, script).expect("a script");
    fs::set_permissions(&draft, Permissions::from_mode(0o755)).expect("executable");
    programs::install(&draft, &path);
    let name = "quorate on arm64".into();
    Ok(Program { name, path })
}

fn etcdctl() -> Result<Program, String> {
    programs::peer("etcd-3.5.1", "etcdctl")
}

#[test]
#[ignore = "needs a cross build"]
fn a_data_directory_moves_between_architectures() {
    const VALUES: u64 = 260;
    const BYTES: usize = 100_000;
    let dir = tempfile::tempdir().expect("a directory");
    // ARMv8.0, as in Graviton 1: newer instructions must be detected at run time.
    let arm = need!(SUITE, emulated(dir.path(), "-cpu cortex-a72"));
    let (native, etcdctl) = (need!(SUITE, programs::quorate()), need!(SUITE, etcdctl()));
    for (writer, reader) in [(&native, &arm), (&arm, &native)] {
        let mut server = Server::start(writer);
        let (socket, ctl) = (server.socket(), Ctl::new(&etcdctl, server.address()));
        for number in 0..VALUES {
            admin::put(socket, &format!("{number:04}"), pod(number, BYTES)).expect("a put");
        }
        wait::until(3 * TIMEOUT, "a sealed and compressed segment", || {
            metric(socket, "quorate_store_disk_bytes") < VALUES * BYTES as u64 * 4 / 10
        });
        for next in [reader, writer] {
            assert_eq!(ctl.run(&["put", "next", &next.name]).out, "OK\n");
            let hash = || admin::persist(TIMEOUT, || admin::hash_kv(socket, 0)).expect("a hash");
            let before = hash();
            // The other architecture must replay the WAL.
            server.kill();
            server.switch_to(next);
            server.start_again().expect("it starts");
            assert_eq!(hash(), before);
            let value = |key| ctl.run(&["get", key, "--print-value-only"]).out;
            assert_eq!(value("next").trim_end(), next.name);
            assert!(value("0007").as_bytes().starts_with(&pod(7, BYTES)));
        }
    }
}

/// Only a checkpoint truncates the log. Until then, a new member needs no snapshot.
fn wait_for_checkpoint(member: SocketAddr) {
    let checkpoints = || metric(member, "etcd_disk_backend_commit_duration_seconds_count");
    let before = checkpoints();
    wait::until(TIMEOUT, "a checkpoint", || {
        admin::put(member, "changed", "v".into()).expect("a put");
        checkpoints() > before
    });
}

#[test]
#[ignore = "needs a cross build"]
fn each_architecture_leads_a_mixed_cluster_and_sends_the_other_a_snapshot() {
    let dir = tempfile::tempdir().expect("a directory");
    let arm = need!(SUITE, emulated(dir.path(), "-cpu neoverse-n1"));
    let (native, etcdctl) = (need!(SUITE, programs::quorate()), need!(SUITE, etcdctl()));
    let plan = Plan::new(&[native, arm])
        .flags(["--snapshot-catchup-entries=10", "--election-timeout=5000"]);
    let mut cluster = plan.start().expect("a cluster");
    for (leader, follower) in [(0, 1), (1, 0)] {
        cluster.lead(leader).expect("a leadership transfer");
        let key = format!("forwarded-by-{follower}");
        cluster.insist(&etcdctl, follower, &["put", &key, "v"]);
        let read = cluster.insist(&etcdctl, leader, &["get", &key]);
        assert_eq!(read.out, format!("{key}\nv\n"));

        for number in 0..200 {
            let key = format!("{leader}/{number}");
            admin::put(cluster.address(leader), &key, noise(number, 5_000)).expect("a put");
        }
        wait_for_checkpoint(cluster.address(leader));

        let program = cluster.program(follower).clone();
        let new = cluster.add(&program, true, leader).expect("a learner");
        cluster.promote(new, leader).expect("a voter");
        let sender = cluster.id(leader).expect("an id");
        let received = format!("etcd_network_snapshot_receive_success{{From=\"{sender:x}\"}}");
        assert!(metric(cluster.address(new), &received) > 0);
        let all = cluster.running();
        cluster.compare_hashes(&all).expect("equal hashes");
        cluster.compare_keys(new, leader).expect("equal keys");
    }
}

/// The address and length of each `madvise(MADV_DONTNEED)` in QEMU's trace of system calls.
fn released_ranges(trace: &Path) -> Vec<(u64, u64)> {
    let trace = fs::read(trace).expect("a trace");
    // Skips the calls whose output another thread interrupted.
    let parse = |call: &str| {
        let (address, length) = call.split_once(",MADV_DONTNEED)")?.0.split_once(',')?;
        Some((u64::from_str_radix(address, 16).ok()?, length.parse().ok()?))
    };
    let text = String::from_utf8_lossy(&trace);
    text.split("madvise(0x").filter_map(parse).collect()
}

/// QEMU reports the page size to the program, but the host's kernel accepts any multiple of 4 KiB.
/// A kernel with larger pages would reject such an address, or round the length up and erase live
/// data. So this test checks the arguments.
#[test]
#[ignore = "needs a cross build"]
fn the_allocator_releases_whole_pages_of_16_and_64_kib() {
    for page in [16_u64 << 10, 64 << 10] {
        let dir = tempfile::tempdir().expect("a directory");
        let trace = dir.path().join("trace");
        let options = format!("-cpu neoverse-n1 -p {page} -strace -D {trace:?}");
        let server = Launch::new(&need!(SUITE, emulated(dir.path(), &options)))
            // procfs counts the host's pages, so the member overestimates its memory.
            .flags(["--memory-limit=68719476736"])
            .environment("MIMALLOC_SHOW_ERRORS", "1")
            .start();
        let socket = server.socket();
        for round in 0..5 {
            let value = |bits: u64| noise(round + bits, (1 << bits) + round as usize);
            for bits in 0..=20 {
                admin::put(socket, &format!("{bits:02}"), value(bits)).expect("a put");
            }
            admin::compact_all(socket).expect("a compaction");
            let stored = admin::keys_at(socket, 0).expect("all keys");
            assert!(
                stored
                    .into_iter()
                    .map(|kv| kv.value)
                    .eq((0..=20).map(value))
            );
        }
        let ranges = wait::for_answer(TIMEOUT, "released memory", || {
            Some(released_ranges(&trace)).filter(|ranges| ranges.len() >= 20)
        });
        for (address, length) in &ranges {
            assert_eq!(
                (address % page, length % page),
                (0, 0),
                "{address:#x}+{length}"
            );
        }
        assert!(!server.log().contains("mimalloc:"), "{}", server.log());
        suite::note(&format!(
            "{SUITE}: {} releases aligned to {page} bytes",
            ranges.len()
        ));
    }
}
