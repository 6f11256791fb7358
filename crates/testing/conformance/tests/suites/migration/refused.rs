//! Corrupt or unusable directories are either migrated completely or rejected without changes.

use super::*;
use conformance::cluster::disk::Disk;
use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hasher as _};
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

/// WAL files are mostly zeros, so only this prefix is read.
const HEAD_BYTES: u64 = 1 << 20;

/// Lists the directories recursively, with the length and hash of each file.
pub(super) fn files(folders: &[&Path]) -> BTreeMap<PathBuf, (u64, u64)> {
    let mut found = BTreeMap::new();
    for entry in folders
        .iter()
        .flat_map(|folder| fs::read_dir(folder).expect("a folder"))
    {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(files(&[&path]));
            found.insert(path, (0, 0));
        } else {
            let mut hasher = DefaultHasher::new();
            hasher.write(&head(&path));
            found.insert(
                path.clone(),
                (fs::metadata(path).expect("a file").len(), hasher.finish()),
            );
        }
    }
    found
}

fn head(path: &Path) -> Vec<u8> {
    let (file, mut bytes) = (fs::File::open(path).expect("a file"), Vec::new());
    file.take(HEAD_BYTES)
        .read_to_end(&mut bytes)
        .expect("bytes");
    bytes
}

fn overwrite(path: &Path, at: usize, bytes: &[u8]) {
    let file = fs::File::options().write(true).open(path).expect("a file");
    file.write_all_at(bytes, at as u64).expect("written");
}

fn places_of(path: &Path, text: &str) -> Vec<usize> {
    let bytes = head(path);
    let places = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(text.as_bytes()));
    let places: Vec<_> = places.collect();
    assert!(!places.is_empty(), "{text} is not in {path:?}");
    places
}

/// A start and `migrate check` must both refuse the directory with `text`, and change nothing.
fn is_refused(programs: &Programs, dir: &Path, text: &str) {
    let before = files(&[dir]);
    let ended = Launch::new(&programs.ours).data_dir(dir).run_to_end();
    assert!(
        ended.shell_status() == 1 && ended.output.contains(text),
        "{text}: {ended:?}"
    );
    let checked = programs.migrate("check", dir, &[]);
    assert!(
        checked.code == 1 && checked.err.contains(text),
        "{text}: {checked:?}"
    );
    assert!(files(&[dir]) == before, "{text}: the directory has changed");
}

#[test]
fn damage_is_named_and_a_torn_record_is_left_out() {
    let programs = need!("takeover of damage", Programs::of("etcd-3.5.1"));
    let mut server = programs.launch().flags(["--snapshot-count=10"]).start();
    let (address, dir) = (server.socket(), server.data_dir().to_owned());
    for number in 0..25 {
        programs.ctl(address, &format!("put key{number:02} {}", "v".repeat(900)));
    }
    let running = Launch::new(&programs.ours).data_dir(&dir).run_to_end();
    assert!(
        running.output.contains("used by a running etcd"),
        "{running:?}"
    );
    server
        .stop(rustix::process::Signal::TERM)
        .expect("it stops");
    let log = dir.join("member/wal/0000000000000000-0000000000000000.wal");
    let backend = dir.join("member/snap/db");
    let with = |path: &Path, places: &[usize], bytes: &[u8], text: &str| {
        let sound = head(path);
        places.iter().for_each(|at| overwrite(path, *at, bytes));
        is_refused(&programs, &dir, text);
        overwrite(path, 0, &sound);
    };
    with(
        &log,
        &places_of(&log, "key07"),
        b"K",
        "record checksum mismatch",
    );
    with(
        &log,
        &places_of(&log, "key24"),
        &[0; 1024],
        "but the log ends at",
    );
    let pages: Vec<_> = places_of(&backend, "key07")
        .iter()
        .map(|at| at / 4096 * 4096)
        .collect();
    with(&backend, &pages, &[0xff; 16], "etcdutl snapshot restore");
    with(
        &backend,
        &places_of(&backend, "3.5.0"),
        b"3.9.0",
        "it was written by etcd 3.9",
    );
    let without = |path: &Path, text: &str| {
        let aside = dir.with_extension("aside");
        fs::rename(path, &aside).expect("moved");
        is_refused(&programs, &dir, text);
        fs::rename(&aside, path).expect("moved");
    };
    without(&log, "if etcd was started with --wal-dir");
    without(&backend, ".snap.db is missing");

    // The length of a record, and a first sector of it.
    let end = head(&log)
        .iter()
        .rposition(|byte| *byte != 0)
        .expect("records");
    let torn = [
        &4096_u64.to_le_bytes()[..],
        &[8, 2, 16, 1, 26, 0xf9, 31],
        &[7; 300],
    ]
    .concat();
    overwrite(&log, (end + 1).next_multiple_of(8), &torn);
    done(
        &programs.migrate("check", &dir, &[]),
        "never acknowledged and is discarded",
    );
    server.switch_to(&programs.ours);
    server.start_again().unwrap_or_else(|why| panic!("{why}"));
    assert_eq!(
        programs
            .ctl(address, "get --prefix key --keys-only")
            .split_whitespace()
            .count(),
        25
    );
}

#[test]
fn a_removed_member_is_refused() {
    let programs = need!("takeover of a removed member", Programs::of("etcd-3.4"));
    let plan = Plan::new(&vec![programs.theirs.clone(); 2]);
    let mut cluster = plan
        .flags(["--strict-reconfig-check=false"])
        .start()
        .expect("a cluster");
    // A leader learns of its own removal in any case.
    let leader = cluster.leader().expect("a leader");
    let id = cluster.id(leader).expect("an id");
    // The leader may exit before it responds.
    let _ = admin::member_remove(cluster.address(leader), id);
    cluster.wait_end(leader).expect("it ends");
    is_refused(&programs, &cluster.data_dir(leader), "permanently removed");
}

#[test]
fn a_nearly_full_disk_is_found_out_first() {
    let suite = "takeover on a full disk";
    let programs = need!(suite, Programs::of("etcd-3.4"));
    need!(suite, Disk::Memory(1).probe());
    let plan = Plan::new(std::slice::from_ref(&programs.theirs)).disk(Disk::Memory(200));
    let mut cluster = plan.flags(QUICK).start().expect("a cluster");
    programs.ctl(cluster.address(0), "put a b");
    cluster.kill(0);
    cluster.fill_disk(0).expect("full");
    is_refused(&programs, &cluster.data_dir(0), "the new files need about");
    cluster.free_disk(0).expect("room");
    cluster.switch_to(0, &programs.ours);
    cluster.start_again(0).unwrap_or_else(|why| panic!("{why}"));
    assert_eq!(programs.ctl(cluster.address(0), "get a"), "a\nb\n");
}

#[test]
fn what_a_failed_first_start_of_etcd_has_left_is_no_obstacle() {
    let programs = need!("takeover of nothing", Programs::of("etcd-3.5.1"));
    let mut server = programs
        .launch()
        .flags(["--initial-cluster-state=existing"])
        .spawn();
    assert!(!server.wait_end().expect("it ends").success());
    assert!(server.data_dir().join("member/snap/db").exists());
    done(
        &programs.migrate("check", server.data_dir(), &[]),
        "etcd has stored nothing",
    );
    Launch::new(&programs.ours)
        .data_dir(server.data_dir())
        .start();
    let above = programs.migrate("check", server.data_dir().parent().expect("a folder"), &[]);
    assert!(
        above.code == 1 && above.err.contains("did you mean --data-dir"),
        "{above:?}"
    );
}

#[test]
fn the_way_back_and_a_backup_need_the_log_of_this_member() {
    let ours = need!("the way back with a wrong log", programs::quorate());
    let programs = Programs {
        ours: ours.clone(),
        theirs: ours,
        release: "3.5",
    };
    let scratch = tempfile::tempdir().expect("a folder");
    let flag = |name: &str| format!("--wal-dir={}", scratch.path().join(name).display());
    let servers = ["a", "b"].map(|name| {
        let mut server = programs.launch().flags([flag(name)]).start();
        programs.ctl(server.socket(), "put key value");
        server.stop_with_checkpoint();
        server
    });
    let dir = servers[0].data_dir();
    let refuses = |command, more: &[&str], text: &str| {
        let before = files(&[dir, scratch.path()]);
        let answer = programs.migrate(command, dir, more);
        assert!(answer.code == 1 && answer.err.contains(text), "{answer:?}");
        assert!(files(&[dir, scratch.path()]) == before, "{more:?}");
    };
    let other = "belongs to a member whose ID ends in";
    refuses("back", &["--to=3.5", &flag("b")], other);
    refuses("back", &["--to=3.5", &flag("mistyped")], &flag("a"));
    refuses("back", &["--to=3.5"], &flag("a"));
    let elsewhere = tempfile::tempdir().expect("a folder");
    let to = elsewhere.path().join("backup");
    let backup = |log| {
        let mut command = std::process::Command::new(&programs.ours.path);
        command.env("ETCDCTL_API", "2").args(["etcdctl", "backup"]);
        command.arg("--data-dir").arg(dir).arg(flag(log));
        let output = command.arg("--backup-dir").arg(&to).output();
        conformance::ctl::CommandOutput::from(output.expect("it starts"))
    };
    for (log, text) in [("b", other), ("mistyped", &flag("a"))] {
        let answer = backup(log);
        assert!(answer.code != 0 && answer.err.contains(text), "{answer:?}");
        assert!(!to.exists(), "{log}");
    }
    done(&backup("a"), "");
    let went = programs.migrate("back", dir, &["--to=3.5", &flag("a")]);
    done(&went, "etcd 3.5");
    refuses("clean", &[], &flag("a"));
}

#[test]
fn a_backup_without_v3_keys_also_needs_the_log_of_this_member() {
    let ours = need!("a backup with a wrong log", programs::quorate());
    let scratch = tempfile::tempdir().expect("a folder");
    let flag = |name: &str| format!("--wal-dir={}", scratch.path().join(name).display());
    let servers =
        [None, Some(flag("a")), Some(flag("b"))].map(|flag| Launch::new(&ours).flags(flag).start());
    let backup = |server: &Server| {
        let mut command = Command::new(&ours.path);
        command
            .env("ETCDCTL_API", "2")
            .args(["etcdctl", "backup", &flag("b")]);
        command.arg("--data-dir").arg(server.data_dir());
        command
            .arg("--backup-dir")
            .arg(scratch.path().join("backup"));
        CommandOutput::from(command.output().expect("it starts"))
    };
    for (server, advice) in servers.iter().zip(["omit --wal-dir", &flag("a")]) {
        let answer = backup(server);
        assert!(
            answer.code != 0 && answer.err.contains(advice),
            "{answer:?}"
        );
    }
    done(&backup(&servers[2]), "");
}

#[test]
fn a_symbolic_link_in_the_place_of_a_data_file_is_named() {
    let programs = need!("takeover of a link", Programs::of("etcd-3.5.1"));
    let mut server = programs.launch().start();
    server.kill();
    let target = server.data_dir().join("elsewhere");
    for name in ["snap/db", "wal/0000000000000000-0000000000000000.wal"] {
        let link = server.data_dir().join("member").join(name);
        fs::rename(&link, &target).expect("moved");
        std::os::unix::fs::symlink(&target, &link).expect("a link");
        is_refused(
            &programs,
            server.data_dir(),
            &format!("{name} is a symbolic link"),
        );
        fs::rename(&target, &link).expect("moved back");
    }
    server.switch_to(&programs.ours);
    server.start_again().expect("it serves");
}

#[test]
fn the_etcd_of_a_kubernetes_distribution_is_migrated_only_if_it_is_external() {
    let programs = need!("takeover of RKE2 and k0s", Programs::of("etcd-3.5.1"));
    let mut server = programs.launch().start();
    let (address, dir) = (server.socket(), server.data_dir().to_owned());
    let rke2 = "/registry/k3s.cattle.io/addons/kube-system/rke2-canal";
    let k0s = "/registry/leases/kube-node-lease/k0s-ctrl-one";
    programs.ctl(address, &format!("put {rke2} v"));
    server
        .stop(rustix::process::Signal::TERM)
        .expect("it stops");
    is_refused(&programs, &dir, "belong to k3s or RKE2");

    // A deleted key is no evidence.
    server.start_again().expect("etcd still starts");
    programs.ctl(address, &format!("del {rke2}"));
    programs.ctl(address, &format!("put {k0s} v"));
    server
        .stop(rustix::process::Signal::TERM)
        .expect("it stops");
    is_refused(&programs, &dir, "belong to k0s");

    fs::write(dir.join("external-etcd"), "").expect("written");
    assert_eq!(programs.migrate("check", &dir, &[]).code, 0);
    let migrated = Launch::new(&programs.ours).data_dir(&dir).start();
    assert_eq!(
        programs.ctl(migrated.socket(), &format!("get {k0s}")),
        format!("{k0s}\nv\n")
    );
}
