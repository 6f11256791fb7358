//! Turns a mirror into the writes of its cache, and the cache's files back into keys. Pure.

use std::collections::BTreeSet;

use super::copy::{self, Copy};
use super::journal::{self, Batch, Change};
use crate::directory::Key;
use crate::follow::Position;
use crate::mirror::{Lacks, Mirror, Saved, SavedKey};

/// The file is rewritten when the journal exceeds both its size and this.
const JOURNAL_BYTES_MIN: usize = 256 << 10;
/// Larger changes rewrite the file, so that they are not encoded twice.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// Decides between appending to the journal and replacing both files.
pub(crate) struct Recorder {
    user: String,
    /// Bytes that may still be appended. `None`: the next write replaces both files.
    journal_room: Option<usize>,
    /// Consecutive writes of the whole file.
    pub rewrites: u64,
}

/// The keys of one write. They are encoded later, on a thread that serves no lookups.
pub(crate) enum Job {
    Append { batch: String, room: usize },
    Replace { copy: Copy, batch: Batch },
}

/// The text of one write.
pub(crate) struct Texts {
    /// With it both files are replaced. Otherwise `journal` is appended.
    pub copy: Option<String>,
    pub journal: String,
    /// For [`Recorder::succeeded`].
    pub room: usize,
}

impl Recorder {
    pub(crate) fn new(user: String) -> Recorder {
        Recorder {
            user,
            journal_room: None,
            rewrites: 0,
        }
    }

    /// Takes the keys as they are at `position` and at `now_ms`, which the system's clock calls
    /// `unix_ms`. `None`: they are not known.
    pub(crate) fn prepare(
        &mut self,
        mirror: &mut Mirror,
        position: Option<Position>,
        now_ms: u64,
        unix_ms: u64,
    ) -> Option<Job> {
        mirror.known()?;
        let changed = mirror.take_changes();
        let directory = mirror.directory();
        // Only a load finds out whether an evicted service fits into the next process.
        let position = position.filter(|it| it.is_whole() && directory.evicted().next().is_none());
        // Other prefixes may have the same spans, and find instances in keys that these ignore.
        let position = position.filter(|_| !directory.prefixes().are_nested());
        // The system's clock may have been set since the start.
        let to_unix = |ms: u64| (unix_ms + ms).saturating_sub(now_ms);
        let batch_of = |keys: BTreeSet<Key>| {
            let change_of = |key| {
                let change = match (directory.get(&key), directory.why_ignored(&key)) {
                    (Some((value, lifetime)), _) => Change::Put(SavedKey {
                        value: value.clone(),
                        lifetime,
                        grace_end_ms: mirror.saved_grace_end_ms(&key).map(to_unix),
                    }),
                    (None, Some(why)) => Change::Ignored(why.to_owned()),
                    (None, None) => Change::Deleted,
                };
                (key, change)
            };
            Batch {
                changes: keys.into_iter().map(change_of).collect(),
                position: position.clone(),
                revision: mirror.revision(),
                confirmed_unix_ms: unix_ms.saturating_sub(mirror.age_ms(now_ms)),
            }
        };

        let is_small = |keys: &BTreeSet<Key>| {
            let value_size = |key| directory.get(key).map_or(0, |(value, _)| value.len());
            let sizes = keys.iter().map(|key| key.bytes.len() + value_size(key));
            sizes.sum::<usize>() <= BATCH_BYTES_MAX
        };
        // Until this write has succeeded, the end of the journal is in doubt.
        if let Some((room, keys)) = self.journal_room.take().zip(changed.filter(is_small)) {
            let batch = journal::encode(&batch_of(keys));
            if let Some(room) = room.checked_sub(batch.len()) {
                self.rewrites = 0;
                return Some(Job::Append { batch, room });
            }
        }

        self.rewrites += 1;
        let ignored = directory.left_out().map(|(key, _)| key);
        Some(Job::Replace {
            copy: Copy {
                user: self.user.clone(),
                revision: mirror.revision(),
                keys: directory.stored().collect(),
                lacks: Some(Lacks {
                    gaps: directory.gaps().to_vec(),
                    evicted: directory.evicted().map(str::to_owned).collect(),
                }),
            },
            // Only the journal has grace periods and invalid keys.
            batch: batch_of(directory.unconfirmed().chain(ignored).cloned().collect()),
        })
    }

    /// Notes that the last job is on the disk.
    pub(crate) fn succeeded(&mut self, room: usize) {
        self.journal_room = Some(room);
    }
}

impl Job {
    pub(crate) fn encode(self) -> Texts {
        match self {
            Job::Append { batch, room } => Texts {
                copy: None,
                journal: batch,
                room,
            },
            Job::Replace { copy, batch } => {
                let text = copy::encode(&copy);
                Texts {
                    journal: journal::header(copy::sum_of(text.as_bytes()))
                        + &journal::encode(&batch),
                    room: text.len().max(JOURNAL_BYTES_MIN),
                    copy: Some(text),
                }
            }
        }
    }
}

/// The keys in the files of a cache, and their position. `modified_ms` is the Unix time at which `copy` was written.
///
/// # Errors
/// The reason why `user` must not serve them.
pub(crate) fn read(
    copy: &[u8],
    journal: &[u8],
    user: &str,
    modified_ms: u64,
) -> Result<(Saved, Option<Position>), String> {
    let whole = copy::decode(copy)?;
    if whole.user != user {
        return Err("it belongs to another user".to_owned());
    }

    // The journal is missing after a crash between the two writes, and in a cache of 0.4.0.
    let later = journal::decode(journal, copy::sum_of(copy)).unwrap_or_else(|| Batch {
        revision: whole.revision,
        confirmed_unix_ms: modified_ms,
        ..Batch::default()
    });
    let mut keys = Vec::with_capacity(whole.keys.len());
    for (key, value, lifetime) in whole.keys {
        if !later.changes.contains_key(&key) {
            keys.push((key, SavedKey::confirmed(value, lifetime)));
        }
    }
    let mut ignored = Vec::new();
    for (key, change) in later.changes {
        match change {
            Change::Put(saved) => keys.push((key, saved)),
            Change::Ignored(why) => ignored.push((key, why)),
            Change::Deleted => {}
        }
    }
    let saved = Saved {
        keys,
        ignored,
        lacks: whole.lacks,
        revision: later.revision,
        confirmed_ms: later.confirmed_unix_ms,
    };
    Ok((saved, later.position))
}
