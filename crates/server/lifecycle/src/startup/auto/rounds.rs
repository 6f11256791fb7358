//! Gathers the facts for [`cluster::formation`] in repeated rounds, and executes its plan.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use backoff::Backoff;
use cluster::conflict;
use cluster::formation::{self, Data, Facts, Mode, Plan, Wait};
use cluster::identity::Process;
use cluster::startup::{LISTEN, Mark, departed, replaced};
use cluster::state::{Cause, Reason};
use cluster::{Applicant, RemoteCluster, Survey, Voters};
use member::intent::Intent;
use member::notices::Topic;
use member::peer::Waiting;
use member::peer::client::survey::Query;
use state::membership::{Member, id_to_hex};
use storage::catalog::Catalog;
use storage::datadir::swap::Swap;
use storage::wal::{Identity, Wal};

use super::{Auto, Outcome, Starter, restore};
use crate::StartError;
use crate::bootstrap::{self, Bootstrapped};
use crate::data_dir;
use crate::registration::{Registration, known_urls};
use crate::settings::draw;
use crate::startup::{effects, endpoints, fence, markers};

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// For reading the backup repository.
const BACKUP_BACKOFF: Backoff = Backoff::new(Duration::from_secs(2), Duration::from_secs(300));
/// Maximum number of `aside.N` directories that a member creates automatically.
const ASIDE_MAX: usize = 8;
/// The pods of an older StatefulSet create no empty cluster. Its age is the only trace of lost
/// volumes that they may read.
const BOOTSTRAP_WINDOW: Duration = Duration::from_hours(1);

/// Reasons why a round does not start the member.
enum Setback {
    Wait(Cause),
    Fatal(StartError),
}

impl Setback {
    fn wait(reason: Reason, facts: impl Into<String>) -> Setback {
        Setback::Wait(Cause::new(reason, facts))
    }
}

impl From<StartError> for Setback {
    fn from(why: StartError) -> Self {
        Setback::Fatal(why)
    }
}

pub(super) struct Rounds<'a> {
    starter: &'a Starter<'a>,
    auto: &'a Auto<'a>,
    waiting: &'a Waiting,
    me: Applicant,
    /// The owner of the WAL, if there is one.
    stored: Option<Identity>,
    /// Held while there is no member to open.
    lock: Option<Swap>,
    begun: Instant,
    backoff: Backoff,
    backup_backoff: Backoff,
    /// The last obstacle to creating the cluster, and the time of the next attempt.
    obstacle: Option<(Cause, Instant)>,
}

impl<'a> Rounds<'a> {
    pub(super) fn new(starter: &'a Starter<'a>, auto: &'a Auto<'a>, waiting: &'a Waiting) -> Self {
        let stored = Wal::identity_of(&*starter.disk, &starter.layout().wal_dir()).ok();
        waiting.state().cluster_id = stored.map_or(0, |stored| stored.cluster_id);
        let me = Applicant {
            id: draw().max(1),
            peer_urls: auto.roster.own_urls.clone(),
            is_read_replica: starter.config.raft.read_replica,
            has_repository: auto.repository.is_some(),
            token_hash: crate::settings::token_hash(starter.config),
            accepts_any_client: auto.accepts_any_client,
            accepts_any_peer: auto.accepts_any_peer,
            plaintext: auto.roster.plaintext,
            ..Applicant::default()
        };
        Rounds {
            starter,
            auto,
            waiting,
            me,
            stored,
            lock: None,
            begun: Instant::now(),
            backoff: BACKOFF,
            backup_backoff: BACKUP_BACKOFF,
            obstacle: None,
        }
    }

    pub(super) fn resolve(mut self) -> Result<Outcome, StartError> {
        let Some(mut data) = self.data() else {
            return Ok(Outcome::Stored);
        };
        let dir = &self.starter.config.data_dir;
        if data == Data::Empty && self.mode() == Mode::List && markers(self.starter.config).has_left
        {
            return Err(StartError::Data(departed(&dir.display().to_string())));
        }

        let former = self.former();
        let mut earlier = None;
        loop {
            let api_error = match data {
                Data::Member { .. } => None,
                _ => self.announce()?,
            };
            let probes = self.probe()?;
            if let Data::Member { cluster_id } = data
                && self.auto.roster.statefulset.is_some()
                && formation::is_removed(&probes, cluster_id)
            {
                data = Data::Removed;
                continue;
            }

            self.record_redundancy(&probes);
            let facts = Facts {
                data,
                me: &self.me,
                survey: &probes,
                earlier: earlier.as_ref(),
                former: former.as_ref(),
                mode: self.mode(),
            };
            let candidates = formation::candidates(&facts);
            let attempt = match (formation::decide(&facts), api_error) {
                (Plan::Run, _) => Ok(Outcome::Stored),
                (Plan::Join(urls), _) => self.join(&urls, &candidates),
                (Plan::Create, _) => self.create(),
                (Plan::Wait(why @ Wait::NoQuorum), _) => {
                    self.remember_cluster();
                    self.join_as_added(&candidates, Cause::from(&why))
                }
                (Plan::Wait(Wait::NoPeers), _) if probes.0.is_empty() && earlier.is_some() => {
                    let facts = format!(
                        "the data in {} is missing, and this member knows no other. Check that its \
                         disk is mounted",
                        dir.display()
                    );
                    Err(StartError::Data(Cause::new(Reason::NoPeers, facts)).into())
                }
                (Plan::Wait(why @ Wait::OtherCluster { .. }), _) => {
                    self.fence_if_replaced(former.as_ref(), &probes);
                    Err(Setback::Wait(Cause::from(&why)))
                }
                (Plan::Wait(Wait::UnknownFounders), Some(why)) => {
                    Err(Setback::wait(Reason::Founders, why))
                }
                (Plan::Wait(why), _) => Err(Setback::Wait(Cause::from(&why))),
            };

            match attempt {
                Ok(outcome) => return Ok(outcome),
                Err(Setback::Fatal(why)) => return Err(why),
                Err(Setback::Wait(cause)) => self.pause(cause)?,
            }
            // A survey counts as the earlier one only after `LISTEN`, because undeclared members
            // need time to call.
            earlier = (self.begun.elapsed() >= LISTEN).then_some(probes);
        }
    }

    pub(super) fn members_of(mut self, cluster_id: u64) -> Result<Vec<Member>, StartError> {
        loop {
            let probes = self.probe()?;
            let own = probes
                .clusters()
                .filter(|(_, cluster)| cluster.id == cluster_id);
            let newest = own.max_by_key(|(_, cluster)| cluster.log.map(|log| log.last));
            match newest.filter(|(_, cluster)| !cluster.members.is_empty()) {
                Some((_, cluster)) => return Ok(cluster.members.clone()),
                None => self.pause(Cause::from(&Wait::NoQuorum))?,
            }
        }
    }

    /// Starts the readiness delay if the other members list this one, and have a quorum without it.
    fn record_redundancy(&self, survey: &Survey) {
        let is_redundant = survey.clusters().any(|(_, cluster)| {
            let responds = |member: &Member| survey.responds(cluster.id, member.peer_urls());
            self.stored.is_none_or(|own| own.cluster_id == cluster.id)
                && cluster.member_at(&self.me.peer_urls).is_some()
                && Voters::of(&cluster.members, responds).has_quorum()
        });
        if is_redundant {
            self.auto.roster.redundant_since.get_or_init(Instant::now);
        }
    }

    /// Fences the stored member if its cluster was replaced, so that it cannot run later while the
    /// successor is down.
    fn fence_if_replaced(&self, former: Option<&Process>, survey: &Survey) {
        let config = self.starter.config;
        let (Some(_), Some(former), None) = (self.stored, former, markers(config).fence) else {
            return;
        };
        let found = conflict::neighbors(former, &[], survey);
        let successor = found
            .iter()
            .find(|other| other.is_successor_at(&self.auto.roster.seeds()));
        if let Some(successor) = successor
            && let Ok(_lock) = data_dir::lock(config)
        {
            let fence = replaced(former, None, successor, endpoints);
            effects::store(&self.starter.layout(), &Mark::Fence(fence));
        }
    }

    fn mode(&self) -> Mode {
        match (self.auto.managed, &self.auto.roster.statefulset) {
            (Some(_), _) => Mode::Managed {
                is_requested: Intent::Join.is_stored(&self.starter.config.data_dir),
            },
            (None, Some(_)) => Mode::StatefulSet,
            (None, None) => Mode::List,
        }
    }

    /// The member that this machine is or was.
    fn former(&self) -> Option<Process> {
        let Some(stored) = self.stored else {
            return Registration::read(self.starter.config)?.member;
        };
        let lineage = data_dir::lineage(self.starter.config);
        Some(data_dir::process(self.starter.config, stored, &[], lineage))
    }

    /// Classifies the directory. `None`: it is unreadable; opening it repairs or reports that.
    fn data(&self) -> Option<Data> {
        let disk = &*self.starter.disk;
        let layout = self.starter.layout();
        if !layout.has_member(disk).ok()? {
            return Some(Data::Empty);
        }
        let Identity {
            cluster_id,
            member_id,
        } = self.stored?;

        // Without a StatefulSet only the operator removes members, and they stay removed.
        if self.auto.roster.statefulset.is_some()
            && let Some(store) = Catalog::inspect(disk, &layout.store_dir()).ok()?
            && state::members_in(&store.tables)
                .ok()?
                .removed
                .contains(&member_id)
        {
            return Some(Data::Removed);
        }
        Some(Data::Member { cluster_id })
    }

    /// Updates this process's response to probes. Returns the API server's error, if any.
    fn announce(&mut self) -> Result<Option<String>, StartError> {
        let config = self.starter.config;
        let roster = self.auto.roster;
        if self.lock.is_none() {
            self.lock = Some(data_dir::lock(config)?);
        }

        let refreshed = roster
            .statefulset
            .as_ref()
            .map(|set| self.block_on(set.refresh()));
        let api_error = refreshed.transpose()?.and_then(Result::err);
        self.me.founders = roster.declared().unwrap_or_default().to_vec();

        let has_old_data = self.auto.managed.is_some()
            || self.stored.is_some()
            || data_dir::aside_count(config) > 0
            || markers(config).fence.is_some();
        let caller = self.undeclared_callers().pop_first();
        // Persist the contact: the caller stops calling once it is recovered, and a restart of this
        // member must not forget it.
        if let Some(url) = &caller
            && !has_old_data
            && !self.me.founders.is_empty()
        {
            let finding = format!("it was contacted by a member at {url}");
            fence(
                config,
                self.me.id,
                &Cause::new(Reason::EarlierCluster, finding),
            );
        }
        self.me.is_pristine = !has_old_data && caller.is_none();

        self.waiting.state().applicant = Some(self.me.clone());
        Ok(api_error)
    }

    /// The peer URLs that have called this member, except those of founders. A founder that has
    /// called must itself confirm that it is empty now.
    fn undeclared_callers(&self) -> BTreeSet<String> {
        let mut callers = self.waiting.state().callers.clone();
        callers.retain(|url| !self.me.founders.iter().any(|urls| urls.contains(url)));
        callers
    }

    /// Probes the declared members, and then the other members that they list. An empty member that
    /// none of them lists also probes its callers.
    fn probe(&self) -> Result<Survey, StartError> {
        let query = Query {
            member_id: self.stored.map_or(0, |stored| stored.member_id),
            ..Query::TRANSITIVE
        };
        let ask = |mut urls: Vec<String>| {
            urls.retain(|url| !self.me.peer_urls.contains(url));
            self.block_on(self.starter.peer_client.survey(urls, query))
        };

        let mut survey = ask([self.auto.roster.seeds(), known_urls(self.starter.config)].concat())?;
        let is_unlisted = self.stored.is_none()
            && survey
                .clusters()
                .all(|(_, cluster)| cluster.member_at(&self.me.peer_urls).is_none());
        if is_unlisted {
            let mut callers = Vec::from_iter(self.undeclared_callers());
            callers.retain(|url| !survey.0.contains_key(url));
            survey.0.extend(ask(callers)?.0);
        }
        Ok(survey)
    }

    fn join(
        &self,
        urls: &[String],
        candidates: &[(&String, &RemoteCluster)],
    ) -> Result<Outcome, Setback> {
        let config = self.starter.config;
        if self.stored.is_some() && data_dir::aside_count(config) >= ASIDE_MAX {
            return Err(Setback::wait(
                Reason::AsideLimit,
                format!(
                    "{} already holds the data of {ASIDE_MAX} former members",
                    config.data_dir.display()
                ),
            ));
        }

        // The leader may accept at any moment, so this process no longer counts as empty.
        let me = Applicant {
            is_pristine: false,
            ..self.me.clone()
        };
        self.waiting.state().applicant = Some(me.clone());

        let mut refusal = None;
        for (url, cluster) in candidates.iter().filter(|(url, _)| urls.contains(url)) {
            if self.auto.managed.is_some() {
                // The leader may fail between the removal of the old ID and the addition.
                Intent::Join
                    .store(&config.data_dir)
                    .map_err(|why| Setback::wait(Reason::DiskFailed, why.to_string()))?;
                crate::managed::bind(self.auto.managed, || {
                    Some(Identity {
                        cluster_id: cluster.id,
                        member_id: me.id,
                    })
                });
            }
            match self.block_on(self.starter.peer_client.join(url, &me))? {
                Ok(Some(cluster)) => {
                    self.set_aside()?;
                    tracing::info!("cluster-id" = id_to_hex(cluster.id), "joining as a learner");
                    return Ok(self.new_member(cluster.id, Vec::new(), cluster.members));
                }
                Ok(None) => {}
                Err(why) => refusal = Some(format!("{url} has not admitted this member: {why}")),
            }
        }

        let advice = "no leader with --initial-cluster-state=auto responds. Set it on all \
            members, or run `etcdctl member remove` for this member's old ID, if any, and \
            `etcdctl member add`";
        let advice = match self.auto.managed {
            Some(_) => "no leader admits members",
            None => advice,
        };
        refusal.map_or_else(
            || self.join_as_added(candidates, Cause::new(Reason::NotAdmitted, advice)),
            |why| Err(Setback::wait(Reason::NotAdmitted, why)),
        )
    }

    /// Takes the ID from `etcdctl member add`, which needs neither a leader nor `auto` elsewhere.
    fn join_as_added(
        &self,
        candidates: &[(&String, &RemoteCluster)],
        otherwise: Cause,
    ) -> Result<Outcome, Setback> {
        for (_, cluster) in candidates.iter().filter(|_| self.stored.is_none()) {
            let added = bootstrap::as_added(self.starter.config, self.starter.peer_client, cluster);
            if let Some(beginning) = self.block_on(added)? {
                return Ok(Outcome::Added(beginning));
            }
        }
        Err(Setback::Wait(otherwise))
    }

    /// Stores that a cluster exists, so that a restart with fewer declared members cannot bootstrap
    /// beside it. Old data or backups already prevent that.
    fn remember_cluster(&self) {
        let config = self.starter.config;
        if self.auto.managed.is_none()
            && self.stored.is_none()
            && self.auto.repository.is_none()
            && markers(config).fence.is_none()
        {
            fence(
                config,
                self.me.id,
                &Cause::new(
                    Reason::NoQuorum,
                    "it has found an existing cluster without a quorum",
                ),
            );
        }
    }

    fn set_aside(&self) -> Result<(), StartError> {
        if let (Some(lock), Some(_)) = (&self.lock, self.stored) {
            for dir in lock.set_aside()? {
                tracing::warn!(path = %dir.display(), "moved the data of a former member aside");
            }
        }
        Ok(())
    }

    fn create(&mut self) -> Result<Outcome, Setback> {
        if let Some((cause, retry_at)) = &self.obstacle
            && Instant::now() < *retry_at
        {
            return Err(Setback::Wait(cause.clone()));
        }
        self.bootstrap_or_restore().map_err(|cause| {
            // Each attempt lists the repository.
            if self.auto.repository.is_some() {
                let pause = self.backup_backoff.pause();
                self.obstacle = Some((cause.clone(), Instant::now() + pause));
            }
            Setback::Wait(cause)
        })
    }

    fn bootstrap_or_restore(&mut self) -> Result<Outcome, Cause> {
        let failed = |why: String| Cause::new(Reason::RestoreFailed, why);
        let own = Member {
            id: self.me.id,
            name: self.starter.config.name.clone(),
            peer_urls: Some(self.me.peer_urls.clone()),
            ..Member::default()
        };

        if let Some(repository) = self.auto.repository
            && let Some(inventory) =
                restore::find(self.starter.config, repository).map_err(failed)?
        {
            let reason = "all initial members are empty; restoring the newest backup";
            tracing::info!("{reason}");
            self.starter
                .control
                .state
                .set_wait(Some(Cause::new(Reason::Restoring, reason)));
            // The restore locks the data directory itself.
            self.lock = None;
            restore::restore(self.starter, repository, &inventory, own)
                .map_err(|why| failed(format!("cannot restore the backups: {why}")))?;
            return Ok(Outcome::Restored);
        }

        self.check_statefulset_is_new()?;
        tracing::info!("all initial members are empty; bootstrapping a new cluster");
        Ok(self.new_member(draw().max(1), vec![own], Vec::new()))
    }

    fn check_statefulset_is_new(&self) -> Result<(), Cause> {
        let statefulset = self.auto.roster.statefulset.as_ref();
        let age = statefulset.and_then(|set| set.age());
        if age.is_none_or(|age| age <= BOOTSTRAP_WINDOW) {
            return Ok(());
        }

        let name = &self.starter.config.bootstrap.auto.statefulset;
        let facts = format!(
            "all pods are empty, but their StatefulSet is more than an hour old, so its volumes may \
             be lost. To start an empty cluster, also for a first installation or a snapshot, run \
             `kubectl delete statefulset {name}`, and create it again with `helm upgrade`"
        );
        Err(Cause::new(Reason::EarlierCluster, facts))
    }

    fn new_member(&self, cluster_id: u64, founders: Vec<Member>, remotes: Vec<Member>) -> Outcome {
        Outcome::New(Bootstrapped {
            identity: Identity {
                cluster_id,
                member_id: self.me.id,
            },
            founders,
            remotes,
        })
    }

    fn pause(&mut self, cause: Cause) -> Result<(), StartError> {
        let installation = crate::installation::of(self.starter.config, Some(std::process::id()));
        self.starter.notices.report(
            Topic::BOOTSTRAP,
            "waiting to join or bootstrap the cluster",
            &health::explain(&cause, &installation),
        );

        let state = &self.starter.control.state;
        if state.cause().as_ref() != Some(&cause) {
            self.backoff = BACKOFF;
        }
        state.set_wait(Some(cause));

        let pause = self.backoff.pause();
        self.block_on(async { tokio::time::sleep(pause).await })
    }

    fn block_on<F: Future>(&self, step: F) -> Result<F::Output, StartError> {
        self.starter
            .control
            .unless_stopped(self.starter.runtime, step)
    }
}
