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
pub(super) fn round_trip(place: &Place) {
    let mut server = place.launch().start();
    let ctl = place.ctl(&server);
    until_logged(&server, "latest backup passed");
    fill(&ctl);
    put_v2(&server);
    ok(ctl.run(&["user", "add", "ann:secret"]));
    until_stored(server.socket());
    let before = facts(&ctl);
    server.kill();
    for line in ["1", "2"] {
        let restored = place.boot(
            place.launch(),
            &["--timeline", line, "--bump-revision", "0"],
        );
        assert_same(&facts(&place.ctl(&restored)), &before);
        assert!(has_v2(&restored));
        assert_eq!(ok(place.ctl(&restored).run(&["user", "list"])), "ann\n");
        until_logged(&restored, "latest backup passed");
        assert!(metric_as::<f64>(restored.socket(), "quorate_backup_proof_age_seconds") < 60.0);
    }
    let listed = json(&place.run(&["list", "-w", "json"]));
    assert_eq!(
        listed["lines"][2]["spans"][0]["to"]["revision"],
        before.revision
    );
    assert!(place.ok(&["verify"]).ends_with("The backups are intact.\n"));
}

#[test]
fn a_folder_brings_back_keys_history_leases_users_and_v2() {
    round_trip(&Place::folder());
}

#[test]
fn a_time_or_a_revision_is_restored_and_the_old_line_stays_as_it_was() {
    let place = Place::folder();
    let mut server = place.launch().start();
    let first = put(&place, &server, "a", "1");
    put(&place, &server, "b", "2");
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("a time");
    let now = format!("@{}.{:03}", now.as_secs(), now.subsec_millis());
    let shown = place.ok(&["restore", "--at", &now, "--dry-run"]);
    let shown = shown
        .lines()
        .next()
        .and_then(|line| line.strip_prefix("time:"))
        .expect("a time");
    let (local, zone) = shown.trim().rsplit_once(' ').expect("a zone");
    assert!(["+01:00", "+02:00"].contains(&zone), "{shown}");
    ok(place.ctl(&server).run(&["del", "", "--prefix"]));
    // A stop waits for the store.
    server.stop(Signal::TERM).expect("it stops");
    let files = place.files("");

    let plain = || Launch::new(&place.quorate);
    assert_eq!(keys(&place.ctl(&place.boot(plain(), &[]))), "");
    let early = place.boot(plain(), &["--revision", &first.to_string()]);
    assert_eq!(keys(&place.ctl(&early)), "a 1");
    let heir = place.boot(place.launch(), &["--at", shown.trim()]);
    assert_eq!(keys(&place.ctl(&heir)), "a 1 b 2");
    until_stored(heir.socket());
    let listed = place.ok(&["list", "--timeline", "2"]);
    assert!(listed.contains("), 2 keys\n"), "{listed}");
    assert_eq!(put(&place, &heir, "c", "3"), 1_000_000_004);
    let stale = place.ctl(&heir).run(&["get", "a", "--rev", "3"]);
    assert!(stale.err.contains("compacted"), "{stale:?}");
    assert!(place.files("").starts_with(&files));
    assert_eq!(keys(&place.ctl(&place.boot(plain(), &[]))), "a 1 b 2 c 3");
    // Clients of the heir must notice a second restore, too.
    let second = place.boot(plain(), &["--timeline", "1", "--revision", "2"]);
    assert_eq!(
        metric(second.socket(), "etcd_debugging_mvcc_current_revision"),
        2_000_000_002
    );
    // In the hour that occurs twice, only a time with its zone is one.
    let again = place.run(&["restore", "--at", local, "--dry-run"]);
    assert!(
        again.out.contains(shown) || again.err.contains("occurs twice"),
        "{again:?}"
    );
    place.ok(&["verify"]);
}

/// Starts a member without any `--initial-*` flag, because the restored data has the membership.
fn start_restored(member: &mut Member, place: &Place) {
    let mut flags = member.basic_flags();
    flags.retain(|flag| !flag.starts_with("--initial-"));
    let mut command = member.quorate("");
    command.args(flags).envs(place.environment());
    member.spawn_command(&mut command).expect("it starts");
}

#[test]
fn a_cluster_that_changes_leaders_and_vanishes_comes_back_as_three_members() {
    let place = Place::folder();
    let plan = Plan::with(Parameters::plain(3)).flags(["--backup-url", &place.url]);
    let mut cluster = plan.start().expect("a cluster");
    until_stored(cluster.address(cluster.leader().expect("a leader")));
    for round in 0..4 {
        let leader = cluster.leader().expect("a leader");
        let ctl = Ctl::ours(&place.quorate, cluster.address(leader).to_string());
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
    let listed = json(&place.run(&["list", "-w", "json"]));
    assert_eq!(
        listed["lines"][0]["spans"][0]["to"]["revision"], 21,
        "{listed}"
    );
    place.ok(&["verify"]);

    let mut cluster = Plan::with(Parameters::plain(3))
        .prepare()
        .expect("new members");
    let all = cluster.initial_cluster();
    let names = [0, 1, 2].map(|member| cluster[member].name.clone());
    let dirs = [0, 1, 2].map(|member| cluster.data_dir(member));
    let restore = |member: usize, more: &[&str]| {
        let own = ["--name", &names[member], "--data-dir", text(&dirs[member])];
        place.run(&[&["restore", "--initial-cluster", &all], &own[..], more].concat())
    };
    let [said, _] = [0, 1].map(|member| ok(restore(member, &[])));
    let (_, flags) = said.split_once("restore them with ").expect("advice");
    let (flags, _) = flags.split_once('.').expect("a sentence");
    assert!(flags.starts_with("--timeline 1 --index "), "{said}");
    start_restored(&mut cluster[0], &place);
    start_restored(&mut cluster[1], &place);
    wait::until(LIMIT, "the new line", || {
        place.run(&["restore", "--dry-run", "--timeline", "2"]).code == 0
    });

    // The third member comes late, and must not found a cluster of its own.
    for point in [&[][..], &["--timeline", "1"]] {
        let answer = restore(2, point);
        assert!(answer.code != 0 && answer.err.contains(flags), "{answer:?}");
    }
    ok(restore(2, &flags.split(' ').collect::<Vec<_>>()));
    start_restored(&mut cluster[2], &place);
    let ctl = |member: usize| Ctl::ours(&place.quorate, cluster.address(member).to_string());
    wait::until(LIMIT, "a write", || {
        ctl(2).run(&["put", "0/0", "v"]).code == 0
    });
    assert!((0..3).all(|member| keys(&ctl(member)).split(' ').count() == 40));
    let next = place.path("next");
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
        place.run(&args).code == 0
    });
}

#[test]
fn real_etcd_restores_the_snapshot_file() {
    let suite = "backups for etcd";
    let etcdutl = Tool::real(&need!(suite, programs::peer("etcd-3.5.1", "etcdutl")));
    let (etcd, place) = (need!(suite, programs::etcd_reference()), Place::folder());
    let server = place.launch().start();
    fill(&place.ctl(&server));
    put_v2(&server);
    until_stored(server.socket());
    let before = facts(&place.ctl(&server));
    let (same, bumped) = (place.path("same.db"), place.path("bumped.db"));
    place.ok(&["restore", "--snapshot", &same, "--bump-revision", "0"]);
    place.refuses(&["restore", "--snapshot", &same], "exists");
    place.ok(&["restore", "--snapshot", &bumped]);
    let restored = etcdutl.restore_and_boot(same.as_ref(), &etcd, &[]);
    assert_same(&facts(&place.ctl(&restored)), &before);
    for (tool, program) in [
        (etcdutl, &etcd),
        (Tool::ours(&place.quorate), &place.quorate),
    ] {
        let restored = tool.restore_and_boot(bumped.as_ref(), program, &[]);
        let all = json(
            &place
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
    let (age, place) = (need!("age", programs::peer("age", "age")), Place::folder());
    let run = |program: &str, args: &[&str]| {
        Command::new(age.path.with_file_name(program))
            .args(args)
            .output()
            .expect("it starts")
    };
    let [key, other] = ["key", "other"].map(|name| place.path(name));
    for file in [&key, &other] {
        ok(run("age-keygen", &["-o", file]).into());
    }
    let public = ok(run("age-keygen", &["-y", &key]).into());
    let server = place
        .launch()
        .flags(["--backup-recipients", public.trim()])
        .start();
    until_logged(&server, "latest backup passed");
    let noise: String = (0..30_000_u64)
        .map(|n| format!("{:x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)))
        .collect();
    ok(place.ctl(&server).run_with(&["put", "large"], &noise));
    put(&place, &server, "password", "in-plain-text");
    let before = keys(&place.ctl(&server));
    drop(server);
    let mut opened = Vec::new();
    for file in place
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
    assert!(place.ok(&["list"]).contains("encrypted"));
    place.refuses(
        &["verify"],
        "the checksums match, but the backups are encrypted",
    );
    let dir = place.path("data");
    place.refuses(
        &["restore", "--data-dir", &dir, "-i", &other],
        "another key",
    );
    place.refuses(&["restore", "--dry-run"], "--identity");
    assert!(!std::fs::exists(dir).expect("an answer"));
    place.ok(&["verify", "-i", &other, "-i", &key]);
    let restored = place.boot(Launch::new(&place.quorate), &["--identity", &key]);
    assert!(keys(&place.ctl(&restored)) == before);
}

/// The fixture has two lines, of which the second is encrypted; `docs/formats/backup.md` describes it.
#[test]
fn a_repository_of_format_1_opens() {
    let place = Place::folder();
    programs::unpack_fixture("backup-1", place.dir.path());
    let key = place.path("key.txt");
    place.ok(&["verify", "-i", &key]);
    let planned = place.ok(&["restore", "--dry-run", "-i", &key]);
    assert!(
        planned.contains("a test cluster, add --timeline 1, "),
        "{planned}"
    );
    let old = place.boot(
        Launch::new(&place.quorate),
        &["--timeline", "1", "--revision", "3"],
    );
    assert_eq!(keys(&place.ctl(&old)), "a 1 b 2");
    let new = place.boot(Launch::new(&place.quorate), &["-i", &key]);
    assert_eq!(keys(&place.ctl(&new)), "a 3 late 5 leased 4");
    assert!(has_v2(&new));
    assert_eq!(ok(place.ctl(&new).run(&["user", "list"])), "ann\n");
    assert!(ok(place.ctl(&new).run(&["lease", "list"])).starts_with("found 1 "));
}

#[test]
fn a_long_upload_interval_joins_writes_and_a_stop_uploads_them() {
    let place = Place::folder();
    let launch = |interval| {
        place
            .launch()
            .environment("ETCD_BACKUP_UPLOAD_INTERVAL", interval)
    };
    for interval in ["0", "-1s", "99ms", "61m"] {
        let output = launch(interval).run_to_end().output;
        assert!(output.contains("between 100ms and 1h"), "{output}");
    }
    let mut server = launch("1h").start();
    until_logged(&server, "latest backup passed");
    wait::until(LIMIT, "writes that wait", || {
        ok(place.ctl(&server).run(&["put", "a", "1"]));
        age(server.socket()) > 2.0
    });
    ok(place.ctl(&server).run(&["put", "b", "2"]));
    server.stop(Signal::TERM).expect("it stops");
    assert_eq!(place.restored_keys(&[]), "a 1 b 2");
}
