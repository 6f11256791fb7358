//! Events, errors and counters as JSON, byte for byte as Go's encoder writes them.

use std::io::Write as _;

use go::json::Encoder;
use go::rfc3339;

use super::{Counters, Error, Event, Node};

/// Writes an event as the body of a response, without the final newline.
///
/// `prefix` is removed from all keys: `/1` for clients' keys. `now_ns` is the current time, for
/// TTLs of events without a time. `with_nodes` is false for `noValueOnSuccess`.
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

/// Writes a string as the releases of etcd with a v2 API do.
pub fn write_string(out: &mut Vec<u8>, text: &[u8]) {
    Encoder::Legacy.write_string(out, text);
}

/// Writes a time as Go does: RFC 3339 in UTC, without trailing zeros of the fraction.
pub fn write_time(out: &mut Vec<u8>, unix_ns: i64) {
    put(out, format_args!("{}", rfc3339::nanos(unix_ns)));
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
    pub(crate) fn add(
        &mut self,
        out: &mut Vec<u8>,
        (depth, node): (u32, &Node),
        prefix: &[u8],
        now_ns: i64,
    ) {
        let depth = depth as usize;
        let open_count = self.0.len();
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

    pub(crate) fn close_all(&mut self, out: &mut Vec<u8>) {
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

/// Writes a number several times as fast as [`put`]. That matters, because each node has two.
fn put_number(out: &mut Vec<u8>, number: u64) {
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

fn put(out: &mut Vec<u8>, text: std::fmt::Arguments<'_>) {
    out.write_fmt(text).expect("writing to memory cannot fail");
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
