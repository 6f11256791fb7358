//! No client starves an agent's lookups, and no web page uses its gateway.

use std::io::{Read as _, Write as _};

use conformance::dns::{Resolved, resolve};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::*;

/// An agent with the service `web`, and its member.
struct Agent {
    process: Process,
    server: Server,
    dns: SocketAddr,
    catalog: SocketAddr,
    gateway: SocketAddr,
    _folder: tempfile::TempDir,
}

impl Agent {
    fn start(open_files: u32) -> Agent {
        let limit = getrlimit(Resource::Nofile);
        let current = limit.maximum;
        setrlimit(Resource::Nofile, Rlimit { current, ..limit }).expect("a higher limit");

        let quorate = need!("services", programs::quorate());
        let server = Server::start(&quorate);
        put(&server, "services/web/1", "10.0.0.1:80");
        let folder = tempfile::tempdir().expect("a folder");
        let [dns, catalog, gateway] = free_ports().map(local);
        let line = format!(
            "--nofile={open_files} {} agent --endpoints {} --data-dir {} --listen-dns {dns} \
             --listen-catalog {catalog} --listen-gateway {gateway}",
            quorate.path.display(),
            server.address(),
            folder.path().display(),
        );
        let prlimit = Program {
            path: "prlimit".into(),
            ..quorate
        };
        let agent = Agent {
            process: Process::start(&prlimit, &line),
            server,
            dns,
            catalog,
            gateway,
            _folder: folder,
        };
        agent.until_problems(false, "");
        agent
    }

    #[track_caller]
    fn until_problems(&self, has_any: bool, part: &str) {
        until("the problems", || {
            let Ok(reply) = http_get(self.catalog, "/health") else {
                return false;
            };
            let is_empty = reply.body.contains(r#""problems":[]"#);
            reply.status == 200 && is_empty != has_any && reply.body.contains(part)
        });
    }

    #[track_caller]
    fn assert_looks_up(&self) {
        let reply = http_get(self.catalog, "/services/web").expect("a response");
        assert!(reply.body.contains("10.0.0.1:80"), "{reply:?}");
        let addresses = Resolved::Addresses(vec!["10.0.0.1".to_owned()]);
        assert_eq!(resolve(self.dns, "web"), Ok(addresses));
    }

    fn blocking_query(&self) -> String {
        let reply = http_get(self.catalog, "/services/web").expect("a response");
        let lookup: serde_json::Value = serde_json::from_str(&reply.body).expect("JSON");
        let index = &lookup["index"];
        format!("GET /services/web?index={index} HTTP/1.1\r\nHost: localhost\r\n\r\n")
    }
}

fn open(address: SocketAddr, count: usize, sent: &str) -> Vec<TcpStream> {
    let connect = |_| {
        let mut stream = TcpStream::connect(address).expect("connected");
        let limit = Some(Duration::from_secs(30));
        stream.set_read_timeout(limit).expect("a timeout");
        stream.write_all(sent.as_bytes()).expect("sent");
        stream
    };
    (0..count).map(connect).collect()
}

#[track_caller]
fn status_of(mut stream: &TcpStream) -> String {
    let mut start = [0; 12];
    stream.read_exact(&mut start).expect("a response");
    String::from_utf8_lossy(&start[9..]).into_owned()
}

#[test]
fn idle_connections_on_every_port_starve_no_lookup_and_end_no_blocking_query() {
    let agent = Agent::start(256);
    let waiting = open(agent.catalog, 1, &agent.blocking_query());
    let mut idle = vec![open(agent.gateway, 300, ""), open(agent.dns, 300, "")];
    agent.until_problems(true, "the gateway");
    for sent in [
        "",
        "GET /services/web HTTP/1.1\r\nHost: loc",
        "GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n",
        "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
    ] {
        idle.push(open(agent.catalog, 150, sent));
        agent.assert_looks_up();
    }
    let client = need!("services", tool("dig"));
    let found = dig(&client, agent.dns.port(), "+tcp web.service.quorate");
    assert_eq!(found, "10.0.0.1");

    put(&agent.server, "services/web/2", "10.0.0.2:80");
    assert_eq!(status_of(&waiting[0]), "200");
    let log = agent.process.log();
    assert!(!log.contains("failed to accept"), "{log}");
    drop(idle);
    agent.until_problems(false, "");
}

#[test]
fn thousands_of_blocking_queries_wait_and_those_beyond_the_limit_are_refused() {
    const LIMIT: usize = 2_240;
    let agent = Agent::start(8_192);
    let query = agent.blocking_query();
    let mut waiting = open(agent.catalog, LIMIT, &query);
    agent.until_problems(false, "");
    waiting.extend(open(agent.catalog, 10, &query));
    agent.until_problems(true, "raise the hard limit on open files");

    agent.assert_looks_up();
    let outdated = http_get(agent.catalog, "/services/web?index=0").expect("a response");
    assert_eq!(outdated.status, 200);
    let mut refusal = String::new();
    let closed = open(agent.catalog, 1, &query)[0].read_to_string(&mut refusal);
    closed.expect("the agent closes the connection");
    assert!(refusal.starts_with("HTTP/1.1 429"), "{refusal}");

    put(&agent.server, "services/web/2", "10.0.0.2:80");
    let served = waiting.iter().filter(|stream| status_of(stream) == "200");
    assert_eq!(served.count(), LIMIT);
    agent.until_problems(false, "");
}

#[test]
fn programs_use_the_gateway_and_web_pages_do_not() {
    let agent = Agent::start(1_024);
    let (quorate, gateway) = (need!("services", programs::quorate()), agent.gateway);
    ctl(&quorate, &gateway.to_string(), "put grpc 1");
    put_v2(gateway, "v2", "value=1");
    for (path, headers) in [
        ("/v3/text/grpc", "User-Agent: node\r\nSec-Fetch-Mode: cors"),
        (
            "/console/",
            "User-Agent: Mozilla/5.0\r\nSec-Fetch-Site: none",
        ),
    ] {
        let reply = http_with(gateway, "GET", path, &format!("{headers}\r\n"), "");
        assert_eq!(reply.expect("a response").status, 200, "{path}");
    }

    let cross_site = format!("Host: {gateway}\r\nOrigin: http://page.example");
    let rebound = "Host: page.example\r\nOrigin: http://page.example";
    let websocket = format!("{cross_site}\r\nConnection: Upgrade\r\nUpgrade: websocket");
    for (target, headers) in [
        ("PUT /v3/text/page", &*cross_site),
        ("PUT /v3/text/page", rebound),
        ("OPTIONS /v3/kv/put", &cross_site),
        ("GET /v3/watch", &websocket),
    ] {
        let request = format!("{target} HTTP/1.1\r\n{headers}\r\nContent-Length: 1\r\n\r\n1");
        assert_eq!(status_of(&open(gateway, 1, &request)[0]), "403");

        let first = "GET /version HTTP/1.1\r\nHost: localhost\r\n\r\n";
        let mut reused = open(gateway, 1, first).remove(0);
        assert_eq!(status_of(&reused), "200");
        reused.set_nodelay(true).expect("set");
        for byte in request.bytes() {
            reused.write_all(&[byte]).expect("sent");
        }
        let mut rest = String::new();
        reused.read_to_string(&mut rest).expect("a response");
        assert!(rest.contains("HTTP/1.1 403"), "{rest}");
    }
    let reply = http_get(agent.server.socket(), "/v3/text/page").expect("a response");
    assert_eq!(reply.status, 404);
}
