//! Hints and defaults that a new user meets in the first minutes.

use std::process::{Command, Stdio};

use conformance::certs::CertSpec;
use conformance::server::{Launch, Server, metric};
use conformance::tls::World;
use conformance::{need, process, programs, wait};

use crate::machine::{ADDRESSES, Machine};

const SUITE: &str = "first use";

/// Runs a shell line at a terminal. Returns its exit status and what the terminal shows.
fn at_terminal(server: &Server, line: &str) -> (i32, String) {
    let line = format!(
        r#"quorate() {{ "$QUORATE" "$@"; }}; etcdctl() {{ quorate etcdctl "$@"; }}; {line}"#
    );
    let done = process::run(
        Command::new("script")
            .args(["--quiet", "--return", "--command", &line, "/dev/null"])
            .env("SHELL", "/bin/bash")
            .env("QUORATE", need!(SUITE, programs::quorate()).path)
            .env("QUORATE_ETCDCTL_CONF", "")
            .env("ETCDCTL_ENDPOINTS", format!("http://{}", server.address()))
            .stdin(Stdio::null()),
    );
    (done.code, done.out)
}

#[test]
fn status_fits_a_narrow_terminal_and_agrees_with_top() {
    let server = Server::start(&need!(SUITE, programs::quorate()));
    let run = |line: &str| {
        let line = format!("stty rows 24 cols 80; NO_COLOR=1 quorate {line} --command-timeout 60s");
        at_terminal(&server, &line).1
    };

    let status = run("status");
    assert!(status.lines().all(|line| line.len() <= 80), "{status}");
    for part in ["ROLE", "STATE", "ENDPOINT", "VERSION", "MEMORY", "/2 GiB"] {
        assert!(status.contains(part), "{status}");
    }
    let top = run("top --once");
    assert!(top.contains(" of 2 GiB;"), "{top}");
}

#[test]
fn a_member_reports_its_memory_from_the_start() {
    let server = Server::start(&need!(SUITE, programs::quorate()));
    assert!(metric(server.socket(), "quorate_memory_used_bytes") > 0);
}

#[test]
fn a_diff_is_escaped_at_a_terminal() {
    let server = Server::start(&need!(SUITE, programs::quorate()));
    at_terminal(&server, r"etcdctl put /a/x 1; etcdctl put /b/x $'\e[2J'");
    let (_, diff) = at_terminal(&server, "quorate keys diff /a/ /b/ --prefixes --text");
    assert!(diff.ends_with("-1\r\n+\\u{1b}[2J\r\n"), "{diff}");
}

#[test]
fn an_empty_result_names_the_other_api_only_at_a_terminal() {
    let server = Server::start(&need!(SUITE, programs::quorate()));
    let run = |line: &str| at_terminal(&server, line);
    let assert_note = |line: &str, status, key: &str, api: u8| {
        // The lookup gives up after a second, which a busy machine can exceed.
        let note = format!("note: {key:?} exists in the v{api} API");
        wait::until(process::LIMIT, line, || {
            let (code, output) = run(line);
            assert_eq!(code, status, "{line}: {output}");
            output.contains(&note)
        });
    };

    assert_eq!(
        run("etcdctl ls /; etcdctl get --prefix ''"),
        (0, String::new())
    );
    run("etcdctl set x 1; etcdctl set '/web/a b?' 1");
    assert_note("etcdctl get x", 0, "/x", 2);
    assert_note("etcdctl del /x", 0, "/x", 2);
    assert_note("etcdctl get '/web/a b?'", 0, "/web/a b?", 2);
    assert_note("etcdctl get --prefix /we", 0, "/web", 2);
    assert_note("etcdctl get --prefix ''", 0, "/web", 2);
    assert_note("quorate keys export /web/ unwritten", 1, "/web/a b?", 2);
    assert_note("quorate keys history /x", 0, "/x", 2);
    assert_note("quorate keys history --prefix /web/", 0, "/web/a b?", 2);

    run("etcdctl put /app/a 1; etcdctl put plain 1; etcdctl put /web 1");
    assert_note("etcdctl ls /app", 4, "/app/a", 3);
    assert_note("etcdctl rm /app/a", 4, "/app/a", 3);
    assert_note("ETCDCTL_API=2 etcdctl get plain", 4, "plain", 3);

    let (_, status) = run("quorate status --command-timeout 60s");
    assert!(status.contains("3 keys in v3, 2 keys in v2"), "{status}");

    for line in [
        // Neither API has the key, or the command has found it.
        "etcdctl get /we",
        "etcdctl get --prefix /web/b",
        "etcdctl ls /ap",
        "etcdctl get /web",
        "etcdctl ls /web",
        "etcdctl get x --rev 1",
        // A script captures one of the outputs.
        "etcdctl get x | cat",
        "etcdctl get x 2>&1 >/dev/tty | cat",
        "etcdctl ls /app | cat",
    ] {
        let (_, output) = run(line);
        assert!(!output.contains("note:"), "{line}: {output}");
    }

    run("etcdctl rm x; etcdctl rm -r /web");
    assert_note("etcdctl ls", 0, "/app/a", 3);
}

#[test]
fn verify_takes_the_directory_as_a_flag_or_an_argument() {
    let mut server = Server::start(&need!(SUITE, programs::quorate()));
    server.stop_with_checkpoint();
    let dir = server.data_dir().display();
    let verify = |args: String| at_terminal(&server, &format!("quorate verify {args}"));

    let (status, report) = verify(format!("--data-dir {dir}"));
    assert!(status == 0 && report.contains("intact records"), "{report}");
    assert_eq!(verify(dir.to_string()).0, 0);
    assert_eq!(verify(format!("--data-dir {dir} {dir}")).0, 2);
    assert_eq!(verify(String::new()).0, 2);
}

#[test]
fn certificates_keys_and_passwords_may_have_lone_carriage_returns() {
    let world = World::default();
    let folder = &world.folder;
    let (cert, key) = folder.put_pair("member", &world.authority.issue(&CertSpec::default()));
    let ca = folder.text("ca.pem");
    let crl = folder.put("crl.pem", world.authority.revoke_pem(&[987_654]));
    let password = folder.put("password", "secret\n");
    for path in [&cert, &key, &ca, &crl, &password] {
        let text = std::fs::read_to_string(path).unwrap();
        std::fs::write(path, text.replace('\n', "\r")).unwrap();
    }

    let server = Launch::new(&need!(SUITE, programs::quorate()))
        .flags([
            "--cert-file",
            &cert,
            "--key-file",
            &key,
            "--trusted-ca-file",
            &ca,
        ])
        .flags(["--client-crl-file", &crl, "--bcrypt-cost=4"])
        .flags([format!("--auth-token=jwt,sign-method=ES256,priv-key={key}")])
        .environment("ETCD_ROOT_PASSWORD_FILE", &password)
        .https()
        .start();
    let line = format!(
        "ETCDCTL_ENDPOINTS=https://{} etcdctl --cacert {ca} --cert {cert} --key {key} \
         --dial-timeout 60s --user root:secret put a b",
        server.address()
    );
    assert_eq!(at_terminal(&server, &line), (0, "OK\r\n".to_owned()));
}

/// An isolated machine with only the binary, as after a build from source.
fn machine() -> Machine {
    let machine = need!(SUITE, Machine::one());
    machine.bring(&need!(SUITE, programs::quorate()).path, "/usr/bin/quorate");
    machine
}

#[test]
fn the_greeting_suggests_a_command_that_works_from_another_directory() {
    let machine = machine();
    machine.insist("mkdir '/my build' && mv /usr/bin/quorate '/my build'");
    for flag in ["-v", "-V"] {
        let run = |arg| machine.insist(&format!("timeout 30 '/my build/quorate' {arg}"));
        assert_eq!(run(flag), run("version"));
    }

    machine.insist("cd '/my build'; NO_COLOR=1 script -qfc ./quorate /screen >/dev/null 2>&1 &");
    machine.wait_for("grep 'hello world' /screen");
    let suggested = machine.insist("sed -n 's/.*Try it:* *//p' /screen");
    assert_eq!(machine.insist(suggested.trim()), "OK\n");
}

#[test]
fn a_name_on_loopback_is_reachable_or_gets_a_warning() {
    let machine = machine();
    machine.insist("echo 127.0.0.1 localhost $(hostname) alias >/etc/hosts");

    for (name, port, is_reachable, warns) in [
        ("$(hostname)", 2379, true, false),
        ("alias", 3379, false, true),
        ("localhost", 4379, false, false),
    ] {
        machine.insist(&format!(
            "quorate init --dir /{port} --address {name} --client-port {port} --peer-port 1{port} \
             >/{port}.log 2>&1 &"
        ));
        machine.wait_for(&format!("grep 'is ready' /{port}.log"));

        let log = machine.insist(&format!("cat /{port}.log"));
        assert_eq!(log.contains("only on loopback"), warns, "{log}");
        let connect = format!("bash -c ': </dev/tcp/{}/1{port}'", ADDRESSES[0]);
        assert_eq!(
            machine.run(&connect).status.success(),
            is_reachable,
            "{name}"
        );
    }
}

#[test]
fn backup_commands_default_to_the_installed_members_repository() {
    let machine = machine();
    let assert_refused = |line: &str, cause: &str| {
        let error = machine.refuse(line);
        assert!(error.contains(cause), "{line}: {error}");
    };
    machine.write("/etc/etcd/etcd.conf", b"ETCD_NAME=default\n");
    assert_refused("quorate backup list", "etcd.conf does not enable backups");

    machine.write("/etc/etcd/etcd.conf", b"ETCD_BACKUP_URL=file:///backup\n");
    machine.insist("env $(cat /etc/etcd/etcd.conf) quorate >/log 2>&1 &");
    machine.wait_for("quorate backup list");
    // The undo needs a full backup from before the writes.
    machine.wait_for("quorate backup restore --revision 1 --snapshot /empty.db");
    machine.insist("for line in 'put a b' 'del a' 'compaction 3'; do quorate etcdctl $line; done");
    machine.wait_for("quorate backup restore --revision 3 --snapshot /restored.db");
    machine.insist("ETCD_NAME=unrelated quorate backup verify");
    machine.insist("quorate backup undo --revision 2 --prefix a --yes");
    assert_eq!(machine.quorate("etcdctl get a"), "a\nb\n");

    assert_refused("quorate backup list --from /elsewhere", "/elsewhere");
    assert_refused(
        "ETCD_BACKUP_URL=/elsewhere quorate backup list",
        "/elsewhere",
    );
    machine.insist("chmod 600 /etc/etcd/etcd.conf");
    assert_refused(
        "setpriv --reuid=65534 quorate backup list",
        "etcd.conf: Permission denied",
    );
}
