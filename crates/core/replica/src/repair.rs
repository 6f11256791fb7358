//! Repairs a member whose corrupt files prevent it from starting.
//!
//! ```text
//! the log is corrupt where the store covers it --> repair_log: its intact tail becomes a new log
//! a segment's header or footer is corrupt      --> repair_segments: rebuilt from its records
//! the store has other corruption               --> Repair: a copy of another member's state
//! the log may lack a vote or an entry          --> Repair: a copy after a barrier, and a new log
//! ```
//!
//! The member takes no part in raft meanwhile, and its old files stay until the new ones are complete.
//! Decision 0017 says why it may vote again afterwards.

use std::sync::Arc;

use bytes::Bytes;
use cluster::startup::Markers;
use proto::raftpb::HardState;
use state::Importer;
use state::lineage::{self, Lineage, Tag};
use storage::catalog::{Catalog, Recovered};
use storage::datadir::DataDir;
use storage::disk::Disk;
use storage::fault::{Fault, FaultKind};
use storage::planted;
use storage::wal::{self, Marker};

use crate::boot::{Params, members_with};

fn checkpoint(disk: &dyn Disk, params: &Params) -> Result<Option<Recovered>, Fault> {
    Catalog::inspect(disk, &params.layout.store_dir())
}

/// Replaces a corrupt log with its intact tail, if the tail and the store together lack nothing.
/// Returns whether it did.
///
/// # Errors
/// The directory can't be locked or written.
pub fn repair_log(disk: &Arc<dyn Disk>, params: &Params) -> Result<bool, Fault> {
    let _held = DataDir::acquire(disk.clone(), params.layout.clone(), params.permissions)?;
    let dir = params.layout.wal_dir();
    if !wal::read(&**disk, &dir).is_err_and(|fault| fault.is_corruption()) {
        return Ok(false);
    }

    // If a snapshot has replaced the store, the log may not match it.
    let Ok(Some(store)) =
        checkpoint(&**disk, params).map(|store| store.filter(|store| !store.replaces_log()))
    else {
        return Ok(false);
    };

    let (index, term) = store.applied;
    let salvaged = wal::salvage(&**disk, &dir, index).filter(|log| log.hard_state.term() >= term);
    let (Some(log), Ok(members)) = (salvaged, state::members_in(&store.tables)) else {
        return Ok(false);
    };

    let marker = Marker {
        index,
        term,
        conf_state: members.conf_state(),
        restart: false,
    };
    wal::replace(
        &**disk,
        &dir,
        (params.identity, &params.wal),
        (&log.hard_state, &marker, &log.entries),
    )?;
    Ok(true)
}

/// Rebuilds corrupt segment headers and footers. Returns the faults that it has repaired.
///
/// # Errors
/// The directory cannot be locked or written, or its catalog is corrupt.
pub fn repair_segments(disk: &Arc<dyn Disk>, params: &Params) -> Result<Vec<Fault>, Fault> {
    let _held = DataDir::acquire(disk.clone(), params.layout.clone(), params.permissions)?;
    let ends = checkpoint(&**disk, params)?.map_or_else(Vec::new, |store| store.segments);
    let dir = params.layout.store_dir();
    storage::segments::rebuild_metadata(disk, &dir, &ends, params.segments.salt)
}

/// The members from which a corrupt one may copy the store.
#[derive(Debug)]
pub struct Donors {
    pub peer_urls: Vec<String>,
    /// The lineage that they must have.
    pub lineage: Tag,
    /// The catalog has no member list, so further members may exist.
    pub is_list_lost: bool,
}

impl Donors {
    pub fn add(&mut self, urls: Vec<String>) {
        for url in urls {
            if !self.peer_urls.contains(&url) {
                self.peer_urls.push(url);
            }
        }
    }
}

/// Reads whatever is intact of the catalog, the log and the marker files.
#[must_use]
pub fn donors(disk: &dyn Disk, params: &Params) -> Donors {
    let store = checkpoint(disk, params).ok().flatten();
    let applied = store.as_ref().map_or(0, |store| store.applied.0);
    let membership = store
        .as_ref()
        .and_then(|store| state::members_in(&store.tables).ok())
        .unwrap_or_default();
    let entries = wal::read(disk, &params.layout.wal_dir())
        .map(|log| log.entries)
        .unwrap_or_default();
    let known = Markers::inspect(disk, &params.layout).last_known;

    // The first ID in the log wins, so a log that lacks its beginning proves nothing.
    let is_complete = entries
        .first()
        .is_none_or(|first| first.index() <= applied + 1);
    let stored = lineage::stored(store.as_ref(), &entries)
        .filter(|found| is_complete && !found.is_pending());
    let recorded = known.lineage_id.map(|id| Lineage {
        id,
        ..Lineage::default()
    });

    let mut donors = Donors {
        peer_urls: Vec::new(),
        lineage: Tag::of(stored.or(recorded).as_ref()),
        is_list_lost: membership.members.is_empty(),
    };
    let logged = members_with(&membership, applied, &entries);
    for other in logged
        .values()
        .filter(|other| other.id != params.identity.member_id)
    {
        donors.add(other.peer_urls().to_vec());
    }
    donors.add(known.peer_urls);
    donors
}

/// The minimum freshness of a peer's state that is copied for a repair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredState {
    /// One that has applied at least this entry. The log continues from there.
    From(u64),
    /// One that has applied an entry which was proposed after the request. That takes a quorum without
    /// this member.
    Barrier,
}

/// A store that is being replaced by the rows of another member. It holds the directory's lock.
pub struct Repair {
    disk: Arc<dyn Disk>,
    params: Params,
    need: RequiredState,
    catalog: Catalog,
    importer: Importer,
    _held: DataDir,
}

impl Repair {
    /// Decides from the log how recent the copy must be, and creates an empty store beside the old
    /// one.
    ///
    /// # Errors
    /// The directory can't be locked or written, or its log is not this member's.
    pub fn begin(disk: Arc<dyn Disk>, params: Params) -> Result<Repair, Fault> {
        let held = DataDir::acquire(disk.clone(), params.layout.clone(), params.permissions)?;
        let found = wal::Wal::identity_of(&*disk, &params.layout.wal_dir())?;
        storage::datadir::check_identity(&params.layout, found, params.identity)?;

        // If the log is corrupt or ends before the store, the member may have lost a vote or an
        // acknowledged entry. Only a copy after a barrier is safe then (decision 0017).
        let store = checkpoint(&*disk, &params).ok().flatten();
        let applied = store
            .filter(|store| !store.replaces_log())
            .map_or(0, |store| store.applied.0);
        let need = match wal::read(&*disk, &params.layout.wal_dir()) {
            Ok(log) if log.last_index >= applied => RequiredState::From(
                log.marker
                    .map_or(0, |marker| marker.index)
                    .max(applied)
                    .max(1),
            ),
            Err(fault) if !fault.is_corruption() => return Err(fault),
            _ => RequiredState::Barrier,
        };

        let dir = params.layout.store_dir();
        let catalog = Catalog::replacing(disk.clone(), &dir)?;
        let importer = Importer::new(params.state.clone(), disk.clone(), dir, params.segments)?;
        Ok(Repair {
            disk,
            params,
            need,
            catalog,
            importer,
            _held: held,
        })
    }

    /// What to ask of the other member.
    #[must_use]
    pub fn need(&self) -> RequiredState {
        planted!(RepairWithoutBarrier => return RequiredState::From(1));
        self.need
    }

    /// Adds the next of [`state::ReadView::all_rows`].
    ///
    /// # Errors
    /// The row is invalid, or the disk fails. Only [`Repair::abandon`] may follow.
    pub fn row(&mut self, bucket: &str, key: &[u8], value: Bytes) -> Result<(), Fault> {
        self.importer.row(bucket, key, value)
    }

    /// Removes the files written so far.
    ///
    /// # Errors
    /// The disk fails.
    pub fn abandon(self) -> Result<(), Fault> {
        self.importer.abandon()
    }

    /// Replaces the store, and also a corrupt log. Returns the last entry that the store has
    /// applied.
    ///
    /// # Errors
    /// The rows are too old or contradict each other, or the disk fails.
    pub fn finish(mut self) -> Result<u64, Fault> {
        let (index, term) = self.importer.applied();
        if matches!(self.need, RequiredState::From(least) if index < least) || index == 0 {
            self.importer.abandon()?;
            let text = format!(
                "the other member's state at entry {index} is older than this member's log"
            );
            return Err(Fault::new(FaultKind::Gap, text));
        }

        let (state, job) = self.importer.finish()?;
        job.replacing_log().run(&mut self.catalog)?;

        // After a barrier, the member starts with the copy's term and an empty log.
        if self.need == RequiredState::Barrier {
            let conf_state = state.view().members().conf_state();
            let marker = Marker {
                index,
                term,
                conf_state,
                restart: false,
            };
            let hard_state = HardState {
                term: Some(term),
                vote: Some(0),
                commit: Some(index),
            };
            let Params {
                layout,
                identity,
                wal: options,
                ..
            } = &self.params;
            wal::replace(
                &*self.disk,
                &layout.wal_dir(),
                (*identity, options),
                (&hard_state, &marker, &[]),
            )?;
        }
        Ok(index)
    }
}
