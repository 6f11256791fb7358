//! Runs the commands that `status` prints for members of `quorate init --dir`.

use conformance::cluster::{Member, Parameters};
use conformance::witness::Store;

use super::*;

fn status(member: &Member, code: i32, kinds: &[&str]) -> Value {
    expect_with(
        &member.program,
        &format!("--dir {}", member.path("m").display()),
        code,
        kinds,
    )
}

/// Runs a finding's commands on the member's host. The last one starts the member.
fn follow(member: &mut Member, finding: &Value) {
    let commands: Vec<String> = serde_json::from_value(finding["commands"].clone()).unwrap();
    let (start, before) = commands.split_last().unwrap();
    for command in before {
        let answer = shell(
            &member.program,
            &command.replace("quorate recover", "quorate recover --yes"),
        );
        assert_eq!(answer.code, 0, "{command}: {answer:?}");
    }
    wait::until(TIMEOUT, "the exit", || member.has_ended());
    member.kill();
    member
        .spawn_command(&mut member.quorate(start.strip_prefix("quorate ").unwrap()))
        .unwrap();
    member.ready();
}

#[test]
fn the_advice_leads_from_lost_data_and_a_lost_quorum_to_a_healthy_cluster() {
    let mut cluster = Plan::with(Parameters::managed(3)).start().unwrap();
    let [a, b, c] = &mut cluster.members[..] else {
        unreachable!()
    };
    a.ctl("put k v");
    c.kill();
    c.delete("m/data");
    let report = status(c, 1, &["member-unreachable"]);
    assert_eq!(report["findings"][0]["remedy"], "restart-or-replace");
    follow(c, &report["findings"][0]);
    status(c, 0, &[]);

    b.kill();
    c.kill();
    c.delete("m/data");
    c.respawn();
    a.respawn();
    let kinds = ["no-quorum", "member-unreachable", "member-waiting"];
    status(c, 2, &kinds);
    let report = status(a, 2, &kinds);
    c.kill();
    follow(a, &report["findings"][0]);

    b.respawn();
    assert_eq!(b.until_exit(), 1);
    let report = status(b, 1, &["member-fenced"]);
    follow(b, &report["findings"][0]);
    status(b, 0, &["even-voters", "no-witness"]);
    assert_eq!(b.ctl("get k"), "k\nv\n");
}

#[test]
fn the_advice_for_a_cold_start_works_and_the_option_is_reported() {
    let mut cluster = Plan::with(Parameters::managed(2))
        .witness_in(Store::quorate())
        .start()
        .unwrap();
    let report = status(&cluster.members[0], 0, &[]);
    // The leader goes first, because it would claim the witness sooner.
    let leader = usize::from(report["leader"] == cluster.members[1].id());
    cluster.pause(leader).unwrap();
    cluster.kill(1 - leader);
    cluster.kill(leader);
    let member = &mut cluster.members[1 - leader];
    member.respawn();
    let report = status(
        member,
        2,
        &["no-quorum", "witness-cold-start", "member-unreachable"],
    );
    follow(member, &report["findings"][1]);
    let report = status(
        member,
        1,
        &["only-one-copy", "member-unreachable", "member-notice"],
    );
    assert_eq!(report["findings"][2]["values"][2], "witness-cold-start");
}
