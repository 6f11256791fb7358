//! A running member, whose workers finish each job at once.

use std::sync::Arc;

use cluster::startup::{Guard, Reply};
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader};
use proto::raftpb::ConfChange;
use replica::boot::Booted;
use replica::housekeeping::{self, SWEEP_VERSIONS, Scheduler};
use replica::ids::RequestIds;
use replica::snapshots::Outgoing;
use replica::workers::{LogWorker, StoreWorker};
use replica::{Effect, Input, MemberId, Now, Replica, Request, Ticket};
use state::lineage::Tag;
use state::membership::Member;
use state::{ReadView, Response};
use storage::datadir::DataDir;
use storage::fault::Fault;

use super::KEY;
use crate::peer_port::{PeerPort, host_at};

pub(super) struct Node {
    pub replica: Replica,
    log: LogWorker,
    scheduler: Scheduler,
    store: StoreWorker,
    ids: Arc<RequestIds>,
    pub view: ReadView,
    pub port: PeerPort,
    pub inbox: Vec<Input>,
    /// The members until it has applied its own addition.
    remotes: Vec<Member>,
    pub has_acknowledged: bool,

    pub guard: Box<Guard>,
    /// The guard's next input, and its time.
    pub reply: Option<(u64, Reply)>,
    pub is_open: bool,
    pub was_called: bool,
    pub stranger: Vec<String>,
    _data_dir: DataDir,
}

impl Node {
    pub(crate) fn new(
        booted: Booted,
        guard: Box<Guard>,
        remotes: Vec<Member>,
        incarnation: u64,
    ) -> Node {
        Node {
            port: PeerPort::new(&booted, incarnation),
            view: booted.apply.published().view,
            replica: booted.replica,
            log: booted.log,
            scheduler: Scheduler::new(booted.apply, 0, SWEEP_VERSIONS),
            store: booted.store,
            ids: booted.ids,
            inbox: Vec::new(),
            remotes,
            has_acknowledged: false,
            guard,
            reply: Some((0, Reply::Done)),
            is_open: false,
            was_called: false,
            stranger: Vec::new(),
            _data_dir: booted.data_dir,
        }
    }

    pub(crate) fn id(&self) -> u64 {
        self.port.identity.member_id
    }

    pub(crate) fn tag(&self) -> Tag {
        self.port.tag(&self.view)
    }

    pub(crate) fn lineage_id(&self) -> Option<u64> {
        let lineage = self.port.lineage.lineage(&self.view)?;
        (!lineage.is_pending()).then_some(lineage.id)
    }

    pub(crate) fn accepts(&self, other: &Node) -> bool {
        self.port.identity.cluster_id == other.port.identity.cluster_id
            && self.tag().accepts(other.tag())
    }

    pub(crate) fn peers(&self) -> impl Iterator<Item = &Member> {
        let applied = self.view.members();
        let is_joining = applied.get(self.id()).is_none();
        let remotes = self.remotes.iter().filter(move |_| is_joining);
        let listed = applied.members.values().filter(move |_| !is_joining);
        remotes
            .chain(listed)
            .filter(|member| member.id != self.id())
    }

    /// The host at which this member looks for the member `id`.
    pub(crate) fn host_of(&self, id: u64) -> Option<usize> {
        host_at(
            self.peers()
                .find(|member| member.id == id)?
                .peer_urls()
                .first()?,
        )
    }

    /// A server accepts clients only after it has published itself, and so has a lineage ID.
    pub(crate) fn put(&mut self, value: u64) {
        if !self.is_open || self.lineage_id().is_none() {
            return;
        }
        let id = self.ids.next();
        let request = InternalRaftRequest {
            header: Some(RequestHeader {
                id,
                ..RequestHeader::default()
            }),
            put: Some(PutRequest {
                key: KEY.into(),
                value: value.to_string().into(),
                ..PutRequest::default()
            }),
            ..InternalRaftRequest::default()
        };
        let data = request.encode_to_vec();
        self.inbox
            .push(Input::Client(Ticket(id), Request::Propose { id, data }));
    }

    pub(crate) fn change_members(&mut self, mut change: ConfChange) {
        let id = self.ids.next();
        change.id = Some(id);
        self.inbox.push(Input::Client(
            Ticket(id),
            Request::ChangeMembers {
                change,
                checked_at: None,
            },
        ));
    }

    /// Empties the inbox. Returns the effects that concern more than the disk.
    pub(crate) fn step(&mut self, now: Now) -> Result<Vec<Effect>, Fault> {
        let mut outward = Vec::new();
        while !self.inbox.is_empty() {
            let mut effects = Vec::new();
            self.replica.step(now, self.inbox.drain(..), &mut effects);
            for effect in effects {
                match effect {
                    Effect::Persist(job) => {
                        let done = self.log.run([job])?.expect("the disk has room");
                        if let Some(spare) = self.log.spare_job() {
                            self.log.install_spare(spare.run())?;
                        }
                        self.inbox.push(Input::Persisted {
                            number: done.number,
                        });
                        outward.extend(done.messages.into_iter().map(|message| {
                            Effect::Send(MemberId(message.to()), Box::new(message))
                        }));
                    }
                    Effect::Apply(job) => self.work(housekeeping::Input::Apply(job))?,
                    Effect::Checkpoint => self.work(housekeeping::Input::Checkpoint)?,
                    Effect::MeasureDisk => self.work(housekeeping::Input::Measure)?,
                    Effect::InstallSnapshot => self.work(housekeeping::Input::Install)?,
                    Effect::DropSnapshot => self.work(housekeeping::Input::DropReceived)?,
                    Effect::Stop(fault) => return Err(fault),
                    other => outward.push(other),
                }
            }
        }
        Ok(outward)
    }

    fn work(&mut self, input: housekeeping::Input) -> Result<(), Fault> {
        use housekeeping::Effect as Work;
        let mut inputs = vec![input];
        while !inputs.is_empty() || self.scheduler.is_sweeping() {
            let mut effects = Vec::new();
            self.scheduler.step(inputs.drain(..), &mut effects)?;
            if self.scheduler.is_sweeping() {
                self.scheduler.sweep(&mut effects);
            }

            for effect in effects {
                match effect {
                    Work::Publish(published) => self.view = published.view,
                    Work::Completion(answers) => {
                        self.has_acknowledged |= answers
                            .iter()
                            .any(|answer| matches!(answer.applied.outcome, Ok(Response::Put(_))));
                    }
                    Work::Report(input) => self.inbox.push(input),
                    Work::Store(job) => {
                        let Ok(done) = self.store.run(job) else {
                            panic!("a checkpoint fails on a working disk");
                        };
                        inputs.push(housekeeping::Input::Stored(done));
                    }
                    Work::Hash(job) => inputs.push(housekeeping::Input::Hashed(job.run()?)),
                    Work::Feed(..)
                    | Work::Swept
                    | Work::Recalled(_)
                    | Work::Defragmented(_)
                    | Work::Stopped => {}
                }
            }
        }
        Ok(())
    }

    /// Returns whether this member has taken the snapshot.
    pub(crate) fn receive(&mut self, mut outgoing: Outgoing) -> Result<bool, Fault> {
        let Some(mut incoming) = self.scheduler.receive(outgoing.message().clone())? else {
            return Ok(false);
        };
        let mut rows = Vec::new();
        while outgoing.rows(1 << 20, |bucket, key, value| {
            rows.push((bucket, key.to_vec(), value.to_vec()))
        })? {}
        for (bucket, key, value) in rows {
            incoming.row(bucket, &key, value.into())?;
        }

        let (received, message) = incoming.finish(outgoing.count())?;
        self.work(housekeeping::Input::Received(Box::new(received)))?;
        self.inbox.push(Input::SnapshotReceived(Box::new(message)));
        Ok(true)
    }
}
