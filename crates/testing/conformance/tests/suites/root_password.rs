//! `ETCD_ROOT_PASSWORD` enables authentication before any client is served.

use conformance::cluster::{Cluster, TIMEOUT, admin};
use conformance::ctl::Ctl;
use conformance::programs::{self, Program};
use conformance::server::{Launch, free_ports};
use conformance::{need, wait};

const SUITE: &str = "root_password";
const PASSWORD: &str = "s3cret: #word";

/// Asserts that the first response of the server refuses a client without a user, and that root can
/// log in with `password`.
fn is_closed(ours: &Program, server: std::net::SocketAddr, password: &str) {
    let first = wait::for_answer(TIMEOUT, "a response", || {
        match admin::put(server, "k", Vec::new()) {
            Ok(()) => Some("served".to_owned()),
            Err(why) => why
                .message()
                .starts_with("etcdserver")
                .then(|| why.message().to_owned()),
        }
    });
    assert_eq!(first, "etcdserver: user name is empty");
    let ctl = Ctl::ours(ours, server.to_string());
    let put = || {
        ctl.run(&["--user=root", "--password", password, "put", "k", "v"])
            .code
            == 0
    };
    wait::until(TIMEOUT, "root can write", put);
}

#[test]
fn the_variable_and_its_file_close_the_store_also_beside_a_configuration_file() {
    let ours = need!(SUITE, programs::quorate());
    let folder = tempfile::tempdir().expect("a folder");
    let path = |name| folder.path().join(name).display().to_string();
    std::fs::write(path("password"), format!("\u{feff}{PASSWORD}\r\n")).expect("written");
    for variable in [
        ("ETCD_ROOT_PASSWORD", PASSWORD),
        ("ETCD_ROOT_PASSWORD_FILE", &path("password")),
    ] {
        let launch = || Launch::new(&ours).environment(variable.0, variable.1);
        let server = launch().spawn();
        is_closed(&ours, server.socket(), PASSWORD);
        assert!(!server.log().contains("s3cret"), "{}", server.log());

        let [client, peer] = free_ports();
        let yaml = format!(
            "data-dir: {}\nlisten-client-urls: http://127.0.0.1:{client}\nadvertise-client-urls: \
             http://127.0.0.1:{client}\nlisten-peer-urls: http://127.0.0.1:{peer}\n",
            path(variable.0)
        );
        std::fs::write(path("etcd.yaml"), yaml).expect("written");
        let server = launch()
            .bare()
            .flags(["--config-file", &path("etcd.yaml")])
            .spawn();
        is_closed(&ours, ([127, 0, 0, 1], client).into(), PASSWORD);
        assert!(!server.log().contains("s3cret"), "{}", server.log());
    }
}

#[test]
fn all_members_may_have_the_password_and_a_changed_one_stays() {
    let ours = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&ours, 3);
    let initial = format!("--initial-cluster={}", cluster.initial_cluster());
    let flags = [initial.as_str(), "--root-password", PASSWORD];
    (0..3).for_each(|member| cluster.start_with(member, &flags));
    cluster
        .members
        .iter()
        .for_each(|one| is_closed(&ours, one.socket(), PASSWORD));
    let ctl = Ctl::ours(&ours, cluster.members[0].socket().to_string());
    let change = [
        "--user=root",
        "--password",
        PASSWORD,
        "user",
        "passwd",
        "root",
        "--interactive=false",
    ];
    assert_eq!(ctl.run_with(&change, "changed later\n").code, 128);
    assert_eq!(ctl.run_with(&change, "changed\n").code, 0);
    cluster.kill(1);
    cluster.start_with(1, &flags);
    is_closed(&ours, cluster.members[1].socket(), "changed");
    assert!(!cluster.log(1).contains("s3cret"));
}

#[test]
fn a_password_that_cannot_be_used_stops_the_start() {
    let ours = need!(SUITE, programs::quorate());
    let long = "s3cret".repeat(13);
    for (name, value, reason) in [
        (
            "ETCD_ROOT_PASSWORD_FILE",
            "/nonexistent",
            "cannot read the root password",
        ),
        ("ETCD_ROOT_PASSWORD_FILE", "/dev/null", "it is empty"),
        ("ETCD_ROOT_PASSWORD", &long, "more than 72 bytes"),
        (
            "ETCD_ROOT_PASWORD",
            "s3cret",
            "did you mean ETCD_ROOT_PASSWORD",
        ),
    ] {
        let ended = Launch::new(&ours).environment(name, value).run_to_end();
        assert_eq!(ended.shell_status(), 1, "{name}");
        assert!(
            ended.output.contains(reason) && !ended.output.contains("s3cret"),
            "{}",
            ended.output
        );
    }
}

#[test]
fn a_root_user_without_a_password_gets_the_configured_one() {
    let ours = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&ours, 1);
    cluster.bootstrap(&[]);
    let socket = cluster.members[0].socket();
    let added = Ctl::ours(&ours, socket.to_string()).run(&["user", "add", "root", "--no-password"]);
    assert_eq!(added.code, 0, "{added:?}");
    cluster.kill(0);
    cluster.start_with(0, &["--root-password", PASSWORD]);
    is_closed(&ours, socket, PASSWORD);
}

#[test]
fn a_start_completes_a_partial_setup_and_reverts_auth_disable() {
    let ours = need!(SUITE, programs::quorate());
    let mut cluster = Cluster::unstarted(&ours, 1);
    cluster.bootstrap(&["--bcrypt-cost=4"]);
    let socket = cluster.members[0].socket();
    let ctl = Ctl::ours(&ours, socket.to_string());
    // These commands leave the state of a crash after the first, second and third step.
    for command in [
        &["user", "add", "root:stale"][..],
        &["user", "revoke-role", "root", "root"],
        &["user", "grant-role", "root", "root"],
    ] {
        assert_eq!(ctl.run(command).code, 0, "{command:?}");
        cluster.kill(0);
        cluster.start_with(0, &["--root-password", PASSWORD, "--bcrypt-cost=4"]);
        is_closed(&ours, socket, PASSWORD);
        let disable = ["--user=root", "--password", PASSWORD, "auth", "disable"];
        assert_eq!(ctl.run(&disable).code, 0);
    }
}
