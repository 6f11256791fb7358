//! After `kill -9` or a full disk, the same `init` or `join` completes.

use std::time::Instant;

use conformance::suite::{self, Rng};

use super::*;

/// Files in the order of their creation, then output of `join`.
const STEPS: [&str; 9] = [
    "setup.json",
    "pki",
    "pki/peer.pem",
    "admin/client.key",
    "etcd.conf",
    "data",
    "data/member",
    "has added this machine",
    "as a learner",
];

/// Kills the command `delay` after `step`, or when it is complete.
fn kill_at(node: &mut Member, step: &str, delay: Duration) {
    let begun = Instant::now();
    while !node.path("m").join(step).exists() {
        let log = node.last_log();
        if log.contains(step) || log.contains("is ready at") {
            break;
        }
        assert!(
            node.exit_status().is_none() && begun.elapsed() < LIMIT,
            "{step}"
        );
        std::thread::sleep(Duration::from_micros(200));
    }
    std::thread::sleep(delay);
    node.kill();
}

fn interrupt_both(step: &str, delay: Duration) {
    println!("kill {delay:?} after {step}");
    let [mut one, mut two] = [1, 2].map(Member::at);
    one.spawn("init");
    kill_at(&mut one, step, delay);
    assert_has(&one.restart(), "1 voter");
    assert_has(&one.ctl("auth status"), "Status: true");
    one.ctl("put a b");
    two.spawn(&format!("join {}", one.token()));
    kill_at(&mut two, step, delay);
    // Once it has run, it may be one of two voters.
    if !two.path("m/data").exists() {
        one.ctl("put quorum kept");
    }
    assert_has(&two.restart(), "2 voters");
    assert_eq!(two.ctl("get a"), "a\nb\n");
    assert_eq!(one.member_count(), 2);
}

#[test]
fn the_same_command_completes_after_a_kill_at_each_step() {
    for step in STEPS {
        interrupt_both(step, Duration::ZERO);
    }
}

#[test]
#[ignore = "takes minutes, with a fresh seed"]
fn the_same_command_completes_after_a_kill_at_any_time() {
    let mut rng = Rng(suite::seed());
    println!("QUORATE_SEED={}", rng.0);
    for step in STEPS
        .iter()
        .cycle()
        .take(suite::number("QUORATE_ROUNDS", 90) as usize)
    {
        let scale = 1000 << rng.below(10);
        interrupt_both(step, Duration::from_micros(rng.below(scale)));
    }
}

/// Runs `line` on a disk that grows after each failure, so that each write fails in turn.
fn on_growing_disk(node: &mut Member, line: &str, check: impl Fn()) -> Result<String, String> {
    let script =
        "mkdir m && mount -t tmpfs tmpfs m && echo >m/other && echo Done && exec sleep 600";
    let mut holder = Process::spawn(
        node.wrapped("unshare --mount", "sh".as_ref(), "-c")
            .arg(script),
    );
    holder.until("Done")?;
    node.wrapper = format!("nsenter --mount --wd --target {}", holder.child.id());
    let resize = |node: &Member, kib: u32| {
        let mut mount = node.wrapped(&node.wrapper, "mount".as_ref(), "-o");
        ok(mount
            .arg(format!("remount,size={kib}k"))
            .arg(node.path("m")));
    };
    for kib in (4..=60).step_by(4) {
        resize(node, kib);
        node.spawn(line);
        let said = node.outcome().expect_err("the disk is full");
        assert_has(&said.to_lowercase(), "no space left");
        assert_ne!(node.until_exit(), 0);
        check();
    }
    resize(node, 1 << 20);
    Ok(node.restart())
}

#[test]
fn the_same_command_completes_after_a_full_disk() {
    assert_has(
        &need!(SUITE, on_growing_disk(&mut Member::at(1), "init", || ())),
        "quorate join",
    );
    let ([one], mut two) = (cluster(""), Member::at(2));
    let has_quorum = || one.identity("m/admin").put(&one, "a").expect("a quorum");
    let said = on_growing_disk(&mut two, &format!("join {}", one.token()), has_quorum);
    assert_has(&need!(SUITE, said), "2 voters");
    assert_eq!(one.member_count(), 2);
}
