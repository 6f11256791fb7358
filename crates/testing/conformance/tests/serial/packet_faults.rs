//! Tests the harness's own packet delay and loss, which need root.

use conformance::cluster::network::Network;
use conformance::cluster::packet_faults::LinkQuality;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

/// Numbered packets with a time stamp go from one host to another. Each end runs in its
/// namespace.
#[test]
fn a_bad_line_delays_reorders_and_loses_as_it_should() {
    const COUNT: u64 = 1_000;
    let suite = "packet faults between two hosts";
    let mut network = conformance::need!(suite, Network::create());
    let (near, far) = (network.add_host().unwrap(), network.add_host().unwrap());
    let quality = LinkQuality {
        delay: Duration::from_millis(30),
        jitter: Duration::from_millis(20),
        loss: 200,
    };
    let faults = conformance::need!(suite, network.inject_packet_faults(near, quality, 7));
    let address = SocketAddr::from((network.address(far), 9));
    let receiver = network.within(far, move || UdpSocket::bind(address).unwrap());
    let sender = network.within(near, move || {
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
    drop(faults);
    arrived.sort_unstable();
    let (count, least, median) = (arrived.len(), arrived[0], arrived[arrived.len() / 2]);
    conformance::suite::note(&format!(
        "{suite}: {count} of {COUNT} arrived, {overtaken} overtaken, at least {least} us, half within {median} us"
    ));
    assert!((700..900).contains(&count), "{count} arrived");
    assert!(least >= 30_000 && median < 60_000 && overtaken > 100);
}
