//! The messages of a member that waits or stops. They state facts; `health::remedy` adds the commands.

use state::membership::Member;

use super::{Endpoints, Fence, Options};
use crate::conflict::Neighbor;
use crate::identity::Process;
use crate::state::{Cause, Reason};

pub fn nothing_to_force(data_dir: &str) -> Cause {
    let detail =
        format!("--force-new-cluster needs the data of a member, and there is none in {data_dir}");
    Cause::new(Reason::NothingToForce, detail)
}

/// The member has left its cluster, but was started again, for example by a supervisor.
pub fn departed(data_dir: &str) -> Cause {
    let detail = format!("this member has left its cluster, as recorded in {data_dir}");
    Cause::new(Reason::Left, detail)
}

pub fn log_lost(me: u64) -> Cause {
    let detail = format!(
        "this member ({me:x}) has started before, but its data directory is empty: its log is \
         lost, so it could vote twice."
    );
    Cause::new(Reason::DataLost, detail)
}

/// Uses etcd's message for a founder, and that of [`log_lost`] for a member that joins.
pub(super) fn data_lost(options: &Options, me: u64) -> Cause {
    if options.joins {
        return log_lost(me);
    }
    let detail = format!(
        "member {me:x} has already been bootstrapped (the other members know it, and the data \
         directory {} is empty)",
        options.data_dir
    );
    Cause::new(Reason::DataLost, detail)
}

/// The cluster at `url` has added this member, whose options would bootstrap another.
pub(super) fn added(url: &str, cluster_id: u64) -> Cause {
    let detail = format!(
        "cluster {cluster_id:x} at {url} has added this member, but its options would bootstrap a \
         new cluster. Set ETCD_INITIAL_CLUSTER_STATE=existing (--initial-cluster-state), and start \
         it again"
    );
    Cause::new(Reason::Bootstrap, detail)
}

pub fn diverged(me: u64, index: u64) -> Cause {
    let detail = format!(
        "this member ({me:x}) has diverged from its cluster, which does not have its committed entry \
         {index}: the other members were restored from a snapshot or from older files, and this one \
         was not."
    );
    Cause::new(Reason::Diverged, detail)
}

pub(super) fn started_alone(options: &Options, me: u64, others: &[Member]) -> Cause {
    let detail = format!(
        "this member ({me:x}) has started alone, but it belongs to a cluster of {} members: its \
         data directory was emptied, replaced or rolled back.",
        others.len() + 1
    );
    Cause::new(Reason::RolledBack, detail)
        .with_endpoints(others.iter().flat_map(options.endpoints).collect())
}

pub(super) fn copy(options: &Options, me: u64, original_url: &str) -> Cause {
    let detail = format!(
        "member {me:x} is already running at {original_url}, so {} is a copy of its data",
        options.data_dir
    );
    Cause::new(Reason::Copy, detail)
}

pub(super) fn overtaken(options: &Options, me: u64, copy_url: &str) -> Cause {
    let detail = format!(
        "member {me:x} is running at {copy_url}, on a copy of its data that is now newer. Stop that \
         process, and replace {} with its data directory",
        options.data_dir
    );
    Cause::new(Reason::DataUnusable, detail)
}

pub(super) fn copy_by_witness() -> Cause {
    let detail = "another process is serving alone as this member and updating the witness, so this data is a copy";
    Cause::new(Reason::Copy, detail)
}

pub(super) fn moved(options: &Options, me: u64, listed: &[String]) -> Cause {
    let detail = format!(
        "the other members now list member {me:x} at {}, so {} may be the data that it has left behind",
        listed.join(","),
        options.data_dir
    );
    Cause::new(Reason::Moved, detail)
}

/// The fence of a member whose data ends at `revision`, if that is known.
pub fn replaced(
    me: &Process,
    revision: Option<i64>,
    successor: &Neighbor,
    endpoints: Endpoints,
) -> Fence {
    let Neighbor { url, cluster, .. } = successor;
    let detail = format!(
        "cluster {:x} was replaced by cluster {:x}, which runs at {url} and lacks {}",
        me.cluster_id,
        cluster.id,
        losses(me, revision, successor)
    );

    let first_urls = cluster
        .members
        .iter()
        .filter_map(|member| member.peer_urls().first());
    let mut successor_urls: Vec<String> = first_urls.cloned().collect();
    if !successor_urls.contains(url) {
        successor_urls.push(url.clone());
    }
    Fence {
        successor_urls,
        ..Fence::new(
            me.member_id,
            about(successor, Reason::Replaced, detail, endpoints),
        )
    }
}

pub(super) fn beside_restore(options: &Options, me: &Process, restore: &Neighbor) -> Cause {
    let detail = format!(
        "a cluster that was restored from this one's data runs at {} and lacks {}. This member \
         waits, so that it does not undo the restore",
        position(restore),
        losses(me, None, restore)
    );
    about(restore, Reason::BesideRestore, detail, options.endpoints)
}

/// Begins with etcd's message for a removed member, and adds the reason.
pub(super) fn removed_by_force(forced: &Neighbor) -> Cause {
    let detail = format!(
        "the member has been permanently removed from the cluster, by --force-new-cluster at {}",
        forced.url
    );
    Cause::new(Reason::Removed, detail)
}

pub(super) fn other_lineage(
    options: &Options,
    me: &Process,
    revision: Option<i64>,
    other: &Neighbor,
) -> Cause {
    let detail = format!(
        "the member at {} has another lineage: it was founded anew, or restored from other data. It \
         may lack {}, and too few members are left for a quorum",
        position(other),
        losses(me, revision, other)
    );
    about(other, Reason::OtherLineage, detail, options.endpoints)
}

fn about(other: &Neighbor, reason: Reason, detail: String, endpoints: Endpoints) -> Cause {
    Cause::new(reason, detail)
        .with_endpoints(other.cluster.members.iter().flat_map(endpoints).collect())
}

/// Describes the writes of this member that `other` lacks.
fn losses(me: &Process, revision: Option<i64>, other: &Neighbor) -> String {
    match (me.shared_revision(&other.cluster.process()), revision) {
        (Some(shared), Some(own)) if own > shared => {
            format!("revisions {} to {own} of this member", shared + 1)
        }
        (Some(shared), _) => format!("any writes after revision {shared}"),
        (None, Some(own)) => format!("this member's writes, which end at revision {own}"),
        (None, None) => "some or all of this member's writes".to_owned(),
    }
}

fn position(other: &Neighbor) -> String {
    match other.cluster.log.and_then(|log| log.revision) {
        Some(revision) => format!("{} (revision {revision})", other.url),
        None => other.url.clone(),
    }
}
