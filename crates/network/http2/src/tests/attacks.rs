//! Known attacks on servers that speak HTTP/2. Each one ends with the attacker's connection, after
//! bounded work and memory.

use super::*;

/// Repeats frames until the connection ends. Returns after how many rounds, and why.
fn until_broken(mut round: impl FnMut(&mut Client, u32) -> Result<(), Broken>) -> (u32, Code) {
    let mut client = Client::new();
    for n in 0..1_000_000 {
        if let Err(broken) = round(&mut client, n) {
            let last = client.answers().pop().expect("a reason").0;
            assert_eq!(last.kind, kind::GOAWAY);
            assert!(client.server.is_done());
            return (n, broken.code);
        }
        client.answers();
        client.seen.clear();
    }
    panic!("a million rounds");
}

#[test]
fn cve_2023_44487_requests_that_are_given_up_at_once() {
    let (rounds, code) = until_broken(|client, n| {
        client.get(2 * n + 1);
        client.send(kind::RST_STREAM, 0, 2 * n + 1, &[0; 4])
    });
    assert_eq!((rounds, code), (1_000, Code::EnhanceYourCalm));
}

#[test]
fn cve_2025_8671_requests_that_the_server_must_end() {
    let (rounds, code) = until_broken(|client, n| {
        client.get(2 * n + 1);
        client.send(kind::WINDOW_UPDATE, 0, 2 * n + 1, &[0; 4])
    });
    assert_eq!((rounds, code), (1_000, Code::EnhanceYourCalm));
}

#[test]
fn a_client_may_give_up_any_number_of_requests_at_their_deadlines() {
    let mut client = Client::new();
    client.server.limits.streams_max = 20_000;
    (0..20_000).for_each(|n| client.get(2 * n + 1));
    client.now += Duration::from_millis(100);
    for n in 0..20_000 {
        client
            .send(kind::RST_STREAM, 0, 2 * n + 1, &[0; 4])
            .expect("allowed");
        client.answers();
    }
}

#[test]
fn a_client_may_ask_several_servers_and_give_up_all_but_the_first_answer() {
    let mut client = Client::new();
    for n in 0..20_000 {
        client.get(2 * n + 1);
        client.now += Duration::from_millis(1);
        client
            .send(kind::RST_STREAM, 0, 2 * n + 1, &[0; 4])
            .expect("allowed");
        client.answers();
    }
}

#[test]
fn the_windows_of_many_streams_can_be_changed_a_few_times() {
    let mut client = Client::new();
    client.server.limits.streams_max = 20_000;
    (0..20_000).for_each(|n| client.get(2 * n + 1));
    let mut rounds = 0;
    let code = loop {
        match client.send(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, rounds, 0]) {
            Ok(()) => rounds += 1,
            Err(broken) => break broken.code,
        }
    };
    assert_eq!((rounds, code), (50, Code::EnhanceYourCalm));
}

#[test]
fn answers_that_wait_for_a_window_leave_nothing_behind_when_they_are_given_up() {
    let mut client = Client::new();
    for n in 0..10_000 {
        client.get(2 * n + 1);
        client.server.start(2 * n + 1, Start::Grpc, false);
        client.server.send(2 * n + 1, vec![0; 100_000].into());
        // The first one has no window, the second one waits for that of the connection.
        if n > 1 {
            client
                .send(kind::RST_STREAM, 0, 2 * n + 1, &[0; 4])
                .expect("allowed");
        }
        client.answers();
    }
    assert!(client.server.ready.len() < 200);
    let waiting = client.server.unsent();
    assert!(
        (1..=200_000).contains(&waiting),
        "{waiting} bytes of two answers"
    );
}

/// Each new answer went through all that waited. That took minutes, and held up the whole thread.
#[test]
fn an_answer_costs_no_more_while_very_many_wait_for_the_window() {
    const STREAMS: u32 = 200_000;
    // Without a window, and with one whose rest is kept for short answers.
    for window in [1_u32, 8 << 20] {
        let mut client = Client::new();
        client.server.limit_streams(STREAMS);
        let opened = client.send(kind::WINDOW_UPDATE, 0, 0, &window.to_be_bytes());
        opened.expect("allowed");
        let long = Bytes::from(vec![0; 20_000]);
        for stream in (1..2 * STREAMS).step_by(2) {
            client.get(stream);
            client.server.start(stream, Start::Grpc, false);
            client.server.end(stream, long.clone(), End::Success);
            client.answers();
        }
        let waiting = client.server.unsent();
        let opened = client.send(kind::WINDOW_UPDATE, 0, 0, &50_000_u32.to_be_bytes());
        opened.expect("allowed");
        client.answers();
        assert_eq!(client.server.unsent(), waiting - 50_000);
    }
}

#[test]
fn a_client_may_end_any_number_of_streams_that_have_lasted() {
    let mut client = Client::new();
    for n in 0..20_000 {
        client.get(2 * n + 1);
        client.server.start(2 * n + 1, Start::Grpc, false);
        client
            .send(kind::RST_STREAM, 0, 2 * n + 1, &[0; 4])
            .expect("allowed");
        client.answers();
    }
}

#[test]
fn cve_2024_27316_headers_without_an_end() {
    for part in [&[0u8; 1000][..], &[]] {
        let mut client = Client::new();
        client
            .send(kind::HEADERS, 0, 1, POST)
            .expect("the beginning");
        let mut sent = 0;
        let code = loop {
            match client.send(kind::CONTINUATION, 0, 1, part) {
                Ok(()) => sent += 1,
                Err(broken) => break broken.code,
            }
        };
        assert_eq!(code, Code::EnhanceYourCalm);
        assert!(sent < 70, "{sent}");
    }
}

#[test]
fn cve_2019_9512_and_9515_pings_and_settings_without_a_pause() {
    let (rounds, code) = until_broken(|client, _| client.send(kind::PING, 0, 0, &[0; 8]));
    assert_eq!((rounds, code), (3, Code::EnhanceYourCalm));
    let (rounds, code) = until_broken(|client, _| client.send(kind::SETTINGS, 0, 0, &[]));
    assert!(rounds <= 10_000, "{rounds}");
    assert_eq!(code, Code::EnhanceYourCalm);
}

#[test]
fn cve_2019_9513_and_9518_priorities_and_empty_frames_without_a_pause() {
    let priority = [0, 0, 0, 0, 1];
    let (_, code) = until_broken(|client, n| client.send(kind::PRIORITY, 0, 2 * n + 1, &priority));
    assert_eq!(code, Code::EnhanceYourCalm);
    let (_, code) = until_broken(|client, n| {
        if n == 0 {
            client.post(1);
        }
        client.send(kind::DATA, 0, 1, &[])
    });
    assert_eq!(code, Code::EnhanceYourCalm);
    let (_, code) = until_broken(|client, _| client.send(kind::WINDOW_UPDATE, 0, 0, &[0, 0, 0, 1]));
    assert_eq!(code, Code::EnhanceYourCalm);
}

#[test]
fn one_large_header_named_a_thousand_times_is_refused_without_being_copied() {
    let mut client = Client::new();
    // A header of 900 bytes goes into the table, and its index follows 1000 times.
    let text = [&[0x40, 1, b'a', 0x7f, 0x85, 0x06][..], &[b'x'; 900]].concat();
    let block = [POST, &text, &[0xbe; 1000]].concat();
    client
        .send(
            kind::HEADERS,
            flag::END_HEADERS | flag::END_STREAM,
            1,
            &block,
        )
        .expect("read");
    assert_eq!(client.seen, []);
    let answers = client.answers();
    // :status 431
    assert_eq!(answers[0].1, [&[0x08, 3][..], b"431"].concat());
    // The tables of both sides are still the same.
    client.get(3);
    assert_eq!(client.seen.len(), 1);
}

#[test]
fn more_streams_than_allowed_are_refused() {
    let mut client = Client::new();
    (0..101).for_each(|n| client.get(2 * n + 1));
    assert_eq!(client.kinds(), [(kind::RST_STREAM, 201)]);
    assert_eq!(client.server.streams(), 100);
}

#[test]
fn changed_bytes_never_panic_or_leave_an_answer_behind() {
    let (mut requests, mut control) = (Vec::new(), Vec::new());
    // Has `:authority` in Huffman's code, and adds it to the table (RFC 7541, C.4.1).
    let block = b"\x83\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
    put(&mut requests, kind::HEADERS, 0, 1, &block[..5]);
    put(
        &mut requests,
        kind::CONTINUATION,
        flag::END_HEADERS,
        1,
        &block[5..],
    );
    put(&mut requests, kind::DATA, flag::END_STREAM, 1, b"body");
    put(
        &mut requests,
        kind::HEADERS,
        flag::END_HEADERS,
        3,
        b"\x83\x86\x84\xbe",
    );
    put(&mut control, kind::SETTINGS, 0, 0, b"\0\x04\0\0\0\x09");
    put(&mut control, kind::HEADERS, flag::END_HEADERS, 1, POST);
    put(&mut control, kind::WINDOW_UPDATE, 0, 1, b"\0\0\0\x20");
    put(&mut control, kind::PING, 0, 0, &[7; 8]);
    put(&mut control, kind::RST_STREAM, 0, 1, b"\0\0\0\x08");
    fuzz::target("http2", &[&requests, &control], |bytes| {
        for size in [1, 13, usize::MAX] {
            let mut client = Client::new();
            let is_broken = bytes.chunks(size).any(|piece| {
                let outcome = client.sends(piece);
                answer_all(&mut client);
                outcome.is_err()
            });
            assert!(client.server.is_done() || !is_broken);
            assert!(client.server.unsent_complete() <= client.server.unsent());
            assert!(client.server.unsent() <= 100 * client.server.streams() || is_broken);
        }
    });
}

/// Answers the new requests with 100 bytes. Every fourth answer breaks off.
fn answer_all(client: &mut Client) {
    for seen in std::mem::take(&mut client.seen) {
        if let Seen::Request(stream, _, is_whole) = seen {
            client.server.start(stream, Start::Grpc, false);
            client.server.send(stream, Bytes::from_static(&[0; 100]));
            if stream % 8 == 3 {
                client.server.break_off(stream);
            } else if is_whole {
                client.server.end(stream, Bytes::new(), End::Success);
            }
        }
    }
    client.answers();
}
