//! Command lines as they stand in scripts: lists, variables, flags in any place, and endpoints in
//! all their forms. etcd's tools of 3.5.1 run the same lines wherever they accept them.

use conformance::cluster::Plan;
use conformance::ctl::CommandOutput;
use conformance::need;
use conformance::programs::{self, Program};
use conformance::server::{Launch, Server, free_ports};
use conformance::tls::World;
use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The tools of one make.
enum Shell {
    Ours(Program),
    /// `etcdctl`, with `etcdutl` beside it.
    Real(Program),
}

fn shells() -> Result<[Shell; 2], String> {
    let real = programs::peer("etcd-3.5.1", "etcdctl")?;
    Ok([Shell::Real(real), Shell::Ours(programs::quorate()?)])
}

impl Shell {
    /// Runs `VARIABLE=value tool words` in a folder.
    fn run_in(&self, folder: &Path, line: &str) -> CommandOutput {
        let words: Vec<&str> = line.split_whitespace().collect();
        let at = words.iter().position(|word| word.starts_with("etcd"));
        let (variables, words) = words.split_at(at.expect("a tool"));
        let (program, args) = match self {
            Shell::Ours(quorate) => (quorate.path.clone(), words),
            Shell::Real(etcdctl) => (etcdctl.path.with_file_name(words[0]), &words[1..]),
        };
        let done = Command::new(program)
            .env_clear()
            .envs(variables.iter().filter_map(|word| word.split_once('=')))
            .args(args)
            .current_dir(folder)
            .stdin(Stdio::null())
            .output()
            .expect("the tool starts");
        CommandOutput::from(done)
    }

    fn run(&self, line: &str) -> CommandOutput {
        self.run_in(&std::env::temp_dir(), line)
    }

    /// The output of a line that must succeed.
    #[track_caller]
    fn out(&self, line: &str) -> String {
        let answer = self.run(line);
        assert_eq!(answer.code, 0, "{line}: {answer:?}");
        answer.out
    }
}

fn dead() -> String {
    let [port] = free_ports();
    format!("127.0.0.1:{port}")
}

/// Starts a server whose key `a` has this value in both APIs.
fn server_with(quorate: &Program, value: &str) -> Server {
    let server = Server::start(quorate);
    let (shell, address) = (Shell::Ours(quorate.clone()), server.address());
    for command in ["put", "set"] {
        shell.out(&format!(
            "etcdctl --endpoints {address} {command} a {value}"
        ));
    }
    server
}

#[test]
fn every_endpoint_of_a_repeated_flag_counts() {
    let suite = "etcdctl: lists";
    let server = Server::start(&need!(suite, programs::quorate()));
    let (dead, alive) = (dead(), server.address());
    for shell in need!(suite, shells()) {
        for (line, down) in [
            (
                format!("etcdctl --endpoints {dead} --endpoints {alive} endpoint health"),
                &*dead,
            ),
            (
                format!("etcdctl --endpoints {dead} endpoint health --endpoints={alive}"),
                &dead,
            ),
            (
                format!("ETCDCTL_ENDPOINTS=\"{dead}\",{alive} etcdctl endpoint health"),
                &dead,
            ),
            (format!("etcdctl --endpoints {alive}, endpoint health"), ""),
        ] {
            let answer = shell.run(&format!("{line} --command-timeout 1s -w json"));
            assert_eq!(answer.code, 1, "{line}: {answer:?}");
            let lines: Vec<serde_json::Value> = serde_json::from_str(&answer.out).expect("JSON");
            let found: Vec<_> = lines
                .iter()
                .map(|line| (line["endpoint"].as_str(), line["health"].as_bool()))
                .collect();
            let expected = [(Some(&*alive), Some(true)), (Some(down), Some(false))];
            assert_eq!(found, expected, "{line}");
        }
    }
}

#[test]
fn in_one_log_the_line_of_an_endpoint_that_is_down_comes_last() {
    let quorate = need!("etcdctl: order of lines", programs::quorate());
    let server = Server::start(&quorate);
    let mut log = tempfile::NamedTempFile::new().expect("a file");
    let mut stream = || log.as_file_mut().try_clone().expect("a descriptor");
    let endpoints = format!("--endpoints={},{}", dead(), server.address());
    let status = Command::new(&quorate.path)
        .env_clear()
        .args([
            "etcdctl",
            "endpoint",
            "health",
            "--command-timeout=1s",
            &endpoints,
        ])
        .stdout(stream())
        .stderr(stream())
        .status();
    assert_eq!(status.expect("the tool starts").code(), Some(1));
    let said = std::fs::read_to_string(log.path()).expect("the log");
    let healthy = format!("{} is healthy", server.address());
    assert!(
        said.starts_with(&healthy) && said.contains("is unhealthy"),
        "{said}"
    );
}

#[test]
fn flags_of_offline_commands_stand_anywhere_and_variables_do_no_harm() {
    let suite = "etcdctl: offline commands";
    let quorate = need!(suite, programs::quorate());
    let server = server_with(&quorate, "1");
    let (address, dead) = (server.address(), dead());
    let variables = "ETCDCTL_API=3 ETCDCTL_ENDPOINTS=x:1 ETCDCTL_CACERT=/none ETCDCTL_USER=u \
        ETCDCTL_WRITE_OUT=table ETCDCTL_DIAL_TIMEOUT=3";
    let connection = format!("--endpoints {dead} --cacert /none --cert=/none --key /none --hex");
    for shell in need!(suite, shells()) {
        let folder = tempfile::tempdir().expect("a scratch folder");
        let run = |line: &str| {
            let answer = shell.run_in(folder.path(), line);
            assert_eq!(answer.code, 0, "{line}: {answer:?}");
            answer
        };
        run(&format!("etcdctl --endpoints {address} snapshot save s.db"));
        for line in [
            "etcdutl --data-dir r snapshot restore s.db".to_owned(),
            "etcdutl snapshot --data-dir x --skip-hash-check=1 rest s.db --data-dir=r".to_owned(),
            "etcdutl --wal-dir= --data-dir r snap restore -- s.db".to_owned(),
            format!("etcdctl {connection} snapshot restore s.db --data-dir r"),
            format!("etcdctl --data-dir r snapshot {connection} restore s.db"),
        ] {
            run(&format!("{variables} {line}"));
            let restored = folder.path().join("r");
            assert!(restored.join("member").is_dir(), "{line}");
            std::fs::remove_dir_all(restored).expect("removed");
        }
        let status = run("etcdutl snapshot status s.db").out;
        let with_flags = run(&format!(
            "{variables} etcdctl snapshot status s.db {connection}"
        ));
        assert_eq!(with_flags.out, status);
        let json = run(&format!(
            "{variables} etcdctl -w json {connection} snapshot status s.db"
        ));
        assert!(json.out.contains("\"revision\":2"), "{json:?}");
        run(&format!("{variables} etcdctl {connection} version"));
        // 3.5.1 goes on to defragment the endpoints. 3.4 stops, as we do.
        if matches!(shell, Shell::Ours(_)) {
            run("etcdutl snapshot restore s.db --data-dir r");
            run(&format!(
                "{variables} etcdctl {connection} defrag --data-dir r"
            ));
            let absent = shell.run_in(folder.path(), "etcdctl --data-dir absent defrag");
            assert!(
                absent
                    .err
                    .contains("Failed to defragment etcd data[absent]"),
                "{absent:?}"
            );
        }
    }
}

#[test]
fn endpoints_have_all_forms_that_gos_clients_accept() {
    let suite = "etcdctl: endpoints";
    let server = server_with(&need!(suite, programs::quorate()), "1");
    let port = server.socket().port();
    for shell in need!(suite, shells()) {
        for form in [
            ":P",
            "http://:P",
            "127.0.0.1:P,",
            ",127.0.0.1:P",
            "0.0.0.0:P",
            "[::]:P",
            "[127.0.0.1]:0P",
            "[::ffff:127.0.0.1]:P",
            "LOCALHOST:+P",
            "Http://u:p@127.0.0.1:P/v3/x?y#z",
            "ftp://127.0.0.1:P,127.0.0.1:P",
        ] {
            let endpoints = form.replace('P', &port.to_string());
            let line = format!("etcdctl --endpoints={endpoints} get a");
            assert_eq!(shell.out(&line), "a\n1\n", "{line}");
        }
        for form in [
            "http://:P",
            "//127.0.0.1:P",
            "http://127.0.0.1:P,",
            "tcp://127.0.0.1:P,http://127.0.0.1:P/",
            "Http://u:p@127.0.0.1:P?x",
        ] {
            let endpoints = form.replace('P', &port.to_string());
            let line = format!("ETCDCTL_API=2 etcdctl --no-sync --endpoints={endpoints} get a");
            assert_eq!(shell.out(&line), "1\n", "{line}");
        }
        assert_eq!(shell.run("etcdctl --endpoints= get a").code, 2);
    }
}

#[test]
fn the_path_of_an_endpoint_of_v2_stands_before_that_of_a_request() {
    for shell in need!("etcdctl: a path", shells()) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("an address");
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client");
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let answer = b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n";
            stream.write_all(answer).expect("written");
            head
        });
        let line = format!("ETCDCTL_API=2 etcdctl --no-sync -C http://{address}/etcd/ get a");
        assert_eq!(shell.run(&line).code, 4);
        let head = server.join().expect("a request");
        assert!(head[0].starts_with("GET /etcd/v2/keys/a?"), "{head:?}");
    }
}

#[test]
fn tls_follows_the_first_endpoint_and_reaches_sockets() {
    let suite = "etcdctl: endpoints with TLS";
    let quorate = need!(suite, programs::quorate());
    let world = World::default();
    let (socket, authority) = (
        world.folder.text("localhost:1"),
        world.folder.text("ca.pem"),
    );
    let (secure, dead) = (dead(), dead());
    let launch = Launch::new(&quorate).flags(world.open());
    let plain = self::dead();
    let urls = format!("--listen-client-urls=https://{secure},unixs://{socket},http://{plain}");
    let _server = launch.flags([urls]).spawn();
    for shell in need!(suite, shells()) {
        for endpoints in [
            format!("unixs://{socket}"),
            format!("unixs:{socket}"),
            format!("unix://{socket}"),
            secure.clone(),
            format!("https://{dead},http://{secure}"),
            format!("http://{dead},{plain}"),
        ] {
            // The first call waits for the server.
            let flags = format!("--cacert {authority} --command-timeout 30s");
            shell.out(&format!("etcdctl {flags} --endpoints {endpoints} get a"));
        }
    }
    let ours = Shell::Ours(quorate);
    let line =
        format!("etcdctl --ca-file {authority} --endpoints https://{secure} --no-sync member list");
    assert!(ours.out(&line).contains("name=default"));
}

#[test]
fn a_flag_that_only_v2_has_gives_the_answer_of_v2() {
    let suite = "etcdctl: flags of v2";
    let server = server_with(&need!(suite, programs::quorate()), "1");
    let [real, ours] = need!(suite, shells());
    let url = format!("http://{}", server.address());
    let authority = World::default();
    let authority = authority.folder.text("ca.pem");
    for line in [
        format!("etcdctl -C {url} get /a"),
        format!("ETCDCTL_ENDPOINTS={url} etcdctl --ca-file {authority} member list"),
        format!("etcdctl --endpoints {url} get /a --quorum"),
        format!("etcdctl --endpoints {url} -o extended get /a"),
        format!("etcdctl --no-sync --endpoints {url} role list"),
    ] {
        assert_eq!(
            ours.out(&line),
            real.out(&format!("ETCDCTL_API=2 {line}")),
            "{line}"
        );
    }
    let refused = ours.run(&format!("ETCDCTL_API=3 etcdctl -C {url} get /a"));
    assert!(
        refused.err.contains("unknown shorthand flag: 'C'"),
        "{refused:?}"
    );
}

/// Runs a line until it has given `count` different answers. With three to choose from, 60 runs miss
/// one less often than once in a billion times.
fn assert_spread(count: usize, mut answer: impl FnMut() -> String) {
    let mut seen = BTreeSet::new();
    for _ in 0..60 {
        seen.insert(answer());
        if seen.len() == count {
            return;
        }
    }
    panic!("only {seen:?}");
}

#[test]
fn calls_are_spread_over_the_endpoints_and_lines_keep_their_order() {
    let quorate = need!("etcdctl: spreading", programs::quorate());
    let servers = ["1", "2", "3"].map(|value| server_with(&quorate, value));
    let addresses = servers.each_ref().map(Server::address);
    let (shell, all) = (Shell::Ours(quorate), addresses.join(","));
    for command in ["get a", "--no-sync get a"] {
        assert_spread(3, || {
            shell.out(&format!("etcdctl --endpoints {all} {command}"))
        });
    }
    for command in [
        "endpoint status",
        "endpoint hashkv",
        "endpoint health",
        "defrag",
    ]
    .repeat(3)
    {
        let answer = shell.run(&format!("etcdctl --endpoints {all} {command}"));
        let said = answer.out + &answer.err;
        let places = addresses
            .each_ref()
            .map(|address| said.find(address).expect(address));
        assert!(places.is_sorted(), "{said}");
    }
}

#[test]
fn calls_of_v2_are_spread_over_the_members_and_pass_by_one_that_is_down() {
    let quorate = need!("etcdctl: spreading in v2", programs::quorate());
    let plan = Plan::new(&[quorate.clone(), quorate.clone(), quorate.clone()]);
    let mut cluster = plan.start().expect("a cluster");
    let leader = cluster.leader().expect("a leader");
    let (shell, address) = (Shell::Ours(quorate), cluster.address(leader));
    assert_spread(3, || {
        let said = shell.run(&format!("etcdctl --debug -C {address} ls")).err;
        said.lines().last().expect("the request").to_owned()
    });
    cluster.kill((leader + 1) % 3);
    // These two are never sent twice. A refused connection has sent nothing.
    for command in ["mk a 1", "rm a"].repeat(10) {
        shell.out(&format!("etcdctl -C {address} {command}"));
    }
}

#[test]
fn endpoints_that_hang_cost_next_to_nothing() {
    let quorate = need!("etcdctl: endpoints that hang", programs::quorate());
    let server = server_with(&quorate, "1");
    // The system accepts connections for a listener that does nothing.
    let hung = TcpListener::bind("127.0.0.1:0").expect("a port");
    let hung = format!("{},", hung.local_addr().expect("an address"));
    let line = format!(
        "etcdctl --endpoints {}{} get a",
        hung.repeat(30),
        server.address()
    );
    let shell = Shell::Ours(quorate);
    let took = |_| {
        let begun = Instant::now();
        assert_eq!(shell.out(&line), "a\n1\n");
        begun.elapsed()
    };
    let mut times: Vec<Duration> = (0..9).map(took).collect();
    times.sort();
    // With a tenth of a second for each endpoint that hangs, the median would be 1.5 s.
    assert!(times[4] < Duration::from_millis(600), "{times:?}");
    // With nothing else, v2 gives up while it asks for the members, and does not wait again.
    let line = format!("etcdctl -C {hung} --total-timeout 100ms ls");
    assert_eq!(shell.run(&line.replace(',', "")).code, 2);
}
