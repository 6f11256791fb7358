//! What a simulated member responds on its peer port, and the options of its start.

use std::time::Duration;

use cluster::identity::Ancestry;
use cluster::startup::{Observation, Options, Waits};
use cluster::{LogReport, Position, RemoteCluster};
use replica::Status;
use state::ReadView;
use state::lineage::{Own, Tag};
use storage::datadir::Layout;
use storage::wal::Identity;

pub(crate) fn layout() -> Layout {
    Layout::new("data", None)
}

pub(crate) fn url_of(host: usize) -> String {
    format!("http://10.0.0.{}:2380", host + 1)
}

/// All addresses with the same last number lead to one host.
pub(crate) fn host_at(url: &str) -> Option<usize> {
    let (_, number) = url.strip_suffix(":2380")?.rsplit_once('.')?;
    number.parse::<usize>().ok()?.checked_sub(1)
}

/// A server's defaults.
pub(crate) fn options(host: usize) -> Options {
    Options {
        data_dir: "data".to_owned(),
        own_urls: vec![url_of(host)],
        configured_urls: Vec::new(),
        joins: false,
        is_automatic: false,
        forces: false,
        is_first_start: true,
        expects_peers: true,
        token_hash: None,
        repository: None,
        waits: Waits {
            election: Duration::from_secs(5),
            new_force: Duration::from_secs(10),
            leftover_force: Duration::from_secs(20),
            silence: Duration::from_secs(12),
            election_timeout: Duration::from_secs(1),
        },
        endpoints: |member| member.client_urls.clone(),
    }
}

/// The identity of a running process.
pub(crate) struct PeerPort {
    pub identity: Identity,
    pub lineage: Own,
    ancestry: Ancestry,
    incarnation: u64,
}

impl PeerPort {
    pub(crate) fn new(booted: &replica::boot::Booted, incarnation: u64) -> PeerPort {
        let stored = booted.stored();
        PeerPort {
            identity: stored.identity(),
            lineage: booted.lineage.clone(),
            ancestry: stored.process.ancestry,
            incarnation,
        }
    }

    pub(crate) fn tag(&self, view: &ReadView) -> Tag {
        self.lineage.tag(view)
    }

    /// The response to a survey by the member `asker`.
    pub(crate) fn describe(&self, view: &ReadView, status: &Status, asker: u64) -> RemoteCluster {
        let lineage = self.lineage.lineage(view);
        let (term, index) = status.last.max((view.applied().1, view.applied().0));
        RemoteCluster {
            id: self.identity.cluster_id,
            members: view.members().list(),
            log: Some(LogReport {
                member_id: self.identity.member_id,
                last: Position { term, index },
                has_leader: status.leader != 0 && !status.is_learner,
                is_replaying: self.lineage.is_replaying(view),
                incarnation: self.incarnation,
                applied: view.applied().0,
                revision: Some(view.revision()),
                ..LogReport::default()
            }),
            ancestry: self.ancestry.clone().or_of(lineage.as_deref()),
            lineage: lineage.as_deref().cloned(),
            has_removed: view.members().removed.contains(&asker),
        }
    }

    /// Everything that does not depend on the network.
    pub(crate) fn observe(&self, view: &ReadView, status: &Status) -> Observation {
        Observation {
            own: self.describe(view, status, 0),
            removed: view.members().removed.iter().copied().collect(),
            is_sole_leader: status.reads_are_local,
            leads_with_witness: status.witness.is_some_and(|witness| witness.is_alone),
            ..Observation::default()
        }
    }
}

pub(crate) fn has_reached(view: &ReadView, (index, term): (u64, u64)) -> bool {
    view.applied().0 >= index && view.applied().1 >= term
}
