//! Executes the probes of [`cluster::startup::Guard`] for as long as the member runs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::startup::{
    self, CoverageReply, Effect, Mark, Observation, Output, Probe, Reply, Stored, is_confirmed,
};
use cluster::state::Reason;
use config::{Config, InitialCheck};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use member::Member;
use member::cluster::corruption;
use member::cluster::survey::own_status;
use member::notices::Topic;
use member::peer::client::RequestError;
use state::membership;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::effects;
use crate::{End, data_dir};

/// Time limit per peer URL. The other member calls back, and may wait for a quorum.
const COVERAGE_TIMEOUT: Duration = Duration::from_secs(4);
const WITNESS_POLL: Duration = Duration::from_millis(100);

pub(crate) struct Guard {
    machine: startup::Guard,
    begun: Instant,
}

impl Guard {
    pub(super) fn new(machine: startup::Guard) -> Guard {
        Guard {
            machine,
            begun: Instant::now(),
        }
    }

    /// See [`startup::Guard::must_listen`].
    pub(crate) fn must_listen(&self) -> bool {
        self.machine.must_listen()
    }

    /// Runs the guard until it finds a reason to stop, and returns that reason.
    pub(crate) async fn run(mut self, member: &Arc<Member>, config: &Config) -> End {
        loop {
            if let Err(end) = self.until_raft_opens(member, config).await {
                return end;
            }
        }
    }

    /// Runs the guard until it opens Raft. Once Raft is open, a further call returns only with a
    /// reason to stop.
    pub(crate) async fn until_raft_opens(
        &mut self,
        member: &Arc<Member>,
        config: &Config,
    ) -> Result<(), End> {
        let mut reply = Reply::Done;
        loop {
            let Output { effects, request } =
                self.machine
                    .step(self.begun.elapsed(), &observe(member), reply);
            for effect in effects {
                perform(member, config, effect).await;
            }

            reply = Reply::Done;
            match request {
                Probe::Pause(time) => sleep(time).await,
                Probe::Listen(time) => _ = timeout(time, member.gate.until_stranger()).await,
                Probe::Survey(search) => {
                    reply = Reply::Surveyed(
                        super::survey(&member.peer_client, member.member_id, search, false).await,
                    )
                }
                Probe::Coverage => {
                    reply = Reply::Coverage(ask_voters(member, self.machine.stored()).await)
                }
                Probe::OpenRaft => break,
                Probe::Restart(cause) => return Err(End::Restart(cause)),
                Probe::Stop(cause) if cause.reason == Reason::Removed => return Err(End::Removed),
                Probe::Stop(cause) => return Err(End::Fault(cause)),
            }
        }

        if config.checks.initial_corrupt == InitialCheck::Before && !self.machine.stored().is_new {
            corruption::check_start(member).await.map_err(End::Fault)?;
        }
        member.gate.open();
        Ok(())
    }
}

fn observe(member: &Member) -> Observation {
    // Read this before the member list, so that the list is at least as recent.
    let is_sole_leader = member.raft.reads_are_local();
    let own = own_status(member);
    let ids = own.members.iter().map(|other| other.id);

    Observation {
        removed: member
            .view
            .load()
            .members()
            .removed
            .iter()
            .copied()
            .collect(),
        connected: ids
            .filter(|id| member.connected_for(*id).is_some())
            .collect(),
        is_sole_leader: is_sole_leader && own.members.len() == 1,
        leads_with_witness: member.raft.leads_alone(),
        was_called: member.gate.was_called(),
        stranger: member.gate.take_stranger(),
        own,
    }
}

async fn perform(member: &Member, config: &Config, effect: Effect) {
    match effect {
        // Write a fence synchronously: the member must serve nothing more, and no other reason to
        // stop may interrupt the write.
        Effect::Mark(mark @ Mark::Fence(_)) => effects::store(&data_dir::layout(config), &mark),
        Effect::Mark(mark) => {
            let layout = data_dir::layout(config);
            spawn_blocking(move || effects::store(&layout, &mark))
                .await
                .expect("the write does not panic");
        }
        Effect::Wait(cause) => effects::set_wait(config, member.state(), cause),
        Effect::Report(notice) => effects::report(config, member.notices(), notice),
        Effect::Neighbors(found) => {
            // The members of an earlier cluster may have rejoined by now.
            if found.is_empty() && !member.other_voters().is_empty() {
                member.notices().clear(Topic::EARLIER_CLUSTER);
            }
            member.set_neighbors(found);
        }
    }
}

async fn ask_voters(member: &Member, stored: &Stored) -> Vec<(u64, CoverageReply)> {
    let mut pending: FuturesUnordered<_> = stored
        .other_voters()
        .map(|voter| ask(member, voter, stored.committed))
        .collect();
    let mut replies = Vec::new();
    while !pending.is_empty() && !is_confirmed(stored, &replies) && !member.raft.leads_alone() {
        if let Ok(reply) = timeout(WITNESS_POLL, pending.next()).await {
            replies.extend(reply);
        }
    }
    replies
}

async fn ask(
    member: &Member,
    voter: &membership::Member,
    entry: (u64, u64),
) -> (u64, CoverageReply) {
    let urls = voter.peer_urls();
    let text = |why: RequestError| format!("{}: {why}", urls.join(","));
    let reply = match member
        .peer_client
        .coverage(urls, member.identity(), entry, COVERAGE_TIMEOUT)
        .await
    {
        Ok(coverage) => CoverageReply::Known(coverage),
        Err(why) if why.is_foreign() => CoverageReply::Foreign(text(why)),
        Err(why) if why.is_unknown_sender() => CoverageReply::UnknownSender(text(why)),
        Err(why @ RequestError::Refused { .. }) if !why.is_starting(member.cluster_id) => {
            CoverageReply::Declined
        }
        Err(why) => CoverageReply::Silent(text(why)),
    };
    (voter.id, reply)
}
