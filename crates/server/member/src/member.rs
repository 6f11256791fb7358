//! Gives the connection threads access to the running member: they send it requests, and read its
//! published state.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime};

use arc_swap::{ArcSwap, ArcSwapOption};
use audit_log::AuditLog;
use auth::Credentials;
use cluster::Voters;
use cluster::conflict::Neighbor;
use cluster::state::{Cause, Consumer};
use config::{FeatureGates, VERSION_ETCD};
use contain::Boundary;
use limits::long_calls::LongCalls;
use limits::memory::Memory;
use metrics::stages::{Split, Stages};
use metrics::{Metrics, RequestType};
use prost::Message;
use proto::error::{self, RpcError};
use proto::etcdserverpb::{
    InternalRaftRequest, Request as V2Request, RequestHeader, ResponseHeader, V2RenumberRequest,
};
use replica::ids::RequestIds;
use replica::{DiskState, Input, Request, v2_watch};
use state::auth::Caller;
use state::version::Version;
use state::{ReadView, v2};
use storage::wal::Identity;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use transport::tls::TlsIdentities;

use crate::backups::{self, Backups};
use crate::calls::Outcome;
use crate::calls::internal_calls::InternalCalls;
use crate::host_leases::HostLeases;
use crate::neighbors::Neighbors;
use crate::notices::Notices;
use crate::peer::client::PeerClient;
use crate::peer::metrics::PeerMetrics;
use crate::peer::queues::PeerQueues;
use crate::peer_versions::PeerVersions;
use crate::placement::{Placement, Preferences};
use crate::published_state::PublishedState;
use crate::recent_digests::RecentDigests;
use crate::witness_state::WitnessState;
use gate::RaftGate;
pub use raft_status::RaftStatus;
use verdicts::Verdicts;
use wal_activity::WalActivity;

mod gate;
mod raft_status;
mod verdicts;
mod wal_activity;

/// Limits for clients.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Largest proposal in bytes.
    pub request_bytes_max: usize,
    pub txn_ops_max: usize,
    /// `None`: no quota.
    pub quota_bytes: Option<u64>,
}

impl Limits {
    /// Largest message that a client may send. Source: upstream `grpcOverheadBytes`.
    pub fn message_bytes_max(&self) -> usize {
        self.request_bytes_max + (512 << 10)
    }
}

/// Configured values that the member reads. Those that only the client API reads are in `api`.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Memory that this program may use.
    pub memory: Arc<Memory>,
    /// Quota shown by `Status` and the metrics: the configured one, or the default.
    pub quota_shown: u64,
    /// Streams that require a leader end after three election timeouts without one.
    pub election_timeout: Duration,
    /// Time limit for requests that need other members.
    pub request_timeout: Duration,
    /// Whether to refuse membership changes that could cost the quorum.
    pub strict_reconfig: bool,
    pub waits: config::Waits,
    /// This member adds learners only up to this number.
    pub learners_max: usize,
    pub preferences: Preferences,
    /// Version advertised to peers. `None`: our own, or the cluster's if that is lower.
    pub version_for_peers: Option<Version>,
    /// Read through [`Member::enables_v2`].
    pub enable_v2: Option<bool>,
    /// This and the next two are read through [`Settings::origin_lists`].
    pub host_whitelist: Vec<String>,
    pub own_names: Vec<String>,
    pub cors: Vec<String>,
    /// Batches and ranges that take longer than this are logged.
    pub warning_apply: Duration,
    /// Whether the alarm NOSPACE ends by itself.
    pub nospace_heals: bool,
    /// Enabled features.
    pub feature_gates: FeatureGates,
    /// Passwords and tokens.
    pub auth: auth::Options,
    /// `None`: the operator provides the certificates.
    pub managed: Option<Arc<crate::certificates::managed::Managed>>,
    /// Random at each start.
    pub incarnation: u64,
    /// See [`cluster::identity::token_hash`].
    pub token_hash: Option<u64>,
    /// A hash of the backup URL.
    pub repository: Option<u64>,
    /// See [`health::Report::settings`].
    pub shared: std::collections::BTreeMap<String, String>,
    pub inherited: ca::protocol::Inherited,
    /// `None` without automatic membership.
    pub roster: Option<Arc<crate::roster::Roster>>,
    /// The sources of credentials for the witness's store.
    pub witness_access: witness::Access,
    /// Directory of this member's data, for the log.
    pub member_dir: PathBuf,
    /// Shared with the startup, which reports problems before the member exists.
    pub notices: Arc<Notices>,
    /// Also shared with the startup.
    pub state: Arc<PublishedState>,
    pub installation: health::Installation,
    /// Sorted. Empty if the options specify none.
    pub advertised_peer_urls: Vec<String>,
    /// Other hosts can connect to a client port without a certificate.
    pub has_open_port: bool,
}

impl Settings {
    /// The host names and web pages that every port serves.
    pub fn origin_lists(&self) -> transport::origins::Lists<'_> {
        transport::origins::Lists {
            hosts: &self.host_whitelist,
            own_names: &self.own_names,
            origins: &self.cors,
        }
    }
}

impl Default for Settings {
    fn default() -> Self {
        Settings {
            memory: Arc::default(),
            quota_shown: config::QUOTA_BYTES_DEFAULT,
            election_timeout: Duration::from_secs(1),
            request_timeout: Duration::from_secs(7),
            strict_reconfig: true,
            waits: config::Waits::default(),
            learners_max: 1,
            preferences: Preferences::default(),
            version_for_peers: None,
            enable_v2: None,
            host_whitelist: Vec::new(),
            own_names: Vec::new(),
            cors: Vec::new(),
            warning_apply: Duration::from_millis(100),
            nospace_heals: true,
            feature_gates: FeatureGates::default(),
            auth: auth::Options::default(),
            managed: None,
            roster: None,
            incarnation: 0,
            token_hash: None,
            repository: None,
            shared: Default::default(),
            inherited: Default::default(),
            witness_access: witness::Access::default(),
            member_dir: PathBuf::new(),
            notices: Arc::default(),
            state: Arc::default(),
            installation: health::Installation::default(),
            advertised_peer_urls: Vec::new(),
            has_open_port: false,
        }
    }
}

/// Passes inputs to the replica and apply threads. [`crate::threads`] implements it. No method
/// blocks.
pub trait ReplicaPort: Send + Sync {
    /// Queues a client's request for the replica. It may wait for the next [`ReplicaPort::flush`].
    ///
    /// # Errors
    /// Too many inputs wait, or the member has stopped.
    fn enqueue(&self, input: Input) -> Result<(), &'static RpcError>;

    /// Lets the replica handle the gathered requests.
    fn flush(&self);

    /// Whether the replica can accept the entries of these messages now.
    fn has_room_for(&self, messages: &[Input]) -> bool;

    /// Passes messages of a peer to the replica, in order. Returns how many were dropped because
    /// too many inputs wait.
    fn deliver(&self, messages: Vec<Input>) -> usize;

    /// Passes the replica a report that it has asked for. Never refused.
    fn report(&self, input: Input);

    /// Starts to free disk space. The receiver gets a message when that is done. If the member
    /// stops first, the sender is dropped.
    fn defragment(&self) -> oneshot::Receiver<()>;
}

/// Everything that is needed to make a [`Member`].
pub struct Parts {
    pub cluster_id: u64,
    pub member_id: u64,
    pub ids: Arc<RequestIds>,
    pub limits: Limits,
    pub settings: Settings,
    pub view: ReadView,
    pub lineage: state::lineage::Own,
    pub core: Arc<dyn ReplicaPort>,
    pub peer_client: PeerClient,
    pub tls: Arc<TlsIdentities>,
    pub audit: Option<Arc<AuditLog>>,
    pub backups: Option<Arc<Backups>>,
}

/// Sends events to a watcher of v2 keys. Make the channel for [`v2_watch::BUFFERED_MAX`] events. If
/// a client falls further behind, its channel is closed.
pub struct V2Outlet(pub mpsc::Sender<Arc<v2::Event>>);

impl v2_watch::Outlet for V2Outlet {
    fn send(&mut self, event: Arc<v2::Event>) -> bool {
        self.0.try_send(event).is_ok()
    }
}

/// The running member, shared by all threads that serve clients.
pub struct Member {
    pub cluster_id: u64,
    pub member_id: u64,
    /// The start time of this member.
    pub started: SystemTime,
    pub(crate) ids: Arc<RequestIds>,
    pub limits: Limits,
    /// The newest state that may be read.
    pub view: ArcSwap<ReadView>,
    /// Watchers of v2 keys. Locked for microseconds: to start and end a watcher, and by the apply
    /// thread to pass on changes.
    v2_watchers: Mutex<v2_watch::Hub<V2Outlet>>,
    v2_watches_end: AtomicBool,
    /// Becomes true when the member stops.
    closing: watch::Sender<bool>,
    pub raft: RaftStatus,
    pub metrics: Metrics,
    pub long_calls: LongCalls,
    /// Each open connection that has asked for more than the metrics holds a reference.
    pub clients: Arc<()>,
    /// Passwords and tokens of users.
    pub credentials: Credentials,
    pub host_leases: HostLeases,
    /// Queues for messages to the other members.
    pub(crate) links: Arc<PeerQueues>,
    pub(crate) peer_versions: PeerVersions,
    pub witness: WitnessState,
    pub placement: Placement,
    pub(crate) marks: RecentDigests,
    pub(crate) verdicts: Verdicts,
    pub gate: RaftGate,
    pub(crate) wal_activity: WalActivity,
    pub(crate) neighbors: Neighbors,
    pub(crate) own_lineage: state::lineage::Own,
    /// Sends requests to other members.
    pub peer_client: PeerClient,
    /// Requests to the replica that do not come from a connection thread.
    pub(crate) internal_calls: InternalCalls,
    /// Notified when this member learns that it was removed from its cluster.
    removed: Notify,
    /// TLS files, for the metrics.
    pub tls: Arc<TlsIdentities>,
    /// See [`Member::until_prior_membership_wanted`].
    pub(crate) prior_membership_wanted: Notify,
    pub(crate) confirmation_file: ArcSwapOption<String>,
    /// Log of the clients' calls. `None` if auditing is disabled.
    pub audit: Option<Arc<AuditLog>>,
    /// `None` if backups are disabled.
    pub(crate) backups: Option<Arc<Backups>>,
    /// Times of the newest log entries, which explain slow requests.
    pub(crate) stages: Stages,
    settings: Settings,
    core: Arc<dyn ReplicaPort>,
    /// Whether a downgrade of the cluster was cancelled since this member started.
    pub(crate) downgrade_cancelled: AtomicBool,
    /// False for a learner, and for a new voter until the data has fitted its quota.
    pub(crate) may_raise_nospace: AtomicBool,
}

impl Member {
    pub fn new(parts: Parts) -> Arc<Self> {
        Arc::new_cyclic(|member: &std::sync::Weak<Member>| Member {
            cluster_id: parts.cluster_id,
            member_id: parts.member_id,
            started: SystemTime::now(),
            ids: parts.ids,
            limits: parts.limits,
            v2_watchers: Mutex::new(v2_watch::Hub::new(parts.view.v2().clone())),
            v2_watches_end: AtomicBool::new(false),
            closing: watch::Sender::new(false),
            view: ArcSwap::from_pointee(parts.view),
            raft: RaftStatus::default(),
            metrics: Metrics::default(),
            long_calls: LongCalls::default(),
            clients: Arc::default(),
            credentials: Credentials::new(&parts.settings.auth),
            host_leases: HostLeases::default(),
            links: Arc::new(PeerQueues::new(
                parts.member_id,
                parts.settings.memory.limit(),
            )),
            peer_versions: PeerVersions::load(parts.settings.member_dir.clone()),
            placement: Placement::default(),
            witness: WitnessState::new(parts.settings.witness_access.clone()),
            marks: RecentDigests::default(),
            verdicts: Verdicts::load(parts.settings.member_dir.clone()),
            gate: RaftGate::default(),
            wal_activity: WalActivity::new(),
            neighbors: Neighbors::load(&parts.settings.member_dir),
            own_lineage: parts.lineage,
            peer_client: parts.peer_client.of_lineage({
                let member = member.clone();
                move || {
                    member
                        .upgrade()
                        .map(|member| member.lineage_tag())
                        .unwrap_or_default()
                }
            }),
            internal_calls: InternalCalls::default(),
            removed: Notify::new(),
            tls: parts.tls,
            prior_membership_wanted: Notify::new(),
            confirmation_file: ArcSwapOption::empty(),
            audit: parts.audit,
            backups: parts.backups,
            stages: Stages::default(),
            settings: parts.settings,
            core: parts.core,
            downgrade_cancelled: AtomicBool::new(false),
            may_raise_nospace: AtomicBool::new(true),
        })
    }

    /// The ids of this member and its cluster.
    pub fn identity(&self) -> Identity {
        Identity {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
        }
    }

    /// Whether a peer runs Quorate, according to its connection or else to the stored peer
    /// versions. `None`: it has never connected.
    pub fn runs_quorate(&self, id: u64) -> Option<bool> {
        let is_connected_quorate = self.links.is_quorate(id).then_some(true);
        is_connected_quorate.or_else(|| self.peer_versions.is_quorate(id))
    }

    /// Whether a peer's connection has shown that it runs etcd.
    pub fn has_etcd_peer(&self) -> bool {
        self.links.are_all_quorate() == Some(false)
    }

    /// The ID of each peer, whether it is connected, and the counters of its traffic.
    pub fn peer_traffic(&self) -> Vec<(u64, bool, Arc<PeerMetrics>)> {
        self.links.counts()
    }

    /// Whether a disk keeps this member from acknowledging entries, or soon will.
    pub fn is_log_blocked(&self) -> bool {
        self.raft.disks().states != Default::default() || self.raft.is_withdrawn()
    }

    /// The age of the unfinished WAL write, or zero.
    pub fn wal_pending_for(&self) -> Duration {
        self.wal_activity.pending_for()
    }

    /// Whether a disk is stalled, or the WAL is too slow. Also true if the disks of the other
    /// members are no better, in which case this member stays in service.
    pub fn is_disk_stalled(&self) -> bool {
        let disks = self.raft.disks();
        self.raft.is_withdrawn() || disks.blocking == DiskState::Stalled || disks.is_wal_too_slow
    }

    pub fn state(&self) -> &Arc<PublishedState> {
        &self.settings.state
    }

    /// Whether `consumer` works in this member's current state.
    #[inline]
    pub fn allows(&self, consumer: Consumer) -> bool {
        self.settings.state.allows(consumer)
    }

    /// The facts of a problem of this member, followed by the remedy for its installation.
    pub fn explain(&self, cause: &Cause) -> String {
        health::explain(cause, &self.settings.installation)
    }

    /// Like [`Member::explain`] for another member, which is probably installed in the same way.
    pub(crate) fn explain_for(&self, id: u64, cause: &Cause) -> String {
        if id == self.member_id {
            return self.explain(cause);
        }

        let view = self.view.load();
        let name = view.members().get(id).map_or("", |peer| &peer.name);
        let mut installation = self.settings.installation.of_peer();
        name.clone_into(&mut installation.name);
        health::explain(cause, &installation)
    }

    /// Whether the data disk has failed, but the WAL and memory still take new writes.
    pub fn is_buffering_writes(&self) -> bool {
        let disks = self.raft.disks();
        disks.states.data != DiskState::Working
            && disks.blocking == DiskState::Working
            && !self.is_disk_stalled()
    }

    pub fn notices(&self) -> &Notices {
        &self.settings.notices
    }

    /// The voting members other than this one. A witness is not a member.
    pub fn other_voters(&self) -> Vec<state::membership::Member> {
        let mut voters = self.view.load().members().list();
        voters.retain(|voter| !voter.is_learner && voter.id != self.member_id);
        voters
    }

    /// Whether this member is a learner that serves all requests.
    pub fn is_read_replica(&self) -> bool {
        self.raft.is_learner() && self.settings.preferences.read_replica
    }

    /// Locks the watchers of v2 keys. Don't wait for anything while holding the lock.
    pub fn v2_watchers(&self) -> MutexGuard<'_, v2_watch::Hub<V2Outlet>> {
        let hub = self.v2_watchers.lock();
        hub.expect("no thread panics while it holds the watchers of v2 keys")
    }

    /// Ends all current and future watches, which would otherwise delay the member's stop.
    pub fn end_watches(&self) {
        self.closing.send_replace(true);
        self.v2_watches_end.store(true, Ordering::Relaxed);
        self.v2_watchers().stop_all();
    }

    /// Waits until the member stops.
    pub async fn is_closing(&self) {
        // Fails only if the sender is dropped, and the member holds it.
        let _ = self
            .closing
            .subscribe()
            .wait_for(|is_closing| *is_closing)
            .await;
    }

    /// Whether a watch of v2 keys must end at once. Call it after starting the watch.
    pub fn v2_watches_end(&self) -> bool {
        self.v2_watches_end.load(Ordering::Relaxed) || !self.allows(Consumer::CurrentReads)
    }

    /// Ids of the other members. A member may connect before this one has applied its addition, and
    /// the link to a removed member lingers briefly.
    pub fn peers(&self) -> Vec<u64> {
        let mut peers = self.links.ids();
        let view = self.view.load();
        peers.retain(|id| !view.members().removed.contains(id));

        for id in view.members().members.keys() {
            if *id != self.member_id && !peers.contains(id) {
                peers.push(*id);
            }
        }
        peers
    }

    /// Checks that v2 keys may be written. A write would permanently stop a member of etcd 3.6, and
    /// newer members would not store it.
    ///
    /// # Errors
    /// A member runs etcd 3.6 or newer. The text for the client names it.
    pub fn may_write_v2(&self) -> Result<(), v2::Error> {
        let view = self.view.load();
        let cluster = view.cluster_version().version.map(Version::minor_only);
        let mut peers = self.peers().into_iter();
        let Some(cause) = peers.find_map(|id| self.peer_versions.objection(id, cluster)) else {
            return Ok(());
        };

        let index = view.v2().index();
        Err(v2::Error::new(v2::error::RAFT_INTERNAL, cause, index))
    }

    /// Checks that all members would apply this v2 request alike.
    ///
    /// # Errors
    /// It updates a directory, and a member runs etcd 3.5.
    pub fn check_v2_update(&self, request: &V2Request) -> Result<(), v2::Error> {
        let view = self.view.load();
        let is_etcd = |id| self.peer_versions.is_etcd_with_v2(id);
        if view.v2().updates_dir(request)
            && view.cluster_version().is_at_least(3, 5)
            && self.peers().into_iter().any(is_etcd)
        {
            let cause = "a member runs etcd 3.5, which cannot update a directory";
            return Err(v2::Error::new(
                v2::error::RAFT_INTERNAL,
                cause,
                view.v2().index(),
            ));
        }
        Ok(())
    }

    /// Whether no member is known to skip an entry that renumbers the v2 store.
    pub fn may_renumber_v2(&self) -> bool {
        let mut peers = self.peers().into_iter();
        peers.all(|id| self.peer_versions.renumbers(id))
    }

    /// The request that settles the v2 index, if that is due and possible.
    pub fn v2_settlement(&self) -> Option<V2RenumberRequest> {
        let view = self.view.load();
        let request = view.v2().settlement(view.applied().0);
        request.filter(|_| self.may_renumber_v2())
    }

    /// `None` if backups are disabled.
    pub fn backup_status(&self) -> Option<backups::Status> {
        self.backups.as_ref().map(|backups| backups.status())
    }

    /// Blocks for a limited time, until the backups have this member's last entries.
    pub fn flush_backups(&self) {
        if let Some(backups) = &self.backups {
            backups.flush(|| self.raft.get());
        }
    }

    /// The panic boundaries of the optional features that this member uses.
    pub fn boundaries(&self) -> impl Iterator<Item = &Boundary> {
        let managed = self.settings.managed.as_ref();
        let boundaries = [
            self.backups.as_ref().map(|backups| backups.boundary()),
            managed.map(|managed| &managed.boundary),
            self.raft.get().witness.map(|_| &self.witness.boundary),
            Some(&self.metrics.console),
            Some(&self.metrics.services),
        ];
        boundaries.into_iter().flatten()
    }

    /// Flushes and closes the audit log, and stops the backups. Takes at most two seconds.
    pub fn close_records(&self) {
        self.backups.as_ref().inspect(|backups| backups.close());
        self.audit.as_ref().inspect(|audit| audit.close());
    }

    /// Configured values.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Passes a client's request to the replica. Fails if too many inputs wait.
    pub fn send(&self, input: Input) -> Result<(), &'static RpcError> {
        self.enqueue(input).inspect(|()| self.flush())
    }

    /// Like [`Member::send`], for a caller that may have more requests. The caller must then call
    /// [`Member::flush`].
    #[inline]
    pub fn enqueue(&self, input: Input) -> Result<(), &'static RpcError> {
        self.core.enqueue(input)
    }

    /// Lets the replica handle the gathered requests, in one step.
    pub fn flush(&self) {
        self.core.flush();
    }

    /// Whether the replica can accept the entries of these messages now.
    pub fn has_room_for(&self, messages: &[Input]) -> bool {
        self.core.has_room_for(messages)
    }

    /// Passes messages of a peer to the replica, in order. Returns how many were dropped because
    /// too many inputs wait.
    pub fn deliver(&self, messages: Vec<Input>) -> usize {
        self.core.deliver(messages)
    }

    /// Passes a report to the replica. Never refused, since the replica has asked for each one.
    pub fn report(&self, input: Input) {
        self.core.report(input);
    }

    /// Starts to free disk space; see [`ReplicaPort::defragment`].
    pub fn defragment(&self) -> oneshot::Receiver<()> {
        self.core.defragment()
    }

    /// Sends a request to the replica and waits for the answer. Works on every thread.
    pub async fn ask(&self, request: Request) -> Outcome {
        let question = self.internal_calls.open()?;
        self.send(Input::Client(question.ticket(), request))?;
        question.answer().await
    }

    /// Puts a request of the member itself into the log, and waits until it is applied.
    pub async fn propose(&self, request: InternalRaftRequest) -> Outcome {
        let calls = &self.metrics.own_calls;
        let counted = calls.proposal(RequestType::of(&request), self.raft.has_leader());
        let (id, data) = self.proposal(request, Caller::NOBODY);
        let answer = self.ask(Request::Propose { id, data }).await;
        counted.end(answer.as_ref().err().copied());
        answer
    }

    /// Gives a request its header and encodes it for the log. All proposals of the server get their
    /// header here. All members check the caller's permissions when they apply the entry.
    pub fn proposal(&self, mut request: InternalRaftRequest, caller: Caller<'_>) -> (u64, Vec<u8>) {
        let id = self.ids.next();
        request.header = Some(RequestHeader {
            id,
            username: caller.user.to_owned(),
            auth_revision: caller.revision,
        });
        (id, request.encode_to_vec())
    }

    /// Each spelling of each key prefix of services, with its trailing slash.
    pub fn service_prefixes(&self) -> Vec<bytes::Bytes> {
        let roots = self.settings().shared.get("ETCD_SERVICES_PREFIX");
        let roots = roots.map_or("services", String::as_str).split(',');
        let roots = roots.map(|root| root.trim().trim_matches('/'));
        let spellings = roots
            .filter(|root| !root.is_empty())
            .flat_map(|root| [format!("{root}/"), format!("/{root}/")]);
        spellings.map(Into::into).collect()
    }

    /// An ID for a lease whose client has chosen none. It is not negative, but may be 0.
    pub fn next_lease_id(&self) -> i64 {
        hosts::Owner::without_owner((self.ids.next() & i64::MAX as u64) as i64)
    }

    /// Splits the time of a write that began at `begun` and has the log entry `index` into its
    /// stages. `None`: the times of its batch are no longer known.
    pub fn split_write(&self, begun: Instant, index: u64) -> Option<Split> {
        let leader = Some(self.raft.get().leader).filter(|leader| *leader != self.member_id);
        self.stages.split(begun, index, leader.unwrap_or(0))
    }

    /// The duration of another member's uninterrupted connection. `None` if it is not
    /// connected.
    pub fn connected_for(&self, id: u64) -> Option<Duration> {
        self.links.active_since(id).map(|since| since.elapsed())
    }

    /// Finds the likely reason why a request that began at `begun` has timed out. Returns other
    /// errors unchanged.
    ///
    /// Source: upstream `server/etcdserver/v3_server.go`, `parseProposeCtxErr`.
    pub fn why_late(&self, why: &'static RpcError, begun: Instant) -> &'static RpcError {
        if *why != error::TIMEOUT && *why != error::TIMEOUT_DUE_TO_LEADER_FAIL {
            return why;
        }
        // The proposal was lost with a former leader, however long the election took.
        if *why == error::TIMEOUT_DUE_TO_LEADER_FAIL && self.raft.get().leader != 0 {
            return why;
        }

        let election = self.settings().election_timeout;
        // This member became leader within two election timeouts after the request began.
        if let Some(led_since) = self.raft.led_since()
            && begun < led_since
            && begun + 2 * election > led_since
        {
            return &error::TIMEOUT_DUE_TO_LEADER_FAIL;
        }

        // The request was never proposed, since there was no leader. etcd then reports Go's own
        // text.
        if self.raft.is_leaderless_since(begun) {
            return &error::CONTEXT_DEADLINE_EXCEEDED;
        }

        // The connections that the request needed must have been up for its whole duration.
        let leader = self.raft.get().leader;
        let age = begun.elapsed();
        let is_connected = |id| self.connected_for(id).is_some_and(|time| time >= age);
        let lost = if leader == 0 {
            false
        } else if leader == self.member_id {
            let view = self.view.load();
            let all = &view.members().members;
            let others = all.keys().filter(|id| **id != self.member_id);
            let connected = 1 + others.filter(|id| is_connected(**id)).count();
            !self.raft.leads_alone() && !Voters::new(all.len(), connected).has_quorum()
        } else {
            !is_connected(leader)
        };

        if lost {
            &error::TIMEOUT_DUE_TO_CONNECTION_LOST
        } else {
            &error::TIMEOUT
        }
    }

    /// Version advertised to peers.
    ///
    /// The leader raises the cluster's version to the lowest version advertised. After that, the
    /// cluster never accepts an older member again. So a member advertises the cluster's version if
    /// that is older than its own: the cluster's version rises only when the operator asks for it.
    ///
    /// A downgrade is the exception. While it is announced, the leader must see that this program
    /// is newer. Otherwise it considers the downgrade complete. After a cancelled downgrade, the
    /// cluster's version must rise again.
    pub fn version_for_peers(&self) -> Version {
        let view = self.view.load();
        let cluster = view.cluster_version();
        let shows_own =
            cluster.downgrade_target.is_some() || self.downgrade_cancelled.load(Ordering::Relaxed);

        let agreed = cluster.decided().or(self.peer_versions.migrated_from);
        let agreed = agreed.filter(|_| !shows_own);
        advertised_version(self.settings().version_for_peers, agreed)
    }

    /// The response to `/version`, with `server` as this member's version.
    pub fn versions(&self, server: impl Display) -> String {
        let decided = self.view.load().cluster_version().version;
        let cluster = decided.map_or("not_decided".to_owned(), |version| version.to_string());
        let storage = decided.map_or("unknown".to_owned(), |version| {
            version.minor_only().to_string()
        });
        // Formatted by hand, because etcd's fields are not in alphabetical order.
        format!(r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}","storage":"{storage}"}}"#)
    }

    /// Records that this member was removed from its cluster, which makes it stop.
    pub fn was_removed(&self) {
        self.removed.notify_one();
    }

    /// Waits until this member learns that it was removed. Only one waiting task is woken.
    pub async fn until_removed(&self) {
        self.removed.notified().await;
    }

    /// Records the other clusters that the last survey has found, for the member's report.
    pub fn set_neighbors(&self, found: Vec<Neighbor>) {
        self.neighbors.found.store(Arc::new(found));
    }

    /// Waits until the replica needs to know whether the other members remember this one. Pass the
    /// answer to [`Member::report`] as [`Input::PriorMembership`].
    pub async fn until_prior_membership_wanted(&self) {
        self.prior_membership_wanted.notified().await;
    }

    /// Sets [`health::Report::confirmation_file`].
    pub fn set_confirmation_file(&self, file: Option<String>) {
        self.confirmation_file.store(file.map(Arc::new));
    }

    /// Makes the header of a response.
    #[inline]
    pub fn header(&self, revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader {
            cluster_id: self.cluster_id,
            member_id: self.member_id,
            revision,
            raft_term: self.raft.term.load(Ordering::Acquire),
            leader_id: self.raft.leader.load(Ordering::Relaxed),
        })
    }

    /// Completes the header of an applied response. A revision of 0 becomes the current one.
    #[inline]
    pub fn complete(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |h| h.revision);
        let revision = if revision == 0 {
            self.view.load().revision()
        } else {
            revision
        };
        *header = self.header(revision);
    }

    /// Whether the quota has room for a request of this cost, or is suspended.
    pub fn fits_quota(&self, cost: u64) -> bool {
        self.is_below_quota(cost) || self.raft.disks().suspends_quota
    }

    /// Whether a write that exceeds this member's quota may raise NOSPACE for the whole cluster.
    pub fn may_raise_nospace(&self) -> bool {
        self.may_raise_nospace.load(Ordering::Relaxed)
    }

    /// Whether the data and `cost` more bytes are smaller than the quota.
    pub(crate) fn is_below_quota(&self, cost: u64) -> bool {
        self.limits
            .quota_bytes
            .is_none_or(|quota| self.view.load().counted_bytes() + cost < quota)
    }
}

fn advertised_version(fixed: Option<Version>, agreed: Option<Version>) -> Version {
    let own = Version::parse(VERSION_ETCD).expect("our own version is one");
    // Ignore 3.0.0: a leader sets it until it knows the versions of all members.
    let is_old = |agreed: &Version| *agreed < own.minor_only() && agreed.minor > 0;
    fixed.or(agreed.filter(is_old)).unwrap_or(own)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_older_cluster_is_told_its_own_version_and_a_new_one_ours() {
        let own = Version::parse(VERSION_ETCD).expect("a version");
        let version = |minor| Some(Version::new(3, minor, 0));
        assert_eq!(advertised_version(None, None), own);
        assert_eq!(advertised_version(None, version(0)), own);
        assert_eq!(advertised_version(None, version(5)), Version::new(3, 5, 0));
        assert_eq!(advertised_version(None, version(7)), own);
        assert_eq!(advertised_version(Some(own), version(5)), own);
        assert_eq!(advertised_version(version(6), None), Version::new(3, 6, 0));
    }
}
