//! A sole member with corrupt files: when it starts, and what `quorate verify --salvage` saves.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use conformance::cluster::{Cluster, Parameters, Plan, admin};
use conformance::process;

fn sole_member(writes: &[&str]) -> Cluster {
    let cluster = Plan::with(Parameters::plain(1)).start().unwrap();
    write(&cluster, writes);
    cluster
}

fn write(cluster: &Cluster, lines: &[&str]) {
    for line in lines {
        cluster[0].ok(&format!(
            "etcdctl {line} --endpoints {}",
            cluster.address(0)
        ));
    }
}

fn files(cluster: &Cluster) -> BTreeMap<PathBuf, Vec<u8>> {
    let dirs = ["member/store", "member/wal"].map(|dir| cluster.data_dir(0).join(dir));
    let files = dirs
        .iter()
        .flat_map(|dir| fs::read_dir(dir).unwrap().flatten());
    files
        .map(|file| (file.path(), fs::read(file.path()).unwrap()))
        .collect()
}

/// Inverts a bit in each of the first `count` bytes of `text`, in the file whose path has this part.
fn damage(cluster: &Cluster, part: &str, text: &str, count: usize) {
    let found = files(cluster).into_iter().find_map(|(path, bytes)| {
        let at = bytes
            .windows(text.len())
            .position(|found| found == text.as_bytes())?;
        path.to_string_lossy()
            .contains(part)
            .then_some((path, bytes, at))
    });
    let (path, mut bytes, at) = found.expect(text);
    bytes[at..at + count].iter_mut().for_each(|byte| *byte ^= 4);
    fs::write(path, bytes).unwrap();
}

/// Salvages the member and starts it with the result. Returns the report, and the keys.
fn salvage(cluster: &mut Cluster) -> (String, Vec<String>) {
    let (before, file) = (files(cluster), cluster[0].path("intact.db"));
    let (dir, file) = (cluster.data_dir(0), file.display());
    let line = format!("verify {0} --salvage {0}/member/store/a.db", dir.display());
    let inside = process::run(&mut cluster[0].quorate(&line));
    assert!(
        inside.code == 1 && inside.err.contains("is inside"),
        "{inside:?}"
    );

    let line = format!("verify {} --salvage {file}", dir.display());
    let saved = process::run(&mut cluster[0].quorate(&line));
    let is_incomplete = saved.out.contains("LOST ") || saved.out.contains("DOUBT ");
    assert_eq!(saved.code, if is_incomplete { 3 } else { 0 }, "{saved:?}");
    assert!(files(cluster) == before, "the original has changed");
    let again = process::run(&mut cluster[0].quorate(&line));
    assert!(again.code == 1 && again.err.contains("exists"), "{again:?}");

    let line = format!("recover --yes --snapshot-file {file}");
    let recovered = cluster.run_with_options(0, &line, &[]);
    assert_eq!(recovered.code, 0, "{recovered:?}");
    cluster.start_again(0).unwrap();
    let keys = admin::keys_at(cluster.address(0), 0).unwrap().into_iter();
    let keys = keys.map(|kv| format!("{}={}", kv.key.escape_ascii(), kv.value.escape_ascii()));
    (saved.out, keys.collect())
}

#[test]
fn a_flipped_bit_in_the_newest_segment_costs_only_its_key() {
    let mut cluster = sole_member(&["put a outdated", "put a current", "put b damaged"]);
    let member = cluster.address(0);
    admin::compact_all(member).unwrap();
    cluster.stop(0).unwrap();
    damage(&cluster, "/seg-", "outdated", 1);
    damage(&cluster, "/seg-", "damaged", 1);

    cluster.start_again(0).unwrap();
    assert_eq!(admin::get(member, "a").unwrap().unwrap(), "current");
    assert!(admin::get(member, "b").is_err());
    assert_eq!(cluster.wait_end(0), Ok(1));

    cluster.start_again(0).unwrap();
    write(&cluster, &["put b new"]);
    assert_eq!(admin::get(member, "b").unwrap().unwrap(), "new");
}

#[test]
fn a_member_that_cannot_start_names_the_command_that_saves_its_intact_keys() {
    let mut cluster = sole_member(&[
        "put a intact",
        "put b destroyed",
        "put c older",
        "put c flipped",
        "put d superseded",
        "put d newer",
        "put e short-lived",
        "del e",
    ]);
    cluster.stop(0).unwrap();
    cluster.start_again(0).unwrap();
    write(&cluster, &["put f logged"]);
    cluster.kill(0);
    damage(&cluster, "/seg-", "destroyed", 9);
    for text in ["flipped", "superseded", "short-lived"] {
        damage(&cluster, "/seg-", text, 1);
    }
    cluster.start(0).unwrap();
    assert_eq!(cluster.wait_end(0), Ok(1));
    cluster.wait_log(0, "quorate verify DIR --salvage FILE");

    let (report, keys) = salvage(&mut cluster);
    assert_eq!(keys, ["a=intact", "d=newer", "f=logged"]);
    for line in [
        "changes to unknown keys between revision 2 and revision 4",
        "\"c\" at revision 5; the key is not in the file",
        "\"d\" at revision 6; its current value is saved",
        "\"e\" at revision 8",
        "every key whose mod_revision is below 4, and every key that the file lacks",
        "Saved 3 keys at revision 10",
    ] {
        assert!(report.contains(line), "{report}");
    }
}

#[test]
fn a_salvage_that_loses_nothing_succeeds() {
    let mut cluster = sole_member(&["put a 1"]);
    cluster.stop(0).unwrap();

    let (report, keys) = salvage(&mut cluster);
    assert_eq!(keys, ["a=1"]);
    assert!(report.contains("Every write up to revision 2"), "{report}");
}

#[test]
fn a_truncated_log_leaves_the_keys_of_the_last_checkpoint() {
    let mut cluster = sole_member(&["put a 1", "put b 2"]);
    cluster.stop(0).unwrap();
    for path in files(&cluster).into_keys() {
        if path.extension().is_some_and(|end| end == "wal") {
            fs::write(path, "").unwrap();
        }
    }

    let (report, keys) = salvage(&mut cluster);
    assert_eq!(keys, ["a=1", "b=2"]);
    assert!(report.contains("any writes after revision 3"), "{report}");
}

#[test]
fn a_lock_whose_deletion_is_cut_off_stays_released() {
    let mut cluster = sole_member(&[]);
    let grant = format!("etcdctl lease grant 600 --endpoints {}", cluster.address(0));
    let granted = cluster[0].ok(&grant);
    let lease = granted.split(' ').nth(1).expect("an ID");
    write(&cluster, &[&format!("put lock held --lease {lease}")]);
    write(&cluster, &["put a 1"]);
    cluster.stop(0).unwrap();
    let is_segment = |(path, _): &(PathBuf, _)| path.extension().is_some_and(|end| end == "seg");
    let (segment, before_deletion) = files(&cluster).into_iter().find(is_segment).unwrap();

    cluster.start_again(0).unwrap();
    write(&cluster, &[&format!("lease revoke {lease}")]);
    cluster.stop(0).unwrap();
    fs::write(segment, before_deletion).unwrap();

    let (report, keys) = salvage(&mut cluster);
    assert_eq!(keys, ["a=1"]);
    assert!(report.contains("\"lock\" is not in the file"), "{report}");
}

/// A transaction of `etcdctl` with one comparison and one operation.
fn write_if(cluster: &Cluster, comparison: &str, operation: &str) {
    let input = cluster[0].path("txn");
    fs::write(&input, format!("{comparison}\n\n{operation}\n\n\n")).unwrap();
    let line = format!("etcdctl txn --endpoints {}", cluster.address(0));
    let mut command = cluster[0].quorate(&line);
    let output = command
        .stdin(fs::File::open(input).unwrap())
        .output()
        .unwrap();
    assert!(output.stdout.starts_with(b"SUCCESS"), "{output:?}");
}

/// Runs `writes`, and kills the member. Its store is then as before them, whether or not it has
/// made a checkpoint meanwhile.
fn only_in_the_log(cluster: &mut Cluster, writes: impl FnOnce(&Cluster)) {
    cluster.stop(0).unwrap();
    let store = cluster.data_dir(0).join("member/store");
    let mut before = files(cluster);
    before.retain(|path, _| path.starts_with(&store));

    cluster.start_again(0).unwrap();
    writes(cluster);
    cluster.kill(0);
    for (path, bytes) in before {
        fs::write(path, bytes).unwrap();
    }
}

#[test]
fn the_log_changes_intact_keys_as_on_the_member_and_the_report_names_the_others() {
    let mut cluster = sole_member(&["put rotten decayed", "put updated 0", "put deleted 0"]);
    only_in_the_log(&mut cluster, |cluster| {
        write_if(cluster, r#"mod("rotten") = "2""#, "put compared 1");
        write(cluster, &["put rotten --ignore-value", "del rotten"]);
        write_if(cluster, r#"mod("updated") = "3""#, "put updated 1");
        write_if(cluster, r#"mod("updated") = "8""#, "put updated 2");
        write_if(cluster, r#"mod("deleted") = "4""#, "put deleted 1");
        write_if(cluster, r#"mod("deleted") = "10""#, "del deleted");
    });
    damage(&cluster, "/seg-", "decayed", 1);

    let (report, keys) = salvage(&mut cluster);
    assert_eq!(keys, ["compared=1", "updated=2"]);
    let line = "LOST     the value of \"rotten\" at revision 2; the key was deleted later";
    assert!(report.contains(line), "{report}");
    assert!(!report.contains("DOUBT    \""), "{report}");
}

#[test]
fn a_key_whose_write_depends_on_a_lost_value_is_named() {
    let mut cluster = sole_member(&["put rotten decayed", "put intact 1"]);
    only_in_the_log(&mut cluster, |cluster| {
        write_if(cluster, r#"value("rotten") = "decayed""#, "put dependent 1");
    });
    damage(&cluster, "/seg-", "decayed", 1);

    let (report, keys) = salvage(&mut cluster);
    assert_eq!(keys, ["intact=1"]);
    for line in [
        "LOST     the value of \"rotten\" at revision 2; the key is not in the file",
        "DOUBT    \"dependent\" may be missing, outdated, or present although deleted",
        "DOUBT    the revisions after 3",
    ] {
        assert!(report.contains(line), "{report}");
    }
    assert!(!report.contains("\"intact\""), "{report}");
}

#[test]
fn a_corrupt_entry_costs_only_the_writes_from_it_onward() {
    let mut cluster = sole_member(&["put a stored"]);
    only_in_the_log(&mut cluster, |cluster| {
        write(cluster, &["put b logged", "put c flipped"]);
    });
    damage(&cluster, ".wal", "flipped", 1);

    let (report, keys) = salvage(&mut cluster);
    assert_eq!(keys, ["a=stored", "b=logged"]);
    let line = "LOST     any writes after revision 3";
    assert!(report.contains(line), "{report}");
}

#[test]
fn a_very_long_list_of_keys_continues_in_a_file() {
    let mut cluster = sole_member(&["put rotten decayed"]);
    only_in_the_log(&mut cluster, |cluster| {
        for batch in 0..11 {
            let puts = Vec::from_iter((0..100).map(|at| format!("put key-{batch}-{at} 1")));
            write_if(cluster, r#"value("rotten") = "decayed""#, &puts.join("\n"));
        }
    });
    damage(&cluster, "/seg-", "decayed", 1);

    let (report, _) = salvage(&mut cluster);
    assert!(report.contains("101 more lines"), "{report}");
    let list = fs::read_to_string(cluster[0].path("intact.db.lost")).unwrap();
    assert_eq!(list.matches("DOUBT    \"key-").count(), 1100);
}
