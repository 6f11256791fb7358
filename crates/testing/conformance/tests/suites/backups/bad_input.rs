//! Damage, mistakes, and stores that fail.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, chown};

use conformance::need;
use conformance::snapshots::fill;
use rustix::process::Signal;

use super::*;

/// A stopped member's repository with the keys a to d, each in a piece of its own.
fn four_pieces() -> Repository {
    let repo = Repository::folder();
    let mut server = repo.launch().start();
    until_stored(server.socket());
    for key in ["a", "b", "c", "d"] {
        put(&repo, &server, key, "1");
    }
    server.stop(Signal::TERM).expect("it stops");
    repo
}

fn copy_to(repo: &Repository, copy: &str) {
    let copied = Command::new("cp")
        .args(["-r", &repo.path("backups"), copy])
        .output();
    ok(copied.expect("cp starts").into());
}

#[test]
fn a_copy_that_is_empty_or_behind_is_named() {
    let repo = four_pieces();
    let (old, empty) = (repo.path("old"), repo.path("empty"));
    copy_to(&repo, &old);
    fs::create_dir(&empty).expect("a folder");
    let dry_run = |copy| repo.run(&["restore", "--dry-run", "--from", copy]);
    assert_eq!(dry_run(&old).err, "");
    let server = repo.boot(repo.launch(), &[]);
    put(&repo, &server, "e", "1");
    for (copy, remark) in [
        (&old, "old is behind another copy"),
        (&empty, "empty has no backups"),
    ] {
        let answer = dry_run(copy);
        assert!(
            answer.code == 0 && answer.err.contains(remark),
            "{answer:?}"
        );
    }
    // The old copy is right, but can't mend the newest base.
    drop(server);
    let part = repo.files("part").pop().expect("a part");
    fs::write(part, "cut").expect("the damage");
    repo.refuses(&["verify", "--from", &old], "even with all copies combined");
}

#[test]
fn a_restored_cluster_that_has_lost_its_base_is_not_passed_over() {
    let repo = four_pieces();
    let mut server = repo.boot(repo.launch().flags(["--backup-verify=false"]), &[]);
    until_stored(server.socket());
    put(&repo, &server, "e", "1");
    server.stop(Signal::TERM).expect("it stops");
    fs::remove_file(repo.files("base").pop().expect("a base")).expect("the damage");
    repo.refuses(
        &["verify"],
        "the newest timeline has no complete full backup",
    );
    repo.refuses(
        &["restore", "--dry-run"],
        "--timeline 1 restores the earlier history",
    );
    assert_eq!(repo.restored_keys(&["--timeline", "1"]), "a 1 b 1 c 1 d 1");
}

#[test]
fn damage_is_named_with_the_last_good_point_and_a_copy_makes_up_for_it() {
    let repo = four_pieces();
    let (copy, dir) = (repo.path("copy"), repo.path("data"));
    copy_to(&repo, &copy);
    assert!(
        repo.ok(&["verify", "--from", &copy])
            .ends_with("in each copy.\n")
    );
    let revision_of = |file: &PathBuf| Some(file.file_name()?.to_str()?.split('-').nth(3)? == "4");
    let piece = repo
        .files("log")
        .into_iter()
        .find(|file| revision_of(file) == Some(true));
    let piece = piece.expect("the piece with c");
    let bytes = fs::read(&piece).expect("a file");
    let flipped: Vec<u8> = bytes.iter().map(|byte| byte ^ 1).collect();
    for (content, cause) in [
        (Some(&bytes[..9]), "9 bytes instead of"),
        (Some(&flipped), "checksum"),
        (None, "a gap"),
    ] {
        content
            .map_or_else(|| fs::remove_file(&piece), |bytes| fs::write(&piece, bytes))
            .expect("the damage");
        let files = repo.files("");
        repo.refuses(&["verify"], cause);
        let said = repo.refuses(&["restore", "--data-dir", &dir], cause);
        assert!(said.contains("(revision 3, "), "{said}");
        assert!(!fs::exists(&dir).expect("an answer") && repo.files("") == files);
        let index = said
            .rsplit("--index ")
            .next()
            .and_then(|rest| rest.split(' ').next());
        assert_eq!(
            repo.restored_keys(&["--index", index.expect("an offer")]),
            "a 1 b 1"
        );
        let gone = repo.path("gone");
        let verdict = format!(
            "Error: {gone} and {} failed verification. {copy} is intact",
            repo.url
        );
        let said = repo.refuses(&["verify", "--from", &copy, "--from", &gone], &verdict);
        assert_eq!(said.matches("FAILED").count(), 2, "{said}");
    }
    repo.refuses(&["list"], "CORRUPT");
    repo.refuses(
        &["list", "--from", &copy],
        "backups is corrupt: the log has a gap",
    );
    assert_eq!(repo.restored_keys(&["--from", &copy]), "a 1 b 1 c 1 d 1");
    repo.refuses(
        &["verify", "--from", &repo.url],
        "even with all copies combined",
    );
    let in_copy = |file: &PathBuf| text(file).replace(&repo.path("backups"), &copy);
    fs::remove_file(in_copy(&repo.files("part")[0])).expect("other damage");
    repo.refuses(
        &["verify", "--from", &copy],
        "Together the copies are complete",
    );
}

#[test]
fn a_point_that_is_not_there_and_a_directory_in_use_are_refused() {
    let mut repo = four_pieces();
    for (flag, value, cause) in [
        ("--at", "3 days ago", "the oldest is"),
        ("--at", "2999-01-01", "in the future"),
        ("--at", "2026-10-25 02:30", "occurs twice"),
        ("--at", "2026-03-29 02:30", "does not exist"),
        ("--at", "lunch", "invalid time"),
        ("--revision", "6", "the newest is"),
        ("--timeline", "2", "no timeline 2"),
        ("--snapshot", "-", "standard output"),
        ("--data-dir", "~/data", "$HOME"),
    ] {
        repo.refuses(&["restore", "--dry-run", flag, value], cause);
    }
    fs::create_dir_all(repo.path("disk/lost+found")).expect("a new disk");
    repo.ok(&["restore", "--data-dir", &repo.path("disk")]);
    let (stranger, files) = (repo.launch().start(), repo.files(""));
    until_logged(&stranger, "this repository has the backups of cluster");
    ok(repo.ctl(&stranger).run(&["put", "own", "1"]));
    repo.refuses(
        &["restore", "--data-dir", text(stranger.data_dir())],
        "stop the member",
    );
    assert_eq!(
        (keys(&repo.ctl(&stranger)), repo.files("")),
        ("own 1".to_owned(), files)
    );
    let other = Repository::folder();
    until_stored(other.launch().start().socket());
    repo.refuses(&["list", "--from", &other.url], "two clusters");
    repo.url = text(repo.dir.path()).to_owned();
    repo.refuses(&["list"], "one under \"backups\"");
}

#[test]
fn mistakes_in_the_options_stop_the_start_and_show_no_secret() {
    let repo = Repository::folder();
    for (name, value, cause) in [
        (
            "ETCD_BACKUP_URL",
            "s3://id:TOP-SECRET@bucket",
            "AWS_ACCESS_KEY_ID",
        ),
        (
            "ETCD_BACKUP_RECIPIENTS",
            "AGE-SECRET-KEY-1TOP-SECRET",
            "age-keygen -y",
        ),
    ] {
        let ended = repo.launch().environment(name, value).run_to_end();
        assert!(
            ended.output.contains(cause) && !ended.output.contains("TOP-SECRET"),
            "{}",
            ended.output
        );
    }
}

#[test]
fn a_store_that_comes_back_gets_what_it_has_missed() {
    let mut repo = Repository::folder();
    let (mount, away) = (repo.path("mount"), repo.path("away"));
    repo.url = format!("{mount}/backups");
    let server = repo.launch().start();
    until_logged(&server, "create or mount its parent directory");
    fs::create_dir(&mount).expect("a folder");
    put(&repo, &server, "a", "1");
    until_logged(&server, "latest backup passed");
    fs::rename(&mount, &away).expect("it goes");
    fs::create_dir(&mount).expect("what is left of a mount");
    let failures = || metric(server.socket(), "quorate_backup_failures_total");
    let before = failures();
    ok(repo.ctl(&server).run(&["put", "b", "2"]));
    wait::until(LIMIT, "a failure", || failures() > before);
    assert!(age(server.socket()) > 0.0);
    // The backups lack b, which is older than this time.
    let undo = [
        "undo",
        "--endpoints",
        &server.address(),
        "--all-keys",
        "--at",
        "now",
        "--yes",
    ];
    repo.refuses(
        &[&undo[..], &["--from", &format!("{away}/backups")]].concat(),
        "the backups are behind",
    );
    fs::rename(&away, &mount).expect("it comes back");
    until_stored(server.socket());
    assert_eq!(repo.restored_keys(&[]), "a 1 b 2");
}

#[test]
fn a_member_notices_at_its_next_upload_that_its_folder_was_emptied() {
    let repo = Repository::folder();
    let server = repo.launch().start();
    put(&repo, &server, "a", "1");
    let line = repo.files("base").pop().expect("a base").with_file_name("");
    fs::rename(line, repo.path("away")).expect("it goes");
    ok(repo.ctl(&server).run(&["put", "b", "2"]));
    until_logged(&server, "found corruption in the backups");
    until_stored(server.socket());
    assert_eq!(repo.restored_keys(&[]), "a 1 b 2");
}

#[test]
fn a_member_finds_damage_and_stores_a_new_base() {
    let repo = Repository::folder();
    let server = repo.launch().flags(["--backup-interval", "2s"]).start();
    // Only a full backup at the same index replaces a damaged one, and the first one may precede
    // the entries of the startup.
    until_logged(&server, "set initial cluster version");
    wait::until(LIMIT, "a full backup of the last entry", || {
        let applied = metric(server.socket(), "etcd_server_proposals_applied_total");
        let uploaded = format!(r#""uploaded a full backup","index":{applied},"#);
        let log = server.log();
        let rest = log.split_once(&uploaded).unwrap_or_default().1;
        rest.contains("latest backup passed")
    });
    let part = repo.files("part").pop().expect("a part");
    fs::write(&part, vec![0; fs::read(&part).expect("a file").len()]).expect("the damage");
    until_logged(&server, "checksum mismatch");
    wait::until(LIMIT, "sound backups", || repo.run(&["verify"]).code == 0);
    assert_eq!(metric(server.socket(), "quorate_backup_damages_total"), 1);
    put(&repo, &server, "a", "1");
    assert_eq!(repo.restored_keys(&[]), "a 1");
}

#[test]
fn a_restore_that_is_killed_or_meets_a_full_disk_leaves_no_member() {
    let repo = Repository::folder();
    let server = repo.launch().start();
    until_stored(server.socket());
    fill(&repo.ctl(&server));
    until_stored(server.socket());
    let (before, dir) = (keys(&repo.ctl(&server)), PathBuf::from(repo.path("data")));
    drop(server);
    let restore = ["restore", "--data-dir", text(&dir)];
    wait::until(LIMIT, "a kill before the end", || {
        let _ = fs::remove_dir_all(&dir);
        let mut child = repo
            .command(&restore)
            .stdout(std::process::Stdio::null())
            .spawn()
            .expect("it starts");
        while !dir.join("member.tmp/restore").exists()
            && child.try_wait().expect("a status").is_none()
        {}
        let _ = child.kill();
        child.wait().expect("its end");
        dir.join("member.tmp/restore").exists()
    });
    let ended = Launch::new(&repo.quorate).data_dir(&dir).run_to_end();
    assert!(
        ended.output.contains("a restore into it has not finished"),
        "{}",
        ended.output
    );
    let restored = repo.boot(Launch::new(&repo.quorate).data_dir(&dir), &[]);
    assert!(keys(&repo.ctl(&restored)) == before);

    // The mount ends with its namespace.
    let script = r#"mount -t tmpfs -o size=512k tmpfs "$1" || exit 77
        "$0" backup restore --from "$2" --data-dir "$1/data"; "$0" backup restore --from "$2" --snapshot "$1/file"; ls -A "$1" | sed 's/^/left: /'"#;
    let small = tempfile::tempdir().expect("a scratch folder");
    let args = [
        "--mount",
        "sh",
        "-c",
        script,
        text(&repo.quorate.path),
        text(small.path()),
        &repo.url,
    ];
    let done = need!("a full disk", Command::new("unshare").args(args).output());
    let answer = CommandOutput::from(done);
    need!(
        "a full disk",
        (answer.code == 0).then_some(()).ok_or(&answer.err)
    );
    assert!(
        answer.err.matches("the disk is full").count() == 2 && !answer.out.contains("left:"),
        "{answer:?}"
    );
}

#[test]
fn members_with_different_uids_share_a_directory_through_its_group() {
    let repo = Repository::folder();
    let [root, data, program] = ["backups", "data", "quorate"].map(|name| repo.path(name));
    for (dir, mode) in [(&repo.path(""), 0o755), (&root, 0o770), (&data, 0o700)] {
        fs::create_dir_all(dir).expect("a directory");
        fs::set_permissions(dir, fs::Permissions::from_mode(mode)).expect("a mode");
    }
    let setpriv = Program {
        name: "quorate".into(),
        path: "/usr/bin/setpriv".into(),
    };
    need!(
        "root and setpriv",
        fs::metadata(&setpriv.path).and_then(|_| chown(&root, None, Some(60_000)))
    );
    programs::install(&repo.quorate.path, program.as_ref());
    for uid in ["60001", "60002"] {
        ok(Command::new("chown")
            .args(["-R", uid, &data])
            .output()
            .expect("chown starts")
            .into());
        let user = ["--reuid", uid, "--regid", uid, "--groups=60000", &program];
        let launch = Launch::new(&setpriv)
            .before(user.map(String::from))
            .data_dir(data.as_ref());
        let mut server = launch.environment("ETCD_BACKUP_URL", &repo.url).start();
        put(&repo, &server, uid, "1");
        server.stop(Signal::TERM).expect("it stops");
        let mut verify = Command::new(&setpriv.path);
        verify
            .env_clear()
            .env("TMPDIR", &data)
            .args(user)
            .args(["backup", "verify", "--from", &root]);
        ok(verify.output().expect("the tool starts").into());
    }
    assert_eq!(repo.restored_keys(&[]), "60001 1 60002 1");
}
