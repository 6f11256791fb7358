//! The marker files that a start depends on. `docs/internals/formats/notes.md` has their formats.

use std::io;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use state::membership::id_from_hex;
use storage::datadir::Layout;
use storage::datadir::marker_files::MarkerFile;
use storage::disk::{Disk, Open};

use super::force::Force;
use crate::state::{Cause, Reason};

/// Maximum number of restored lineages that a member remembers.
const ACCEPTED_MAX: usize = 32;

/// The content of the marker files, which is available before the data is opened.
#[derive(Clone, Debug, Default)]
pub struct Markers {
    /// Also true for an unreadable directory, because opening it reports the reason.
    pub has_member: bool,
    pub has_left: bool,
    pub fence: Option<Fence>,
    pub restores: Restores,
    pub last_known: LastKnown,
    /// The last start, if it had `--force-new-cluster`.
    forced: Option<Circumstances>,
    last_start: Option<Circumstances>,
}

/// The record that a member must not run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fence {
    /// `None` if the file is unreadable. It then holds for every member.
    #[serde(skip)]
    pub(super) member: Option<u64>,
    pub cause: Cause,
    /// The peer URLs of the cluster that has replaced this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) successor_urls: Vec<String>,
}

/// The restored copies of this member's lineage that it has met, by lineage ID.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Restores {
    /// The member has had a leader beside these, or the operator has overridden the wait. Newest first.
    pub accepted: Vec<u64>,
    /// The restored copy that makes the member wait, and the cause to report.
    pub awaited: Option<(u64, Cause)>,
}

/// A copy of what a repair needs from the catalog, which may be the corrupt file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LastKnown {
    #[serde(rename = "history_id")]
    pub lineage_id: Option<u64>,
    /// The peer URLs of the other members.
    pub peer_urls: Vec<String>,
}

/// What distinguishes a restart from a start after a reboot, or on a copy of the directory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Circumstances {
    /// The advertised peer URLs, comma-separated.
    pub peer_urls: String,
    pub boot_id: String,
    /// The inode of the directory `member`. It differs in a copy.
    pub inode: u64,
}

/// A change of the marker files.
#[derive(Clone, Debug)]
pub enum Mark {
    Fence(Fence),
    Unfence,
    Start {
        circumstances: Circumstances,
        is_forced: bool,
    },
    Restores(Restores),
    LastKnown(LastKnown),
}

impl Markers {
    /// An unreadable marker counts as absent, except for a fence.
    pub fn inspect(disk: &dyn Disk, layout: &Layout) -> Markers {
        let dir = layout.member_dir();
        let read = |marker: MarkerFile, dir: &Path| {
            marker.read(disk, dir).ok().flatten().unwrap_or_default()
        };
        Markers {
            has_member: layout.has_member(disk).unwrap_or(true),
            has_left: read(MarkerFile::Intent, layout.data_dir()) == "1 leave\n",
            fence: Fence::read(disk, &fence_dir(disk, layout)),
            restores: decode(&read(MarkerFile::Restores, &dir)),
            last_known: decode(&read(MarkerFile::LastKnown, &dir)),
            forced: Circumstances::decode(&read(MarkerFile::Forced, &dir)),
            last_start: Circumstances::decode(&read(MarkerFile::LastStart, &dir)),
        }
    }

    pub(super) fn fence_of(&self, member_id: u64) -> Option<&Fence> {
        self.fence
            .as_ref()
            .filter(|fence| fence.holds_for(member_id))
    }

    /// The changes by which an operator lets a fenced or waiting member start.
    pub fn overrides(&self) -> Vec<Mark> {
        let mut marks = Vec::from_iter(self.fence.as_ref().map(|_| Mark::Unfence));
        if let Some((lineage_id, _)) = self.restores.awaited {
            let mut restores = self.restores.clone();
            restores.accept(lineage_id);
            marks.push(Mark::Restores(restores));
        }
        marks
    }

    /// The meaning of `--force-new-cluster` at the start `now`.
    pub(super) fn force(&self, now: &Circumstances) -> Force {
        match &self.forced {
            Some(last) if last.peer_urls == now.peer_urls || last.inode == now.inode => {
                Force::Leftover {
                    is_after_reboot: last.boot_id != now.boot_id,
                    is_same_directory: last.inode == now.inode,
                }
            }
            _ => Force::New,
        }
    }

    /// Whether the member has started from this directory since the machine booted.
    pub(super) fn has_started_in(&self, now: &Circumstances) -> bool {
        self.last_start.as_ref() == Some(now)
    }
}

impl Fence {
    pub fn new(member_id: u64, cause: Cause) -> Fence {
        Fence {
            member: Some(member_id),
            cause,
            successor_urls: Vec::new(),
        }
    }

    pub fn holds_for(&self, member_id: u64) -> bool {
        self.member.is_none_or(|fenced| fenced == member_id)
    }

    /// Whether a recovery has caused the fence. Each start then looks for the successor again.
    pub fn has_successor(&self) -> bool {
        !self.successor_urls.is_empty()
    }

    /// The cause of a start that the fence prevents.
    pub fn refusal(&self) -> Cause {
        Cause {
            detail: format!(
                "an earlier start has fenced this member: {}",
                self.cause.detail
            ),
            ..self.cause.clone()
        }
    }

    fn read(disk: &dyn Disk, dir: &Path) -> Option<Fence> {
        match MarkerFile::Fence.read(disk, dir) {
            Ok(text) => text.as_deref().map(Fence::decode),
            Err(why) => {
                let path = MarkerFile::Fence.path(dir);
                let exists = disk.exists(&path).unwrap_or(false);
                exists
                    .then(|| Fence::decode(&format!("\n\ncannot read {}: {why}.", path.display())))
            }
        }
    }

    fn decode(text: &str) -> Fence {
        let mut lines = text.splitn(3, '\n');
        let is_known = matches!(lines.next(), Some("1" | "2"));
        let member = lines.next().filter(|_| is_known).and_then(id_from_hex);
        let body = lines.next().unwrap_or_default().trim_end();

        // Version 1 has only a message.
        let fence = serde_json::from_str(body).ok().filter(|_| is_known);
        Fence {
            member,
            ..fence.unwrap_or_else(|| Fence::new(0, Cause::new(Reason::Fenced, body)))
        }
    }

    fn encode(&self) -> String {
        let member = self.member.map(|id| format!("{id:x}")).unwrap_or_default();
        format!("2\n{member}\n{}\n", serde_json::json!(self))
    }
}

impl Restores {
    pub(super) fn accept(&mut self, lineage_id: u64) {
        self.awaited = None;
        self.accepted.insert(0, lineage_id);
        self.accepted.truncate(ACCEPTED_MAX);
    }
}

impl Circumstances {
    fn encode(&self) -> String {
        format!("1\n{}\n{}\n{}\n", self.peer_urls, self.boot_id, self.inode)
    }

    fn decode(text: &str) -> Option<Circumstances> {
        let mut lines = text.strip_prefix("1\n")?.lines();
        Some(Circumstances {
            peer_urls: lines.next()?.to_owned(),
            boot_id: lines.next().unwrap_or_default().to_owned(),
            inode: lines.next().and_then(|line| line.parse().ok()).unwrap_or(0),
        })
    }
}

impl Mark {
    pub fn file(&self) -> MarkerFile {
        match self {
            Mark::Fence(_) | Mark::Unfence => MarkerFile::Fence,
            Mark::Start { .. } => MarkerFile::Forced,
            Mark::Restores(_) => MarkerFile::Restores,
            Mark::LastKnown(_) => MarkerFile::LastKnown,
        }
    }

    /// Makes the change durable.
    pub fn store(&self, disk: &dyn Disk, layout: &Layout) -> io::Result<()> {
        let file = self.file();
        let dir = layout.member_dir();
        match self {
            Mark::Fence(fence) => file.write(disk, &fence_dir(disk, layout), &fence.encode()),
            Mark::Unfence => {
                file.remove(disk, layout.data_dir())?;
                file.remove(disk, &fence_dir(disk, layout))
            }
            Mark::Start {
                circumstances,
                is_forced,
            } => {
                let text = circumstances.encode();
                // This marker needs no sync: it is valid only until a reboot, and without it the
                // next start only takes longer.
                let _ = write_unsynced(disk, &MarkerFile::LastStart.path(&dir), &text);
                if *is_forced {
                    file.write(disk, &dir, &text)
                } else {
                    file.remove(disk, &dir)
                }
            }
            Mark::Restores(restores) => file.write(disk, &dir, &encode(restores)),
            Mark::LastKnown(known) => file.write(disk, &dir, &encode(known)),
        }
    }
}

/// The fence is part of the member, so it is moved, copied and deleted with the data.
fn fence_dir(disk: &dyn Disk, layout: &Layout) -> PathBuf {
    match Layout::new(layout.data_dir(), None).has_member(disk) {
        Ok(false) => layout.data_dir().to_owned(),
        _ => layout.member_dir(),
    }
}

fn write_unsynced(disk: &dyn Disk, path: &Path, text: &str) -> io::Result<()> {
    let file = disk.open(path, Open::Create)?;
    file.write_at(0, text.as_bytes())?;
    file.set_len(text.len() as u64)
}

fn encode(value: &impl Serialize) -> String {
    format!("1 {}\n", serde_json::json!(value))
}

fn decode<T: DeserializeOwned + Default>(text: &str) -> T {
    let json = text.strip_prefix("1 ").unwrap_or_default();
    serde_json::from_str(json).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_version_of_a_fence_holds() {
        let first = Fence::new(0x1f, Cause::new(Reason::Fenced, "It is lost."));
        assert_eq!(Fence::decode("1\n1f\nIt is lost.\n"), first);

        let json =
            r#"{"cause":{"detail":"d","reason":"replaced"},"successor_urls":["http://a:1"]}"#;
        let second = Fence {
            successor_urls: vec!["http://a:1".to_owned()],
            ..Fence::new(0x1f, Cause::new(Reason::Replaced, "d"))
        };
        assert_eq!(Fence::decode(&format!("2\n1f\n{json}\n")), second);
        assert_eq!(Fence::decode(&second.encode()), second);

        for text in ["", &format!("3\n1f\n{json}\n")] {
            let unknown = Fence::decode(text);
            assert_eq!(
                (unknown.member, unknown.cause.reason),
                (None, Reason::Fenced)
            );
        }
    }

    #[test]
    fn version_1_of_the_other_markers_is_read() {
        let restores: Restores =
            decode(r#"1 {"accepted":[7],"awaited":[8,{"reason":"beside-restore"}]}"#);
        assert_eq!(restores.accepted, [7]);
        assert_eq!(
            restores.awaited,
            Some((8, Cause::new(Reason::BesideRestore, "")))
        );

        let known: LastKnown = decode(r#"1 {"history_id":7,"peer_urls":["http://a:1"]}"#);
        assert_eq!(known.lineage_id, Some(7));
        assert_eq!(known.peer_urls, ["http://a:1"]);
        assert_eq!(
            decode::<LastKnown>(r#"2 {"history_id":7}"#),
            LastKnown::default()
        );
    }
}
