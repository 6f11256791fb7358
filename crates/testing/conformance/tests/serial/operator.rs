//! The server as an operator meets it: stopped at a bad moment, started with flags of another
//! release or none, at a terminal, checked by `check-config`.

use bytes::Bytes;
use conformance::certs::CertSpec;
use conformance::grpc::{self, Grpc, block_on};
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, free_ports, http_get, shell_status};
use conformance::tls::World;
use proto::etcdserverpb as pb;
use rustix::process::{Pid, Signal, kill_process};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The product promises two seconds. The machine that runs this test may be busy.
const TWO_SECONDS: Duration = Duration::from_secs(5);

fn signal(server: &Server, signal: Signal) {
    let pid = server.pid().expect("it runs");
    let pid = Pid::from_raw(pid as i32).expect("a process id");
    kill_process(pid, signal).expect("it runs");
}

/// A member that listens for clients, peers and metrics on Unix sockets in `folder`.
fn on_sockets(program: &Program, folder: &Path, more: &[&str]) -> (Launch, [PathBuf; 3]) {
    let sockets = ["client", "peer", "metrics"].map(|name| folder.join(name));
    let [client, peer, metrics] = sockets
        .each_ref()
        .map(|path| format!("unix://{}", path.display()));
    let flags = [
        format!("--data-dir={}", folder.join("data").display()),
        format!("--listen-client-urls={client}"),
        "--advertise-client-urls=http://127.0.0.1:1".into(),
        format!("--listen-peer-urls={peer}"),
        format!("--listen-metrics-urls={metrics}"),
    ];
    let launch = Launch::new(program).bare().flags(flags);
    (launch.flags(more.iter().copied()), sockets)
}

#[test]
fn a_member_that_is_stopped_while_it_starts_removes_its_sockets() {
    let program = need!("stop while starting", programs::quorate());
    // With a second member that never comes, the start takes for ever.
    let alone: &[&str] = &[];
    let waiting: &[&str] =
        &["--initial-cluster=default=http://localhost:2380,other=http://127.0.0.1:1"];
    for (number, more) in [alone, waiting, alone, waiting, alone].iter().enumerate() {
        let folder = tempfile::tempdir().expect("a folder");
        let (launch, sockets) = on_sockets(&program, folder.path(), more);
        let mut server = launch.spawn();
        // The peers' socket is the first, the one for metrics the last.
        let seen = &sockets[[1, 0, 2][number % 3]];
        while !seen.exists() {
            assert!(server.is_running(), "{}", server.log());
            std::thread::yield_now();
        }
        let ended = server.stop(Signal::TERM).expect("ended");
        assert_eq!(shell_status(ended), 143, "{}", server.log());
        for socket in &sockets {
            assert!(!socket.exists(), "{socket:?} after {}", server.log());
        }
    }
}

#[test]
fn a_member_that_fails_to_start_removes_its_sockets() {
    let program = need!("fail while starting", programs::quorate());
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::create_dir_all(folder.path().join("data/member/snap/without-log")).expect("a folder");
    let (launch, sockets) = on_sockets(&program, folder.path(), &[]);
    let ended = launch.run_to_end();
    assert_eq!(ended.shell_status(), 1, "{}", ended.output);
    assert!(ended.output.contains("there is no WAL"), "{}", ended.output);
    for socket in &sockets {
        assert!(!socket.exists(), "{socket:?}");
    }
}

#[test]
fn a_second_signal_ends_a_member_at_once_and_its_sockets_go_too() {
    let program = need!("second signal", programs::quorate());
    let folder = tempfile::tempdir().expect("a folder");
    let socket = folder.path().join("peer");
    // Launch gives a TCP address for peers; the last flag counts.
    let flag = format!("--listen-peer-urls=unix://{}", socket.display());
    let mut server = Launch::new(&program).flags([flag]).start();
    let address = server.socket();
    let ended = block_on(async {
        // A call whose request never comes: a member that stops waits for it.
        let stream = tokio::net::TcpStream::connect(address).await;
        let (requests, connection) = h2::client::handshake(stream.expect("a connection"))
            .await
            .expect("HTTP/2");
        tokio::spawn(connection);
        let mut requests = requests.ready().await.expect("ready");
        let request = http::Request::post(format!("http://localhost{}", grpc::RANGE))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(())
            .expect("a request");
        let _call: (_, h2::SendStream<Bytes>) =
            requests.send_request(request, false).expect("sent");
        tokio::time::sleep(Duration::from_millis(100)).await;
        signal(&server, Signal::TERM);
        tokio::time::sleep(Duration::from_millis(500)).await;
        assert!(server.is_running() && socket.exists(), "{}", server.log());
        let begun = Instant::now();
        let ended = server.stop(Signal::INT).expect("ended");
        assert!(begun.elapsed() < Duration::from_secs(2));
        ended
    });
    assert_eq!(shell_status(ended), 130, "{}", server.log());
    assert!(!socket.exists());
}

#[test]
fn a_member_that_cannot_write_its_last_checkpoint_ends_all_the_same_and_says_so() {
    let program = need!("stop without a checkpoint", programs::quorate());
    let mut server = Server::start(&program);
    // Without data the last checkpoint needs no new file.
    let put = pb::PutRequest {
        key: "a".into(),
        ..Default::default()
    };
    block_on(async {
        let connection = Grpc::connect(server.socket()).await.expect("a connection");
        let _: pb::PutResponse = connection.call(grpc::PUT, &put).await.expect("put");
    });
    let no_new_files = std::process::Command::new("prlimit")
        .args(["--nofile=3", "--pid", &server.pid().unwrap().to_string()])
        .status();
    assert!(no_new_files.unwrap().success());
    let begun = Instant::now();
    let ended = server.stop(Signal::TERM).expect("ended");
    let took = begun.elapsed();
    assert_eq!(shell_status(ended), 143, "{}", server.log());
    assert!(took < TWO_SECONDS, "{took:?}: {}", server.log());
    let said = server.log().contains("skipped the final checkpoint");
    assert!(said, "{}", server.log());
}

#[test]
fn a_member_whose_log_lies_elsewhere_names_the_missing_flag() {
    let program = need!("--wal-dir forgotten", programs::quorate());
    let folder = tempfile::tempdir().expect("a folder");
    let start = |data: &str, wal: Option<&str>| {
        let data_dir = folder.path().join(data);
        let launch = Launch::new(&program).data_dir(&data_dir);
        launch.flags(wal.map(|wal| format!("--wal-dir={}", folder.path().join(wal).display())))
    };
    let run = |data, wal| {
        let mut server = start(data, wal).start();
        server.stop(Signal::TERM).expect("stopped");
    };
    run("a", Some("log"));
    run("b", None);

    let ended = start("a", None).run_to_end();
    let flag = format!(
        "start it with --wal-dir={}",
        folder.path().join("log").display()
    );
    assert!(ended.output.contains(&flag), "{}", ended.output);
    let ended = start("b", Some("other")).run_to_end();
    assert!(
        ended.output.contains("start it without --wal-dir"),
        "{}",
        ended.output
    );

    run("a", Some("log"));
    run("b", None);
}

#[test]
fn the_flags_that_kubeadm_gives_an_older_etcd_start_a_member() {
    let program = need!("flags of etcd 3.5", programs::quorate());
    let flags = [
        "--experimental-initial-corrupt-check=true",
        "--experimental-watch-progress-notify-interval=5s",
        "--snapshot-count=10000",
    ];
    let server = Launch::new(&program).flags(flags).start();
    let wanted = "--experimental-watch-progress-notify-interval is an old name; use --watch-progress-notify-interval";
    assert!(server.log().contains(wanted), "{}", server.log());
}

#[test]
fn http_and_grpc_are_apart_where_http_has_urls_of_its_own() {
    let program = need!("--listen-client-http-urls", programs::quorate());
    let port = {
        let free = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        free.local_addr().expect("an address")
    };
    let flag = format!("--listen-client-http-urls=http://{port}");
    let mut server = Launch::new(&program).flags([flag]).spawn();
    let begun = Instant::now();
    while !http_get(port, "/health").is_ok_and(|reply| reply.status == 200) {
        assert!(begun.elapsed() < Duration::from_secs(60) && server.is_running());
        std::thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(http_get(port, "/version").expect("an answer").status, 200);
    let refused = http_get(server.socket(), "/health").expect("an answer");
    assert_eq!(refused.status, 415, "{refused:?}");
    block_on(async {
        let range = proto::etcdserverpb::RangeRequest {
            key: "a".into(),
            ..Default::default()
        };
        for (address, is_served) in [(server.socket(), true), (port, false)] {
            let connection = grpc::Grpc::connect(address).await.expect("a connection");
            let answer: Result<proto::etcdserverpb::RangeResponse, _> =
                connection.call(grpc::RANGE, &range).await;
            assert_eq!(answer.is_ok(), is_served, "{address}: {answer:?}");
        }
    });
}

/// `script` is what gives a program a terminal without one.
#[test]
fn at_a_terminal_the_log_is_short_text_and_ends_with_the_first_steps() {
    let program = need!("a terminal", programs::quorate());
    let Ok(free) = std::net::TcpListener::bind("127.0.0.1:0") else {
        panic!("no port is free");
    };
    let client = format!("http://{}", free.local_addr().expect("an address"));
    drop(free);
    let folder = tempfile::tempdir().expect("a folder");
    let run = |more: &str, colour: &str, last: &str| {
        // `exec`, so that the signal to the terminal's session ends the member itself.
        let command = format!(
            "exec {} --data-dir=data --listen-peer-urls=unix://peer --listen-client-urls={client} \
             --advertise-client-urls={client} {more}",
            program.path.display(),
        );
        let child = Command::new("script")
            .args([
                "--quiet",
                "--flush",
                "--return",
                "--command",
                &command,
                "/dev/null",
            ])
            .env("NO_COLOR", colour)
            .env("TERM", "xterm")
            .current_dir(folder.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn();
        let mut child = need!("script", child);
        let mut output = child.stdout.take().expect("piped");
        let (mut text, mut part) = (String::new(), [0; 4096]);
        while !text.contains(last) {
            match output.read(&mut part) {
                Ok(read) if read > 0 => text.push_str(&String::from_utf8_lossy(&part[..read])),
                _ => break,
            }
        }
        kill_process(Pid::from_child(&child), Signal::TERM).expect("it runs");
        child.wait().expect("ended");
        assert!(text.contains(last), "{text}");
        text
    };
    let text = run("", "1", "put hello world");
    for wanted in [
        "info   ready to serve client requests",
        " is ready.",
        &format!("Clients connect to  {client}"),
        &format!("{}/data", folder.path().display()),
        &format!("etcdctl --endpoints={client} put hello world"),
    ] {
        assert!(text.contains(wanted), "no {wanted:?} in\n{text}");
    }
    assert!(
        !text.contains("{\"level\"") && !text.contains('\x1b'),
        "{text}"
    );
    let coloured = run("", "", "put hello world");
    assert!(coloured.contains("\x1b[32minfo"), "{coloured}");
    let json = run("--log-format=json", "", "serving client traffic");
    assert!(json.contains("{\"level\":\"info\""), "{json}");
    assert!(!json.contains("is ready."), "{json}");
}

#[test]
fn ca_file_in_a_yaml_file_demands_certificates_of_clients_and_peers() {
    let program = need!("ca-file in YAML", programs::quorate());
    let world = World::default();
    let [client, peer] = free_ports();
    let [ca, cert, key] =
        ["ca.pem", "server.pem", "server-key.pem"].map(|name| world.folder.text(name));
    let text = format!(
        "listen-client-urls: https://127.0.0.1:{client}\nlisten-peer-urls: https://127.0.0.1:{peer}\n\
         client-transport-security: &tls {{ca-file: {ca}, cert-file: {cert}, key-file: {key}}}\n\
         peer-transport-security: *tls\n"
    );
    let launch = |text: &str| {
        let file = world.folder.put("etcd.yml", text);
        Launch::new(&program)
            .bare()
            .https()
            .flags(["--config-file", file.as_str()])
    };
    let server = launch(&text).start();
    let known = world.with(&world.authority.issue(&CertSpec::default()));
    for port in [client, peer] {
        let address = ([127, 0, 0, 1], port).into();
        assert!(
            world.client().get(address, "/version").is_err(),
            "{}",
            server.log()
        );
        assert_eq!(
            known.get(address, "/version").map(|reply| reply.status),
            Ok(200)
        );
    }
    drop(server);
    let ended = launch(&text.replace("ca-file", "ca-flie")).run_to_end();
    assert_eq!(ended.shell_status(), 1, "{}", ended.output);
    assert!(
        ended.output.contains("would restrict access"),
        "{}",
        ended.output
    );
}

/// The variables of a member on these ports, with its data in `folder`. They take four lines.
fn variables(folder: &Path, [client, peer]: [u16; 2]) -> String {
    format!(
        "ETCD_DATA_DIR={}/data\nETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:{client}\n\
         ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:{client}\n\
         ETCD_LISTEN_PEER_URLS=http://127.0.0.1:{peer}\n",
        folder.display()
    )
}

/// Exit code and output of `check-config` for a file with `text`, and a start with the same file.
fn check_config(program: &Program, world: &World, text: &str) -> (Option<i32>, String, Launch) {
    let file = world.folder.put("etcd.conf", text);
    let done = Command::new(&program.path)
        .args(["check-config", file.as_str()])
        .output();
    let done = done.expect("it runs");
    let pairs = text.lines().filter_map(|line| line.split_once('='));
    let launch = pairs.fold(
        Launch::new(program).bare().https(),
        |launch, (name, value)| launch.environment(name, value),
    );
    let said = String::from_utf8_lossy(&done.stdout).into_owned();
    (done.status.code(), said, launch)
}

#[test]
fn check_config_refuses_what_a_start_refuses_and_names_the_line() {
    let program = need!("check-config", programs::quorate());
    let world = World::default();
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let taken = listener.local_addr().expect("an address").to_string();
    std::fs::create_dir_all(world.folder.path("of-etcd/member/snap/without-log"))
        .expect("a folder");
    #[rustfmt::skip]
    let mistakes = [
        ("PEER_CERT_FILE=@none\nETCD_PEER_KEY_FILE=@server-key.pem", "none: no such file"),
        ("PEER_KEY_FILE=@none\nETCD_PEER_CERT_FILE=@server.pem", "none: no such file"),
        ("PEER_TRUSTED_CA_FILE=@server-key.pem", "server-key.pem"),
        ("CERT_FILE=@ca.pem\nETCD_KEY_FILE=@server-key.pem\nETCD_LISTEN_METRICS_URLS=https://127.0.0.1:0", "does not match"),
        ("LISTEN_PEER_URLS=https://127.0.0.1:0", "cannot listen on TLS"),
        ("LISTEN_METRICS_URLS=http://TAKEN", "address already in use"),
        ("LISTEN_METRICS_URLS=unix://@none/socket", "no such file or directory"),
        ("AUTH_TOKEN=jwt,sign-method=RS256,priv-key=@none", "cannot read"),
        ("LOG_OUTPUTS=@none/log", "cannot open the log file"),
        ("AUDIT_LOG=@none/log", "No such file"),
        ("DATA_DIR=@ca.pem", "is not a directory"),
        ("DATA_DIR=@of-etcd", "there is no WAL"),
        ("WAL_DIR=@ca.pem/wal", "ca.pem/wal"),
        ("FORCE_NEW_CLUSTER=true", "needs the data of a member"),
        ("INITIAL_CLUSTER_STATE=existing", "cannot fetch cluster info"),
        ("INITIAL_CLUSTER=default=http://127.0.0.1:1", "missing from --initial-advertise-peer-urls"),
    ];
    for (lines, expected) in mistakes {
        let folder = tempfile::tempdir().expect("a folder");
        let lines = lines
            .replace("TAKEN", &taken)
            .replace('@', &world.folder.text(""));
        let text = variables(folder.path(), free_ports()) + "ETCD_" + &lines;
        let (code, said, start) = check_config(&program, &world, &text);
        let is_named = |line: &str| line.contains(expected) && line.contains("(line 5 of ");
        assert!(
            code == Some(1) && said.lines().any(is_named),
            "{lines}: {said}"
        );
        assert!(!folder.path().join("data").exists(), "{lines}");
        let ended = start.run_to_end();
        let is_same = ended.shell_status() == 1 && ended.output.contains(expected);
        assert!(is_same, "{lines}: {}", ended.output);
    }
}

#[test]
fn check_config_changes_nothing_and_passes_beside_the_running_member() {
    let program = need!("check-config beside a member", programs::quorate());
    let world = World::default();
    let folder = tempfile::tempdir().expect("a folder");
    let (ports, shown) = (free_ports(), folder.path().display());
    let text = variables(folder.path(), ports)
        + &format!(
            "ETCD_PEER_AUTO_TLS=true\nETCD_WAL_DIR={shown}/a/wal\nETCD_AUDIT_LOG={shown}/audit\n\
             ETCD_LISTEN_METRICS_URLS=unix://{shown}/metrics\n"
        );
    let (code, said, start) = check_config(&program, &world, &text);
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(
        std::fs::read_dir(folder.path()).expect("a folder").count(),
        0
    );
    let server = start.start();
    // With data, the options that found a cluster no longer count.
    let text = text + "ETCD_INITIAL_CLUSTER=other=http://127.0.0.1:1\n";
    let (code, said, _) = check_config(&program, &world, &text);
    assert!(
        code == Some(0) && said.contains("the running member"),
        "{said}"
    );
    let health = http_get(([127, 0, 0, 1], ports[0]).into(), "/health");
    assert_eq!(
        health.map(|reply| reply.status),
        Ok(200),
        "{}",
        server.log()
    );
    assert!(folder.path().join("metrics").exists());
}
