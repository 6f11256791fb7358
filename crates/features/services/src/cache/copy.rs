//! The cache file with all keys. Pure. `docs/internals/formats/agent.md` describes the format.

use bytes::Bytes;
use go::{quote, unquote};

use crate::directory::{Api, Gap, Key, Lifetime, Unknown};
use crate::layout::Span;
use crate::mirror::Lacks;

const MAGIC: &str = "quorate-services";
const VERSION: &str = "2";
/// It does not say which keys it lacks.
const VERSION_1: &str = "1";

const REASONS: [(Unknown, &str); 3] = [
    (Unknown::Full, "full"),
    (Unknown::Unread, "unread"),
    (Unknown::Denied, "denied"),
];

/// The content of the file.
#[derive(Debug, PartialEq)]
pub(crate) struct Copy {
    /// The user who has read the keys. Another user must not serve them.
    pub user: String,
    pub revision: i64,
    pub keys: Vec<(Key, Bytes, Lifetime)>,
    /// `None` in version 1.
    pub lacks: Option<Lacks>,
}

/// The checksum in the last line of a valid file.
pub(super) fn sum_of(file: &[u8]) -> u32 {
    crc32c::crc32c(&file[..file.len() - 9])
}

pub(super) fn encode(copy: &Copy) -> String {
    let version = copy.lacks.as_ref().map_or(VERSION_1, |_| VERSION);
    let mut text = format!(
        "{MAGIC} {version}\n{} {}\n",
        copy.revision,
        quote(&copy.user)
    );
    if let Some(Lacks { gaps, evicted }) = &copy.lacks {
        for Gap { why, api, span } in gaps {
            let (_, why) = REASONS
                .iter()
                .find(|(one, _)| one == why)
                .expect("all are named");
            let (api, start, end) = (api_name(*api), quote(&span.start), quote(&span.end));
            text += &format!("gap {api} {why} {start} {end}\n");
        }
        for name in evicted {
            text += &format!("evicted {}\n", quote(name));
        }
    }
    for (key, value, lifetime) in &copy.keys {
        text += &encode_key(key, value, *lifetime);
        text.push('\n');
    }
    let sum = crc32c::crc32c(text.as_bytes());
    text + &format!("{sum:08x}\n")
}

pub(super) fn api_name(api: Api) -> &'static str {
    match api {
        Api::V3 => "v3",
        Api::V2 => "v2",
    }
}

pub(super) fn api_named(name: &str) -> Option<Api> {
    [Api::V3, Api::V2]
        .into_iter()
        .find(|api| api_name(*api) == name)
}

pub(super) fn encode_key(key: &Key, value: &[u8], lifetime: Lifetime) -> String {
    let lease = match (key.api, lifetime) {
        (Api::V3, Lifetime::Lease(id)) => id,
        (Api::V3, _) => 0,
        (Api::V2, lifetime) => i64::from(lifetime != Lifetime::Lasting),
    };
    let api = api_name(key.api);
    format!("{api} {lease} {} {}", quote(&key.bytes), quote(value))
}

/// Also returns the rest of the line.
pub(super) fn decode_key(line: &str) -> Option<((Key, Bytes, Lifetime), &str)> {
    let (api, rest) = line.split_once(' ')?;
    let (lease, rest) = rest.split_once(' ')?;
    let (key, rest) = unquote(rest)?;
    let (value, rest) = unquote(rest.strip_prefix(' ')?)?;
    let (api, lifetime) = match (api, lease.parse().ok()?) {
        ("v3", id) => (Api::V3, Lifetime::of_lease(id)),
        ("v2", 0) => (Api::V2, Lifetime::Lasting),
        ("v2", _) => (Api::V2, Lifetime::Until { ms: 0 }),
        _ => return None,
    };
    let bytes = key.into();
    Some(((Key { api, bytes }, value.into(), lifetime), rest))
}

pub(super) fn decode(bytes: &[u8]) -> Result<Copy, String> {
    let first = bytes
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    match str::from_utf8(first)
        .ok()
        .and_then(|line| line.split_once(' '))
    {
        Some((MAGIC, version @ (VERSION | VERSION_1))) => {
            let lacks = (version == VERSION).then(Lacks::default);
            decode_lines(bytes, lacks).ok_or_else(|| "it is corrupt".to_owned())
        }
        Some((MAGIC, _)) => Err("it was written by another Quorate version".to_owned()),
        _ => Err("it is not a service cache".to_owned()),
    }
}

fn decode_gap(line: &str) -> Option<Gap> {
    let (api, rest) = line.split_once(' ')?;
    let (why, rest) = rest.split_once(' ')?;
    let (start, rest) = unquote(rest)?;
    let (end, _) = unquote(rest.strip_prefix(' ')?)?;
    Some(Gap {
        why: REASONS.iter().find(|(_, name)| *name == why)?.0,
        api: api_named(api)?,
        span: Span {
            start: start.into(),
            end: end.into(),
        },
    })
}

fn decode_lines(bytes: &[u8], mut lacks: Option<Lacks>) -> Option<Copy> {
    let text = str::from_utf8(bytes).ok()?;
    let (text, sum) = text.split_at_checked(text.len().checked_sub(9)?)?;
    if sum != format!("{:08x}\n", crc32c::crc32c(text.as_bytes())) {
        return None;
    }
    let mut lines = text.lines().skip(1);
    let (revision, user) = lines.next()?.split_once(' ')?;
    let mut keys = Vec::new();
    for line in lines {
        match line.split_once(' ')? {
            ("gap", rest) => lacks.as_mut()?.gaps.push(decode_gap(rest)?),
            ("evicted", name) => {
                let name = String::from_utf8(unquote(name)?.0).ok()?;
                lacks.as_mut()?.evicted.push(name);
            }
            _ => keys.push(decode_key(line)?.0),
        }
    }
    Some(Copy {
        keys,
        lacks,
        user: String::from_utf8(unquote(user)?.0).ok()?,
        revision: revision.parse().ok()?,
    })
}
