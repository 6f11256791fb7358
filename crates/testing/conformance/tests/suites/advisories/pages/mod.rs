//! Web pages against the defaults and `--cors`: their headers on every route, and a real browser.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use conformance::need;
use conformance::programs::{self, Program};
use conformance::proxies::proxy_of;
use conformance::server::{HttpReply, Launch, Server, free_ports, http, http_with};
use rustix::process::{Pid, Signal, geteuid, kill_process_group};

const CORS: &str = "--cors=https://good.test:443";
const OPEN: [&str; 2] = ["--cors=*", "--host-whitelist=*"];
const BROWSER: &str = "User-Agent: Mozilla/5.0\r\n";

/// Headers of pages that are not listed.
const FOREIGN: &[&str] = &[
    "Origin: https://evil.test",
    "Origin: http://good.test",
    "Origin: null",
    "Origin: http://127.0.0.1:1",
    "Sec-Fetch-Site: cross-site",
    "Sec-Fetch-Site: same-site",
    "Referer: http://evil.test/",
];

/// Headers of a listed page, of a page of the server, and of the address bar.
const WELCOME: &[&str] = &[
    "Origin: https://good.test\r\nSec-Fetch-Site: cross-site",
    "Origin: http://{own}",
    "Referer: http://{own}/new",
    "Sec-Fetch-Site: same-origin",
    "Sec-Fetch-Site: none",
];

const CLIENT_ROUTES: &[&str] = &[
    "PUT /v2/keys/a?value=1 ",
    "POST /v2/keys/queue ",
    "GET /v2/keys/a ",
    "GET /v2/members ",
    "GET /v2/stats/store ",
    "GET /v2/auth/enable ",
    "GET /new ",
    "PUT /v3/text/a 1",
    "GET /v3/text/a ",
    r#"POST /v3/kv/put {"key":"YQ=="}"#,
    r#"POST /v3alpha/kv/range {"key":"YQ=="}"#,
    "GET /version ",
    "GET /health ",
    "GET /metrics ",
    "GET /debug/vars ",
    "GET /debug/pprof/cmdline ",
];

fn send(server: SocketAddr, route: &str, headers: &str) -> HttpReply {
    let (method, rest) = route.split_once(' ').expect("a method");
    let (path, body) = rest.split_once(' ').expect("a path");
    let reply = http_with(server, method, path, headers, body).expect("an answer");
    let nosniff = reply.header("x-content-type-options");
    assert_eq!(nosniff, Some("nosniff"), "{route} {headers}");
    reply
}

fn log_index(server: &Server) -> String {
    let reply = send(server.socket(), "GET /v2/keys/?quorum=true ", "");
    reply.header("x-raft-index").expect("an index").to_owned()
}

#[test]
fn cve_2018_1098_with_a_list_of_origins_every_route_refuses_other_pages() {
    let program = need!("origins", programs::quorate());
    let [metrics] = free_ports().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let flags = [
        CORS,
        "--enable-pprof",
        &format!("--listen-metrics-urls=http://{metrics}"),
    ];
    let listed = Launch::new(&program).flags(flags).start();
    let open = Launch::new(&program)
        .flags(OPEN)
        .flags(["--enable-pprof"])
        .start();
    [&listed, &open].into_iter().for_each(Server::settle_v2);
    let listed_proxy = proxy_of(&program, &open, &[CORS]);
    let open_proxy = proxy_of(&program, &listed, &OPEN);
    let of_members = CLIENT_ROUTES
        .iter()
        .filter(|route| !route.contains("/metrics"));
    let of_members: Vec<&str> = of_members.copied().collect();
    let peer_port = listed.peer_address().parse().expect("an address");
    for (member, server, routes) in [
        (&listed, listed.socket(), CLIENT_ROUTES),
        (&listed, metrics, &["GET /metrics ", "GET /health "]),
        (&listed, peer_port, &["GET /members ", "GET /raft/probing "]),
        (&listed, open_proxy.socket(), &of_members),
        (&open, listed_proxy.socket(), CLIENT_ROUTES),
        (
            &open,
            listed_proxy.socket(),
            &["GET /v2/config/local/proxy "],
        ),
    ] {
        for route in routes {
            assert!(send(server, route, "").status < 300, "{route}");
            for headers in WELCOME {
                let headers = headers.replace("{own}", &server.to_string());
                let reply = send(server, route, &format!("{BROWSER}{headers}\r\n"));
                assert!(reply.status < 300, "{route} {headers}: {}", reply.body);
                let allowed = headers.contains("good").then_some("https://good.test");
                assert_eq!(reply.header("access-control-allow-origin"), allowed);
            }
            let before = log_index(member);
            for headers in FOREIGN {
                let reply = send(server, route, &format!("{BROWSER}{headers}\r\n"));
                assert_eq!(reply.status, 403, "{route} {headers}");
                assert_eq!(reply.header("access-control-allow-origin"), None);
            }
            // The address bar, or a page that hides.
            if route.starts_with("GET") {
                let reply = send(server, route, BROWSER);
                assert_eq!(reply.status, if *route == "GET /new " { 403 } else { 200 });
                let policy = reply.header("cross-origin-resource-policy");
                assert_eq!(policy, Some("same-origin"), "{route}");
            }
            assert_eq!(log_index(member), before, "{route}");
        }
    }
    // With `*` every page is served, as in etcd.
    for route in CLIENT_ROUTES {
        let reply = send(open.socket(), route, "Origin: https://evil.test\r\n");
        assert!(reply.status < 300, "{route}");
        assert_eq!(reply.header("access-control-allow-origin"), Some("*"));
    }
}

/// The status of a GET under a host name.
fn status_at(server: SocketAddr, host: &str, path: &str, headers: &str) -> u16 {
    let mut stream = TcpStream::connect(server).expect("a connection");
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).expect("sent");
    let mut line = String::new();
    BufReader::new(stream)
        .read_line(&mut line)
        .expect("an answer");
    let status = line.split(' ').nth(1).and_then(|code| code.parse().ok());
    status.expect("a status")
}

#[test]
fn by_default_every_port_refuses_other_pages_and_rebound_names_but_no_program() {
    let program = need!("default origins", programs::quorate());
    let member = Server::start(&program);
    member.settle_v2();
    let proxy = proxy_of(&program, &member, &[]);
    let peer_port = member.peer_address().parse().expect("an address");
    for (server, path) in [
        (member.socket(), "/v2/keys/"),
        (peer_port, "/members"),
        // The proxy answers this itself.
        (proxy.socket(), "/metrics"),
    ] {
        for headers in FOREIGN {
            let headers = format!("{BROWSER}{headers}\r\n");
            assert_eq!(
                status_at(server, "127.0.0.1:2", path, &headers),
                403,
                "{path} {headers}"
            );
        }
        let disguised = "User-Agent: curl/8\r\nAccept-Language: en\r\n";
        for headers in [BROWSER, disguised] {
            assert_eq!(status_at(server, "evil.test", path, headers), 421, "{path}");
            assert_eq!(
                status_at(server, "localhost:1", path, headers),
                200,
                "{path}"
            );
        }
        assert_eq!(status_at(server, "balancer.test", path, ""), 200, "{path}");
    }
    let monitor = status_at(member.socket(), "balancer.test", "/health", BROWSER);
    assert_eq!(monitor, 200);
    conformance::proxies::until("the refusal is logged", || {
        member.log().contains("not listed in --cors").then_some(())
    });

    // A link may lead to the console, but no other page calls its API.
    let linked = format!("{BROWSER}Sec-Fetch-Site: cross-site\r\nX-Quorate-Console: 1\r\n");
    for (path, status) in [("/console/", 200), ("/console/api/session", 403)] {
        assert_eq!(
            status_at(member.socket(), "localhost", path, &linked),
            status,
            "{path}"
        );
    }
}

#[test]
fn the_grpc_proxy_hides_metrics_from_a_rebound_page() {
    let program = need!("rebound metrics", programs::quorate());
    let member = Server::start(&program);
    let proxy = crate::grpc_proxy::Proxy::start(&program, &member.address(), &[]);
    let status = |host, path, headers| status_at(proxy.socket, host, path, headers);
    for path in ["/metrics", "/proxy/metrics"] {
        assert_eq!(status("evil.test", path, BROWSER), 421, "{path}");
        assert_eq!(status("127.0.0.1:1", path, BROWSER), 200, "{path}");
        assert_eq!(status("balancer.test", path, ""), 200, "{path}");
    }
    assert_eq!(status("balancer.test", "/health", BROWSER), 200);
}

#[test]
fn cve_2018_1099_the_proxy_and_the_peer_port_refuse_a_page_with_another_host_name() {
    let program = need!("host names", programs::quorate());
    let hosts = ["--host-whitelist=db.test"];
    let open = Server::start(&program);
    let peers = format!("default=http://{}", open.peer_address());
    let proxy = conformance::proxies::proxy(&program, &peers, &hosts);
    assert_eq!(send(proxy.socket(), "GET /metrics ", "").status, 421);
    let member = Launch::new(&program).flags(hosts).spawn();
    let peer_port = member.peer_address().parse().expect("an address");
    conformance::proxies::until("the peer port serves", || {
        let reply = http(peer_port, "GET", "/members", "").ok();
        reply.filter(|reply| reply.status == 200)
    });
    assert_eq!(send(peer_port, "GET /members ", BROWSER).status, 421);
}

/// Serves `origins.html`; below `/hidden` it forbids `Referer`. Passes on each report with the
/// connection that waits for the next address.
fn serve_page() -> (u16, Receiver<(String, TcpStream)>) {
    const PAGE: &str = include_str!("../../../../clients/browser/origins.html");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let (reports, received) = mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let reports = reports.clone();
            // A browser opens connections that it may never use.
            std::thread::spawn(move || {
                let lines = BufReader::new(&stream).lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let path = head.first().and_then(|line| line.split(' ').nth(1));
                let path = path.unwrap_or_default();
                match path.strip_prefix("/report?") {
                    Some(report) => _ = reports.send((report.to_owned(), stream)),
                    None if path.starts_with("/hidden") => {
                        reply(&stream, "Referrer-Policy: no-referrer\r\n", PAGE);
                    }
                    None => reply(&stream, "", PAGE),
                }
            });
        }
    });
    (port, received)
}

fn reply(mut stream: &TcpStream, headers: &str, body: &str) {
    let head = format!("HTTP/1.0 200 OK\r\nContent-Type: text/html\r\n{headers}\r\n");
    // The browser may have gone on.
    let _ = stream.write_all((head + body).as_bytes());
}

/// Chromium, for which names below `.test` are this machine, and no others exist.
fn chromium(program: &Program, folder: &tempfile::TempDir) -> Command {
    let mut command = Command::new(&program.path);
    let rules = "MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1";
    command
        .args([
            "--no-proxy-server",
            &format!("--host-resolver-rules={rules}"),
        ])
        .args(geteuid().is_root().then_some("--no-sandbox"))
        .arg(format!("--user-data-dir={}", folder.path().display()))
        .stderr(Stdio::null());
    command
}

/// Ends with all its processes when it is dropped.
struct Browser(Child);

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}

/// The ways in which the page has written. Removes what they wrote.
fn take_writes(server: &Server) -> String {
    let ask = |route| send(server.socket(), route, "").body;
    let all = [
        ask("GET /v3/text/written/?prefix "),
        ask("GET /v2/keys/written "),
    ];
    let all = all.concat();
    let ways = ["cors", "post", "websocket", "form", "sandbox"].into_iter();
    let mut ways: Vec<_> = ways
        .filter(|way| all.contains(&format!("written/{way}")))
        .collect();
    if ask("DELETE /v2/keys/_etcd?recursive=true ").contains("\"action\"") {
        ways.push("new");
    }
    ask("DELETE /v3/text/written/?prefix ");
    ask("DELETE /v2/keys/written?recursive=true ");
    ways.join(",")
}

#[test]
fn cve_2018_1098_in_a_browser_only_a_listed_page_reads_and_writes() {
    let browser = need!("Chromium", programs::peer("chromium", "bin/chromium"));
    let program = need!("Chromium", programs::quorate());
    let (port, reports) = serve_page();
    let cors = format!("--cors=http://good.test:{port}");
    let flags = [cors.as_str(), "--host-whitelist=db.test,127.0.0.1"];
    let listed = Launch::new(&program).flags(flags).start();
    let open = Launch::new(&program).flags(OPEN).start();
    let usual = Server::start(&program);
    let proxy = proxy_of(&program, &open, &flags);
    for member in [&listed, &open, &usual] {
        send(member.socket(), "PUT /v3/text/secret window.leaked = 1", "");
    }
    // The page, the server as the page names it, its member, the reads and the writes that work.
    // Chromium sends `Sec-Fetch-Site` to 127.0.0.1, and not to db.test.
    let all_reads = "cors,websocket,events,opaque,object";
    let steps = [
        (
            "evil.test",
            "",
            "db.test",
            &open,
            &open,
            all_reads,
            "cors,post,websocket,form,sandbox,new",
        ),
        (
            "good.test",
            "",
            "db.test",
            &listed,
            &listed,
            all_reads,
            "cors,post,websocket,form",
        ),
        (
            "good.test",
            "",
            "127.0.0.1",
            &listed,
            &listed,
            all_reads,
            "cors,post,websocket,form",
        ),
        ("evil.test", "", "db.test", &listed, &listed, "", ""),
        ("evil.test", "hidden", "db.test", &listed, &listed, "", ""),
        ("evil.test", "hidden", "127.0.0.1", &listed, &listed, "", ""),
        ("127.0.0.1", "hidden", "127.0.0.1", &listed, &listed, "", ""),
        ("evil.test", "hidden", "db.test", &proxy, &open, "", ""),
        ("evil.test", "hidden", "127.0.0.1", &usual, &usual, "", ""),
    ];
    let address = |number: usize| {
        let (site, path, host, server, ..) = steps.get(number)?;
        let server = server.socket().port();
        Some(format!(
            "http://{site}:{port}/{path}?{number}#http://{host}:{server}"
        ))
    };
    let folders = [(); 2].map(|()| tempfile::tempdir().expect("a folder"));
    let mut command = chromium(&browser, &folders[0]);
    // The port keeps it running after the page has loaded.
    command.arg("--remote-debugging-port=0").args(address(0));
    let _running = Browser(command.process_group(0).spawn().expect("it starts"));
    for (number, (.., member, reads, writes)) in steps.iter().enumerate() {
        let report = reports.recv_timeout(Duration::from_secs(120));
        let (read, stream) = report.expect("the page reports");
        let written = take_writes(member);
        assert_eq!(
            (&*read, &*written),
            (*reads, *writes),
            "{:?}",
            address(number)
        );
        reply(
            &stream,
            "",
            &address(number + 1).unwrap_or("about:blank".into()),
        );
    }

    let typed = format!("http://db.test:{}/v3/text/secret", listed.socket().port());
    let shown = chromium(&browser, &folders[1])
        .args(["--dump-dom", &typed])
        .output();
    let shown = String::from_utf8(shown.expect("it runs").stdout).expect("text");
    assert!(shown.contains("window.leaked = 1"), "{shown}");
}
