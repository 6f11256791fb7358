//! The commands are killed at each of their changes, and then run again.

use conformance::{need, programs};

use super::{MAKE_NEWER, SUITE, assert_has, process_of, snapshot};
use crate::machine::Machine;

/// `write` precedes every step, and follows the creation of a temporary file.
const EACH_STEP: &[&str] = &["write"];
/// These surround the renames.
const WITHIN_STEPS: &[&str] = &["fsync", "/chown"];

const ERASE: &str = "set -e; ./quorate uninstall; userdel etcd
    rm -r /etc/etcd /var/lib/etcd /var/log/etcd /var/lib/quorate-agent";

fn machine() -> Machine {
    need!(SUITE, programs::peer("strace", "bin/strace"));
    let [machine] = need!(SUITE, Machine::self_installed(None));
    machine.bring_peer("strace");
    machine
}

/// Kills `command` at each use of `calls` in turn. Returns the number of kills.
fn kill_everywhere(
    machine: &Machine,
    command: &str,
    calls: &[&str],
    prepare: impl Fn(),
    recover: impl Fn(&str),
) -> usize {
    let mut kills = 0;
    for call in calls {
        for count in 1.. {
            prepare();
            let inject = format!("inject={call}:signal=KILL:when={count}");
            let line =
                format!("/opt/strace/bin/strace -o /dev/null -e {inject} {command}; echo $?");
            let output = machine.insist(&line);
            recover(&inject);
            if output.lines().last() == Some("0") {
                break;
            }
            assert_eq!(output.lines().last(), Some("137"), "{output}");
            kills += 1;
        }
    }
    kills
}

fn first_installation(calls: &[&str]) -> usize {
    let machine = machine();
    let complete = snapshot(&machine);
    let prepare = || drop(machine.insist(ERASE));
    kill_everywhere(&machine, "./quorate install", calls, prepare, |at| {
        machine.insist("./quorate install && cmp quorate /usr/bin/quorate");
        assert_eq!(snapshot(&machine), complete, "{at}");
    })
}

#[test]
#[ignore = "installs about 40 times"]
fn a_killed_installation_is_completed() {
    assert!(first_installation(EACH_STEP) >= 15);
    assert!(first_installation(WITHIN_STEPS) >= 10);
}

#[test]
fn a_killed_upgrade_keeps_a_working_binary_and_still_restarts_the_member() {
    let machine = machine();
    machine.insist(MAKE_NEWER);
    machine.insist("systemctl start etcd && etcdctl put k v");
    // systemd refuses a sixth start within 10 seconds.
    let prepare = || drop(machine.insist("systemctl reset-failed && ./quorate install"));

    let kills = kill_everywhere(&machine, "./newer install", EACH_STEP, prepare, |at| {
        assert_eq!(machine.insist("etcdctl get k"), "k\nv\n", "{at}");
        machine.insist("./newer install && ! ls -A /usr/bin | grep quorate-install");
        machine.insist(&format!(
            "cmp newer /proc/{}/exe",
            process_of(&machine, "etcd").trim()
        ));
    });
    assert!(kills >= 4);
}

#[test]
#[ignore = "installs about 10 times"]
fn a_killed_removal_is_completed() {
    let machine = machine();
    machine.insist("systemctl start etcd && etcdctl put k v");
    let prepare = || {
        machine
            .insist("./quorate install && systemctl reset-failed && systemctl enable --now etcd");
        assert_eq!(machine.insist("etcdctl get k"), "k\nv\n");
    };

    let kills = kill_everywhere(&machine, "quorate uninstall", EACH_STEP, prepare, |at| {
        machine.insist("test ! -e /usr/bin/quorate || quorate uninstall");
        let left = snapshot(&machine);
        assert!(
            !left.contains("/usr/bin") && !left.contains(".service"),
            "{at}\n{left}"
        );
        assert_has(
            &machine.refuse("systemctl status etcd"),
            "could not be found",
        );
    });
    assert!(kills >= 9);
}

#[test]
fn a_read_only_usr_is_named_and_a_second_run_completes_the_work() {
    let [machine] = need!(SUITE, Machine::with_binary(None));
    let units = "/usr/lib/systemd/system";
    machine.insist(&format!("mount --bind -o ro {units} {units}"));
    assert_has(&machine.refuse("./quorate install"), "is read-only");

    machine.insist(&format!("umount {units} && ./quorate install"));
    machine.insist("systemctl start etcd && etcdctl put k v");
}
