//! `keys history`, from the backups and from the cluster.

mod console;
mod etcd_costs;
mod model;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use conformance::cluster::admin;
use conformance::process::{self, words};
use serde_json::{Value, json};

use super::*;

const FLAGS: [&str; 2] = ["--backup-upload-interval=100ms", "--bcrypt-cost=4"];

/// A member whose first full backup precedes all writes.
fn start(launch: Launch) -> Server {
    let server = launch.flags(FLAGS).start();
    until_stored(server.socket());
    server
}

/// Runs a script as a user would, with `$URL` for the repository and `$AT` for the server.
fn shell(repo: &Repository, server: &Server, script: &str) -> CommandOutput {
    let prelude = r#"quorate() { "$BIN" "$@"; }; etcdctl() { quorate etcdctl "$@"; }"#;
    let mut bash = Command::new("/bin/bash");
    bash.env_clear()
        .envs(repo.variables.clone())
        .env("QUORATE_ETCDCTL_CONF", "")
        .env("BIN", &repo.quorate.path)
        .env("URL", &repo.url)
        .env("AT", server.address());
    process::run(bash.args(["-ec", &format!("{prelude}\n{script}")]))
}

fn history(repo: &Repository, server: &Server, args: &str) -> CommandOutput {
    let line = format!("quorate keys history --endpoints $AT {args}");
    shell(repo, server, &line)
}

#[track_caller]
fn as_json(repo: &Repository, server: &Server, args: &str) -> Value {
    let output = ok(history(repo, server, &format!("-w json {args}")));
    serde_json::from_str(&output).expect("JSON")
}

/// One field of each entry.
fn column(history: &Value, field: &str) -> Value {
    let entries = history["entries"].as_array().expect("entries");
    entries.iter().map(|entry| entry[field].clone()).collect()
}

/// Runs `etcdctl` commands, which semicolons separate.
#[track_caller]
fn etcdctl(repo: &Repository, server: &Server, lines: &str) -> String {
    let run = |line| ok(repo.ctl(server).run(&words(line).collect::<Vec<_>>()));
    lines.split(';').map(run).collect()
}

/// Runs the command with which a history ends.
#[track_caller]
fn undo(repo: &Repository, server: &Server, history: &str, flags: &str) {
    let command = history.lines().last().expect("a command");
    ok(shell(repo, server, &format!("{command} --yes {flags}")));
}

/// `app` may read and write the prefix `a`.
fn enable_auth(repo: &Repository, server: &Server) {
    let lines = "user add root:secret;user grant-role root root;user add app:secret;role add app;\
                 role grant-permission app readwrite a --prefix;user grant-role app app;auth enable";
    etcdctl(repo, server, lines);
}

#[test]
fn the_manual_finds_attributes_and_reverts_a_change() {
    let repo = Repository::folder();
    let server = start(repo.launch());
    let sections = crate::manual::sections("repair/key-history.md").into_iter();
    let blocks: Vec<_> = sections.flat_map(|(_, blocks)| blocks).collect();
    assert_eq!(blocks.len(), 8, "commands, each followed by their output");

    let mut script = "export ETCD_BACKUP_URL=$URL ETCDCTL_ENDPOINTS=$AT\n".to_owned();
    let mut shown = String::new();
    for pair in blocks.chunks(2) {
        script += &format!("{}echo END-OF-BLOCK\n", pair[0]);
        shown += &format!("{}END-OF-BLOCK\n", pair[1]);
    }
    // The page's reader is slower than the upload.
    let wait = "until quorate backup restore --revision 4 --data-dir /none --dry-run &>/dev/null\n\
                do test $SECONDS -lt 60; done\netcdctl compact";
    let script = script.replace("etcdctl compact", wait);

    let output = ok(shell(&repo, &server, &script));
    assert!(crate::manual::matches(&shown, &output), "{output}");
}

#[test]
fn without_backup_flags_the_history_names_the_repository_of_the_cluster() {
    let repo = Repository::folder();
    let server = start(repo.launch());
    enable_auth(&repo, &server);
    etcdctl(&repo, &server, "--user=app:secret put a 1");

    let text = ok(history(&repo, &server, "a --user=root:secret"));
    let flag = text.lines().find_map(|line| line.split_once("; add "));
    let flag = flag.expect(&text).1.trim_end_matches('.');
    let output = history(&repo, &server, "a --user=root:secret --since 1h");
    assert!(output.err.contains(flag), "{output:?}");

    let args = format!("a --user=root:secret {flag}");
    wait::until(LIMIT, "the upload", || {
        ok(history(&repo, &server, &args)).contains("User:  app")
    });
}

#[test]
fn only_a_client_is_named_for_the_end_of_a_lease_and_no_password_is_printed() {
    let repo = Repository::folder();
    let server = start(repo.launch());
    enable_auth(&repo, &server);
    let app = |line: &str| etcdctl(&repo, &server, &format!("--user=app:secret {line}"));
    let lease = |ttl| {
        let granted = app(&format!("lease grant {ttl}"));
        granted.split(' ').nth(1).expect("an ID").to_owned()
    };

    let revoked = lease(600);
    app(&format!("put a 1 --lease={revoked}"));
    app(&format!("lease revoke {revoked}"));
    let expired = wait::for_answer(LIMIT, "a put before the expiry", || {
        let id = lease(2);
        let put = ["--user=app:secret", "put", "a", "2", "--lease", &id];
        (repo.ctl(&server).run(&put).code == 0).then_some(id)
    });
    wait::until(LIMIT, "the expiry", || app("get a").is_empty());
    app("put a \x1b[2J");
    until_stored(server.socket());

    let args = "a --from $URL --user app:secret";
    let found = as_json(&repo, &server, args);
    let users = json!(["app", null, "app", "app", "app"]);
    assert_eq!(column(&found, "user"), users);
    let leases = json!([null, expired, null, revoked, null]);
    assert_eq!(column(&found, "endedLease"), leases);

    let text = ok(history(&repo, &server, args));
    assert!(text.contains(&format!("lease {expired} expired or was revoked")));
    assert!(!text.contains("secret") && !text.contains('\x1b'), "{text}");
    undo(&repo, &server, &text, "--password secret");
    assert_eq!(app("get a"), "");

    let own = as_json(&repo, &server, "--prefix a --user app:secret");
    assert_eq!(column(&own, "revision"), json!([7, 6, 5, 4, 3, 2]));
    let denied = history(&repo, &server, "b --user app:secret");
    assert!(denied.code == 1 && denied.err.contains("permission denied"));
}

#[test]
fn lost_revisions_are_named_and_never_attributed() {
    let repo = Repository::folder();
    let mut server = start(repo.launch());
    let key = "-it's $HOME";
    let mut objects = Vec::new();
    for value in ["2", "3", "4", "5", "6"] {
        admin::put(server.socket(), key, value.into()).expect("a put");
        until_stored(server.socket());
        objects.push(repo.files("log").pop().expect("a log segment"));
    }
    etcdctl(&repo, &server, "compact 5");
    let find = |flags: &str| as_json(&repo, &server, &format!("--prefix '' {flags}"));

    let own = find("");
    assert_eq!(column(&own, "time"), json!([null, null]));
    assert_eq!(own["gaps"], json!([{ "first": 2, "last": 5 }]));
    assert!(own["entries"][1]["undo"].is_null());
    let compacted = ok(history(&repo, &server, "other --revision 3"));
    assert!(compacted.contains("revision 3 are unknown"), "{compacted}");

    let all = find("--from $URL");
    let since = find(&format!(
        "--from $URL --since {}",
        all["entries"][2]["time"]
    ));
    assert_eq!(column(&since, "revision"), json!([6, 5, 4]));
    assert_eq!(since["gaps"], json!([]));

    let size = objects[2].metadata().expect("an object").len();
    std::fs::write(&objects[2], vec![0; size as usize]).expect("a write");
    let damaged = find("--from $URL");
    assert_eq!(column(&damaged, "revision"), json!([6, 5, 3, 2]));
    assert_eq!(damaged["gaps"], json!([{ "first": 4, "last": 5 }]));
    assert!(damaged["warnings"][0].to_string().contains("is corrupt"));
    assert!(damaged["entries"][0]["time"].is_null());

    let args = "--prefix '' --from $URL --revision 3";
    undo(&repo, &server, &ok(history(&repo, &server, args)), "");
    assert_eq!(keys(&repo.ctl(&server)), format!("{key} 2"));

    server.kill();
    let offline = as_json(&repo, &server, &format!("{args} --command-timeout 100ms"));
    assert_eq!(column(&offline, "revision"), json!([3, 2]));
    assert!(offline["warnings"].to_string().contains("was not read"));
}

#[test]
fn the_backups_of_another_cluster_are_never_mixed_with_its_history() {
    let repo = Repository::folder();
    let mut server = start(repo.launch());
    put(&repo, &server, "a", "first");

    let other = Server::start(&repo.quorate);
    etcdctl(&repo, &other, "put a other;put a other");
    let output = history(&repo, &other, "a --from $URL");
    assert!(output.err.contains("points to cluster"), "{output:?}");
    assert!(output.out.contains("+first") && !output.out.contains("other"));
    assert!(output.out.contains("--timeline 1"), "{output:?}");

    // The same options give a recreated cluster the same ID.
    server.kill();
    std::fs::rename(repo.path("backups"), repo.path("old")).expect("a rename");
    std::fs::remove_dir_all(server.data_dir()).expect("a removal");
    server.start_again().expect("it starts");
    etcdctl(&repo, &server, "put a second");
    let args = format!("a --from {}", repo.path("old"));
    let output = history(&repo, &server, &args);
    assert!(output.code == 1 && output.err.contains("contradicts"));
    assert!(ok(history(&repo, &server, &format!("{args} --timeline 1"))).contains("+first"));

    for (args, status, cause) in [
        ("", 128, "exactly one key"),
        ("''", 128, "must not be empty"),
        ("a --since 1h", 128, "--from"),
        ("a --from $URL --since soon", 128, "invalid time"),
        ("a --from $URL --since 2999-01-01", 128, "in the future"),
        ("a -w table", 128, "simple or json"),
        ("a --revision 99", 1, "no revision 99"),
        ("a --from $TMPDIR/old --timeline 7", 1, "no timeline 7"),
    ] {
        let output = history(&repo, &server, args);
        assert!(
            output.code == status && output.err.contains(cause),
            "{output:?}"
        );
    }
}
