//! The result of a search, its JSON form, and the commands that revert its changes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use proto::mvccpb::KeyValue;
use serde_json::{Value, json};

use super::{CHANGES_MAX, Revisions};

/// An undo command selects more keys than this by their common prefix.
const EXACT_KEYS_MAX: usize = 16;

/// The newest changes of the selected keys.
#[derive(Debug)]
pub struct KeyHistory {
    /// The newest revision that was searched.
    pub revision: i64,
    /// Newest first.
    pub entries: Vec<Entry>,
    /// The revisions that no source has completely, newest first.
    pub gaps: Vec<Revisions>,
    /// The revisions that only an expensive watch of etcd could show, newest first.
    pub not_searched: Vec<Revisions>,
    /// The revision at which to continue, if a limit has ended the search.
    pub next_revision: Option<i64>,
    pub warnings: Vec<String>,
    pub(super) compacted: Option<i64>,
    pub(super) timeline: Option<(u32, bool)>,
}

/// The changes of the selected keys in one revision.
#[derive(Debug)]
pub struct Entry {
    pub revision: i64,
    /// `None` unless the backups' log has the revision.
    pub attribution: Option<Attribution>,
    pub changes: Vec<Change>,
    /// The number of further changes, which exceed the limits.
    pub omitted: u64,
    /// Also of the omitted keys.
    pub(super) common_prefix: Vec<u8>,
    /// The compaction that these changes have survived; 0 if the revision is complete.
    pub(super) compacted: i64,
    pub(super) bytes: usize,
}

/// The facts that the log records about a write.
#[derive(Clone, Debug, Default)]
pub struct Attribution {
    pub time_ms: u64,
    /// The write may be older than `time_ms`.
    pub is_upper_bound: bool,
    pub user: Option<String>,
    /// The keys were deleted because this lease expired or was revoked.
    pub ended_lease: Option<i64>,
}

#[derive(Debug)]
pub struct Change {
    pub key: Bytes,
    pub kind: ChangeKind,
    /// `None` for a new key, or if the version has been compacted.
    pub old: Option<Version>,
    /// `None` for a deleted key.
    pub new: Option<Version>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Created,
    Modified,
    Deleted,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Version {
    pub value: Bytes,
    pub lease: Option<i64>,
}

impl ChangeKind {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ChangeKind::Created => "created",
            ChangeKind::Modified => "modified",
            ChangeKind::Deleted => "deleted",
        }
    }
}

impl Version {
    /// Copies the value, because a slice would keep a whole block or response in memory.
    pub(super) fn of(pair: &KeyValue) -> Version {
        Version {
            value: Bytes::copy_from_slice(&pair.value),
            lease: (pair.lease != 0).then_some(pair.lease),
        }
    }
}

fn lease_id(id: i64) -> String {
    format!("{id:016x}")
}

impl Change {
    pub(super) fn new(pair: &KeyValue, previous: Option<&KeyValue>) -> Change {
        let kind = match pair.version {
            0 => ChangeKind::Deleted,
            1 => ChangeKind::Created,
            _ => ChangeKind::Modified,
        };
        let previous = previous.filter(|_| kind != ChangeKind::Created);
        Change {
            key: Bytes::copy_from_slice(&pair.key),
            kind,
            old: previous.map(Version::of),
            new: (kind != ChangeKind::Deleted).then(|| Version::of(pair)),
        }
    }

    fn to_json(&self) -> Value {
        let value = |version: &Version| STANDARD.encode(&version.value);
        let lease = |version: &Version| version.lease.map(lease_id);
        json!({
            "key": STANDARD.encode(&self.key),
            "kind": self.kind.name(),
            "value": self.new.as_ref().map(value),
            "lease": self.new.as_ref().and_then(lease),
            "previousValue": self.old.as_ref().map(value),
            "previousLease": self.old.as_ref().and_then(lease),
        })
    }
}

/// The longest start of a key that a user can paste into a terminal.
fn typable(key: &[u8]) -> &str {
    let valid = key.utf8_chunks().next().map_or("", |chunk| chunk.valid());
    valid.split(char::is_control).next().unwrap_or_default()
}

impl Entry {
    pub(super) fn new(revision: i64, key: &[u8], compacted: i64) -> Entry {
        Entry {
            revision,
            attribution: None,
            changes: Vec::new(),
            omitted: 0,
            common_prefix: key.to_vec(),
            compacted,
            bytes: 0,
        }
    }

    pub(super) fn is_full(&self, bytes_max: usize) -> bool {
        self.changes.len() >= CHANGES_MAX || self.bytes >= bytes_max
    }

    /// See [`Attribution::ended_lease`].
    #[must_use]
    pub fn ended_lease(&self) -> Option<i64> {
        self.attribution.as_ref()?.ended_lease
    }

    /// The flags of `backup undo` that select the changed keys.
    fn selection(&self) -> Option<Vec<&str>> {
        if self.omitted > 0 || self.changes.len() > EXACT_KEYS_MAX {
            return Some(match typable(&self.common_prefix) {
                "" => vec!["--all-keys"],
                prefix => vec!["--prefix", prefix],
            });
        }

        let mut flags = Vec::new();
        for change in &self.changes {
            let key = Some(typable(&change.key)).filter(|key| change.key == *key)?;
            flags.extend(["--exact-key", key]);
        }
        Some(flags)
    }
}

impl KeyHistory {
    /// The words of the command that returns the keys of `entry` to the preceding revision.
    ///
    /// # Errors
    /// The reason that there is no such command, for the operator.
    pub fn undo(&self, entry: &Entry) -> Result<Vec<String>, &'static str> {
        let is_in_cluster = self.compacted.is_some_and(|last| entry.revision > last);
        if entry.ended_lease().is_some() {
            return Err("its lease has ended, so its owner must write the keys again");
        }
        if !is_in_cluster && entry.attribution.is_none() {
            return Err("the revision before it is no longer available");
        }
        let selection = entry.selection();
        let selection = selection.ok_or("a key is not printable, so only --prefix selects it")?;

        let words = ["quorate", "backup", "undo"].into_iter().chain(selection);
        let mut words: Vec<String> = words.map(str::to_owned).collect();
        words.extend(["--revision".to_owned(), (entry.revision - 1).to_string()]);

        // Another timeline, or a cluster that was not read, may have the same revision number.
        if let Some((number, has_others)) = self.timeline
            && !is_in_cluster
            && (has_others || self.compacted.is_none())
        {
            words.extend(["--timeline".to_owned(), number.to_string()]);
        }
        Ok(words)
    }

    /// `command` joins the words of an undo command for a shell.
    #[must_use]
    pub fn to_json(&self, command: &dyn Fn(&[String]) -> String) -> Value {
        let time = |facts: &Attribution| {
            let nanos = (facts.time_ms as i64).saturating_mul(1_000_000);
            go::rfc3339::nanos(nanos).to_string()
        };
        let entry = |entry: &Entry| {
            let facts = entry.attribution.as_ref();
            let mut object = json!({
                "revision": entry.revision,
                "time": facts.map(time),
                "timeIsUpperBound": facts.is_some_and(|facts| facts.is_upper_bound),
                "user": facts.and_then(|facts| facts.user.as_deref()),
                "endedLease": entry.ended_lease().map(lease_id),
                "omittedChanges": entry.omitted,
                "undo": self.undo(entry).ok().map(|words| command(&words)),
            });
            object["changes"] = entry.changes.iter().map(Change::to_json).collect();
            object
        };
        let gap = |gap: &Revisions| json!({ "first": gap.start(), "last": gap.end() });

        let mut object = json!({
            "revision": self.revision,
            "gaps": self.gaps.iter().map(gap).collect::<Value>(),
            "notSearched": self.not_searched.iter().map(gap).collect::<Value>(),
            "nextRevision": self.next_revision,
            "warnings": self.warnings,
        });
        // The macro would copy all values once more.
        object["entries"] = self.entries.iter().map(entry).collect();
        object
    }
}
