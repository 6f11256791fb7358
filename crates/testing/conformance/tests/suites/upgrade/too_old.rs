//! An upgrade that skips the last release is reported, with the step that it lacks.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use conformance::cluster::{TIMEOUT, admin};
use conformance::server::{Launch, Server, free_ports};
use conformance::{process, releases, wait};

use super::current;

/// Forwards to a peer port. While `is_old` is set, the member's reports name release 0.5.0.
fn relay(listener: TcpListener, target: SocketAddr, is_old: Arc<AtomicBool>) {
    for client in listener.incoming().flatten() {
        let Ok(server) = TcpStream::connect(target) else {
            continue;
        };
        for (from, to) in [(&client, &server), (&server, &client)] {
            let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
            let is_old = is_old.clone();
            thread::spawn(move || forward(from, to, &is_old));
        }
    }
}

fn forward(mut from: TcpStream, mut to: TcpStream, is_old: &AtomicBool) {
    let own = concat!("\"Quorate ", env!("CARGO_PKG_VERSION"), "\"").as_bytes();
    // JSON allows the padding, which keeps the Content-Length correct.
    let old = format!("{:1$}", "\"Quorate 0.5.0\"", own.len());

    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        let piece = &mut buffer[..length];
        if is_old.load(Ordering::Relaxed)
            && let Some(at) = piece.windows(own.len()).position(|window| window == own)
        {
            piece[at..at + own.len()].copy_from_slice(old.as_bytes());
        }
        if to.write_all(piece).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

fn status(server: &Server) -> (i32, String) {
    let mut command = std::process::Command::new(current().path);
    let output = process::run(command.args(["status", "--endpoints", &server.address()]));
    (output.code, output.out)
}

#[test]
fn a_peer_before_the_last_release_is_reported_until_it_is_upgraded() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let relayed = listener.local_addr().unwrap();
    let [first, second] = free_ports().map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
    let is_old = Arc::new(AtomicBool::new(true));
    let shared = is_old.clone();
    thread::spawn(move || relay(listener, second, shared));

    let start = |name, listens, advertises| {
        let line = format!(
            "--name={name} --listen-peer-urls=http://{listens} \
             --initial-advertise-peer-urls=http://{advertises} \
             --initial-cluster=new=http://{first},old=http://{relayed}"
        );
        Launch::new(&current()).flags(line.split(' ')).spawn()
    };
    let mut new = start("new", first, first);
    let mut old = start("old", second, relayed);
    new.wait_ready().unwrap();

    let step = format!("first upgrade every member to {}", releases::last());
    wait::until(TIMEOUT, "the error in the log", || {
        new.log().contains(&step)
    });
    // Only the upgraded member knows of the problem, but the status of either shows it.
    for server in [&new, &old] {
        let (code, text) = status(server);
        let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(code == 1 && text.to_lowercase().contains(&step), "{text}");
    }
    admin::put(new.socket(), "k", Vec::new()).expect("the quorum remains");

    old.kill();
    is_old.store(false, Ordering::Relaxed);
    old.start_again().unwrap();
    wait::until(TIMEOUT, "a healthy cluster", || status(&new).0 == 0);
}
