//! The second half of a start, and the monitoring that continues for as long as the member runs.
//!
//! The threads run, so peers can query this member. It takes part in Raft only after they have seen
//! its lineage. A cluster whose members are connected is surveyed only at its former addresses.

mod comparing;
mod neighbors;

use std::collections::BTreeSet;
use std::time::Duration;

use state::membership::Member;

use super::coverage::CoverageReply;
use super::place::{Address, Place};
use super::{
    Effect, Fence, LISTEN, LastKnown, Mark, Markers, Options, Output, PAUSE, Search, Stored,
    causes, other_urls,
};
use crate::conflict::{self, Neighbor};
use crate::identity::{Process, Relation};
use crate::state::Cause;
use crate::{RemoteCluster, Survey};

/// Time between two surveys while the member takes part in Raft.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time between two surveys before Raft opens, and for a member that may have lost its cluster.
const SHORT_INTERVAL: Duration = Duration::from_millis(100);
/// Time between two requests to the silent addresses of former and configured members.
const UNLISTED_INTERVAL: Duration = Duration::from_secs(3);
const LEAD_POLL: Duration = Duration::from_millis(1);
/// Time limit for a sole voter to lead. Its disk may be full.
const LEAD_TIMEOUT: Duration = Duration::from_secs(5);
/// Time after an empty start in which any former peer can fence this member, even without a quorum.
const YOUNG: Duration = Duration::from_secs(60);
/// Election timeouts for which a member looks for a leader beside a restored copy of its cluster.
const GRACE_TIMEOUTS: u32 = 10;
const REPORT_EVERY: Duration = Duration::from_secs(30);

/// The next action.
#[derive(Debug)]
pub enum Probe {
    Pause(Duration),
    /// A pause that a request of an unknown member ends early.
    Listen(Duration),
    /// [`Reply::Surveyed`].
    Survey(Search),
    /// Ask [`Stored::other_voters`] for [`Stored::committed`]: [`Reply::Coverage`]. The request may end
    /// early once it [is confirmed](super::is_confirmed), or the witness has elected this member.
    Coverage,
    OpenRaft,
    /// End the threads and start again, because only [`super::Startup`] can wait without them.
    Restart(Cause),
    Stop(Cause),
}

#[derive(Debug)]
pub enum Reply {
    /// For the first step, and after a probe without a result.
    Done,
    Surveyed(Survey),
    /// Each with the ID of its member.
    Coverage(Vec<(u64, CoverageReply)>),
}

/// The running member, as seen after the reply has arrived.
#[derive(Debug, Default)]
pub struct Observation {
    /// Its own response to a survey.
    pub own: RemoteCluster,
    pub removed: BTreeSet<u64>,
    /// The members to which it has a Raft connection.
    pub connected: BTreeSet<u64>,
    /// It leads as the only member, and has applied its whole log.
    pub is_sole_leader: bool,
    /// It leads with the vote of the witness instead of the other member's.
    pub leads_with_witness: bool,
    /// A Raft request has arrived since the start.
    pub was_called: bool,
    /// The peer URLs of an unknown member that has sent a request since the last step.
    pub stranger: Vec<String>,
}

impl Observation {
    fn applied(&self) -> u64 {
        self.own.log.map_or(0, |log| log.applied)
    }

    fn revision(&self) -> Option<i64> {
        self.own.log?.revision
    }

    /// Whether the member has never had a key or another member.
    fn is_unused(&self) -> bool {
        self.revision() <= Some(1) && self.own.members.len() <= 1 && self.removed.is_empty()
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    /// A sole voter applies its whole log. Then it knows all members that it ever had.
    Leading,
    /// An empty founder listens for the members of a cluster that it may have lost.
    Listening,
    /// A restarted member waits for a peer that has seen its history.
    Comparing,
    /// Nothing remains to be checked before Raft opens.
    Cleared,
    Watching,
    Removed(Cause),
}

/// See the [module above](super).
#[derive(Debug)]
pub struct Guard {
    options: Options,
    stored: Stored,
    address: Address,
    markers: Markers,
    now: Duration,
    effects: Vec<Effect>,

    phase: Phase,
    /// The start of the phase's time limit.
    since: Option<Duration>,
    replies: Vec<(u64, CoverageReply)>,
    /// A Raft request had arrived before the current [`Probe::Coverage`] began.
    was_called_before: bool,
    report_at: Duration,

    /// The peer URLs of an unknown caller, for the next survey and in the current one.
    next_stranger: Vec<String>,
    stranger: Vec<String>,
    young_until: Duration,
    unlisted_at: Duration,
    neighbors: Vec<Neighbor>,
    has_had_leader: bool,
    leaderless_beside_restore_since: Option<Duration>,
    is_waiting: bool,
}

impl Guard {
    pub(super) fn new(
        options: Options,
        stored: Stored,
        address: Address,
        markers: Markers,
        removal: Option<Cause>,
    ) -> Guard {
        let phase = if let Some(cause) = removal {
            Phase::Removed(cause)
        } else if stored.is_own_quorum() {
            Phase::Leading
        } else if stored.has_taken_part() && stored.other_voters().next().is_some() {
            Phase::Comparing
        } else {
            Phase::Cleared
        };
        Guard {
            options,
            stored,
            address,
            markers,
            now: Duration::ZERO,
            effects: Vec::new(),
            phase,
            since: None,
            replies: Vec::new(),
            was_called_before: false,
            report_at: Duration::ZERO,
            next_stranger: Vec::new(),
            stranger: Vec::new(),
            young_until: Duration::ZERO,
            unlisted_at: Duration::ZERO,
            neighbors: Vec::new(),
            has_had_leader: false,
            leaderless_beside_restore_since: None,
            is_waiting: false,
        }
    }

    pub fn stored(&self) -> &Stored {
        &self.stored
    }

    /// Whether nothing may use the data before Raft opens, because this may be an emptied founder.
    pub fn must_listen(&self) -> bool {
        self.phase == Phase::Leading
            && self.options.expects_peers
            && self.stored.is_alone()
            && self.stored.revision <= 1
    }

    pub fn step(&mut self, now: Duration, seen: &Observation, reply: Reply) -> Output<Probe> {
        self.now = now;
        self.has_had_leader |= seen.own.may_have_leader();
        if !seen.stranger.is_empty() {
            self.next_stranger.clone_from(&seen.stranger);
        }

        let request = match reply {
            Reply::Done => self.begin_round(seen),
            Reply::Coverage(replies) => {
                self.replies = replies;
                self.search(seen)
            }
            Reply::Surveyed(survey) => self.end_round(seen, &survey),
        };
        Output {
            effects: std::mem::take(&mut self.effects),
            request,
        }
    }

    fn elapsed(&mut self) -> Duration {
        self.now.saturating_sub(*self.since.get_or_insert(self.now))
    }

    fn begin_round(&mut self, seen: &Observation) -> Probe {
        match &self.phase {
            Phase::Leading => self.until_leading(seen),
            Phase::Comparing => {
                self.was_called_before = seen.was_called;
                Probe::Coverage
            }
            Phase::Cleared => self.open(),
            Phase::Listening | Phase::Watching => self.search(seen),
            Phase::Removed(cause) => Probe::Stop(cause.clone()),
        }
    }

    fn until_leading(&mut self, seen: &Observation) -> Probe {
        let leads = seen.applied() > self.stored.committed.0
            && (seen.is_sole_leader || !self.stored.is_alone());
        if !leads && self.elapsed() < LEAD_TIMEOUT {
            return Probe::Pause(LEAD_POLL);
        }

        if seen.is_unused() {
            self.young_until = self.now + YOUNG;
            if self.options.expects_peers {
                self.phase = Phase::Listening;
                self.since = Some(self.now);
                return self.search(seen);
            }
        }
        self.open()
    }

    fn open(&mut self) -> Probe {
        self.phase = Phase::Watching;
        self.set_wait(None);
        Probe::OpenRaft
    }

    /// The current member list. The applied list is outdated until the log is replayed, and in a
    /// forced copy it is still the original's, so the stored list applies at first.
    fn members<'a>(&'a self, seen: &'a Observation) -> &'a [Member] {
        if self.phase == Phase::Comparing || seen.applied() < self.stored.committed.0 {
            &self.stored.members
        } else {
            &seen.own.members
        }
    }

    /// Chooses the addresses to survey: all at which another cluster or process may run.
    fn search(&mut self, seen: &Observation) -> Probe {
        let me = self.stored.process.member_id;
        let members = self.members(seen);
        let listed = other_urls(members, 0);
        let mut search = Search::new(Vec::new(), Search::THOROUGH);
        if members.len() > 1 && self.address.newest != self.options.own_urls {
            search.urls.extend_from_slice(&self.address.newest);
        }

        if self.phase == Phase::Comparing {
            // An unreachable host must not delay the start.
            if self.responders().next().is_some() || seen.leads_with_witness {
                search.urls.extend(
                    self.responders()
                        .flat_map(|(voter, _)| voter.peer_urls())
                        .cloned(),
                );
                return Probe::Survey(search);
            }
            let are_all_silent = self
                .replies
                .iter()
                .all(|(_, reply)| matches!(reply, CoverageReply::Silent(_)));
            if are_all_silent {
                search.timeout = Search::BRIEF;
            }
        }

        let is_disconnected =
            |member: &&Member| member.id != me && !seen.connected.contains(&member.id);
        search.urls.extend(
            members
                .iter()
                .filter(is_disconnected)
                .flat_map(Member::peer_urls)
                .cloned(),
        );
        let related = self
            .neighbors
            .iter()
            .filter(|found| found.relation != Relation::Unrelated);
        search.urls.extend(related.map(|found| found.url.clone()));

        if self.now >= self.unlisted_at && self.phase != Phase::Listening {
            self.unlisted_at = self.now + UNLISTED_INTERVAL;
            let known = seen
                .own
                .ancestry
                .former_urls
                .iter()
                .chain(&self.options.configured_urls);
            search
                .urls
                .extend(known.filter(|url| !listed.contains(url)).cloned());
        }

        self.stranger = std::mem::take(&mut self.next_stranger);
        if seen.is_sole_leader {
            // The stranger's cluster may have a quorum.
            search.follows_lists = !self.stranger.is_empty();
        } else {
            self.stranger.truncate(1);
        }
        search.urls.extend_from_slice(&self.stranger);
        Probe::Survey(search)
    }

    fn end_round(&mut self, seen: &Observation, survey: &Survey) -> Probe {
        let me = &seen.own.process();
        let lists = survey.clusters().map(|(_, found)| found).chain([&seen.own]);
        if self.address.update(me, lists) && self.phase == Phase::Comparing {
            return self.search(seen);
        }

        self.neighbors = conflict::neighbors(me, self.members(seen), survey);
        self.effects.push(Effect::Neighbors(self.neighbors.clone()));

        if let Some(fence) = self.find_fence(me, seen, survey) {
            return self.stop_fenced(fence);
        }

        let place = self
            .address
            .place(&self.options, me, self.members(seen).len() == 1, survey);
        match &place {
            Place::Copy(url) => return Probe::Stop(causes::copy(&self.options, me.member_id, url)),
            // A member that already takes part keeps running until it restarts at its new address.
            Place::Vacated if self.phase == Phase::Comparing => {
                return Probe::Restart(causes::moved(
                    &self.options,
                    me.member_id,
                    &self.address.newest,
                ));
            }
            _ => {}
        }

        if let Some(end) = self.yield_to_restore(me, seen, survey) {
            return end;
        }
        self.set_wait(self.outnumbered(me, seen));

        match self.phase {
            Phase::Comparing => self.compare(me, seen, survey, &place),
            Phase::Listening => match LISTEN.saturating_sub(self.elapsed()) {
                Duration::ZERO => self.open(),
                left => Probe::Pause(left.min(SHORT_INTERVAL)),
            },
            _ => {
                self.record_peers(me, seen);

                let is_lineage_pending = me
                    .lineage
                    .as_ref()
                    .is_some_and(|lineage| lineage.is_pending());
                if self.is_waiting || is_lineage_pending {
                    Probe::Pause(PAUSE)
                } else if seen.is_sole_leader && self.stranger.is_empty() {
                    Probe::Listen(INTERVAL)
                } else {
                    Probe::Pause(INTERVAL)
                }
            }
        }
    }

    /// Updates the [`LastKnown`] marker, which a repair reads if the catalog is corrupt.
    fn record_peers(&mut self, me: &Process, seen: &Observation) {
        let current = LastKnown {
            lineage_id: me.lineage_id(),
            peer_urls: other_urls(self.members(seen), me.member_id),
        };
        // A member that knows of no peers never attempts a repair.
        let is_needed = !current.peer_urls.is_empty()
            || !self.options.configured_urls.is_empty()
            || self.markers.last_known != LastKnown::default();
        if is_needed && current != self.markers.last_known {
            self.markers.last_known = current.clone();
            self.effects.push(Effect::Mark(Mark::LastKnown(current)));
        }
    }

    fn set_wait(&mut self, cause: Option<Cause>) {
        if self.is_waiting || cause.is_some() {
            self.is_waiting = cause.is_some();
            self.effects.push(Effect::Wait(cause));
        }
    }

    fn stop_fenced(&mut self, fence: Fence) -> Probe {
        let cause = fence.cause.clone();
        self.effects.push(Effect::Mark(Mark::Fence(fence)));
        Probe::Stop(cause)
    }
}
