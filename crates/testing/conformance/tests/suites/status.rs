//! `quorate status` against real clusters. The crate `health` has the tables of its rules.

mod advertised;
mod advice;
mod first_start;
mod histories;
mod outages;
mod token;

use std::process::Command;
use std::time::{Duration, Instant};

use conformance::certs::CertSpec;
use conformance::cluster::{Cluster, Plan, TIMEOUT, admin};
use conformance::ctl::{CommandOutput, Ctl};
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, free_ports};
use conformance::tls::World;
use conformance::{need, wait};
use serde_json::Value;

const SUITE: &str = "status";

/// Runs a shell command with the program under test as `quorate`.
fn shell(ours: &Program, line: &str) -> CommandOutput {
    let bin = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(
        ours.path.canonicalize().unwrap(),
        bin.path().join("quorate"),
    )
    .unwrap();
    let path = format!("{}:/usr/bin:/bin", bin.path().display());
    let mut shell = Command::new("timeout");
    shell
        .args(["60", "sh", "-c", line])
        .env_clear()
        .env("PATH", path);
    CommandOutput::from(shell.output().unwrap())
}

pub(crate) fn at_terminal(ours: &Program, line: &str) -> String {
    shell(
        ours,
        &format!("script --quiet --command '{line}' /dev/null"),
    )
    .out
}

/// Waits for an exit status and exactly these kinds of findings, apart from those that depend on
/// the machine's speed or that nearly every test would have. `target` follows `--endpoints`.
pub(crate) fn expect(ours: &Program, target: &str, code: i32, kinds: &[&str]) -> Value {
    expect_with(ours, &format!("--endpoints {target}"), code, kinds)
}

fn expect_with(ours: &Program, flags: &str, code: i32, kinds: &[&str]) -> Value {
    wait::for_answer(TIMEOUT, &format!("status {code} with {kinds:?}"), || {
        let answer = shell(ours, &format!("quorate status -w json {flags}"));
        println!("{}", answer.out);
        let mut report: Value = serde_json::from_str(&answer.out).expect(&answer.err);
        let findings = report["findings"].as_array_mut().unwrap();
        let ignored = [
            "slow-disk",
            "slow-network",
            "backups-disabled",
            "compaction-disabled",
        ];
        findings.retain(|finding| !ignored.iter().any(|kind| finding["kind"] == *kind));
        let found: Vec<_> = findings
            .iter()
            .map(|it| it["kind"].as_str().unwrap())
            .collect();
        (answer.code == code && found == kinds).then_some(report)
    })
}

/// Runs the commands of the first finding as they are printed.
fn apply_remedy(ours: &Program, report: &Value) {
    for command in report["findings"][0]["commands"].as_array().unwrap() {
        let command = command.as_str().unwrap();
        wait::until(TIMEOUT, command, || shell(ours, command).code == 0);
    }
}

fn start(programs: &[&Program]) -> Cluster {
    let programs: Vec<_> = programs.iter().copied().cloned().collect();
    let flags = ["--strict-reconfig-check=false", "--bcrypt-cost=4"];
    Plan::new(&programs).flags(flags).start().unwrap()
}

#[test]
fn hanging_members_and_a_lost_quorum_are_diagnosed_and_repaired() {
    let ours = &need!(SUITE, programs::quorate());
    let mut cluster = start(&[ours; 3]);
    let first = &cluster.address(0).to_string();
    cluster.lead(0).unwrap();
    let report = expect(ours, first, 0, &[]);
    assert_eq!(report["failuresTolerated"], 1);
    assert_eq!(report["leader"], format!("{:x}", cluster.id(0).unwrap()));

    cluster.pause(2).unwrap();
    // Retried, because a loaded machine can delay any process.
    wait::until(TIMEOUT, "a report within 3 seconds", || {
        let (began, both) = (Instant::now(), format!("{},{first}", cluster.address(2)));
        expect(ours, &both, 1, &["member-unreachable"]);
        began.elapsed() < Duration::from_secs(3)
    });

    cluster.kill(2);
    cluster.kill(1);
    let report = expect(
        ours,
        first,
        2,
        &["no-quorum", "member-unreachable", "member-unreachable"],
    );
    assert!(!report.to_string().contains("rejoin"), "{report}");
    let put = format!("quorate etcdctl put a b --command-timeout 300ms --endpoints {first}");
    wait::until(TIMEOUT, "the cause", || {
        at_terminal(ours, &put).contains("cannot reach a quorum")
    });
    let piped = shell(ours, &put).err;
    assert!(piped.ends_with("context deadline exceeded\n"), "{piped}");

    let command = report["findings"][0]["commands"][0].as_str().unwrap();
    cluster.stop(0).unwrap();
    let own = &cluster.members[0];
    let (name, dir, peer) = (&own.name, own.data_dir(), own.peer_url());
    let line = format!(
        "{command} --yes --name {name} --data-dir {} --listen-peer-urls {peer} \
         --initial-advertise-peer-urls {peer} --listen-client-urls http://{first} \
         --advertise-client-urls http://{first}",
        dir.display()
    );
    let recovered = shell(ours, &line);
    assert_eq!(recovered.code, 0, "{recovered:?}");
    cluster.start(0).unwrap();
    expect(ours, first, 0, &[]);
}

#[test]
fn suggested_commands_fix_the_membership_and_a_login_needs_no_permissions() {
    let ours = &need!(SUITE, programs::quorate());
    let mut cluster = start(&[ours]);
    let first = &cluster.address(0).to_string();
    let [port] = free_ports();
    admin::member_add(
        cluster.address(0),
        &format!("http://127.0.0.1:{port}"),
        true,
    )
    .unwrap();
    apply_remedy(ours, &expect(ours, first, 1, &["member-unstarted"]));
    let learner = cluster.add(ours, true, 0).unwrap();
    expect(ours, &cluster.address(learner).to_string(), 0, &["learner"]);

    for line in [
        "user add root:secret",
        "user add guest:secret",
        "auth enable",
    ] {
        let answer = shell(ours, &format!("quorate etcdctl --endpoints {first} {line}"));
        assert_eq!(answer.code, 0, "{answer:?}");
    }
    expect(ours, first, 2, &["access-denied"]);
    expect(
        ours,
        &format!("{first} --user guest:wrong"),
        2,
        &["access-denied"],
    );
    let report = expect(
        ours,
        &format!("{first} --user root:secret"),
        0,
        &["learner"],
    );
    assert!(!report.to_string().contains("secret"), "{report}");

    // A learner accepts no logins, so its options must lead to a voter.
    let file = cluster[learner].write_options(&cluster.options(learner));
    let local = expect_with(ours, &format!("--user root:secret {file}"), 0, &["learner"]);
    let line = local["findings"][0]["commands"][0].as_str().unwrap();
    assert!(line.contains(first.as_str()), "{line}");

    let promote = report["findings"][0]["commands"][0].as_str().unwrap();
    wait::until(TIMEOUT, promote, || {
        shell(ours, &format!("echo secret | {promote}")).code == 0
    });
    let guest = &format!("{first} --user guest:secret");
    expect(ours, guest, 0, &["even-voters", "no-witness"]);

    cluster.kill(learner);
    let report = expect(ours, guest, 2, &["no-leader"]);
    assert!(
        report["members"][0]["report"]["applied"].is_u64(),
        "{report}"
    );
}

#[test]
fn suggested_commands_clear_the_nospace_alarm_of_quorate_and_etcd() {
    let ours = &need!(SUITE, programs::quorate());
    let etcd = &need!(SUITE, programs::etcd_reference());
    for program in [ours, etcd] {
        let server = Launch::new(program)
            .flags(["--quota-backend-bytes=2000000"])
            .start();
        let put = || admin::put(server.socket(), "k", vec![b'x'; 200_000]);
        wait::until(TIMEOUT, "the quota", || put().is_err());
        let report = expect(ours, &server.address(), 2, &["nospace-alarm"]);
        assert_eq!(report["members"][0]["report"]["quota"], 2_000_000);
        apply_remedy(ours, &report);
        expect(ours, &server.address(), 0, &[]);
        put().unwrap();
    }
}

#[test]
fn a_mixed_cluster_is_reported_through_any_member() {
    let ours = &need!(SUITE, programs::quorate());
    let etcd = &need!(SUITE, programs::etcd_reference());
    let cluster = start(&[etcd, etcd, ours]);
    for address in cluster.addresses() {
        let report = expect(ours, &address.to_string(), 0, &[]);
        for (index, program) in ["etcd 3.", "etcd 3.", "Quorate"].into_iter().enumerate() {
            let member = &report["members"][index]["report"];
            assert!(
                member["program"].as_str().unwrap().starts_with(program),
                "{member}"
            );
            assert!(member["size"].is_u64(), "{member}");
        }
    }
}

#[test]
fn an_expiring_certificate_is_reported_until_it_is_replaced() {
    let ours = &need!(SUITE, programs::quorate());
    let etcd = &need!(SUITE, programs::etcd_reference());
    for program in [ours, etcd] {
        let world = World::default();
        let issue = |name, until| {
            world.folder.put_pair(
                name,
                &world.authority.issue(&CertSpec {
                    until,
                    ..CertSpec::default()
                }),
            );
        };
        issue("server", 5);
        issue("client", 30);
        let server = Launch::new(program).https().flags(world.closed()).spawn();
        let target = |pair| format!("{} {}", server.address(), world.ctl_flags(pair).join(" "));
        expect(ours, &target(Some("client")), 1, &["certificate-expiring"]);
        expect(ours, &target(None), 2, &["unreachable"]);
        issue("server", 30);
        expect(ours, &target(Some("client")), 0, &[]);
    }
}

#[test]
fn failing_backups_degrade_the_cluster_with_or_without_the_console() {
    let ours = &need!(SUITE, programs::quorate());
    for (console, advice) in [("on", &[][..]), ("off", &["limited-report"])] {
        let scratch = tempfile::tempdir().unwrap();
        let mount = scratch.path().join("mount");
        let flags = [
            format!("--backup-url={}/prod", mount.display()),
            format!("--console={console}"),
        ];
        let server = Launch::new(ours).flags(flags).start();
        expect(
            ours,
            &server.address(),
            1,
            &[&["backups-failing"], advice].concat(),
        );
        std::fs::create_dir(mount).unwrap();
        expect(ours, &server.address(), 0, advice);
    }
}

#[test]
fn wrong_endpoints_and_flags_are_named() {
    let ours = &need!(SUITE, programs::quorate());
    let servers = [Server::start(ours), Server::start(ours)];
    let ([one, other], [port]) = (servers.each_ref().map(Server::address), free_ports());
    let dead = format!("127.0.0.1:{port}");
    assert_eq!(
        expect(ours, &dead, 2, &["unreachable"])["health"],
        "unknown"
    );
    expect(ours, &format!("{dead},{one}"), 0, &["unreachable"]);
    expect(ours, &format!("{one},{other}"), 1, &["different-clusters"]);
    for flags in ["--wach", "-w fields", "--cacert /nonexistent", "extra"] {
        let answer = shell(ours, &format!("quorate status --endpoints {one} {flags}"));
        assert!(
            answer.code == 2 && answer.err.contains("Error"),
            "{flags}: {answer:?}"
        );
    }
}

#[test]
fn watch_redraws_a_terminal_appends_to_a_pipe_and_escapes_names() {
    let ours = &need!(SUITE, programs::quorate());
    let server = Launch::new(ours)
        .without_founding()
        .flags(["--name=a\x1b[2J\nb"])
        .start();
    assert_eq!(
        Ctl::ours(ours, server.address())
            .run(&["put", "a", "b"])
            .code,
        0
    );
    let status = "quorate status --watch --command-timeout 30s";
    let watch = format!("env ETCDCTL_ENDPOINTS={} {status}", server.address());
    let piped = shell(
        ours,
        &format!("{watch} | sed '1,/is healthy/b; /is healthy/q'"),
    )
    .out;
    assert_eq!(
        piped.matches("The cluster is healthy.").count(),
        2,
        "{piped}"
    );
    assert!(
        piped.contains(r"a\u{1b}[2J\nb  leader") && !piped.contains('\x1b'),
        "{piped}"
    );
    assert!(piped.contains("revision 2, 1 key\n"), "{piped}");
    let screen = wait::for_answer(TIMEOUT, "a report", || {
        let screen = at_terminal(ours, &format!("timeout --foreground 1 {watch}"));
        screen.contains("Backups are disabled").then_some(screen)
    });
    assert!(
        screen.contains("\x1b[H\x1b[J") && screen.contains("\x1b[1;32m"),
        "{screen}"
    );
    assert!(!screen.contains("\x1b[2J"), "{screen}");
}

#[test]
fn unusable_tls_files_are_a_finding_until_they_are_fixed() {
    use conformance::cluster::{Parameters, Plan};
    let cluster = Plan::with(Parameters {
        tls: true,
        ..Parameters::plain(1)
    })
    .start()
    .unwrap();
    let key = std::fs::read_to_string(cluster.files.path("member-key.pem")).unwrap();
    cluster.files.put("member-key.pem", "truncated");
    cluster.wait_status(0, "cannot reload the TLS files");
    cluster.files.put("member-key.pem", key);
    wait::until(TIMEOUT, "the end of the finding", || {
        cluster.run(0, &["status"]).code == 0
    });
}
