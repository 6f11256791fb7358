//! The identity of a cluster's lineage: a random ID, and its origin (decision 0027).
//!
//! ```text
//!   founding, restore, recovery --> pending --first published member--> ID --forced start--> new ID
//!                                      | that member runs etcd          ^
//!                                      v                                | no member runs etcd
//!   migration, data without an ID -> unknown ---------------------------'
//! ```
//! The lineage is a row of the bucket `cluster`. A restore copies that row like any other, so until
//! the first leader's entry is applied, the row describes the parent.

mod ancestry;
mod own;
mod tag;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use prost::Message as _;
use proto::etcdserverpb::InternalRaftRequest;
use proto::raftpb::{Entry, EntryType};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use storage::catalog::{Recovered, Table};

use crate::bootstrap::BOOTSTRAP_TERM;
use crate::tables::cluster::LINEAGE;
use crate::version::Version;
use crate::{ReadView, State};
pub use ancestry::{Ancestry, Fork};
pub use own::Own;
pub use tag::Tag;

/// Limit of each list, so that a lineage fits into an HTTP header.
const ITEMS_MAX: usize = 24;
const VERSION: &str = "1 ";

/// One sequence of committed entries, which all members of a cluster share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// Random. 0 while it is pending.
    pub id: u64,
    pub event: Event,
    /// The revision at the event, including any bump. 0 if only the files were inspected.
    pub start_revision: i64,
    /// The lineages that the data came from, newest first.
    pub parents: Vec<Parent>,
    pub ancestry: Ancestry,
    /// The data was migrated from an etcd without the v2 API, which therefore is off by default.
    /// No entry's effect depends on this, because older members drop it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub without_v2: bool,
}

/// What began a lineage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Event {
    #[default]
    Founding,
    Restore,
    Recovery,
    /// `--force-new-cluster`.
    Force,
    /// The cluster is older than its ID.
    Upgrade,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Parent {
    pub id: u64,
    /// The last revision that both lineages have.
    pub revision: i64,
}

/// The content of [`InternalRaftRequest::history`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// Gives a pending lineage its ID. It accompanies the entry that publishes a member.
    Begin { id: u64, ancestry: Ancestry },
    /// Starts a child of the current lineage.
    Force { id: u64, ancestry: Ancestry },
    /// Sets the lineage on members that know none.
    Adopt(Lineage),
}

impl Lineage {
    /// Whether only the origin is known so far.
    pub fn is_pending(&self) -> bool {
        self.id == 0
    }

    /// The last revision shared with the lineage `id`, if that is a parent.
    pub fn fork_from(&self, id: u64) -> Option<i64> {
        let parent = self.parents.iter().find(|parent| parent.id == id)?;
        Some(parent.revision)
    }

    /// A pending lineage knows only the revision after the bump, so this takes its fork from the
    /// member's ancestry.
    #[must_use]
    pub fn with_exact_fork(mut self, ancestry: &Ancestry) -> Lineage {
        let fork = ancestry.source_revision.filter(|_| self.is_pending());
        if let Some((parent, revision)) = self.parents.first_mut().zip(fork) {
            parent.revision = revision;
        }
        self
    }

    /// One line of ASCII: the version, and JSON.
    pub fn encode(&self) -> String {
        encode(self)
    }

    pub fn decode(text: &str) -> Option<Lineage> {
        decode(text).map(Lineage::bounded)
    }

    /// Reads a row of a snapshot file, if it is the one with the lineage.
    pub fn in_snapshot(bucket: &[u8], key: &[u8], value: &[u8]) -> Option<Lineage> {
        (bucket == b"cluster" && key == LINEAGE).then(|| Lineage::from_row(value))?
    }

    pub(crate) fn from_row(row: &[u8]) -> Option<Lineage> {
        Lineage::decode(std::str::from_utf8(row).ok()?)
    }

    fn bounded(mut self) -> Lineage {
        self.parents.truncate(ITEMS_MAX);
        self.ancestry = self.ancestry.bounded();
        self
    }

    /// The pending lineage that starts with the data of `parent` at `revision`.
    fn child_of(parent: Option<&Lineage>, revision: i64) -> Lineage {
        let mut parents = parent.map_or_else(Vec::new, |parent| parent.parents.clone());
        if let Some(&Lineage { id, .. }) = parent.filter(|parent| !parent.is_pending()) {
            parents.insert(0, Parent { id, revision });
        }

        let event = if parents.is_empty() && revision <= 1 {
            Event::Founding
        } else {
            Event::Restore
        };
        let child = Lineage {
            event,
            start_revision: revision,
            parents,
            without_v2: parent.is_some_and(|parent| parent.without_v2),
            ..Lineage::default()
        };
        child.bounded()
    }

    /// Completes a pending lineage.
    fn begin(mut self, id: u64, ancestry: Ancestry) -> Lineage {
        if !ancestry.replaced.is_empty() {
            self.event = Event::Recovery;
        }
        let exact = self.with_exact_fork(&ancestry);
        Lineage {
            id,
            ancestry,
            ..exact
        }
    }
}

impl Change {
    pub fn encode(&self) -> String {
        encode(self)
    }

    /// A request with only this change. It has no effect on etcd.
    pub fn request(&self) -> InternalRaftRequest {
        InternalRaftRequest {
            history: self.encode(),
            ..crate::digest::carrier()
        }
    }

    /// The lineage after this change. `None`: an earlier entry has superseded the change.
    fn applied_to(self, current: Option<&Lineage>, revision: i64) -> Option<Lineage> {
        let next = match self {
            Change::Begin { id, ancestry } => {
                let pending = current.filter(|current| current.is_pending())?;
                pending.clone().begin(id, ancestry)
            }
            Change::Force { id, ancestry } => Lineage {
                id,
                event: Event::Force,
                ancestry: ancestry.or_of(current),
                ..Lineage::child_of(current, revision)
            },
            Change::Adopt(lineage) if current.is_none_or(Lineage::is_pending) => lineage,
            Change::Adopt(_) => return None,
        };
        Some(next.bounded())
    }
}

fn encode(value: &impl Serialize) -> String {
    format!("{VERSION}{}", serde_json::json!(value))
}

fn decode<T: DeserializeOwned>(text: &str) -> Option<T> {
    serde_json::from_str(text.strip_prefix(VERSION)?).ok()
}

/// The lineage of a store with this row, whose last entry has `term`.
fn current(row: Option<Arc<Lineage>>, term: u64, revision: i64) -> Option<Arc<Lineage>> {
    if term > BOOTSTRAP_TERM {
        return row;
    }
    Some(Arc::new(Lineage::child_of(row.as_deref(), revision)))
}

impl ReadView {
    /// The lineage at this position of the log. A running member uses [`Own::lineage`].
    pub fn lineage(&self) -> Option<Arc<Lineage>> {
        current(self.small.lineage.clone(), self.applied.1, self.revision)
    }

    /// The value of [`Lineage::without_v2`] for data that has no lineage yet. `release` stands in
    /// for a cluster version that is not decided.
    pub fn resembles_etcd_without_v2(&self, release: Option<Version>) -> bool {
        let release = self.cluster_version().decided().or(release);
        release >= Some(Version::new(3, 6, 0)) && self.v2().is_empty()
    }
}

/// The lineage of a stopped member, from its last checkpoint and its log.
pub fn stored(checkpoint: Option<&Recovered>, log: &[Entry]) -> Option<Lineage> {
    let (index, term) = checkpoint.map_or((0, 0), |checkpoint| checkpoint.applied);
    let row = checkpoint.and_then(|checkpoint| checkpoint.tables.get(Table::Cluster, LINEAGE));
    let start = current(row.and_then(Lineage::from_row).map(Arc::new), term, 0);
    let later = log.iter().filter(|entry| entry.index() > index);
    replay(start, 0, later).map(Arc::unwrap_or_clone)
}

/// The fields of an [`InternalRaftRequest`] that concern the lineage. Decoding skips all others.
#[derive(prost::Message)]
struct Excerpt {
    #[prost(message, optional, tag = "1301")]
    cluster_member_attr_set: Option<()>,
    #[prost(string, tag = "20004")]
    lineage: String,
}

/// Computes the lineage after `entries` without applying them. `revision` is the revision before
/// the first entry.
fn replay<'a>(
    mut lineage: Option<Arc<Lineage>>,
    revision: i64,
    entries: impl Iterator<Item = &'a Entry>,
) -> Option<Arc<Lineage>> {
    for entry in entries.filter(|entry| entry.r#type() == EntryType::EntryNormal) {
        let excerpt = Excerpt::decode(entry.data()).unwrap_or_default();
        if let Some(change) = decode::<Change>(&excerpt.lineage)
            && let Some(next) = change.applied_to(lineage.as_deref(), revision)
        {
            lineage = Some(Arc::new(next));
        }

        // Mirrors `State::end_pending_lineage`.
        lineage.take_if(|lineage| {
            lineage.is_pending()
                && (excerpt.cluster_member_attr_set.is_some() || is_v2_publish(entry))
        });
    }
    lineage
}

/// etcd up to 3.5 publishes a member in this form.
fn is_v2_publish(entry: &Entry) -> bool {
    proto::etcdserverpb::Request::decode(entry.data())
        .is_ok_and(|request| request.method() == "PUT" && request.path().ends_with(b"/attributes"))
}

impl State {
    /// Stores the origin at the first leader's first entry, before the revision can change.
    pub(crate) fn record_origin(&mut self, entry: &Entry) {
        let is_first = self.applied.1 <= BOOTSTRAP_TERM && entry.term() > BOOTSTRAP_TERM;
        if is_first && !self.small.members.members.is_empty() {
            let pending = Lineage::child_of(self.small.lineage.as_deref(), self.store.revision);
            self.set_lineage(pending);
        }
    }

    /// Applies an encoded [`Change`]. Like etcd, it skips one that it cannot read.
    pub(crate) fn change_lineage(&mut self, change: &str) {
        if let Some(change) = decode::<Change>(change)
            && let Some(mut next) =
                change.applied_to(self.small.lineage.as_deref(), self.store.revision)
        {
            // The first start after a migration may be forced, and so precede the adoption.
            next.without_v2 |= next.event == Event::Force
                && self.small.lineage.is_none()
                && self.view().resembles_etcd_without_v2(None);
            self.set_lineage(next);
        }
    }

    /// Makes the lineage unknown if the entry that publishes the first member carried no ID. A
    /// later ID would reach only the members that replay the whole log.
    pub(crate) fn end_pending_lineage(&mut self) {
        if self
            .small
            .lineage
            .as_deref()
            .is_some_and(Lineage::is_pending)
        {
            self.tables.remove(Table::Cluster, LINEAGE);
            self.small_mut().lineage = None;
        }
    }

    fn set_lineage(&mut self, lineage: Lineage) {
        self.tables.set(Table::Cluster, LINEAGE, lineage.encode());
        self.small_mut().lineage = Some(Arc::new(lineage));
    }
}
