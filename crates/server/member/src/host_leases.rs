//! Chooses the IDs of the hosts' leases, so that the ID of an ended lease returns as late as possible.
//!
//! A host has only 65,535 IDs. Every member notes the grants that it applies, and so a host's numbers
//! ascend through all members, without a further write. `docs/internals/formats/hosts.md` lists the
//! cases in which an ID returns.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use hosts::Owner;
use replica::Input;
use state::Fact;

/// Far more than the hosts of a cluster. Beyond it, one is forgotten for each new one.
const HOSTS_MAX: usize = 100_000;
/// The distance up to which a number counts as later than another. Numbers wrap around.
const AHEAD_MAX: u16 = u16::MAX / 2;

/// Locked for microseconds, by the apply thread and by grants.
#[derive(Default)]
pub struct HostLeases(Mutex<Table>);

#[derive(Default)]
struct Table {
    /// The latest number of each host that this member has applied or chosen.
    latest: BTreeMap<Owner, u16>,
    /// The IDs of this member's unfinished grants, and whether a lease with that ID has ended since.
    chosen: BTreeMap<i64, bool>,
}

/// An ID for a new lease. This member chooses it for no other until this is dropped.
pub struct ChosenId<'a> {
    leases: &'a HostLeases,
    pub id: i64,
}

impl HostLeases {
    /// Chooses the first ID after the host's latest that is not `in_use`, after skipping `gap`
    /// numbers. The caller must have passed a read barrier, and `applied` is the index of its view.
    /// `None`: all IDs are in use.
    pub fn choose(
        &self,
        owner: Owner,
        applied: u64,
        gap: u16,
        in_use: impl Fn(i64) -> bool,
    ) -> Option<ChosenId<'_>> {
        let mut table = self.lock();
        // Each grant takes an entry of the log. So if the latest number is unknown, the index is
        // ahead of it, unless the log has wrapped around since the host's numbers began.
        let latest = table.latest.get(&owner).copied();
        let latest = latest.unwrap_or(applied as u16).wrapping_add(gap);

        let mut numbers = (1..=u16::MAX).map(|step| latest.wrapping_add(step));
        let number = numbers.find(|&number| {
            let id = owner.lease(number);
            number != 0 && !table.chosen.contains_key(&id) && !in_use(id)
        })?;
        let id = owner.lease(number);
        table.set_latest(owner, number);
        table.chosen.insert(id, false);
        Some(ChosenId { leases: self, id })
    }

    /// Follows the reports of the apply worker. Call it before their view is published.
    pub(crate) fn learn(&self, report: &Input) {
        match report {
            Input::Applied(done) => done.facts.iter().for_each(|fact| self.note(fact)),
            Input::Installed(_) => self.skip_entries(),
            _ => {}
        }
    }

    fn note(&self, fact: &Fact) {
        let (Fact::LeaseGranted { id, .. } | Fact::LeaseRevoked { id }) = *fact else {
            return;
        };
        let Some(owner) = Owner::of_lease(id).filter(|owner| id != owner.permanent_lease()) else {
            return;
        };

        let mut table = self.lock();
        if let Fact::LeaseRevoked { .. } = fact {
            table.chosen.entry(id).and_modify(|ended| *ended = true);
            return;
        }
        // Concurrent grants can be applied in another order than they were chosen.
        let number = Owner::number_of(id);
        let latest = table.latest.get(&owner);
        if latest.is_none_or(|latest| number.wrapping_sub(*latest) <= AHEAD_MAX) {
            table.set_latest(owner, number);
        }
    }

    /// A snapshot skips grants, whose numbers would be the next ones after those in the table.
    fn skip_entries(&self) {
        self.lock().latest.clear();
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Table {
    fn set_latest(&mut self, owner: Owner, number: u16) {
        if self.latest.len() >= HOSTS_MAX && !self.latest.contains_key(&owner) {
            self.latest.pop_first();
        }
        self.latest.insert(owner, number);
    }
}

impl ChosenId<'_> {
    /// Whether a lease with this ID has ended since the choice. Another member has then chosen it at
    /// the same time, and was faster.
    pub fn has_ended(&self) -> bool {
        self.leases.lock().chosen.get(&self.id) == Some(&true)
    }
}

impl Drop for ChosenId<'_> {
    fn drop(&mut self) {
        self.leases.lock().chosen.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn owner() -> Owner {
        hosts::HostId::parse("apps/app7").unwrap().owner().unwrap()
    }

    fn granted(id: i64) -> Fact {
        Fact::LeaseGranted { id, ttl_s: 60 }
    }

    fn next(leases: &HostLeases, applied: u64) -> u16 {
        Owner::number_of(leases.choose(owner(), applied, 0, |_| false).unwrap().id)
    }

    #[test]
    fn all_ids_of_a_host_are_used_through_any_member_before_one_returns() {
        let members: [HostLeases; 3] = Default::default();
        let mut seen = BTreeSet::from([owner().permanent_lease()]);
        for applied in 0..u64::from(u16::MAX) {
            let through = &members[applied.count_ones() as usize % 3];
            let id = owner().lease(next(through, 60_000 + 7 * applied));
            assert!(seen.insert(id), "{id:x} returns after {applied} grants");
            members.iter().for_each(|it| it.note(&granted(id)));
        }
    }

    #[test]
    fn live_leases_and_unfinished_grants_are_skipped() {
        let leases = HostLeases::default();
        let is_live = |id| id != owner().lease(5);
        let chosen = leases.choose(owner(), 9, 0, is_live).unwrap();
        assert_eq!(chosen.id, owner().lease(5));
        assert!(leases.choose(owner(), 9, 0, is_live).is_none());
    }

    #[test]
    fn a_late_grant_does_not_set_the_numbers_back() {
        let leases = HostLeases::default();
        for number in [u16::MAX - 1, 3, u16::MAX] {
            leases.note(&granted(owner().lease(number)));
        }
        assert_eq!(next(&leases, 0), 4);
    }

    #[test]
    fn after_a_snapshot_the_numbers_continue_from_the_index() {
        let leases = HostLeases::default();
        leases.note(&granted(owner().lease(10)));
        leases.skip_entries();
        leases.note(&granted(owner().permanent_lease()));
        assert_eq!(next(&leases, 500), 501);
    }

    #[test]
    fn an_id_that_another_member_has_granted_and_revoked_meanwhile_is_noticed() {
        let leases = HostLeases::default();
        let chosen = leases.choose(owner(), 0, 0, |_| false).unwrap();
        leases.note(&granted(chosen.id));
        assert!(!chosen.has_ended());
        leases.note(&Fact::LeaseRevoked { id: chosen.id });
        assert!(chosen.has_ended());
    }
}
