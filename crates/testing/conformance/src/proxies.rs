//! Starts the v2 proxy: ours or etcd's.

use std::net::TcpStream;
use std::time::Duration;

use crate::programs::Program;
use crate::server::{Launch, Server, http_get};

/// Time limit for something that must happen.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Repeats a question until the answer is right.
pub fn until<T>(what: &str, ask: impl FnMut() -> Option<T>) -> T {
    crate::wait::for_answer(TIMEOUT, what, ask)
}

/// The proxy of one program in front of peer URLs.
pub fn proxy(program: &Program, peers: &str, flags: &[&str]) -> Server {
    let mut all = vec!["--proxy=on".to_owned(), "--name=p".into()];
    all.push(format!("--initial-cluster={peers}"));
    all.extend(flags.iter().map(|flag| (*flag).to_owned()));
    let server = Launch::new(program).without_founding().flags(all).spawn();
    until("the proxy listens", || {
        TcpStream::connect(server.socket()).ok()
    });
    server
}

pub fn wait_for_a_member(proxy: &Server) {
    until("the proxy knows a member", || {
        let reply = http_get(proxy.socket(), "/v2/config/local/proxy").ok()?;
        reply.body.contains("http://").then_some(())
    });
}

/// A proxy that has found this member.
pub fn proxy_of(program: &Program, member: &Server, flags: &[&str]) -> Server {
    let peers = format!("default=http://{}", member.peer_address());
    let proxy = proxy(program, &peers, flags);
    wait_for_a_member(&proxy);
    proxy
}
