//! `backup undo`.

mod kubernetes;
mod selection;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::Stdio;

use conformance::need;

use super::*;

#[test]
fn a_prefix_comes_back_and_a_key_that_changes_meanwhile_is_left_alone() {
    let repo = Repository::folder();
    let server = repo.launch().flags(["--max-txn-ops", "3"]).start();
    let ctl = repo.ctl(&server);
    let run = |line: &str| ok(ctl.run(&line.split(' ').collect::<Vec<_>>()));
    let [kept, ended] = [(); 2].map(|()| {
        run("lease grant 600")
            .split(' ')
            .nth(1)
            .expect("an id")
            .to_owned()
    });
    for key in ["s/a", "s/b", "s/c", "s/same", "t"] {
        run(&format!("put {key} old"));
    }
    run(&format!("put s/kept old --lease={kept}"));
    run(&format!("put s/ended old --lease={ended}"));
    let revision = until_stored(server.socket()).to_string();
    for line in [
        "del s/ --prefix",
        "put s/same old",
        "put s/b new",
        "put s/\x1b[2J new",
        "put t new",
    ] {
        run(line);
    }
    run(&format!("lease revoke {ended}"));
    run("compact 12");
    let (endpoint, before) = (server.address(), keys(&ctl));
    let undo = [
        "undo",
        "--endpoints",
        &endpoint,
        "--prefix",
        "s/",
        "--revision",
        &revision,
    ];
    let shown = repo.ok(&[&undo[..], &["--dry-run"]].concat());
    assert!(
        shown.contains("restore: 3. To revert: 1. To delete: 1. To skip: 1."),
        "{shown}"
    );
    assert!(
        shown.contains("(lease expired): s/ended") && !shown.contains('\x1b'),
        "{shown}"
    );
    repo.refuses(&undo, "--yes");
    assert_eq!(keys(&ctl), before);

    let child = repo
        .command(&undo)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn();
    let mut child = child.expect("the tool starts");
    let (mut output, mut said) = (
        BufReader::new(child.stdout.take().expect("a pipe")),
        String::new(),
    );
    output
        .read_until(b'?', &mut Vec::new())
        .expect("the question");
    run("put s/c meanwhile");
    child
        .stdin
        .take()
        .expect("a pipe")
        .write_all(b"y\n")
        .expect("the answer");
    output.read_to_string(&mut said).expect("the rest");
    assert_eq!(child.wait().expect("its end").code(), Some(1));
    assert!(
        said.contains("modified concurrently: s/c\nKeys changed: 4. Skipped: 1."),
        "{said}"
    );
    assert_eq!(
        keys(&ctl),
        "s/a old s/b old s/c meanwhile s/kept old s/same old t new"
    );
    assert!(run(&format!("lease timetolive {kept} --keys")).contains("s/kept"));

    // The line of a trial is newer, and not this cluster's past.
    until_stored(server.socket());
    let trial = repo.boot(repo.launch(), &[]);
    put(&repo, &trial, "u", "trial");
    let shown = repo.ok(&[
        "undo",
        "--endpoints",
        &endpoint,
        "--all-keys",
        "--at",
        "now",
    ]);
    assert!(
        shown.contains("timeline 1") && shown.contains("Nothing was changed"),
        "{shown}"
    );

    let other = Launch::new(&repo.quorate).start();
    let elsewhere = [
        "undo",
        "--endpoints",
        &other.address(),
        "--prefix",
        "t",
        "--at",
        "now",
        "-y",
    ];
    repo.refuses(&elsewhere, "--other-cluster");
    repo.ok(&[&elsewhere[..], &["--other-cluster"]].concat());
    assert_eq!(keys(&repo.ctl(&other)), "t new");
    assert_eq!(repo.dir.path().read_dir().expect("a folder").count(), 1);
}

#[test]
fn the_history_of_the_cluster_needs_no_repository_even_on_etcd() {
    let (etcd, repo) = (
        need!("undo on etcd", programs::etcd_reference()),
        Repository::folder(),
    );
    let server = Server::start(&etcd);
    let ctl = repo.ctl(&server);
    for batch in 0..3 {
        let puts: String = (0..100)
            .map(|key| format!("put s/{batch}{key:02} v\n"))
            .collect();
        ok(ctl.run_with(&["txn"], &format!("\n{puts}\n\n")));
    }
    let before = keys(&ctl);
    ok(ctl.run(&["del", "s/", "--prefix"]));
    ok(ctl.run(&["put", "s/new", "v"]));
    let undo = |revision| {
        let args = [
            "backup",
            "undo",
            "--prefix=s/",
            "--keep-new",
            "-y",
            "--revision",
            revision,
        ];
        let done = Command::new(&repo.quorate.path)
            .env_clear()
            .args(args)
            .args(["--endpoints", &server.address()])
            .output();
        CommandOutput::from(done.expect("the tool starts"))
    };
    assert!(ok(undo("4")).contains("Keys changed: 300."));
    assert_eq!(keys(&ctl), format!("{before} s/new v"));
    assert!(undo("99").err.contains("no revision 99 yet"));
    ok(ctl.run(&["compact", "5"]));
    assert!(undo("4").err.contains("--from URL"));
}

#[test]
fn a_large_value_comes_back_or_is_named_and_fails_the_undo() {
    let repo = Repository::folder();
    let server = repo.launch().flags(["--max-request-bytes=4000000"]).start();
    let ctl = repo.ctl(&server);
    ok(ctl.run_with(
        &["put", "large", "--max-request-bytes=4000000"],
        &"v".repeat(3_000_000),
    ));
    let revision = format!("--revision={}", put(&repo, &server, "small", "1"));
    let before = keys(&ctl);
    ok(ctl.run(&["del", "", "--prefix"]));
    let undo = ["undo", "--all-keys", "-y", &revision, "--endpoints"];
    repo.ok(&[&undo[..], &[&server.address()]].concat());
    assert!(keys(&ctl) == before);

    let usual = Server::start(&repo.quorate);
    let said = repo.refuses(
        &[&undo[..], &[&usual.address(), "--other-cluster"]].concat(),
        "--max-request-bytes",
    );
    assert!(said.contains("too large for the cluster: large"), "{said}");
    assert_eq!(keys(&repo.ctl(&usual)), "small 1");
}

/// Runs an undo without a prompt. `flags` are separated by spaces.
fn undo(repo: &Repository, server: &Server, flags: &str) -> CommandOutput {
    let line = format!("undo -y --endpoints {} {flags}", server.address());
    repo.run(&line.split(' ').collect::<Vec<_>>())
}

/// Puts all keys in one revision.
fn put_all(ctl: &Ctl, keys: &[&str], value: &str) {
    let puts: String = keys
        .iter()
        .map(|key| format!("put {key} {value}\n"))
        .collect();
    ok(ctl.run_with(&["txn"], &format!("\n{puts}\n\n")));
}

#[test]
fn a_denied_key_is_named_and_the_others_are_restored() {
    let repo = Repository::folder();
    let server = repo.launch().flags(["--bcrypt-cost=4"]).start();
    let run = |line: &str| ok(repo.ctl(&server).run(&line.split(' ').collect::<Vec<_>>()));
    let granted = run("lease grant 600");
    let lease = granted.split(' ').nth(1).expect("an id");
    put_all(&repo.ctl(&server), &["s/a", "s/c"], "1");
    for line in [
        &format!("put s/b 1 --lease={lease}"),
        &format!("put foreign 1 --lease={lease}"),
        "del s/ --prefix",
        "user add root:pw",
        "user add al:pw",
        "role add app",
        "role grant-permission app readwrite s/ --prefix",
        "user grant-role al app",
        "auth enable",
    ] {
        run(line);
    }
    let answer = undo(&repo, &server, "--revision 4 --prefix s/ --user al:pw");
    assert!(
        answer.out.contains("denied: s/b\nKeys changed: 2."),
        "{answer:?}"
    );
    assert!(
        answer.code == 1 && answer.err.contains("--user who may write"),
        "{answer:?}"
    );
    assert_eq!(run("get s/ --prefix --user al:pw"), "s/a\n1\ns/c\n1\n");
    let rest = ok(undo(
        &repo,
        &server,
        "--revision 4 --prefix s/ --user root:pw",
    ));
    assert!(rest.contains("Keys changed: 1."), "{rest}");
}
