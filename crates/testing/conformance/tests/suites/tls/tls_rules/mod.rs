//! Go's rules for certificates: each chain of `cases.txt` is shown to listeners and to dialers, of
//! our program and of real etcd.
//!
//! With `QUORATE_REFERENCE` set to the folder of etcd 3.7, all cases are compared, and so are
//! alerts and texts.

mod encode;

use conformance::certs::Issued;
use conformance::ctl::Ctl;
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, free_ports};
use conformance::tls::{Client, World, certified};
use rustls::{Error, ServerConnection};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);
const OK: &str = "ok";

struct Case {
    name: &'static str,
    words: &'static str,
    issued: Issued,
    trusted: String,
    as_client: &'static str,
    as_server: &'static str,
}

/// The cases, and a world whose `ca.pem` also has their roots.
fn cases() -> (World, Vec<Case>) {
    let world = World::default();
    let (mut cases, mut trusted) = (Vec::new(), world.authority.pem());
    for (id, line) in include_str!("cases.txt").lines().enumerate() {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let fields: Vec<_> = line.split(" | ").collect();
        let chain = encode::chain(id, fields[1]);
        trusted += &chain.trusted;
        cases.push(Case {
            name: fields[0],
            words: fields[1],
            issued: chain.issued,
            trusted: chain.trusted,
            as_client: fields[2],
            as_server: fields[fields.len() - 1],
        });
    }
    world.folder.put("ca.pem", trusted);
    (world, cases)
}

/// Whether a program follows all rules of the table: ours, or etcd 3.7.
fn is_current(program: &Program) -> bool {
    let version = Command::new(&program.path).arg("--version").output();
    let version = String::from_utf8(version.expect("a version").stdout).expect("text");
    program.name == "quorate" || version.contains("etcd Version: 3.7")
}

fn known_to<'a>(program: &Program, cases: &'a [Case]) -> Vec<&'a Case> {
    let is_current = is_current(program);
    let is_known = |case: &&Case| is_current || !case.name.starts_with('*');
    cases.iter().filter(is_known).collect()
}

/// The flags of a member whose peer port has TLS, and the address of that port.
fn member(world: &World, others: &[SocketAddr]) -> (Vec<String>, SocketAddr) {
    let [port] = free_ports();
    let own = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let others = others
        .iter()
        .map(|at| format!(",m{}=https://{at}", at.port()));
    let file = |name| world.folder.text(name);
    let flags = vec![
        format!("--listen-peer-urls=https://{own}"),
        format!("--initial-advertise-peer-urls=https://{own}"),
        format!("--initial-cluster=default=https://{own}") + &others.collect::<String>(),
        format!("--peer-cert-file={}", file("server.pem")),
        format!("--peer-key-file={}", file("server-key.pem")),
        format!("--peer-trusted-ca-file={}", file("ca.pem")),
        "--peer-client-cert-auth".to_owned(),
    ];
    (flags, own)
}

/// The alert that Go sends with an error. For a malformed certificate it sends `decode_error`, and
/// we send `bad_certificate`.
fn alerts(verdict: &str) -> &'static [&'static str] {
    let has = |parts: &[&str]| parts.iter().any(|part| verdict.contains(part));
    if has(&["expired", "is before", "is after"]) {
        &["CertificateExpired"]
    } else if has(&[
        "unknown authority",
        "parent",
        "verification",
        "insecure",
        "unimplemented",
    ]) {
        &["UnknownCA"]
    } else {
        &["BadCertificate", "DecodeError"]
    }
}

/// Asks for the version. Does not wait for the end of the connection, which may take five seconds at
/// etcd's peer port.
fn status_line(client: &Client, at: SocketAddr) -> Result<String, String> {
    let (mut stream, mut line) = (client.connect(at)?, String::new());
    let request = format!("GET /version HTTP/1.1\r\nHost: {at}\r\n\r\n");
    let sent = stream.write_all(request.as_bytes());
    let read = sent.and_then(|()| BufReader::new(stream).read_line(&mut line));
    read.map(|_| line).map_err(|why| why.to_string())
}

/// Waits for a text in the log, after its first `from` bytes.
fn is_logged(server: &Server, from: usize, text: &str) -> bool {
    let until = Instant::now() + Duration::from_secs(5);
    while !server.log()[from..].replace("\\\"", "\"").contains(text) {
        if Instant::now() > until {
            return false;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    true
}

#[test]
fn listeners_judge_chains_as_go_does() {
    let programs = super::programs("chains of clients");
    let (world, cases) = cases();
    let mut wrong = Vec::new();
    for program in &programs {
        let (flags, peers) = member(&world, &[]);
        let launch = Launch::new(program).https().flags(world.closed());
        let server = launch.flags(flags).start();
        let is_current = is_current(program);
        for case in known_to(program, &cases) {
            let client = world.with(&case.issued);
            let mut tries = vec![
                ("TLS 1.3", client.clone(), server.socket()),
                ("TLS 1.2", client.clone().only_12(), server.socket()),
            ];
            // A member must also come from an address of its certificate.
            if !case.words.contains("san=ip:192.") {
                tries.push(("peer port", client, peers));
            }
            let logged = server.log().len();
            for (way, client, at) in tries {
                let got = status_line(&client, at);
                let is_right = match &got {
                    Ok(line) if !line.is_empty() => case.as_client == OK && line.contains(" 200 "),
                    _ if case.as_client == OK => false,
                    // Go closes at once, and the reset may overtake the alert.
                    Err(why) if is_current && why.contains("alert") => alerts(case.as_client)
                        .iter()
                        .any(|alert| why.contains(alert)),
                    _ => program.name != "quorate",
                };
                if !is_right {
                    wrong.push(format!("{}, {way}: {}: {got:?}", program.name, case.name));
                }
            }
            // We log only the first refusals. The test of etcdctl reads our texts.
            let has_text = is_current && program.name != "quorate" && case.as_client != OK;
            if has_text && !is_logged(&server, logged, case.as_client) {
                wrong.push(format!("{}: {}", case.name, &server.log()[logged..]));
            }
        }
        let why =
            "tls: failed to verify certificate: x509: certificate signed by unknown authority";
        assert!(
            !is_current || server.log().contains(why),
            "{}",
            server.log()
        );
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Shows a chain until a dialer has judged it. The receiver learns whether it was accepted.
fn show(issued: &Issued) -> (SocketAddr, Receiver<bool>) {
    let config = conformance::tls::server_builder().with_no_client_auth();
    let mut config = config.with_cert_resolver(certified(issued));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // Dialers retry after their listener has closed, so its port must not be reused soon, as one
    // that the kernel chooses could be.
    let [port] = free_ports();
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let listener = TcpListener::bind(address).expect("a port");
    let (report, outcome) = channel();
    let config = Arc::new(config);
    std::thread::spawn(move || {
        for mut socket in listener.incoming().flatten() {
            let _ = socket.set_nodelay(true);
            let mut session = ServerConnection::new(config.clone()).expect("a session");
            while session.is_handshaking() && session.complete_io(&mut socket).is_ok() {}
            let is_refused = matches!(session.process_new_packets(), Err(Error::AlertReceived(_)));
            // A dialer that has only run out of time tries again.
            if is_refused || !session.is_handshaking() {
                let _ = report.send(!is_refused);
                return;
            }
        }
    });
    (address, outcome)
}

#[test]
fn etcdctl_judges_chains_as_go_does() {
    let program = need!("chains of servers", programs::quorate());
    let (world, cases) = cases();
    let mut wrong = Vec::new();
    for case in &cases {
        let trusted = world.authority.pem() + &case.trusted;
        let ca = world.folder.put("ca.pem", trusted);
        let (at, outcome) = show(&case.issued);
        let ctl = Ctl::ours(&program, format!("https://{at}"));
        let _running = ctl.follow(&["--cacert", &ca, "get", "a"]);
        if outcome.recv_timeout(TIMEOUT) != Ok(case.as_server == OK) {
            wrong.push(format!("v3: {}", case.name));
        }
        // For v2 the tool does not try again, so it prints the reason at once.
        let (at, outcome) = show(&case.issued);
        let ctl = Ctl::ours(&program, format!("https://{at}")).api("2");
        let said = ctl.run(&["--ca-file", &ca, "--no-sync", "ls"]).err;
        if outcome.recv_timeout(TIMEOUT) != Ok(case.as_server == OK)
            || case.as_server != OK && !said.contains(case.as_server)
        {
            wrong.push(format!("v2: {}: {said}", case.name));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// A new member, or a proxy, asks all members of `--initial-cluster`. Each of them has one chain.
#[test]
fn members_and_proxies_judge_the_chains_of_members_as_go_does() {
    let programs = super::programs("chains of members");
    let (world, cases) = cases();
    let members = programs.iter().map(|program| (program, None));
    let mut wrong = Vec::new();
    for (program, proxy) in members.chain([(&programs[0], Some("--proxy=on"))]) {
        let cases = known_to(program, &cases);
        let shown = cases.iter().map(|case| show(&case.issued));
        let (others, outcomes): (Vec<_>, Vec<_>) = shown.unzip();
        let launch = Launch::new(program).flags(member(&world, &others).0);
        let _server = launch.flags(proxy).spawn();
        let until = Instant::now() + TIMEOUT;
        for (case, outcome) in cases.iter().zip(outcomes) {
            let got = outcome.recv_timeout(until.saturating_duration_since(Instant::now()));
            if got != Ok(case.as_server == OK) {
                wrong.push(format!(
                    "{} {proxy:?}: {}: {got:?}",
                    program.name, case.name
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Go only parses a program's own certificate. Whether it is good is for the other end to judge.
#[test]
fn an_own_certificate_only_has_to_be_well_formed() {
    let programs = super::programs("own certificates");
    let world = World::default();
    let client = encode::chain(0, "v1 bare key=rsa / v1 bare");
    let (cert, key) = world.folder.put_pair("client", &client.issued);
    world.folder.put("ca.pem", &client.trusted);
    for (words, version) in [
        ("v1 bare / -", "TLS1.2"),
        ("v1 bare key=rsa / -", "TLS1.3"),
        ("v1 sig=rsa-sha1 / key=rsa", "TLS1.3"),
        ("expired !raw=2a0304:0500 / -", "TLS1.2"),
    ] {
        let own = encode::chain(1, words).issued;
        world.folder.put_pair("server", &own);
        for program in &programs {
            let launch = Launch::new(program).https().flags(world.closed());
            let is_ours = program.name == "quorate";
            let limit = is_ours.then(|| format!("--tls-max-version={version}"));
            let server = launch.flags(limit).start();
            let ctl = Ctl::ours(&programs[0], format!("https://{}", server.address()));
            let skip = "--insecure-skip-tls-verify";
            let put = ctl.run(&["--cert", &cert, "--key", &key, skip, "put", "a", "b"]);
            assert_eq!(put.out, "OK\n", "{}: {words}: {put:?}", program.name);
        }
    }
}

#[test]
fn a_malformed_certificate_in_a_file_stops_the_start() {
    let programs = super::programs("malformed files");
    for program in programs.iter().filter(|program| is_current(program)) {
        for (words, why) in [
            ("serial=ff", "x509: negative serial number"),
            ("cn=13:615f62", "invalid PrintableString"),
            ("ku=cert ku=cert", "duplicate extension"),
        ] {
            let chain = encode::chain(0, words);
            let (as_own, as_root) = (World::default(), World::default());
            as_own.folder.put_pair("server", &chain.issued);
            as_root.folder.put("ca.pem", &chain.trusted);
            for world in [as_own, as_root] {
                let launch = Launch::new(program).https().flags(world.closed());
                let ended = launch.run_to_end();
                assert_ne!(ended.shell_status(), 0, "{}: {words}", program.name);
                assert!(ended.output.contains(why), "{}", ended.output);
            }
        }
    }
}

/// A certificate is public. Only the signature of the handshake shows that it is the sender's.
#[test]
fn a_certificate_without_its_key_is_refused() {
    let programs = super::programs("stolen certificates");
    let world = World::default();
    let chains = ["- / -", "v1 bare / -", "key=ed25519 / -"];
    let chains = chains.iter().enumerate().map(|(id, words)| {
        let (chain, other) = (encode::chain(id, words), encode::chain(id, words));
        let stolen = Issued {
            key: other.issued.key,
            ..chain.issued.clone()
        };
        (chain, stolen)
    });
    let chains: Vec<_> = chains.collect();
    let trusted = chains.iter().map(|(chain, _)| chain.trusted.as_str());
    let ca = world.folder.put("ca.pem", trusted.collect::<String>());
    for program in &programs {
        let server = Launch::new(program).https().flags(world.closed()).start();
        for (chain, stolen) in &chains {
            for (issued, is_own) in [(&chain.issued, true), (stolen, false)] {
                for client in [world.with(issued).only_12(), world.with(issued).only_13()] {
                    let got = client.is_in(server.socket());
                    assert_eq!(got.is_ok(), is_own, "{}: {got:?}", program.name);
                }
            }
        }
    }
    let (at, outcome) = show(&chains[0].1);
    let ctl = Ctl::ours(&programs[0], format!("https://{at}")).api("2");
    let said = ctl.run(&["--ca-file", &ca, "--no-sync", "ls"]).err;
    assert_eq!(outcome.recv_timeout(TIMEOUT), Ok(false));
    let why = "tls: invalid signature by the server certificate";
    assert!(said.contains(why), "{said}");
}
