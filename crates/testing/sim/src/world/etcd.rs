//! A time in which etcd 3.7 belongs to the cluster, and the time after it.
//!
//! etcd has no v2 store. It publishes itself in another form, and its snapshots come with a store
//! that is made up. The server refuses v2 calls meanwhile. Here the members with odd ids send such
//! snapshots, and each v2 call makes a member publish itself as etcd does at its start.

use proto::etcdserverpb as pb;
use state::membership;

use super::World;
use crate::checker::history::Outcome;

impl World {
    /// Whether the snapshot that a member sends now has etcd's form.
    pub(super) fn sends_as_etcd(&mut self, member: usize) -> bool {
        let left_at = self.etcd_left_at;
        let view = &self.life(member).view;
        // Only a member that has published itself can lead.
        view.v2().is_unsettled()
            && left_at.is_none_or(|index| view.applied().0 <= index)
            && member.is_multiple_of(2)
    }

    /// Handles a v2 call at a member that still lists etcd, or would read an index that is not
    /// settled. Returns false if the call can be served.
    pub(super) fn refuses_v2(&mut self, member: usize, op: usize, is_read: bool) -> bool {
        if self.plan.etcd_us == 0 {
            return false;
        }
        let view = self.life(member).view.clone();
        if self.now_us >= self.plan.etcd_us && view.v2().is_unsettled() {
            self.etcd_left_at.get_or_insert(self.ledger.index_last());
        }
        let own = view.members().get(member as u64 + 1);
        match (self.etcd_left_at, own) {
            (None, Some(own)) => {
                let request = pb::InternalRaftRequest {
                    v2: None,
                    ..membership::publish(own.id, &own.name, &own.client_urls)
                };
                self.propose(member, op, request);
            }
            (Some(index), _) if view.applied().0 > index => {
                if !(is_read && view.v2().is_unsettled()) {
                    return false;
                }
                self.answer(member, op, Outcome::Failed);
            }
            _ => self.answer(member, op, Outcome::Failed),
        }
        true
    }

    /// Whether members may still differ in the index of the v2 store.
    pub(super) fn is_v2_unsettled(&self) -> bool {
        let mut lives = self.members().filter_map(|machine| machine.life.as_ref());
        lives.any(|life| life.view.v2().is_unsettled())
    }
}
