//! The changes since the agent's cache file was written. Pure. `docs/internals/formats/agent.md` describes the format.

use std::collections::BTreeMap;

use go::{quote, unquote};

use super::copy::{api_name, api_named, decode_key, encode_key};
use crate::directory::Key;
use crate::follow::Position;
use crate::mirror::SavedKey;

const MAGIC: &str = "quorate-services-journal";
const VERSION: u32 = 2;
/// It has no positions and no invalid keys.
const VERSION_1: u32 = 1;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Change {
    Put(SavedKey),
    /// The key is invalid, for this reason.
    Ignored(String),
    Deleted,
}

/// Changes that apply together.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Batch {
    pub changes: BTreeMap<Key, Change>,
    /// The point at which the cluster had these keys, if a watch can resume there.
    pub position: Option<Position>,
    pub revision: i64,
    /// The time at which a member with a quorum last confirmed the keys.
    pub confirmed_unix_ms: u64,
}

/// The first line of a journal, which ties it to one cache file.
pub(super) fn header(cache_sum: u32) -> String {
    header_of(VERSION, cache_sum)
}

fn header_of(version: u32, cache_sum: u32) -> String {
    format!("{MAGIC} {version} {cache_sum:08x}\n")
}

pub(super) fn encode(batch: &Batch) -> String {
    let mut text = String::new();
    for (key, change) in &batch.changes {
        text += &match change {
            Change::Put(saved) => {
                let line = encode_key(key, &saved.value, saved.lifetime);
                match saved.grace_end_ms {
                    None => format!("put {line}\n"),
                    Some(end_ms) => format!("put {line} {end_ms}\n"),
                }
            }
            Change::Ignored(why) => format!("ignored {} {}\n", encode_name(key), quote(why)),
            Change::Deleted => format!("del {}\n", encode_name(key)),
        };
    }
    if let Some(position) = &batch.position {
        let json = serde_json::to_string(position).expect("it has no maps");
        text += &format!("position {json}\n");
    }
    text += &format!("end {} {} ", batch.revision, batch.confirmed_unix_ms);
    let sum = crc32c::crc32c(text.as_bytes());
    text + &format!("{sum:08x}\n")
}

fn encode_name(key: &Key) -> String {
    format!("{} {}", api_name(key.api), quote(&key.bytes))
}

/// Also returns the rest of the line.
fn decode_name(line: &str) -> Option<(Key, &str)> {
    let (name, rest) = line.split_once(' ')?;
    let (api, (bytes, rest)) = (api_named(name)?, unquote(rest)?);
    let bytes = bytes.into();
    Some((Key { api, bytes }, rest))
}

/// All batches before the first incomplete or corrupt one, merged. `None`: there is none, or the
/// journal belongs to another cache file.
pub(super) fn decode(bytes: &[u8], cache_sum: u32) -> Option<Batch> {
    let after_header = |version| bytes.strip_prefix(header_of(version, cache_sum).as_bytes());
    let mut rest = after_header(VERSION).or_else(|| after_header(VERSION_1))?;
    let mut merged: Option<Batch> = None;
    while let Some((mut batch, after)) = decode_batch(rest) {
        let mut changes = merged.take().unwrap_or_default().changes;
        changes.extend(std::mem::take(&mut batch.changes));
        merged = Some(Batch { changes, ..batch });
        rest = after;
    }
    merged
}

/// The first batch, and the bytes after it.
fn decode_batch(bytes: &[u8]) -> Option<(Batch, &[u8])> {
    let mut batch = Batch::default();
    let mut length = 0;
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        length += line.len();
        let line = str::from_utf8(line).ok()?.strip_suffix('\n')?;
        match line.split_once(' ')? {
            ("put", rest) => {
                let ((key, value, lifetime), rest) = decode_key(rest)?;
                let saved = SavedKey {
                    value,
                    lifetime,
                    grace_end_ms: rest.split(' ').nth(1).map(str::parse).transpose().ok()?,
                };
                batch.changes.insert(key, Change::Put(saved));
            }
            ("ignored", rest) => {
                let (key, rest) = decode_name(rest)?;
                let why = String::from_utf8(unquote(rest.strip_prefix(' ')?)?.0).ok()?;
                batch.changes.insert(key, Change::Ignored(why));
            }
            ("del", rest) => _ = batch.changes.insert(decode_name(rest)?.0, Change::Deleted),
            ("position", json) => batch.position = Some(serde_json::from_str(json).ok()?),
            ("end", rest) => {
                let (numbers, sum) = rest.rsplit_once(' ')?;
                let (revision, time) = numbers.split_once(' ')?;
                batch.revision = revision.parse().ok()?;
                batch.confirmed_unix_ms = time.parse().ok()?;
                let expected = crc32c::crc32c(&bytes[..length - sum.len() - 1]);
                return (sum == format!("{expected:08x}")).then_some((batch, &bytes[length..]));
            }
            _ => return None,
        }
    }
    None
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::directory::{Api, Lifetime};

    /// All belong to `version-1.copy`.
    pub(in crate::cache) const FIXTURE: &[u8] = include_bytes!("../../fixtures/version-1.journal");
    const WITH_GRACE: &[u8] = include_bytes!("../../fixtures/version-1-grace.journal");
    const CURRENT: &[u8] = include_bytes!("../../fixtures/version-2.journal");
    const CACHE_SUM: u32 = 0xecd1_371c;

    fn batches() -> [Batch; 2] {
        let removed = Key {
            api: Api::V2,
            bytes: "/services/web/2".into(),
        };
        let added = Change::Put(SavedKey::confirmed(
            "10.0.0.3:80".into(),
            Lifetime::Lease(9),
        ));
        [
            Batch {
                changes: BTreeMap::new(),
                position: None,
                revision: 42,
                confirmed_unix_ms: 1_000,
            },
            Batch {
                changes: [
                    (Key::v3("services/web/3".into()), added),
                    (removed, Change::Deleted),
                ]
                .into(),
                position: None,
                revision: 43,
                confirmed_unix_ms: 2_000,
            },
        ]
    }

    #[test]
    fn a_journal_of_version_1_is_read_and_written_as_ever() {
        let text = header_of(1, CACHE_SUM) + &batches().map(|batch| encode(&batch)).concat();
        assert_eq!(text, String::from_utf8_lossy(FIXTURE));
        assert_eq!(decode(FIXTURE, CACHE_SUM).as_ref(), batches().last());
        assert_eq!(decode(FIXTURE, CACHE_SUM + 1), None);
    }

    fn in_grace() -> Batch {
        let [_, mut batch] = batches();
        for change in batch.changes.values_mut() {
            if let Change::Put(saved) = change {
                saved.grace_end_ms = Some(17_000);
            }
        }
        batch
    }

    #[test]
    fn a_journal_with_a_grace_period_is_read_and_written_as_ever() {
        let text = header_of(1, CACHE_SUM) + &encode(&batches()[1]) + &encode(&in_grace());
        assert_eq!(text, String::from_utf8_lossy(WITH_GRACE));
        assert_eq!(decode(WITH_GRACE, CACHE_SUM), Some(in_grace()));
    }

    #[test]
    fn a_journal_of_version_2_is_read_and_written_as_ever() {
        let batch = decode(CURRENT, CACHE_SUM).expect("a valid journal");
        let invalid = &batch.changes[&Key::v3("services/web/4".into())];
        assert_eq!(
            *invalid,
            Change::Ignored("the value is not UTF-8".to_owned())
        );
        assert!(batch.position.is_some());
        let text = header(CACHE_SUM) + &encode(&batch);
        assert_eq!(text, String::from_utf8_lossy(CURRENT));

        // A position describes only the keys of its own batch.
        let later = text + &encode(&batches()[1]);
        assert_eq!(
            decode(later.as_bytes(), CACHE_SUM).expect("valid").position,
            None
        );
    }

    #[test]
    fn a_torn_or_corrupt_batch_is_dropped_whole() {
        let [first, _] = batches();
        let first_end = header(CACHE_SUM).len() + encode(&first).len();
        for at in 0..FIXTURE.len() {
            let expected = (at >= first_end).then(|| first.clone());
            let mut changed = FIXTURE.to_vec();
            changed[at] ^= 1;
            assert_eq!(decode(&changed, CACHE_SUM), expected, "byte {at}");
            assert_eq!(decode(&FIXTURE[..at], CACHE_SUM), expected, "byte {at}");
        }
    }

    #[test]
    fn changed_journals_are_read_or_refused() {
        let current = decode(CURRENT, CACHE_SUM).expect("a valid journal");
        let samples = [encode(&batches()[1]), encode(&in_grace()), encode(&current)];
        fuzz::target(
            "agent-journal",
            &samples
                .each_ref()
                .map(|text| &text.as_bytes()[..text.len() - 9]),
            |lines| {
                let sum = format!("{:08x}\n", crc32c::crc32c(lines));
                if let Some((batch, _)) = decode_batch(&[lines, sum.as_bytes()].concat()) {
                    let text = encode(&batch);
                    assert_eq!(decode_batch(text.as_bytes()), Some((batch, &[][..])));
                }
            },
        );
    }
}
