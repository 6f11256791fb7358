//! Applies a fault for its duration, checks that it took effect, and ends it.

use super::disks::Disks;
use super::scenario::{DiskFault, Fault, MEMBERS, Partition, Scenario, TARGET};
use super::{Outcome, millis, sleep_until};
use conformance::cluster::Cluster;
use rustix::process::{Pid, Signal, kill_process};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread::sleep;
use std::time::Instant;

/// Returns at `end`, when the fault is over.
pub fn inject(scenario: &Scenario, cluster: &mut Cluster, disks: &Disks, end: Instant) -> Outcome {
    let took_effect = match scenario.fault {
        Fault::Disk(_, DiskFault::Full) => keep_full(scenario, disks, end)?,
        Fault::Disk(_, fault) => {
            for member in scenario.targets() {
                disks.delay(member, fault, end);
            }
            sleep_until(end);
            disks.has_delayed()
        }
        Fault::Network(Partition::Flapping { phase_ms }) => {
            let phase = millis(phase_ms);
            repeat(2 * phase_ms, end, |start| {
                cut(cluster, Partition::Isolated, end.min(start + phase))
            })?
        }
        Fault::Network(partition) => cut(cluster, partition, end)?,
        Fault::Paused => pause(scenario, cluster, end)?,
        Fault::Starved { period_ms } => repeat(period_ms, end, |start| {
            pause(
                scenario,
                cluster,
                end.min(start + millis(period_ms * 4 / 5)),
            )
        })?,
        Fault::PortTaken { status } => take_port(cluster, status, end)?,
    };

    if !took_effect {
        return Err("the fault had no effect".into());
    }
    Ok(())
}

/// Calls `step` with the start of each period. Returns whether most steps took effect.
fn repeat(period_ms: i64, end: Instant, step: impl Fn(Instant) -> Outcome<bool>) -> Outcome<bool> {
    let mut balance = 0;
    let mut start = Instant::now();
    while start < end {
        balance += if step(start)? { 1 } else { -1 };
        start += millis(period_ms);
        sleep_until(start.min(end));
    }
    Ok(balance > 0)
}

/// Keeps taking the space that members free, as a runaway log would.
fn keep_full(scenario: &Scenario, disks: &Disks, end: Instant) -> Outcome<bool> {
    let took_effect = repeat(200, end, |_| {
        scenario
            .targets()
            .try_fold(true, |all, member| Ok(disks.fill(member)? && all))
    })?;
    scenario
        .targets()
        .try_for_each(|member| disks.free(member))?;
    Ok(took_effect)
}

fn cut(cluster: &Cluster, partition: Partition, end: Instant) -> Outcome<bool> {
    let network = cluster.network().expect("a network");
    let peers = if partition == Partition::Link {
        1
    } else {
        MEMBERS - 1
    };
    let mut paths = Vec::new();
    for peer in (TARGET + 1..).take(peers) {
        if partition != Partition::Inbound {
            paths.push((TARGET, peer));
        }
        if partition != Partition::Outbound {
            paths.push((peer, TARGET));
        }
    }

    paths
        .iter()
        .try_for_each(|(from, to)| network.cut(*from, *to))?;
    let peer = cluster[TARGET + 1].peer_socket();
    let probe = network.within(TARGET, || TcpStream::connect_timeout(&peer, millis(100)));

    sleep_until(end);
    paths
        .iter()
        .try_for_each(|(from, to)| network.join(*from, *to))?;
    Ok(probe.is_err())
}

/// Unlike [`Cluster::pause`], this does not wait for each process, which would lengthen short pauses.
fn pause(scenario: &Scenario, cluster: &Cluster, end: Instant) -> Outcome<bool> {
    for member in scenario.targets() {
        let pid = Pid::from_raw(cluster[member].pid().cast_signed());
        kill_process(pid.expect("a child"), Signal::STOP)?;
    }
    sleep_until(end);

    let mut were_stopped = true;
    for member in scenario.targets() {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", cluster[member].pid()))?;
        were_stopped &= stat.contains(") T ");
        cluster.resume(member)?;
    }
    Ok(were_stopped)
}

fn take_port(cluster: &mut Cluster, status: u16, end: Instant) -> Outcome<bool> {
    cluster.kill(TARGET);
    let address = cluster[TARGET].peer_socket();
    let network = cluster.network().expect("a network");
    let listener = network.within(TARGET, || TcpListener::bind(address))?;
    listener.set_nonblocking(true)?;

    let response =
        format!("HTTP/1.1 {status} Other\r\nConnection: close\r\nContent-Length: 5\r\n\r\nother");
    let mut has_responded = false;
    while Instant::now() < end {
        let Ok((mut stream, _)) = listener.accept() else {
            sleep(millis(10));
            continue;
        };
        stream.set_read_timeout(Some(millis(100)))?;
        if stream.read(&mut [0; 1 << 16]).is_ok() {
            has_responded |= stream.write_all(response.as_bytes()).is_ok();
        }
    }

    drop(listener);
    cluster.start(TARGET)?;
    Ok(has_responded)
}
