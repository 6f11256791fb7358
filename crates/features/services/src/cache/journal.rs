//! The changes since the agent's cache file was written. Pure. `docs/internals/formats/agent.md` describes the format.

use std::collections::BTreeMap;

use go::{quote, unquote};

use super::copy::{api_name, api_named, decode_key, encode_key};
use crate::directory::Key;
use crate::mirror::SavedKey;

const HEADER: &str = "quorate-services-journal 1";

/// A key's new value, or its removal.
pub(crate) type Change = Option<SavedKey>;

/// Changes that apply together.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Batch {
    pub changes: BTreeMap<Key, Change>,
    pub revision: i64,
    /// The time at which a member with a quorum last confirmed the keys.
    pub confirmed_unix_ms: u64,
}

/// The first line of a journal, which ties it to one cache file.
pub(super) fn header(cache_sum: u32) -> String {
    format!("{HEADER} {cache_sum:08x}\n")
}

pub(super) fn encode(batch: &Batch) -> String {
    let mut text = String::new();
    for (key, change) in &batch.changes {
        text += &match change {
            Some(saved) => {
                let line = encode_key(key, &saved.value, saved.lifetime);
                match saved.grace_end_ms {
                    None => format!("put {line}\n"),
                    Some(end_ms) => format!("put {line} {end_ms}\n"),
                }
            }
            None => format!("del {} {}\n", api_name(key.api), quote(&key.bytes)),
        };
    }
    text += &format!("end {} {} ", batch.revision, batch.confirmed_unix_ms);
    let sum = crc32c::crc32c(text.as_bytes());
    text + &format!("{sum:08x}\n")
}

/// All batches before the first incomplete or corrupt one, merged. `None`: there is none, or the
/// journal belongs to another cache file.
pub(super) fn decode(bytes: &[u8], cache_sum: u32) -> Option<Batch> {
    let mut rest = bytes.strip_prefix(header(cache_sum).as_bytes())?;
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
                batch.changes.insert(key, Some(saved));
            }
            ("del", rest) => {
                let (name, key) = rest.split_once(' ')?;
                let api = api_named(name)?;
                let bytes = unquote(key)?.0.into();
                batch.changes.insert(Key { api, bytes }, None);
            }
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

    /// Both belong to `version-1.copy`.
    pub(in crate::cache) const FIXTURE: &[u8] = include_bytes!("../../fixtures/version-1.journal");
    const WITH_GRACE: &[u8] = include_bytes!("../../fixtures/version-1-grace.journal");
    const CACHE_SUM: u32 = 0xecd1_371c;

    fn batches() -> [Batch; 2] {
        let removed = Key {
            api: Api::V2,
            bytes: "/services/web/2".into(),
        };
        let added = Some(SavedKey::confirmed(
            "10.0.0.3:80".into(),
            Lifetime::Lease(9),
        ));
        [
            Batch {
                changes: BTreeMap::new(),
                revision: 42,
                confirmed_unix_ms: 1_000,
            },
            Batch {
                changes: [(Key::v3("services/web/3".into()), added), (removed, None)].into(),
                revision: 43,
                confirmed_unix_ms: 2_000,
            },
        ]
    }

    #[test]
    fn a_journal_of_version_1_is_read_and_written_as_ever() {
        let text = header(CACHE_SUM) + &batches().map(|batch| encode(&batch)).concat();
        assert_eq!(text, String::from_utf8_lossy(FIXTURE));
        assert_eq!(decode(FIXTURE, CACHE_SUM).as_ref(), batches().last());
        assert_eq!(decode(FIXTURE, CACHE_SUM + 1), None);
    }

    fn in_grace() -> Batch {
        let [_, mut batch] = batches();
        for saved in batch.changes.values_mut().flatten() {
            saved.grace_end_ms = Some(17_000);
        }
        batch
    }

    #[test]
    fn a_journal_with_a_grace_period_is_read_and_written_as_ever() {
        let text = header(CACHE_SUM) + &encode(&batches()[1]) + &encode(&in_grace());
        assert_eq!(text, String::from_utf8_lossy(WITH_GRACE));
        assert_eq!(decode(WITH_GRACE, CACHE_SUM), Some(in_grace()));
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
        let samples = [encode(&batches()[1]), encode(&in_grace())];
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
