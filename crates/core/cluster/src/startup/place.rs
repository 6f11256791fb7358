//! Decides whether this process is the member, or runs on a copy of its data.
//!
//! The member is the process at its listed address. The list in a copy may be outdated, so the newest
//! list of any peer counts.

use std::collections::BTreeMap;

use storage::planted;

use super::{Options, Stored};
use crate::identity::Process;
use crate::{RemoteCluster, Survey};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Place {
    /// The listed address leads to this process.
    Listed,
    /// The address in this data leads to this process, but the member has moved since.
    Vacated,
    /// The listed address leads elsewhere. The member may have moved before the list was updated.
    Unlisted,
    /// The original responds at this URL.
    Copy(String),
}

/// The peer URLs that the cluster lists for this member.
#[derive(Clone, Debug, Default)]
pub(super) struct Address {
    stored: Vec<String>,
    pub newest: Vec<String>,
    /// The log index of the list that `newest` is from.
    index: u64,
    /// Whether `stored` and `newest` lead to this process, as far as that is known.
    pub leads_here: BTreeMap<Vec<String>, bool>,
}

impl Address {
    pub(super) fn new(stored: &Stored) -> Address {
        let own = stored
            .members
            .iter()
            .find(|member| member.id == stored.process.member_id);
        let urls = own.map(|own| own.peer_urls().to_vec()).unwrap_or_default();
        Address {
            stored: urls.clone(),
            newest: urls,
            index: stored.members_index,
            leads_here: BTreeMap::new(),
        }
    }

    /// Takes the address from the newest list of this lineage. Returns whether it has changed.
    pub(super) fn update<'a>(
        &mut self,
        me: &Process,
        lists: impl Iterator<Item = &'a RemoteCluster>,
    ) -> bool {
        planted!(CopyTrustsOwnList => return false);
        let before = self.newest.clone();
        for found in lists.filter(|found| me.shares_lineage_with(&found.process())) {
            let applied = found.log.map(|log| log.applied);
            if let Some(index) = applied.filter(|index| *index > self.index)
                && let Some(own) = found
                    .members
                    .iter()
                    .find(|member| member.id == me.member_id)
            {
                self.index = index;
                self.newest = own.peer_urls().to_vec();
            }
        }
        self.newest != before
    }

    /// The next URLs to locate: [`Address::place`] needs to know whether they lead to this process.
    pub(super) fn unlocated(&self) -> Option<&Vec<String>> {
        let next = match self.leads_here.get(&self.newest) {
            Some(true) => return None,
            Some(false) => &self.stored,
            None => &self.newest,
        };
        Some(next).filter(|urls| !urls.is_empty() && !self.leads_here.contains_key(*urls))
    }

    /// `is_alone`: see [`Stored::is_alone`].
    pub(super) fn place(
        &self,
        options: &Options,
        me: &Process,
        is_alone: bool,
        survey: &Survey,
    ) -> Place {
        for (url, found) in survey
            .clusters()
            .filter(|(url, _)| self.newest.contains(url))
        {
            let other = found.process();
            if me.incarnation != 0 && other.incarnation == me.incarnation {
                return Place::Listed;
            }

            // etcd does not report its member ID.
            let has_own_ids =
                other.cluster_id == me.cluster_id && [0, me.member_id].contains(&other.member_id);
            // Without peers, a copy can disturb only the backups, even if it has a new lineage.
            let would_interfere = if is_alone {
                options.repository.is_some()
                    && found
                        .log
                        .is_some_and(|log| log.repository == options.repository)
            } else {
                me.shares_lineage_with(&other)
            };
            if has_own_ids && would_interfere {
                return Place::Copy(url.clone());
            }
        }

        // One URL in common suffices, because the member may have gained a second URL.
        let mut here = self
            .leads_here
            .iter()
            .filter(|(_, leads_here)| **leads_here)
            .flat_map(|(urls, _)| urls)
            .peekable();
        if here.peek().is_none() {
            Place::Unlisted
        } else if here.any(|url| self.newest.contains(url)) {
            Place::Listed
        } else {
            Place::Vacated
        }
    }
}
