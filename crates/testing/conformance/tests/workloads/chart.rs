//! The Helm chart and the image under a real kubelet. The tests are in `crates/testing/conformance/chart/`.

use std::process::Command;

use conformance::need;
use conformance::programs::{self, peer};

const SUITE: &str = "chart";

/// `helm` is the directory of a peer, and `args` are those of `run.py`.
fn run(helm: &str, args: &str) {
    need!(SUITE, peer("kube-apiserver", "kube-controller-manager"));
    need!(SUITE, peer("kubernetes", "kubeadm"));
    need!(SUITE, peer("kubelet", "bin/kubelet"));
    need!(SUITE, peer("consumers", "coredns"));
    need!(SUITE, programs::etcd("etcd-3.5.1"));
    let output = Command::new(need!(SUITE, peer("python", "bin/python")).path)
        .arg(programs::repository().join("crates/testing/conformance/chart/run.py"))
        .args(args.split(' '))
        .env("QUORATE_BIN", need!(SUITE, programs::quorate()).path)
        .env("QUORATE_HELM", need!(SUITE, peer(helm, "helm")).path)
        .env("QUORATE_PEERS", programs::peers_folder())
        .output()
        .expect("Python starts");
    print!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{args} failed");
}

#[test]
fn the_chart_renders() {
    run("helm", "--no-node test_render");
}

#[test]
#[ignore = "the node needs cgroup v1"]
fn the_chart_installs_and_restarts() {
    run("helm", "--dns-ttl=0 test_install");
}

#[test]
#[ignore = "takes minutes"]
fn restarts_and_scale_downs_interrupt_clients_only_briefly() {
    run("helm", "--jobs=1 test_availability");
}

#[test]
#[ignore = "takes minutes"]
fn failures_repairs_scaling_and_adoption_lose_no_write() {
    run(
        "helm",
        "test_failures test_adoption test_features test_repairs test_migration.Pods",
    );
}

#[test]
#[ignore = "takes minutes"]
fn kubeadm_migrates_upgrades_and_rolls_back() {
    run("helm", "--kubeadm test_migration.Kubeadm");
}

#[test]
#[ignore = "runs three control planes"]
fn three_kubeadm_nodes_migrate_recover_and_run_the_chart() {
    need!(SUITE, peer("dns-tools", "bin/haproxy"));
    run("helm", "--nodes test_nodes");
}

#[test]
#[ignore = "takes minutes"]
fn helm_3_installs_and_adopts() {
    run(
        "helm-3",
        "--dns-ttl=0 test_adoption test_install test_render",
    );
}
