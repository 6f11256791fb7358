//! Injects packet faults: delay, reordering and random loss.
//!
//! Many kernels lack the emulator for this (netem). So a firewall rule passes the packets to this
//! process (`iptables`, target NFQUEUE). A thread in the host's namespace holds each packet for its
//! delay, then releases or drops it. The packets themselves stay in the kernel.

use super::network::path;
use super::{as_text, tool};
use crate::programs;
use crate::suite::Rng;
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
/// Maximum number of packets held for one host. Further packets are dropped.
const PACKETS_MAX: u32 = 20_000;
/// Polling interval of the queue. It limits the precision of the delays.
const POLL_INTERVAL: Duration = Duration::from_micros(500);

/// The delay and loss of a network link.
#[derive(Debug, Clone, Copy)]
pub struct LinkQuality {
    /// Delay of every packet.
    pub delay: Duration,
    /// Random additional delay, up to this. Packets sent within this time may arrive in another
    /// order.
    pub jitter: Duration,
    /// Lost packets per 1000.
    pub loss: u64,
}

/// Delays and drops the packets from one host to other hosts, until this value is dropped.
pub struct PacketFaults {
    namespace: String,
    /// Packets to this address are not affected.
    exempt: String,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl PacketFaults {
    /// Applies the faults to all packets that leave `namespace`, except those to `exempt`. The
    /// error says what this machine lacks.
    pub(super) fn inject(
        namespace: String,
        exempt: String,
        quality: LinkQuality,
        rng: Rng,
    ) -> Result<PacketFaults, String> {
        let stop = Arc::new(AtomicBool::new(false));
        let (ready, opened) = channel();
        let (inside, stopping) = (namespace.clone(), stop.clone());
        let thread = std::thread::spawn(move || match open(&inside) {
            Ok(queue) => forward(queue, quality, rng, &ready, &stopping),
            Err(why) => drop(ready.send(Err(why))),
        });
        let faults = PacketFaults {
            namespace,
            exempt,
            stop,
            thread: Some(thread),
        };
        // Without a thread that reads the queue, the rule would let every packet pass.
        opened
            .recv()
            .map_err(|_| "the packet thread has exited")??;
        faults.rule("-A")?;
        Ok(faults)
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
            &self.exempt,
            "-j",
            "NFQUEUE",
            "--queue-num",
            &queue,
            "--queue-bypass",
        ];
        tool("nsenter", &arguments).map(drop)
    }
}

impl Drop for PacketFaults {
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
pub fn enter(namespace: &str) -> std::io::Result<()> {
    let file = File::open(path(namespace))?;
    move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
    Ok(())
}

/// Opens the queue of a namespace. The calling thread stays in that namespace.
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
fn forward(
    mut queue: Queue,
    quality: LinkQuality,
    mut rng: Rng,
    ready: &Sender<Result<(), String>>,
    stop: &AtomicBool,
) {
    let _ = ready.send(Ok(()));
    let jitter_us = quality.jitter.as_micros() as u64;
    let mut in_flight: BTreeMap<(Instant, u64), Message> = BTreeMap::new();
    let mut number = 0;
    loop {
        let is_over = stop.load(Ordering::Relaxed);
        loop {
            match queue.recv() {
                Ok(mut packet) if rng.below(1000) < quality.loss => {
                    packet.set_verdict(Verdict::Drop);
                    let _ = queue.verdict(packet);
                }
                Ok(packet) => {
                    let more = Duration::from_micros(rng.below(jitter_us + 1));
                    number += 1;
                    in_flight.insert((Instant::now() + quality.delay + more, number), packet);
                }
                Err(none) if none.kind() == ErrorKind::WouldBlock => break,
                Err(error) => panic!("a packet queue: {error}"),
            }
        }
        let now = Instant::now();
        while let Some(first) = in_flight.first_entry()
            && (is_over || first.key().0 <= now)
        {
            // The verdict of a packet is "accept" unless set otherwise.
            let _ = queue.verdict(first.remove());
        }
        if is_over {
            return;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
