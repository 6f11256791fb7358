//! Copies the intact records of a corrupt store to a new one, and says what is missing.
//!
//! A corrupt put whose key is known keeps its place and its metadata, with [`Lost::PLACEHOLDER`] as
//! its value. So no older value takes its place, and the log has the same effects on the copy as on
//! the original. The old files are only read, one at a time.

mod decompress;
mod file;

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use proto::mvccpb::KeyValue;

use super::open::id_of;
use super::{Revision, SegmentEnd, Segments, SegmentsOptions, Shared, ledger};
use crate::catalog::{Recovered, Table};
use crate::disk::Disk;
use crate::fault::Fault;
use file::{Found, Liveness, OldFile, Part, Salts};

/// Something that [`salvage`] could not copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lost {
    /// The value that this key got at this revision. The copy has [`Lost::PLACEHOLDER`] instead.
    Value { key: Bytes, revision: Revision },
    /// Records of unknown keys, between two known ones. `None`: no record is on that side.
    ///
    /// Of the copied records, only those from `before` onward are sure to have no lost successor.
    Records {
        file: PathBuf,
        /// Offsets without compression.
        bytes: Range<u64>,
        after: Option<Revision>,
        before: Option<Revision>,
    },
}

impl Lost {
    /// Stands for a lost value. The caller must remove it before a client can read the copy.
    pub const PLACEHOLDER: &'static [u8] = b"\0lost value\0\xc7\x1e\x9b\x52\xe0\x3d\xa8\x64";
}

/// Writes what is intact of the store in `from` to the empty directory `to`. Returns the ends that
/// replace those of `commit`, and the losses in revision order. `salt` is that of
/// [`SegmentsOptions`], or 0 if unknown. A file with a corrupt header is also tried with
/// `other_salts`.
///
/// # Errors
/// A file belongs to another member, has a newer format or cannot be opened, or `to` is not writable.
pub fn salvage(
    disk: &Arc<dyn Disk>,
    from: &Path,
    commit: &Recovered,
    salt: u32,
    other_salts: &[u32],
    to: &Path,
) -> Result<(Vec<SegmentEnd>, Vec<Lost>), Fault> {
    let options = SegmentsOptions {
        // The marks of dead records in `commit` must not apply to the new files.
        sequence_first: (commit.segments.last()).map_or(1, |end| end.sequence + 1),
        ..SegmentsOptions::default()
    };
    let mut copy = StoreCopy {
        segments: Segments::create(disk.clone(), to, options)?,
        lost: Vec::new(),
        last: None,
        maybe_dead: BTreeSet::new(),
    };

    let shared = Shared::new(disk.clone(), &options);
    let files = commit.segments.iter().map(|end| {
        let marks = (commit.tables).get(Table::Local, &ledger::row_key(id_of(end)));
        OldFile::new(&shared, from, *end, marks.unwrap_or_default())
    });
    let salts = Salts {
        own: salt,
        others: other_salts,
    };

    let mut ends = Vec::new();
    let mut replaced_until = None;
    for old in files {
        // A rewrite that `commit` does not know has removed the file. Its result lacks the versions
        // that died meanwhile, so the file still counts as lost, but most keys are saved.
        if let Some(replacement) = old.replacement() {
            for part in replacement.parts(salts)? {
                match part {
                    Part::Record(found, _) if copy.last < Some(found.revision) => copy.add(found),
                    _ => {}
                }
            }
            copy.skip(&old.path, 0..old.end.end);
            replaced_until = copy.last;
        } else {
            let mut parts = old.parts(salts)?;
            parts.retain(|part| match part {
                Part::Record(found, _) => replaced_until < Some(found.revision),
                Part::Unreadable(..) => true,
            });
            copy.add_file(&old.path, parts)?;
        }

        let job = copy.segments.flush();
        ends = job.ends().to_vec();
        copy.segments.flushed(job.run()?);
    }
    Ok((ends, copy.lost))
}

/// The new store, while it is written.
struct StoreCopy {
    segments: Segments,
    lost: Vec<Lost>,
    /// The newest revision of the old store so far, dead or not.
    last: Option<Revision>,
    /// Keys whose newest copied record is a put that may be dead.
    maybe_dead: BTreeSet<Bytes>,
}

impl StoreCopy {
    fn add_file(&mut self, path: &Path, parts: Vec<Part>) -> Result<(), Fault> {
        let mut may_have_revived = false;
        for part in parts {
            let (found, liveness) = match part {
                Part::Record(found, liveness) => (found, liveness),
                Part::Unreadable(bytes, liveness) => {
                    // A record of unknown liveness always has an unreadable range after it. That
                    // range is reported, because it puts the record in doubt.
                    if liveness != Liveness::Dead || may_have_revived {
                        self.skip(path, bytes);
                    }
                    continue;
                }
            };

            if self.last >= Some(found.revision) {
                let what = format_args!("revision {} is out of order", found.revision);
                return Err(Fault::corrupted(path.display(), what));
            }
            let follows_maybe_dead = self.maybe_dead.remove(&found.meta.key);
            match liveness {
                Liveness::Live => self.add(found),
                Liveness::Unknown => {
                    may_have_revived = true;
                    if !found.tombstone {
                        // A slice would keep the whole file in memory.
                        let key = Bytes::copy_from_slice(&found.meta.key);
                        self.maybe_dead.insert(key);
                    }
                    self.add(found);
                }
                // The versions of a key die in order, so the copied one is dead too.
                Liveness::Dead if follows_maybe_dead => self.add(Found {
                    tombstone: true,
                    kv: None,
                    ..found
                }),
                Liveness::Dead => self.reach(found.revision),
            }
        }
        Ok(())
    }

    fn add(&mut self, found: Found) {
        let Found {
            revision,
            tombstone,
            meta,
            kv,
        } = found;
        self.reach(revision);

        let kv = kv.unwrap_or_else(|| {
            // A deletion has nothing but its key.
            let mut pair = KeyValue {
                key: Bytes::copy_from_slice(&meta.key),
                ..KeyValue::default()
            };
            if !tombstone {
                let key = pair.key.clone();
                self.lost.push(Lost::Value { key, revision });
                pair = KeyValue {
                    create_revision: meta.create_revision,
                    mod_revision: revision.main,
                    version: meta.version,
                    value: Bytes::from_static(Lost::PLACEHOLDER),
                    lease: meta.lease,
                    ..pair
                };
            }
            pair.encode_to_vec().into()
        });
        self.segments.append(revision, tombstone, kv);
    }

    /// Notes the next known revision, which ends the unreadable ranges before it.
    fn reach(&mut self, revision: Revision) {
        self.last = Some(revision);
        for open in self.lost.iter_mut().rev() {
            match open {
                Lost::Records { before, .. } if before.is_none() => *before = Some(revision),
                _ => break,
            }
        }
    }

    fn skip(&mut self, file: &Path, bytes: Range<u64>) {
        self.lost.push(Lost::Records {
            file: file.to_owned(),
            bytes,
            after: self.last,
            before: None,
        });
    }
}
