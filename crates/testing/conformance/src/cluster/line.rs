//! A bad network line: packets are delayed, reordered and lost at random.
//!
//! Many kernels lack the emulator for this (netem). So a firewall rule passes the packets to this
//! process (`iptables`, target NFQUEUE). A thread in the host's namespace holds each packet for its
//! delay, then releases or drops it. The packets themselves stay in the kernel.

use super::network::path;
use super::{as_text, tool};
use crate::programs;
use crate::suite::Dice;
use nfq::{Message, Queue, Verdict};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::ErrorKind;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The queue's number; each namespace has its own.
const QUEUE: u16 = 0;
/// Packets held at once on one line. Further ones are lost.
const PACKETS_MAX: u32 = 20_000;
/// Pause between two checks. It limits the precision of the delays.
const LOOK: Duration = Duration::from_micros(500);

/// The faults of a line.
#[derive(Debug, Clone, Copy)]
pub struct Quality {
    /// Delay of every packet.
    pub delay: Duration,
    /// Random additional delay, up to this. Packets sent within this time may arrive in another
    /// order.
    pub jitter: Duration,
    /// Lost packets per 1000.
    pub loss: u64,
}

/// While this exists, packets from one host to other hosts use the bad line.
pub struct BadLine {
    namespace: String,
    /// Packets to this address are not affected.
    spared: String,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl BadLine {
    /// Applies the faults to all packets that leave `namespace`, except those to `spared`. The
    /// error says what this machine lacks.
    pub(super) fn lay(
        namespace: String,
        spared: String,
        quality: Quality,
        dice: Dice,
    ) -> Result<BadLine, String> {
        let stop = Arc::new(AtomicBool::new(false));
        let (ready, opened) = channel();
        let (inside, stopping) = (namespace.clone(), stop.clone());
        let thread = std::thread::spawn(move || match open(&inside) {
            Ok(queue) => carry(queue, quality, dice, &ready, &stopping),
            Err(why) => drop(ready.send(Err(why))),
        });
        let line = BadLine {
            namespace,
            spared,
            stop,
            thread: Some(thread),
        };
        // Without a thread that reads the queue, the rule would let every packet pass.
        opened
            .recv()
            .map_err(|_| "the thread of a line has ended")??;
        line.rule("-A")?;
        Ok(line)
    }

    fn rule(&self, change: &str) -> Result<(), String> {
        let net = format!("--net={}", path(&self.namespace).display());
        let installed = programs::peer("iptables", "bin/iptables");
        let program = installed.map_or("iptables".into(), |program| program.path);
        let queue = QUEUE.to_string();
        let arguments = [
            net.as_str(),
            as_text(&program),
            "-w",
            change,
            "OUTPUT",
            "-o",
            "e0",
            "!",
            "-d",
            &self.spared,
            "-j",
            "NFQUEUE",
            "--queue-num",
            &queue,
            "--queue-bypass",
        ];
        tool("nsenter", &arguments).map(drop)
    }
}

impl Drop for BadLine {
    fn drop(&mut self) {
        // First remove the rule, so that no new packets arrive. Then the thread releases the
        // packets it holds. If the rule could not be made, there is none to remove.
        let _ = self.rule("-D");
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Moves the calling thread into this namespace. All its later sockets belong there.
pub(super) fn enter(namespace: &str) -> std::io::Result<()> {
    let door = File::open(path(namespace))?;
    move_into_link_name_space(door.as_fd(), Some(LinkNameSpaceType::Network))?;
    Ok(())
}

/// Opens the queue of a namespace. The calling thread enters the namespace for good.
fn open(namespace: &str) -> Result<Queue, String> {
    let text = |error: std::io::Error| format!("a packet queue (NFQUEUE): {error}");
    enter(namespace).map_err(text)?;
    let mut queue = Queue::open().map_err(text)?;
    queue.bind(QUEUE).map_err(text)?;
    queue.set_copy_range(QUEUE, 0).map_err(text)?;
    queue.set_queue_max_len(QUEUE, PACKETS_MAX).map_err(text)?;
    queue.set_nonblocking(true);
    Ok(queue)
}

/// Holds every packet for its delay. When stopped, releases all at once.
fn carry(
    mut queue: Queue,
    quality: Quality,
    mut dice: Dice,
    ready: &Sender<Result<(), String>>,
    stop: &AtomicBool,
) {
    let _ = ready.send(Ok(()));
    let jitter_us = quality.jitter.as_micros() as u64;
    let mut under_way: BTreeMap<(Instant, u64), Message> = BTreeMap::new();
    let mut number = 0;
    loop {
        let is_over = stop.load(Ordering::Relaxed);
        loop {
            match queue.recv() {
                Ok(mut packet) if dice.below(1000) < quality.loss => {
                    packet.set_verdict(Verdict::Drop);
                    let _ = queue.verdict(packet);
                }
                Ok(packet) => {
                    let more = Duration::from_micros(dice.below(jitter_us + 1));
                    number += 1;
                    under_way.insert((Instant::now() + quality.delay + more, number), packet);
                }
                Err(none) if none.kind() == ErrorKind::WouldBlock => break,
                Err(error) => panic!("a packet queue: {error}"),
            }
        }
        let now = Instant::now();
        while let Some(first) = under_way.first_entry()
            && (is_over || first.key().0 <= now)
        {
            // The verdict of a packet is "accept" unless set otherwise.
            let _ = queue.verdict(first.remove());
        }
        if is_over {
            return;
        }
        std::thread::sleep(LOOK);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::network::Network;
    use std::net::{SocketAddr, UdpSocket};

    /// Numbered packets with a time stamp go from one host to another. Each end runs in its
    /// namespace.
    #[test]
    fn a_bad_line_delays_reorders_and_loses_as_it_should() {
        const COUNT: u64 = 1_000;
        let suite = "a bad line between two hosts";
        let mut network = crate::need!(suite, Network::create());
        let (near, far) = (network.add_host().unwrap(), network.add_host().unwrap());
        let quality = Quality {
            delay: Duration::from_millis(30),
            jitter: Duration::from_millis(20),
            loss: 200,
        };
        let line = crate::need!(suite, network.bad_line(near, quality, 7));
        let address = SocketAddr::from((network.address(far), 9));
        let receiver = within(network.namespace(far), move || {
            UdpSocket::bind(address).unwrap()
        });
        let sender = within(network.namespace(near), move || {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.connect(address).unwrap();
            socket
        });
        let begin = Instant::now();
        let now_us = move || begin.elapsed().as_micros() as u64;
        let sending = std::thread::spawn(move || {
            for number in 0..COUNT {
                let packet = [number.to_le_bytes(), now_us().to_le_bytes()].concat();
                sender.send(&packet).unwrap();
                std::thread::sleep(Duration::from_micros(300));
            }
        });
        receiver
            .set_read_timeout(Some(Duration::from_millis(500)))
            .unwrap();
        let (mut arrived, mut overtaken, mut last) = (Vec::new(), 0, 0);
        let mut packet = [0; 16];
        while receiver.recv(&mut packet).is_ok() {
            let word = |at: usize| u64::from_le_bytes(packet[at..at + 8].try_into().unwrap());
            arrived.push(now_us() - word(8));
            overtaken += u64::from(word(0) < last);
            last = last.max(word(0));
        }
        sending.join().unwrap();
        drop(line);
        arrived.sort_unstable();
        let (count, least, median) = (arrived.len(), arrived[0], arrived[arrived.len() / 2]);
        crate::suite::note(&format!(
            "{suite}: {count} of {COUNT} arrived, {overtaken} overtaken, at least {least} us, half within {median} us"
        ));
        assert!((700..900).contains(&count), "{count} arrived");
        assert!(least >= 30_000 && median < 60_000 && overtaken > 100);
    }

    /// Runs `make` on a thread in a namespace. A socket that it returns stays in that namespace.
    fn within<T: Send + 'static>(
        namespace: String,
        make: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let made = std::thread::spawn(move || {
            enter(&namespace).unwrap();
            make()
        });
        made.join().unwrap()
    }
}
