//! The console in a real browser. The steps are in `crates/features/console/tests`, and start their own servers.

use std::process::Command;

use conformance::certs::CertSpec;
use conformance::need;
use conformance::programs::{self, repository};
use conformance::server::free_ports;
use conformance::tls::World;

const SUITE: &str = "console";

/// Runs one file of tests. `QUORATE_SHOTS` names a folder for its screenshots.
fn run(file: &str, variables: &[(&str, String)]) {
    let browser = need!(SUITE, programs::peer("chromium", "bin/chromium"));
    let tools = need!(SUITE, programs::peer("console", "package.json"));
    let quorate = need!(SUITE, programs::quorate());
    let ports = free_ports::<24>().map(|port| port.to_string());
    let mut node = Command::new("node");
    node.arg("--test-reporter=spec")
        .arg(repository().join(format!("crates/features/console/tests/{file}.test.js")))
        .env("CHROMIUM", browser.path)
        .env("TOOLS", tools.path)
        .env("QUORATE", quorate.path)
        .env("PORTS", ports.join(","))
        .envs(variables.iter().cloned());
    let output = node.output().expect("Node starts");
    let [out, err] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    assert!(output.status.success(), "{out}\n{err}");
}

#[test]
fn its_modules_convert_and_judge() {
    run("modules", &[]);
}

#[test]
#[ignore = "keeps a browser busy"]
fn keys_are_found_changed_and_watched() {
    run("keys", &[]);
}

#[test]
fn formatting_never_changes_a_value() {
    // Patroni brings PyYAML.
    let yaml = need!(SUITE, programs::peer("patroni", "yaml/__init__.py"));
    let packages = yaml
        .path
        .ancestors()
        .nth(2)
        .expect("the path has two more parts");
    run("syntax", &[("PYTHONPATH", packages.display().to_string())]);
}

#[test]
#[ignore = "keeps a browser busy"]
fn everyday_work_matches_its_equivalent_commands() {
    run("everyday", &[]);
}

#[test]
fn a_cluster_from_init_shows_certificates_and_join_tokens() {
    run("managed", &[]);
}

#[test]
fn keys_of_the_other_api_are_pointed_out() {
    run("apis", &[]);
}

#[test]
fn a_cluster_is_judged_and_changed() {
    run("cluster", &[]);
}

#[test]
fn users_get_what_they_may_and_other_sites_nothing() {
    run("access", &[]);
}

#[test]
fn imports_and_rollbacks_do_what_their_previews_list() {
    run("plans", &[]);
}

#[test]
fn a_session_has_one_user_and_ends_in_every_tab() {
    run("session", &[]);
}

#[test]
fn the_editor_checks_and_compares_values() {
    run("editor", &[]);
}

#[test]
fn live_marks_every_gap() {
    run("live", &[]);
}

#[test]
fn hosts_are_listed_drained_and_revoked() {
    run("hosts", &[]);
}

#[test]
fn leases_and_permissions_are_confirmed_on_current_facts() {
    let etcd = need!(SUITE, programs::etcd_reference());
    run("admin", &[("ETCD", etcd.path.display().to_string())]);
}

#[test]
fn the_command_serves_etcd_failing_members_and_a_bucket() {
    let etcd = need!(SUITE, programs::etcd_reference());
    let weed = need!(SUITE, programs::peer("seaweedfs", "weed"));
    let variables = [
        ("ETCD", etcd.path.display().to_string()),
        ("WEED", weed.path.display().to_string()),
    ];
    run("standalone", &variables);
}

#[test]
fn certificates_work_in_the_browser_and_in_front_of_etcd() {
    let etcd = need!(SUITE, programs::etcd_reference());
    let world = World::default();
    let ask = CertSpec {
        common_name: "root",
        ..CertSpec::default()
    };
    world.folder.put_pair("root", &world.authority.issue(&ask));
    let variables = [
        ("ETCD", etcd.path.display().to_string()),
        ("AUTHORITY", world.folder.text("ca.pem")),
    ];
    run("certificates", &variables);
}
