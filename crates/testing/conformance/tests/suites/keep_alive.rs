//! HTTP/1 connections that carry one request after the other, as those of most clients do.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::time::Duration;

use conformance::need;
use conformance::programs;
use conformance::server::{Launch, Server};

/// Sends a head and a body apart, as Python's clients do, and returns the head of the answer.
fn ask(stream: &mut TcpStream, head: &str, body: &[u8]) -> String {
    let length = body.len();
    let head = format!("{head} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n");
    stream.write_all(head.as_bytes()).expect("sent");
    std::thread::sleep(Duration::from_millis(5));
    // The server may have refused by now, and closed the connection.
    let _ = stream.write_all(body);
    let mut answer = Vec::new();
    let mut byte = [0];
    while !answer.ends_with(b"\r\n\r\n") {
        match stream.read(&mut byte) {
            Ok(1) => answer.push(byte[0]),
            ended => panic!("{head}: {ended:?} after {:?}", answer.escape_ascii()),
        }
    }
    let answer = String::from_utf8(answer).expect("text");
    let length = answer.lines().find_map(|line| {
        let (name, value) = line.split_once(": ")?;
        let is_length = name.eq_ignore_ascii_case("content-length");
        is_length.then(|| value.parse::<usize>().expect("a number"))
    });
    let mut rest = vec![0; length.unwrap_or_else(|| panic!("no length: {answer}"))];
    stream.read_exact(&mut rest).expect("the body");
    answer
}

fn connect(server: &Server) -> TcpStream {
    let stream = TcpStream::connect(server.socket()).expect("connected");
    let timeout = Some(Duration::from_secs(20));
    stream.set_read_timeout(timeout).expect("a time limit");
    stream
}

#[test]
fn a_body_that_nobody_wants_does_not_end_the_connection() {
    let program = need!("keep-alive", programs::quorate());
    let server = Server::start(&program);
    let mut stream = connect(&server);
    for (head, status) in [
        ("GET /v2/keys/", "200 OK"),
        ("GET /v2/members", "200 OK"),
        ("PUT /foo", "404 Not Found"),
        ("POST /version", "405 Method Not Allowed"),
        ("POST /v3/kv/nope", "404 Not Found"),
        ("GET /health", "200 OK"),
    ] {
        let answer = ask(&mut stream, head, b"x=1");
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{answer}"
        );
    }
}

/// curl and Python's urllib send such URLs.
#[test]
fn characters_that_no_url_may_contain_are_taken_as_etcd_takes_them() {
    let program = need!("keep-alive", programs::quorate());
    let server = Launch::new(&program).flags(["--enable-v2"]).start();
    let mut stream = connect(&server);
    for (head, status) in [
        ("PUT /v2/keys/j?value={\"x\":1}", "201 Created"),
        ("PUT /v2/keys/<x>`?value=1", "201 Created"),
        ("GET /v2/keys/%3Cx%3E%60", "200 OK"),
        // Not the key `r`.
        ("PUT /v2/keys/r#x?value=1", "201 Created"),
        ("GET /v2/keys/r", "404 Not Found"),
        ("GET /v2/keys/r%23x", "200 OK"),
    ] {
        let answer = ask(&mut stream, head, b"");
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status}")),
            "{head}: {answer}"
        );
    }
}

#[test]
fn a_client_whose_body_is_too_large_learns_that_the_connection_ends() {
    let program = need!("keep-alive", programs::quorate());
    let server = Server::start(&program);
    for head in [
        "PUT /v2/keys/a",
        "POST /v3/kv/put",
        "PUT /v3/text/a",
        "PUT /b",
    ] {
        let answer = ask(&mut connect(&server), head, &vec![b'x'; 8 << 20]);
        assert!(
            answer.contains("\r\nConnection: close\r\n"),
            "{head}: {answer}"
        );
    }
}

/// As `nc` does in scripts that check a server's health.
#[test]
fn a_client_that_ends_its_side_behind_its_request_gets_the_answer() {
    let program = need!("keep-alive", programs::quorate());
    let server = Server::start(&program);
    for request in [
        "GET /health HTTP/1.0\r\n\r\n",
        "GET /version HTTP/1.1\r\nHost: a\r\n\r\n",
        "PUT /v2/keys/a?value=1 HTTP/1.0\r\n\r\n",
        "POST /v3/kv/put HTTP/1.0\r\nContent-Length: 14\r\n\r\n{\"key\":\"YQ==\"}",
    ] {
        // The end and the answer race.
        for _ in 0..10 {
            let mut stream = connect(&server);
            stream.write_all(request.as_bytes()).expect("sent");
            stream.shutdown(Shutdown::Write).expect("ended");
            let answer = std::io::read_to_string(stream).expect("an end");
            assert_eq!(answer.get(8..11), Some(" 20"), "{request:?}: {answer}");
        }
    }
}
