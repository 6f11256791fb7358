//! Stores the marker files, and logs the notices, that [`cluster::startup`] asks for.

use std::os::unix::fs::MetadataExt as _;

use cluster::startup::{Circumstances, Fence, Ignored, Mark, Markers, Notice};
use cluster::state::Cause;
use config::Config;
use member::PublishedState;
use member::notices::{Notices, Topic};
use storage::datadir::Layout;
use storage::datadir::marker_files::MarkerFile;
use storage::disk::OsDisk;
use transport::url::show_list;

use crate::data_dir::layout;
use crate::installation;

pub(crate) fn markers(config: &Config) -> Markers {
    Markers::inspect(&OsDisk, &layout(config))
}

/// Keeps a member from starting again. The caller holds the lock of the data directory.
pub(crate) fn fence(config: &Config, member_id: u64, cause: &Cause) {
    store(
        &layout(config),
        &Mark::Fence(Fence::new(member_id, cause.clone())),
    );
}

/// Only logs a failure, which does not change the decision of this process.
pub(super) fn store(layout: &Layout, mark: &Mark) {
    if let Err(error) = mark.store(&OsDisk, layout) {
        let file = mark.file().name();
        tracing::warn!(%error, file, "cannot update a marker file for the next start");
    }
}

pub(super) fn circumstances(config: &Config) -> Circumstances {
    Circumstances {
        peer_urls: show_list(&config.urls.advertise_peer),
        boot_id: machine::host::boot_id()
            .unwrap_or_default()
            .trim()
            .to_owned(),
        inode: crate::member_dir(config)
            .metadata()
            .map_or(0, |dir| dir.ino()),
    }
}

pub(super) fn set_wait(config: &Config, state: &PublishedState, cause: Option<Cause>) {
    if let Some(cause) = &cause
        && state.get().reason() != Some(cause.reason)
    {
        let installation = installation::of(config, Some(std::process::id()));
        tracing::warn!(
            reason = cause.reason.name(),
            "{}",
            health::explain(cause, &installation)
        );
    }
    state.set_wait(cause);
}

pub(super) fn report(config: &Config, notices: &Notices, notice: Notice) {
    match notice {
        Notice::ForceCountdown(grace) => tracing::warn!(
            "--force-new-cluster is set, and the other members do not respond; they are removed \
             unless they do so within {grace:?}. If the flag is a leftover, stop this member now and \
             remove it"
        ),
        Notice::ForceIgnored(why) => {
            let why = explain_ignored(config, why);
            let message =
                format!("ignoring --force-new-cluster; remove it from the options. Reason: {why}");
            notices.report(Topic::FORCE, &message, "");
        }
        Notice::FenceLifted => tracing::info!("lifted the fence, because its cause has ended"),
        Notice::NoResponse(error) => {
            tracing::warn!(error, "no other member responds; waiting for one")
        }
        Notice::UnknownToPeer(response) => notices.report(
            Topic::UNKNOWN_TO_PEER,
            "another member does not know this one. If the cluster was restored or replaced \
             without this member, rejoin it as `quorate status` shows",
            &response,
        ),
        Notice::EarlierCluster {
            peer_urls,
            has_same_lineage,
        } => {
            let outlook = if has_same_lineage {
                "If they regain a quorum, this member stops"
            } else {
                "They have another lineage, so this member continues. Run `quorate status` on their hosts"
            };
            let message = format!("members of an earlier cluster still list this one. {outlook}");
            notices.report(Topic::EARLIER_CLUSTER, &message, &peer_urls.join(","));
        }
    }
}

fn explain_ignored(config: &Config, why: Ignored) -> String {
    let marker = MarkerFile::Forced.path(&crate::member_dir(config));
    let marker = marker.display();
    match why {
        Ignored::SoleVoter => "this member is the only voter".to_owned(),
        Ignored::Witness => format!(
            "the other member may be serving alone with the witness. To replace the cluster \
             anyway, stop that member, delete {marker}, and restart this one with the flag"
        ),
        Ignored::Quorum => {
            "the cluster has a quorum. To replace it anyway, stop the other members \
             first. If this is a snapshot of a volume, delete its file member/forced"
                .to_owned()
        }
        Ignored::Leftover => format!(
            "it was set at the last start too, and the other members may be booting or behind a \
             network partition. If they are lost, delete {marker} and restart this member with the flag"
        ),
    }
}
