//! The state of one peer, and the tasks that exchange messages with it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use http::HeaderMap;
use state::membership::id_to_hex;
use tokio::sync::Notify;
use tokio::task::{JoinHandle, spawn_local};
use transport::dial::Dialer;
use transport::url::Url;

use super::connection::{Connection, Timeouts};
use super::error::PeerError;
use super::headers::LocalIdentity;
use super::urls::{Picker, Urls};
use super::{pipeline, probe, report, snapshot_out, stream_in};
use crate::Member;
use crate::cluster::witnessing::guard::UNSUPPORTED;
use crate::peer::codec::Kind;
use crate::peer::metrics::PeerMetrics;
use crate::peer::queues::PeerQueues;
use crate::threads::snapshots::SnapshotReceiver;

/// State shared by all peers.
pub(crate) struct Context {
    pub member: Arc<Member>,
    /// Stores snapshots that other members send.
    pub snapshots: Arc<SnapshotReceiver>,
    pub own: LocalIdentity,
    pub dialer: Dialer,
    pub timeouts: Timeouts,
    /// Unknown members that have sent a request, with their peer URLs.
    pub strangers: RefCell<Vec<(u64, Vec<Url>)>>,
}

impl Context {
    /// Stops this member: a peer answered that it was removed from the cluster.
    pub(crate) fn report_removed(&self) {
        // If the queue is full, the open calls fail at their deadlines.
        let _ = self.member.send(replica::Input::Removed);
        self.member.was_removed();
    }
}

/// One peer.
pub(crate) struct Peer {
    pub id: u64,
    pub context: Rc<Context>,
    pub urls: Picker,
    pub metrics: Arc<PeerMetrics>,
    /// Whether the peer accepts snapshots as [`super::rows`].
    pub takes_rows: Cell<bool>,
    /// Notified when the peer connects to this member: one for each stream reader.
    came: [Notify; 2],
}

impl Peer {
    /// Ids of this member and the peer, as log lines show them.
    pub(crate) fn ids(&self) -> (String, String) {
        (id_to_hex(self.context.own.member_id), id_to_hex(self.id))
    }

    /// Adds the headers that identify this member.
    pub(crate) fn introduce(&self, headers: &mut HeaderMap) {
        let (own, version) = (&self.context.own, self.context.member.version_for_peers());
        own.introduce(headers, version, self.takes_rows.get());
        crate::peer::lineage::announce(self.context.member.lineage_tag(), headers);
        self.context.member.settings().preferences.add_to(headers);
    }

    /// Records whether the peer supports witnesses, from the headers of its request.
    pub(crate) fn note_witness_support(&self, headers: &HeaderMap) {
        let member = &self.context.member;
        let is_supported = super::headers::supports_witness(headers);
        if member.witness.is_supported_by(self.id) != Some(is_supported) {
            member
                .witness
                .set_support(self.id, is_supported, &member.peers());
            if let Err(why) = self.check_witness_support() {
                tracing::error!(
                    "remote-peer-id" = id_to_hex(self.id),
                    "rejected peer: {why}"
                );
            }
        }
    }

    /// Fails if the peer must get no messages, because it would not count the witness as a voter.
    pub(crate) fn check_witness_support(&self) -> Result<(), PeerError> {
        let member = &self.context.member;
        reject_unsupported(member, self.id)?;

        let view = member.view.load();
        // A voter was checked when the witness was added, or at its promotion.
        let is_unchecked = view.members().witness().is_some()
            && view
                .members()
                .get(self.id)
                .is_some_and(|peer| peer.is_learner)
            && member.witness.is_supported_by(self.id).is_none();
        if is_unchecked {
            return Err(PeerError::Late("the peer has not connected yet"));
        }
        Ok(())
    }

    pub(crate) fn links(&self) -> &PeerQueues {
        &self.context.member.links
    }

    pub(crate) fn activate(&self) {
        self.links().activate(self.id);
    }

    pub(crate) fn deactivate(&self, source: &str, action: &str, why: &str) {
        self.links().deactivate(self.id, source, action, why);
    }

    pub(crate) fn request_failed(&self, source: &str, action: &str, why: &str) {
        self.links().request_failed(self.id, source, action, why);
    }

    /// Whether a connection is open, and its URL is still the one in use.
    pub(crate) fn can_reuse(&self, connection: &Connection) -> bool {
        connection.http.is_open()
            && self.check_witness_support().is_ok()
            && self.urls.borrow().pick().as_ref() == Some(&connection.url)
    }

    /// Opens a connection to the peer for sequential requests.
    ///
    /// # Errors
    /// The peer cannot be reached. The next call tries its next URL.
    pub(crate) async fn connect(&self) -> Result<Connection, PeerError> {
        self.check_witness_support()?;
        let url = self.urls.borrow().pick().ok_or(PeerError::NoUrl)?;
        let opened =
            Connection::open(url.clone(), &self.context.dialer, self.context.timeouts).await;
        if opened.is_err() {
            self.urls.borrow_mut().failed(&url);
        }
        opened
    }

    /// Wakes the stream readers to dial at once: the peer has connected to us, so it is up.
    pub(crate) fn has_come(&self) {
        self.came.iter().for_each(Notify::notify_one);
    }

    /// Waits until the peer connects to this member.
    pub(crate) async fn came_by_itself(&self, kind: Kind) {
        self.came[usize::from(kind == Kind::Message)]
            .notified()
            .await;
    }
}

/// Fails if the cluster has a witness, and the peer is known not to support it. Connections that
/// were opened before the peer identified itself need this check too.
pub(super) fn reject_unsupported(member: &crate::Member, peer: u64) -> Result<(), PeerError> {
    let is_unsupported = member.witness.is_supported_by(peer) == Some(false);
    if is_unsupported && member.view.load().members().witness().is_some() {
        return Err(PeerError::Content(UNSUPPORTED.text.into()));
    }
    Ok(())
}

/// A peer and its tasks. Dropping it stops them.
pub(crate) struct Running {
    pub peer: Rc<Peer>,
    /// Whether the peer is in the membership, or only an unknown member that sent a request.
    pub is_member: bool,
    tasks: Vec<JoinHandle<()>>,
}

impl Running {
    /// Starts the tasks of a peer. An unknown member gets only a pipeline for answers.
    pub(crate) fn start(
        context: &Rc<Context>,
        id: u64,
        urls: Vec<Url>,
        is_member: bool,
    ) -> Running {
        context.member.links.open(id);
        let peer = Rc::new(Peer {
            id,
            context: context.clone(),
            urls: Rc::new(RefCell::new(Urls::new(urls))),
            metrics: context.member.links.metrics(id),
            takes_rows: Cell::new(false),
            came: Default::default(),
        });

        let mut tasks = Vec::new();
        for _ in 0..pipeline::WORKERS {
            tasks.push(spawn_local(pipeline::post_for_ever(peer.clone())));
        }
        if is_member {
            for kind in Kind::ALL {
                tasks.push(spawn_local(stream_in::read_for_ever(peer.clone(), kind)));
            }
            tasks.push(spawn_local(probe::probe_for_ever(peer.clone())));
            tasks.push(spawn_local(snapshot_out::send_for_ever(peer.clone())));
        }
        Running {
            peer,
            is_member,
            tasks,
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        if !self.peer.links().close(self.peer.id) {
            report::snapshot_sent(&self.peer.context.member, self.peer.id, false);
        }
    }
}
