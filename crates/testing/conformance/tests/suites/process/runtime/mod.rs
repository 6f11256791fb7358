//! What Go's runtime does for every program: the limit of open files, and signals without a use.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;

use conformance::need;
use conformance::programs::{self, Program};
use conformance::proxies::{TIMEOUT, proxy_of, until};
use conformance::server::{Launch, Server, free_ports, http, http_get};
use rustix::process::{Pid, Signal, kill_process};

/// A script that starts the program with these limits of open files.
fn limited(program: &Program, folder: &tempfile::TempDir, soft: u32, hard: u32) -> Program {
    let path = folder.path().join("limited");
    let script = format!(
        "#!/bin/sh\nulimit -Sn {soft} && ulimit -Hn {hard} && exec '{}' \"$@\"\n",
        program.path.display()
    );
    // A file that this process had open for writing could be busy in a child of another test.
    let written = Command::new("sh")
        .args(["-c", "printf %s \"$1\" > \"$0\" && chmod +x \"$0\""])
        .arg(&path)
        .arg(script)
        .status();
    assert!(written.expect("a shell").success());
    let name = program.name.clone();
    Program { name, path }
}

fn ask(server: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(server).expect("a connection");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a limit");
    let request = b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n";
    stream.write_all(request).expect("sent");
    stream
}

fn answered(mut stream: TcpStream) -> TcpStream {
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("an answer");
    assert_eq!(&status, b"HTTP/1.1 200");
    stream
}

#[test]
fn members_and_proxies_serve_more_clients_than_the_soft_limit_of_open_files() {
    let program = need!("process: open files", programs::quorate());
    let folder = tempfile::tempdir().expect("a folder");
    // Less than a member needs to start.
    let program = limited(&program, &folder, 100, 1000);
    let member = Server::start(&program);
    let proxy = proxy_of(&program, &member, &[]);
    let [gateway] = free_ports().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let flags = [
        "gateway".to_owned(),
        "start".into(),
        format!("--listen-addr={gateway}"),
        format!("--endpoints={}", member.address()),
    ];
    let _gateway = Launch::new(&program).bare().flags(flags).spawn();
    until("the gateway listens", || TcpStream::connect(gateway).ok());
    for server in [member.socket(), proxy.socket(), gateway] {
        let _open: Vec<_> = (0..300).map(|_| answered(ask(server))).collect();
    }
    let metrics = http_get(member.socket(), "/metrics").expect("an answer");
    assert!(metrics.body.contains("\nprocess_max_fds 999\n"));
}

#[test]
fn at_the_hard_limit_of_open_files_clients_wait_and_probes_are_answered() {
    let program = need!("process: open files", programs::quorate());
    let folder = tempfile::tempdir().expect("a folder");
    let [metrics] = free_ports().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    // The member keeps 150 for itself.
    let member = Launch::new(&limited(&program, &folder, 160, 160))
        .flags([format!("--listen-metrics-urls=http://{metrics}")])
        .start();
    let open: Vec<_> = (0..10).map(|_| answered(ask(member.socket()))).collect();
    let waiting: Vec<_> = (0..5).map(|_| ask(member.socket())).collect();
    assert_eq!(http_get(metrics, "/health").expect("an answer").status, 200);
    assert!(member.log().contains("new connections wait"));
    drop(open);
    let _served: Vec<_> = waiting.into_iter().map(answered).collect();
}

#[test]
fn etcdctl_raises_its_limit_of_open_files_and_its_commands_get_the_original_one() {
    let program = need!("process: open files", programs::quorate());
    let member = Server::start(&program);
    for path in ["/v2/keys/a", "/v3/text/a"] {
        http(member.socket(), "PUT", path, "").expect("an answer");
    }
    let folder = tempfile::tempdir().expect("a folder");
    let program = limited(&program, &folder, 100, 1000);
    // Shows the soft limits of the command and of etcdctl, and ends etcdctl.
    let show = "awk '/open files/ { print $4 }' /proc/$$/limits /proc/$PPID/limits; kill $PPID";
    for (api, command) in [
        ("3", &["lock", "l"][..]),
        ("3", &["watch", "--rev=1", "a"]),
        ("2", &["exec-watch", "--after-index=1", "a"]),
    ] {
        let done = Command::new(&program.path)
            .env("ETCDCTL_API", api)
            .args([
                "etcdctl",
                &format!("--endpoints=http://{}", member.address()),
            ])
            .args(command)
            .args(["--", "sh", "-c", show])
            .output();
        let done = done.expect("it runs");
        assert!(
            done.stdout.ends_with(b"100\n999\n"),
            "{command:?}: {done:?}"
        );
    }
}

#[test]
fn signals_without_a_use_end_neither_a_member_nor_a_proxy() {
    let program = need!("process: signals", programs::quorate());
    let member = Server::start(&program);
    let proxy = proxy_of(&program, &member, &[]);
    for signal in [
        Signal::USR1,
        Signal::USR2,
        Signal::PIPE,
        Signal::ALARM,
        Signal::XCPU,
        Signal::XFSZ,
        Signal::VTALARM,
        Signal::PROF,
        Signal::IO,
        Signal::POWER,
    ] {
        for server in [&member, &proxy] {
            let pid = server
                .pid()
                .and_then(|pid| Pid::from_raw(pid.cast_signed()));
            kill_process(pid.expect("it runs"), signal).expect("sent");
        }
        let health = http_get(proxy.socket(), "/health").map(|reply| reply.status);
        assert_eq!(health, Ok(200), "{signal:?}");
    }
}
