//! Compose services for Bitnami's image run with ours, or stop with the setting to change.

mod container;
mod volumes;

use conformance::certs::{Authority, CertSpec};
use conformance::ctl::Ctl;
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::Launch;
use container::{Project, Service};
use rustix::process::Signal;

const SUITE: &str = "bitnami";
const OPEN: &str = "ALLOW_NONE_AUTHENTICATION=yes";
const HEALTH_CHECK: &str = "/opt/bitnami/scripts/etcd/healthcheck.sh";

fn service<'a>(environment: &'a str, volumes: &'a str) -> Service<'a> {
    Service {
        environment,
        volumes,
        ..Service::default()
    }
}

#[track_caller]
fn assert_stops(project: &Project, service: Service, remedy: &str) {
    let ended = project.run(service);
    assert_eq!(ended.shell_status(), 1, "{service:?}: {ended:?}");
    assert!(ended.output.contains(remedy), "{service:?}: {ended:?}");
}

#[test]
fn data_of_real_etcd_is_adopted_and_rolls_back_for_user_1001() {
    let ours = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd("etcd-late"));
    let project = need!(SUITE, Project::new());
    programs::install(&etcd.path, &project.path("etcd"));
    project.shell("mkdir -p old/etcd/data snapshots; chown -R 1001:0 old");
    let path = |name| project.path(name).display().to_string();
    let chroot = Program {
        name: "etcd as user 1001".into(),
        path: "chroot".into(),
    };
    let mut etcd = Launch::new(&chroot)
        .before(["--userspec=1001:0".into(), "/".into(), path("etcd")])
        .data_dir(&project.path("old/etcd/data"))
        .start();
    let ctl = Ctl::ours(&ours, etcd.address());
    assert_eq!(ctl.run(&["put", "k", "etcd"]).code, 0);
    assert_eq!(
        ctl.run(&["snapshot", "save", &path("snapshots/db")]).code,
        0
    );
    etcd.stop(Signal::TERM).expect("etcd stops");
    project.shell("echo 1 >old/etcd/data/member_id; chown -R 1001 old snapshots; chmod -R 700 old");

    let volume = "old/etcd:/bitnami/etcd";
    let remedy = "Set ETCD_DATA_DIR=/bitnami/etcd/data,";
    for user in [0, 1001, 2000] {
        let elsewhere = service("ETCD_DATA_DIR=/tmp/data", volume);
        assert_stops(&project, Service { user, ..elsewhere }, remedy);
    }
    for (volumes, remedy) in [
        ("old/etcd:/bitnami", "ETCD_DATA_DIR=/bitnami/data,"),
        ("old/etcd:/bitnami/etcd/data", "=/bitnami/etcd/data/data,"),
        (
            "old/etcd/data:/bitnami/etcd",
            "ETCD_DATA_DIR=/bitnami/etcd,",
        ),
    ] {
        assert_stops(&project, service(OPEN, volumes), remedy);
    }

    let mut last = "etcd";
    for (volumes, command, user) in [
        (volume, "", 0),
        ("old:/bitnami", "/opt/bitnami/scripts/etcd/run.sh", 1001),
        (
            "old/etcd/data:/bitnami/etcd/data",
            "/opt/bitnami/etcd/bin/etcd --enable-v2",
            0,
        ),
    ] {
        let mut container = project.up(Service {
            command,
            user,
            ..service(OPEN, volumes)
        });
        assert_eq!(container.uid(), 1001);
        assert!(container.listens_on_all_addresses());
        assert_eq!(container.output("etcdctl get k"), format!("k\n{last}\n"));
        container.output(&format!("etcdctl put k {volumes}"));
        container.server.stop(Signal::TERM).expect("it stops");
        last = volumes;
    }

    let command = "quorate migrate back --data-dir /bitnami/etcd/data --to 3.5";
    let ended = project.run(Service {
        command,
        ..service(OPEN, volume)
    });
    assert_eq!(ended.shell_status(), 0, "{ended:?}");
    project.shell("! find old ! -user 1001 | grep . >&2");
    etcd.start_again().expect("etcd reads the directory");
    assert_eq!(ctl.run(&["get", "k"]).out, format!("k\n{last}\n"));

    // A snapshot is restored only once, and the root password protects it.
    let restoring = service(
        "ETCD_ROOT_PASSWORD=s3cret ETCD_START_FROM_SNAPSHOT=yes ETCD_INIT_SNAPSHOT_FILENAME=db",
        "new:/bitnami/etcd snapshots:/init-snapshot",
    );
    for previous in ["OK\nk\netcd\n", "OK\nk\nnewer\n"] {
        let container = project.up(restoring);
        assert_ne!(container.exec(&["etcdctl", "get", "k"]).code, 0);
        let put = "etcdctl --user root:s3cret put k newer --prev-kv";
        assert_eq!(container.output(put), previous);
    }
}

#[test]
fn variables_files_and_health_checks_apply() {
    let project = need!(SUITE, Project::new());
    let authority = Authority::new("ca");
    let issued = authority.issue(&CertSpec::default());
    project.shell("mkdir secrets conf bind");
    for (name, text) in [
        ("secrets/name", "from-file\r\n"),
        ("secrets/password", "s3cret: #word\n"),
        ("secrets/ca", &authority.pem()),
        ("secrets/cert", &issued.certificate),
        ("secrets/key", &issued.key),
        (
            "conf/etcd.yaml",
            "name: yaml\ndata-dir:\nmemory-limit: 512Mi\nmax-request-bytes: 1\n",
        ),
    ] {
        std::fs::write(project.path(name), text).expect("written");
    }

    let container = project.up(service(
        "ETCD_ROOT_PASSWORD_FILE=/run/password ETCD_MEMORY_LIMIT=512MiB ETCD_ON_K8S=no
         ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:2379
         ETCD_CFG_ADVERTISE_CLIENT_URLS=https://localhost:2379 ETCD_CFG_CLIENT_CERT_AUTH=true
         ETCD_CFG_CLIENT_CERT_FILE=/run/cert ETCD_CFG_KEY_FILE=/run/key
         ETCD_TRUSTED_CA_FILE=/run/ca ETCD_EXTRA_AUTH_FLAGS=--cacert=/run/ca",
        "secrets:/run bind:/bitnami/etcd",
    ));
    assert_eq!(container.uid(), 1001);
    container.output(HEALTH_CHECK);
    let log = container.server.log();
    assert!(!log.contains("s3cret") && !log.contains("unrecognized"));

    let environment = "ALLOW_NONE_AUTHENTICATION=True ETCD_NAME=a ETCD_NAME_FILE=/run/name";
    let container = project.up(Service {
        user: 1001,
        ..service(environment, "secrets:/run named:/bitnami/etcd")
    });
    assert!(
        container
            .output("etcdctl member list")
            .contains("from-file")
    );
    let unreachable = "ETCD_ADVERTISE_CLIENT_URLS=http://etcd:1";
    let impatient = "ETCDCTL_COMMAND_TIMEOUT=0.1s ETCDCTL_DIAL_TIMEOUT=0.1s";
    for (script, code, part) in [
        (
            "ETCDCTL_API=3 etcdctl endpoint health || exit 1",
            0,
            "is healthy",
        ),
        (HEALTH_CHECK, 0, "is healthy"),
        (
            &format!("{unreachable} {impatient} {HEALTH_CHECK}"),
            1,
            "unhealthy",
        ),
        ("etcdctl put k a:Op#7!^~[1]*", 0, "OK"),
        ("\netcdctl \\\n get k\n", 0, "a:Op#7!^~[1]*"),
        ("etcdctl get *", 1, "file name pattern"),
        (
            "etcdctl \\\n--user root:${P} get k",
            1,
            "Line 2 of the script has a variable",
        ),
        ("etcdctl endpoint health >/dev/null", 1, "healthcheck.test:"),
        (
            "/opt/setup.sh && chmod 700 /d\nexec /opt/entrypoint.sh /opt/run.sh",
            1,
            "Delete `command:`",
        ),
        ("etcd &\netcdctl auth enable", 1, "set ETCD_ROOT_PASSWORD"),
        ("etcdctl endpoint health | grep x", 1, "healthcheck.test:"),
        ("etcdctl version\netcdctl version", 1, "healthcheck.test:"),
        ("curl -f http://etcd:2379/health", 1, "healthcheck.test:"),
    ] {
        let answer = container.exec(&["sh", "-c", script]);
        assert_eq!(answer.code, code, "{script}: {answer:?}");
        assert!(format!("{answer:?}").contains(part), "{script}: {answer:?}");
    }

    let container = project.up(service(
        "ALLOW_NONE_AUTHENTICATION=1 ETCD_NAME=ignored ETCD_CFG_MAX_REQUEST_BYTES=100000",
        "conf:/opt/bitnami/etcd/conf configured:/bitnami",
    ));
    assert!(container.output("etcdctl member list").contains("yaml"));
    container.output("etcdctl put k v");
    assert!(!container.listens_on_all_addresses());
    assert!(project.path("configured/etcd/data/member").is_dir());

    let container = project.up(service("ETCD_ROOT_PASSWORD=s3cret", ""));
    assert!(container.listens_on_all_addresses());
    container.output(HEALTH_CHECK);
}

#[test]
fn unusable_settings_stop_the_container_and_other_containers_are_unaffected() {
    let project = need!(SUITE, Project::new());
    let volume = "new:/bitnami/etcd";
    for environment in ["", "ETCD_ROOT_PASSWORD=", "ALLOW_NONE_AUTHENTICATION=no"] {
        assert_stops(&project, service(environment, volume), OPEN);
    }
    for (variables, remedy) in [
        ("ETCD_DATA_DIR=/tmp/a", "ETCD_DATA_DIR=/bitnami/etcd/data"),
        ("ETCD_DISASTER_RECOVERY=yes", "ETCD_BACKUP_URL"),
        ("ETCD_CLIENT_CERT_AUTH_FILE=/a", "set ETCD_CLIENT_CERT_AUTH"),
        (
            "ETCD_CFG_CLIENT_CERT_AUHT=true",
            "ETCD_CFG_CLIENT_CERT_AUTH?",
        ),
        ("ETCD_CFG_MEMORY_LIMIT=much", "such as 512MiB"),
        (
            "ETCD_START_FROM_SNAPSHOT=yes",
            "ETCD_INIT_SNAPSHOT_FILENAME",
        ),
        (
            "ETCD_START_FROM_SNAPSHOT=yes ETCD_INIT_SNAPSHOT_FILENAME=a",
            "cannot restore",
        ),
    ] {
        let environment = format!("{OPEN} {variables}");
        assert_stops(&project, service(&environment, volume), remedy);
    }
    assert!(!project.path("new/data/member").exists());

    let plain = project.up(service("", "own:/var/lib/etcd"));
    assert!(plain.uid() == 0 && !plain.listens_on_all_addresses());
    plain.output("etcdctl put k v");
    drop(plain);
    let both = service(OPEN, "own:/var/lib/etcd new:/bitnami/etcd");
    assert_eq!(project.up(both).output("etcdctl get k"), "k\nv\n");
    project.shell("cp -a own/default.etcd/member new/data");
    assert_stops(&project, both, "set ETCD_DATA_DIR to the one to use");
    let explicit = project.up(service("ETCD_DATA_DIR=/bitnami/etcd/data", both.volumes));
    assert!(explicit.uid() == 0 && !explicit.listens_on_all_addresses());
}
