//! Commands work beside a pod's first process, which never exits meanwhile.

use conformance::cluster::admin;
use conformance::server::http_get;
use conformance::{need, programs};

use super::SUITE;
use super::hosts::Hosts;
use super::scaling::three_pods;

#[track_caller]
fn exec(pods: &Hosts, pod: usize, line: &str, code: i32, text: &str) {
    let mut command = pods.cluster.tool(pod, line);
    command
        .args(pods.cluster.options(pod))
        .envs(pods.environment.clone());
    let output = command.output().expect("it runs");
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.code() == Some(code) && printed.contains(text),
        "{line}: {printed}"
    );
}

#[test]
fn a_snapshot_replaces_a_running_cluster_and_the_fenced_pods_rejoin() {
    let (mut pods, _api, _) = three_pods(need!(SUITE, programs::quorate()));
    let save = format!(
        "etcdctl --endpoints={} snapshot save -",
        pods.cluster.address(0)
    );
    let snapshot = pods
        .cluster
        .tool(0, &save)
        .output()
        .expect("it runs")
        .stdout;
    let file = pods.cluster.files.text("snapshot");
    let recover = format!("recover --yes --snapshot-file={file}");
    std::fs::write(&file, &snapshot[512..]).expect("a file");
    exec(&pods, 0, &recover, 1, "cannot use the snapshot");
    std::fs::write(&file, snapshot).expect("a file");
    pods.cluster.etcdctl(0, "put later 1");

    for round in 1..=2 {
        exec(&pods, 0, &recover, 0, "Recovered");
        pods.await_ready(0..1);
        let probe = http_get(pods.metrics[0], "/readyz?delay=3600").expect("a response");
        assert_eq!(probe.status, 200);
        let revision = admin::revision(pods.cluster.address(0)).expect("a revision");
        assert_eq!(revision / 1_000_000_000, round);
        for pod in 1..3 {
            pods.await_reason(pod, &format!("exec db-{pod} -- quorate rejoin --set-aside"));
        }
    }
    exec(&pods, 0, "rejoin --set-aside", 1, "no quorum");
    for pod in 1..3 {
        exec(&pods, pod, "rejoin --set-aside", 0, "aside.1");
    }
    pods.verify(3);

    let aside = pods.cluster.data_dir(0).join("aside.2");
    exec(&pods, 0, "clean", 0, "Add --yes");
    assert!(aside.exists());
    exec(&pods, 0, "clean --yes", 0, "Deleted");
    assert!(!aside.exists());
}

#[test]
fn a_fenced_pod_with_the_only_data_can_be_recovered() {
    let (mut pods, _api, ids) = three_pods(need!(SUITE, programs::quorate()));
    pods.kill(0..3);
    pods.wipe(1..3);
    let dir = pods.cluster.data_dir(0).to_owned();
    std::fs::write(
        dir.join("member/fenced"),
        format!("1\n{:x}\ntest.\n", ids[0]),
    )
    .expect("a file");
    std::fs::create_dir(dir.join("aside.1")).expect("a directory");
    pods.start(0..3);
    pods.await_reason(0, "cannot use its data");
    exec(&pods, 0, "clean --yes", 1, "only copy");
    exec(&pods, 0, "recover --yes", 1, "quorate clean --fence --yes");
    exec(&pods, 0, "clean --fence --yes", 0, "Deleted");
    pods.await_reason(1, "no quorum");
    exec(&pods, 0, "recover --yes", 0, "Recovered");
    pods.verify(3);
}

#[test]
fn the_readiness_delay_applies_only_while_the_other_pods_have_a_quorum() {
    let (mut pods, _api, _) = three_pods(need!(SUITE, programs::quorate()));
    let status = |pods: &Hosts| {
        http_get(pods.metrics[0], "/readyz?delay=3600")
            .expect("a response")
            .status
    };
    for (stopped, expected) in [(0..1, 503), (0..3, 200)] {
        pods.kill(stopped.clone());
        pods.start(0..stopped.end.min(2));
        pods.await_ready(0..2);
        assert_eq!(status(&pods), expected);
    }
}
