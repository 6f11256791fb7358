//! Migration of directories created by `snapshot restore`, `etcdctl backup`, `etcdutl migrate` and
//! container image builds.

use super::*;
use rustix::process::Signal;

fn tool(program: &Program, api: &str, words: &[&str]) -> CommandOutput {
    let mut command = Command::new(&program.path);
    command.env("ETCDCTL_API", api).args(words);
    command.output().expect("it starts").into()
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a plain name")
}

#[test]
fn what_etcd_has_restored_is_taken_over() {
    for folder in ["etcd-3.2", "etcd-3.4", "etcd-3.5.1"] {
        let suite = "takeover of a restored directory";
        let mut programs = need!(suite, Programs::of(folder));
        let etcdctl = need!(suite, programs::peer(folder, "etcdctl"));
        let source = programs.launch().start();
        // A snapshot has no v2 keys.
        programs.release = "3.6";
        programs.fill(source.socket(), 0);
        let scratch = tempfile::tempdir().expect("a folder");
        let (file, dir) = (scratch.path().join("file"), scratch.path().join("data"));
        let endpoint = format!("--endpoints={}", source.address());
        done(
            &tool(
                &etcdctl,
                "3",
                &[ROOT, &endpoint, "snapshot", "save", text(&file)],
            ),
            "",
        );
        done(
            &tool(
                &etcdctl,
                "3",
                &["snapshot", "restore", text(&file), "--data-dir", text(&dir)],
            ),
            "",
        );
        let restored = Launch::new(&programs.ours).data_dir(&dir).start();
        let [was, is] = [&source, &restored].map(|server| programs.picture(server.socket()));
        for part in ["/keys", "/revision", "/leases", "/users"] {
            assert_eq!(is.pointer(part), was.pointer(part), "{folder}: {part}");
        }
        assert_eq!(
            is["members"][0]["peerURLs"],
            serde_json::json!([format!("http://{}", restored.peer_address())])
        );
        assert_eq!(is["members"].as_array().map(Vec::len), Some(1));
    }
}

/// Makes a backup of the running `source` with `etcdctl`, and starts our program on it.
fn backup_starts(
    programs: &Programs,
    source: &Server,
    etcdctl: &Program,
    before: &[&str],
) -> Server {
    for number in 0..25 {
        let path = format!("/v2/keys/queue?value={number}");
        assert_eq!(
            http(source.socket(), "POST", &path, "").expect("v2").status,
            201
        );
    }
    // etcd 3.3 omits entries, so the keys created by `POST` get different names.
    let keys = |server: &Server| {
        let listed = http_get(server.socket(), "/v2/keys/queue?sorted=true").expect("v2");
        let listed: Value = serde_json::from_str(&listed.body).expect("JSON");
        let nodes = listed["node"]["nodes"].as_array().expect("nodes").iter();
        nodes.map(|node| node["value"].clone()).collect::<Vec<_>>()
    };
    let expected = keys(source);
    // etcd leaves the last entry out if it does not know yet that it is committed.
    http(source.socket(), "PUT", "/v2/keys/last", "").expect("v2");
    let launch = || {
        Launch::new(&programs.ours)
            .flags(QUICK)
            .flags(["--enable-v2"])
    };
    let mut copy = launch().flags(["--force-new-cluster"]).prepare();
    let (from, to) = (text(source.data_dir()), text(copy.data_dir()));
    let words = [before, &["backup", "--data-dir", from, "--backup-dir", to]].concat();
    done(&tool(etcdctl, "2", &words), "");
    assert_ne!(
        tool(etcdctl, "2", &words).code,
        0,
        "a backup is not overwritten"
    );
    let ended = launch().data_dir(copy.data_dir()).run_to_end();
    assert!(
        ended
            .output
            .contains("start it once with --force-new-cluster"),
        "{ended:?}"
    );
    copy.start_again()
        .unwrap_or_else(|why| panic!("{}: {why}", etcdctl.name));
    assert_eq!(keys(&copy), expected, "{}", etcdctl.name);
    let members = admin::member_list(copy.socket()).expect("members");
    assert!(
        members.len() == 1 && members[0].peer_ur_ls == [format!("http://{}", copy.peer_address())],
        "{members:?}"
    );
    programs.ctl(copy.socket(), "put after backup");
    copy
}

#[test]
fn a_backup_of_the_old_etcdctl_starts_a_member() {
    for folder in ["etcd-3.2", "etcd-3.3", "etcd-3.4", "etcd-3.5.1"] {
        let suite = "takeover of a backup";
        let programs = need!(suite, Programs::of(folder));
        let etcdctl = need!(suite, programs::peer(folder, "etcdctl"));
        for snapshots in [None, Some("--snapshot-count=17")] {
            let source = programs.launch().flags(snapshots).start();
            backup_starts(&programs, &source, &etcdctl, &[]);
        }
    }
}

#[test]
fn our_backup_of_a_running_member_starts_a_member_of_another_cluster() {
    let ours = need!("our etcdctl backup", programs::quorate());
    let programs = Programs {
        ours: ours.clone(),
        theirs: ours.clone(),
        release: "3.5",
    };
    let mut source = programs.launch().start();
    programs.ctl(source.socket(), "put in-store x");
    source.stop(Signal::TERM).expect("it stops");
    source.start_again().expect("it serves");
    programs.ctl(source.socket(), "put in-log x");
    let copy = backup_starts(&programs, &source, &ours, &["etcdctl"]);
    let keys = programs.ctl(copy.socket(), "get --prefix in- --keys-only");
    assert_eq!(keys, "in-log\n\nin-store\n\n");
    let cluster = |server: &Server| {
        admin::status(server.socket())
            .expect("a status")
            .header
            .map(|h| h.cluster_id)
    };
    assert_ne!(cluster(&copy), cluster(&source));
}

#[test]
fn etcdutl_migrate_sets_the_storage_version_or_leads_back() {
    let programs = need!("etcdutl migrate", Programs::of("etcd-3.5.1"));
    let mut server = programs.launch().start();
    let dir = server.data_dir().to_owned();
    programs.fill(server.socket(), 0);
    let picture = programs.picture(server.socket());
    let migrate = |more: &[&str], code, said: &str| {
        let words = [
            &[
                "etcdutl",
                "migrate",
                "--data-dir",
                text(&dir),
                "--target-version",
            ],
            more,
        ]
        .concat();
        let answer = tool(&programs.ours, "3", &words);
        assert!(
            answer.code == code && (answer.out.clone() + &answer.err).contains(said),
            "{more:?}: {answer:?}"
        );
    };
    migrate(&["3.6"], 1, "used by a running etcd");
    server.stop(Signal::TERM).expect("it stops");
    migrate(
        &["3"],
        128,
        r#"wrong target version format, expected "X.Y", got "3""#,
    );
    migrate(
        &["3.4"],
        128,
        r#"target version "3.4" not supported. Minimal "3.5""#,
    );
    migrate(&["3.a"], 128, r#"strconv.ParseInt: parsing "a""#);
    migrate(&["3.9"], 1, r#"version "3.8.0" is not supported"#);
    migrate(&["3.5"], 0, "storage version up-to-date");
    migrate(&["3.6"], 0, "updated storage version");
    let file = dir.join("member/snap/db");
    done(
        &tool(
            &programs.ours,
            "3",
            &["etcdutl", "snapshot", "status", text(&file)],
        ),
        "3.6.0",
    );
    migrate(&["3.5"], 0, "updated storage version");
    for program in [&programs.theirs, &programs.ours, &programs.theirs] {
        if dir.join("member/store").exists() {
            migrate(&["3.8"], 1, r#"version "3.8.0" is not supported"#);
            migrate(&["3.5"], 0, "was rolled back to etcd 3.5");
        }
        server.switch_to(program);
        server.start_again().unwrap_or_else(|why| panic!("{why}"));
        assert_eq!(programs.picture(server.socket()), picture);
        server.kill();
    }
}

/// An overlayfs mount that makes the content of a directory its lower layer.
struct Overlay<'a> {
    dir: &'a Path,
    _upper: tempfile::TempDir,
}

impl<'a> Overlay<'a> {
    fn over(dir: &'a Path) -> Result<Self, String> {
        let scratch = tempfile::tempdir().map_err(|why| why.to_string())?;
        let mut options = format!("redirect_dir=off,lowerdir={}", text(dir));
        for name in ["upperdir", "workdir"] {
            let path = scratch.path().join(name);
            std::fs::create_dir(&path).expect("a folder");
            options += &format!(",{name}={}", text(&path));
        }
        match Command::new("mount")
            .args(["-t", "overlay", "overlay", "-o", &options, text(dir)])
            .output()
        {
            Ok(output) if output.status.success() => Ok(Overlay {
                dir,
                _upper: scratch,
            }),
            failed => Err(format!("cannot mount overlayfs: {failed:?}")),
        }
    }
}

impl Drop for Overlay<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.dir).status();
    }
}

#[test]
fn data_in_a_lower_layer_of_overlayfs_is_migrated_and_rolled_back() {
    let suite = "takeover on overlayfs";
    let programs = need!(suite, Programs::of("etcd-3.5.1"));
    let mut server = programs.launch().start();
    let dir = server.data_dir().to_owned();
    programs.ctl(server.socket(), "put a b");
    server.stop(Signal::TERM).expect("it stops");
    std::fs::create_dir_all(dir.join("member/snap/old/copies")).expect("a folder");
    let mut serves = |program: &Program| {
        server.switch_to(program);
        server.start_again().unwrap_or_else(|why| panic!("{why}"));
        assert_eq!(programs.ctl(server.socket(), "get a"), "a\nb\n");
        server.kill();
    };
    let overlay = need!(suite, Overlay::over(&dir));
    let renamed = std::fs::rename(dir.join("member/snap"), dir.join("member/moved"));
    assert_eq!(
        renamed.map_err(|why| why.kind()),
        Err(std::io::ErrorKind::CrossesDevices)
    );
    serves(&programs.ours);
    for name in ["db", "old/copies"] {
        assert!(dir.join("member/etcd-kept").join(name).exists(), "{name}");
    }
    drop(overlay);
    // Now the lower layer gets Quorate's files.
    serves(&programs.ours);
    let _overlay = need!(suite, Overlay::over(&dir));
    done(&programs.migrate("back", &dir, &["--to=3.5"]), "etcd 3.5");
    serves(&programs.theirs);
    done(&programs.migrate("clean", &dir, &[]), "");
}
