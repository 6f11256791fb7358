//! Linux 3.10 and old seccomp profiles, imitated by the program `old-kernel`.

use std::path::Path;
use std::process::Command;

use conformance::cluster::Member;
use conformance::need;
use conformance::process::{ok, run};
use conformance::programs::{self, Program};
use conformance::server::Server;

use super::{SUITE, assert_has, smoke_tests};

/// The program under test in a mode of `old-kernel`, as a script in `folder`.
fn restricted(mode: &str, folder: &Path) -> Program {
    let (tool, ours) = (
        env!("CARGO_BIN_EXE_old-kernel"),
        need!(SUITE, programs::quorate()),
    );
    let (text, path) = (folder.join("script"), folder.join("quorate"));
    let script = format!("#!/bin/sh\nexec {tool:?} {mode} {:?} \"$@\"\n", ours.path);
    std::fs::write(&text, script).expect("a script");
    programs::install(&text, &path);
    Program { path, ..ours }
}

#[test]
fn tls_logins_and_child_processes_need_no_newer_system_call() {
    for mode in ["ENOSYS", "EPERM"] {
        let folder = tempfile::tempdir().expect("a folder");
        let mut member = Member::at(1);
        member.program = restricted(mode, folder.path());
        member.start("init --set bcrypt-cost=4");
        member.ctl("user add ann:secret");
        member.ctl("user grant-role ann root");
        assert_eq!(
            member.ctl("--dial-timeout 30s --user ann:secret put a b"),
            "OK\n"
        );
        assert_eq!(member.ctl("lock job echo ran"), "ran\n");
        member.ctl("snapshot save saved.db");
        member.ok("check-config m/etcd.conf");
    }
}

#[test]
fn a_host_without_a_fallback_is_refused_before_the_migration() {
    let mut etcd = Server::start(&need!(SUITE, programs::etcd("etcd-3.4")));
    etcd.kill();
    let folder = tempfile::tempdir().expect("a folder");
    for (mode, setup, requirement) in [
        ("locked", "true", "Docker 20.10.10"),
        ("ENOSYS", "mount --bind /dev/null /dev/random", "Linux 3.17"),
    ] {
        let mut command = Command::new("unshare");
        command.args([
            "--mount",
            "--net",
            "sh",
            "-c",
            &format!("{setup} && exec \"$0\" \"$@\""),
        ]);
        command.arg(restricted(mode, folder.path()).path);
        let answer = run(command.arg("--data-dir").arg(etcd.data_dir()));
        assert_eq!(answer.code, 1, "{answer:?}");
        assert_has(&answer.err, requirement);
    }
    etcd.start_again().expect("etcd still reads its data");
}

#[test]
fn the_manual_lists_each_newer_system_call() {
    let page = std::fs::read_to_string(programs::repository().join("docs/deploy/platforms.md"))
        .expect("a page");
    for call in ::machine::kernel::NEWER_CALLS {
        assert_has(
            &page,
            &format!("| `{}` | {} | {} |", call.name, call.since, call.fallback),
        );
    }
}

#[test]
#[ignore = "repeats the smoke tests, for the static binary"]
fn every_feature_works_without_the_newer_system_calls() {
    for mode in ["ENOSYS", "EPERM"] {
        let folder = tempfile::tempdir().expect("a folder");
        ok(Command::new(smoke_tests()).env("QUORATE_BIN", restricted(mode, folder.path()).path));
    }
}
