//! Copies a data directory under new ids, as `etcdctl backup` of the v2 API does. The member may run.

use std::io;
use std::path::Path;
use std::sync::Arc;

use storage::catalog::Catalog;
use storage::datadir::{DataDir, Layout, Permissions, need_log};
use storage::disk::{self, Disk, Open};
use storage::fault::{Fault, FaultKind};
use storage::wal::{self, Batch, Identity, Marker, Wal};

use crate::opened::{Opened, open};
use crate::refusal;

/// A running member removes and rewrites files, so a copy may miss some.
const ATTEMPTS: usize = 5;
const PIECE_BYTES: usize = 1 << 20;

/// Makes a member in `to` with all that the one in `from` has. It starts with `--force-new-cluster`.
/// `drawn` tells its ids from those of other backups.
///
/// # Errors
/// `to` has a member; `from` has none of ours, is corrupt, or names another member's
/// log; those of the disk.
pub fn backup(disk: &Arc<dyn Disk>, from: &Layout, to: &Layout, drawn: u32) -> Result<(), Fault> {
    let dir = from.data_dir().display();
    if from.is_etcds(&**disk).unwrap_or(false) {
        return Err(refusal(format!(
            "{dir} holds the data of an etcd member; use the etcdctl of that release, or `ETCDCTL_API=3 etcdctl snapshot save`"
        )));
    }
    if !disk.exists(&from.store_dir()).unwrap_or(true) {
        return Err(refusal(format!("there is no member in {dir}")));
    }
    if to.has_member(&**disk).unwrap_or(true) {
        let dir = to.member_dir();
        return Err(refusal(format!("expected {:?} to be empty", dir.display())));
    }
    need_log(&**disk, from)?;
    // The segments are tied to the lower half of the member's id.
    let old = Wal::identity_of(&**disk, &from.wal_dir())?.member_id;
    let member_id = old ^ u64::from(drawn | 1) << 32;
    let ids = Identity {
        member_id,
        cluster_id: member_id.wrapping_add(1),
    };
    assert!(ids.is_of_backup(), "a start recognizes the backup");
    assert_ne!(member_id, old, "the copy can't pass for the original");
    assert_eq!(member_id as u32, old as u32, "the segments stay readable");
    let mut attempts = 0;
    loop {
        attempts += 1;
        let mut data_dir = DataDir::acquire(disk.clone(), to.clone(), Permissions::Warn)?;
        let fill = |wal: &mut Wal, store: &Path| copy(disk, from, wal, store);
        let Err(fault) = data_dir.create(ids, wal::Options::default(), fill) else {
            return Ok(());
        };
        data_dir.abandon()?;
        let is_final = matches!(
            fault.kind(),
            FaultKind::NoSpace | FaultKind::Permission | FaultKind::Identity
        );
        if is_final || attempts == ATTEMPTS {
            return Err(fault);
        }
    }
}

/// Copies the store of `from` to `store`, and applies the whole log to the copy.
pub(crate) fn copy_store(
    disk: &Arc<dyn Disk>,
    from: &Layout,
    store: &Path,
) -> Result<Opened, Fault> {
    let dir = from.store_dir();
    let list = || (disk.list(&dir)).map_err(|error| Fault::read_failed(dir.display(), &error));
    // The catalog first: the segments that it names are complete by then. The log last: it reaches
    // further than the catalog.
    for is_catalog in [true, false] {
        for name in list()? {
            if Catalog::is_own_file(&name) == is_catalog {
                copy_file(&**disk, &dir.join(&name), &store.join(&name))?;
            }
        }
    }
    let mut opened = open(disk, store, from)?;
    // As with --force-new-cluster: the commit index on disk may be behind what was acknowledged.
    for entry in &opened.log.entries {
        opened.state.apply(entry)?;
    }
    assert_eq!(
        opened.state.applied().0,
        opened.log.last_index,
        "no entry is dropped"
    );
    Ok(opened)
}

/// The revision of `from` after its whole log, which is replayed on a copy in `scratch`.
///
/// # Errors
/// The data is corrupt; those of the disk.
pub fn last_revision(disk: &Arc<dyn Disk>, from: &Layout, scratch: &Path) -> Result<i64, Fault> {
    Ok(copy_store(disk, from, scratch)?.state.view().revision())
}

fn copy(disk: &Arc<dyn Disk>, from: &Layout, wal: &mut Wal, store: &Path) -> Result<(), Fault> {
    let Opened {
        mut catalog,
        mut state,
        ..
    } = copy_store(disk, from, store)?;
    state.checkpoint().run(&mut catalog)?;
    let (index, term) = state.applied();
    let marker = Marker {
        index,
        term,
        conf_state: state.view().members().conf_state(),
        restart: true,
    };
    let hard_state = proto::raftpb::HardState {
        term: Some(term),
        vote: Some(0),
        commit: Some(index),
    };
    wal.append(&Batch {
        hard_state: Some(&hard_state),
        marker: (index > 0).then_some(&marker),
        sync: true,
        ..Batch::default()
    })?;
    assert_eq!(wal.last_index(), index, "the log ends with the store");
    (disk.sync_dir(store)).map_err(|error| Fault::sync_failed(store.display(), &error))
}

/// Copies a file, unless it is gone.
fn copy_file(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), Fault> {
    let read_failed = |error: io::Error| Fault::read_failed(from.display(), &error);
    let write_failed = |error: io::Error| Fault::write_failed(to.display(), &error);
    let source = match disk.open(from, Open::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened.map_err(read_failed)?,
    };
    let copy = disk.open(to, Open::CreateNew).map_err(write_failed)?;
    let (mut piece, mut at) = (vec![0; PIECE_BYTES], 0);
    loop {
        let read = disk::read_full_at(&*source, at, &mut piece).map_err(read_failed)?;
        copy.write_at(at, &piece[..read]).map_err(write_failed)?;
        at += read as u64;
        if read < PIECE_BYTES {
            return (copy.sync()).map_err(|error| Fault::sync_failed(to.display(), &error));
        }
    }
}
