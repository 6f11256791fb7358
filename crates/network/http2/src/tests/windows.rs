//! Both sides send only what the other one allows.

use super::*;

/// Bytes of DATA for each stream, in the order in which they came.
fn data(client: &mut Client) -> Vec<(u32, usize)> {
    let frames = client.answers().into_iter();
    let data = frames.filter(|(head, _)| head.kind == kind::DATA);
    data.map(|(head, payload)| (head.stream, payload.len()))
        .collect()
}

fn sum(frames: &[(u32, usize)]) -> usize {
    frames.iter().map(|(_, bytes)| bytes).sum()
}

#[test]
fn an_answer_larger_than_the_window_waits_and_others_pass_it() {
    let mut client = Client::new();
    let window = |more: u32| more.to_be_bytes();
    client
        .send(kind::WINDOW_UPDATE, 0, 0, &window(1 << 20))
        .expect("more");
    for stream in [1, 3] {
        client.get(stream);
        client.server.start(stream, Start::Grpc, false);
    }
    client.server.end(1, vec![1; 100_000].into(), End::Success);
    client.server.end(3, vec![3; 10].into(), End::Success);
    let sent = data(&mut client);
    assert_eq!(sum(&sent), 65_535 + 10);
    assert_eq!(client.server.streams(), 1);
    client
        .send(kind::WINDOW_UPDATE, 0, 1, &window(100_000))
        .expect("more");
    assert_eq!(sum(&data(&mut client)), 100_000 - 65_535);
    assert_eq!(client.server.streams(), 0);
}

#[test]
fn streams_take_turns_while_the_connections_window_is_full() {
    let mut client = Client::new();
    for stream in [1, 3, 5] {
        client.get(stream);
        client.server.start(stream, Start::Grpc, false);
        client
            .server
            .end(stream, vec![0; 60_000].into(), End::Success);
    }
    assert_eq!(sum(&data(&mut client)), 65_535);
    client
        .send(kind::WINDOW_UPDATE, 0, 0, &200_000u32.to_be_bytes())
        .expect("more");
    let sent = data(&mut client);
    assert_eq!(sum(&sent), 3 * 60_000 - 65_535);
    assert_ne!(sent[0].0, sent[1].0, "{sent:?}");
    assert_eq!(client.server.streams(), 0);
}

#[test]
fn a_smaller_setting_closes_windows_until_the_client_opens_them_again() {
    let mut client = Client::new();
    client.get(1);
    client.server.start(1, Start::Grpc, false);
    client.server.send(1, vec![0; 60_000].into());
    assert_eq!(sum(&data(&mut client)), 60_000);
    client
        .send(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 10])
        .expect("a setting");
    client.server.end(1, vec![0; 100].into(), End::Success);
    assert_eq!(sum(&data(&mut client)), 0);
    let opened = u32::to_be_bytes(60_000 - 10 + 100);
    client
        .send(kind::WINDOW_UPDATE, 0, 1, &opened)
        .expect("more");
    assert_eq!(sum(&data(&mut client)), 100);
    assert_eq!(client.server.streams(), 0);
}

#[test]
fn the_end_of_an_answer_needs_no_window() {
    let mut client = Client::new();
    for (stream, bytes) in [(1, 100_000), (3, 10_000)] {
        client.get(stream);
        client.server.start(stream, Start::Grpc, false);
        client
            .server
            .end(stream, vec![0; bytes].into(), End::Success);
    }
    client.answers();
    // There is room for all data of the second answer, and then for no more of the first.
    for (stream, more) in [(1, 100_000u32), (0, 10_000)] {
        client
            .send(kind::WINDOW_UPDATE, 0, stream, &more.to_be_bytes())
            .expect("more");
    }
    let kinds = client.kinds();
    let end = [(kind::DATA, 3), (kind::HEADERS, 3)];
    assert!(kinds.ends_with(&end), "{kinds:?}");
    assert_eq!(client.server.streams(), 1);
}

#[test]
fn settings_are_confirmed_before_the_data_that_they_allow() {
    let mut client = Client::new();
    client
        .send(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 0])
        .expect("a setting");
    client.get(1);
    client.server.start(1, Start::Grpc, false);
    client.server.end(1, Bytes::from_static(b"a"), End::Success);
    client.answers();
    client
        .send(kind::SETTINGS, 0, 0, &[0, 4, 0, 0, 0, 1])
        .expect("a setting");
    let kinds: Vec<u8> = client.answers().iter().map(|(head, _)| head.kind).collect();
    assert_eq!(kinds, [kind::SETTINGS, kind::DATA, kind::HEADERS]);
}

#[test]
fn a_client_may_open_both_windows_for_each_frame_long_after_the_last_one() {
    let mut client = Client::new();
    client.get(1);
    client.server.start(1, Start::Grpc, false);
    for _ in 0..20_000 {
        client.server.send(1, Bytes::from_static(b"x"));
    }
    client.answers();
    for _ in 0..20_000 {
        for stream in [0, 1] {
            client
                .send(kind::WINDOW_UPDATE, 0, stream, &[0, 0, 0, 1])
                .expect("its right");
        }
    }
}

#[test]
fn a_stream_without_room_is_named_when_it_has_room_again() {
    let mut client = Client::new();
    client.get(1);
    client.server.start(1, Start::Grpc, false);
    let mut parts = 0;
    while client.server.has_capacity(1) {
        client.server.send(1, vec![0; 10_000].into());
        parts += 1;
    }
    assert!((20..50).contains(&parts), "{parts}");
    data(&mut client);
    assert_eq!(client.server.next_roomy(), None);
    for stream in [0, 1] {
        client
            .send(kind::WINDOW_UPDATE, 0, stream, &1_000_000u32.to_be_bytes())
            .expect("more");
    }
    data(&mut client);
    assert_eq!(client.server.next_roomy(), Some(1));
}

#[test]
fn a_client_may_send_as_much_as_is_read_and_not_more() {
    let mut client = Client::new();
    client.post(1);
    let part = [7; 10_000];
    // Everything that is read opens the windows again.
    for _ in 0..100 {
        client
            .send(kind::DATA, 0, 1, &part)
            .expect("within the window");
        client.server.read(1, part.len());
    }
    assert_eq!(client.server.streams(), 1);
    client.answers();
    // Nobody reads any more.
    for _ in 0..10 {
        client
            .send(kind::DATA, 0, 1, &part)
            .expect("within the connection's window");
    }
    client
        .send(kind::DATA, 0, 1, &part)
        .expect("only the stream ends");
    assert_eq!(client.seen.last(), Some(&Seen::Gone(1)));
    // What was never read has been given back.
    client.post(3);
    for _ in 0..15 {
        client
            .send(kind::DATA, 0, 3, &part[..6_000])
            .expect("within the window");
    }
    assert_eq!(client.server.streams(), 1);
}

#[test]
fn a_short_answer_passes_long_ones_that_the_client_does_not_read() {
    let mut client = Client::new();
    // The connection's window has 20 MB, and so have those of streams.
    let large = 20_000_000u32.to_be_bytes();
    let setting = [&[0, 4][..], &large].concat();
    client
        .send(kind::SETTINGS, 0, 0, &setting)
        .expect("a setting");
    client
        .send(kind::WINDOW_UPDATE, 0, 0, &large)
        .expect("more");
    for stream in [1, 3] {
        client.get(stream);
        client.server.start(stream, Start::Grpc, false);
        // Also in small parts.
        for _ in 0..200 {
            client.server.send(stream, vec![0; 100_000].into());
            client.answers();
        }
    }
    for short in (5..25).step_by(2) {
        client.get(short);
        client.server.start(short, Start::Grpc, false);
        client
            .server
            .end(short, vec![0; 10_000].into(), End::Success);
        assert_eq!(data(&mut client), [(short, 10_000)]);
    }
    for _ in 0..2 {
        let more = client.send(kind::WINDOW_UPDATE, 0, 0, &large);
        more.expect("more");
    }
    client.server.end(3, Bytes::new(), End::Success);
    client.answers();
    assert_eq!(client.server.streams(), 1);
}
