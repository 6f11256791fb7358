//! The operator confirms that a member is new, while a member that could do so is down.

use conformance::cluster::joining;

use super::*;

/// Waits until `status` prints the confirmation for member 2, and returns it.
fn confirmation(ours: &Program, cluster: &Cluster) -> String {
    let line = format!("quorate status -w json --endpoints {}", cluster.address(0));
    wait::for_answer(TIMEOUT, "a command that confirms the member", || {
        let report: Value = serde_json::from_str(&shell(ours, &line).out).ok()?;
        let mut findings = report["findings"].as_array()?.iter();
        let finding = findings.find(|it| it["remedy"] == "confirm-first-start")?;
        Some(finding["commands"][0].as_str()?.to_owned())
    })
}

fn put(cluster: &Cluster, member: usize) {
    let put = || admin::put(cluster.address(member), "key", "value".into());
    admin::persist(TIMEOUT, put).expect("a put");
}

#[test]
fn a_confirmation_applies_only_to_the_founder_that_waits_for_it() {
    let ours = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&ours, 3);
    let initial = cluster.initial_cluster();
    let flags = ["--initial-cluster", &initial];
    cluster.start_with(0, &flags);
    cluster.start_with(1, &flags);
    put(&cluster, 0);
    put(&cluster, 1);
    cluster.kill(1);

    cluster.start_with(2, &flags);
    let stale = confirmation(&ours, &cluster);
    cluster.kill(2);
    assert_eq!(shell(&ours, &stale).err, "");
    cluster.start_with(2, &flags);
    // The member offers a command only after it has looked for a confirmation.
    let current = confirmation(&ours, &cluster);
    assert_ne!(current, stale);

    assert_eq!(shell(&ours, &current).err, "");
    put(&cluster, 2);

    // After the loss of its data, it is refused as before.
    cluster.kill(2);
    cluster.wipe(2).expect("no data");
    cluster.start_with(2, &flags);
    assert_ne!(cluster.wait_end(2).expect("it stops"), 0);
}

#[test]
fn a_confirmed_replacement_restores_the_quorum() {
    let ours = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&ours, 2);
    cluster.bootstrap(&["--strict-reconfig-check=false"]);
    let added = cluster.add_unstarted();
    let url = cluster[added].peer_url();
    admin::member_add(cluster.address(0), &url, false).expect("an addition");
    put(&cluster, 0);
    cluster.kill(1);

    let initial = cluster.initial_cluster();
    cluster.start_with(added, &joining(&initial));
    assert_eq!(shell(&ours, &confirmation(&ours, &cluster)).err, "");
    put(&cluster, added);
}
