//! Only a member can report a removal.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};

use conformance::cluster::{Cluster, Plan, TIMEOUT, admin};
use conformance::{need, programs, wait};

const SUITE: &str = "removal";
const FAST: [&str; 2] = ["--heartbeat-interval=20", "--election-timeout=200"];

/// Responds to one request: with `response` if it begins with `prefix`, and otherwise not at all.
fn respond(mut stream: &TcpStream, prefix: &str, response: &str) -> Option<()> {
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    head.first()?.strip_prefix(prefix)?;

    // Closing a socket with unread data would reset it, and discard the response.
    let length = head.iter().find_map(|line| {
        line.to_lowercase()
            .strip_prefix("content-length: ")?
            .parse()
            .ok()
    });
    reader.read_exact(&mut vec![0; length.unwrap_or(0)]).ok()?;
    stream.write_all(response.as_bytes()).ok()
}

/// Replaces member 1 with a web server, whose responses differ less and less from a member's.
fn check_responses(prefix: &str, status: u16, text: &str) {
    let mut cluster = Cluster::unstarted(&need!(SUITE, programs::quorate()), 2);
    cluster.bootstrap(&FAST);
    let header = admin::status(cluster.address(0)).expect("a status").header;
    let own_id = format!(
        "X-Etcd-Cluster-ID: {:x}\r\n",
        header.expect("a header").cluster_id
    );
    cluster.kill(1);

    let listener = TcpListener::bind(cluster.members[1].peer_socket()).expect("the port");
    listener.set_nonblocking(true).expect("an option");
    let serve = |id: &str, body: &str| {
        let length = body.len();
        let response =
            format!("HTTP/1.1 {status} No\r\n{id}Content-Length: {length}\r\n\r\n{body}");
        let streams = listener.incoming().map_while(Result::ok);
        streams
            .filter_map(|stream| respond(&stream, prefix, &response))
            .count()
    };

    // The last round outlasts the delay between a removal and the exit.
    for (id, body, count) in [
        ("", text, 2),
        ("X-Etcd-Cluster-ID: 1\r\n", text, 2),
        (&own_id, "denied", 2),
        ("", "denied", 8),
    ] {
        let mut served = 0;
        wait::until(TIMEOUT, "more requests", || {
            assert!(!cluster.has_ended(0), "{}", cluster.tail(0));
            served += serve(id, body);
            served >= count
        });
    }
    assert!(!cluster.log(0).contains("permanently removed"));

    wait::until(TIMEOUT, "the exit", || {
        serve(&own_id, text);
        cluster.has_ended(0)
    });
    assert!(cluster.log(0).contains("permanently removed"));
}

#[test]
fn a_rejected_message_is_a_removal_only_with_the_cluster_id_and_the_text() {
    let text = r#"{"message":"cannot process message from removed member"}"#;
    check_responses("POST /raft ", 403, text);
}

#[test]
fn a_rejected_stream_is_a_removal_only_with_the_cluster_id_and_the_text() {
    check_responses("GET /raft/stream/", 410, "removed member\n");
}

#[test]
fn a_member_that_was_down_learns_of_its_removal_from_etcd_and_from_quorate() {
    let ours = need!(SUITE, programs::quorate());
    for other in [need!(SUITE, programs::etcd_reference()), ours.clone()] {
        let plan = Plan::new(&[other.clone(), other, ours.clone()])
            .flags(["--strict-reconfig-check=false"]);
        let mut cluster = plan.start().expect("a cluster");
        let id = cluster.id(2).expect("an ID");
        cluster.stop(2).expect("it stops");
        admin::persist(TIMEOUT, || admin::member_remove(cluster.address(0), id))
            .expect("a removal");

        cluster.start(2).expect("it starts");
        assert_eq!(cluster.wait_end(2), Ok(0), "{}", cluster.tail(2));
        assert!(cluster.log(2).contains("permanently removed"));

        // Its data still lacks the removal.
        for _ in 0..2 {
            cluster.start(2).expect("it starts");
            assert_eq!(cluster.wait_end(2), Ok(1), "{}", cluster.tail(2));
        }
    }
}
