//! A cluster for tests: the members, their disks, and the code that carries out their effects.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::raftpb;
use replica::boot::{self, Booted, Params};
use replica::duties;
use replica::housekeeping::{SWEEP_VERSIONS, Scheduler};
use replica::ids::RequestIds;
use replica::lost_log::PriorMembership;
use replica::snapshots::Outgoing;
use replica::workers::{LogWorker, StoreWorker};
use replica::{
    Config, Effect, Input, MemberId, Now, Replica, Reply, Request, Ticket, housekeeping,
};
use state::membership::{ChangeContext, Member, learner_to_json};
use state::{ReadView, Response};
use storage::datadir::{DataDir, Layout};
use storage::disk::{Disk, MemDisk};
use storage::segments::SegmentsOptions;
use storage::wal::{self, Identity};

pub(crate) const ELECTION_TICKS: u64 = 10;
pub(crate) const TICK_US: u64 = 100_000;

pub(crate) struct Node {
    pub disk: MemDisk,
    pub replica: Replica,
    pub log: LogWorker,
    pub scheduler: Scheduler,
    pub store: StoreWorker,
    pub ids: Arc<RequestIds>,
    pub view: ReadView,
    pub is_removed: bool,
    pub disks: replica::DiskReport,
    /// The log has completed a write since the last tick.
    pub has_logged: bool,
    pub _data_dir: DataDir,
    pub inbox: VecDeque<Input>,
    pub answers: BTreeMap<Ticket, Result<Reply, &'static proto::error::RpcError>>,
}

/// Messages and disk writes since the test last reset them.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Cost {
    /// Number of messages by type.
    pub messages: BTreeMap<&'static str, u32>,
    pub log_jobs: u32,
    pub syncs: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Worker {
    Log,
    Apply,
    Store,
    WalReader,
}

pub(crate) struct Cluster {
    pub nodes: BTreeMap<u64, Node>,
    pub now: Now,
    pub tickets: u64,
    /// While this is set, snapshots are kept here, with their senders, and not delivered.
    pub held: Option<Vec<(u64, Outgoing)>>,
    pub snapshots_sent: u32,
    /// This member receives no messages.
    pub deaf: Option<u64>,
    /// Halted workers, and the effects that wait for them, in order.
    pub halted: Vec<(u64, Worker)>,
    pub waiting: VecDeque<(u64, Effect)>,
    pub cost: Cost,
    pub asked_past: Vec<u64>,
}

/// Start parameters of a member. `life` differs at each of its starts.
pub(crate) fn params(me: u64, size: u64, life: u64) -> Params {
    let initial_members = (1..=size)
        .map(|id| Member {
            id,
            peer_urls: Some(vec![format!("http://10.0.0.{id}:2380")]),
            ..Member::default()
        })
        .collect();
    let identity = Identity {
        cluster_id: 77,
        member_id: me,
    };
    Params {
        past: PriorMembership::Nothing,
        initial_members,
        config: Config {
            election_ticks: ELECTION_TICKS,
            tick_us: TICK_US,
            log_keep_entries: 10,
            log_limits: replica::LogLimits {
                spare: 4 << 10,
                lacked: 4 << 10,
                recovering: 32 << 10,
            },
            checkpoint_every_us: 1_000_000,
            checkpoint_bytes: 1 << 20,
            duties: duties::Config {
                name: format!("m{me}"),
                client_urls: vec![format!("http://10.0.0.{me}:2379")],
                cluster_version: Some("3.7.0".into()),
                lease_checkpoint_us: 2_000_000,
                ..duties::Config::new(MemberId(me))
            },
            seed: me,
            // Time advances only by ticks here.
            ..Config::new(MemberId(me))
        },
        wal: wal::Options::with_segment_bytes(64 << 10, 4 << 10),
        segments: SegmentsOptions {
            segment_bytes: 16 << 10,
            hot_bytes: 16 << 10,
            cache_bytes: 16 << 10,
            ..SegmentsOptions::default()
        },
        ..Params::new(Layout::new("data", None), identity, life << 32)
    }
}

pub(crate) fn open(disk: &MemDisk, me: u64, size: u64, life: u64) -> Node {
    open_with(disk, params(me, size, life))
}

pub(crate) fn open_with(disk: &MemDisk, params: Params) -> Node {
    disk.create_dir_all("data/wal".as_ref()).expect("directory");
    disk.create_dir_all("data/store".as_ref())
        .expect("directory");
    let booted = boot::start(Arc::new(disk.clone()), params).expect("starts");
    let Booted {
        replica,
        log,
        apply,
        store,
        ids,
        data_dir,
        ..
    } = booted;
    let view = apply.published().view;
    Node {
        disk: disk.clone(),
        disks: replica.disks(),
        replica,
        log,
        scheduler: Scheduler::new(apply, 0, SWEEP_VERSIONS),
        store,
        ids,
        view,
        is_removed: false,
        has_logged: false,
        _data_dir: data_dir,
        inbox: VecDeque::new(),
        answers: BTreeMap::new(),
    }
}

impl Node {
    pub(crate) fn must_own(&mut self, work: housekeeping::Input) {
        assert!(self.own(vec![work]), "the disk works");
    }

    /// Passes work to the owner of the state and carries out all its effects. Inputs for the
    /// replica wait in its inbox. False if the disk refused something.
    pub(crate) fn own(&mut self, mut work: Vec<housekeeping::Input>) -> bool {
        use housekeeping::Effect as E;
        loop {
            let mut effects = Vec::new();
            if self.scheduler.step(work.drain(..), &mut effects).is_err() {
                return false;
            }
            if self.scheduler.is_sweeping() {
                self.scheduler.sweep(&mut effects);
            }
            for effect in effects {
                match effect {
                    E::Publish(published) => self.view = published.view,
                    E::Completion(answers) => {
                        for answer in answers {
                            let applied = Ok(Reply::Applied(answer.applied));
                            self.answers.insert(answer.ticket, applied);
                        }
                    }
                    E::Report(input) => self.inbox.push_back(input),
                    E::Store(job) => match self.store.run(job) {
                        Ok(done) => work.push(housekeeping::Input::Stored(done)),
                        Err(_) => return false,
                    },
                    E::Hash(job) => match job.run() {
                        Ok(done) => work.push(housekeeping::Input::Hashed(done)),
                        Err(_) => return false,
                    },
                    E::Feed(..) | E::Swept | E::Recalled(_) | E::Defragmented(_) | E::Stopped => {}
                }
            }
            if work.is_empty() && !self.scheduler.is_sweeping() {
                return true;
            }
        }
    }
}

impl Cluster {
    pub(crate) fn new(disks: &[MemDisk], life: u64) -> Self {
        let size = disks.len() as u64;
        let nodes = disks
            .iter()
            .zip(1..)
            .map(|(disk, id)| (id, open(disk, id, size, life)))
            .collect();
        Cluster {
            nodes,
            now: Now::default(),
            tickets: 0,
            held: None,
            snapshots_sent: 0,
            deaf: None,
            halted: Vec::new(),
            waiting: VecDeque::new(),
            cost: Cost::default(),
            asked_past: Vec::new(),
        }
    }

    /// Carries out all effects until none are left.
    pub(crate) fn settle(&mut self) {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        for round in 0.. {
            assert!(round < 10_000, "the members never come to rest");
            let mut effects_done = 0;
            for id in &ids {
                effects_done += self.step(*id);
            }
            if effects_done == 0 {
                return;
            }
        }
    }

    pub(crate) fn step(&mut self, id: u64) -> usize {
        let node = self.nodes.get_mut(&id).expect("a member");
        let mut effects = Vec::new();
        node.replica
            .step(self.now, node.inbox.drain(..), &mut effects);
        let count = effects.len();
        for effect in effects {
            self.perform(id, effect);
        }
        count
    }

    pub(crate) fn perform(&mut self, id: u64, effect: Effect) {
        let worker = match effect {
            Effect::Persist(_) => Some(Worker::Log),
            Effect::Apply(_) => Some(Worker::Apply),
            Effect::Checkpoint => Some(Worker::Store),
            Effect::ReadWal(_) => Some(Worker::WalReader),
            _ => None,
        };
        match worker {
            Some(worker) if self.halted.contains(&(id, worker)) => {
                self.waiting.push_back((id, effect));
            }
            _ => self.carry_out(id, effect),
        }
    }

    /// Lets halted workers do the first `count` waiting jobs. Then they halt again.
    pub(crate) fn release(&mut self, count: usize) {
        for (id, effect) in self.waiting.drain(..count).collect::<Vec<_>>() {
            self.carry_out(id, effect);
        }
        self.settle();
    }

    /// Makes these disks write nothing, as if they were full or a sync did not return.
    pub(crate) fn hang(&mut self, members: &[u64]) {
        self.halted = members.iter().map(|id| (*id, Worker::Log)).collect();
    }

    /// Lets all workers go on.
    pub(crate) fn wake(&mut self) {
        self.halted.clear();
        self.release(self.waiting.len());
    }

    fn carry_out(&mut self, id: u64, effect: Effect) {
        let node = self.nodes.get_mut(&id).expect("a member");
        match effect {
            Effect::Persist(job) => {
                node.has_logged = true;
                self.cost.log_jobs += 1;
                self.cost.syncs += u32::from(job.must_sync);
                let done = node
                    .log
                    .run([job])
                    .expect("the disk works")
                    .expect("the disk has room");
                if let Some(spare) = node.log.spare_job() {
                    assert!(
                        node.log
                            .install_spare(spare.run())
                            .expect("the disk works")
                            .is_none()
                    );
                }
                node.inbox.push_back(Input::Persisted {
                    number: done.number,
                });
                for message in done.messages {
                    self.send(message);
                }
            }
            Effect::Apply(job) => node.must_own(housekeeping::Input::Apply(job)),
            Effect::Send(_, message) => self.send(*message),
            Effect::Reply(ticket, answer) => {
                node.answers.insert(ticket, answer);
            }
            Effect::Checkpoint => node.must_own(housekeeping::Input::Checkpoint),
            Effect::MeasureDisk => node.must_own(housekeeping::Input::Measure),
            Effect::Status(_) => {}
            Effect::SendSnapshot(to, message) => {
                let mut outgoing = Outgoing::new(node.view.clone(), *message);
                self.snapshots_sent += 1;
                match &mut self.held {
                    Some(held) => held.push((id, outgoing)),
                    None => self.deliver_snapshot(id, to.0, &mut outgoing),
                }
            }
            Effect::ReadWal(read) => {
                let entries = read.run(&node.disk, &Layout::new("data", None).wal_dir());
                node.inbox.push_back(Input::WalRead(read, entries.ok()));
            }
            Effect::InstallSnapshot => node.must_own(housekeeping::Input::Install),
            Effect::DropSnapshot => node.must_own(housekeeping::Input::DropReceived),
            Effect::MembersChanged | Effect::HandsOver(_) => {}
            Effect::Disks(report) => node.disks = report,
            Effect::Followers(_) | Effect::ProposalsDropped(_) => {}
            Effect::FollowerDiverged(follower) => panic!("{follower:?} has diverged"),
            Effect::AskPast => self.asked_past.push(id),
            Effect::Witness(call) => panic!("these clusters have no witness: {call:?}"),
            Effect::Removed => node.is_removed = true,
            Effect::Stop(fault) => panic!("member {id} stopped: {fault}"),
        }
    }

    pub(crate) fn deliver_snapshot(&mut self, from: u64, to: u64, outgoing: &mut Outgoing) {
        let is_sent = self.receive_snapshot(to, outgoing);
        let to = MemberId(to);
        let node = self.nodes.get_mut(&from).expect("a member");
        node.inbox.push_back(Input::SnapshotSent { to, is_sent });
    }

    /// Sends all rows at once. False if the receiver is down or does not take the snapshot.
    pub(crate) fn receive_snapshot(&mut self, to: u64, outgoing: &mut Outgoing) -> bool {
        let Some(node) = self.nodes.get_mut(&to) else {
            return false;
        };
        let incoming = node.scheduler.receive(outgoing.message().clone());
        let Some(mut incoming) = incoming.expect("the disk works") else {
            return false;
        };
        let mut rows = Vec::new();
        while outgoing
            .rows(100, |bucket, key, value| {
                rows.push((bucket, key.to_vec(), value.to_vec()));
            })
            .expect("readable")
        {
            for (bucket, key, value) in rows.drain(..) {
                incoming
                    .row(bucket, &key, value.into())
                    .expect("our own rows");
            }
        }
        let (received, message) = incoming.finish(outgoing.count()).expect("complete");
        node.must_own(housekeeping::Input::Received(Box::new(received)));
        node.inbox
            .push_back(Input::SnapshotReceived(Box::new(message)));
        true
    }

    /// Encodes, decodes and delivers a message at once.
    pub(crate) fn send(&mut self, message: raftpb::Message) {
        let kind = message.r#type().as_str_name();
        *self.cost.messages.entry(kind).or_default() += 1;
        let decoded = raftpb::Message::decode(message.encode_to_vec().as_slice()).expect("decodes");
        if self.deaf == Some(decoded.to()) {
            return;
        }
        if let Some(node) = self.nodes.get_mut(&decoded.to()) {
            node.inbox.push_back(Input::Peer(Box::new(decoded)));
        }
    }

    pub(crate) fn tick(&mut self, count: u64) {
        for _ in 0..count {
            self.now.monotonic_us += TICK_US;
            for (id, node) in &mut self.nodes {
                let has_logged = std::mem::take(&mut node.has_logged);
                let [wal, data] = [Worker::Log, Worker::Store].map(|worker| {
                    let has_progressed = worker == Worker::Log && has_logged;
                    if self.halted.contains(&(*id, worker)) && !has_progressed {
                        replica::DiskState::Stalled
                    } else {
                        replica::DiskState::Working
                    }
                });
                node.inbox
                    .push_back(Input::Disks(replica::Disks { wal, data }));
                node.inbox.push_back(Input::Tick);
            }
            self.settle();
        }
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        self.nodes
            .iter()
            .find(|(_, node)| node.replica.status().is_leader)
            .map(|(id, _)| *id)
    }

    pub(crate) fn elect(&mut self) -> u64 {
        for _ in 0..50 {
            self.settle();
            if let Some(leader) = self.leader() {
                return leader;
            }
            self.tick(1);
        }
        panic!("no leader after 50 ticks");
    }

    pub(crate) fn ask(
        &mut self,
        id: u64,
        request: Request,
    ) -> Result<Reply, &'static proto::error::RpcError> {
        let ticket = self.hand_in(id, request);
        self.settle();
        self.answer(id, ticket).expect("an answer")
    }

    /// Sends a request without waiting for anything.
    pub(crate) fn hand_in(&mut self, id: u64, request: Request) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let node = self.nodes.get_mut(&id).expect("a member");
        node.inbox.push_back(Input::Client(ticket, request));
        ticket
    }

    pub(crate) fn answer(
        &mut self,
        id: u64,
        ticket: Ticket,
    ) -> Option<Result<Reply, &'static proto::error::RpcError>> {
        let node = self.nodes.get_mut(&id).expect("a member");
        node.answers.remove(&ticket)
    }

    pub(crate) fn put(&mut self, id: u64, key: &str, value: &str, lease: i64) -> i64 {
        match self.propose(id, put(key, value, lease)) {
            Response::Put(response) => response.header.expect("a header").revision,
            other => panic!("unexpected {other:?}"),
        }
    }

    /// Sends a put without waiting for the answer.
    pub(crate) fn begin_put(&mut self, member: u64, key: &str, value: &str) -> Ticket {
        let put = self.proposal(member, put(key, value, 0));
        self.hand_in(member, put)
    }

    /// The proposal of `request`, as the server of this member would write it.
    pub(crate) fn proposal(&self, id: u64, mut request: pb::InternalRaftRequest) -> Request {
        let id = self.nodes[&id].ids.next();
        request.header = Some(pb::RequestHeader {
            id,
            ..Default::default()
        });
        let data = request.encode_to_vec();
        Request::Propose { id, data }
    }

    pub(crate) fn propose(&mut self, id: u64, request: pb::InternalRaftRequest) -> Response {
        let request = self.proposal(id, request);
        match self.ask(id, request).expect("accepted") {
            Reply::Applied(applied) => applied.outcome.expect("not rejected"),
            other => panic!("unexpected {other:?}"),
        }
    }

    pub(crate) fn change_request(
        &self,
        asked: u64,
        kind: raftpb::ConfChangeType,
        id: u64,
        is_promote: bool,
    ) -> Request {
        let member = Member {
            id,
            peer_urls: (!is_promote).then(|| vec![format!("http://10.0.0.{id}:2380")]),
            is_learner: kind == raftpb::ConfChangeType::ConfChangeAddLearnerNode,
            ..Member::default()
        };
        let context = if member.is_learner {
            learner_to_json(&member, 1)
        } else {
            ChangeContext { member, is_promote }.to_json()
        };
        let change = raftpb::ConfChange {
            id: Some(self.nodes[&asked].ids.next()),
            r#type: Some(kind as i32),
            node_id: Some(id),
            context: Some(context.into()),
        };
        Request::ChangeMembers {
            change,
            checked_at: None,
        }
    }

    pub(crate) fn change(
        &mut self,
        asked: u64,
        kind: raftpb::ConfChangeType,
        id: u64,
        is_promote: bool,
    ) -> Result<Vec<Member>, &'static str> {
        let request = self.change_request(asked, kind, id, is_promote);
        match self.ask(asked, request) {
            Err(why) => Err(why.text),
            Ok(Reply::Applied(applied)) => match applied.outcome {
                Ok(Response::Members(members)) => Ok(members),
                Err(rejected) => Err(rejected.0.text),
                other => panic!("unexpected {other:?}"),
            },
            other => panic!("unexpected {other:?}"),
        }
    }

    pub(crate) fn get(&self, id: u64, key: &str) -> Option<String> {
        let view = &self.nodes[&id].view;
        let bytes = view
            .get(key.as_bytes(), view.revision())
            .expect("readable")?;
        let kv = proto::mvccpb::KeyValue::decode(bytes).expect("decodes");
        Some(String::from_utf8(kv.value.to_vec()).expect("text"))
    }
}

pub(crate) fn put(key: &str, value: &str, lease: i64) -> pb::InternalRaftRequest {
    let put = pb::PutRequest {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        lease,
        ..Default::default()
    };
    pb::InternalRaftRequest {
        put: Some(put),
        ..Default::default()
    }
}

/// A cluster of `size` members, and its leader.
pub(crate) fn led(size: usize) -> (Cluster, u64) {
    let disks: Vec<MemDisk> = (0..size).map(|_| MemDisk::new()).collect();
    let mut cluster = Cluster::new(&disks, 1);
    let leader = cluster.elect();
    cluster.tick(2);
    (cluster, leader)
}

/// Three members and their leader, which has put "1" under the key `a`.
pub(crate) fn three_with_a_write() -> (Cluster, u64) {
    let disks = [MemDisk::new(), MemDisk::new(), MemDisk::new()];
    let mut cluster = Cluster::new(&disks, 1);
    let leader = cluster.elect();
    cluster.put(leader, "a", "1", 0);
    (cluster, leader)
}
