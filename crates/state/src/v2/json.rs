//! Events, errors and counters as JSON, byte for byte as Go's encoder writes them.

use std::io::Write as _;

use super::{Counters, Error, Event, Node};

/// Writes an event as the body of a response, without the final newline.
///
/// `prefix` is removed from all keys: `/1` for clients' keys. `now_ns` is the present, for TTLs of
/// events without a time. `with_nodes` is false for `noValueOnSuccess`.
pub fn write_event(out: &mut Vec<u8>, event: &Event, prefix: &[u8], now_ns: i64, with_nodes: bool) {
    let now_ns = event.time_ns.unwrap_or(now_ns);
    write_action(out, event);
    if with_nodes {
        out.extend(b",\"node\":");
        write_tree(out, event, prefix, now_ns);
        if let Some(node) = &event.prev_node {
            out.extend(b",\"prevNode\":");
            open(out, node, prefix, now_ns);
            close(out, indexes(node));
        }
    }
    out.push(b'}');
}

/// Begins the object of an event.
pub(super) fn write_action(out: &mut Vec<u8>, event: &Event) {
    for part in ["{\"action\":\"", event.action.name(), "\""] {
        out.extend_from_slice(part.as_bytes());
    }
}

/// Writes an error as the body of a response, without the final newline. `prefix` is removed from
/// the cause.
pub fn write_error(out: &mut Vec<u8>, error: &Error, prefix: &[u8]) {
    put(
        out,
        format_args!(
            "{{\"errorCode\":{},\"message\":\"{}\"",
            error.code.number, error.code.message
        ),
    );
    let cause = error.cause.strip_prefix(prefix).unwrap_or(&error.cause);
    if !cause.is_empty() {
        out.extend(b",\"cause\":");
        write_string(out, cause);
    }
    put(out, format_args!(",\"index\":{}}}", error.index));
}

/// Writes the body of `/v2/stats/store`. `watchers` is the number of watchers on this member.
pub fn write_counters(out: &mut Vec<u8>, counters: &Counters, watchers: u64) {
    for (at, (name, value)) in counters.named().into_iter().enumerate() {
        let before = if at == 0 { '{' } else { ',' };
        put(out, format_args!("{before}\"{name}\":{value}"));
    }
    put(out, format_args!(",\"watchers\":{watchers}}}"));
}

/// Writes a string. As in Go, `<`, `>` and `&` are escaped, and each byte that is not UTF-8 becomes
/// `\ufffd`.
pub fn write_string(out: &mut Vec<u8>, mut text: &[u8]) {
    out.push(b'"');
    loop {
        let (plain, rest) = text.split_at(count_plain(text));
        out.extend_from_slice(plain);
        let Some(first) = rest.first() else { break };
        if first.is_ascii() {
            write_escaped(out, *first);
            text = &rest[1..];
        } else {
            let end = rest.iter().position(u8::is_ascii).unwrap_or(rest.len());
            write_non_ascii(out, &rest[..end]);
            text = &rest[end..];
        }
    }
    out.push(b'"');
}

/// Number of bytes before the first that may have to be escaped.
fn count_plain(text: &[u8]) -> usize {
    // Numbers instead of truths, and no branch within a block: so the compiler compares many bytes
    // at once.
    let special = |byte: u8| {
        [b'"', b'\\', b'<', b'>', b'&']
            .iter()
            .fold(u8::from(!(b' '..=b'~').contains(&byte)), |any, other| {
                any | u8::from(byte == *other)
            })
    };
    let (blocks, _) = text.as_chunks::<32>();
    let is_plain = |block: &&[u8; 32]| block.iter().fold(0, |any, b| any | special(*b)) == 0;
    let start = blocks.iter().take_while(is_plain).count() * 32;
    let rest = text[start..].iter();
    start + rest.take_while(|byte| special(**byte) == 0).count()
}

fn write_escaped(out: &mut Vec<u8>, byte: u8) {
    match byte {
        b'"' => out.extend(b"\\\""),
        b'\\' => out.extend(b"\\\\"),
        b'\n' => out.extend(b"\\n"),
        b'\r' => out.extend(b"\\r"),
        b'\t' => out.extend(b"\\t"),
        b'<' | b'>' | b'&' | ..b' ' => put(out, format_args!("\\u{byte:04x}")),
        _ => out.push(byte),
    }
}

fn write_non_ascii(out: &mut Vec<u8>, text: &[u8]) {
    for chunk in text.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\u{2028}' | '\u{2029}' => put(out, format_args!("\\u{:04x}", u32::from(c))),
                _ => out.extend(c.encode_utf8(&mut [0; 4]).as_bytes()),
            }
        }
        for _ in chunk.invalid() {
            out.extend(b"\\ufffd");
        }
    }
}

/// Writes a time as Go does: RFC 3339 in UTC, without trailing zeros of the fraction.
pub fn write_time(out: &mut Vec<u8>, unix_ns: i64) {
    const DAY_S: i64 = 86_400;
    let (seconds, ns) = (
        unix_ns.div_euclid(1_000_000_000),
        unix_ns.rem_euclid(1_000_000_000),
    );
    let (year, month, day) = date(seconds.div_euclid(DAY_S));
    let second = seconds.rem_euclid(DAY_S);
    let (hour, minute, second) = (second / 3600, second / 60 % 60, second % 60);
    put(
        out,
        format_args!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}"),
    );
    if ns != 0 {
        let fraction = format!("{ns:09}");
        put(out, format_args!(".{}", fraction.trim_end_matches('0')));
    }
    out.push(b'Z');
}

/// The node of an event with everything below it.
fn write_tree(out: &mut Vec<u8>, event: &Event, prefix: &[u8], now_ns: i64) {
    if event.below.is_empty() {
        open(out, &event.node, prefix, now_ns);
        return close(out, indexes(&event.node));
    }
    let mut nodes = OpenNodes::default();
    nodes.add(out, (0, &event.node), prefix, now_ns);
    for (depth, node) in &event.below {
        nodes.add(out, (*depth, node), prefix, now_ns);
    }
    nodes.close_all(out);
}

/// The [`indexes`] of the nodes whose objects are not closed yet, from the top.
#[derive(Default)]
pub(super) struct OpenNodes(Vec<[u64; 2]>);

impl OpenNodes {
    /// Begins the next node of a tree, at its depth.
    pub fn add(
        &mut self,
        out: &mut Vec<u8>,
        (depth, node): (u32, &Node),
        prefix: &[u8],
        now_ns: i64,
    ) {
        let (depth, open_count) = (depth as usize, self.0.len());
        assert!(
            depth <= open_count && (depth == 0) == (open_count == 0),
            "a node at depth {depth} follows {open_count} open ones"
        );
        if depth < open_count {
            self.close_to(out, depth);
            out.push(b',');
        } else if depth > 0 {
            out.extend(b",\"nodes\":[");
        }
        open(out, node, prefix, now_ns);
        self.0.push(indexes(node));
    }

    pub fn close_all(&mut self, out: &mut Vec<u8>) {
        self.close_to(out, 0);
    }

    fn close_to(&mut self, out: &mut Vec<u8>, depth: usize) {
        for (above, indexes) in self.0.drain(depth..).enumerate().rev() {
            close(out, indexes);
            if above > 0 {
                out.push(b']');
            }
        }
    }
}

fn indexes(node: &Node) -> [u64; 2] {
    [node.modified, node.created]
}

/// Writes a node up to the place of its children.
fn open(out: &mut Vec<u8>, node: &Node, prefix: &[u8], now_ns: i64) {
    let start = out.len() + 1;
    out.push(b'{');
    let field = |out: &mut Vec<u8>, name: &str| {
        let before = if out.len() > start { ",\"" } else { "\"" };
        for part in [before, name, "\":"] {
            out.extend_from_slice(part.as_bytes());
        }
    };
    let key = node.key.strip_prefix(prefix).unwrap_or(&node.key);
    if !key.is_empty() {
        field(out, "key");
        write_string(out, key);
    }
    if let Some(value) = &node.value {
        field(out, "value");
        write_string(out, value);
    }
    if node.is_dir {
        field(out, "dir");
        out.extend(b"true");
    }
    if let Some(expiration) = node.expiration_ns {
        field(out, "expiration");
        out.push(b'"');
        write_time(out, expiration);
        out.push(b'"');
    }
    let ttl = node.ttl_s(now_ns);
    if ttl != 0 {
        field(out, "ttl");
        put(out, format_args!("{ttl}"));
    }
}

/// Writes the rest of a node. `open` has written at least one field: every node has a value, is a
/// directory, or has a key.
fn close(out: &mut Vec<u8>, [modified, created]: [u64; 2]) {
    if modified != 0 {
        out.extend_from_slice(b",\"modifiedIndex\":");
        put_number(out, modified);
    }
    if created != 0 {
        out.extend_from_slice(b",\"createdIndex\":");
        put_number(out, created);
    }
    out.push(b'}');
}

/// Each node has two numbers. This is several times as fast as [`put`].
fn put_number(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

fn put(out: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing to memory cannot fail");
}

/// Year, month and day of a day since 1970-01-01, by the Gregorian calendar.
fn date(day: i64) -> (i64, i64, i64) {
    // Count from 0000-03-01, so that a leap day ends its year. 400 years have 146,097 days.
    let day = day + 719_468;
    let (era, day) = (day.div_euclid(146_097), day.rem_euclid(146_097));
    let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
    let day = day - (365 * year + year / 4 - year / 100);
    let month = (5 * day + 2) / 153;
    let day = day - (153 * month + 2) / 5 + 1;
    let (year, month) = if month < 10 {
        (year, month + 3)
    } else {
        (year + 1, month - 9)
    };
    (year + era * 400, month, day)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v2::Action;

    fn text(write: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        write(&mut out);
        String::from_utf8(out).expect("JSON is UTF-8")
    }

    #[test]
    fn strings_are_escaped_as_in_go() {
        let written =
            text(|out| write_string(out, b"a\"\\\n\x01<\xe2\x80\xa8\xff\xe4\xb8\xc3\xa4"));
        assert_eq!(written, r#""a\"\\\n\u0001\u003c\u2028\ufffd\ufffd\ufffdä""#);
    }

    /// Snapshots and backups have these bytes.
    #[test]
    fn every_ascii_character_keeps_its_stored_form() {
        let all: Vec<u8> = (0..0x80).chain("\u{80}\u{2029}\u{fffd}".bytes()).collect();
        let expected = concat!(
            r#""\u0000\u0001\u0002\u0003\u0004\u0005\u0006\u0007\u0008\t\n\u000b\u000c\r\u000e\u000f"#,
            r"\u0010\u0011\u0012\u0013\u0014\u0015\u0016\u0017\u0018\u0019\u001a\u001b\u001c\u001d",
            r##"\u001e\u001f !\"#$%\u0026'()*+,-./0123456789:;\u003c=\u003e?@"##,
            r"ABCDEFGHIJKLMNOPQRSTUVWXYZ[\\]^_`abcdefghijklmnopqrstuvwxyz{|}~",
            "\u{7f}\u{80}\\u2029\u{fffd}\""
        );
        assert_eq!(text(|out| write_string(out, &all)), expected);
    }

    /// Blocks without special bytes are copied at once.
    #[test]
    fn a_special_byte_is_escaped_wherever_it_stands() {
        for at in 0..100 {
            let mut value = vec![b'~'; 100];
            value[at] = b'<';
            let written = text(|out| write_string(out, &value));
            let (before, after) = ("~".repeat(at), "~".repeat(99 - at));
            assert_eq!(written, format!("\"{before}\\u003c{after}\""));
        }
    }

    #[test]
    fn numbers_have_all_their_digits() {
        for number in [0, 7, 10, 1_234_567_890, u64::MAX] {
            assert_eq!(text(|out| put_number(out, number)), number.to_string());
        }
    }

    #[test]
    fn times_are_written_as_in_go() {
        for (ns, expected) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400_500_000_000, "2000-02-29T00:00:00.5Z"),
            (1_735_689_599_000_000_001, "2024-12-31T23:59:59.000000001Z"),
            (-1, "1969-12-31T23:59:59.999999999Z"),
            (i64::MAX, "2262-04-11T23:47:16.854775807Z"),
            (i64::MIN, "1677-09-21T00:12:43.145224192Z"),
        ] {
            assert_eq!(text(|out| write_time(out, ns)), expected);
        }
    }

    #[test]
    fn a_tree_is_nested_and_its_indexes_follow_the_children() {
        let node = |key: &str, value: Option<&str>, index| Node {
            key: key.into(),
            value: value.map(|value| value.as_bytes().into()),
            is_dir: value.is_none(),
            modified: index,
            created: index,
            ..Node::default()
        };
        let event = Event {
            action: Action::Get,
            node: node("/1", None, 0),
            below: vec![
                (1, node("/1/a", None, 4)),
                (2, node("/1/a/b", None, 4)),
                (3, node("/1/a/b/c", Some(""), 4)),
                (1, node("/1/d", Some("x"), 5)),
            ],
            prev_node: None,
            index: 5,
            time_ns: None,
            is_refresh: false,
        };
        assert_eq!(
            text(|out| write_event(out, &event, b"/1", 0, true)),
            concat!(
                r#"{"action":"get","node":{"dir":true,"nodes":["#,
                r#"{"key":"/a","dir":true,"nodes":[{"key":"/a/b","dir":true,"nodes":["#,
                r#"{"key":"/a/b/c","value":"","modifiedIndex":4,"createdIndex":4}],"#,
                r#""modifiedIndex":4,"createdIndex":4}],"modifiedIndex":4,"createdIndex":4},"#,
                r#"{"key":"/d","value":"x","modifiedIndex":5,"createdIndex":5}]}}"#
            )
        );
    }
}
