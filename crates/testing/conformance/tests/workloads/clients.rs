//! Clients of other projects, each with everything that its documentation shows: for Python, Node,
//! Java and Rust, by gRPC or by the JSON gateway. The programs are in `clients/` and stop at the first
//! wrong answer. Also the way in which APISIX watches, and our own load generator.

use conformance::ctl::Ctl;
use conformance::need;
use conformance::programs::{self, Program, repository};
use conformance::server::{Launch, Server, http, http_get, http_with};
use conformance::tls::World;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// A user with all rights, and the user's password.
const ROOT: [&str; 2] = ["root", "secret"];

/// Adds the user [`ROOT`] and enables authentication. `flags` are for the connection.
fn enable_users(quorate: &Program, server: &Server, flags: &[String]) {
    let [name, password] = ROOT;
    let ctl = Ctl::ours(quorate, server.address());
    for line in [&format!("user add {name}:{password}"), "auth enable"] {
        let words = line.split(' ').map(str::to_owned);
        let words: Vec<String> = words.chain(flags.iter().cloned()).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        let answer = ctl.run(&words);
        assert_eq!(answer.code, 0, "{line}: {answer:?}");
    }
}

/// Runs a client against a new server, and at the same time against one that wants a user. `command`
/// gets the server and the further arguments for the user.
fn without_and_with_users(
    suite: &str,
    quorate: &Program,
    command: impl Fn(&Server, &[&str]) -> Command + Sync,
) {
    let with_user = || {
        let server = Server::start(quorate);
        enable_users(quorate, &server, &[]);
        let suite = format!("{suite} with a user");
        expect_success(&suite, &mut command(&server, &ROOT));
    };
    std::thread::scope(|scope| {
        scope.spawn(with_user);
        expect_success(suite, &mut command(&Server::start(quorate), &[]));
    });
}

/// Runs a client against a server with TLS that wants a user. `command` gets the server, the file
/// with the certificate of its authority, and the user.
fn over_tls_with_a_user(
    suite: &str,
    quorate: &Program,
    command: impl Fn(&Server, &[&str]) -> Command,
) {
    let world = World::default();
    let server = Launch::new(quorate).https().flags(world.open()).start();
    enable_users(quorate, &server, &world.ctl_flags(None));
    let [name, password] = ROOT;
    let authority = world.folder.text("ca.pem");
    let arguments = [authority.as_str(), name, password];
    let suite = format!("{suite} over TLS, with a user");
    expect_success(&suite, &mut command(&server, &arguments));
}

/// A program of ours in Python, with its server. `libraries`: where it finds the client.
fn python(
    python: &Path,
    libraries: Option<&Path>,
    program: &str,
    server: &Server,
    user: &[&str],
) -> Command {
    let address = server.socket();
    let folder = repository().join("crates/testing/conformance/clients/python");
    let mut command = Command::new(python);
    command.arg("-B").arg(folder.join(program));
    command.args([address.ip().to_string(), address.port().to_string()]);
    command.args(user);
    if let Some(libraries) = libraries {
        command.env("PYTHONPATH", libraries);
    }
    command
}

#[test]
fn pythons_etcd3_works_as_documented() {
    let suite = "Python etcd3";
    let own = need!(suite, programs::peer("python", "bin/python"));
    let quorate = need!(suite, programs::quorate());
    let command = |server: &Server, arguments: &[&str]| {
        python(&own.path, None, "etcd3_client.py", server, arguments)
    };
    expect_success(suite, &mut command(&Server::start(&quorate), &[]));
    over_tls_with_a_user(suite, &quorate, command);
}

#[test]
fn pythons_etcd3_py_works_as_documented() {
    let suite = "Python etcd3-py";
    let found = need!(suite, programs::peer("etcd3-py", "etcd3/client.py"));
    let quorate = need!(suite, programs::quorate());
    let libraries = found.path.ancestors().nth(2).expect("a folder");
    without_and_with_users(suite, &quorate, |server, user| {
        let (own, program) = (Path::new("python3"), "etcd3py_client.py");
        python(own, Some(libraries), program, server, user)
    });
}

/// This client knows no users.
#[test]
fn pythons_etcd3gw_works_as_documented() {
    let suite = "Python etcd3gw";
    let found = need!(suite, programs::peer("etcd3gw", "etcd3gw/client.py"));
    let quorate = need!(suite, programs::quorate());
    let libraries = found.path.ancestors().nth(2).expect("a folder");
    let server = Server::start(&quorate);
    let (own, program) = (Path::new("python3"), "etcd3gw_client.py");
    let mut command = python(own, Some(libraries), program, &server, &[]);
    expect_success(suite, &mut command);
}

#[test]
fn nodes_etcd3_works_as_documented() {
    let suite = "Node etcd3";
    let found = need!(
        suite,
        programs::peer("node-etcd3", "node_modules/etcd3/package.json")
    );
    let quorate = need!(suite, programs::quorate());
    let libraries = found.path.ancestors().nth(2).expect("a folder");
    without_and_with_users(suite, &quorate, |server, user| {
        let mut command = Command::new("node");
        command.arg(repository().join("crates/testing/conformance/clients/node/etcd3_client.js"));
        command.arg(format!("http://{}", server.address()));
        command.args(user).env("NODE_PATH", libraries);
        command
    });
}

#[test]
#[ignore = "needs a client that is slow to compile"]
fn javas_jetcd_works_as_documented() {
    let suite = "Java jetcd";
    let found = need!(suite, programs::peer("jetcd", "lib/jetcd-core.jar"));
    let quorate = need!(suite, programs::quorate());
    let libraries = found.path.with_file_name("*");
    without_and_with_users(suite, &quorate, |server, user| {
        let mut command = Command::new("java");
        command
            .args(["-XX:TieredStopAtLevel=1", "-cp"])
            .arg(&libraries);
        command.arg(repository().join("crates/testing/conformance/clients/java/Jetcd.java"));
        command.arg(format!("http://{}", server.address()));
        command.args(user);
        command
    });
}

#[test]
#[ignore = "needs a client that is slow to compile"]
fn the_rust_crate_etcd_client_works_as_documented() {
    let suite = "Rust etcd-client";
    let client = need!(suite, programs::peer("rust-programs", "etcd-client-check")).path;
    let quorate = need!(suite, programs::quorate());
    let command = |scheme: &str, server: &Server, arguments: &[&str]| {
        let mut command = Command::new(&client);
        command.arg(format!("{scheme}://{}", server.address()));
        command.args(arguments);
        command
    };
    let server = Server::start(&quorate);
    expect_success(suite, &mut command("http", &server, &[]));
    over_tls_with_a_user(suite, &quorate, |server, arguments| {
        command("https", server, arguments)
    });
}

/// Reads the chunks of an answer to `POST /v3/watch`.
struct Chunks(BufReader<TcpStream>);

impl Chunks {
    fn ask(server: &Server, headers: &str, body: &Value) -> Chunks {
        let mut stream = TcpStream::connect(server.socket()).expect("a connection");
        let timeout = Some(Duration::from_secs(20));
        stream.set_read_timeout(timeout).expect("a time limit");
        let (host, body) = (server.address(), body.to_string());
        let length = body.len();
        write!(
            stream,
            "POST /v3/watch HTTP/1.1\r\nHost: {host}\r\n{headers}Content-Length: {length}\r\n\r\n{body}"
        )
        .expect("sent");
        let mut chunks = Chunks(BufReader::new(stream));
        let head = std::iter::from_fn(|| Some(chunks.line()).filter(|line| !line.is_empty()));
        let head: Vec<String> = head.collect();
        assert_eq!(head[0], "HTTP/1.1 200 OK");
        let is_chunked = |line: &String| line.eq_ignore_ascii_case("transfer-encoding: chunked");
        assert!(head.iter().any(is_chunked), "{head:?}");
        chunks
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.0.read_line(&mut line).expect("a line in time");
        line.trim_end().to_owned()
    }

    /// The next chunk, which must be exactly one value.
    fn next(&mut self) -> Value {
        let size = self.line();
        let size = usize::from_str_radix(&size, 16).expect("the size of a chunk");
        let mut text = vec![0; size + 2];
        self.0.read_exact(&mut text).expect("a chunk in time");
        serde_json::from_slice(&text).expect("one value in each chunk")
    }
}

/// APISIX reads its routes, and then watches them for as long as it runs. Its client for etcd decodes
/// each chunk of the answer by itself, so a value must never share a chunk with another one.
#[test]
fn apisix_follows_its_routes() {
    let suite = "the way of APISIX";
    let quorate = need!(suite, programs::quorate());
    for with_users in [false, true] {
        let server = Server::start(&quorate);
        let mut headers = String::new();
        if with_users {
            enable_users(&quorate, &server, &[]);
            let body = json!({"name": ROOT[0], "password": ROOT[1]}).to_string();
            let login = http(server.socket(), "POST", "/v3/auth/authenticate", &body);
            let login = login.expect("an answer").body;
            let login: Value = serde_json::from_str(&login).expect("JSON");
            headers = format!(
                "Authorization: {}\r\n",
                login["token"].as_str().expect("a token")
            );
        }
        let post = |path: &str, body: Value| -> Value {
            let reply = http_with(server.socket(), "POST", path, &headers, &body.to_string());
            let reply = reply.expect("an answer");
            assert_eq!(reply.status, 200, "{reply:?}");
            serde_json::from_str(&reply.body).expect("JSON")
        };
        // `/a/` up to `/a0`.
        let routes = json!({"key": "L2Ev", "range_end": "L2Ew"});
        post("/v3/kv/put", json!({"key": "L2EvMQ==", "value": "e30="}));
        let found = post("/v3/kv/range", routes.clone());
        assert_eq!(found["count"], "1");
        let revision = found["header"]["revision"].as_str().expect("a number");
        let revision: u64 = revision.parse().expect("a number");
        let mut create = routes;
        create["start_revision"] = json!(revision + 1);
        let mut chunks = Chunks::ask(&server, &headers, &json!({"create_request": create}));
        assert_eq!(chunks.next()["result"]["created"], true);
        std::thread::scope(|scope| {
            for _ in 0..4 {
                let put = || post("/v3/kv/put", json!({"key": "L2EvMg==", "value": "e30="}));
                scope.spawn(move || (0..50).for_each(|_| drop(put())));
            }
            let mut count = 0;
            while count < 200 {
                let next = chunks.next();
                let events = next["result"]["events"].as_array().map_or(0, Vec::len);
                assert!(events > 0, "{next}");
                count += events;
            }
        });
        // It closes the connection to end a watch.
        drop(chunks);
        let begun = Instant::now();
        let is_over = || {
            let metrics = http_get(server.socket(), "/metrics").expect("metrics").body;
            metrics.contains("\netcd_debugging_mvcc_watcher_total 0\n")
        };
        while !is_over() {
            assert!(begun.elapsed() < Duration::from_secs(10), "the watch stays");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// The loads of `quorate-bench`, with flags that keep each short.
const LOADS: &[&[&str]] = &[
    &["preload", "--keys", "2000"],
    &["put"],
    &["put", "--rate", "500"],
    &["range"],
    &["range", "--serializable"],
    &["range-prefix", "--keys", "2000"],
    &["page", "--keys", "2000"],
    &["txn"],
    &["txn-put", "--value-size", "5000", "--values", "objects"],
    &["kubernetes", "--nodes", "500", "--compact-every", "0.4"],
    &["mixed"],
    &["watch", "--watchers", "20"],
    &["watch", "--watchers", "20", "--watched", "own-key"],
    &["lease-grant"],
    &["lease-keepalive", "--leases", "100"],
];

/// The load generator counts wrong and missing answers as errors, and exits with 1 if there were
/// any.
#[test]
#[ignore = "runs every load"]
fn every_load_of_the_generator_ends_without_errors() {
    let suite = "quorate-bench";
    let bench = need!(suite, programs::beside_quorate("quorate-bench"));
    let server = need!(
        suite,
        programs::quorate().map(|program| Server::start(&program))
    );
    for load in LOADS {
        let mut command = Command::new(&bench.path);
        command.args(*load).args([
            "--endpoints",
            &server.address(),
            "--clients",
            "20",
            "--connections",
            "4",
        ]);
        command.args(["--duration", "1", "--warmup", "0.2"]);
        if !load.contains(&"--keys") {
            command.args(["--keys", "1000"]);
        }
        expect_success(&format!("{suite} {}", load.join(" ")), &mut command);
    }
}

fn expect_success(suite: &str, command: &mut Command) {
    let done = command
        .output()
        .unwrap_or_else(|error| panic!("{suite}: {error}"));
    let (out, err) = (
        String::from_utf8_lossy(&done.stdout),
        String::from_utf8_lossy(&done.stderr),
    );
    assert!(
        done.status.success(),
        "{suite}: {}\n{out}\n{err}",
        done.status
    );
}
