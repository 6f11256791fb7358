//! The programs between clients and servers, with real etcd behind them: the TCP gateway, and the
//! proxy for the v2 API beside etcd 3.4's own.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::time::Duration;

use conformance::certs::CertSpec;
use conformance::cluster::Cluster;
use conformance::ctl::Ctl;
use conformance::dns::Dns;
use conformance::need;
use conformance::programs;
use conformance::proxies::{TIMEOUT, proxy, proxy_of, until, wait_for_a_member};
use conformance::server::{HttpReply, Launch, Server, free_ports, http, http_get};
use conformance::tls::World;

const SUITE: &str = "proxy";

/// A running gateway and its address.
fn gateway(program: &programs::Program, flags: &[String]) -> (Server, String) {
    let [port] = free_ports();
    let address = format!("127.0.0.1:{port}");
    // As etcd's own tests write it, the command stands behind a flag.
    let mut all = vec![
        "gateway".to_owned(),
        format!("--listen-addr={address}"),
        "start".into(),
    ];
    all.extend_from_slice(flags);
    let server = Launch::new(program).bare().flags(all).spawn();
    until("the gateway is ready", || {
        server
            .log()
            .contains("ready to proxy client requests")
            .then_some(())
    });
    (server, address)
}

#[test]
fn clients_reach_servers_through_the_gateway_whichever_runs() {
    let ours = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd_reference());
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    let mut servers = Cluster::unstarted(&etcd, 2);
    servers.bootstrap(&[]);
    let endpoints: Vec<_> = servers
        .members
        .iter()
        .map(|one| format!("http://{}", one.socket()))
        .collect();
    let flags = [
        format!("--endpoints={}", endpoints.join(",")),
        "--retry-delay=1s".into(),
    ];
    let (gateway, address) = gateway(&ours, &flags);
    let health = || http_get(address.parse().expect("an address"), "/health").ok();
    let ctl = Ctl::new(&ctl, address.clone());
    assert_eq!(ctl.run(&["put", "foo", "bar"]).out, "OK\n");
    assert_eq!(ctl.run(&["get", "foo"]).out, "foo\nbar\n");
    servers.kill(0);
    // Both turns end at the one that is left.
    for _ in 0..4 {
        assert!(health().is_some(), "{}", gateway.log());
    }
    assert!(gateway.log().contains("deactivated endpoint"));
    servers.kill(1);
    assert!(health().is_none());
    servers.start_with(0, &[]);
    servers.start_with(1, &[]);
    until("the gateway finds the servers again", || {
        health().filter(|reply| reply.status == 200)
    });
}

#[test]
fn the_gateway_finds_servers_by_srv_records() {
    let ours = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd_reference());
    let server = Server::start(&etcd);
    let port = server.socket().port();
    let [nowhere] = free_ports();
    let dns = need!(
        SUITE,
        Dns::start(&[
            format!("--srv-host=_etcd-client._tcp.a.test,one.a.test,{port},2"),
            format!("--srv-host=_etcd-client._tcp.a.test,one.a.test,{nowhere},1"),
            "--host-record=one.a.test,127.0.0.1".to_owned(),
        ])
    );
    let flags = [
        "--discovery-srv=a.test".to_owned(),
        "--insecure-discovery".into(),
    ];
    let (gateway, address) = gateway(&dns.asked_by(&ours), &flags);
    let reply = http_get(address.parse().expect("an address"), "/health").expect("an answer");
    assert_eq!(reply.status, 200);
    // The better priority came first.
    assert!(
        gateway.log().contains(&format!("one.a.test:{nowhere}")),
        "{}",
        gateway.log()
    );
    assert!(gateway.log().contains("deactivated endpoint"));
}

#[test]
fn cve_2020_15136_the_gateway_leaves_out_a_server_with_a_strangers_certificate() {
    let ours = need!(SUITE, programs::quorate());
    let worlds = [World::default(), World::default()];
    let [trusted, stranger] = worlds.each_ref().map(|world| {
        let issued = world.authority.issue(&CertSpec {
            hosts: &["one.a.test", "127.0.0.1", "localhost"],
            ..CertSpec::default()
        });
        world.folder.put_pair("server", &issued);
        Launch::new(&ours).https().flags(world.open()).start()
    });
    let record = |server: &Server, priority| {
        let port = server.socket().port();
        format!("--srv-host=_etcd-client-ssl._tcp.a.test,one.a.test,{port},{priority}")
    };
    let host = "--host-record=one.a.test,127.0.0.1".to_owned();
    let dns = need!(
        SUITE,
        Dns::start(&[record(&stranger, 1), record(&trusted, 2), host])
    );
    let flags = [
        "--discovery-srv=a.test".to_owned(),
        format!("--trusted-ca-file={}", worlds[0].folder.text("ca.pem")),
    ];
    let (_gateway, address) = gateway(&dns.asked_by(&ours), &flags);
    // The stranger has the better priority, and this client would refuse it.
    let reply = worlds[0]
        .client()
        .get(address.parse().expect("an address"), "/health");
    assert_eq!(reply.expect("the trusted server answers").status, 200);
}

#[test]
fn mistakes_of_the_gateway_end_as_etcds() {
    let ours = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd_reference());
    for flags in [
        &["gateway", "start", "--endpoints=foo"][..],
        &["gateway", "start", "--listen-addr=foo"],
        &["gateway", "start", "--listen-addr=127.0.0.1:2379"],
        &["gateway", "start", "--endpoints="],
        &["gateway", "start", "--x"],
        &["gateway", "start", "--retry-delay=5"],
        &["gateway", "start", "--help"],
        &["gateway"],
    ] {
        let run = |program: &programs::Program| {
            let output = std::process::Command::new(&program.path)
                .arg0("etcd")
                .args(flags)
                .output();
            let output = output.expect("it runs");
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
            let errors = text(&output.stderr);
            // etcd repeats the mistake in its last line; log lines name the program.
            let errors = errors.lines().take_while(|line| !line.is_empty());
            let errors: Vec<_> = errors
                .filter(|line| !line.starts_with('{'))
                .map(str::to_owned)
                .collect();
            (output.status.code(), text(&output.stdout), errors)
        };
        assert_eq!(run(&ours), run(&etcd), "{flags:?}");
    }
}

/// Status, body and the headers that clients read, without what differs between two requests.
fn essence(reply: &HttpReply) -> (u16, String, Vec<String>) {
    let headers = ["content-type", "x-etcd-cluster-id", "allow"];
    let headers = headers
        .iter()
        .filter_map(|name| reply.header(name).map(str::to_owned));
    (
        reply.status,
        reply.body.trim_end().to_owned(),
        headers.collect(),
    )
}

/// Members advertise `localhost:2379` by default. On another machine, that is the proxy itself.
#[test]
fn a_proxy_that_finds_itself_as_a_member_says_so() {
    let ours = need!(SUITE, programs::quorate());
    let mut both = Cluster::unstarted(&ours, 2);
    let [member, proxy] = [0, 1].map(|one| both.members[one].socket());
    let cluster = format!("--initial-cluster=m0={}", both.members[0].peer_url());
    both.start_with(
        0,
        &[&cluster, &format!("--advertise-client-urls=http://{proxy}")],
    );
    both.wait_ready(0).expect("ready");
    both.start_with(1, &[&cluster, "--proxy=on"]);
    let reply = until("the proxy knows an endpoint", || {
        let reply = http_get(proxy, "/v2/keys/").ok();
        reply.filter(|reply| reply.status != 503)
    });
    assert_eq!(reply.status, 508, "{}", reply.body);
    assert!(reply.body.contains("--advertise-client-urls"));
    assert_eq!(
        http_get(member, "/v2/keys/").expect("an answer").status,
        200
    );
}

#[test]
fn the_v2_proxy_answers_as_etcds_own() {
    let ours = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd("etcd-3.4"));
    let mut members = Cluster::unstarted(&etcd, 1);
    members.bootstrap(&["--enable-v2"]);
    let peers = members.initial_cluster();
    // The first write of a key has another status than the next.
    let first = http(members.members[0].socket(), "PUT", "/v2/keys/a?value=0", "");
    assert_eq!(first.expect("an answer").status, 201);
    for readonly in [false, true] {
        let flags = if readonly {
            &["--proxy=readonly"][..]
        } else {
            &[]
        };
        let proxies = [proxy(&ours, &peers, flags), proxy(&etcd, &peers, flags)];
        proxies.iter().for_each(wait_for_a_member);
        for (method, path) in [
            ("PUT", "/v2/keys/a?value=1"),
            ("GET", "/v2/keys/a"),
            ("GET", "/v2/keys/missing"),
            ("HEAD", "/v2/keys/a"),
            ("GET", "/v2/members"),
            ("GET", "/version"),
            ("GET", "/v2/config/local/proxy"),
            ("PUT", "/v2/config/local/proxy"),
        ] {
            let ask = |proxy: &Server| {
                let reply = http(proxy.socket(), method, path, "").expect("an answer");
                let (status, body, headers) = essence(&reply);
                // Writes move the indexes of the next answer.
                let body = body
                    .split("\"modifiedIndex\"")
                    .next()
                    .unwrap_or_default()
                    .to_owned();
                let body = body
                    .split("\"index\"")
                    .next()
                    .unwrap_or_default()
                    .to_owned();
                (status, body, headers)
            };
            assert_eq!(
                ask(&proxies[0]),
                ask(&proxies[1]),
                "{method} {path}, readonly: {readonly}"
            );
        }
    }
}

#[test]
fn the_v2_proxy_says_that_its_members_are_gone_and_goes_on_with_new_ones() {
    let ours = need!(SUITE, programs::quorate());
    let etcd = need!(SUITE, programs::etcd("etcd-3.4"));
    let ctl = need!(SUITE, programs::peer("etcd-3.5.1", "etcdctl"));
    let mut members = Cluster::unstarted(&etcd, 1);
    members.bootstrap(&["--enable-v2"]);
    let flags = ["--proxy-refresh-interval=300", "--proxy-failure-wait=300"];
    let mut proxy = proxy(&ours, &members.initial_cluster(), &flags);
    let address = proxy.socket();
    let get = move |path: &str| http_get(address, path).expect("an answer of the proxy");
    until("the first answer", || {
        (get("/version").status == 200).then_some(())
    });
    members.kill(0);
    let gone = get("/version");
    assert_eq!(gone.status, 502);
    assert_eq!(
        gone.body,
        r#"{"message":"httpproxy: unable to get response from 1 endpoint(s)"}"#
    );
    let gone = get("/version");
    assert_eq!(gone.status, 503);
    assert_eq!(
        gone.body,
        r#"{"message":"httpproxy: zero endpoints currently available"}"#
    );
    members.start_with(0, &["--enable-v2"]);
    until("the member is back", || {
        (get("/version").status == 200).then_some(())
    });

    // A second member comes, and the first one goes for good.
    let second = members.add_unstarted();
    let url = members.members[second].peer_url();
    members.insist(&ctl, 0, &["member", "add", "m1", "--peer-urls", &url]);
    let cluster = members.initial_cluster();
    members.start_with(
        second,
        &[
            "--initial-cluster",
            &cluster,
            "--initial-cluster-state=existing",
            "--enable-v2",
        ],
    );
    members.wait_ready(second).expect("ready");
    let client = members.members[second].socket().to_string();
    until("the proxy knows the second member", || {
        get("/v2/config/local/proxy")
            .body
            .contains(&client)
            .then_some(())
    });
    let listed = members.ctl(&ctl, 0).run(&["member", "list"]).out;
    let first = listed
        .lines()
        .find(|line| line.contains("m0"))
        .expect("it is listed");
    let id = first.split(',').next().expect("an id");
    members.insist(&ctl, second, &["member", "remove", id]);
    members.wait_end(0).expect("an exit");
    until("the second member answers", || {
        (get("/version").status == 200).then_some(())
    });
    // The first one is forgotten, also at the next start with the old flags.
    let file = proxy.data_dir().join("proxy/cluster");
    until("the file names the second member alone", || {
        let text = std::fs::read_to_string(&file).ok()?;
        (text == format!("{{\"PeerURLs\":[\"{url}\"]}}")).then_some(())
    });
    proxy.kill();
    proxy.start_without_waiting().expect("it starts again");
    until("the second member answers again", || {
        http_get(address, "/version")
            .ok()
            .filter(|reply| reply.status == 200)
    });
}

/// A member that says who it is and holds every other request open. `advertised`: another address
/// for its clients.
fn silent_member(
    advertised: Option<SocketAddr>,
) -> (SocketAddr, std::sync::mpsc::Receiver<(String, TcpStream)>) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let (sender, held) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(mut stream) = stream else { continue };
            let reader = BufReader::new(stream.try_clone().expect("a second handle"));
            let head = reader
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty());
            let head = head.collect::<Vec<_>>().join("\n");
            if head.starts_with("GET /members ") {
                let clients = advertised.unwrap_or(address);
                let body = format!(
                    r#"[{{"id":1,"name":"m","peerURLs":["http://{address}"],"clientURLs":["http://{clients}"]}}]"#
                );
                let length = body.len();
                let _ = write!(
                    stream,
                    "HTTP/1.1 200 OK\r\nContent-Length: {length}\r\n\r\n{body}"
                );
            } else if sender.send((head, stream)).is_err() {
                return;
            }
        }
    });
    (address, held)
}

#[test]
fn a_long_poll_passes_through_and_ends_with_its_client() {
    let ours = need!(SUITE, programs::quorate());
    let (address, held) = silent_member(None);
    let proxy = proxy(&ours, &format!("m=http://{address}"), &[]);
    wait_for_a_member(&proxy);
    // Before the member answers, and in the middle of its answer.
    for answers in [false, true] {
        let mut client = TcpStream::connect(proxy.socket()).expect("connected");
        let request =
            "GET /v2/keys/a?wait=true HTTP/1.1\r\nHost: h\r\nX-Forwarded-For: 10.0.0.1\r\n\r\n";
        client.write_all(request.as_bytes()).expect("sent");
        let (head, mut upstream) = held.recv_timeout(TIMEOUT).expect("the request arrives");
        let head = head.to_ascii_lowercase();
        assert!(
            head.starts_with("get /v2/keys/a?wait=true http/1.1"),
            "{head}"
        );
        assert!(
            head.contains("x-forwarded-for: 10.0.0.1, 127.0.0.1"),
            "{head}"
        );
        assert!(head.contains("host: h"), "{head}");
        if answers {
            let answer = "HTTP/1.1 200 OK\r\nX-Etcd-Index: 7\r\nTransfer-Encoding: chunked\r\n\r\n";
            upstream.write_all(answer.as_bytes()).expect("sent");
            client.set_read_timeout(Some(TIMEOUT)).expect("a limit");
            let mut first = [0; 15];
            client
                .read_exact(&mut first)
                .expect("the headers arrive before the body");
            assert_eq!(&first, b"HTTP/1.1 200 OK");
        }
        drop(client);
        upstream.set_read_timeout(Some(TIMEOUT)).expect("a limit");
        let left = upstream.read(&mut [0; 16]);
        assert!(
            matches!(left, Ok(0)),
            "the request ends, answered: {answers}: {left:?}"
        );
    }
}

#[test]
fn a_watch_whose_member_fails_ends_without_an_event_and_other_answers_break() {
    let ours = need!(SUITE, programs::quorate());
    let (address, held) = silent_member(None);
    let proxy = proxy(&ours, &format!("m=http://{address}"), &[]);
    wait_for_a_member(&proxy);
    for (query, sent, added) in [
        ("wait=true", "", "0\r\n\r\n"),
        ("stream=true&wait=true", "3\r\n{}\n\r\n", "0\r\n\r\n"),
        ("wait=true", "3\r\n{", ""),
        ("wait=false", "", ""),
    ] {
        let mut client = TcpStream::connect(proxy.socket()).expect("connected");
        let head = "HTTP/1.1\r\nHost: h\r\nConnection: close\r\n\r\n";
        write!(client, "GET /v2/keys/a?{query} {head}").expect("sent");
        let (_, mut member) = held.recv_timeout(TIMEOUT).expect("the request arrives");
        let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        write!(member, "{head}{sent}").expect("sent");
        drop(member);
        client.set_read_timeout(Some(TIMEOUT)).expect("a limit");
        let answer = std::io::read_to_string(client).expect("an end");
        let (_, body) = answer.split_once("\r\n\r\n").expect("a head");
        assert_eq!(body, format!("{sent}{added}"), "{query}");
    }
}

#[test]
fn each_time_limit_of_the_proxy_ends_a_request_to_a_member_that_hangs() {
    let ours = need!(SUITE, programs::quorate());
    // More than the buffers of a connection take.
    let large = "x".repeat(9 << 20);
    let (_held, full) = port_that_never_accepts();
    for (limit, advertised, body) in [
        ("--proxy-read-timeout=300", None, ""),
        ("--proxy-write-timeout=300", None, large.as_str()),
        ("--proxy-dial-timeout=300", Some(full), ""),
    ] {
        let (address, _requests) = silent_member(advertised);
        // Of flags with one name the last counts, so only one limit can end the request.
        let flags = ["--proxy-write-timeout=0", "--proxy-dial-timeout=0", limit];
        let proxy = proxy(&ours, &format!("m=http://{address}"), &flags);
        wait_for_a_member(&proxy);
        let reply = http(proxy.socket(), "PUT", "/v2/keys/a", body).expect(limit);
        assert_eq!(reply.status, 502, "{limit}: {}", reply.body);
        assert!(proxy.log().contains("timeout"), "{limit}: {}", proxy.log());
    }
}

/// A listener whose queue is full, as long as the sockets live. The kernel drops further attempts.
fn port_that_never_accepts() -> ((TcpListener, Vec<TcpStream>), SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    rustix::net::listen(&listener, 1).expect("a short queue");
    let address = listener.local_addr().expect("an address");
    let connect = || TcpStream::connect_timeout(&address, Duration::from_millis(300)).ok();
    let queued = std::iter::from_fn(connect).collect();
    ((listener, queued), address)
}

/// nginx asks with HTTP/1.0, and passes an answer on at once only if it has this header.
#[test]
fn every_stream_tells_a_reverse_proxy_not_to_buffer_it() {
    let ours = need!(SUITE, programs::quorate());
    let member = Server::start(&ours);
    let proxy = proxy_of(&ours, &member, &[]);
    for (method, path, body) in [
        ("GET", "/v2/keys/a?wait=true", ""),
        ("GET", "/v2/keys/a?wait=true&stream=true", ""),
        ("GET", "/v3/text/a?watch", ""),
        ("POST", "/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#),
        ("POST", "/v3/lease/keepalive", r#"{"ID":"1"}"#),
    ] {
        for server in [&member, &proxy] {
            let mut stream = TcpStream::connect(server.socket()).expect("connected");
            stream.set_read_timeout(Some(TIMEOUT)).expect("a limit");
            let length = body.len();
            let request = format!("{method} {path} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n");
            stream.write_all((request + body).as_bytes()).expect("sent");
            let lines = BufReader::new(stream).lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let count = head.iter().filter(|line| *line == "X-Accel-Buffering: no");
            assert_eq!(count.count(), 1, "{path}: {head:?}");
        }
    }
}
