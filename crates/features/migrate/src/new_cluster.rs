//! Builds the store of a new cluster from a stopped member's data, for `quorate recover`.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use proto::etcdserverpb::AlarmType;
use state::membership::Member;
use storage::datadir::Layout;
use storage::disk::Disk;
use storage::fault::{Fault, FaultKind};

use crate::backup::copy_store;
use crate::opened::Opened;

/// Fills `store` with the data and the whole log of `from`, which stays unchanged. `member` is the
/// only member of the result. `bump` maps the last revision to the number to add to it. Returns
/// the former members.
///
/// # Errors
/// The data is corrupt or has a corruption alarm; those of the disk.
pub fn start_new_cluster(
    disk: &Arc<dyn Disk>,
    from: &Layout,
    store: &Path,
    member: &Member,
    term: u64,
    bump: impl FnOnce(i64) -> u64,
) -> Result<Vec<Member>, Fault> {
    let Opened {
        mut catalog,
        mut state,
        log,
    } = copy_store(disk, from, store)?;
    assert_eq!(
        member.id, log.identity.member_id,
        "segments name their member"
    );
    let view = state.view();
    // The new cluster has no alarms, and no other member to compare with or to repair from.
    if view.alarms().is_quarantined(member.id) || view.alarms().has(member.id, AlarmType::Corrupt) {
        let text = "the cluster has found this member's data to be corrupt";
        return Err(Fault::new(FaultKind::Corrupted, text));
    }
    view.rows(|_, _, _| ControlFlow::Continue(()))?;
    let (bump, former) = (bump(view.revision()), view.members().list());
    drop(view);
    while let Some(job) = state.hash_job() {
        state.hashed(&job.run()?);
    }
    while state.maintain(usize::MAX) {}
    let done = state.checkpoint().run(&mut catalog)?;
    state.checkpointed(done);
    let mut job = state.start_new_cluster(std::slice::from_ref(member), term, bump)?;
    job.run(&mut catalog)?;
    (disk.sync_dir(store)).map_err(|error| Fault::sync_failed(store.display(), &error))?;
    Ok(former)
}
