//! The names of objects.

use std::fmt;

use cluster::{identity, restore};
use proto::raftpb::Entry;

use crate::Retention;

/// The format version, which prefixes each timeline's directory name.
pub(crate) const VERSION: u64 = 1;

/// One history of one cluster, stored in its own directory of the repository. Two leaders that
/// start a timeline concurrently choose the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timeline {
    /// Counts from 1.
    pub number: u32,
    pub cluster_id: u64,
}

impl Timeline {
    /// The ID of a cluster restored from this timeline. `new_cluster` must include every value in
    /// which two restores can differ, so that members with different data refuse each other.
    #[must_use]
    pub fn restored_cluster_id(&self, new_cluster: &[u64]) -> u64 {
        restore::restored_id(self.id_prefix(), new_cluster)
    }

    /// The ID of a cluster that `quorate recover` has made to replace this timeline's cluster. It is
    /// a [`Timeline::restored_cluster_id`] that can be distinguished from a trial restore.
    #[must_use]
    pub fn successor(&self, nonce: u8) -> u64 {
        restore::successor_id(self.id_prefix(), nonce)
    }

    /// Whether the cluster of `later` was recovered from this timeline's cluster.
    #[must_use]
    pub fn is_replaced_by(&self, later: Timeline) -> bool {
        later.cluster_id != self.cluster_id && later.cluster_id >> 8 == self.successor(0) >> 8
    }

    /// Whether this timeline belongs to the cluster, or the cluster was restored from it.
    #[must_use]
    pub fn is_related_to(&self, cluster_id: u64) -> bool {
        self.cluster_id == cluster_id || cluster_id >> 32 == u64::from(self.id_prefix())
    }

    /// The upper half of the ID of every cluster that is made from this timeline.
    #[must_use]
    pub fn id_prefix(&self) -> u32 {
        identity::id_prefix(self.number, self.cluster_id)
    }

    /// Reads the name of a timeline's directory.
    #[must_use]
    pub fn parse(text: &str) -> Option<Timeline> {
        let mut words = text.strip_prefix("v1-line")?.split('-');
        Some(Timeline {
            number: words.next()?.parse().ok()?,
            cluster_id: u64::from_str_radix(words.next()?, 16).ok()?,
        })
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (number, cluster) = (self.number, self.cluster_id);
        write!(f, "v{VERSION}-line{number:04}-{cluster:016x}")
    }
}

/// Parses the format version from a timeline's directory name.
pub(crate) fn version_of(folder: &str) -> Option<u64> {
    let (version, _) = folder.strip_prefix('v')?.split_once("-line")?;
    version.parse().ok()
}

/// The moment after an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    pub index: u64,
    pub term: u64,
    pub revision: i64,
    /// Time at which the uploading member applied the entry, since 1970.
    pub time_ms: u64,
    /// Differs between two histories that have other entries at this index. 0: unknown.
    pub mark: u32,
}

/// See [`Point::mark`].
pub(crate) fn mark_of(entry: &Entry) -> u32 {
    let data = entry.data.as_deref().unwrap_or_default();
    crc32c::crc32c_append(crc32c::crc32c(&entry.term().to_be_bytes()), data).max(1)
}

/// Whether two marks of one index show different histories.
pub(crate) fn differ(one: u32, other: u32) -> bool {
    one != other && one != 0 && other != 0
}

/// A range of consecutive Raft log entries, stored as one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogSegment {
    /// Index and time of the first one.
    pub first: u64,
    pub first_ms: u64,
    pub last: Point,
    /// The mark of the entry before the first.
    pub follows: u32,
    /// The entry before the first was never uploaded.
    pub begins: bool,
}

/// A CORRUPT alarm or a quarantine: the cluster has found that a member's data differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    /// The alarm was raised at or before this index.
    pub index: u64,
    /// 0: it is unknown whose data is wrong.
    pub member: u64,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.member {
            0 => write!(f, "the members were found to have different data"),
            member => write!(f, "member {member:x} was found to have corrupt data"),
        }?;
        write!(f, " at index {}", self.index)
    }
}

/// The content of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The head of a full backup, with its hashes. Written after the parts, which have the same
    /// `id`.
    FullBackup {
        at: Point,
        id: u32,
        parts: u32,
        keys: u64,
        /// See [`crate::Options::recipients`].
        recipients: u32,
    },
    /// Rows of the full backup at `index`. Part numbers start at 0.
    Part {
        index: u64,
        id: u32,
        number: u32,
    },
    Log(LogSegment),
    /// The hashes of the live data.
    Hashes(Point),
    /// The full backup at `index` has passed a restore test.
    RestoreTest {
        index: u64,
        time_ms: u64,
    },
    /// Retention has given up the log up to `index`, but could not delete all of it.
    Expired {
        index: u64,
    },
    /// A follower at `index` found no upload of `term` here.
    Stale {
        index: u64,
        term: u64,
    },
    /// The trial with this term claims the timeline.
    Claim {
        term: u64,
    },
    /// The lineage with this ID claims the timeline.
    Owner {
        lineage: u64,
    },
    /// The operator has given up the cluster, whose uploads ended at `index`.
    Discarded {
        index: u64,
    },
    /// The retention that later leaders must observe. The highest `sequence` counts.
    Retention {
        sequence: u64,
        periods: Retention,
    },
    /// Written before the log that has its alarm. [`crate::History::findings`] needs it to be the last kind.
    Finding(Finding),
}

/// An object of a repository. Its name is its [`Display`](fmt::Display).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Object {
    pub timeline: Timeline,
    pub kind: Kind,
    /// Length and CRC-32C of the stored bytes.
    pub size: u64,
    pub sum: u32,
    pub is_encrypted: bool,
}

impl Kind {
    /// The last index of the log that it concerns.
    pub(crate) fn last_index(&self) -> u64 {
        match self {
            Kind::Log(segment) => segment.last.index,
            // A listing never omits it as old.
            Kind::Retention { .. }
            | Kind::Claim { .. }
            | Kind::Owner { .. }
            | Kind::Discarded { .. } => u64::MAX,
            kind => kind.index(),
        }
    }

    /// The first index of the log that it concerns.
    pub(crate) fn index(&self) -> u64 {
        match *self {
            Kind::FullBackup { at, .. } | Kind::Hashes(at) => at.index,
            Kind::Part { index, .. }
            | Kind::RestoreTest { index, .. }
            | Kind::Expired { index }
            | Kind::Stale { index, .. } => index,
            Kind::Log(segment) => segment.first,
            Kind::Finding(finding) => finding.index,
            Kind::Retention { .. }
            | Kind::Claim { .. }
            | Kind::Owner { .. }
            | Kind::Discarded { .. } => 0,
        }
    }
}

impl Object {
    /// The object that has these bytes.
    #[must_use]
    pub fn of(timeline: Timeline, kind: Kind, stored: &[u8], is_encrypted: bool) -> Object {
        Object {
            timeline,
            kind,
            size: stored.len() as u64,
            sum: crc32c::crc32c(stored),
            is_encrypted,
        }
    }

    /// Checks the stored bytes.
    ///
    /// # Errors
    /// Their size or their checksum is wrong.
    pub fn check(&self, stored: &[u8]) -> Result<(), String> {
        if stored.len() as u64 != self.size {
            return Err(self.wrong_size(stored.len() as u64));
        }
        if crc32c::crc32c(stored) != self.sum {
            return Err("checksum mismatch".to_owned());
        }
        Ok(())
    }

    pub(crate) fn wrong_size(&self, size: u64) -> String {
        format!("it has {size} bytes instead of {}", self.size)
    }

    /// `None`: we never write such a name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Object> {
        let (timeline, file) = name.split_once('/')?;
        let (word, numbers) = file.split_once('.')?.0.split_once('-')?;
        let numbers = numbers.split('-').map(|number| number.parse::<i64>().ok());
        let numbers: Vec<u64> = numbers.map(|n| Some(n? as u64)).collect::<Option<_>>()?;
        let (numbers, &[size, sum]) = numbers.split_last_chunk()?;
        let point = |&[index, term, revision, time_ms, mark]: &[u64; 5]| Point {
            index,
            term,
            revision: revision as i64,
            time_ms,
            mark: mark as u32,
        };
        let kind = match (word, numbers, numbers.split_first_chunk()) {
            ("base", _, Some((at, &[id, parts, keys, recipients]))) => Kind::FullBackup {
                at: point(at),
                id: id as u32,
                parts: parts as u32,
                keys,
                recipients: recipients as u32,
            },
            ("part", &[index, id, number], _) => Kind::Part {
                index,
                id: id as u32,
                number: number as u32,
            },
            ("log", _, Some((last, &[first, first_ms, follows, begins])))
                if (1..=last[0]).contains(&first) =>
            {
                Kind::Log(LogSegment {
                    first,
                    first_ms,
                    last: point(last),
                    follows: follows as u32,
                    begins: begins == 1,
                })
            }
            ("hashes", _, Some((at, []))) => Kind::Hashes(point(at)),
            ("proof", &[index, time_ms], _) => Kind::RestoreTest { index, time_ms },
            ("expired", &[index], _) => Kind::Expired { index },
            ("claim", &[term], _) => Kind::Claim { term },
            ("owner", &[high, low], _) => Kind::Owner {
                lineage: high << 32 | low,
            },
            ("discarded", &[index], _) => Kind::Discarded { index },
            ("stale", &[index, term], _) => Kind::Stale { index, term },
            ("retention1", &[sequence, log_ms, days, weeks], _) => Kind::Retention {
                sequence,
                periods: Retention {
                    log_ms,
                    days,
                    weeks,
                },
            },
            ("finding", &[index, high, low], _) => Kind::Finding(Finding {
                index,
                member: high << 32 | low,
            }),
            _ => return None,
        };
        let object = Object {
            timeline: Timeline::parse(timeline)?,
            kind,
            size,
            sum: sum as u32,
            is_encrypted: file.ends_with(".age"),
        };
        // This rejects numbers that are too large, and other spellings.
        (object.to_string() == name).then_some(object)
    }
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let point = |at: &Point| {
            let (index, term, revision) = (at.index, at.term, at.revision);
            format!("{index:012}-{term}-{revision}-{}-{}", at.time_ms, at.mark)
        };
        write!(f, "{}/", self.timeline)?;
        match &self.kind {
            Kind::FullBackup {
                at,
                id,
                parts,
                keys,
                recipients,
            } => write!(f, "base-{}-{id}-{parts}-{keys}-{recipients}", point(at)),
            Kind::Part { index, id, number } => write!(f, "part-{index:012}-{id}-{number:05}"),
            Kind::Log(segment) => {
                let (first, follows, begins) =
                    (segment.first, segment.follows, u8::from(segment.begins));
                let (last, time) = (point(&segment.last), segment.first_ms);
                write!(f, "log-{last}-{first}-{time}-{follows}-{begins}")
            }
            Kind::Hashes(at) => write!(f, "hashes-{}", point(at)),
            Kind::RestoreTest { index, time_ms } => write!(f, "proof-{index:012}-{time_ms}"),
            Kind::Expired { index } => write!(f, "expired-{index:012}"),
            Kind::Claim { term } => write!(f, "claim-{term}"),
            Kind::Owner { lineage } => write!(f, "owner-{}-{}", lineage >> 32, *lineage as u32),
            Kind::Discarded { index } => write!(f, "discarded-{index:012}"),
            Kind::Stale { index, term } => write!(f, "stale-{index:012}-{term}"),
            Kind::Retention { sequence, periods } => {
                let [log_ms, days, weeks] = periods.periods();
                write!(f, "retention1-{sequence:012}-{log_ms}-{days}-{weeks}")
            }
            Kind::Finding(Finding { index, member }) => {
                write!(f, "finding-{index:012}-{}-{}", member >> 32, *member as u32)
            }
        }?;
        let age = if self.is_encrypted { ".age" } else { "" };
        write!(f, "-{}-{}.zst{age}", self.size, self.sum)
    }
}
