//! Tracks the expiry of leases. Only the leader runs the clocks; the other members keep the list,
//! so that a new leader can start them.
//!
//! The queue has each lease once, ordered by the time at which the leader must check it. A renewal
//! only moves the lease's deadline, so it costs one lookup; when the leader reaches the lease, it
//! requeues it at the new deadline. All work is done in slices of bounded size:
//! [`Leases::next_us`] says when the next one is due.
//!
//! A lease never expires early. The leader starts its clock after the response to the grant. A new
//! leader restarts the clock with the remaining time, and adds an election timeout (upstream
//! `Promote`). Pauses of the leader extend a lease by a bounded time ([`super::pauses`]). A pause
//! changes no lease: the extension is added whenever a deadline is read.
//!
//! # Checkpoints
//!
//! A new leader knows the time left only as far as it is in the log. So the leader proposes a
//! checkpoint for each lease whose time in the log is longer than its true time by more than
//! [`Leases::checkpoint_us`]. After such a checkpoint, a renewal must be in the log too, or the next
//! leader would end the lease early. A checkpoint with a remaining time of 0 stands for a renewal.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;

use storage::planted;

use super::pauses::{PauseMark, Pauses};
use crate::Now;

/// Maximum number of revokes that are proposed and not yet applied, so that many expiring leases
/// don't starve the requests of clients. The next ones follow as soon as these are applied.
const REVOKES_MAX: usize = 1_000;
/// Time after which a revoke that was not applied is proposed again.
const RETRY_US: u64 = 3_000_000;
/// Maximum number of leases that one call of [`Leases::expired`] checks. Takes a few milliseconds.
const LOOKS_MAX: usize = 8_192;
/// Pause between two slices in which a new leader puts the leases into its queue.
const SLICE_PAUSE_US: u64 = 5_000;
/// Most leases in one checkpoint. Source: upstream `maxLeaseCheckpointBatchSize`.
const CHECKPOINTS_MAX: usize = 1_000;

/// The `queued_us` of a lease that has left the queue, because its revoke is proposed.
const REVOKING: u64 = u64::MAX;

#[derive(Debug)]
struct Clock {
    ttl_s: i64,
    /// Remaining time from the last checkpoint; 0: the whole TTL.
    remaining_s: i64,
    /// Without the extension for pauses. Valid only if `started_in` is the current leadership; see
    /// [`Lead::deadline_us`].
    deadline_us: u64,
    /// The pauses after this mark extend the deadline. Valid whenever `deadline_us` is.
    renewed: PauseMark,
    /// Place in the queue, or [`REVOKING`]. Valid only if `queued_in` is the current leadership.
    queued_us: u64,
    started_in: u32,
    queued_in: u32,
    /// The log may have a checkpoint with a remaining time, and no renewal after it.
    is_shortened: bool,
}

/// All leases of the cluster, with their deadlines.
#[derive(Debug)]
pub(super) struct Leases {
    clocks: BTreeMap<i64, Clock>,
    /// `None` while another member leads.
    lead: Option<Lead>,
    /// Number of times that this member became leader.
    leaderships: u32,
    /// False if the log has the whole TTL of every lease.
    may_be_shortened: bool,
    extend_us: u64,
    checkpoint_us: u64,
}

/// The clocks of a leader. They start in O(1), whatever the number of leases.
#[derive(Debug)]
struct Lead {
    number: u32,
    since_us: u64,
    extend_us: u64,
    pauses: Pauses,
    /// Each lease once, ordered by the time of its next check.
    queue: BTreeSet<(u64, i64)>,
    /// Leases from this id on are not in the queue yet, and the time of the next slice.
    unqueued: Option<(i64, u64)>,
    /// Leases with a revoke that was proposed and not yet applied, and when it is proposed again.
    revoking: BTreeMap<i64, u64>,
    /// `revoking`, ordered by time. It may contain revokes that are applied, but not at the front.
    retries: VecDeque<(u64, i64)>,
    /// Log entries that revoke leases and are not yet applied: for each lease the last one.
    logged: BTreeMap<i64, u64>,
    /// The lease at which the search for due checkpoints resumes, and the time of its last slice.
    checked: (i64, u64),
}

impl Lead {
    fn deadline_us(&self, clock: &Clock) -> u64 {
        let (deadline_us, renewed) = if clock.started_in == self.number {
            (clock.deadline_us, clock.renewed)
        } else {
            (self.inherited_deadline_us(clock), PauseMark::default())
        };
        deadline_us.saturating_add(self.pauses.extension_us(renewed))
    }

    /// The deadline, without pauses, of a lease that was not renewed in this leadership.
    fn inherited_deadline_us(&self, clock: &Clock) -> u64 {
        let seconds = if clock.remaining_s > 0 {
            clock.remaining_s
        } else {
            clock.ttl_s
        };
        let deadline_us = self
            .since_us
            .saturating_add(micros(seconds))
            .saturating_add(self.extend_us);
        planted!(LeaseClocksRunOn: deadline_us = deadline_us.min(clock.deadline_us));
        deadline_us
    }

    /// Stores an inherited deadline, so that a checkpoint no longer changes it. This is no renewal,
    /// and so allows no further extension.
    fn pin_deadline(&self, clock: &mut Clock) {
        if clock.started_in != self.number {
            clock.deadline_us = self.inherited_deadline_us(clock);
            clock.renewed = PauseMark::default();
            clock.started_in = self.number;
        }
    }

    /// Sets the deadline of a lease that is granted or renewed now. Requeues the lease only if it
    /// expires before its next check.
    fn set_deadline(&mut self, id: i64, clock: &mut Clock, deadline_us: u64) {
        clock.deadline_us = deadline_us;
        clock.renewed = self.pauses.mark();
        clock.started_in = self.number;
        self.requeue_if_earlier(id, clock);
    }

    fn requeue_if_earlier(&mut self, id: i64, clock: &mut Clock) {
        let deadline_us = self.deadline_us(clock);
        let is_queued = clock.queued_in == self.number && clock.queued_us != REVOKING;
        if is_queued && deadline_us < clock.queued_us {
            let was_queued = self.queue.remove(&(clock.queued_us, id));
            assert!(
                was_queued,
                "lease {id:016x} is not at its place in the queue"
            );
            self.put(id, clock, deadline_us);
        }
    }

    fn put(&mut self, id: i64, clock: &mut Clock, at_us: u64) {
        clock.queued_us = at_us;
        clock.queued_in = self.number;
        self.queue.insert((at_us, id));
    }
}

/// Result of [`Leases::renew`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// Renewed for so many seconds.
    Done(i64),
    /// Renewed, but a checkpoint with a remaining time of 0 must be applied before the answer.
    NeedsCheckpoint,
    /// Its time is up, but a new leader would restart it until its revocation is committed.
    Expiring,
    /// The lease does not exist.
    Gone,
}

impl Leases {
    pub(crate) fn new(extend_us: u64, checkpoint_us: u64) -> Self {
        Leases {
            clocks: BTreeMap::new(),
            lead: None,
            leaderships: 0,
            may_be_shortened: false,
            extend_us,
            checkpoint_us,
        }
    }

    pub(crate) fn known(&mut self, id: i64, ttl_s: i64, remaining_s: i64) {
        self.may_be_shortened |= remaining_s > 0;
        let clock = Clock {
            ttl_s,
            remaining_s,
            deadline_us: u64::MAX,
            renewed: PauseMark::default(),
            queued_us: 0,
            started_in: 0,
            queued_in: 0,
            is_shortened: false,
        };
        let old = self.clocks.insert(id, clock);
        assert!(old.is_none(), "lease {id:016x} has two clocks");
    }

    pub(crate) fn granted(&mut self, now: Now, id: i64, ttl_s: i64) {
        self.known(id, ttl_s, 0);
        if let (Some(lead), Some(clock)) = (&mut self.lead, self.clocks.get_mut(&id)) {
            let deadline_us = now.monotonic_us.saturating_add(micros(ttl_s));
            lead.set_deadline(id, clock, deadline_us);
            lead.put(id, clock, deadline_us);
        }
    }

    pub(crate) fn revoked(&mut self, id: i64) {
        let Some(clock) = self.clocks.remove(&id) else {
            return;
        };
        if let Some(lead) = &mut self.lead {
            lead.revoking.remove(&id);
            lead.forget_retries();
            if clock.queued_in == lead.number {
                let was_queued = lead.queue.remove(&(clock.queued_us, id));
                assert!(
                    was_queued || clock.queued_us == REVOKING,
                    "lease {id:016x} is not at its place in the queue"
                );
            }
        }
    }

    pub(crate) fn checkpointed(&mut self, now: Now, id: i64, remaining_s: i64) {
        let Some(clock) = self.clocks.get_mut(&id) else {
            return;
        };
        clock.remaining_s = remaining_s;
        self.may_be_shortened |= remaining_s > 0;
        clock.is_shortened = remaining_s > 0;
        let Some(lead) = &mut self.lead else {
            return;
        };

        // A renewal that is applied after the revocation was proposed cannot save the lease.
        if remaining_s == 0 && !lead.revoking.contains_key(&id) {
            // The previous leader may have confirmed this renewal to its client.
            let renewed_us = now.monotonic_us.saturating_add(micros(clock.ttl_s));
            let deadline_us = lead.deadline_us(clock).max(renewed_us);
            lead.set_deadline(id, clock, deadline_us);
        } else {
            lead.pin_deadline(clock);
            lead.requeue_if_earlier(id, clock);
        }
    }

    /// Notes that this leader's log has an entry that revokes the lease, which may not exist yet.
    pub(crate) fn revoke_logged(&mut self, id: i64, index: u64) {
        if let Some(lead) = &mut self.lead {
            lead.logged.insert(id, index);
        }
    }

    /// Notes that all entries up to `index` are applied.
    pub(crate) fn applied(&mut self, index: u64) {
        if let Some(lead) = &mut self.lead {
            lead.logged.retain(|_, logged| *logged > index);
        }
    }

    /// Whether the lease exists, and no entry of this leader that is not applied revokes it.
    pub(crate) fn is_certain(&self, id: i64) -> bool {
        let lead = self.lead.as_ref();
        self.clocks.contains_key(&id) && lead.is_some_and(|lead| !lead.logged.contains_key(&id))
    }

    /// Starts the time of every lease: the remaining time, plus an election timeout for the time
    /// without a leader.
    pub(crate) fn promote(&mut self, now: Now) {
        self.leaderships += 1;
        self.lead = Some(Lead {
            number: self.leaderships,
            since_us: now.monotonic_us,
            extend_us: self.extend_us,
            pauses: Pauses::default(),
            queue: BTreeSet::new(),
            unqueued: Some((i64::MIN, now.monotonic_us)),
            revoking: BTreeMap::new(),
            retries: VecDeque::new(),
            logged: BTreeMap::new(),
            checked: (i64::MIN, now.monotonic_us),
        });
    }

    /// Notes a pause of the process that has just ended.
    pub(crate) fn paused(&mut self, pause_us: u64) {
        if let Some(lead) = &mut self.lead {
            lead.pauses.add(pause_us);
        }
    }

    pub(crate) fn demote(&mut self) {
        planted!(OldLeaderRevokesLeases => return);
        self.lead = None;
    }

    /// Time at which [`Leases::expired`] has something to do, in microseconds of the same clock.
    /// `None`: not before a lease is granted or a revoke is applied.
    pub(crate) fn next_us(&self) -> Option<u64> {
        let lead = self.lead.as_ref()?;
        let slice_us = lead.unqueued.map(|(_, at_us)| at_us);
        let retry_us = lead.retries.front().map(|(at_us, _)| *at_us);
        let expiry = lead.queue.first().filter(|_| lead.may_revoke());
        let expiry_us = expiry.map(|(at_us, _)| *at_us);
        slice_us.into_iter().chain(retry_us).chain(expiry_us).min()
    }

    /// Leases to revoke now, each at most once per [`RETRY_US`].
    pub(crate) fn expired(&mut self, now: Now) -> Vec<i64> {
        let now_us = now.monotonic_us;
        let Some(lead) = &mut self.lead else {
            return Vec::new();
        };

        lead.queue_slice(&mut self.clocks, now_us);
        lead.queue_lost(&mut self.clocks, now_us);
        assert!(
            lead.queue.len() + lead.revoking.len() <= self.clocks.len(),
            "a lease is queued twice"
        );

        let mut expired = Vec::new();
        for _ in 0..LOOKS_MAX {
            let Some(&(at_us, id)) = lead.queue.first() else {
                break;
            };
            if at_us > now_us || !lead.may_revoke() {
                break;
            }

            lead.queue.pop_first();
            let clock = self.clocks.get_mut(&id);
            let clock = clock.expect("the queue has only leases that exist");
            assert_eq!((clock.queued_in, clock.queued_us), (lead.number, at_us));
            let deadline_us = lead.deadline_us(clock);
            if deadline_us > now_us {
                // The lease was renewed, or extended by a pause, since it was queued.
                lead.put(id, clock, deadline_us);
                continue;
            }

            clock.queued_us = REVOKING;
            let old = lead.revoking.insert(id, now_us + RETRY_US);
            assert!(old.is_none(), "lease {id:016x} is being revoked already");
            lead.retries.push_back((now_us + RETRY_US, id));
            expired.push(id);
        }
        expired
    }

    /// Leases whose remaining time in the log is too long, with the seconds that they have left.
    /// Each call checks a share of the leases, so that all are checked once in every
    /// [`Leases::checkpoint_us`].
    pub(crate) fn checkpoints(&mut self, now: Now) -> Vec<(i64, i64)> {
        let now_us = now.monotonic_us;
        let Some(lead) = &mut self.lead else {
            return Vec::new();
        };

        let (from, last_us) = lead.checked;
        let elapsed_us = now_us.saturating_sub(last_us).min(self.checkpoint_us);
        let share = self.clocks.len() as u64 * elapsed_us / self.checkpoint_us.max(1);
        let share = (share as usize + 1).min(CHECKPOINTS_MAX);

        let mut due = Vec::new();
        let mut next = i64::MIN;
        for (count, (id, clock)) in self.clocks.range_mut(from..).enumerate() {
            if count == share {
                next = *id;
                break;
            }
            let deadline_us = lead.deadline_us(clock);
            let known_s = match clock.remaining_s {
                0 => clock.ttl_s,
                remaining_s => remaining_s,
            };
            let left_us = deadline_us.saturating_sub(now_us);
            if left_us > 0 && left_us + self.checkpoint_us <= micros(known_s) {
                lead.pin_deadline(clock);
                clock.is_shortened = true;
                due.push((*id, left_us.div_ceil(1_000_000) as i64));
            }
        }
        assert!(
            due.iter().all(|(_, left_s)| *left_s > 0),
            "a checkpoint would renew a lease"
        );

        lead.checked = (next, now_us);
        due
    }

    /// Some of the leases whose time in the log is not the whole TTL, each with the remaining time 0.
    pub(crate) fn shortened(&mut self) -> Vec<(i64, i64)> {
        if !self.may_be_shortened {
            return Vec::new();
        }
        let shortened = self
            .clocks
            .iter()
            .filter(|(_, clock)| clock.remaining_s > 0);
        let ids = shortened.take(CHECKPOINTS_MAX).map(|(id, _)| (*id, 0));
        let ids: Vec<_> = ids.collect();
        self.may_be_shortened = !ids.is_empty();
        ids
    }

    pub(crate) fn renew(&mut self, now: Now, id: i64) -> Renewal {
        let (Some(lead), Some(clock)) = (&mut self.lead, self.clocks.get_mut(&id)) else {
            return Renewal::Gone;
        };
        // A revoke may already be in the log, so the lease can't be renewed any more.
        if lead.deadline_us(clock) <= now.monotonic_us {
            return Renewal::Expiring;
        }
        let deadline_us = now.monotonic_us.saturating_add(micros(clock.ttl_s));
        lead.set_deadline(id, clock, deadline_us);
        if clock.remaining_s > 0 || clock.is_shortened {
            Renewal::NeedsCheckpoint
        } else {
            Renewal::Done(clock.ttl_s)
        }
    }

    /// Granted TTL in seconds, unless the lease is being revoked.
    pub(crate) fn ttl_s(&self, id: i64) -> Option<i64> {
        if self
            .lead
            .as_ref()
            .is_some_and(|lead| lead.revoking.contains_key(&id))
        {
            return None;
        }
        self.clocks.get(&id).map(|clock| clock.ttl_s)
    }

    pub(crate) fn time(&self, now: Now, id: i64) -> Option<(i64, i64)> {
        let clock = self.clocks.get(&id)?;
        let deadline_us = match &self.lead {
            Some(lead) => lead.deadline_us(clock),
            None => u64::MAX,
        };
        let left_us = deadline_us.saturating_sub(now.monotonic_us);
        Some((
            clock.ttl_s,
            i64::try_from(left_us / 1_000_000).unwrap_or(i64::MAX),
        ))
    }
}

impl Lead {
    fn may_revoke(&self) -> bool {
        self.revoking.len() < REVOKES_MAX
    }

    fn forget_retries(&mut self) {
        while let Some((at_us, id)) = self.retries.front()
            && self.revoking.get(id) != Some(at_us)
        {
            self.retries.pop_front();
        }
    }

    /// Requeues the leases whose revoke was not applied in time, and so is presumed lost.
    fn queue_lost(&mut self, clocks: &mut BTreeMap<i64, Clock>, now_us: u64) {
        while let Some(&(at_us, id)) = self.retries.front()
            && at_us <= now_us
        {
            self.revoking.remove(&id);
            self.forget_retries();
            let clock = clocks.get_mut(&id);
            let clock = clock.expect("a lease is being revoked only while it exists");
            assert_eq!(clock.queued_us, REVOKING);
            let deadline_us = self.deadline_us(clock);
            self.put(id, clock, deadline_us);
        }
    }

    /// Queues the next slice of the leases that predate this leadership. Queuing a million of them
    /// takes less time than the shortest TTL.
    fn queue_slice(&mut self, clocks: &mut BTreeMap<i64, Clock>, now_us: u64) {
        let Some((from, at_us)) = self.unqueued else {
            return;
        };
        if at_us > now_us {
            return;
        }

        let mut last = None;
        for (id, clock) in clocks.range_mut(from..).take(LOOKS_MAX) {
            last = Some(*id);
            if clock.queued_in != self.number {
                let deadline_us = self.deadline_us(clock);
                self.put(*id, clock, deadline_us);
            }
        }

        let next = last.and_then(|last| {
            let mut rest = clocks.range((Bound::Excluded(last), Bound::Unbounded));
            rest.next().map(|(id, _)| *id)
        });
        self.unqueued = next.map(|next| (next, now_us + SLICE_PAUSE_US));
    }
}

fn micros(seconds: i64) -> u64 {
    u64::try_from(seconds)
        .unwrap_or(0)
        .saturating_mul(1_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000;
    const CHECKPOINT: u64 = 300 * SECOND;

    fn at(us: u64) -> Now {
        Now::at(us)
    }

    fn follower() -> Leases {
        Leases::new(SECOND, CHECKPOINT)
    }

    fn leader() -> Leases {
        let mut leases = follower();
        leases.promote(at(0));
        leases
    }

    /// Calls `expired` whenever it wants to be called. Returns the first time at which it revoked a
    /// lease.
    fn expiry(leases: &mut Leases, until: u64) -> Option<u64> {
        while let Some(next_us) = leases.next_us().filter(|next_us| *next_us < until) {
            if !leases.expired(at(next_us)).is_empty() {
                return Some(next_us);
            }
        }
        None
    }

    #[test]
    fn a_lease_expires_exactly_at_its_time() {
        for ttl in [1, 2, 60, 200, 1000] {
            let mut leases = leader();
            leases.granted(at(30_001), 7, ttl);
            let due = 30_001 + ttl as u64 * SECOND;
            assert_eq!(expiry(&mut leases, u64::MAX), Some(due), "ttl {ttl}");
        }
    }

    #[test]
    fn keeping_alive_moves_the_end() {
        let mut leases = leader();
        leases.granted(at(0), 7, 2);
        assert_eq!(leases.renew(at(SECOND), 7), Renewal::Done(2));
        assert_eq!(expiry(&mut leases, u64::MAX), Some(3 * SECOND));
    }

    #[test]
    fn a_lease_whose_time_is_up_can_not_be_renewed() {
        let mut leases = leader();
        leases.granted(at(0), 7, 2);
        assert_eq!(leases.renew(at(2 * SECOND), 7), Renewal::Expiring);
        leases.revoked(7);
        assert_eq!(leases.renew(at(2 * SECOND), 7), Renewal::Gone);
    }

    #[test]
    fn a_logged_renewal_does_not_revive_a_lease_that_is_being_revoked() {
        let mut leases = leader();
        leases.granted(at(0), 7, 2);
        assert_eq!(leases.expired(at(2 * SECOND)), [7]);
        leases.checkpointed(at(3 * SECOND), 7, 0);
        assert_eq!(leases.ttl_s(7), None);
        assert_eq!(leases.renew(at(3 * SECOND), 7), Renewal::Expiring);
    }

    #[test]
    fn a_revoke_that_is_not_applied_is_proposed_again() {
        let mut leases = leader();
        leases.granted(at(0), 7, 1);
        assert_eq!(expiry(&mut leases, 10 * SECOND), Some(SECOND));
        let again = expiry(&mut leases, 10 * SECOND);
        assert_eq!(again, Some(SECOND + RETRY_US));
        leases.revoked(7);
        assert_eq!(leases.next_us(), None);
    }

    #[test]
    fn a_new_leader_grants_every_lease_its_time_and_an_election_timeout() {
        let mut leases = follower();
        leases.known(7, 5, 0);
        leases.known(8, 900, 3);
        leases.promote(at(100 * SECOND));
        assert_eq!(leases.time(at(100 * SECOND), 7), Some((5, 6)));
        assert_eq!(expiry(&mut leases, u64::MAX), Some(104 * SECOND));
        assert_eq!(expiry(&mut leases, u64::MAX), Some(106 * SECOND));
    }

    #[test]
    fn a_member_that_does_not_lead_expires_nothing() {
        let mut leases = leader();
        leases.granted(at(0), 7, 1);
        leases.demote();
        assert_eq!(expiry(&mut leases, u64::MAX), None);
        assert_eq!(leases.renew(at(0), 7), Renewal::Gone);
    }

    #[test]
    fn so_many_revokes_are_under_way_and_the_next_follow_when_these_are_applied() {
        let mut leases = leader();
        (0..2_500).for_each(|id| leases.granted(at(0), id, 1));
        let mut sizes = Vec::new();
        while leases.next_us().is_some() {
            let expired = leases.expired(at(SECOND));
            assert!(expired.len() == REVOKES_MAX || leases.next_us() != Some(SECOND));
            sizes.push(expired.len());
            expired.into_iter().for_each(|id| leases.revoked(id));
        }
        assert_eq!(sizes, [1_000, 1_000, 500]);
    }

    #[test]
    fn a_million_leases_never_need_a_long_step() {
        const COUNT: i64 = 1_000_000;
        let mut leases = follower();
        (0..COUNT).for_each(|id| leases.known(id, 2 + id % 1000, 0));
        leases.promote(at(0));
        let mut slices = 0;
        while let Some((_, at_us)) = leases.lead.as_ref().and_then(|lead| lead.unqueued) {
            let before = leases.lead.as_ref().map_or(0, |lead| lead.queue.len());
            leases.expired(at(at_us));
            let after = leases.lead.as_ref().map_or(0, |lead| lead.queue.len());
            assert!(after - before <= LOOKS_MAX);
            slices = at_us;
        }
        assert!(
            slices < 2 * SECOND,
            "all are queued before the first is due"
        );
        assert_eq!(leases.renew(at(SECOND), COUNT - 1), Renewal::Done(1001));
    }

    #[test]
    fn a_pause_leaves_the_queue_to_slices_of_bounded_size() {
        let count = 3 * LOOKS_MAX;
        let mut leases = leader();
        (0..count as i64).for_each(|id| leases.granted(at(0), id, 5));
        leases.paused(60 * SECOND);

        let due = |leases: &Leases| {
            let queue = &leases.lead.as_ref().expect("it leads").queue;
            queue.range(..(61 * SECOND, 0)).count()
        };
        for slices in 0..3 {
            assert_eq!(due(&leases), count - slices * LOOKS_MAX);
            assert!(leases.expired(at(61 * SECOND)).is_empty());
        }
        assert_eq!(expiry(&mut leases, u64::MAX), Some(65 * SECOND));
    }

    #[test]
    fn a_pause_does_not_revive_an_expired_lease() {
        let mut leases = leader();
        leases.granted(at(0), 7, 2);
        assert_eq!(leases.expired(at(2 * SECOND)), [7]);
        leases.paused(60 * SECOND);
        assert_eq!(leases.renew(at(62 * SECOND), 7), Renewal::Expiring);
    }

    #[test]
    fn checkpoints_allow_no_further_extension_for_pauses() {
        for is_inherited in [false, true] {
            let mut leases = follower();
            if is_inherited {
                leases.known(7, 1000, 0);
                leases.promote(at(0));
            } else {
                leases.promote(at(0));
                leases.granted(at(SECOND), 7, 1000);
            }

            let mut written = 0;
            for second in (10..1000).step_by(10) {
                leases.paused(9 * SECOND);
                written += checkpoints(&mut leases, second, 1).len();
            }
            assert_eq!(written, 3);
            assert_eq!(expiry(&mut leases, u64::MAX), Some(1019 * SECOND));
        }
    }

    #[test]
    fn a_renewal_is_uncertain_only_behind_a_revoke() {
        let mut leases = leader();
        leases.granted(at(0), 7, 9);
        assert!(leases.is_certain(7) && !leases.is_certain(8));
        leases.revoke_logged(7, 5);
        leases.applied(4);
        assert!(!leases.is_certain(7));
        leases.applied(5);
        assert!(leases.is_certain(7), "the revoke was rejected");
    }

    /// Another member has applied both entries, so its clients know that the lease is gone.
    #[test]
    fn a_revoke_that_is_logged_before_the_grant_is_applied_counts() {
        let mut leases = leader();
        leases.revoke_logged(7, 5);
        leases.granted(at(0), 7, 9);
        leases.applied(4);
        assert!(!leases.is_certain(7));
    }

    #[test]
    fn lost_revokes_do_not_keep_the_others_from_ending() {
        let mut leases = leader();
        (0..1_500).for_each(|id| leases.granted(at(0), id, 1));
        assert_eq!(leases.expired(at(SECOND)).len(), REVOKES_MAX);
        let mut ended = 0;
        while let Some(next_us) = leases.next_us() {
            assert!(next_us <= SECOND + RETRY_US);
            let expired = leases.expired(at(next_us));
            ended += expired.len();
            expired.into_iter().for_each(|id| leases.revoked(id));
        }
        assert_eq!(ended, 1_500);
    }

    #[test]
    fn a_lease_ends_in_time_even_if_a_renewal_makes_it_end_earlier() {
        let mut leases = follower();
        leases.known(7, 5, 0);
        leases.promote(at(0));
        leases.expired(at(0));
        // The new leader had added an election timeout.
        assert_eq!(leases.renew(at(100), 7), Renewal::Done(5));
        assert_eq!(expiry(&mut leases, u64::MAX), Some(5 * SECOND + 100));
    }

    /// The leader's checkpoints, for `seconds` seconds.
    fn checkpoints(leases: &mut Leases, from_s: u64, seconds: u64) -> Vec<(u64, i64, i64)> {
        let mut all = Vec::new();
        for second in from_s..from_s + seconds {
            for (id, left_s) in leases.checkpoints(at(second * SECOND)) {
                leases.checkpointed(at(second * SECOND), id, left_s);
                all.push((second, id, left_s));
            }
        }
        all
    }

    #[test]
    fn the_time_left_is_in_the_log_with_an_error_of_five_minutes() {
        let mut leases = leader();
        leases.granted(at(0), 7, 1000);
        leases.granted(at(0), 8, 300);
        let found = checkpoints(&mut leases, 0, 999);
        assert_eq!(found, [(300, 7, 700), (600, 7, 400), (900, 7, 100)]);
        // The next leader goes on from there.
        leases.promote(at(1000 * SECOND));
        assert_eq!(leases.time(at(1000 * SECOND), 7), Some((1000, 101)));
    }

    #[test]
    fn a_renewal_after_a_checkpoint_must_be_in_the_log() {
        let mut leases = leader();
        leases.granted(at(0), 7, 1000);
        let now = at(400 * SECOND);
        assert_eq!(leases.checkpoints(now), [(7, 600)]);
        // The checkpoint is proposed, but not applied.
        assert_eq!(leases.renew(now, 7), Renewal::NeedsCheckpoint);
        leases.checkpointed(now, 7, 600);
        assert_eq!(leases.renew(now, 7), Renewal::NeedsCheckpoint);
        leases.checkpointed(now, 7, 0);
        assert_eq!(leases.renew(now, 7), Renewal::Done(1000));
    }

    #[test]
    fn the_time_left_is_removed_from_the_log_for_members_of_etcd() {
        let mut leases = leader();
        leases.granted(at(0), 7, 1000);
        checkpoints(&mut leases, 0, 301);
        assert_eq!(leases.shortened(), [(7, 0)]);
        leases.checkpointed(at(302 * SECOND), 7, 0);
        assert_eq!(leases.shortened(), []);
    }

    #[test]
    fn a_renewal_that_the_last_leader_answered_counts_for_the_next() {
        let mut leases = follower();
        leases.known(7, 1000, 5);
        leases.promote(at(0));
        leases.checkpointed(at(SECOND), 7, 0);
        assert_eq!(leases.time(at(SECOND), 7), Some((1000, 1000)));
    }
}
