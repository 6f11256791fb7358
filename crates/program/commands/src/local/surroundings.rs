//! Checks that a member does not silently lose writes when it discards its data.

use std::sync::Arc;
use std::time::Duration;

use backup::Store as _;
use cli::say;
use cluster::identity::{Lineage, Process, Relation, relate};
use cluster::loss::{Loss, unconfirmed_fork};
use cluster::state::Reason;
use cluster::{RemoteCluster, Survey, Voters};
use config::Config;
use lifecycle::data_dir::{self, Found};
use lifecycle::registration::Registration;
use state::extent::Extent;
use state::membership::Member;
use storage::datadir::Layout;
use storage::disk::{Disk, OsDisk, OsDiskUnsynced};

use super::error::Error;
use super::peers::Peers;
use crate::scratch::Scratch;

/// Time for the other members to elect a leader, and to apply what this one has committed.
const APPLY_WAIT: Duration = Duration::from_secs(3);

pub(crate) fn discard_flag() -> clap::Arg {
    cli::flags::switch(
        "discard-writes",
        "give up writes that the cluster lacks, although it was not recovered or restored from this data",
    )
    .alias("discard-recovery")
}

/// The extent of a member's data. `None`: it is corrupt, missing or etcd's.
pub(crate) fn extent(config: &Config) -> Option<Extent> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
    // A running member may replace a file during the first attempt.
    (0..2).find_map(|_| Extent::read(&disk, &layout).ok())
}

/// Like [`Loss::of`], but also requires consent for writes whose loss the operator was never shown.
pub(crate) fn loss(
    config: &Config,
    own: &Process,
    extent: Option<Extent>,
    has_diverged: bool,
    target: &Process,
) -> Option<Loss> {
    let mut loss = Loss::of(own, extent, has_diverged, target)?;
    if let Some(fork) = unconfirmed_fork(own, target).filter(|_| !loss.needs_consent) {
        // The extent also counts transactions that changed nothing, so it proves no loss.
        loss.needs_consent = extent.is_some_and(|extent| extent.revision > fork)
            && last_revision(config).is_none_or(|last| last > fork);
    }
    Some(loss)
}

/// Replays the member's log on a temporary copy of its data. `None`: that has failed.
fn last_revision(config: &Config) -> Option<i64> {
    let disk: Arc<dyn Disk> = Arc::new(OsDiskUnsynced);
    let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
    let scratch = Scratch::temporary().ok()?;
    migrate::last_revision(&disk, &layout, &scratch.dir).ok()
}

/// See [`Loss::of`].
pub(crate) fn has_diverged(config: &Config) -> bool {
    lifecycle::local_member(config)
        .cause
        .is_some_and(|cause| cause.reason == Reason::Diverged)
}

/// The member that this machine is or was, and what runs at the addresses that it knows.
pub(crate) struct Surroundings {
    pub(crate) own: Option<Process>,
    pub(crate) survey: Survey,
    /// Read from the store, which has it even if the log, and thus the member's identity, is lost.
    lineage: Option<Lineage>,
    extent: Option<Extent>,
    /// The stored commit index, or 0 without usable data.
    committed: u64,
    has_diverged: bool,
    config: Config,
}

impl Surroundings {
    pub(crate) fn survey(
        config: &Config,
        found: &Found,
        peers: &Peers,
    ) -> Result<Surroundings, String> {
        let survey =
            || Surroundings::with(config, found, |members| peers.positions(config, members));
        let first = survey()?;
        if !first.quorum_lacks(first.committed) {
            return Ok(first);
        }

        // A member that has not run since the others were rolled back has no record of that.
        std::thread::sleep(APPLY_WAIT);
        let mut second = survey()?;
        second.has_diverged |= second.quorum_lacks(first.committed);
        Ok(second)
    }

    /// `survey` receives the members that the data directory knows.
    pub(crate) fn with(
        config: &Config,
        found: &Found,
        survey: impl FnOnce(&[Member]) -> Result<Survey, String>,
    ) -> Result<Surroundings, String> {
        let content = found.content(config);
        let mut members = content.members().to_vec();
        let lineage = data_dir::lineage(config);
        let stored = found
            .identity
            .map(|stored| data_dir::process(config, stored, &members, lineage.clone()));
        let own = stored.or_else(|| Registration::read(config)?.member);

        members.push(Member {
            peer_urls: own.as_ref().map(|own| own.ancestry.former_urls.clone()),
            ..Default::default()
        });
        Ok(Surroundings {
            config: config.clone(),
            own,
            lineage,
            committed: content.stored().map_or(0, |stored| stored.committed),
            has_diverged: found.has_data && has_diverged(config),
            extent: if found.has_data {
                extent(config)
            } else {
                Some(Extent::default())
            },
            survey: survey(&members)?,
        })
    }

    /// The clusters that other machines report, except those that another of them has replaced. If
    /// any is related to this machine, unrelated ones are omitted too.
    pub(crate) fn targets(&self, own_urls: &[String]) -> Vec<&RemoteCluster> {
        let others = self
            .survey
            .clusters()
            .filter(|(url, _)| !own_urls.contains(url));
        let mut targets: Vec<_> = others.map(|(_, cluster)| cluster).collect();
        let all: Vec<_> = targets.iter().map(|cluster| cluster.process()).collect();

        let listing = targets
            .iter()
            .filter(|cluster| cluster.member_at(own_urls).is_some());
        let known: Vec<_> = listing
            .map(|cluster| cluster.process())
            .chain(self.own.clone())
            .collect();
        let is_related = |cluster: &&RemoteCluster| {
            known
                .iter()
                .any(|own| relate(own, &cluster.process()) != Relation::Unrelated)
        };
        if targets.iter().any(is_related) {
            targets.retain(is_related);
        }

        targets.retain(|cluster| {
            all.iter()
                .all(|other| relate(&cluster.process(), other) != Relation::Successor)
        });
        targets
    }

    /// The peer URL of a running process of the member that this machine is or was.
    pub(crate) fn original(&self) -> Option<&String> {
        let own = self.own.as_ref()?;
        let mut running = self.survey.running_as(own.member_id);
        let (url, _) = running.find(|(_, other)| own.shares_lineage_with(&other.process()))?;
        Some(url)
    }

    /// Whether `target` commits entries without the member at `own_urls`.
    pub(crate) fn works_without(&self, target: &RemoteCluster, own_urls: &[String]) -> bool {
        let survey = self.survey.within_lineage(&target.process());
        let voters = Voters::of(&target.members, |voter| {
            !voter.peer_urls().iter().any(|url| own_urls.contains(url))
                && survey.can_acknowledge(target.id, voter)
        });
        voters
            .with_witness(target.log.and_then(|log| log.witness))
            .has_quorum()
    }

    /// Whether the other members of this lineage have a quorum, and none of them has reached `index`.
    fn quorum_lacks(&self, index: u64) -> bool {
        let Some(own) = self.own.as_ref().filter(|own| own.lineage_id().is_some()) else {
            return false;
        };
        let own_urls = super::texts(&self.config.urls.advertise_peer);
        let mut peers = self.targets(&own_urls);
        peers.retain(|peer| own.shares_lineage_with(&peer.process()));

        let is_behind = |peer: &&RemoteCluster| {
            peer.log
                .is_some_and(|log| !log.is_replaying && log.last.index < index)
        };
        peers.iter().all(is_behind) && peers.iter().any(|peer| self.works_without(peer, &own_urls))
    }

    /// The writes that this machine loses by joining `target`.
    pub(crate) fn loss(&self, target: &Process) -> Option<Loss> {
        let own = self.own.clone().unwrap_or_else(|| Process {
            cluster_id: target.cluster_id,
            lineage: self.lineage.clone(),
            ..Process::default()
        });
        loss(&self.config, &own, self.extent, self.has_diverged, target)
    }

    /// Says what joining `target` loses, and refuses if that needs `--discard-writes`.
    pub(crate) fn check(&self, target: &Process, discards_writes: bool) -> Result<(), Error> {
        match self.loss(target) {
            Some(loss) if loss.needs_consent && !discards_writes => {
                return Err(Error::LosesWrites(loss));
            }
            Some(loss) => say!("Warning: {loss}."),
            None => {}
        }
        Ok(())
    }

    /// Returns the backup repository to `target`, if this member's cluster was derived from it and
    /// now ends. The member must be stopped, because a later upload cancels the discard marker.
    pub(crate) fn release_backups(&self, config: &Config, target: &Process) {
        let Some(own) = self
            .own
            .as_ref()
            .filter(|own| relate(own, target).is_older())
        else {
            return;
        };
        let mut running = self.survey.clusters().map(|(_, other)| other.process());
        if running.any(|other| other.member_id != own.member_id && own.shares_lineage_with(&other))
        {
            return;
        }

        if let Err(why) = discard_timelines(config, own, target) {
            say!(
                "Warning: the backups of the discarded cluster {:x} still count as the newest ({}). Move \
                 their directory out of the repository; `quorate backup list` shows their timeline.",
                own.cluster_id,
                cli::harmless(&why)
            );
        }
    }
}

fn discard_timelines(config: &Config, own: &Process, target: &Process) -> Result<(), String> {
    let Some(settings) = lifecycle::backup_settings(config).map_err(|why| why.to_string())? else {
        return Ok(());
    };
    let inventory = settings.archive.list_scope(backup::Scope::RECENT)?;
    for (timeline, history) in &inventory.timelines {
        let may_belong_to = |process: &Process| {
            timeline.cluster_id == process.cluster_id && history.may_belong_to(process.lineage_id())
        };
        if may_belong_to(own) && !may_belong_to(target) && !history.is_discarded() {
            inventory.discard(&settings.archive, *timeline)?;
            say!(
                "Marked backup timeline {} as discarded. It stays restorable with --timeline.",
                timeline.number
            );
        }
    }
    Ok(())
}
