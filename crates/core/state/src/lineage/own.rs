//! The lineage that a member announces. It differs from that of the member's view while the member
//! replays old entries.

use std::sync::Arc;

use proto::raftpb::Entry;

use super::{Lineage, Tag, replay};
use crate::ReadView;

#[derive(Clone, Debug, Default)]
pub struct Own {
    member_id: u64,
    /// The commit index at startup. `at_start` is the lineage at that index.
    committed: u64,
    at_start: Option<Arc<Lineage>>,
}

impl Own {
    /// `committed` are the committed entries that follow `view`. `is_listed` says whether this
    /// member is in the member list after those entries.
    pub fn new(member_id: u64, view: &ReadView, committed: &[Entry], is_listed: bool) -> Own {
        let at_start = replay(view.lineage(), view.revision(), committed.iter());
        Own {
            member_id,
            committed: committed.last().map_or(view.applied().0, Entry::index),
            at_start: at_start.filter(|_| is_listed),
        }
    }

    /// The lineage of the data that the member has opened.
    pub fn at_start(&self) -> Option<&Lineage> {
        self.at_start.as_deref()
    }

    /// Whether `view` lacks entries that were committed before the start.
    pub fn is_replaying(&self, view: &ReadView) -> bool {
        view.applied().0 < self.committed
    }

    /// The lineage of the member, whose newest view is `view`.
    pub fn lineage(&self, view: &ReadView) -> Option<Arc<Lineage>> {
        if self.is_replaying(view) {
            return self.at_start.clone();
        }

        // The entries before a member's own addition may belong to a parent lineage.
        let members = view.members();
        let has_joined =
            members.get(self.member_id).is_some() || members.removed.contains(&self.member_id);
        view.lineage().filter(|_| has_joined)
    }

    pub fn tag(&self, view: &ReadView) -> Tag {
        Tag::of(self.lineage(view).as_deref())
    }
}
