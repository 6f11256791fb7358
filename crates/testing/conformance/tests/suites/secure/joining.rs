//! `init` and `join`, with good and bad input.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;

use conformance::certs::{Authority, CertSpec, Issued};
use rustls::{ServerConnection, StreamOwned};

use super::*;

#[test]
fn three_commands_create_a_cluster_and_the_same_commands_restart_it() {
    let mut nodes = [1, 2, 3].map(Member::at);
    let [one, two, three] = &mut nodes;
    let said = one.start("init");
    assert_has(&said, "1 voter and tolerates no failure");
    let token = said
        .split_whitespace()
        .find(|word| word.starts_with("quorate1"));
    let said = two.start(&format!("join {}", token.expect("a token")));
    assert_has(&said, "as a learner");
    assert_has(&said, "2 voters and tolerates no failure");
    three.write("stdin", two.token() + "\n");
    assert_has(&three.start("join -"), "3 voters and tolerates 1 failure");
    three.until_healthy();
    assert_has(&three.ctl("auth status"), "Status: true");
    one.ctl("put a b");
    for (path, content) in files(&three.path("m/pki"))
        .into_iter()
        .chain(files(&one.path("m/admin")))
    {
        let is_private = path.metadata().expect("a file").permissions().mode() & 0o077 == 0;
        let has_key = String::from_utf8_lossy(&content).contains("PRIVATE KEY");
        assert!(is_private || !has_key, "{path:?}");
    }
    one.fails("init --dir m", "is running in m");

    let edited = read(two.path("m/etcd.conf")) + "ETCD_MAX_REQUEST_BYTES=5000\n";
    assert_has(&edited, "\nETCD_AUTO_COMPACTION_RETENTION=");
    two.write("m/etcd.conf", &edited);
    nodes.iter_mut().for_each(Member::kill);
    nodes.iter_mut().for_each(Member::respawn);
    for node in &mut nodes {
        assert_has(&node.ready(), "3 voters");
        assert_eq!(node.ctl("get a"), "a\nb\n");
    }
    let two = &nodes[1];
    assert_eq!(read(two.path("m/etcd.conf")), edited);
    let large = two.identity("m/admin").put(two, &"k".repeat(6000));
    assert_has(large.expect_err("the edit applies").message(), "too large");
    assert_eq!(two.list("token").len(), 2, "a restart creates no token");
}

#[test]
fn simultaneous_joins_admit_one_machine_for_each_token() {
    let [one] = cluster("");
    let (shared, own) = (one.token(), one.token());
    let mut nodes = [2, 3, 4].map(Member::at);
    for (node, token) in nodes.iter_mut().zip([&shared, &shared, &own]) {
        node.spawn(&format!("join {token}"));
    }
    let (loser, said) = match nodes.each_mut().map(Member::outcome) {
        [Err(said), Ok(_), Ok(_)] => (&nodes[0], said),
        [Ok(_), Err(said), Ok(_)] => (&nodes[1], said),
        outcomes => panic!("{outcomes:#?}"),
    };
    assert_has(&said, "already been used");
    assert!(!loser.path("m/pki").exists());
    assert_eq!(one.member_count(), 3);
    one.until_healthy();
}

#[test]
fn a_bad_token_or_name_is_refused_with_its_cause_and_changes_nothing() {
    let [mut one, mut two, mut three] = [1, 2, 3].map(Member::at);
    one.start("init");
    let foreign = one.token();
    one.kill();
    two.refuses(&format!("join {foreign}"), "connection refused");
    one.delete("m");
    one.start("init --name one");
    let expired = one.ok("token create --dir m --ttl 1s");
    let (good, revoked) = (one.token(), one.token());
    one.ok(&format!("token revoke {revoked} --dir m"));
    outlast(1);
    let (head, tail) = good.split_at(60);
    let typo = if tail.starts_with('q') { 'p' } else { 'q' };
    for (arguments, cause) in [
        ("", "no token was given"),
        ("TOKEN", "not a join token"),
        (tail, "not a join token"),
        (head, "truncated"),
        (&format!("{head}{typo}{}", &tail[1..]), "mistyped"),
        (&expired, "has expired"),
        (&revoked, "revoked"),
        (&foreign, "another cluster"),
        ("--token-file missing", "no such file"),
        (&format!("{good} --name one"), "already has this name"),
        (&format!("{good} --name a,b"), "invalid name"),
        (
            &format!("{good} --set ETCD_CLIENT_CERT_AUTH=false"),
            "cannot change",
        ),
    ] {
        two.refuses(&format!("join {arguments}"), cause);
        assert!(!two.path("m/pki").exists() && !two.path("m/etcd.conf").exists());
    }
    assert_eq!(one.member_count(), 1);

    two.write("token", format!("\u{feff}{head}\r\n  {tail}\r\n"));
    two.start("join --token-file token --name two");
    three.refuses(&format!("join {head} {tail}"), "already been used");
    let listed = one.ok("token list --dir m");
    for state in ["unused", "expired", "used by two"] {
        assert_eq!(listed.matches(state).count(), 1, "{listed}");
    }
    assert_eq!(one.member_count(), 2);
}

#[test]
fn existing_data_and_configuration_are_never_overwritten() {
    let ([one], [mut other]) = (cluster(""), cluster(""));
    let join = format!("join {}", one.token());
    other.kill();
    let check = |node: &mut Member, lines: &[&str], cause| {
        let before = files(&node.path("m"));
        for line in lines {
            node.refuses(line, cause);
        }
        assert!(files(&node.path("m")) == before, "{cause}");
    };
    check(&mut other, &["init --name new", &join], "already describes");
    other.write("m/etcd.conf", "ETCD_NAME=mine\n");
    check(&mut other, &["init", &join], "edited configuration");
    fs::remove_file(other.path("m/etcd.conf")).expect("a file");
    check(&mut other, &["init", &join], "has the keys of a member");
    other.delete("m/pki");
    check(&mut other, &["init", &join], "already contains the data");
    assert_eq!(one.member_count(), 1);
}

/// Runs a `join` against a mock that presents `shown` and responds with `hello`. Returns the
/// command's output, and the heads of the requests that the mock has received.
fn join_mock(listener: &TcpListener, token: &str, shown: &Issued, hello: &Value) -> [String; 2] {
    let builder = conformance::tls::server_builder().with_no_client_auth();
    let mut config = builder.with_cert_resolver(conformance::tls::certified(shown));
    config.alpn_protocols = vec![identity::JOIN_PROTOCOL.into()];
    let (config, hello) = (Arc::new(config), hello.to_string());
    let response = format!(
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{hello}",
        hello.len()
    );
    let (mut node, mut received) = (Member::at(2), String::new());
    node.spawn(&format!("join {token}"));
    listener.set_nonblocking(true).expect("an option");
    let status = wait::for_answer(LIMIT, "the end of the join", || {
        if let Ok((socket, _)) = listener.accept() {
            socket.set_read_timeout(Some(LIMIT)).expect("an option");
            let session = ServerConnection::new(config.clone()).expect("a session");
            let mut stream = BufReader::new(StreamOwned::new(session, socket));
            while stream.read_line(&mut received).is_ok_and(|bytes| bytes > 2) {}
            // The client may have rejected the handshake.
            let _ = stream.get_mut().write_all(response.as_bytes());
        }
        node.exit_status()
    });
    assert_eq!(status, 1);
    [node.last_log(), received]
}

#[test]
fn an_unverified_server_or_one_with_a_wrong_clock_never_receives_the_secret() {
    let [mut one] = cluster("");
    let (token, real) = (one.token(), Identity::peer(&one));
    one.kill();
    let listener = TcpListener::bind(one.peer_socket()).expect("the member's port");
    let stranger = Authority::new("a stranger");
    let forged = stranger.issue(&CertSpec {
        hosts: &["127.0.0.1"],
        ..CertSpec::default()
    });
    let (genuine, pinned, other) = (real.shown.expect("a key"), real.trusted, stranger.pem());
    for (shown, trusted, time, cause) in [
        (&forged, json!([other]), now(), "another CA"),
        (
            &forged,
            json!([pinned.clone() + &other]),
            now(),
            "another CA",
        ),
        (&forged, json!([other, pinned]), now(), "certificate"),
        (
            &genuine,
            json!([pinned]),
            now() + 86_400,
            "Synchronize the clocks",
        ),
        (
            &genuine,
            json!([pinned]),
            now() - 86_400,
            "Synchronize the clocks",
        ),
    ] {
        let hello = json!({ "trusted": trusted, "time": time });
        let [said, received] = join_mock(&listener, &token, shown, &hello);
        assert_has(&said, cause);
        assert_has(&received, "GET /join HTTP/1.1");
        assert!(
            !received.contains("POST") && !received.contains(&access::secret(&token)),
            "{received}"
        );
    }
    // The mock does see the request that a verified server gets.
    let hello = json!({ "trusted": [pinned], "time": now() });
    assert_has(
        &join_mock(&listener, &token, &genuine, &hello)[1],
        "POST /join",
    );
}

#[test]
fn read_replicas_join_and_rejoin_without_a_promotion_and_block_no_voter() {
    let [mut first, mut one, mut two, mut voter] = [1, 2, 3, 4].map(Member::at);
    first.start("init");
    first.ctl("put a b");
    for replica in [&mut one, &mut two] {
        let said = replica.start(&format!("join --read-replica {}", first.token()));
        assert_has(&said, "is a read replica");
        assert_has(&said, "has 1 voter");
    }
    let old = two.id();
    two.kill();
    assert_has(&two.ok("rejoin --set-aside --dir m"), "Read replica");
    assert_has(&two.start("join"), "has 1 voter");
    assert_ne!(two.id(), old);
    assert_eq!(two.ctl("get a"), "a\nb\n");
    assert_has(&voter.join(&first), "has 2 voters");
    one.ok("leave --dir m");
    assert_eq!(first.member_count(), 3);
    voter.refuses("join --read-replica", "already describes a voter");
}

#[test]
fn with_a_witness_a_third_member_is_refused_and_a_lost_one_is_replaced() {
    let store = conformance::witness::Store::quorate();
    let ([first, second], mut third) = (cluster(""), Member::at(3));
    first.ok(&format!("witness add {} --dir m", store.url()));
    third.spawn(&format!("join {}", first.token()));
    let refusal = third.until_logged("witness remove");
    refusal.expect("the next step");
    assert_eq!(first.member_count(), 2);

    let lost = second.id();
    drop(second);
    first.ctl(&format!("member remove {lost}"));
    third.join(&first);
    conformance::wait::until(LIMIT, "either member may fail", || {
        run(&mut third.quorate("status --dir m"))
            .out
            .contains("Tolerates 1")
    });
}
