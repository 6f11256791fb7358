//! Creates the member of a new cluster from a data directory, a snapshot or a backup.
//!
//! The caller loads the [`OldData`] into the directory that [`DataDir::begin_restore`] returns, and
//! passes it to [`create_member`].

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use cluster::restore::{NewCluster, Origin, Request};
use proto::etcdserverpb::AlarmType;
use state::{Importer, ReadView, State, V2Keys, bootstrap};
use storage::catalog::Catalog;
use storage::datadir::marker_files::MarkerFile;
use storage::datadir::{DataDir, Layout};
use storage::disk::Disk;
use storage::fault::{Fault, FaultKind};
use storage::wal::{self, Identity};

use crate::backup::copy_store;
use crate::opened::Opened;

/// The rows of the old cluster, and the catalog of the new store.
pub type OldData = (Importer, Catalog);

/// Fills `store` with the data and the whole log of `from`, which stays unchanged. The new member must
/// keep its ID, because the segments name it. `inspect` sees the data.
///
/// # Errors
/// The data is corrupt or has a corruption alarm; those of the disk.
pub fn load_directory<T>(
    disk: &Arc<dyn Disk>,
    from: &Layout,
    store: &Path,
    inspect: impl FnOnce(&ReadView) -> T,
) -> Result<(OldData, T), Fault> {
    let Opened {
        mut catalog,
        mut state,
        log,
    } = copy_store(disk, from, store)?;
    check_intact(&state, log.identity.member_id)?;
    let seen = inspect(&state.view());
    while let Some(job) = state.hash_job() {
        state.hashed(&job.run()?);
    }
    while state.maintain(usize::MAX) {}
    let done = state.checkpoint().run(&mut catalog)?;
    state.checkpointed(done);
    (disk.sync_dir(store)).map_err(|error| Fault::sync_failed(store.display(), &error))?;
    Ok(((state.into_importer(), catalog), seen))
}

/// The new cluster has no alarms, and no other member to compare with or to repair from.
fn check_intact(state: &State, id: u64) -> Result<(), Fault> {
    let view = state.view();
    if view.alarms().is_quarantined(id) || view.alarms().has(id, AlarmType::Corrupt) {
        let text = "the cluster has found this member's data to be corrupt";
        return Err(Fault::new(FaultKind::Corrupted, text));
    }
    view.rows(|_, _, _| ControlFlow::Continue(()))
}

/// Completes the store, and writes the first log entries and the ancestry. One rename commits them all.
///
/// # Errors
/// The bump is too large, or no ID is left; those of the disk.
pub fn create_member(
    dir: &mut DataDir,
    (mut rows, mut catalog): OldData,
    origin: &Origin,
    request: &Request,
) -> Result<(NewCluster, V2Keys), Fault> {
    let mut origin = origin.clone();
    let source = rows.lineage().filter(|lineage| !lineage.is_pending());
    origin
        .lineage_ids
        .extend(source.as_ref().map(|lineage| lineage.id));
    origin.ancestry = origin.ancestry.or_of(source.as_ref());

    let new = request
        .plan(&origin)
        .map_err(|why| crate::refusal(why.to_string()))?;
    rows.bump(origin.revision, new.bump)?;
    let v2_keys = rows.start_new_cluster(&request.members)?;
    rows.finish()?.1.run(&mut catalog)?;
    drop(catalog);
    dir.stage_marker(MarkerFile::Ancestry, &new.ancestry.encode())?;
    let identity = Identity {
        cluster_id: new.id,
        member_id: request.member_id,
    };
    dir.create(identity, wal::Options::default(), |wal, _| {
        bootstrap::write_log(wal, &request.members)
    })?;
    Ok((new, v2_keys))
}
