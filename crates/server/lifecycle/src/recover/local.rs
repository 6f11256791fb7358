//! Reads the identity, the members and the end of the log from a data directory. The member may run.

use std::sync::Arc;

use config::Config;
use migrate::Source;
use replica::boot::{members_with, witnesses_with};
use state::membership::{Member, Witness};
use storage::catalog::Catalog;
use storage::datadir::conversion::{self, Conversion, Owner};
use storage::datadir::marker_files::MarkerFile;
use storage::datadir::{Layout, need_log};
use storage::disk::{Disk, OsDisk};
use storage::fault::Fault;
use storage::wal::{self, Identity};

use super::{Position, layout};
use crate::startup::Fence;

/// A running member removes and replaces files while they are read.
const ATTEMPTS: usize = 5;

/// The content of this member's directories.
#[derive(Clone, Debug, PartialEq)]
pub enum Local {
    Empty,
    /// There is data, which can't be used for this reason.
    Unusable(String),
    Member(Stored),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Stored {
    pub identity: Identity,
    pub members: Vec<Member>,
    /// The witness that the other member may use, whatever became of uncommitted changes.
    pub witness: Option<Witness>,
    pub last: Position,
    /// The last index known to be committed.
    pub committed: u64,
    /// Another member had different data, and no majority has decided which is right.
    pub is_disputed: bool,
}

impl Local {
    /// Changes nothing, except that it completes an interrupted migration, as any start does.
    pub fn read(config: &Config, has_data: bool) -> Local {
        if !has_data {
            return Local::Empty;
        }
        let layout = layout(config);
        let mut stored = read(&layout);
        for _ in 1..ATTEMPTS {
            stored = stored.or_else(|_| read(&layout));
        }
        match (stored, Fence::read(config)) {
            (Err(fault), _) => Local::Unusable(fault.finding().to_owned()),
            (Ok(Some(stored)), Some(fence)) if fence.holds_for(stored.identity.member_id) => {
                Local::Unusable("it is fenced, because it diverged from its cluster".to_owned())
            }
            (Ok(Some(stored)), _) if stored.last.index > 0 => Local::Member(stored),
            (Ok(_), _) => Local::Empty,
        }
    }

    pub fn stored(&self) -> Option<&Stored> {
        match self {
            Local::Member(stored) => Some(stored),
            _ => None,
        }
    }

    /// The stored member list, which may be empty.
    pub fn members(&self) -> &[Member] {
        self.stored().map_or(&[], |stored| &stored.members)
    }
}

fn read(layout: &Layout) -> Result<Option<Stored>, Fault> {
    if conversion::is_interrupted(&OsDisk, layout)? {
        Conversion::lock(Arc::new(OsDisk), layout.clone())?;
    }
    if layout.is_etcds(&OsDisk).unwrap_or(false) {
        return Ok(Source::read(&OsDisk, layout)?.map(|source| Stored {
            identity: source.identity(),
            members: source.committed.members().list(),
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
    let (applied, membership) = match store {
        Some(store) => (store.applied, state::members_in(&store.tables)?),
        None => Default::default(),
    };
    let committed = log.hard_state.commit().max(applied.0);
    let count = (log.entries).partition_point(|entry| entry.index() <= committed);
    // A `member remove` that was tried without a quorum is in the log, and has no effect.
    let mut members = members_with(&membership, applied.0, &log.entries[..count]);
    let voters = members.values().filter(|member| !member.is_learner);
    if voters.map(|voter| voter.id).eq([log.identity.member_id]) {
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
    Ok(Some(Stored {
        identity: log.identity,
        members: members.into_values().collect(),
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
    let (disk, layout): (Arc<dyn Disk>, _) = (Arc::new(OsDisk), layout(config));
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
