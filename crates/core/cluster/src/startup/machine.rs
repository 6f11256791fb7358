//! The first half of a start, before any thread runs. Peers see the process as starting, or as empty.

mod fences;
mod neighbors;
#[cfg(test)]
mod tests;

use std::time::Duration;

use state::membership::Member;
use storage::fault::Fault;
use storage::planted;
use storage::wal::Identity;

use super::force::{self, Decision, Force, Ignored, Partner, Presence};
use super::place::{Address, Place};
use super::prior::PriorMembership;
use super::{
    Circumstances, Effect, Fence, Guard, Mark, Markers, Notice, Options, Output, PAUSE, Search,
    Stored, causes, other_urls,
};
use crate::Survey;
use crate::conflict::{self, Neighbor};
use crate::identity::Process;
use crate::restore::Kind;
use crate::state::{Cause, Reason};

/// Time limit of a founder's survey of the others. Source: upstream `BootstrapTimeoutEffective`.
const FOUNDING_TIMEOUT: Duration = Duration::from_secs(1);

/// The next action. Each names the [`Input`] that reports its result.
#[derive(Debug)]
pub enum Request {
    /// Find the member's IDs, in its log or else by its options: [`Input::Identified`].
    Identify {
        is_automatic: bool,
    },
    /// Open or create the data, with the repairs that need no peer: [`Input::Opened`].
    Open(PriorMembership),
    /// Replace the store by another member's, and open it: [`Input::Opened`].
    Repair,
    /// Remove all other members, and open the data again: [`Input::Opened`].
    Force {
        retires_witness: bool,
    },
    /// [`Input::Surveyed`].
    Survey(Search),
    /// Find out whether these peer URLs lead to this process: [`Input::Located`].
    Locate(Vec<String>),
    /// Watch the witness record for the other member: [`Input::Partner`].
    WatchPartner,
    /// Watch the witness record for another process of this member: [`Input::Original`].
    WatchOriginal,
    /// [`Input::Resumed`].
    Pause(Duration),
    /// Start the threads. A member that may be a copy must reach its partner before it uses the witness.
    Run {
        guard: Box<Guard>,
        may_be_copy: bool,
    },
    Stop(Cause),
}

#[derive(Debug)]
pub enum Input {
    Start,
    Identified(Beginning),
    Opened(Result<(Box<Stored>, Circumstances), OpenFailure>),
    Surveyed(Survey),
    Located(bool),
    Partner(Partner),
    Original { is_active: bool },
    Resumed,
}

#[derive(Debug)]
pub struct Beginning {
    pub identity: Identity,
    /// The founders, or the members of the cluster to join. Empty for a member with data.
    pub members: Vec<Member>,
    /// [`crate::formation`] has created this member, after its own checks for a lost cluster.
    pub is_vetted: bool,
}

#[derive(Debug)]
pub enum OpenFailure {
    /// The result of `etcdctl backup`, whose member belongs to no cluster.
    Backup(Cause),
    /// The store is corrupt, and another member may have a copy.
    Repairable(Cause),
    Final(Cause),
}

impl OpenFailure {
    pub fn new(fault: Fault, is_repairable: bool) -> OpenFailure {
        let cause = Cause::from(fault);
        if cause.reason == Reason::OnlyBackup {
            OpenFailure::Backup(cause)
        } else if is_repairable {
            OpenFailure::Repairable(cause)
        } else {
            OpenFailure::Final(cause)
        }
    }
}

/// The question that the surveys are for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Check {
    /// Has this member without data started before?
    Prior,
    Force(Force),
    /// Has the recovery that fenced this member been undone?
    Fence,
    /// Is this a copy, or has the cluster been replaced or restored?
    Neighbors,
}

/// See the [module above](super).
#[derive(Debug)]
pub struct Startup {
    options: Options,
    now: Duration,
    markers: Markers,
    effects: Vec<Effect>,

    /// Until the data is open, it has only the IDs and the members of the [`Beginning`].
    stored: Stored,
    /// `None` until the data is open.
    circumstances: Option<Circumstances>,
    has_tried_repair: bool,
    has_forced: bool,

    check: Check,
    /// The start of the check, or the last response that prolonged it.
    since: Duration,
    has_paused: bool,
    survey: Survey,
    address: Address,
    partner: Option<Partner>,
    /// The successor's addresses at which this member's own lineage has responded.
    reclaimed: Vec<String>,
}

impl Startup {
    pub fn new(options: Options) -> Startup {
        Startup {
            options,
            now: Duration::ZERO,
            markers: Markers::default(),
            effects: Vec::new(),
            stored: Stored::default(),
            circumstances: None,
            has_tried_repair: false,
            has_forced: false,
            check: Check::Neighbors,
            since: Duration::ZERO,
            has_paused: false,
            survey: Survey::default(),
            address: Address::default(),
            partner: None,
            reclaimed: Vec::new(),
        }
    }

    pub fn identity(&self) -> Identity {
        self.stored.identity()
    }

    /// Whether peers must see this process as a [`crate::PeerStatus::Applicant`], instead of as
    /// starting.
    pub fn is_empty(&self) -> bool {
        self.check == Check::Prior
    }

    /// The process to report if peers must see it as [`crate::PeerStatus::Waiting`]. The restored
    /// cluster uses that status to report this member.
    pub fn waiting_process(&self) -> Option<&Process> {
        let is_waiting = self.check == Check::Neighbors
            && self.has_paused
            && self.markers.restores.awaited.is_some();
        is_waiting.then_some(&self.stored.process)
    }

    /// `markers` must be current, because an operator may change them during a wait.
    pub fn step(&mut self, now: Duration, markers: Markers, input: Input) -> Output<Request> {
        self.now = now;
        self.markers = markers;

        let request = match input {
            Input::Start => self.start(),
            Input::Identified(beginning) => self.identified(beginning),
            Input::Opened(Ok((stored, circumstances))) => self.opened(*stored, circumstances),
            Input::Opened(Err(failure)) => self.not_opened(failure),
            Input::Surveyed(survey) => {
                self.survey = survey;
                self.evaluate()
            }
            Input::Located(leads_here) => {
                let urls = self
                    .address
                    .unlocated()
                    .expect("they were requested")
                    .clone();
                self.address.leads_here.insert(urls, leads_here);
                self.evaluate()
            }
            Input::Partner(partner) => {
                self.partner = Some(partner);
                self.evaluate()
            }
            Input::Original { is_active: true } => Request::Stop(causes::copy_by_witness()),
            Input::Original { is_active: false } => self.run(false, None),
            Input::Resumed => {
                self.has_paused = true;
                // A name may resolve by now.
                self.address.leads_here.retain(|_, leads_here| *leads_here);
                self.search()
            }
        };
        Output {
            effects: std::mem::take(&mut self.effects),
            request,
        }
    }

    fn forces(&self) -> bool {
        self.options.forces && self.options.is_first_start && !self.has_forced
    }

    fn fence(&self) -> Option<Fence> {
        planted!(FenceForgotten => return None);
        self.markers
            .fence_of(self.stored.process.member_id)
            .cloned()
    }

    fn start(&self) -> Request {
        let options = &self.options;
        if !self.markers.has_member {
            if self.forces() {
                return Request::Stop(causes::nothing_to_force(&options.data_dir));
            }
            // With `existing`, the cluster must have added the member again.
            if self.markers.has_left && !options.joins && !options.is_automatic {
                return Request::Stop(causes::departed(&options.data_dir));
            }
        }

        Request::Identify {
            is_automatic: options.is_automatic && !self.forces(),
        }
    }

    fn identified(&mut self, beginning: Beginning) -> Request {
        self.stored.process.cluster_id = beginning.identity.cluster_id;
        self.stored.process.member_id = beginning.identity.member_id;
        self.stored.members = beginning.members;
        self.options.expects_peers &= !beginning.is_vetted;

        if self.markers.has_member {
            Request::Open(PriorMembership::Unknown)
        } else if beginning.is_vetted {
            Request::Open(PriorMembership::Nothing)
        } else {
            self.begin(Check::Prior)
        }
    }

    fn not_opened(&mut self, failure: OpenFailure) -> Request {
        match failure {
            OpenFailure::Backup(_) if self.forces() => self.force(false),
            OpenFailure::Repairable(_) if !self.has_tried_repair => {
                self.has_tried_repair = true;
                Request::Repair
            }
            OpenFailure::Backup(cause)
            | OpenFailure::Repairable(cause)
            | OpenFailure::Final(cause) => Request::Stop(cause),
        }
    }

    fn opened(&mut self, stored: Stored, circumstances: Circumstances) -> Request {
        let force = self.markers.force(&circumstances);
        self.address = Address::new(&stored);
        self.stored = stored;
        self.circumstances = Some(circumstances);

        if self.stored.is_new {
            return self.run(false, None);
        }
        if self.has_forced {
            // Any fence applied to the lineage before the forced start.
            self.effects.push(Effect::Mark(Mark::Unfence));
            return self.begin(Check::Neighbors);
        }

        // Only a new flag overrides a fence.
        let is_leftover = force != Force::New;
        if !self.forces() || is_leftover && self.fence().is_some() {
            return self.continue_unforced();
        }
        if is_leftover && self.stored.is_own_quorum() {
            return self.ignore_force(Ignored::SoleVoter);
        }
        self.begin(Check::Force(force))
    }

    fn continue_unforced(&mut self) -> Request {
        let is_blank_founder = self.stored.is_blank() && self.stored.members.len() > 1;
        match self.fence() {
            None => self.begin(Check::Neighbors),
            Some(fence) if fence.has_successor() => self.begin(Check::Fence),
            Some(_) if is_blank_founder => self.begin(Check::Prior),
            // The cause is in the data itself, so the fence lasts as long as the data.
            Some(fence) => Request::Stop(fence.refusal()),
        }
    }

    fn begin(&mut self, check: Check) -> Request {
        self.check = check;
        self.since = self.now;
        self.has_paused = false;
        self.search()
    }

    fn search(&self) -> Request {
        let options = &self.options;
        let peers = other_urls(&self.stored.members, self.stored.process.member_id);
        let mut search = Search::new(peers, Search::THOROUGH);
        match self.check {
            Check::Prior if options.joins => {}
            Check::Prior => search.timeout = FOUNDING_TIMEOUT,
            Check::Force(_) => {
                search.urls.extend_from_slice(&self.address.newest);
                search.follows_lists = true;
            }
            Check::Fence => search.urls.extend(
                self.fence()
                    .into_iter()
                    .flat_map(|fence| fence.successor_urls),
            ),
            Check::Neighbors => {
                search.urls.extend_from_slice(&options.configured_urls);
                if !self.stored.is_alone() || options.repository.is_some() {
                    search.urls.extend_from_slice(&self.address.newest);
                }

                let is_ordinary = options.is_first_start
                    && !self.has_paused
                    && self.address.newest == options.own_urls;
                if is_ordinary {
                    search.timeout = Search::BRIEF;
                }
            }
        }
        Request::Survey(search)
    }

    fn evaluate(&mut self) -> Request {
        match self.check {
            Check::Prior => self.check_prior(),
            Check::Force(force) => self.locate().unwrap_or_else(|| self.check_force(force)),
            Check::Fence => self.check_fence(),
            Check::Neighbors => self.locate().unwrap_or_else(|| self.check_neighbors()),
        }
    }

    /// The next request that [`Startup::place`] depends on. `None` once it has all its facts.
    fn locate(&mut self) -> Option<Request> {
        if self.stored.is_alone() {
            return None;
        }

        let lists = self.survey.clusters().map(|(_, found)| found);
        if self.address.update(&self.stored.process, lists) {
            return Some(self.search());
        }
        self.address.unlocated().cloned().map(Request::Locate)
    }

    fn place(&self) -> Place {
        self.address.place(
            &self.options,
            &self.stored.process,
            self.stored.is_alone(),
            &self.survey,
        )
    }

    fn neighbors(&self) -> Vec<Neighbor> {
        conflict::neighbors(&self.stored.process, &self.stored.members, &self.survey)
    }

    fn check_force(&mut self, force: Force) -> Request {
        let place = self.place();
        if let (Some(Partner::Replaced(cause)), Place::Listed) = (&self.partner, &place) {
            return Request::Stop(cause.clone());
        }

        let survey = self.survey.within_lineage(&self.stored.process);
        let presence = Presence::best(&self.stored.members, self.identity(), &survey);
        let grace = force.grace(self.options.waits);
        let decision = force::decide(&force::Facts {
            force,
            presence,
            // Without a running peer, all addresses may have changed.
            is_copy: matches!(place, Place::Copy(_))
                || place != Place::Listed && presence.present > 0,
            has_witness: self.stored.has_witness,
            partner: self.partner.as_ref(),
            is_grace_over: self.now >= self.since + grace,
        });

        match decision {
            Decision::Force => self.force(place == Place::Listed),
            Decision::AskWitness => Request::WatchPartner,
            Decision::Ignore(why) => self.ignore_force(why),
            Decision::Wait => {
                if !self.has_paused {
                    self.effects
                        .push(Effect::Report(Notice::ForceCountdown(grace)));
                }
                Request::Pause(PAUSE)
            }
        }
    }

    fn force(&mut self, is_in_place: bool) -> Request {
        self.has_forced = true;
        Request::Force {
            retires_witness: Kind::Force.retires_witness(is_in_place),
        }
    }

    fn ignore_force(&mut self, why: Ignored) -> Request {
        self.effects.push(Effect::Report(Notice::ForceIgnored(why)));
        self.continue_unforced()
    }

    fn is_silence_over(&self) -> bool {
        self.now >= self.since + self.options.waits.silence
    }

    fn wait(&mut self, cause: Cause) -> Request {
        self.effects.push(Effect::Wait(Some(cause)));
        Request::Pause(PAUSE)
    }

    fn stop_fenced(&mut self, fence: Fence) -> Request {
        let cause = fence.cause.clone();
        self.effects.push(Effect::Mark(Mark::Fence(fence)));
        Request::Stop(cause)
    }

    /// The guard reports a `removal`, so that the process exits like any member that learns of one.
    fn run(&mut self, may_be_copy: bool, removal: Option<Cause>) -> Request {
        // A fence for an earlier member ID may still exist.
        self.effects
            .extend([Effect::Wait(removal.clone()), Effect::Mark(Mark::Unfence)]);
        if self.markers.restores.awaited.take().is_some() {
            self.effects
                .push(Effect::Mark(Mark::Restores(self.markers.restores.clone())));
        }
        if self.options.is_first_start {
            self.effects.push(Effect::Mark(Mark::Start {
                circumstances: self.circumstances.clone().expect("the data is open"),
                is_forced: self.options.forces,
            }));
        }

        let guard = Guard::new(
            self.options.clone(),
            self.stored.clone(),
            self.address.clone(),
            self.markers.clone(),
            removal,
        );
        Request::Run {
            guard: Box::new(guard),
            may_be_copy,
        }
    }
}
