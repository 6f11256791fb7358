//! Restores of every kind.

use std::time::{SystemTime, UNIX_EPOCH};

use conformance::cluster::{Member, Parameters, Plan};
use conformance::need;
use conformance::server::http;
use conformance::snapshots::{Tool, assert_same, facts, fill, json};
use rustix::process::Signal;

use super::*;

const V2_KEY: &str = "/v2/keys/old";

fn put_v2(server: &Server) {
    let path = format!("{V2_KEY}?value=kept");
    assert_eq!(
        http(server.socket(), "PUT", &path, "")
            .expect("an answer")
            .status,
        201
    );
}

fn has_v2(server: &Server) -> bool {
    http_get(server.socket(), V2_KEY)
        .expect("an answer")
        .body
        .contains("kept")
}

/// All data comes back, from the log alone and from a base.
pub(super) fn round_trip(repo: &Repository) {
    let mut server = repo.launch().start();
    let ctl = repo.ctl(&server);
    until_logged(&server, "latest backup passed");
    fill(&ctl);
    put_v2(&server);
    ok(ctl.run(&["user", "add", "ann:secret"]));
    until_stored(server.socket());
    let before = facts(&ctl);
    server.kill();
    for line in ["1", "2"] {
        let restored = repo.boot(repo.launch(), &["--timeline", line, "--bump-revision", "0"]);
        assert_same(&facts(&repo.ctl(&restored)), &before);
        assert!(has_v2(&restored));
        assert_eq!(ok(repo.ctl(&restored).run(&["user", "list"])), "ann\n");
        until_logged(&restored, "latest backup passed");
        assert!(metric_as::<f64>(restored.socket(), "quorate_backup_proof_age_seconds") < 60.0);
    }
    let listed = json(&repo.run(&["list", "-w", "json"]));
    assert_eq!(
        listed["timelines"][2]["spans"][0]["to"]["revision"],
        before.revision
    );
    assert!(repo.ok(&["verify"]).ends_with("The backups are intact.\n"));
}

#[test]
fn a_folder_brings_back_keys_history_leases_users_and_v2() {
    round_trip(&Repository::folder());
}

#[test]
fn a_time_or_a_revision_is_restored_and_the_old_line_stays_as_it_was() {
    let repo = Repository::folder();
    let mut server = repo.launch().start();
    let first = put(&repo, &server, "a", "1");
    put(&repo, &server, "b", "2");
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("a time");
    let now = format!("@{}.{:03}", now.as_secs(), now.subsec_millis());
    let shown = repo.ok(&["restore", "--at", &now, "--dry-run"]);
    let shown = shown
        .lines()
        .next()
        .and_then(|line| line.strip_prefix("time:"))
        .expect("a time");
    let (local, zone) = shown.trim().rsplit_once(' ').expect("a zone");
    assert!(["+01:00", "+02:00"].contains(&zone), "{shown}");
    ok(repo.ctl(&server).run(&["del", "", "--prefix"]));
    // A stop waits for the store.
    server.stop(Signal::TERM).expect("it stops");
    let files = repo.files("");

    let plain = || Launch::new(&repo.quorate);
    assert_eq!(keys(&repo.ctl(&repo.boot(plain(), &[]))), "");
    let early = repo.boot(plain(), &["--revision", &first.to_string()]);
    assert_eq!(keys(&repo.ctl(&early)), "a 1");
    let heir = repo.boot(repo.launch(), &["--at", shown.trim()]);
    assert_eq!(keys(&repo.ctl(&heir)), "a 1 b 2");
    until_stored(heir.socket());
    let listed = repo.ok(&["list", "--timeline", "2"]);
    assert!(listed.contains("), 2 keys\n"), "{listed}");
    assert_eq!(put(&repo, &heir, "c", "3"), 1_000_000_004);
    let stale = repo.ctl(&heir).run(&["get", "a", "--rev", "3"]);
    assert!(stale.err.contains("compacted"), "{stale:?}");
    assert!(repo.files("").starts_with(&files));
    assert_eq!(keys(&repo.ctl(&repo.boot(plain(), &[]))), "a 1 b 2 c 3");
    // Clients of the heir must notice a second restore, too.
    let second = repo.boot(plain(), &["--timeline", "1", "--revision", "2"]);
    assert_eq!(
        metric(second.socket(), "etcd_debugging_mvcc_current_revision"),
        2_000_000_002
    );
    // In the hour that occurs twice, only a time with its zone is one.
    let again = repo.run(&["restore", "--at", local, "--dry-run"]);
    assert!(
        again.out.contains(shown) || again.err.contains("occurs twice"),
        "{again:?}"
    );
    repo.ok(&["verify"]);
}

/// Starts a member without any `--initial-*` flag, because the restored data has the membership.
fn start_restored(member: &mut Member, repo: &Repository) {
    let mut flags = member.basic_flags();
    flags.retain(|flag| !flag.starts_with("--initial-"));
    let mut command = member.quorate("");
    command.args(flags).envs(repo.environment());
    member.spawn_command(&mut command).expect("it starts");
}

#[test]
fn a_cluster_that_changes_leaders_and_vanishes_comes_back_as_three_members() {
    let repo = Repository::folder();
    let plan = Plan::with(Parameters::plain(3)).flags(["--backup-url", &repo.url]);
    let mut cluster = plan.start().expect("a cluster");
    until_stored(cluster.address(cluster.leader().expect("a leader")));
    for round in 0..4 {
        let leader = cluster.leader().expect("a leader");
        let ctl = Ctl::ours(&repo.quorate, cluster.address(leader).to_string());
        for key in 0..5 {
            ok(ctl.run(&["put", &format!("{round}/{key}"), "v"]));
        }
        if round == 3 {
            cluster.kill(leader);
        } else {
            cluster.lead((leader + 1) % 3).expect("a new leader");
        }
    }
    let leader = cluster.leader().expect("a leader");
    assert_eq!(until_stored(cluster.address(leader)), 21);
    let uploading = |member| metric(cluster.address(member), "quorate_backup_uploading");
    assert_eq!(cluster.running().into_iter().map(uploading).sum::<u64>(), 1);
    drop(cluster);
    let listed = json(&repo.run(&["list", "-w", "json"]));
    assert_eq!(
        listed["timelines"][0]["spans"][0]["to"]["revision"], 21,
        "{listed}"
    );
    repo.ok(&["verify"]);

    let mut cluster = Plan::with(Parameters::plain(3))
        .prepare()
        .expect("new members");
    let all = cluster.initial_cluster();
    let names = [0, 1, 2].map(|member| cluster[member].name.clone());
    let dirs = [0, 1, 2].map(|member| cluster.data_dir(member));
    let restore = |member: usize, more: &[&str]| {
        let own = ["--name", &names[member], "--data-dir", text(&dirs[member])];
        repo.run(&[&["restore", "--initial-cluster", &all], &own[..], more].concat())
    };
    let [said, _] = [0, 1].map(|member| ok(restore(member, &[])));
    let (_, flags) = said.split_once("restore them with ").expect("advice");
    let (flags, _) = flags.split_once('.').expect("a sentence");
    assert!(flags.starts_with("--timeline 1 --index "), "{said}");
    start_restored(&mut cluster[0], &repo);
    start_restored(&mut cluster[1], &repo);
    wait::until(LIMIT, "the new line", || {
        repo.run(&["restore", "--dry-run", "--timeline", "2"]).code == 0
    });

    // The third member comes late, and must not found a cluster of its own.
    for point in [&[][..], &["--timeline", "1"]] {
        let answer = restore(2, point);
        assert!(answer.code != 0 && answer.err.contains(flags), "{answer:?}");
    }
    ok(restore(2, &flags.split(' ').collect::<Vec<_>>()));
    start_restored(&mut cluster[2], &repo);
    let ctl = |member: usize| Ctl::ours(&repo.quorate, cluster.address(member).to_string());
    wait::until(LIMIT, "a write", || {
        ctl(2).run(&["put", "0/0", "v"]).code == 0
    });
    assert!((0..3).all(|member| keys(&ctl(member)).split(' ').count() == 40));
    let next = repo.path("next");
    wait::until(LIMIT, "a restore of the new cluster", || {
        let args = [
            "restore",
            "--initial-cluster",
            &all,
            "--name",
            &names[2],
            "--data-dir",
            &next,
        ];
        repo.run(&args).code == 0
    });
}

#[test]
fn real_etcd_restores_the_snapshot_file() {
    let suite = "backups for etcd";
    let etcdutl = Tool::real(&need!(suite, programs::peer("etcd-3.5.1", "etcdutl")));
    let (etcd, repo) = (
        need!(suite, programs::etcd_reference()),
        Repository::folder(),
    );
    let server = repo.launch().start();
    fill(&repo.ctl(&server));
    put_v2(&server);
    until_stored(server.socket());
    let before = facts(&repo.ctl(&server));
    let (same, bumped) = (repo.path("same.db"), repo.path("bumped.db"));
    repo.ok(&["restore", "--snapshot", &same, "--bump-revision", "0"]);
    repo.refuses(&["restore", "--snapshot", &same], "exists");
    repo.ok(&["restore", "--snapshot", &bumped]);
    let restored = etcdutl.restore_and_boot(same.as_ref(), &etcd, &[]);
    assert_same(&facts(&repo.ctl(&restored)), &before);
    for (tool, program) in [(etcdutl, &etcd), (Tool::ours(&repo.quorate), &repo.quorate)] {
        let restored = tool.restore_and_boot(bumped.as_ref(), program, &[]);
        let all = json(
            &repo
                .ctl(&restored)
                .run(&["get", "", "--prefix", "-w", "json"]),
        );
        assert!(
            all["kvs"] == before.keys && all["header"]["revision"].as_u64() > Some(1_000_000_000)
        );
        assert_eq!(has_v2(&restored), program.name == "quorate");
    }
}

#[test]
fn encrypted_backups_open_with_their_key_alone_and_with_age() {
    let (age, repo) = (
        need!("age", programs::peer("age", "age")),
        Repository::folder(),
    );
    let run = |program: &str, args: &[&str]| {
        Command::new(age.path.with_file_name(program))
            .args(args)
            .output()
            .expect("it starts")
    };
    let [key, other] = ["key", "other"].map(|name| repo.path(name));
    for file in [&key, &other] {
        ok(run("age-keygen", &["-o", file]).into());
    }
    let public = ok(run("age-keygen", &["-y", &key]).into());
    let server = repo
        .launch()
        .flags(["--backup-recipients", public.trim()])
        .start();
    until_logged(&server, "latest backup passed");
    let noise: String = (0..30_000_u64)
        .map(|n| format!("{:x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
        .collect();
    ok(repo.ctl(&server).run_with(&["put", "large"], &noise));
    put(&repo, &server, "password", "in-plain-text");
    let before = keys(&repo.ctl(&server));
    drop(server);
    let mut opened = Vec::new();
    for file in repo
        .files("")
        .iter()
        .filter(|file| !text(file).ends_with(".tmp"))
    {
        let stored = std::fs::read(file).expect("a file");
        assert!(!String::from_utf8_lossy(&stored).contains("in-plain-text"));
        let plain = run("age", &["-d", "-i", &key, text(file)]);
        assert!(
            plain.stdout.starts_with(b"\x28\xb5\x2f\xfd"),
            "{file:?}: {plain:?}"
        );
        opened.extend(plain.stdout);
    }
    assert!(opened.len() > 131_072);
    assert!(repo.ok(&["list"]).contains("encrypted"));
    repo.refuses(
        &["verify"],
        "the checksums match, but the backups are encrypted",
    );
    let dir = repo.path("data");
    repo.refuses(
        &["restore", "--data-dir", &dir, "-i", &other],
        "another key",
    );
    repo.refuses(&["restore", "--dry-run"], "--identity");
    assert!(!std::fs::exists(dir).expect("an answer"));
    repo.ok(&["verify", "-i", &other, "-i", &key]);
    let restored = repo.boot(Launch::new(&repo.quorate), &["--identity", &key]);
    assert!(keys(&repo.ctl(&restored)) == before);
}

/// The fixture has two lines, of which the second is encrypted; `docs/internals/formats/backup.md` describes it.
#[test]
fn a_repository_of_format_1_opens() {
    let repo = Repository::folder();
    programs::unpack_fixture("backup-1", repo.dir.path());
    let key = repo.path("key.txt");
    repo.ok(&["verify", "-i", &key]);
    let planned = repo.ok(&["restore", "--dry-run", "-i", &key]);
    assert!(
        planned.contains("a test cluster, add --timeline 1, "),
        "{planned}"
    );
    let old = repo.boot(
        Launch::new(&repo.quorate),
        &["--timeline", "1", "--revision", "3"],
    );
    assert_eq!(keys(&repo.ctl(&old)), "a 1 b 2");
    let new = repo.boot(Launch::new(&repo.quorate), &["-i", &key]);
    assert_eq!(keys(&repo.ctl(&new)), "a 3 late 5 leased 4");
    assert!(has_v2(&new));
    assert_eq!(ok(repo.ctl(&new).run(&["user", "list"])), "ann\n");
    assert!(ok(repo.ctl(&new).run(&["lease", "list"])).starts_with("found 1 "));
}

#[test]
fn a_long_upload_interval_joins_writes_and_a_stop_uploads_them() {
    let repo = Repository::folder();
    let launch = |interval| {
        repo.launch()
            .environment("ETCD_BACKUP_UPLOAD_INTERVAL", interval)
    };
    for interval in ["0", "-1s", "99ms", "61m"] {
        let output = launch(interval).run_to_end().output;
        assert!(output.contains("between 100ms and 1h"), "{output}");
    }
    let mut server = launch("1h").start();
    until_logged(&server, "latest backup passed");
    wait::until(LIMIT, "writes that wait", || {
        ok(repo.ctl(&server).run(&["put", "a", "1"]));
        age(server.socket()) > 2.0
    });
    ok(repo.ctl(&server).run(&["put", "b", "2"]));
    server.stop(Signal::TERM).expect("it stops");
    assert_eq!(repo.restored_keys(&[]), "a 1 b 2");
}
