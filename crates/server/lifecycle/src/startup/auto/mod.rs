//! Automatic membership: surveys the other members until [`cluster::formation`] lets this one
//! run, join, or create the cluster. Decision 0021 has the safety argument.

mod restore;
mod rounds;

use std::thread;

use archive::Archive;
use member::certificates::managed::Managed;
use member::notices::Topic;
use member::roster::Roster;
use state::membership::Member;
use tokio::sync::watch;

use super::{Starter, until_closed};
use crate::StartError;
use crate::bootstrap::Bootstrapped;
use crate::registration::Registration;
use crate::start::no_thread;
pub(crate) use restore::secret_keys;
use rounds::Rounds;

/// The parts of a start that only `auto` and managed certificates need.
pub(crate) struct Auto<'a> {
    pub roster: &'a Roster,
    pub managed: Option<&'a Managed>,
    /// Whether clients need no certificate.
    pub accepts_any_client: bool,
    /// Whether peers need no certificate.
    pub accepts_any_peer: bool,
    pub repository: Option<&'a Archive>,
}

pub(super) enum Outcome {
    /// Open the member in the data directory.
    Stored,
    /// Open the member that was just restored from the backups.
    Restored,
    /// Create the first member, or a learner that the leader has admitted.
    New(Bootstrapped),
    /// Create a member that the operator has added.
    Added(Bootstrapped),
}

impl Auto<'_> {
    /// Whether this start needs a survey. With managed certificates, `init` and `join` create the
    /// member, so only one that has lost its data does.
    pub(super) fn applies(&self, starter: &Starter<'_>) -> bool {
        self.managed.is_none()
            || !starter.layout().has_member(&*starter.disk).unwrap_or(true)
                && Registration::read(starter.config).is_some()
    }

    /// Waits until the member may start.
    pub(super) fn resolve(&self, starter: &Starter<'_>) -> Result<Outcome, StartError> {
        self.while_serving(starter, |rounds| rounds.resolve())
    }

    /// Waits for the member list, for a member that was stopped before it received any entry.
    pub(crate) fn members_of(
        &self,
        starter: &Starter<'_>,
        cluster_id: u64,
    ) -> Result<Vec<Member>, StartError> {
        self.while_serving(starter, |rounds| rounds.members_of(cluster_id))
    }

    /// Serves peers and probes on other threads, because `work` blocks during a restore.
    fn while_serving<T>(
        &self,
        starter: &Starter<'_>,
        work: impl FnOnce(Rounds<'_>) -> Result<T, StartError>,
    ) -> Result<T, StartError> {
        let waiting = &starter.waiting();
        let ports = starter.ports;
        let client = starter.peer_client;
        let working = &watch::Sender::new(());

        thread::scope(|scope| {
            let _working = working.subscribe();
            let peers = || {
                ports
                    .runtime()
                    .block_on(until_closed(working, waiting.serve_peers(ports, client)))
            };
            let probes = starter.probe_server(waiting, working, false);
            let thread = || thread::Builder::new().name("startup".to_owned());
            thread().spawn_scoped(scope, peers).map_err(no_thread)?;
            thread().spawn_scoped(scope, probes).map_err(no_thread)?;

            let outcome = work(Rounds::new(starter, self, waiting));
            starter.notices.clear(Topic::BOOTSTRAP);
            outcome
        })
        // Clear the wait only after the probe server has stopped, because it would fail a liveness
        // probe while no wait is set.
        .inspect(|_| starter.control.state.set_wait(None))
    }
}
