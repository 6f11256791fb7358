//! Linearizable reads: one round of raft answers all that wait.
//!
//! ```text
//! waiting --(round starts)--> round --(index known)--> confirmed --(applied >= index)--> answered
//! ```
//! A read that arrives during a round waits for the next one: the others may have confirmed the
//! running round before the read began. A round without an answer is repeated with a new context,
//! because raft drops the request while there is no leader, or none that has committed an entry in
//! its term.

use std::collections::VecDeque;

use bytes::Bytes;
use storage::planted;

use crate::{Now, Ticket};

/// Time after which a round is repeated. Source: upstream `readIndexRetryTime`.
const RETRY_US: u64 = 500_000;

/// The operation that waits for a read-index round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadPurpose {
    /// To know that the published view is fresh.
    Barrier,
    /// To renew this lease. Only a leader whose leadership is confirmed may do that.
    LeaseRenew(i64),
    /// To get the remaining time of this lease.
    LeaseTime(i64),
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    ticket: Ticket,
    wanted: ReadPurpose,
    deadline_us: u64,
}

#[derive(Debug)]
struct Round {
    context: u64,
    asked_us: u64,
    reads: Vec<Waiting>,
}

/// All unanswered reads of this member.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    waiting: Vec<Waiting>,
    round: Option<Round>,
    confirmed: VecDeque<(u64, Vec<Waiting>)>,
    /// Number of rounds at the end of `confirmed` that [`Reads::take_early`] has not seen.
    unseen: usize,
    /// Number of reads in all three stages.
    count: usize,
    /// The deadline of [`Reads::check_leader`].
    leader_check_us: Option<u64>,
    pub failures: ReadFailures,
}

/// Counts slow and failed read-index rounds, even if their clients no longer wait.
///
/// Source: upstream `server/etcdserver/read/read.go`, where a round ends with a response, a timeout
/// or a new leader.
#[derive(Debug, Default)]
pub(crate) struct ReadFailures {
    /// Rounds without an answer within the request timeout.
    pub slow: u64,
    /// Rounds during which a leader was elected.
    pub failed: u64,
    /// Deadlines of the round, and of the newest read that arrived during it.
    deadlines_us: [Option<u64>; 2],
}

impl ReadFailures {
    /// Ends the round. The next one begins if `reads_wait`.
    fn end_round(&mut self, reads_wait: bool) {
        self.deadlines_us = [self.deadlines_us[1].filter(|_| reads_wait), None];
    }
}

impl Reads {
    pub(crate) fn add(&mut self, ticket: Ticket, wanted: ReadPurpose, deadline_us: u64) {
        if wanted == ReadPurpose::Barrier {
            let deadlines_us = &mut self.failures.deadlines_us;
            deadlines_us[usize::from(deadlines_us[0].is_some())] = Some(deadline_us);
        }
        self.count += 1;
        let waiting = &mut self.waiting;
        planted!(ReadJoinsRunningRound: waiting = match &mut self.round {
            Some(running) => &mut running.reads,
            None => waiting,
        });
        waiting.push(Waiting {
            ticket,
            wanted,
            deadline_us,
        });
    }

    /// Number of unanswered reads, including those that only wait for the state to catch up.
    /// Otherwise a slow apply would let them pile up without bound.
    pub(crate) fn len(&self) -> usize {
        self.count
    }

    /// Requests a new round, even without reads. Its confirmation shows that the leader still has
    /// a quorum, and that messages reach it.
    pub(crate) fn check_leader(&mut self, deadline_us: u64) {
        self.leader_check_us = Some(deadline_us);

        // The response to a running round may be outdated.
        if let Some(mut round) = self.round.take() {
            round.reads.append(&mut self.waiting);
            self.waiting = round.reads;
        }
    }

    pub(crate) fn is_checking_leader(&self) -> bool {
        self.leader_check_us.is_some()
    }

    /// Whether a round must start now: there is none for the waiting reads, or the last one is
    /// overdue.
    pub(crate) fn wants_round(&self, now: Now) -> bool {
        match &self.round {
            None => !self.waiting.is_empty() || self.is_checking_leader(),
            Some(round) => now.monotonic_us >= round.asked_us + RETRY_US,
        }
    }

    /// Starts or repeats a round, under a context that was never used before.
    pub(crate) fn start_round(&mut self, now: Now, context: u64) -> Vec<u8> {
        assert!(
            self.round
                .as_ref()
                .is_none_or(|round| round.context != context),
            "a late answer would confirm newer reads"
        );
        let mut reads = self.round.take().map(|r| r.reads).unwrap_or_default();
        reads.append(&mut self.waiting);
        self.round = Some(Round {
            context,
            asked_us: now.monotonic_us,
            reads,
        });
        context.to_be_bytes().to_vec()
    }

    /// Confirms a round: its reads may be answered once `index` is applied. Late answers to earlier
    /// contexts are ignored.
    pub(crate) fn confirm(&mut self, context: &Bytes, index: u64) {
        let expected = self.round.as_ref().map(|r| r.context.to_be_bytes());
        if expected.as_ref().map(|c| &c[..]) != Some(&context[..]) {
            return;
        }
        let round = self.round.take().expect("a round whose context matched");
        self.confirmed.push_back((index, round.reads));
        self.unseen += 1;
        self.leader_check_us = None;
        self.failures.end_round(!self.waiting.is_empty());
    }

    /// Notes that another member than before is the leader. Call it after [`Reads::leader_changed`].
    pub(crate) fn leader_elected(&mut self) {
        self.failures.failed += u64::from(self.failures.deadlines_us[0].is_some());
        self.failures.end_round(!self.waiting.is_empty());
    }

    /// Removes and returns the reads that `may` allows before their confirmed index is applied.
    /// `may` sees each read only once, just after its round was confirmed.
    pub(crate) fn take_early(
        &mut self,
        may: impl Fn(ReadPurpose) -> bool,
    ) -> Vec<(Ticket, ReadPurpose)> {
        let unseen = std::mem::take(&mut self.unseen).min(self.confirmed.len());
        let mut early = Vec::new();
        for (_, reads) in self.confirmed.iter_mut().rev().take(unseen) {
            reads.retain(|read| {
                let is_early = may(read.wanted);
                if is_early {
                    early.push((read.ticket, read.wanted));
                }
                !is_early
            });
        }
        self.count -= early.len();
        early
    }

    /// Removes and returns the reads whose index is applied.
    pub(crate) fn take_ready(&mut self, applied: u64) -> Vec<(Ticket, ReadPurpose)> {
        planted!(ReadBeforeItIsApplied: applied = u64::MAX);
        let mut ready = Vec::new();
        while self
            .confirmed
            .front()
            .is_some_and(|(index, _)| *index <= applied)
        {
            let (_, reads) = self.confirmed.pop_front().expect("the front was just seen");
            ready.extend(reads.into_iter().map(|r| (r.ticket, r.wanted)));
        }
        self.count -= ready.len();
        ready
    }

    /// Removes and returns the reads that wait for a round, after a change of leader. Their clients
    /// retry. Source: upstream `errLeaderChanged`.
    pub(crate) fn leader_changed(&mut self) -> Vec<Ticket> {
        let round = self.round.take().map(|r| r.reads).unwrap_or_default();
        self.count -= round.len();
        round.iter().map(|r| r.ticket).collect()
    }

    /// Removes and returns the reads that have timed out.
    pub(crate) fn expire(&mut self, now: Now) -> Vec<Ticket> {
        self.leader_check_us
            .take_if(|deadline_us| *deadline_us <= now.monotonic_us);
        if self.failures.deadlines_us[0].is_some_and(|deadline| deadline <= now.monotonic_us) {
            self.failures.slow += 1;
            self.failures.end_round(true);
        }

        let mut expired = Vec::new();
        let mut keep = |reads: &mut Vec<Waiting>| {
            reads.retain(|read| {
                let alive = read.deadline_us > now.monotonic_us;
                if !alive {
                    expired.push(read.ticket);
                }
                alive
            });
        };
        keep(&mut self.waiting);
        if let Some(round) = &mut self.round {
            keep(&mut round.reads);
        }
        for (_, reads) in &mut self.confirmed {
            keep(reads);
        }

        self.count -= expired.len();
        let in_round = self.round.as_ref().map_or(0, |round| round.reads.len());
        let confirmed: usize = self.confirmed.iter().map(|(_, reads)| reads.len()).sum();
        assert_eq!(self.count, self.waiting.len() + in_round + confirmed);
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(us: u64) -> Now {
        Now::at(us)
    }

    #[test]
    fn a_read_that_arrives_during_a_round_waits_for_the_next() {
        let mut reads = Reads::default();
        reads.add(Ticket(1), ReadPurpose::Barrier, 1000);
        let context = Bytes::from(reads.start_round(at(0), 7));
        reads.add(Ticket(2), ReadPurpose::Barrier, 1000);
        reads.confirm(&context, 5);
        assert!(reads.take_ready(4).is_empty());
        assert_eq!(reads.take_ready(5), vec![(Ticket(1), ReadPurpose::Barrier)]);
        assert!(reads.wants_round(at(1)));
    }

    #[test]
    fn an_answer_to_an_earlier_context_confirms_nothing() {
        let mut reads = Reads::default();
        reads.add(Ticket(1), ReadPurpose::Barrier, u64::MAX);
        let old = Bytes::from(reads.start_round(at(0), 7));
        assert!(reads.wants_round(at(RETRY_US)));
        reads.start_round(at(RETRY_US), 8);
        reads.confirm(&old, 5);
        assert!(reads.take_ready(u64::MAX).is_empty());
    }

    #[test]
    fn every_read_counts_until_it_is_answered() {
        let mut reads = Reads::default();
        (1..=4).for_each(|n| {
            reads.add(
                Ticket(n),
                ReadPurpose::Barrier,
                if n == 4 { 10 } else { 99 },
            )
        });
        let context = Bytes::from(reads.start_round(at(0), 7));
        reads.confirm(&context, 5);
        assert_eq!(reads.len(), 4, "confirmed, but not applied");
        assert_eq!(reads.expire(at(10)), vec![Ticket(4)]);
        assert_eq!(reads.len(), 3);
        assert_eq!(reads.take_ready(5).len(), 3);
        reads.add(Ticket(5), ReadPurpose::Barrier, 99);
        reads.start_round(at(11), 8);
        assert_eq!(reads.len(), 1);
        assert_eq!(reads.leader_changed(), vec![Ticket(5)]);
        assert_eq!(reads.len(), 0);
    }

    #[test]
    fn a_renewal_waits_for_its_round_but_not_for_the_state() {
        let mut reads = Reads::default();
        let is_renewal = |wanted| matches!(wanted, ReadPurpose::LeaseRenew(_));
        reads.add(Ticket(1), ReadPurpose::Barrier, 99);
        reads.add(Ticket(2), ReadPurpose::LeaseRenew(7), 99);
        let context = Bytes::from(reads.start_round(at(0), 7));
        assert!(reads.take_early(is_renewal).is_empty());
        reads.confirm(&context, 5);
        let early = reads.take_early(is_renewal);
        assert_eq!(early, vec![(Ticket(2), ReadPurpose::LeaseRenew(7))]);
        assert_eq!(reads.take_ready(5), vec![(Ticket(1), ReadPurpose::Barrier)]);
        assert_eq!(reads.len(), 0);
    }

    #[test]
    fn troubles_count_by_round_and_not_by_read() {
        let mut reads = Reads::default();
        let counts = |reads: &Reads| (reads.failures.slow, reads.failures.failed);
        (1..=20).for_each(|n| reads.add(Ticket(n), ReadPurpose::Barrier, 10));
        (9..20).for_each(|us| _ = reads.expire(at(us)));
        assert_eq!(counts(&reads), (2, 0), "the first read, and all others");
        (1..=20).for_each(|n| reads.add(Ticket(n), ReadPurpose::Barrier, 30));
        reads.leader_elected();
        let context = Bytes::from(reads.start_round(at(21), 7));
        reads.confirm(&context, 5);
        reads.expire(at(99));
        reads.leader_elected();
        assert_eq!(counts(&reads), (2, 1));
    }

    #[test]
    fn reads_expire_wherever_they_wait() {
        let mut reads = Reads::default();
        reads.add(Ticket(1), ReadPurpose::Barrier, 10);
        let context = Bytes::from(reads.start_round(at(0), 7));
        reads.confirm(&context, 99);
        reads.add(Ticket(2), ReadPurpose::Barrier, 10);
        assert_eq!(reads.expire(at(10)), vec![Ticket(2), Ticket(1)]);
    }
}
