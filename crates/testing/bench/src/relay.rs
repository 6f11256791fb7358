//! A TCP relay on loopback that delays traffic, or silently stops that of one process. It needs no
//! privileges.

use anyhow::Result;
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, timerfd_create, timerfd_settime,
};
use std::future::pending;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::unix::pipe::Receiver;
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};

/// Closes its port and all connections when dropped.
pub(crate) struct Relay {
    pub port: u16,
    /// A process ID, or 0.
    blocked: watch::Sender<u32>,
    _runtime: Runtime,
}

impl Relay {
    /// Forwards from `port`, or from any port for 0, to `target`. `delay` applies to each direction.
    pub(crate) fn start(port: u16, target: String, delay: Duration) -> Result<Relay> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(1).enable_all().build()?;
        let listener = runtime.block_on(TcpListener::bind(("127.0.0.1", port)))?;
        let (port, (blocked, changes)) = (listener.local_addr()?.port(), watch::channel(0));
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, target.clone(), delay, changes.clone()));
            }
        });
        Ok(Relay {
            port,
            blocked,
            _runtime: runtime,
        })
    }

    /// Stops all traffic on this process's present and future connections, but leaves them open.
    pub(crate) fn block(&self, pid: u32) {
        self.blocked.send_replace(pid);
    }
}

async fn serve(
    mut client: TcpStream,
    target: String,
    delay: Duration,
    mut blocked: watch::Receiver<u32>,
) -> io::Result<()> {
    // The round trip of the TCP handshake.
    sleep(2 * delay).await;
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ports = [client.peer_addr()?.port(), client.local_addr()?.port()];
    let is_blocked = async {
        let found = blocked.wait_for(|pid| *pid != 0 && owns(*pid, ports) == Some(true));
        found.await.is_ok()
    };
    let (near, far) = (client.split(), server.split());
    let both = async { tokio::try_join!(copy(near.0, far.1, delay), copy(far.0, near.1, delay)) };
    tokio::select! {
        biased;
        true = is_blocked => pending().await,
        result = both => result.map(drop),
    }
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, delay: Duration) -> io::Result<()> {
    // Reading pauses while the queue is full.
    let (queue, mut chunks) = mpsc::channel(256);
    let read = async move {
        let mut buffer = vec![0; 16 << 10];
        while let count @ 1.. = from.read(&mut buffer).await? {
            let chunk = (Instant::now() + delay, buffer[..count].to_vec());
            queue.send(chunk).await.map_err(io::Error::other)?;
        }
        Ok(())
    };
    let write = async {
        let mut timer = Receiver::from_owned_fd_unchecked(timerfd_create(
            TimerfdClockId::Monotonic,
            TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK,
        )?)?;
        while let Some((due, bytes)) = chunks.recv().await {
            sleep_until(&mut timer, due).await?;
            to.write_all(&bytes).await?;
        }
        to.shutdown().await
    };
    tokio::try_join!(read, write).map(drop)
}

/// Tokio's own timers round up to whole milliseconds.
async fn sleep_until(timer: &mut Receiver, due: Instant) -> io::Result<()> {
    let left = due.saturating_duration_since(Instant::now());
    if !left.is_zero() {
        let once = Itimerspec {
            it_interval: Default::default(),
            it_value: left.try_into().map_err(io::Error::other)?,
        };
        timerfd_settime(&*timer, TimerfdTimerFlags::empty(), &once)?;
        timer.read_u64().await?;
    }
    Ok(())
}

/// Whether a process has the connection between these local and remote ports.
fn owns(pid: u32, ports: [u16; 2]) -> Option<bool> {
    let [local, remote] = ports.map(|port| format!(":{port:04X}"));
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let socket = table.lines().find_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let is_match = fields[1].ends_with(&local) && fields[2].ends_with(&remote);
        is_match.then(|| format!("socket:[{}]", fields[9]))
    })?;
    let files = std::fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    let mut links = files.flat_map(|file| file.path().read_link());
    Some(links.any(|link| link.as_os_str() == socket.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{Read, Write};

    #[test]
    fn traffic_is_delayed_and_only_the_blocked_process_gets_silence() {
        let delay = Duration::from_millis(10);
        for (pid, is_blocked) in [(u32::MAX, false), (std::process::id(), true)] {
            let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let relay = Relay::start(0, listener.local_addr().unwrap().to_string(), delay).unwrap();
            relay.block(pid);
            let start = Instant::now();
            let mut client = std::net::TcpStream::connect(("127.0.0.1", relay.port)).unwrap();
            client.write_all(b"x").unwrap();
            let (mut server, _) = listener.accept().unwrap();
            let timeout = is_blocked.then_some(20 * delay);
            server.set_read_timeout(timeout).unwrap();
            assert_eq!(server.read(&mut [0]).ok(), (!is_blocked).then_some(1));
            assert!(start.elapsed() >= 3 * delay);
        }
    }
}
