//! A CentOS walkthrough of etcd, from our package: two machines with the addresses that it names install the package, edit
//! `/etc/etcd/etcd.conf` and start the service. Then its commands print what it shows.
//!
//! On each machine `dpkg` and systemd are the real ones. `machine/boot.sh` keeps them apart from this machine.

mod mistakes;
mod one_host;

use crate::machine::{ADDRESSES, LOG, Machine, insist, packages, run};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::Launch;
use std::fmt::Write as _;
use std::path::Path;
use std::process::Command;

const SUITE: &str = "walkthrough";

/// The variables that the walkthrough shows. OWN and NAME differ between its machines.
const ETCD_CONF: &str = r#"
ETCD_CORS=""
ETCD_DATA_DIR="/var/lib/etcd/default.etcd"
ETCD_WAL_DIR=""
ETCD_LISTEN_PEER_URLS="http://OWN:2380"
ETCD_LISTEN_CLIENT_URLS="http://0.0.0.0:2379"
ETCD_MAX_SNAPSHOTS="5"
ETCD_MAX_WALS="5"
ETCD_NAME="NAME"
ETCD_SNAPSHOT_COUNT="100000"
ETCD_HEARTBEAT_INTERVAL="100"
ETCD_ELECTION_TIMEOUT="1000"
ETCD_QUOTA_BACKEND_BYTES="0"
ETCD_MAX_REQUEST_BYTES="1572864"
ETCD_GRPC_KEEPALIVE_MIN_TIME="5s"
ETCD_GRPC_KEEPALIVE_INTERVAL="2h0m0s"
ETCD_GRPC_KEEPALIVE_TIMEOUT="20s"
ETCD_INITIAL_ADVERTISE_PEER_URLS="http://OWN:2380"
ETCD_ADVERTISE_CLIENT_URLS="http://0.0.0.0:2379"
ETCD_DISCOVERY=""
ETCD_DISCOVERY_FALLBACK="proxy"
ETCD_DISCOVERY_PROXY=""
ETCD_DISCOVERY_SRV=""
ETCD_INITIAL_CLUSTER="etcd1=http://192.168.126.135:2380,etcd2=http://192.168.126.136:2380"
ETCD_INITIAL_CLUSTER_TOKEN="etcd-cluster"
ETCD_INITIAL_CLUSTER_STATE="new"
ETCD_STRICT_RECONFIG_CHECK="true"
ETCD_ENABLE_V2="true"
ETCD_PROXY="off"
"#;

/// The command of CentOS, as walkthroughs change it. It gives three options by variable and by flag,
/// one of them with another value.
const CENTOS: &str = r#"[Service]
StandardError=append:/var/log/etcd.log
ExecStart=
ExecStart=/bin/bash -c "GOMAXPROCS=$(nproc) /usr/bin/etcd --name=\"${ETCD_NAME}\" --data-dir=\"${ETCD_DATA_DIR}\" --listen-client-urls=\"${ETCD_LISTEN_CLIENT_URLS},http://127.0.0.1:4001\""
"#;

#[test]
fn two_machines_install_the_package_and_see_what_the_walkthrough_shows() {
    let packages = need!(SUITE, packages::debs());
    let machines = need!(SUITE, Machine::connected::<2>(None));
    let [first, second] = &machines;
    for (machine, service) in [(first, LOG), (second, CENTOS)] {
        packages.put_on(machine);
        machine.insist("dpkg --install quorate_*.deb");
        machine.edit_service("test", service);
        configure(machine);
    }

    // The first machine waits for the second one.
    let early = machines[0].run("timeout 2 systemctl start etcd");
    assert_eq!(early.status.code(), Some(124), "{}", first.log());
    second.insist("systemctl start etcd");
    first.insist("systemctl start etcd");

    assert_eq!(
        first.insist("etcdctl member list"),
        "168ae043a1f52da5, started, etcd2, http://192.168.126.136:2380, http://0.0.0.0:2379, false\n\
         e3bf8bcaa9f960b4, started, etcd1, http://192.168.126.135:2380, http://0.0.0.0:2379, false\n"
    );
    // The very lines of the walkthrough, except that either member may lead.
    let list = first.insist("ETCDCTL_API=2 etcdctl member list");
    let of = |leader: &str| {
        let member = |id: &str, name: &str, address: &str| {
            let leads = name == leader;
            format!(
                "{id}: name={name} peerURLs=http://{address}:2380 clientURLs=http://0.0.0.0:2379 isLeader={leads}\n"
            )
        };
        member("168ae043a1f52da5", "etcd2", ADDRESSES[1])
            + &member("e3bf8bcaa9f960b4", "etcd1", ADDRESSES[0])
    };
    assert!(list == of("etcd1") || list == of("etcd2"), "{list}");
    let list = with_the_v2_package(first, "etcdctl member list");
    assert!(list == of("etcd1") || list == of("etcd2"), "{list}");
    assert_eq!(
        first.insist("ETCDCTL_API=3 etcdctl cluster-health"),
        "member 168ae043a1f52da5 is healthy: got healthy result from http://0.0.0.0:2379\n\
         member e3bf8bcaa9f960b4 is healthy: got healthy result from http://0.0.0.0:2379\n\
         cluster is healthy\n"
    );
    second.insist("ETCDCTL_API=2 etcdctl set /services/web 10.0.0.7:80 --ttl 10");
    assert_eq!(
        first.insist("ETCDCTL_API=2 etcdctl get /services/web"),
        "10.0.0.7:80\n"
    );

    // In decimal: ebb44d8d1f09e651.
    let status = second.insist("etcdctl endpoint status -w json");
    assert!(
        status.contains("\"cluster_id\":16984285363227453009"),
        "{status}"
    );
    assert_eq!(first.insist("etcdctl put k v"), "OK\n");
    first.insist("systemctl restart etcd");
    assert_eq!(first.insist("etcdctl get k"), "k\nv\n");

    a_proxy_reaches_the_members(first);
    a_mistake_in_the_file_is_named(first);
    the_check_has_the_rights_of_the_service(first);
    second.insist("curl -fsS 127.0.0.1:4001/version");

    // An upgrade restarts the service. A removal leaves the data.
    let before = second.insist("systemctl show -P MainPID etcd");
    second.insist("dpkg --install quorate_*.deb");
    assert_ne!(second.insist("systemctl show -P MainPID etcd"), before);
    an_upgrade_returns_without_a_majority(first, second);
    second.insist(
        "dpkg --remove quorate && test ! -e /usr/bin/etcd -a -d /var/lib/etcd/default.etcd/member",
    );
}

/// No container engine is needed: the server sees only the files of the image, as the image's own user.
#[test]
fn the_files_of_the_image_are_enough_for_a_server() {
    let program = need!(SUITE, programs::quorate());
    need!(SUITE, run(Command::new("chroot").args(["/", "true"])));
    let folder = tempfile::tempdir().expect("a folder");
    let root = folder.path().join("image");
    let mut collect = Command::new(programs::repository().join("scripts/image-root.sh"));
    run(collect.args([&program.path, &root])).expect("image-root.sh");
    let root = root.to_str().expect("UTF-8");
    let inside = |name: &str| {
        [
            "--userspec=10001:10001",
            root,
            &format!("/usr/local/bin/{name}"),
        ]
        .map(str::to_owned)
    };
    let chroot = Program {
        name: "the image".into(),
        path: "chroot".into(),
    };
    let launch = Launch::new(&chroot).before(inside("etcd"));
    let server = launch.data_dir(Path::new("/var/lib/etcd/data")).start();
    let mut put = Command::new(&chroot.path);
    put.args(inside("etcdctl"));
    put.args(["--endpoints", &server.address(), "put", "a", "1"]);
    assert_eq!(insist("put", &put.output().expect("it runs")), "OK\n");
    assert!(Path::new(root).join("var/lib/etcd/data/member").is_dir());
}

/// The package adds its line to the operator's file, and leaves the file as it was.
fn with_the_v2_package(machine: &Machine, command: &str) -> String {
    let own = "\u{feff}export ETCDCTL_DIAL_TIMEOUT=\"9s\"";
    machine.write("/etc/etcd/etcdctl.conf", own.as_bytes());
    machine.insist("dpkg --install etcdctl-v2_*.deb && dpkg --install etcdctl-v2_*.deb");
    let output = machine.insist(command);
    assert_ne!(machine.insist(&format!("ETCDCTL_API=3 {command}")), output);
    machine.insist("dpkg --remove etcdctl-v2");
    assert_eq!(machine.insist("cat /etc/etcd/etcdctl.conf").trim_end(), own);
    output
}

fn an_upgrade_returns_without_a_majority(other: &Machine, machine: &Machine) {
    other.insist("systemctl stop etcd");
    let said = machine.insist("timeout 120 dpkg --install quorate_*.deb");
    assert!(said.contains("etcd.service is still starting"), "{said}");
    other.insist("systemctl start etcd");
    machine.wait_for("systemctl is-active etcd && etcdctl get k");
}

/// Edits the installed file as the walkthrough does.
fn configure(machine: &Machine) {
    let mut edit = String::new();
    for line in ETCD_CONF.lines().filter(|line| !line.is_empty()) {
        let (name, _) = line.split_once('=').expect("a variable");
        machine.insist(&format!("grep -q '^#\\?{name}=' /etc/etcd/etcd.conf"));
        let line = line.replace("OWN", ADDRESSES[machine.number]);
        let line = line.replace("\"NAME\"", &format!("\"etcd{}\"", machine.number + 1));
        let _ = writeln!(edit, "s|^#\\?{name}=.*|{line}|");
    }
    // A value over two lines, a byte order mark, and a remark in Latin-1.
    edit.push_str(r"s|,etcd2=|,\\\netcd2=|; 1s|^|\xef\xbb\xbf|; 2s|$| f\xfcr|");
    machine.write("/edit", edit.as_bytes());
    machine.insist("sed -i -f /edit /etc/etcd/etcd.conf && quorate check-config");
}

/// The members advertise `0.0.0.0`, which is of no use to a proxy on another machine.
fn a_proxy_reaches_the_members(machine: &Machine) {
    let [first, second, _] = ADDRESSES;
    machine.insist(&format!(
        "systemd-run --unit proxy -p Type=notify etcd --proxy on --data-dir /var/lib/proxy \
         --listen-client-urls http://127.0.0.1:4001 --initial-cluster etcd1=http://{first}:2380"
    ));
    let ask = |path: &str| machine.insist(&format!("curl -fsS --retry 5 127.0.0.1:4001/v2/{path}"));
    assert!(ask("keys/services").contains("\"dir\":true"));
    let endpoints = ask("config/local/proxy");
    for address in [first, second] {
        assert!(
            endpoints.contains(&format!("http://{address}:2379")),
            "{endpoints}"
        );
    }
    machine.insist("systemctl stop proxy");
}

/// systemd appends text after a value, and only a `#` comment is ignored.
fn a_mistake_in_the_file_is_named(machine: &Machine) {
    let listen = "^ETCD_LISTEN_PEER_URLS=.*";
    machine.insist(&format!(
        "sed -i 's/{listen}/& ;for members/' /etc/etcd/etcd.conf"
    ));
    let line = machine.insist(&format!(
        "grep -n '{listen}' /etc/etcd/etcd.conf | cut -d: -f1"
    ));
    let expected = format!(
        "(line {} of /etc/etcd/etcd.conf, character 53: the text after the value",
        line.trim()
    );
    let check = machine.run("quorate check-config");
    assert_eq!(check.status.code(), Some(1));
    let text = String::from_utf8_lossy(&check.stdout);
    assert!(text.contains(&expected), "{text}");
    assert!(!machine.run("systemctl restart etcd").status.success());
    assert!(machine.log().contains(&expected), "{}", machine.log());
    machine.insist("systemctl stop etcd && sed -i 's/ ;for members//' /etc/etcd/etcd.conf && systemctl start etcd");
}

/// Root could write to this directory, and the service can't.
fn the_check_has_the_rights_of_the_service(machine: &Machine) {
    machine.insist("quorate check-config && cp /etc/etcd/etcd.conf /etcd.conf");
    machine.insist("echo ETCD_DATA_DIR=/opt/data >>/etc/etcd/etcd.conf");
    let check = machine.run("quorate check-config");
    let text = String::from_utf8_lossy(&check.stdout);
    assert!(
        check.status.code() == Some(1) && text.contains("Permission denied"),
        "{text}"
    );
    machine.insist("cp /etcd.conf /etc/etcd/etcd.conf");
}
