//! Requests of real clients that a strict server would turn away, and that etcd answers.

use conformance::ctl::Ctl;
use conformance::need;
use conformance::programs;
use conformance::server::{Launch, Server, free_ports};
use conformance::tls::World;
use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// etcdctl 3.4 names the server `http://127.0.0.1:2379` in these calls, with its scheme.
#[test]
fn etcdctl_3_4_reaches_an_endpoint_that_is_written_with_its_scheme() {
    let suite = "etcdctl 3.4, endpoints with a scheme";
    let etcdctl = need!(suite, programs::peer("etcd-3.4", "etcdctl"));
    let program = need!(suite, programs::quorate());
    let server = Server::start(&program);
    let ctl = Ctl::new(&etcdctl, format!("http://{}", server.socket()));
    for command in [
        &["endpoint", "status"][..],
        &["endpoint", "status", "--cluster"],
        &["endpoint", "hashkv"],
        &["endpoint", "health"],
        &["defrag"],
        &["put", "a", "b"],
    ] {
        let answer = ctl.run(command);
        assert_eq!(answer.code, 0, "{command:?}: {answer:?}");
        // `endpoint health` of 3.4 writes to stderr.
        let text = answer.out.clone() + &answer.err;
        assert!(!text.is_empty(), "{command:?}: {answer:?}");
    }
}

/// etcd's Go client of version 3.5.0 names the server `#initially=[http://127.0.0.1:2379]` in every
/// call.
#[test]
fn a_go_program_on_clientv3_3_5_0_is_answered() {
    let suite = "Go clientv3 3.5.0";
    let client = need!(suite, programs::peer("go-client", "client"));
    let program = need!(suite, programs::quorate());
    let plain = Server::start(&program);
    expect(Command::new(&client.path).args(["calls", &plain.address()]));
    let world = World::default();
    let secure = Launch::new(&program).https().flags(world.open()).start();
    let url = format!("https://{}", secure.socket());
    expect(Command::new(&client.path).args(["calls", &url]));
}

#[test]
fn a_client_that_sends_thousands_of_requests_ahead_is_answered_with_bounded_memory() {
    let suite = "requests sent ahead";
    let client = need!(suite, programs::peer("go-client", "client"));
    let program = need!(suite, programs::quorate());
    let server = Server::start(&program);
    let run = |part: &str, count: &str| {
        expect(Command::new(&client.path).args([part, &server.address(), count]));
    };
    run("keepalives-ahead", "20000");
    run("watches", "10000");
    let before = server.resident_kib().expect("it runs");
    run("keepalives", "200000");
    let grown = server
        .resident_kib()
        .expect("it runs")
        .saturating_sub(before);
    assert!(grown < 64 << 10, "{grown} KiB more");
}

#[test]
fn curl_gets_its_answer_whatever_it_sends_along() {
    let suite = "curl over HTTP/2";
    let curl = Command::new("curl").arg("--version").output();
    let curl = curl.map_err(|why| format!("curl: {why}")).and_then(|curl| {
        let has_http2 = String::from_utf8_lossy(&curl.stdout).contains("HTTP2");
        has_http2
            .then_some(())
            .ok_or("curl speaks no HTTP/2 here".to_owned())
    });
    need!(suite, curl);
    let program = need!(suite, programs::quorate());
    let world = World::default();
    let server = Launch::new(&program).https().flags(world.open()).start();
    let large = world.folder.put("large", vec![b'x'; 200 << 10]);
    let large = format!("@{large}");
    for round in 0..80 {
        let (path, body, status) = match round % 4 {
            0 | 1 => ("/nothing", "abc", "404"),
            2 => ("/health", large.as_str(), "405"),
            _ => ("/etcdserverpb.KV/Range", "{}", "415"),
        };
        let mut command = Command::new("curl");
        command.args([
            "--silent",
            "--show-error",
            "--http2",
            "--output",
            "/dev/null",
        ]);
        command.args(["--write-out", "%{http_version} %{http_code}"]);
        command.args([
            "--cacert",
            &world.folder.text("ca.pem"),
            "--data-binary",
            body,
        ]);
        command.arg(format!(
            "https://localhost:{}{path}",
            server.socket().port()
        ));
        let done = expect(&mut command);
        assert_eq!(String::from_utf8_lossy(&done.stdout), format!("2 {status}"));
    }
    for (path, more, expected) in [
        (
            "/v3/kv/put",
            &["--data", r#"{"key":"YQ==","value":"Yg=="}"#][..],
            r#""revision":"2""#,
        ),
        ("/v3/text/a?prefix", &[], "a\tb\n"),
        ("/health", &[], r#""health":"true""#),
        ("/metrics", &[], "etcd_server_has_leader 1"),
        ("/%76ersion", &[], "etcdserver"),
    ] {
        let mut command = Command::new("curl");
        command
            .args(["--silent", "--show-error", "--http2"])
            .args(more);
        command.args(["--write-out", "%{http_version} %{http_code}"]);
        command.args(["--cacert", &world.folder.text("ca.pem")]);
        command.arg(format!("https://{}{path}", server.socket()));
        let shown = String::from_utf8(expect(&mut command).stdout).expect("text");
        assert!(
            shown.contains(expected) && shown.ends_with("2 200"),
            "{path}: {shown}"
        );
    }
}

#[test]
fn a_browser_writes_reads_and_watches_over_http_2() {
    let suite = "Chromium";
    let chromium = need!(suite, programs::peer("chromium", "bin/chromium"));
    let program = need!(suite, programs::quorate());
    let world = World::default();
    // A page from a file has no origin that could be listed.
    let launch = Launch::new(&program).https().flags(["--cors=*"]);
    let server = launch.flags(world.open()).start();
    let page = programs::repository().join("crates/testing/conformance/clients/browser/page.html");
    let mut browser = Command::new(&chromium.path)
        // The port keeps it running after the page has loaded.
        .args(["--ignore-certificate-errors", "--remote-debugging-port=0"])
        .args(geteuid().is_root().then_some("--no-sandbox"))
        .arg(format!("--user-data-dir={}", world.folder.text("browser")))
        .arg(format!(
            "file://{}#https://{}",
            page.display(),
            server.socket()
        ))
        .stderr(Stdio::null())
        .process_group(0)
        .spawn()
        .expect("the browser starts");
    // The page reports by a key. A busy machine gets two minutes.
    let result = (0..600).find_map(|_| {
        std::thread::sleep(Duration::from_millis(200));
        let reply = world.client().get(server.socket(), "/v3/text/result");
        reply.ok().filter(|reply| reply.status == 200)
    });
    let _ = kill_process_group(Pid::from_child(&browser), Signal::KILL);
    browser.wait().expect("it ends");
    assert_eq!(result.expect("the page reports").body, "ok");
}

/// `0.0.0.0` and `[::]` both mean all addresses of both families; so a second listener on the same
/// port has no place.
#[test]
fn every_address_means_both_families_on_all_ports() {
    let suite = "addresses of both families";
    let program = need!(suite, programs::quorate());
    let has_ipv6 = std::net::TcpListener::bind("[::1]:0").is_ok();
    for any in ["0.0.0.0", "[::]"] {
        let [client, peer, metrics] = free_ports();
        let folder = tempfile::tempdir().expect("a folder");
        let flags = [
            format!("--data-dir={}", folder.path().display()),
            format!("--listen-client-urls=http://{any}:{client}"),
            format!("--advertise-client-urls=http://127.0.0.1:{client}"),
            format!("--listen-peer-urls=http://{any}:{peer}"),
            format!("--initial-advertise-peer-urls=http://127.0.0.1:{peer}"),
            format!("--initial-cluster=default=http://127.0.0.1:{peer}"),
            format!("--listen-metrics-urls=http://{any}:{metrics}"),
        ];
        let _server = Launch::new(&program).bare().flags(flags.clone()).spawn();
        for (port, path) in [(client, "health"), (peer, "version"), (metrics, "health")] {
            for host in ["127.0.0.1", "[::1]"] {
                if host == "[::1]" && !has_ipv6 {
                    continue;
                }
                let mut command = Command::new("curl");
                command.args(["--silent", "--show-error", "--fail", "--globoff"]);
                command.args(["--retry", "30", "--retry-delay", "1", "--retry-all-errors"]);
                command.arg(format!("http://{host}:{port}/{path}"));
                expect(&mut command);
            }
        }
    }
    if has_ipv6 {
        let [client, peer] = free_ports();
        let folder = tempfile::tempdir().expect("a folder");
        let ended = Launch::new(&program)
            .bare()
            .flags([
                format!("--data-dir={}", folder.path().display()),
                format!("--listen-client-urls=http://0.0.0.0:{client},http://[::]:{client}"),
                format!("--advertise-client-urls=http://127.0.0.1:{client}"),
                format!("--listen-peer-urls=http://127.0.0.1:{peer}"),
            ])
            .run_to_end();
        let why = format!(":{client}: bind: address already in use");
        assert!(ended.output.contains(&why), "{ended:?}");
    }
}

fn expect(command: &mut Command) -> Output {
    let done = command.output().expect("the program starts");
    assert!(
        done.status.success(),
        "{command:?}: {}\n{}{}",
        done.status,
        String::from_utf8_lossy(&done.stdout),
        String::from_utf8_lossy(&done.stderr)
    );
    done
}
