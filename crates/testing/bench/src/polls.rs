//! Long polls of the v2 API (`GET /v2/keys/x?wait=true`) through a proxy, all for one key.
//!
//! The memory of a proxy can only be judged while all requests really wait at the member behind it.
//! So the member is asked how many watchers it has, and at the end one set must answer every poll.

use crate::engine::connect;
use crate::transport::Protocol;
use crate::transport::http1::{Answer, Conn};
use anyhow::{Context, Result, ensure};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

/// Time limit for all polls to arrive at the member, and for each answer.
const TIMEOUT: Duration = Duration::from_secs(30);

const KEY: &[u8] = b"/v2/keys/bench-polled";

/// Open long polls, each on a connection of its own.
pub struct Polls {
    sockets: Vec<TcpStream>,
    member: String,
}

impl Polls {
    /// Sends `count` long polls to the proxy, and waits until all of them are watchers of the
    /// member behind it. Both are `host:port`.
    pub fn open(proxy: &str, member: &str, count: usize) -> Result<Polls> {
        let path = [KEY, b"?wait=true"].concat();
        let sockets: Result<Vec<TcpStream>> = (0..count)
            .map(|_| send(proxy, |conn| conn.get(&path)))
            .collect();
        let polls = Polls {
            sockets: sockets?,
            member: member.to_owned(),
        };
        let deadline = Instant::now() + TIMEOUT;
        while watchers(member)? < count {
            ensure!(
                Instant::now() < deadline,
                "only {} of {count} long polls reached the member within {} s",
                watchers(member)?,
                TIMEOUT.as_secs()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
        Ok(polls)
    }

    /// Sets the key once, at the member. An error if a poll had ended before, or is not answered
    /// with the new value.
    pub fn answer(self) -> Result<()> {
        let (count, waiting) = (self.sockets.len(), watchers(&self.member)?);
        ensure!(
            waiting == count,
            "{waiting} of {count} long polls still waited at the member at the end"
        );
        let (status, body) = receive(&mut send(&self.member, |conn| conn.put(KEY, b"value=now"))?)?;
        ensure!(status < 300, "the set failed with HTTP {status}: {body}");
        for mut socket in self.sockets {
            let (status, body) = receive(&mut socket)?;
            ensure!(
                status == 200 && body.contains("\"value\":\"now\""),
                "a long poll was answered with HTTP {status}: {body}"
            );
        }
        Ok(())
    }
}

/// Number of watchers of the v2 API at a member, or at the one that a proxy asks.
pub fn watchers(endpoint: &str) -> Result<usize> {
    let (status, body) = receive(&mut send(endpoint, |conn| conn.get(b"/v2/stats/store"))?)?;
    let stats: serde_json::Value = serde_json::from_str(&body).unwrap_or_default();
    let watchers = stats["watchers"].as_u64();
    watchers.map(|n| n as usize).with_context(|| {
        format!("/v2/stats/store has no number of watchers: HTTP {status}: {body}")
    })
}

/// Sends one request on a new connection.
fn send(endpoint: &str, request: impl FnOnce(&mut Conn)) -> Result<TcpStream> {
    let mut socket = connect(endpoint)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let mut conn = Conn::new(endpoint, None);
    request(&mut conn);
    socket.write_all(conn.out())?;
    Ok(socket)
}

/// Status and body of the answer.
fn receive(socket: &mut TcpStream) -> Result<(u32, String)> {
    let (mut bytes, mut chunk) = (Vec::new(), [0; 4096]);
    loop {
        if let Some(answer) = Answer::read(&bytes)? {
            let body = String::from_utf8_lossy(&answer.body).into_owned();
            return Ok((answer.status, body));
        }
        let count = socket.read(&mut chunk).context("no answer")?;
        ensure!(count > 0, "the server closed the connection");
        bytes.extend_from_slice(&chunk[..count]);
    }
}
