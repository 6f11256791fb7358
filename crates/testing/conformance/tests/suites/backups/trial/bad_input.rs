//! Failures of the trial, its disk, its repository, its credentials and a whole source.

use conformance::certs::{Authority, CertSpec};
use conformance::cluster::disk::Disk;
use conformance::values::noise;

use super::*;

fn wipe(server: &mut Server) {
    server.kill();
    std::fs::remove_dir_all(server.data_dir()).expect("a directory");
}

#[test]
fn a_gap_is_reported_and_never_restored() {
    let (repo, server) = (Repository::folder(), etcd());
    etcdctl(&repo, &server, "put a 1");
    once(&repo, &server.address(), BACKUPS, VERIFIED);
    etcdctl(&repo, &server, "put a 2");
    let time = now();
    etcdctl(&repo, &server, "put a 3; put a 4; compact 5");
    let report = once(
        &repo,
        &server.address(),
        BACKUPS,
        (0, "gap: the source has compacted"),
    );
    assert_eq!(report["lastGap"], json!([2, 5]));
    assert_eq!(spans(&repo), [2]);
    let listed = conformance::snapshots::json(&repo.run(&["list", "-w", "json"]));
    let end = listed["timelines"][0]["spans"][0]["to"]["time"]
        .as_str()
        .expect("a time");
    assert!(end < time.as_str(), "{listed}");
    assert_eq!(repo.restored_keys(&["--at", end]), "a 1");
    for [flag, value] in [["--revision", "3"], ["--at", &time]] {
        repo.refuses(
            &["restore", flag, value, "--snapshot", &repo.path("gap.db")],
            "do not contain this point",
        );
    }
    assert_eq!(repo.run(&["verify"]).code, 3);
    assert_eq!(repo.restored_keys(&["--revision=2"]), "a 1");
    assert_eq!(repo.restored_keys(&[]), "a 4");
}

#[test]
fn a_kill_and_an_outage_of_the_repository_leave_no_gap() {
    let (repo, server) = (Repository::folder(), etcd());
    Trial::with_backups(&repo, &server).until_stored(&server);
    grant(&server, 1, 2);
    txn(&server, [put_op("leased".into(), "1", 1)]).expect("a put");
    let time = now();
    let (backups, aside) = (repo.path("backups"), repo.path("aside"));
    std::fs::rename(&backups, &aside)
        .and_then(|()| std::fs::write(&backups, ""))
        .expect("a file");
    once(
        &repo,
        &server.address(),
        BACKUPS,
        (1, "the backups are incomplete"),
    );
    std::fs::remove_file(&backups)
        .and_then(|()| std::fs::rename(&aside, &backups))
        .expect("a directory");
    wait::until(LIMIT, "the lease expires", || revision(&server) == 3);

    assert_eq!(once(&repo, &server.address(), BACKUPS, VERIFIED)["keys"], 0);
    assert_eq!(spans(&repo), [1]);
    let late = repo.run(&[
        "restore",
        "--at",
        &time,
        "--snapshot",
        &repo.path("late.db"),
    ]);
    assert!(late.err.contains("this point may lack writes"), "{late:?}");
    assert_eq!(
        etcdctl(&repo, &restored(&repo, &repo.quorate, ""), "lease list"),
        "found 0 leases\n"
    );
    let old = repo.boot(
        Launch::new(&repo.quorate),
        &["--revision=2", "--bump-revision=0"],
    );
    assert_eq!(
        admin::keys_at(old.socket(), 2),
        admin::keys_at(server.socket(), 2)
    );
}

#[test]
fn a_restored_or_replaced_source_ends_the_trial() {
    let (repo, mut server) = (Repository::folder(), etcd());
    let (address, file) = (server.address(), repo.path("old.db"));
    etcdctl(
        &repo,
        &server,
        &format!("put a 1; snapshot save {file}; put a 2"),
    );
    once(
        &repo,
        &address,
        &format!("--dir=stopped {BACKUPS}"),
        VERIFIED,
    );
    let other = etcd();
    once(
        &repo,
        &other.address(),
        "--dir=stopped",
        (3, "the source was replaced"),
    );
    once(
        &repo,
        &other.address(),
        &format!("--dir=other {BACKUPS}"),
        (1, "its own --backup-url"),
    );

    let mut trial = Trial::start(&repo, &address, "");
    trial.until(VERIFIED.1);
    wipe(&mut server);
    restore_into(&mut server, &file);
    trial.ends(3, "revision 2 is below the copy's 3");
    etcdctl(&repo, &server, "put a 3; put a 4");
    once(&repo, &address, "", (3, "an earlier run has ended"));
    once(
        &repo,
        &address,
        &format!("--dir=stopped {BACKUPS}"),
        (3, "was restored"),
    );
    assert_eq!(repo.restored_keys(&[]), "a 2");
    once(&repo, &address, &format!("--dir=new {BACKUPS}"), VERIFIED);
    assert_eq!(repo.restored_keys(&[]), "a 4");
}

#[test]
fn another_history_is_not_spliced_into_the_backups_unnoticed() {
    let (repo, mut server) = (Repository::folder(), etcd());
    let other = Repository::folder();
    let address = server.address();
    etcdctl(&repo, &server, "put a old; put x old; del x");
    once(&repo, &address, BACKUPS, VERIFIED);
    etcdctl(&repo, &server, "put same 1");
    once(&other, &address, BACKUPS, VERIFIED);

    wipe(&mut server);
    server.start_again().expect("it starts");
    etcdctl(
        &repo,
        &server,
        "put a new; put y 1; del y; put same 1; put b new",
    );
    once(&repo, &address, BACKUPS, (3, "was restored"));
    assert_eq!(repo.restored_keys(&[]), "a old");

    // Both histories have this copy's last put, so only the comparison finds the difference.
    once(
        &other,
        &address,
        BACKUPS,
        (3, "The last verified revision is 5"),
    );
    other.refuses(
        &["restore", "--snapshot", &other.path("mixed.db")],
        "--revision 5",
    );
    other.refuses(&["verify"], "--revision 5");
    assert!(other.ok(&["list"]).contains("--revision 5"));
    assert_eq!(other.restored_keys(&["--revision=5"]), "a old same 1");
}

#[test]
fn a_misspelled_backup_variable_gets_a_warning_and_its_key_is_used() {
    const KEY: &str = "age1pyqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqq8r66x";
    let (repo, server) = (Repository::folder(), etcd());
    let run = |variable: &str, key: &str, command: &mut Command| {
        let output = process::run(command.env(variable, key));
        let is_hint =
            |line: &&str| line.starts_with("warning:") && line.contains("ETCD_BACKUP_RECIPIENTS");
        assert_eq!(output.err.lines().filter(is_hint).count(), 1, "{output:?}");
        output
    };
    let trial = |key| {
        let mut trial = command(&repo, &server.address(), BACKUPS);
        run("ETCD_BACKUP_RECIPIENT", key, trial.arg("--once"))
    };

    let refused = trial("age1");
    assert!(
        refused.code != 0 && refused.err.contains("the key of the backups"),
        "{refused:?}"
    );
    let report = trial(KEY).out;
    assert!(
        report.contains("encrypted") && !report.contains("NOT encrypted"),
        "{report}"
    );

    for variable in ["ETCD_BACKUP_RECIPIENT", "ETCD_BAKCUP_RECIPIENTS"] {
        run(
            variable,
            KEY,
            Command::new(&repo.quorate.path).args(["backup", "list", "--from", &repo.url]),
        );
    }
}

/// Changes the first letter of `planted` in the files of a directory.
pub(super) fn plant(dir: PathBuf) {
    let mut count = 0;
    for file in dir.read_dir().expect("a directory").flatten() {
        let mut bytes = std::fs::read(file.path()).expect("a file");
        while let Some(at) = bytes.windows(7).position(|found| found == b"planted") {
            bytes[at] = b'P';
            count += 1;
        }
        std::fs::write(file.path(), bytes).expect("a file");
    }
    assert!(count > 0, "the value is not in {dir:?}");
}

#[test]
fn a_wrong_value_on_either_side_is_a_mismatch() {
    let (repo, mut server) = (Repository::folder(), etcd());
    let address = server.address();
    etcdctl(&repo, &server, "put a planted; put b 1");
    once(&repo, &address, "--dir=damaged", VERIFIED);
    plant(repo.path("damaged/store").into());
    once(&repo, &address, "--dir=damaged", (3, "mismatch"));

    once(&repo, &address, BACKUPS, VERIFIED);
    server.stop(Signal::TERM).expect("it stops");
    plant(server.data_dir().join("member/snap"));
    server.start_again().expect("it starts");
    let report = once(
        &repo,
        &address,
        BACKUPS,
        (3, "key \"a\" differs at revision 2"),
    );
    assert_eq!(report["result"], "mismatch");
    let restore = repo.run(&["restore", "--snapshot", &repo.path("suspect.db")]);
    assert!(restore.err.contains("found a mismatch"), "{restore:?}");
}

#[test]
fn tokens_are_renewed_users_are_refreshed_and_a_denial_has_its_cause() {
    let (repo, mut server) = (Repository::folder(), etcd());
    let address = server.address();
    etcdctl(&repo, &server, "user add gone:pw; role add gone");
    once(&repo, &address, BACKUPS, VERIFIED);
    etcdctl(
        &repo,
        &server,
        "user delete gone; user add root:pw; user grant-role root root; \
        user add reader:pw; role add all; \
        user grant-role reader all",
    );
    ok(repo
        .ctl(&server)
        .run(&["role", "grant-permission", "all", "read", "", "--prefix"]));
    etcdctl(&repo, &server, "auth enable");
    for (flags, cause) in [
        ("", "user name is empty"),
        ("--user=root:wrong", "authentication failed"),
        ("--auth-jwt-token=expired", "invalid auth token"),
        ("--user=reader:pw", "permission denied. A trial needs"),
        (
            "--user=reader:pw --dir=new",
            "permission denied. A trial needs",
        ),
    ] {
        once(&repo, &address, &format!("{flags} {BACKUPS}"), (1, cause));
    }

    let mut trial = Trial::start(
        &repo,
        &address,
        &format!("--user=root:pw --users-interval=1s {BACKUPS}"),
    );
    trial.until("refreshed the users");
    // Both make the server forget its tokens.
    etcdctl(
        &repo,
        &server,
        "--user=root:pw auth disable; auth enable; --user=root:pw put a 1",
    );
    trial.until_metric("quorate_trial_revision", 2);
    server.kill();
    server.start_again().expect("it starts");
    etcdctl(&repo, &server, "--user=root:pw put a 2");
    trial.until_metric("quorate_backup_restorable_revision", 3);
    ok(repo.ctl(&server).run_with(
        &[
            "--user=root:pw",
            "user",
            "passwd",
            "root",
            "--interactive=false",
        ],
        "new\n",
    ));
    trial.ends(1, "A trial needs valid credentials");

    let old = restored(&repo, &release("etcd-late"), "--revision=3");
    assert_eq!(
        etcdctl(
            &repo,
            &old,
            "--user=reader:pw get a; --user=root:pw user list"
        ),
        "a\n2\nreader\nroot\n"
    );
}

#[test]
fn a_renewed_client_certificate_needs_no_restart() {
    let (repo, authority) = (Repository::folder(), Authority::new("etcd"));
    let issue = |name: &str, spec: CertSpec<'_>| {
        let issued = authority.issue(&spec);
        std::fs::write(repo.path(name), issued.certificate + &issued.key).expect("a file");
    };
    std::fs::write(repo.path("ca"), authority.pem()).expect("a file");
    issue("server", CertSpec::default());
    issue(
        "client",
        CertSpec {
            from: -2,
            until: -1,
            ..CertSpec::default()
        },
    );
    let (own, ca) = (repo.path("server"), repo.path("ca"));
    let flags =
        format!("--cert-file={own} --key-file={own} --trusted-ca-file={ca} --client-cert-auth");
    let server = launch(&release("etcd-late"))
        .https()
        .flags(words(&flags))
        .start();
    let mut trial = Trial::start(
        &repo,
        &format!("https://{}", server.address()),
        "--cacert=ca --cert=client --key=client",
    );
    trial.until("expired");
    issue("client", CertSpec::default());
    trial.until(VERIFIED.1);
}

#[test]
fn a_full_disk_stops_the_trial_and_loses_nothing() {
    let (repo, server) = (Repository::folder(), etcd());
    let disk = Disk::Memory(16)
        .mount(repo.dir.path())
        .expect("root")
        .expect("a mount");
    let flags = format!("--dir=disk/trial --backup-verify=false {BACKUPS}");
    let mut trial = Trial::start(&repo, &server.address(), &flags);
    trial.until_stored(&server);
    disk.fill().expect("it fills");
    admin::put(server.socket(), "large", noise(1, 500_000)).expect("a put");
    trial.ends(1, "the disk is full");
    disk.free().expect("free space");
    assert_eq!(once(&repo, &server.address(), &flags, VERIFIED)["gaps"], 0);
    assert_eq!(spans(&repo), [1]);
    assert_eq!(pairs(&restored(&repo, &repo.quorate, "")), pairs(&server));
}

#[test]
fn trials_on_one_repository_never_share_a_timeline() {
    let (repo, server) = (Repository::folder(), etcd());
    let start = |dir| Trial::start(&repo, &server.address(), &format!("--dir={dir} {BACKUPS}"));
    let mut trials = vec![start("a"), start("b")];
    for trial in &mut trials {
        trial.until_stored(&server);
    }
    assert!(
        trials
            .iter()
            .any(|trial| trial.process.log().contains("its own --backup-url"))
    );
    trials.pop();
    process::ok(Command::new("cp").args(["-a", &repo.path("b"), &repo.path("copy")]));
    trials.extend([start("b"), start("copy")]);
    etcdctl(&repo, &server, "put a 1");
    for trial in &mut trials {
        trial.until_stored(&server);
    }
    assert_eq!(spans(&repo), [1, 1, 1]);
    repo.ok(&["verify"]);
    repo.refuses(
        &["restore", "--revision=2", "--dry-run"],
        "more than one timeline",
    );
}

#[test]
fn a_revision_above_the_message_limit_comes_from_a_snapshot() {
    let repo = Repository::folder();
    let server = launch(&release("etcd-late"))
        .flags(["--max-request-bytes=300000"])
        .start();
    let mut trial = Trial::start(
        &repo,
        &server.address(),
        "--max-recv-bytes=1000000 --check-interval=1s",
    );
    trial.until(VERIFIED.1);
    for batch in 0..8 {
        let put = |number| put_op(format!("{batch}/{number:02000}"), "", 0);
        txn(&server, (0..100).map(put)).expect("puts");
    }
    etcdctl(&repo, &server, "del 1 --from-key");
    trial.until("too large");
    trial.until("replayed the missed revisions");
    trial.until_metric("quorate_trial_verified_revision", revision(&server));
}

#[test]
fn invalid_flags_have_their_cause() {
    let repo = Repository::folder();
    for (flags, expected) in [
        ("--dir=", (128, "--dir")),
        ("--check-interval=0", (128, "at least 1s")),
        ("--listen-metrics=port", (128, "HOST:PORT")),
        ("--backup-keep-daily=3", (128, "--backup-url")),
        (
            "--backup-url=URL --backup-recipients=key",
            (128, "age public key"),
        ),
        ("--backup-url=URL --dir=.", (128, "would be lost")),
        ("--command-timeout=1s", (1, "the source is unavailable")),
    ] {
        once(&repo, "unix://absent.socket", flags, expected);
    }
}
