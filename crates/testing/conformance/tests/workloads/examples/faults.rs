//! The recipes under signals, partitions and failing commands. Each program logs in with a
//! password while its first endpoint is down.

use super::fixture::{ENABLE_AUTH, Fixture, Language, exit_status, run_all, terminate};
use super::{SUITE, go, java, node, python, rust, wait};
use conformance::certs::{Authority, CertSpec, Folder};
use conformance::ctl::Ctl;
use conformance::need;
use conformance::process::{ok, run, words};
use conformance::programs::{self, repository};
use conformance::server::{Launch, http_get};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::process::Command;

/// Holds a file lock in a grandchild that ignores SIGTERM. The shell itself exits with 3.
const HOLDER: &[&str] = &[
    "/app/l",
    "sh",
    "-c",
    "exec 8<&0 9>held; flock 9; trap 'exit 3' TERM; (trap '' TERM; echo holding; cat <&8) & wait",
];
/// Fails if any process of [`HOLDER`] still runs.
const SUCCESSOR: &[&str] = &["/app/l", "flock", "--nonblock", "held", "true"];
const INSTANCE: &[&str] = &["web", "10.0.0.7:80"];

const SCENARIOS: &[fn(&mut Fixture)] = &[
    a_lock_outlasts_its_command,
    a_disconnected_holder_stops_before_its_successor_starts,
    a_registration_returns_after_a_partition_and_ends_with_a_signal,
    a_leader_yields_to_a_partition_and_to_a_signal,
    a_cache_and_a_counter_continue_with_a_new_token,
    signals_work_during_a_partition,
];

#[test]
fn the_python_recipes_are_safe_under_faults() {
    run_all(python, SCENARIOS);
}

#[test]
#[ignore = "needs a client that is slow to compile"]
fn the_go_recipes_are_safe_under_faults() {
    run_all(go, SCENARIOS);
}

#[test]
#[ignore = "needs a client that is slow to compile"]
fn the_rust_registration_is_safe_under_faults() {
    a_registration_returns_after_a_partition_and_ends_with_a_signal(&mut Fixture::new(rust));
}

fn a_lock_outlasts_its_command(fixture: &mut Fixture) {
    for (args, status) in [
        (&["/app/l", "sh", "-c", "exit 7"][..], 7),
        (&["/app/l", "sh", "-c", "kill -9 $$"], 137),
        (&["/app/l", "./missing"], 1),
    ] {
        assert_eq!(exit_status(&mut fixture.start("lock", args)), status);
        assert_eq!(fixture.count("/app/l/"), 0);
    }

    let mut holder = fixture.start("lock", HOLDER);
    holder.until("holding").unwrap();
    let mut impatient = fixture.start("lock", SUCCESSOR);
    let mut successor = fixture.start("lock", SUCCESSOR);
    fixture.wait_count("/app/l/", 3);
    assert_eq!(terminate(&mut impatient), 1);
    assert_eq!(fixture.count("/app/l/"), 2);
    assert_eq!(terminate(&mut holder), 3);
    assert_eq!(exit_status(&mut successor), 0);

    let script = "trap '' TERM; echo holding; cat";
    let mut stubborn = fixture.start("lock", &["/app/l", "sh", "-c", script]);
    stubborn.until("holding").unwrap();
    assert_eq!(terminate(&mut stubborn), 137);
    assert_eq!(fixture.count("/app/l/"), 0);
}

fn a_disconnected_holder_stops_before_its_successor_starts(fixture: &mut Fixture) {
    let mut holder = fixture.start("lock", HOLDER);
    holder.until("holding").unwrap();
    let mut successor = fixture.start_direct("lock", SUCCESSOR);
    fixture.wait_count("/app/l/", 2);

    fixture.relay.cut();
    assert_eq!(exit_status(&mut successor), 0);
    holder.until("the lease has ended").unwrap();
    assert_eq!(exit_status(&mut holder), 1);
}

pub fn a_registration_returns_after_a_partition_and_ends_with_a_signal(fixture: &mut Fixture) {
    let mut instance = fixture.start("register", INSTANCE);
    fixture.wait_count("services/web/", 1);
    fixture.relay.cut();
    fixture.wait_count("services/web/", 0);
    fixture.invalidate_tokens();
    fixture.relay.heal();
    fixture.wait_count("services/web/", 1);

    fixture.invalidate_tokens();
    assert_eq!(terminate(&mut instance), 0);
    assert_eq!(fixture.count("services/web/"), 0);
}

fn a_leader_yields_to_a_partition_and_to_a_signal(fixture: &mut Fixture) {
    let mut one = fixture.start("elect", &["/app/e", "one"]);
    one.until("one leads").unwrap();
    fixture.relay.cut();
    let mut two = fixture.start_direct("elect", &["/app/e", "two"]);
    let mut denied = fixture.start_direct("elect", &["/other", "three"]);
    denied.until("permission denied").unwrap();
    assert_eq!(exit_status(&mut denied), 1);
    one.until("campaigning again").unwrap();
    two.until("two leads").unwrap();

    fixture.relay.heal();
    fixture.wait_count("/app/e/", 2);
    assert_eq!(terminate(&mut two), 0);
    assert_eq!(fixture.count("/app/e/"), 1);
    wait("the first candidate leads again", || {
        fixture.etcdctl("get /app/e-result --print-value-only") == "one\n"
    });
}

fn a_cache_and_a_counter_continue_with_a_new_token(fixture: &mut Fixture) {
    let mut cache = fixture.start("cache", &["/app/c/"]);
    cache.until("{}").unwrap();
    let mut counter = fixture.start("counter", &["/app/n", "1000000"]);
    counter.until("\n3\n").unwrap();
    let numbers = || Vec::<usize>::from_iter(counter.log().lines().flat_map(str::parse));
    let retries = || counter.log().matches("retrying:").count();

    let before = retries();
    fixture.relay.cut();
    fixture.invalidate_tokens();
    fixture.etcdctl("put /app/c/a 1");
    wait("a call times out", || retries() > before);
    let before = numbers().len();
    fixture.relay.heal();
    wait("the counter continues", || numbers().len() > before + 3);
    assert!(
        numbers()
            .into_iter()
            .zip(1..)
            .all(|(number, expected)| number == expected)
    );

    assert_eq!(terminate(&mut counter), 143);
    cache.until(r#"{"/app/c/a":"1"}"#).unwrap();
    assert_eq!(terminate(&mut cache), 143);
}

pub fn signals_work_during_a_partition(fixture: &mut Fixture) {
    fixture.etcdctl("put /app/q/first holder");
    let mut programs = [
        fixture.start("lock", &["/app/q", "true"]),
        fixture.start("elect", &["/app/q", "waiter"]),
        fixture.start("elect", &["/app/e", "leader"]),
        fixture.start("register", INSTANCE),
    ];
    for (prefix, count) in [("/app/q/", 3), ("/app/e/", 1), ("services/web/", 1)] {
        fixture.wait_count(prefix, count);
    }

    fixture.relay.cut();
    std::thread::scope(|scope| {
        for program in &mut programs {
            scope.spawn(|| assert!(terminate(program) <= 1));
        }
    });
}

#[test]
fn a_followed_file_keeps_its_permissions_and_outlasts_a_failed_reload() {
    let fixture = Fixture::new(python);
    let file = fixture.dir.path().join("conf");
    let permissions = || {
        let found = file.metadata().unwrap();
        (found.mode() & 0o777, found.uid(), found.gid())
    };
    fixture.etcdctl("put /app/conf good");
    let mut follow = fixture.start("follow", &["/app/conf", "conf", "grep", "good", "conf"]);
    follow.until("good\n").unwrap();
    assert_eq!(permissions().0, 0o600);

    chown(&file, Some(1234), Some(5678)).unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o640)).unwrap();
    fixture.etcdctl("put /app/conf bad");
    follow.until("the reload failed").unwrap();
    fixture.relay.cut();
    fixture.etcdctl("put /app/conf good");
    fixture.relay.heal();
    wait("the earlier value is reloaded", || {
        follow.log().matches("good\n").count() == 2
    });
    assert_eq!(permissions(), (0o640, 1234, 5678));

    assert_eq!(terminate(&mut follow), 143);
    assert_eq!(fs::read_dir(&fixture.dir).unwrap().count(), 1);
}

#[test]
#[ignore = "CI runs the Python recipes"]
fn the_shell_registration_is_safe_under_faults() {
    let fixture = Fixture::new(|_| {
        let mut script = Command::new(repository().join("examples/register.sh"));
        script.env("HOME", ".");
        script
    });
    // The v2 API has its own users, and is off while v3 requires a login.
    fixture.etcdctl("auth disable");
    let endpoint = format!("http://{}", fixture.server.address());
    let v2 = Ctl::ours(&need!(SUITE, programs::quorate()), endpoint).api("2");
    for line in [
        "user add root:root",
        "auth enable",
        "-u root:root role revoke guest --path /* --write",
    ] {
        let output = v2.run(&Vec::from_iter(words(line)));
        assert_eq!(output.code, 0, "{line}: {output:?}");
    }
    let is_registered = || {
        let reply = http_get(fixture.server.socket(), "/v2/keys/services/web");
        reply.unwrap().body.contains("10.0.0.7:80")
    };

    let mut instance = fixture.start("register", INSTANCE);
    instance.until("Insufficient credentials").unwrap();
    let netrc = "machine 127.0.0.1 login root password root\n";
    fs::write(fixture.dir.path().join(".netrc"), netrc).unwrap();
    wait("the instance registers", is_registered);

    fixture.relay.cut();
    assert_eq!(run(&mut fixture.command("register", &["web"])).code, 1);
    wait("the key expires", || !is_registered());
    fixture.relay.stall_open_connections();
    wait("the instance registers again", is_registered);
    assert_eq!(terminate(&mut instance), 0);
    assert!(!is_registered());
}

#[test]
#[ignore = "needs a client that is slow to compile"]
fn every_language_logs_in_and_gives_up_on_a_wrong_setting_or_a_partition() {
    std::thread::scope(|scope| {
        for language in [python, go, java, node, rust] {
            scope.spawn(move || connect(language));
        }
    });
}

fn connect(language: Language) {
    // Rust's only program looks up this service. The others ignore the argument.
    let fixture = Fixture::new(language);
    let hello = || fixture.command("hello", &["web"]);
    let register = "put services/web/a hello";
    fixture.etcdctl(register);
    assert_eq!(ok(&mut hello()), "hello\n");

    let folder = Folder::default();
    let authority = Authority::new("right");
    let ca = folder.put("ca.pem", authority.pem());
    let wrong_ca = folder.put("wrong.pem", Authority::new("wrong").pem());
    let (cert, key) = folder.put_pair("server", &authority.issue(&CertSpec::default()));
    let quorate = need!(SUITE, programs::quorate());
    let flags = ["--bcrypt-cost=4", "--cert-file", &cert, "--key-file", &key];
    let server = Launch::new(&quorate).https().flags(flags).start();
    let endpoint = format!("https://{}", server.address());
    for line in [register].into_iter().chain(ENABLE_AUTH) {
        let args = Vec::from_iter(words(line).chain(["--cacert", &ca]));
        assert_eq!(Ctl::ours(&quorate, &endpoint).run(&args).code, 0, "{line}");
    }

    let with_tls = |ca: &str, password| {
        let mut command = hello();
        command
            .env("ETCDCTL_ENDPOINTS", &endpoint)
            .env("ETCDCTL_CACERT", ca)
            .env("ETCDCTL_USER", "app")
            .env("ETCDCTL_PASSWORD", password);
        command
    };
    assert_eq!(ok(&mut with_tls(&ca, "se:cret")), "hello\n");

    fixture.relay.cut();
    let failing = [
        hello(),
        with_tls(&wrong_ca, "se:cret"),
        with_tls(&ca, "wrong"),
    ];
    std::thread::scope(|scope| {
        for mut command in failing {
            scope.spawn(move || {
                let output = run(&mut command);
                assert_eq!(output.code, 1, "{command:?}: {output:?}");
            });
        }
    });
}
