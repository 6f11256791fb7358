//! `etcdctl lock`, `etcdctl elect` and `service register` under the same faults as the recipes.

use super::fixture::{Fixture, exit_status, run_all, signal, terminate};
use super::{SUITE, faults, wait};
use conformance::process::Process;
use conformance::{need, programs};
use rustix::process::Signal;
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

const TTL: Duration = Duration::from_secs(6);
/// Succeeds at the end of its input, and reports SIGTERM.
const SCRIPT: &str = "trap 'echo terminated; exit 3' TERM; exec 8<&0; cat <&8 & echo running; wait";

#[test]
fn the_built_in_commands_are_safe_under_faults() {
    run_all(
        quorate,
        &[
            faults::a_registration_returns_after_a_partition_and_ends_with_a_signal,
            faults::signals_work_during_a_partition,
            a_key_and_its_command_end_together,
            a_lost_lock_terminates_its_command,
            a_lock_survives_an_outage_of_the_cluster,
            an_unreachable_cluster_does_not_prevent_an_exit,
        ],
    );
}

fn quorate(name: &str) -> Command {
    let mut command = Command::new(need!(SUITE, programs::quorate()).path);
    let ttl = format!("--ttl={}", TTL.as_secs());
    match name {
        "register" => command.args(["service", name, &ttl]),
        "lock" => command.args(["etcdctl", name, &ttl]),
        _ => command.args(["etcdctl", name]),
    };
    command.env("QUORATE_ETCDCTL_CONF", "");
    command
}

fn lock(fixture: &Fixture) -> Process {
    let mut holder = fixture.start("lock", &["/app/l", "--", "sh", "-c", SCRIPT]);
    holder.until("running").unwrap();
    holder
}

fn register(fixture: &Fixture) -> Process {
    let mut instance = fixture.start(
        "register",
        &["web", "10.0.0.7:80", "--", "sh", "-c", SCRIPT],
    );
    instance.until("running").unwrap();
    instance.until("the instance is registered").unwrap();
    instance
}

fn finish_command(process: &mut Process) -> i32 {
    drop(process.child.stdin.take());
    exit_status(process)
}

fn a_key_and_its_command_end_together(fixture: &mut Fixture) {
    assert_eq!(terminate(&mut register(fixture)), 3);
    let mut failing = fixture.start("lock", &["/app/l", "--", "sh", "-c", "exit 7"]);
    assert_eq!(exit_status(&mut failing), 7);
    let mut leader = fixture.start("elect", &["/app/e", "candidate"]);
    leader.until("candidate").unwrap();
    fixture.invalidate_tokens();
    assert_eq!(terminate(&mut leader), 0);
    assert_eq!(fixture.count("/app/") + fixture.count("services/"), 0);

    // As in etcd, SIGTERM leaves the command running under its lock.
    let mut holder = lock(fixture);
    signal(&holder, Signal::TERM);
    fixture.wait_count("/app/l/", 1);
    assert_eq!(finish_command(&mut holder), 0);

    for parent in [lock(fixture), register(fixture)] {
        signal(&parent, Signal::KILL);
        wait("the command follows its parent", || {
            parent.log().contains("terminated")
        });
    }
}

fn a_lost_lock_terminates_its_command(fixture: &mut Fixture) {
    let mut holder = lock(fixture);
    let mut plain = fixture.start("lock", &["/app/plain"]);
    plain.until("/app/plain/").unwrap();
    fixture.relay.cut();
    holder.until("another client may acquire the lock").unwrap();
    assert_eq!(exit_status(&mut plain), 1);
    fixture.wait_count("/app/l/", 0);

    fixture.relay.heal();
    assert!(
        holder
            .until("session expired")
            .unwrap()
            .contains("terminated")
    );
    assert_eq!(exit_status(&mut holder), 1);
}

fn a_lock_survives_an_outage_of_the_cluster(fixture: &mut Fixture) {
    let mut holder = lock(fixture);
    fixture.server.kill();
    holder.until("cannot renew the lease").unwrap();
    fixture.server.start_again().unwrap();

    sleep(TTL * 3 / 2);
    assert_eq!(fixture.count("/app/l/"), 1);
    assert_eq!(finish_command(&mut holder), 0);
    assert_eq!(fixture.count("/app/l/"), 0);
}

fn an_unreachable_cluster_does_not_prevent_an_exit(fixture: &mut Fixture) {
    let mut holder = lock(fixture);
    fixture.server.kill();
    assert_eq!(finish_command(&mut holder), 0);
    holder
        .until("the key remains until its lease expires")
        .unwrap();

    for name in ["lock", "elect"] {
        // Without a login, the command waits for a connection indefinitely.
        let mut command = fixture.command(name, &["/app/l", "true"]);
        command.env("ETCDCTL_ENDPOINTS", fixture.server.address());
        let mut waiting = Process::spawn(command.env_remove("ETCDCTL_USER"));
        waiting.until("connection refused").unwrap();
        assert_eq!(terminate(&mut waiting), 1);
    }
}
