//! The member's route for the console.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use conformance::server::{HttpReply, http, http_with};

use super::*;

const PATH: &str = "/console/api/history";
const CONSOLE: &str = "X-Quorate-Console: 1\r\n";
/// For the key `a`.
const REQUEST: &str = r#"{"key":"YQ=="}"#;
const WITHOUT_BACKUPS: &str = r#"{"key":"YQ==","backups":false}"#;

fn post(server: &Server, headers: &str, body: &str) -> HttpReply {
    http_with(server.socket(), "POST", PATH, headers, body).expect("a response")
}

#[track_caller]
fn last_line(reply: &HttpReply) -> Value {
    serde_json::from_str(reply.body.lines().last().unwrap_or_default()).expect(&reply.body)
}

/// Returns the headers of a user's requests.
fn log_in(server: &Server, name: &str) -> String {
    let body = json!({ "name": name, "password": "secret" }).to_string();
    let reply = http(server.socket(), "POST", "/v3/auth/authenticate", &body);
    let reply = last_line(&reply.expect("a response"));
    let token = reply["token"].as_str().expect("a token");
    format!("{CONSOLE}Authorization: {token}\r\n")
}

#[test]
fn only_root_gets_the_history_and_a_panic_ends_only_the_search() {
    let repo = Repository::folder();
    let launch = repo.launch();
    let server = start(launch.environment("QUORATE_TEST_FAILPOINTS", &repo.path("")));
    enable_auth(&repo, &server);
    let writes = "put a 1 --user=app:secret;del a --user=root:secret;compact 3 --user=root:secret";
    etcdctl(&repo, &server, writes);
    until_stored(server.socket());

    let [root, app] = ["root", "app"].map(|name| log_in(&server, name));
    for (headers, body, cause) in [
        (CONSOLE, REQUEST, "user name is empty"),
        (app.as_str(), REQUEST, "permission denied"),
        (app.as_str(), r#"{"key":"YQ==","backups":true}"#, "denied"),
        (app.as_str(), r#"{"key":"YQ==","backups":0}"#, "denied"),
        (app.as_str(), "", "permission denied"),
        (&root[CONSOLE.len()..], REQUEST, "X-Quorate-Console"),
        (root.as_str(), "", "invalid request"),
        (root.as_str(), r#"{"key":"?"}"#, "base64"),
        (root.as_str(), r#"{"key":"YQ==","limit":101}"#, "limit"),
        (root.as_str(), r#"{"key":"YQ==","revision":-1}"#, "revision"),
    ] {
        let reply = post(&server, headers, body);
        assert!(
            reply.status >= 400 && reply.body.contains(cause),
            "{}",
            reply.body
        );
    }
    for (headers, is_offered) in [(&root, true), (&app, false)] {
        let reply = http_with(server.socket(), "GET", "/console/api/session", headers, "");
        let session = last_line(&reply.expect("a response"));
        assert_eq!(session["hasBackupHistory"], is_offered);
    }

    let failpoint = repo.path("history-failpoint");
    std::fs::write(&failpoint, "").expect("a file");
    for body in [REQUEST, r#"{"key":"YQ==","prefix":true,"backups":false}"#] {
        // A revision after the compaction gives both searches something to read.
        etcdctl(&repo, &server, "put other 1 --user=root:secret");
        let failed = last_line(&post(&server, &root, body));
        assert!(failed["error"].to_string().contains("internal error"));
    }
    assert!(!server.data_dir().join("member/backup-history.tmp").exists());
    std::fs::remove_file(&failpoint).expect("a removal");

    let found = &last_line(&post(&server, &root, REQUEST))["result"]["history"];
    assert_eq!(column(found, "user"), json!(["root", "app"]));
    let printed = as_json(&repo, &server, "a --from $URL --user root:secret");
    for field in ["revision", "time", "changes"] {
        assert_eq!(column(found, field), column(&printed, field));
    }
}

#[test]
fn one_search_runs_at_a_time_and_ends_when_its_client_leaves() {
    let repo = Repository::folder();
    let server = start(repo.launch().flags(["--backup-verify=false"]));
    put(&repo, &server, "a", "1");

    // While another process holds a write lease on a file, opening it blocks.
    let block = |kind| {
        let script = "import fcntl, signal, sys, time\n\
                      signal.signal(signal.SIGIO, lambda *_: print('opened', flush=True))\n\
                      file = open(sys.argv[1])\n\
                      fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)\n\
                      print('ready', flush=True)\n\
                      time.sleep(120)";
        let object = repo.files(kind).pop().expect("an object");
        let mut python = Command::new("python3");
        let mut holder = process::Process::spawn(python.args(["-c", script]).arg(object));
        holder.until("ready").expect("a lease");
        holder
    };
    let mut part = block("part");
    let log = block("log");

    let mut client = TcpStream::connect(server.socket()).expect("a connection");
    let length = REQUEST.len();
    let head = format!("Host: localhost\r\n{CONSOLE}Content-Length: {length}\r\n");
    write!(client, "POST {PATH} HTTP/1.1\r\n{head}\r\n{REQUEST}").expect("a request");
    part.until("opened").expect("a search");
    let mut lines = BufReader::new(client).lines().map_while(Result::ok);
    assert!(lines.any(|line| line.contains("totalBytes")));
    assert_eq!(post(&server, CONSOLE, REQUEST).status, 429);
    etcdctl(&repo, &server, "get a");
    assert!(
        post(&server, CONSOLE, WITHOUT_BACKUPS)
            .body
            .contains("entries")
    );

    let scratch = server.data_dir().join("member/backup-history.tmp");
    assert!(scratch.exists());
    drop(lines);
    until_logged(&server, "history search was canceled");
    drop(part);

    // A search that continued would wait for the log until the kernel breaks the lease, after 45 s.
    // An attempt to open the log proves nothing, because the member's backup jobs read it too.
    let limit = std::time::Duration::from_secs(20);
    wait::until(limit, "the end of the search", || !scratch.exists());

    drop(log);
    wait::until(LIMIT, "another search", || {
        post(&server, CONSOLE, REQUEST).body.contains("entries")
    });
}

/// The history that a request without backups ends with.
#[track_caller]
fn recent(server: &Server, headers: &str, key: &str, mut request: Value) -> Value {
    request["key"] = STANDARD.encode(key).into();
    request["backups"] = false.into();
    let reply = post(server, headers, &request.to_string());
    let found = last_line(&reply)["result"]["history"].take();
    assert!(found.is_object(), "{}", reply.body);
    found
}

/// Removes the connection flags from the command's undo commands.
fn without_flags(mut history: Value) -> Value {
    for entry in history["entries"].as_array_mut().expect("entries") {
        if let Value::String(undo) = &mut entry["undo"] {
            undo.truncate(undo.find(" --endpoints").expect("a flag"));
        }
    }
    history
}

#[test]
fn without_backups_a_user_gets_the_history_of_its_keys_and_no_others() {
    let repo = Repository::folder();
    let server = Launch::new(&repo.quorate)
        .flags(["--bcrypt-cost=4"])
        .start();
    let writes = "put a/old 0;put a/1 1;put b private;compact 4;put a/1 2;put a/2 3;put b again;\
                  del a/ --prefix;put a/1 4";
    etcdctl(&repo, &server, writes);
    enable_auth(&repo, &server);
    let app = log_in(&server, "app");

    for (key, request, flags) in [
        ("a/", json!({ "prefix": true }), "--prefix"),
        ("a/", json!({ "prefix": true, "limit": 2 }), "--prefix -n 2"),
        ("a/1", json!({ "scan": true }), ""),
        ("a/1", json!({ "revision": 6 }), "--revision 6"),
        ("a/2", json!({}), ""),
        ("a/none", json!({}), ""),
    ] {
        let printed = as_json(&repo, &server, &format!("{key} {flags} --user app:secret"));
        assert_eq!(recent(&server, &app, key, request), without_flags(printed));
    }
    let found = recent(&server, &app, "a", json!({ "prefix": true }));
    assert_eq!(column(&found, "revision"), json!([9, 8, 6, 5, 3, 2]));

    let refuses = |headers: &str, fields: &str, cause: &str| {
        let reply = post(
            &server,
            headers,
            &format!(r#"{{"backups":false,{fields}}}"#),
        );
        let is_refused = reply.status >= 400 && reply.body.contains(cause);
        assert!(is_refused, "{fields}: {}", reply.body);
    };
    refuses(CONSOLE, r#""key":"YQ==""#, "user name is empty");
    refuses(&app, r#""key":"Yg==""#, "permission denied");
    refuses(&app, r#""key":"","prefix":true"#, "permission denied");
    refuses(&app, r#""key":"""#, "must not be empty");
    refuses(&app, r#""key":"YQ==","revision":10"#, "between 0 and 9");
    refuses(&app, r#""key":"YQ==","scan":1"#, "invalid request");

    // The permission for one key does not cover the keys that start with it.
    let change = "role grant-permission app read b --user=root:secret";
    etcdctl(&repo, &server, change);
    let found = recent(&server, &app, "b", json!({}));
    assert_eq!(column(&found, "revision"), json!([7, 4]));
    refuses(&app, r#""key":"Yg==","prefix":true"#, "permission denied");
}

#[test]
fn without_backups_concurrent_searches_page_through_a_long_history_as_the_command_does() {
    let repo = Repository::folder();
    let launch = Launch::new(&repo.quorate).flags(["--unsafe-no-fsync"]);
    let server = launch.start();
    // The rare key spans several windows of a search, and the large one exceeds a page.
    for count in 0..1_500 {
        let (key, bytes) = match count {
            _ if count % 300 == 7 => ("a/rare".to_owned(), 1),
            _ if count % 100 == 1 => ("a/large".to_owned(), 200_000),
            _ => (format!("other/{}", count % 50), 1),
        };
        admin::put(
            server.socket(),
            &key,
            vec![b'a' + (count % 23) as u8; bytes],
        )
        .expect("a put");
    }

    let cases = [
        ("a/rare", false, 5),
        ("a/large", false, 15),
        ("a/", true, 20),
    ];
    std::thread::scope(|scope| {
        for (key, is_prefix, count) in cases {
            let printed = as_json(&repo, &server, &format!("{key} --prefix={is_prefix} -n 0"));
            let printed = std::sync::Arc::new(without_flags(printed));
            for printed in std::iter::repeat_n(printed, 5) {
                let server = &server;
                scope.spawn(move || {
                    let mut entries = Vec::new();
                    let mut revision = json!(0);
                    while !revision.is_null() {
                        let request = json!({ "prefix": is_prefix, "revision": revision });
                        let mut page = recent(server, CONSOLE, key, request);
                        entries.append(page["entries"].as_array_mut().expect("entries"));
                        revision = page["nextRevision"].take();
                    }
                    assert_eq!(entries.len(), count, "{key}");
                    assert!(printed["entries"] == Value::Array(entries), "{key}");
                });
            }
        }
    });
}
