//! Misplaced data directories. A member must not start empty when its data is elsewhere, or
//! acknowledge writes to files that were moved or deleted.

use conformance::cluster::admin;
use conformance::server::{Launch, Server};
use conformance::{need, programs, wait};
use rustix::process::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SUITE: &str = "the place of the data";

#[test]
fn no_cluster_is_founded_beside_the_data_of_etcd() {
    let program = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd("etcd-3.4"));
    let folder = tempfile::tempdir().expect("a folder");
    let [old, own] = ["default", "default.etcd"].map(|name| folder.path().join(name));
    Launch::new(&etcd).data_dir(&old).start().kill();
    for wrong in [&own, folder.path(), &old.join("data")] {
        let ended = Launch::new(&program).data_dir(wrong).run_to_end();
        assert_eq!(ended.shell_status(), 1);
        let advice = format!("--data-dir={}", old.display());
        assert!(ended.output.contains(&advice), "{}", ended.output);
        assert!(!wrong.join("member").exists());
    }

    // A member that has data starts regardless of sibling directories.
    let aside = folder.path().join("default.old");
    fs::rename(&old, &aside).expect("a move");
    let mut server = Launch::new(&program).data_dir(&own).start();
    server.kill();
    fs::rename(&aside, &old).expect("a move");
    server.start_again().expect("it starts");
}

#[test]
fn a_member_whose_directory_is_gone_stops() {
    let program = need!(SUITE, programs::quorate());
    let losses: [fn(&Path, &Path); 5] = [
        |data, _| fs::remove_dir_all(data).expect("a removal"),
        |data, _| fs::rename(data, data.with_extension("old")).expect("a move"),
        |data, _| {
            let copy = data.join("copy");
            fs::create_dir_all(copy.join("store/some")).expect("a folder");
            let (here, exchange) = (rustix::fs::CWD, rustix::fs::RenameFlags::EXCHANGE);
            rustix::fs::renameat_with(here, copy, here, data.join("member"), exchange)
                .expect("a swap");
        },
        |_, log| remove_files(log, ""),
        |_, log| remove_files(log, ".wal"),
    ];
    for lose in losses {
        let folder = tempfile::tempdir().expect("a folder");
        let [data, log] = ["data", "log"].map(|name| folder.path().join(name));
        let launch = Launch::new(&program).data_dir(&data);
        let mut server: Server = launch
            .flags([format!("--wal-dir={}", log.display())])
            .start();
        // Wait for the spare files, because a rename would make a concurrent removal fail.
        wait::until(Duration::from_secs(60), "the spares", || {
            files(&log, ".spare").len() == 4
        });
        lose(&data, &log);
        assert_eq!(server.wait_end().expect("it stops").code(), Some(66));
        assert!(server.log().contains("put it back and start the member"));
    }
}

#[test]
fn a_member_whose_volume_is_moved_on_the_host_stops() {
    use std::os::unix::fs::PermissionsExt as _;

    let mut program = need!(SUITE, programs::quorate());
    let folder = tempfile::tempdir().expect("a folder");
    let [volume, data, script] = ["volume", "data", "run"].map(|name| folder.path().join(name));
    for dir in [&volume, &data] {
        fs::create_dir(dir).expect("a folder");
    }
    let inside = format!(r#"mount --bind {volume:?} {data:?} && exec "$0" "$@""#);
    let text = format!(
        "#!/bin/sh\nexec unshare --mount /bin/sh -c '{inside}' {:?} \"$@\"\n",
        program.path
    );
    fs::write(&script, text).expect("a script");
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).expect("its mode");
    program.path = script;
    let mut server = Launch::new(&program).data_dir(&data).start();

    // A new file also changes the volume's change time. A second covers a check.
    fs::write(volume.join("note"), "").expect("a file");
    std::thread::sleep(Duration::from_secs(1));
    admin::put(server.socket(), "key", "value".into()).expect("it still serves");

    fs::rename(&volume, volume.with_extension("old")).expect("a move");
    fs::create_dir(&volume).expect("a folder");
    assert_eq!(server.wait_end().expect("it stops").code(), Some(66));
}

#[test]
fn a_stopping_member_harms_neither_its_moved_directory_nor_the_replacement() {
    let program = need!(SUITE, programs::quorate());
    let folder = tempfile::tempdir().unwrap();
    let [data, old, copy] = ["data", "old", "copy"].map(|name| folder.path().join(name));
    let member = data.join("member");
    let mut server = Launch::new(&program).data_dir(&data).start();
    admin::put(server.socket(), "key", "first".into()).unwrap();
    server.stop_with_checkpoint();
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .args([&member, &copy])
        .status();
    assert!(copied.unwrap().success());

    server.start_again().unwrap();
    admin::put(server.socket(), "key", "second".into()).unwrap();
    fs::rename(&member, &old).unwrap();
    fs::rename(&copy, &member).unwrap();
    assert_eq!(server.stop(Signal::TERM).unwrap().code(), Some(66));

    let mut stored_value = || {
        server.start_again().unwrap();
        let value = admin::get(server.socket(), "key").unwrap().unwrap();
        server.kill();
        value
    };
    assert_eq!(stored_value(), "first");
    fs::remove_dir_all(&member).unwrap();
    fs::rename(&old, &member).unwrap();
    assert_eq!(stored_value(), "second");
}

fn files(dir: &Path, end: &str) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir)
        .expect("a listing")
        .flatten()
        .map(|entry| entry.path());
    paths
        .filter(|path| path.to_string_lossy().ends_with(end))
        .collect()
}

fn remove_files(dir: &Path, end: &str) {
    for file in files(dir, end) {
        fs::remove_file(file).expect("a removal");
    }
}
