//! Recovery steps that were written for etcd's files.

use std::fs;
use std::process::Command;

use super::*;

const SUITE: &str = "recovery runbooks";

/// A running member with one key, and its snapshot `s.db` in a scratch directory.
fn member_and_snapshot(ours: &Program) -> (Server, tempfile::TempDir) {
    let (server, scratch) = (
        Server::start(ours),
        tempfile::tempdir().expect("a directory"),
    );
    let ctl = Ctl::ours(ours, server.address());
    assert_eq!(ctl.run(&["put", "a", "b"]).code, 0);
    save(&ctl, &scratch.path().join("s.db"));
    (server, scratch)
}

fn has_the_key(ours: &Program, server: &Server) {
    assert_eq!(
        Ctl::ours(ours, server.address()).run(&["get", "a"]).out,
        "a\nb\n"
    );
}

#[test]
fn etcds_tool_restores_into_a_directory_whose_member_was_deleted() {
    let ours = need!(SUITE, programs::quorate());
    let etcdutl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdutl"));
    let (mut server, scratch) = member_and_snapshot(&ours);
    let dir = server.data_dir().to_owned();
    // The next run removes the lock file that a crash leaves.
    server.kill();
    server.start_again().expect("it serves");
    let lock = fs::File::open(dir.join("lock")).expect("the lock file");
    assert!(lock.try_lock().is_err());
    server.stop(Signal::TERM).expect("it stops");
    for tool in [&["verify"][..], &["etcdutl", "defrag", "--data-dir"]] {
        let ran = Command::new(&ours.path)
            .args(tool)
            .arg(&dir)
            .output()
            .expect("it starts");
        assert!(
            ran.status.success() && !dir.join("lock").exists(),
            "{ran:?}"
        );
    }
    server.start_again().expect("it serves");
    server.stop(Signal::INT).expect("it stops");
    for tool in [Tool::ours(&ours), Tool::real(&etcdutl)] {
        fs::remove_dir_all(dir.join("member")).expect("removed");
        assert_eq!(fs::read_dir(&dir).expect("a directory").count(), 0);
        let restored = tool.restore(&scratch.path().join("s.db"), &server, &[]);
        assert_eq!(restored.code, 0, "{restored:?}");
    }
    server.start_again().expect("it serves");
    has_the_key(&ours, &server);
}

#[test]
fn a_packed_snapshot_is_named_with_the_command_that_unpacks_it() {
    let ours = need!(SUITE, programs::quorate());
    let (_server, scratch) = member_and_snapshot(&ours);
    let (file, target) = (scratch.path().join("packed"), Launch::new(&ours).prepare());
    for (program, flags, advice) in [
        ("gzip", "-c", "gunzip"),
        ("tar", "-cf-", "tar -xf"),
        ("zip", "-", "unzip"),
        ("xz", "-c", "unxz"),
        ("zstd", "-c", "unzstd"),
        ("bzip2", "-c", "bunzip2"),
        ("lz4", "-c", "unlz4"),
    ] {
        let path = match program {
            "gzip" | "tar" => program.into(),
            _ => {
                need!(
                    SUITE,
                    programs::peer("compressors", &format!("bin/{program}"))
                )
                .path
            }
        };
        let packed = Command::new(path)
            .args([flags, "s.db"])
            .current_dir(&scratch)
            .output()
            .expect(program);
        assert!(packed.status.success(), "{program}: {packed:?}");
        fs::write(&file, packed.stdout).expect("written");
        for flags in [&[][..], &["--skip-hash-check"]] {
            let refused = Tool::ours(&ours).restore(&file, &target, flags);
            assert!(
                refused.code == 1 && refused.err.contains(&format!("`{advice}`")),
                "{refused:?}"
            );
        }
    }
}

#[test]
fn a_restore_from_the_missing_backend_file_names_steps_that_work() {
    let ours = need!(SUITE, programs::quorate());
    let (mut server, _scratch) = member_and_snapshot(&ours);
    server.kill();
    let mut new = Launch::new(&ours).flags(["--force-new-cluster"]).prepare();
    let file = server.data_dir().join("member/snap/db");
    let refused = Tool::ours(&ours).restore(&file, &new, &["--skip-hash-check"]);
    assert_eq!(refused.code, 1);
    let words = refused
        .err
        .split('`')
        .nth(1)
        .expect("a command")
        .split(' ')
        .map(|word| match word {
            "quorate" => text(&ours.path),
            "NEW" => text(new.data_dir()),
            word => word,
        });
    assert!(
        Command::new("env")
            .args(words)
            .status()
            .expect("it starts")
            .success()
    );
    new.start_again().expect("it serves");
    has_the_key(&ours, &new);
}
