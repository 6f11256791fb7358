//! The image finds the volumes of containers that were set up for etcd's own images.

use conformance::ctl::Ctl;
use conformance::server::Launch;
use conformance::{need, programs};
use rustix::process::Signal;

use super::container::{Project, Service};
use super::{SUITE, assert_stops, service};

const NO_VOLUME: &str = "is not on a volume";

#[test]
fn data_of_real_etcd_is_found_below_every_working_directory() {
    let ours = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd("etcd-late"));
    let project = need!(SUITE, Project::new());
    project.shell("mkdir lib conf; echo 'data-dir: ./store' >conf/etcd.yaml");
    let mut etcd = Launch::new(&etcd)
        .data_dir(&project.path("lib/etcd"))
        .start();
    let ctl = Ctl::ours(&ours, etcd.address());
    assert_eq!(ctl.run(&["put", "k", "v"]).code, 0);
    etcd.stop(Signal::TERM).expect("etcd stops");

    for (environment, command, volumes) in [
        ("", "", "lib/etcd:/default.etcd"),
        ("", "etcd --data-dir=/var/lib/etcd", "lib:/var/lib"),
        ("", "etcd --data-dir=store", "lib/etcd:/store"),
        (
            "",
            "etcd --config-file=/conf/etcd.yaml",
            "lib/etcd:/store conf:/conf",
        ),
        ("ETCD_NAME=a", "", "lib/etcd:/a.etcd"),
        ("ETCD_DATA_DIR=../data/etcd", "", "lib:/data"),
        ("", "", "lib/etcd:/opt/bitnami/etcd/default.etcd"),
        ("", "", "lib/etcd:/default.etcd empty:/var/lib/etcd"),
        ("ETCD_DATA_DIR=etcd", "", "lib:/var/lib/etcd empty:/etcd"),
        ("ETCD_DATA_DIR=etcd", "", "lib:/var/lib/etcd lib/etcd:/etcd"),
    ] {
        let service = Service {
            command,
            ..service(environment, volumes)
        };
        let container = project.up(service);
        assert_eq!(container.output("etcdctl get k"), "k\nv\n", "{service:?}");
        assert!(!container.server.log().contains(NO_VOLUME), "{service:?}");
    }
}

#[test]
fn a_new_member_uses_the_empty_volumes_of_its_relative_directories() {
    let project = need!(SUITE, Project::new());
    let service = service("ETCD_WAL_DIR=logs/wal", "data:/default.etcd logs:/logs");
    project.up(service).output("etcdctl put k v");
    assert!(project.path("data/member").is_dir() && project.path("logs/wal").is_dir());
    let container = project.up(service);
    assert_eq!(container.output("etcdctl get k"), "k\nv\n");
    assert!(container.server.log().contains("using /default.etcd"));
    drop(container);

    project.shell("cp -a logs copy");
    let volumes = "data:/default.etcd logs:/logs copy:/var/lib/etcd/logs";
    let both = "both /var/lib/etcd/logs/wal and /logs/wal contain data";
    assert_stops(&project, Service { volumes, ..service }, both);
}

#[test]
fn an_ambiguous_or_unused_volume_stops_the_container_and_a_missing_one_is_logged() {
    let project = need!(SUITE, Project::new());
    let two = service("", "own:/var/lib/etcd old:/default.etcd");
    let both = "both /var/lib/etcd/default.etcd and /default.etcd";
    assert_stops(&project, two, &format!("{both} are on a volume"));

    project
        .up(service("", "own:/var/lib/etcd"))
        .output("etcdctl put k v");
    project.shell("cp -a own/default.etcd/member old");
    assert_stops(&project, two, &format!("{both} contain data"));
    let chosen = service("ETCD_DATA_DIR=/default.etcd", two.volumes);
    assert_eq!(project.up(chosen).output("etcdctl get k"), "k\nv\n");

    for (volumes, cause) in [
        ("old:/data", "but /data contains a member"),
        (
            "own:/var/etcd",
            "but /var/etcd/default.etcd contains a member",
        ),
    ] {
        assert_stops(&project, service("", volumes), cause);
    }
    assert!(project.up(service("", "")).server.log().contains(NO_VOLUME));
}
