//! Random operations with kills, and a deletion of a million keys.

use conformance::server::memory_kib;
use conformance::suite::{self, Rng};

use super::*;

/// etcd rejects some of these, for a duplicate key or an ended lease.
fn random_operation(server: &Server, rng: &mut Rng, last_lease: &mut i64) {
    let recent_lease = (*last_lease - rng.below(4) as i64).max(0);
    let outcome = match rng.below(20) {
        0 | 1 => {
            *last_lease += 1;
            return grant(server, *last_lease, [1, 2, 600][rng.below(3) as usize]);
        }
        2 => admin::call(
            server.socket(),
            grpc::LEASE_REVOKE,
            &pb::LeaseRevokeRequest { id: recent_lease },
        ),
        _ => txn(
            server,
            (0..=rng.below(4)).map(|_| {
                let number = rng.below(300);
                let [key, end] = [number, number + rng.below(12)].map(|n| format!("/k/{n:03}"));
                match rng.below(8) {
                    0 => Request::RequestDeleteRange(pb::DeleteRangeRequest {
                        key: key.into(),
                        range_end: end.into(),
                        prev_kv: false,
                    }),
                    1..=3 => put_op(key, rng.next_u64().to_string(), recent_lease),
                    _ => put_op(key, "v".repeat(rng.below(3_000) as usize), 0),
                }
            }),
        ),
    };
    if let Err(why) = outcome {
        assert!(
            [grpc::code::INVALID_ARGUMENT, grpc::code::NOT_FOUND].contains(&why.code()),
            "{why}"
        );
    }
}

#[test]
#[ignore = "restores a revision from each of 60 rounds"]
fn restores_equal_etcd_after_random_operations_compactions_and_kills() {
    let (seed, rounds) = (suite::seed(), suite::number("QUORATE_ROUNDS", 60));
    suite::note(&format!("trial: QUORATE_SEED={seed}"));
    let (repo, mut rng) = (Repository::folder(), Rng(seed));
    let mut server = launch(&programs::etcd_reference().expect("etcd")).start();
    let (address, flags) = (
        server.address(),
        format!("{BACKUPS} --check-interval=1s --backup-interval=5s"),
    );
    let mut trial = Trial::start(&repo, &address, &flags);
    let (mut samples, mut last_lease) = (Vec::new(), 0);
    trial.until_stored(&server);
    for _ in 0..rounds {
        let first = revision(&server);
        for _ in 0..100 {
            random_operation(&server, &mut rng, &mut last_lease);
            std::thread::sleep(Duration::from_millis(rng.below(10)));
            if rng.below(80) == 0 {
                assert_eq!(trial.process.status(), None, "the trial has ended");
                drop(trial);
                trial = Trial::start(&repo, &address, &flags);
            }
        }
        let sampled = first + rng.below((revision(&server) - first) as u64) as i64;
        samples.push((sampled, admin::keys_at(server.socket(), sampled)));
        match rng.below(6) {
            0 => {
                server.kill();
                server.start_again().expect("it starts");
            }
            1 | 2 => {
                let stored = trial.until_stored(&server);
                etcdctl(
                    &repo,
                    &server,
                    &format!("compact {}", stored - rng.below(3) as i64),
                );
            }
            _ => {}
        }
    }
    drop(trial);
    assert_eq!(once(&repo, &address, BACKUPS, VERIFIED)["gaps"], 0);
    assert_eq!(spans(&repo), [1]);
    repo.ok(&["verify"]);
    for (revision, expected) in samples {
        let old = repo.boot(
            Launch::new(&repo.quorate),
            &[&format!("--revision={revision}"), "--bump-revision=0"],
        );
        assert!(
            admin::keys_at(old.socket(), revision) == Ok(expected.expect("the keys")),
            "revision {revision}"
        );
    }
}

#[test]
#[ignore = "a million keys"]
fn a_killed_import_resumes_and_a_million_keys_are_deleted_atomically() {
    let repo = Repository::folder();
    let server = Launch::new(&release("etcd-late"))
        .flags(["--max-txn-ops=10000"])
        .start();
    for batch in 0..200 {
        txn(
            &server,
            (0..5_000).map(|number| put_op(format!("/k/{batch:03}/{number:04}"), "v", 0)),
        )
        .expect("puts");
    }
    let flags = format!("{BACKUPS} --backup-verify=false");
    let mut killed = Trial::start(&repo, &server.address(), &flags);
    killed.until_metric("quorate_trial_disk_bytes", 4 << 20);
    drop(killed);
    let mut trial = Trial::start(&repo, &server.address(), &flags);
    let before = trial.until_stored(&server);
    let pid = trial.process.child.id();
    let peak_mib = || memory_kib(pid, "VmHWM:").expect("it runs") >> 10;
    let loaded = peak_mib();
    // The deletion takes effect even if it outlasts etcd's request timeout.
    repo.ctl(&server)
        .run(&["del", "/k/", "--prefix", "--command-timeout=20s"]);
    trial.until_metric("quorate_backup_restorable_revision", before + 1);
    suite::note(&format!(
        "trial: peak {loaded} MiB, and {} MiB with the deletion",
        peak_mib()
    ));
    assert!(peak_mib() < loaded + 200);
    drop(trial);
    let report = once(&repo, &server.address(), &flags, VERIFIED);
    assert_eq!([&report["keys"], &report["gaps"]], [0, 0]);
    for (revision, keys) in [(before, 1_000_000), (before + 1, 0)] {
        let said = repo.ok(&[
            "restore",
            &format!("--revision={revision}"),
            "--data-dir",
            &repo.path(&keys.to_string()),
        ]);
        assert!(said.lines().any(|line| line.starts_with("point:") && line.ends_with(&format!(", {keys} keys"))), "{said}");
    }
}

#[test]
#[ignore = "a backlog of 150 MB"]
fn a_large_backlog_fits_into_the_memory_limit() {
    const LIMIT_KIB: u64 = 256 << 10;
    let (repo, server) = (Repository::folder(), etcd());
    once(&repo, &server.address(), "", VERIFIED);
    for number in 0..150 {
        txn(&server, [put_op(number.to_string(), vec![7; 1_000_000], 0)]).expect("a put");
    }
    // Only the trial sees these cgroup files.
    let script = format!(
        "mount -t tmpfs none /sys/fs/cgroup && cd /sys/fs/cgroup && mkdir memory && \
         echo {} | tee memory.max >memory/memory.limit_in_bytes && exec \"$0\" \"$@\"",
        LIMIT_KIB << 10
    );
    let mut trial = Process::spawn(
        Command::new("unshare")
            .args(["--mount", "sh", "-c", &script])
            .arg(&repo.quorate.path)
            .args([
                "trial",
                "--dir",
                &repo.path("trial"),
                "--endpoints",
                &server.address(),
            ]),
    );
    trial.until("150 replayed").expect("a report");
    let peak = memory_kib(trial.child.id(), "VmHWM:").expect("it runs");
    assert!(peak < LIMIT_KIB / 2, "{peak} KiB");
}
