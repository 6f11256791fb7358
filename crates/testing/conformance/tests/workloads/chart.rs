//! The Helm chart. The tests and their simulated kubelet are in `crates/testing/conformance/chart/`.

use std::process::Command;

use conformance::need;
use conformance::programs::{self, peer};

const SUITE: &str = "chart";

/// `helm` is the directory of a peer, and `tests` are names for Python's `unittest`.
fn run(helm: &str, tests: &[&str]) {
    need!(SUITE, peer("kube-apiserver", "kube-controller-manager"));
    need!(SUITE, peer("kubernetes", "kubectl"));
    need!(SUITE, peer("dnsmasq", "bin/dnsmasq"));
    need!(SUITE, programs::etcd("etcd-3.5.1"));
    let isolated = Command::new("unshare").args(["--net", "true"]).output();
    let isolated = isolated.ok().filter(|output| output.status.success());
    need!(SUITE, isolated.ok_or("network namespaces need root"));
    let output = Command::new(need!(SUITE, peer("python", "bin/python")).path)
        .arg(programs::repository().join("crates/testing/conformance/chart/run.py"))
        .args(tests)
        .env("QUORATE_BIN", need!(SUITE, programs::quorate()).path)
        .env("QUORATE_HELM", need!(SUITE, peer(helm, "helm")).path)
        .env("QUORATE_PEERS", programs::peers_folder())
        .output()
        .expect("Python starts");
    print!("{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{tests:?} failed");
}

#[test]
fn the_chart_installs_and_replaces_a_lost_volume() {
    run("helm", &["test_render", "test_install"]);
}

#[test]
#[ignore = "chart: takes minutes"]
fn failures_scaling_and_adoption_lose_no_write() {
    run("helm", &["test_failures", "test_features", "test_adoption"]);
}

#[test]
#[ignore = "chart: takes minutes"]
fn helm_3_installs_and_adopts() {
    run("helm-3", &["test_render", "test_install", "test_adoption"]);
}
