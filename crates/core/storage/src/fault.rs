//! Faults: errors after which this member must stop, because it can no longer trust its data or its
//! disk.
//!
//! A [`Fault`] is one of the product's three kinds of failure (rejection, unavailable, fault). It
//! is never retried and never returned to a client as a result: the member logs it and stops. The
//! message is for the operator on call: which object, which numbers, and what to do next.
//!
//! Programs match on [`FaultKind`], never on the text.

use std::fmt::Display;
use std::io;

/// A reason to stop, with a message for the operator.
///
/// Cheap to clone, so that a poisoned object can return the same fault to every later caller.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Fault {
    kind: FaultKind,
    diagnosis: Option<Diagnosis>,
    message: String,
}

/// What a fault proves about a member's data. The server chooses the recovery commands from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Diagnosis {
    /// Only another member or a backup has the right bytes.
    Corrupt,
    /// The member has started before, but its log is empty.
    LogLost,
    /// The log lacks entries that the member has acknowledged.
    RolledBack,
    /// The log has committed entries that the cluster lacks.
    Diverged,
    /// The member was restored from a snapshot, but its peers were not.
    RestoredAlone,
    /// The cluster has removed the member.
    Removed,
    /// The directory is the result of `etcdctl backup`.
    OnlyBackup,
}

/// The advice of offline tools, which do not know how the member is installed.
const REPLACE: &str = " Replace the member, or restore from a snapshot.";

/// Kinds of faults, for programs to match on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// A sync failed. Data written since the last good sync may or may not be on the disk. Nothing
    /// is retried: Linux marks the unwritten pages as clean at the first failure, so a second sync
    /// could succeed without having written them.
    SyncFailed,
    /// A read from the disk failed.
    ReadFailed,
    /// A write or a change of a directory failed.
    WriteFailed,
    /// The disk is full. Acknowledged data is not affected. If a sync reported it, everything since
    /// the last good sync must be written again before the next one.
    NoSpace,
    /// Data that was durable has a wrong checksum or contradicts itself.
    Corrupted,
    /// A file or a range of the log that must exist is not there.
    Gap,
    /// The file was written in a format this version does not read.
    Format,
    /// The data belongs to another cluster or another member.
    Identity,
    /// Users other than the owner may read the directory, or we may not use it.
    Permission,
    /// Another process uses the data directory.
    Locked,
    /// The file system is mounted read-only.
    ReadOnly,
    /// The data needs more memory than this process may have.
    NoMemory,
    /// The files are sound, but the member can go on only by opening them anew.
    Reopen,
    /// A thread has met a mistake of this program.
    Panic,
}

impl From<Fault> for String {
    fn from(fault: Fault) -> String {
        fault.to_string()
    }
}

impl Fault {
    /// A fault with a message written by the caller: the object, the numbers, the next step.
    pub fn new(kind: FaultKind, message: impl Into<String>) -> Fault {
        Fault {
            kind,
            diagnosis: None,
            message: message.into(),
        }
    }

    /// Adds a diagnosis, and general advice if the data is corrupt.
    #[must_use]
    pub fn diagnosed(mut self, diagnosis: Diagnosis) -> Fault {
        if diagnosis == Diagnosis::Corrupt {
            self.message.push_str(REPLACE);
        }
        self.diagnosis = Some(diagnosis);
        self
    }

    /// What this fault proves about the member's data, if anything.
    pub fn diagnosis(&self) -> Option<Diagnosis> {
        self.diagnosis
    }

    /// The message without the advice of [`Fault::diagnosed`], for callers that have better advice.
    pub fn facts(&self) -> &str {
        match self.diagnosis {
            Some(Diagnosis::Corrupt) => self.message.trim_end_matches(REPLACE),
            _ => &self.message,
        }
    }

    /// Kind of this fault.
    pub fn kind(&self) -> FaultKind {
        self.kind
    }

    /// The message for the operator, as `Display` prints it.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// The message without its consequences and its advice: the object, and what is wrong with it.
    pub fn finding(&self) -> &str {
        self.message.split("; ").next().unwrap_or_default()
    }

    /// Whether stored bytes are wrong, missing or unreadable, so that another member's copy helps.
    pub fn is_corruption(&self) -> bool {
        matches!(
            self.kind,
            FaultKind::Corrupted | FaultKind::Gap | FaultKind::ReadFailed
        )
    }

    /// A sync of `object` (a file or directory, named as an operator would look for it) failed with
    /// `error`. A full disk gets its own kind.
    pub fn sync_failed(object: impl Display, error: &io::Error) -> Fault {
        if is_full(error) {
            return Fault::no_space(object, error);
        }
        Fault::new(
            FaultKind::SyncFailed,
            format!(
                "{object}: sync failed: {error}; writes since the last sync may be lost, so this member stops \
                 without retrying. Check the disk, then start the member; it recovers from the data on disk."
            ),
        )
    }

    /// A write to `object`, or a create, rename or removal of it, failed with `error`. A full disk
    /// and a read-only file system get their own kinds.
    pub fn write_failed(object: impl Display, error: &io::Error) -> Fault {
        match error.kind() {
            _ if is_full(error) => Fault::no_space(object, error),
            io::ErrorKind::ReadOnlyFilesystem => Fault::new(
                FaultKind::ReadOnly,
                format!(
                    "{object}: the file system is read-only: {error}; remount it read-write and start the member again."
                ),
            ),
            _ => Fault::new(
                FaultKind::WriteFailed,
                format!(
                    "{object}: write failed: {error}; this member stops. Check the disk, then start the member."
                ),
            ),
        }
    }

    /// A read of `object` failed with `error`.
    pub fn read_failed(object: impl Display, error: &io::Error) -> Fault {
        Fault::new(
            FaultKind::ReadFailed,
            format!("{object}: read failed: {error}; this member stops. Check the disk first."),
        )
        .diagnosed(Diagnosis::Corrupt)
    }

    /// A data file is a symbolic link.
    pub(crate) fn symlink(path: impl std::fmt::Display) -> Fault {
        let text = format!(
            "{path} is a symbolic link, which is not followed; stop the member and replace the link with the file that it points to. \
             To keep the data on another disk, link or mount the whole data directory."
        );
        Fault::new(FaultKind::ReadFailed, text)
    }

    /// The disk that holds `object` is full.
    pub fn no_space(object: impl Display, error: &io::Error) -> Fault {
        Fault::new(
            FaultKind::NoSpace,
            format!(
                "{object}: no space left: {error}; nothing acknowledged is lost. Free some space; a member that has stopped must be started again."
            ),
        )
    }

    /// Durable bytes of `object` are corrupt. `detail` says where and how, with numbers.
    pub fn corrupted(object: impl Display, detail: impl Display) -> Fault {
        Fault::new(
            FaultKind::Corrupted,
            format!("{object}: {detail}; the member cannot start."),
        )
        .diagnosed(Diagnosis::Corrupt)
    }

    /// Something that must exist is missing. `detail` says what was found and what was expected.
    pub fn gap(object: impl Display, detail: impl Display) -> Fault {
        Fault::new(
            FaultKind::Gap,
            format!(
                "{object}: {detail}; the member cannot start. Put the missing file back if you can."
            ),
        )
        .diagnosed(Diagnosis::Corrupt)
    }

    /// `object` has a format version this program does not know.
    pub fn format(object: impl Display, found: u64, known: u64) -> Fault {
        Fault::new(
            FaultKind::Format,
            format!(
                "{object}: format version {found}, this program reads up to {known}; start the version that wrote it, or a newer one."
            ),
        )
    }
}

/// Whether the error is `ENOSPC` or `EDQUOT`.
fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_and_a_read_only_disk_have_kinds_of_their_own() {
        let kind = |k: io::ErrorKind| Fault::write_failed("x.wal", &k.into()).kind();
        assert_eq!(kind(io::ErrorKind::StorageFull), FaultKind::NoSpace);
        assert_eq!(kind(io::ErrorKind::ReadOnlyFilesystem), FaultKind::ReadOnly);
        assert_eq!(kind(io::ErrorKind::Other), FaultKind::WriteFailed);
    }

    #[test]
    fn a_message_names_the_object_and_the_next_step() {
        let fault = Fault::corrupted(
            "member/wal/0000000000000003.wal",
            "checksum mismatch at byte 41984",
        );
        assert!(
            fault
                .to_string()
                .starts_with("member/wal/0000000000000003.wal: checksum mismatch at byte 41984; ")
        );
        assert!(fault.to_string().contains("restore from a snapshot"));
    }
}
