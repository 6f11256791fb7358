//! Inspects the data directory of a member that may be running, and locks that of a stopped one.

use std::sync::Arc;

use cluster::Position;
use cluster::identity::{Ancestry, Lineage, Process};
use cluster::recover::{Local, Stored};
use cluster::startup::Mark;
use cluster::state::{Cause, Reason};
use config::Config;
use migrate::Source;
use replica::boot::{has_removals, members_with, witnesses_with};
use state::bootstrap::BOOTSTRAP_TERM;
use state::extent::Extent;
use state::membership::Member;
use storage::catalog::Catalog;
use storage::datadir::conversion::{self, Conversion, Owner};
use storage::datadir::marker_files::MarkerFile;
use storage::datadir::swap::{ASIDE, Stage, Swap};
use storage::datadir::{DataDir, Layout, Permissions, State, need_log};
use storage::disk::{Disk, OsDisk};
use storage::etcd;
use storage::fault::{Fault, FaultKind};
use storage::wal::{self, Identity, Wal};

use crate::DryRunDisk;
use crate::startup::markers;

/// Number of attempts to read the data, because a running member removes and replaces files.
const ATTEMPTS: usize = 5;

/// The content of a member's directories.
#[derive(Debug, PartialEq, Eq)]
pub struct Found {
    /// Whether a process holds their lock.
    pub is_in_use: bool,
    /// Whether there is anything that keeps a new member from being created.
    pub has_data: bool,
    /// The owner of the log, if that can be read.
    pub identity: Option<Identity>,
}

pub(crate) fn layout(config: &Config) -> Layout {
    Layout::new(&config.data_dir, config.wal_dir.clone())
}

/// Inspects the directories without changing them.
///
/// # Errors
/// The current user cannot create or write them.
pub fn inspect(config: &Config) -> Result<Found, Fault> {
    let layout = layout(config);
    let disk = Arc::new(DryRunDisk::new(&[]));
    let has_data = match DataDir::acquire(disk.clone(), layout.clone(), Permissions::Warn) {
        Ok(dir) => dir.state() == State::Member,
        Err(fault) if matches!(fault.kind(), FaultKind::Permission | FaultKind::ReadOnly) => {
            return Err(fault);
        }
        Err(_) => true,
    };

    let mut is_in_use = disk.is_in_use();
    let mut identity = Wal::identity_of(&OsDisk, &layout.wal_dir()).ok();
    if layout.is_etcds(&OsDisk).unwrap_or(false) {
        // A running etcd locks its backend file. The dry-run disk only records that.
        let _ = disk.lock(&etcd::backend_path(&layout.etcds_dir()));
        is_in_use |= disk.is_in_use();
        let log = etcd::log::Log::read(&OsDisk, &layout.wal_dir());
        identity = log.ok().flatten().map(|log| log.identity);
    }

    Ok(Found {
        is_in_use,
        has_data,
        identity: identity.filter(|_| has_data),
    })
}

impl Found {
    /// Reads the whole log. Completes an interrupted migration, as any start does.
    pub fn content(&self, config: &Config) -> Local {
        if self.has_data {
            content(config)
        } else {
            Local::Empty
        }
    }
}

pub(crate) fn content(config: &Config) -> Local {
    let mut stored = read(config);
    for _ in 1..ATTEMPTS {
        stored = stored.or_else(|_| read(config));
    }

    match (stored, markers(config).fence) {
        (Err(fault), _) => Local::Unusable(fault.finding().to_owned()),
        (Ok(Some(stored)), Some(fence)) if fence.holds_for(stored.process.member_id) => {
            let installation = crate::installation::of(config, None);
            Local::Fenced(stored, health::explain(&fence.refusal(), &installation))
        }
        (Ok(Some(stored)), _) if stored.last.index > 0 => Local::Member(stored),
        (Ok(_), _) => Local::Empty,
    }
}

/// Applies [`cluster::identity::is_separate`] to the stored member. Changes nothing.
pub fn is_separate(config: &Config) -> bool {
    let configured = crate::initial_cluster::configured_members(config);
    // Reading takes long, and would complete an interrupted migration.
    if configured < 2 || conversion::is_interrupted(&OsDisk, &layout(config)) != Ok(false) {
        return false;
    }

    let (Local::Member(stored) | Local::Fenced(stored, _)) = content(config) else {
        return false;
    };
    cluster::identity::is_separate(&stored.process, stored.has_removed_members, configured)
}

/// Whether the directory holds only the bootstrap of a cluster of several members. Changes nothing.
pub(crate) fn is_blank_founder(config: &Config) -> bool {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let layout = layout(config);
    let is_founder = |own: Stored| own.last.term <= BOOTSTRAP_TERM && own.members.len() > 1;

    // Reading would complete an interrupted migration.
    conversion::is_interrupted(&OsDisk, &layout) == Ok(false)
        && Extent::read(&disk, &layout).is_ok_and(|extent| extent.revision <= 1)
        && read(config).ok().flatten().is_some_and(is_founder)
}

/// See [`Swap::lock`].
pub fn lock(config: &Config) -> Result<Swap, Fault> {
    Swap::lock(Arc::new(OsDisk), layout(config))
}

/// The stored cause that keeps the member from running: a fence, or its wait beside a restore.
pub fn fence(config: &Config) -> Option<Cause> {
    let stored = crate::managed::stored_id(config);
    let markers = markers(config);
    let fence = markers.fence.filter(|fence| match stored {
        Some(own) => fence.holds_for(own.member_id),
        // Under `auto`, the fence of an empty member only keeps it from bootstrapping.
        None => !config.bootstrap.auto.is_enabled,
    });
    let wait = markers.restores.awaited.map(|(_, cause)| cause);
    fence.map(|fence| fence.refusal()).or(wait)
}

/// Overrides the cause that [`fence`] returns. Takes no lock, because a waiting member holds the
/// lock and rereads the markers itself.
pub fn remove_fence(config: &Config) -> Result<(), String> {
    markers(config)
        .overrides()
        .iter()
        .try_for_each(|mark| store(config, mark))
}

pub(crate) fn store(config: &Config, mark: &Mark) -> Result<(), String> {
    mark.store(&OsDisk, &layout(config)).map_err(|why| {
        let dir = config.data_dir.display();
        format!(
            "cannot update the file `{}` in {dir}: {why}",
            mark.file().name()
        )
    })
}

/// The number of members that [`Swap::set_aside`] has left in the data directory.
pub fn aside_count(config: &Config) -> usize {
    let names = OsDisk.list(&config.data_dir).unwrap_or_default();
    names.iter().filter(|name| name.starts_with(ASIDE)).count()
}

/// Whether an earlier run has built a new member, so that only [`Swap::finish`] is left.
pub fn is_prepared(config: &Config) -> bool {
    Stage::of(&OsDisk, &config.data_dir) == Stage::Prepared
}

/// Keeps a start from using half-replaced data, or from bootstrapping an empty cluster instead.
pub(crate) fn refuse_unfinished(config: &Config) -> Result<(), Cause> {
    let would_bootstrap =
        !config.bootstrap.existing && !layout(config).has_member(&OsDisk).unwrap_or(true);
    match Stage::of(&OsDisk, &config.data_dir) {
        Stage::Idle => Ok(()),
        Stage::Building if !would_bootstrap => Ok(()),
        _ => Err(Cause::new(
            Reason::UnfinishedRecovery,
            format!(
                "data directory {}: a recovery has not finished",
                config.data_dir.display()
            ),
        )),
    }
}

/// The identity of the stored member `own`, whose cluster has these members.
pub fn process(
    config: &Config,
    own: Identity,
    members: &[Member],
    lineage: Option<Lineage>,
) -> Process {
    Process {
        cluster_id: own.cluster_id,
        member_id: own.member_id,
        incarnation: 0,
        member_ids: members.iter().map(|member| member.id).collect(),
        ancestry: Ancestry::read(&OsDisk, &crate::member_dir(config)).or_of(lineage.as_ref()),
        lineage,
    }
}

/// The stored member's lineage, as far as its files are readable.
pub fn lineage(config: &Config) -> Option<Lineage> {
    let layout = layout(config);
    let store = Catalog::inspect(&OsDisk, &layout.store_dir()).ok()?;

    // A forced start after the last checkpoint has begun a lineage that only the log names.
    match wal::read(&OsDisk, &layout.wal_dir()) {
        Ok(log) if log.last_index > 0 => state::lineage::stored(store.as_ref(), &log.entries),
        _ => state::lineage::stored(store.as_ref(), &[]).filter(|lineage| !lineage.is_pending()),
    }
}

fn read(config: &Config) -> Result<Option<Stored>, Fault> {
    let layout = &layout(config);
    if conversion::is_interrupted(&OsDisk, layout)? {
        // Taking the lock completes the interrupted migration.
        Conversion::lock(Arc::new(OsDisk), layout.clone())?;
    }
    if layout.is_etcds(&OsDisk).unwrap_or(false) {
        return Ok(Source::read(&OsDisk, layout)?.map(|source| Stored {
            process: process(
                config,
                source.identity(),
                &source.committed.members().list(),
                None,
            ),
            members: source.committed.members().list(),
            has_removed_members: !source.committed.members().removed.is_empty(),
            last: Position {
                term: source.last_term(),
                index: source.last_index(),
            },
            committed: source.committed.applied().0,
            is_disputed: false,
            witness: None,
        }));
    }

    need_log(&OsDisk, layout)?;
    let store = Catalog::inspect(&OsDisk, &layout.store_dir())?;
    let log = wal::read(&OsDisk, &layout.wal_dir())?;
    let lineage = state::lineage::stored(store.as_ref(), &log.entries);
    let (applied, membership) = match store {
        Some(store) => (store.applied, state::members_in(&store.tables)?),
        None => Default::default(),
    };

    let committed = log.hard_state.commit().max(applied.0);
    let count = (log.entries).partition_point(|entry| entry.index() <= committed);
    // A `member remove` that was tried without a quorum is in the log, and has no effect.
    let mut members = members_with(&membership, applied.0, &log.entries[..count]);
    if cluster::is_sole_voter(members.values(), log.identity.member_id) {
        // A sole voter commits its whole log when it starts.
        members = members_with(&membership, applied.0, &log.entries);
    }

    let witness = |entries| {
        witnesses_with(&membership, applied.0, entries)
            .into_iter()
            .next()
    };
    let logged = log.entries.last().map(|last| (last.term(), last.index()));
    let (term, index) = logged.unwrap_or_default().max((applied.1, applied.0));
    let members: Vec<_> = members.into_values().collect();
    Ok(Some(Stored {
        process: process(config, log.identity, &members, lineage),
        members,
        has_removed_members: has_removals(&membership, applied.0, &log.entries),
        witness: witness(&log.entries[..]).or_else(|| witness(&log.entries[..count])),
        last: Position { term, index },
        committed,
        is_disputed: MarkerFile::Disputed.path(&layout.member_dir()).exists(),
    }))
}

/// Migrates the directory in place if it is etcd's, as a start does. etcd's files are kept.
///
/// # Errors
/// Another process uses the directory, or the migration fails.
pub fn migrate_from_etcd(config: &Config) -> Result<(), Fault> {
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let layout = layout(config);
    if !layout.is_etcds(&*disk).unwrap_or(false) {
        return Ok(());
    }

    let mut conversion = Conversion::lock(disk.clone(), layout.clone())?;
    if conversion.owner()? == Some(Owner::Etcd)
        && let Some(source) = Source::read(&*disk, &layout)?
    {
        let (options, progress) = (wal::Options::default(), &mut |_, _| Ok(()));
        migrate::migrate_in_place(&disk, &layout, &mut conversion, &source, options, progress)?;
    }
    Ok(())
}
