//! A committed log, and members that apply it late, lead for too long and lose their memory. Each has a
//! real [`Uploader`].

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;

use backup::{
    Done, Failure, History, Host, LocalLog, Now, Options, Point, Policy, Report, RestoreContext,
    Status, Task, Upload, Uploaded, Uploader, UploaderEvent, Verdict,
};
use prost::Message as _;
use proto::etcdserverpb::InternalRaftRequest;
use proto::raftpb::Entry;
use state::{Params, ReadView, State};
use storage::disk::{Disk as _, MemDisk};
use storage::segments::SegmentsOptions;

use super::store::FaultyStore;
use crate::rng::SeededRng;

/// The simulated clocks begin in 2027.
const EPOCH_MS: u64 = 1_800_000_000_000;

/// An entry, and what was true after it.
pub(super) struct Committed {
    entry: Entry,
    pub(super) view: Arc<ReadView>,
    pub(super) time_ms: u64,
}

/// A job of one of a member's two threads, and when it goes on.
enum Lane<J, R> {
    Idle,
    Runs(u64, J),
    Returns(u64, R),
}

pub(super) struct Node {
    pub(super) uploader: Uploader,
    policy: Policy,
    /// The first entry in its WAL.
    pub(super) wal_first: usize,
    pub(super) applied: usize,
    pub(super) applied_ms: u64,
    /// The term that it believes to lead.
    pub(super) leads: Option<u64>,
    /// It applies nothing, and does not learn of a new leader.
    pub(super) is_cut_off: bool,
    /// Its wall clock is this far ahead.
    pub(super) skew_ms: i64,
    /// The result of a comparison with the others.
    pub(super) verdict: Verdict,
    /// Its own data, if that is not the cluster's. It has applied the whole log.
    pub(super) wrong: Option<State>,
    uploads: Lane<Upload, Uploaded>,
    tasks: Lane<Task, Done>,
}

pub(super) struct Cluster {
    pub(super) options: Options,
    pub(super) store: FaultyStore,
    pub(super) now_ms: u64,
    /// By index. The first one stands for the empty state.
    pub(super) log: Vec<Committed>,
    pub(super) nodes: Vec<Node>,
    pub(super) leader: usize,
    /// Longest time before a job runs, and again before it returns.
    pub(super) lag_ms: u64,
    /// The most applied entries that a WAL keeps for the uploads.
    pub(super) wal_budget: usize,
    pub(super) events: Vec<UploaderEvent>,
    pub(super) rng: SeededRng,
    term: u64,
    state: State,
}

/// Runs `work` with an empty directory on `disk`.
pub(super) fn with_context<T>(
    disk: Arc<MemDisk>,
    work: impl FnOnce(&mut RestoreContext<'_>) -> T,
) -> T {
    let dir = Path::new("restored");
    storage::disk::create_dir_durable(&*disk, dir).expect("an empty disk");
    assert!(disk.list(dir).is_ok_and(|names| names.is_empty()));
    work(&mut RestoreContext {
        disk,
        dir,
        salt: 0,
        progress: &mut |_| Ok(()),
    })
}

/// The part of the log that a member has on its disk.
struct Wal<'a> {
    log: &'a [Committed],
    first: usize,
}

impl LocalLog for Wal<'_> {
    fn read(&self, first: u64, last: &Point) -> Option<Vec<Entry>> {
        let entries = self.log[first as usize..=last.index as usize].iter();
        (first as usize >= self.first)
            .then(|| entries.map(|committed| committed.entry.clone()).collect())
    }
}

/// The simulated member, as backup tasks see it.
struct BackupHost<'a> {
    store: &'a FaultyStore,
    member_id: u64,
    verdict: Verdict,
    has_quorum: bool,
    others: Vec<Option<Policy>>,
    must_catch_up: Cell<bool>,
}

impl Host for BackupHost<'_> {
    fn member_id(&self) -> u64 {
        self.member_id
    }

    fn differs(&self) -> bool {
        self.verdict == Verdict::Differs
    }

    fn compare(&self) -> Verdict {
        match self.verdict {
            Verdict::Agrees if !self.has_quorum => Verdict::Unknown,
            verdict => verdict,
        }
    }

    fn catch_up(&self) -> Result<(), String> {
        self.must_catch_up.set(self.has_quorum);
        self.has_quorum.then_some(()).ok_or("no quorum".to_owned())
    }

    fn other_policies(&self) -> Result<Vec<Option<Policy>>, String> {
        Ok(self.others.clone())
    }

    fn goes_on(&self) -> bool {
        true
    }

    fn keep_readable(&self, _: bool) {}

    fn verify(&self, history: &History, first: u64) -> Result<Report, String> {
        let verify =
            |context: &mut RestoreContext<'_>| backup::verify(self.store, history, first, context);
        with_context(Arc::new(MemDisk::new()), verify).map_err(|failure| match failure {
            Failure::Store(why) => why,
            other => panic!("a proof has failed: {other:?}"),
        })
    }
}

fn empty_state() -> State {
    let (disk, segments) = (Arc::new(MemDisk::new()), SegmentsOptions::default());
    State::create(Params::default(), disk, "data", segments).expect("an empty disk")
}

impl Cluster {
    /// Gives a member the data that it would have if the last entry had been `request`. Nobody notices.
    #[cfg(test)]
    pub(super) fn diverge(&mut self, node: usize, request: &InternalRaftRequest) {
        let mut entries: Vec<Entry> = self.log[1..].iter().map(|c| c.entry.clone()).collect();
        entries.last_mut().expect("an entry").data = Some(request.encode_to_vec().into());
        let mut state = empty_state();
        for entry in &entries {
            state.apply(entry).expect("no fault");
        }
        (self.nodes[node].wrong, self.nodes[node].verdict) = (Some(state), Verdict::Unknown);
    }

    /// Three members, of which the first leads.
    pub(super) fn new(options: Options, store: FaultyStore, rng: SeededRng) -> Cluster {
        let state = empty_state();
        let now_ms = store.now_ms.get().max(EPOCH_MS);
        let mut cluster = Cluster {
            log: vec![Committed {
                entry: Entry::default(),
                view: Arc::new(state.view()),
                time_ms: now_ms,
            }],
            options,
            store,
            now_ms,
            nodes: Vec::new(),
            leader: 0,
            lag_ms: 0,
            wal_budget: usize::MAX,
            events: Vec::new(),
            rng,
            term: 0,
            state,
        };
        cluster.nodes = (0..3).map(|_| cluster.node_at(0, 0)).collect();
        cluster.elect(0);
        cluster
    }

    fn now(&self, skew_ms: i64) -> Now {
        Now {
            mono_ms: self.now_ms + EPOCH_MS,
            wall_ms: self.now_ms.saturating_add_signed(skew_ms),
        }
    }

    fn node_at(&mut self, applied: usize, skew_ms: i64) -> Node {
        let options = Options {
            salt: self.rng.any() as u32,
            ..self.options
        };
        Node {
            uploader: Uploader::new(options, self.log[applied].view.clone(), self.now(skew_ms)),
            policy: options.policy(),
            wal_first: 1,
            applied,
            applied_ms: self.now_ms,
            leads: None,
            is_cut_off: false,
            skew_ms,
            verdict: Verdict::Agrees,
            wrong: None,
            uploads: Lane::Idle,
            tasks: Lane::Idle,
        }
    }

    /// Starts a member anew from a checkpoint. Its jobs are lost.
    pub(super) fn restart(&mut self, node: usize, applied: usize) {
        self.cut_power(node, applied, 0);
    }

    /// The same, but the first `synced` waypoints survive.
    pub(super) fn cut_power(&mut self, node: usize, applied: usize, synced: usize) {
        let mut new = self.node_at(applied, self.nodes[node].skew_ms);
        let old = &self.nodes[node];
        new.uploader
            .recall(old.uploader.waypoints_after(0).take(synced).copied());
        new.wal_first = old.wal_first.min(applied + 1);
        self.nodes[node] = new;
        if node == self.leader {
            self.elect(node);
        }
    }

    pub(super) fn elect(&mut self, node: usize) {
        (self.leader, self.term) = (node, self.term + 1);
        (self.nodes[node].leads, self.nodes[node].is_cut_off) = (Some(self.term), false);
        self.append(None);
    }

    pub(super) fn commit(&mut self, request: &InternalRaftRequest) {
        self.append(Some(request.encode_to_vec()));
    }

    fn append(&mut self, data: Option<Vec<u8>>) {
        let entry = Entry {
            term: Some(self.term),
            index: Some(self.log.len() as u64),
            data: data.map(Into::into),
            ..Entry::default()
        };
        let wrong = self.nodes.iter_mut().filter_map(|node| node.wrong.as_mut());
        for state in wrong.chain([&mut self.state]) {
            state.apply(&entry).expect("no fault");
        }
        let (view, time_ms) = (Arc::new(self.state.view()), self.now_ms);
        self.log.push(Committed {
            entry,
            view,
            time_ms,
        });
    }

    /// Brings a member to the end of the log: by its entries, or by a snapshot.
    pub(super) fn catch_up(&mut self, node: usize, by_snapshot: bool) {
        let (now, last) = (self.now(self.nodes[node].skew_ms), self.log.len() - 1);
        let node = &mut self.nodes[node];
        let missed = self.log[node.applied + 1..].iter().filter(|_| !by_snapshot);
        let entries: Vec<Entry> = missed.map(|committed| committed.entry.clone()).collect();
        let view = match &node.wrong {
            Some(state) => Arc::new(state.view()),
            None => self.log[last].view.clone(),
        };
        node.uploader.published(&entries, view, now);
        if node.applied < last {
            if by_snapshot {
                node.wal_first = last + 1;
            }
            (node.applied, node.applied_ms) = (last, self.now_ms);
        }
    }

    pub(super) fn status(&self, node: usize) -> Status {
        let node = &self.nodes[node];
        node.uploader.status(self.now(node.skew_ms))
    }

    /// Lets time pass, and each member take a turn.
    pub(super) fn step(&mut self, elapsed_ms: u64) {
        self.now_ms += elapsed_ms;
        self.store.pass(self.now_ms);
        for node in 0..self.nodes.len() {
            if !self.nodes[node].is_cut_off {
                self.nodes[node].leads.take_if(|term| *term < self.term);
                if self.lag_ms == 0 || self.rng.chance(800) {
                    self.catch_up(node, false);
                }
            }
            self.turn(node);
        }
    }

    fn turn(&mut self, number: usize) {
        let (now, now_ms) = (self.now(self.nodes[number].skew_ms), self.now_ms);
        let later = now_ms + self.rng.below(self.lag_ms + 1);
        let others = self
            .nodes
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != number);
        let others = others
            .map(|(_, other)| (!other.is_cut_off).then_some(other.policy))
            .collect();
        let position = self.nodes[self.leader].uploader.position();
        let (node, store) = (&mut self.nodes[number], &self.store);
        if self.options.settings.reads_wal && !node.is_cut_off && position > 0 {
            node.uploader.set_position(position);
        }
        let needed = node.applied.min(node.uploader.position() as usize);
        node.wal_first = node
            .wal_first
            .max(needed)
            .max(node.applied.saturating_sub(self.wal_budget));
        let wal = Wal {
            log: &self.log,
            first: node.wal_first,
        };
        node.uploader.lead(node.leads, now);
        let host = BackupHost {
            store,
            member_id: number as u64 + 1,
            verdict: node.verdict,
            has_quorum: !node.is_cut_off,
            others,
            must_catch_up: Cell::new(false),
        };
        node.uploads = match std::mem::replace(&mut node.uploads, Lane::Idle) {
            Lane::Idle => {
                (node.uploader.next_upload(now)).map_or(Lane::Idle, |job| Lane::Runs(later, job))
            }
            Lane::Runs(due, job) if due <= now_ms && !store.hangs.get() => {
                Lane::Returns(later, job.run(store, &wal))
            }
            Lane::Returns(due, uploaded) if due <= now_ms => {
                node.uploader.uploaded(uploaded, now);
                Lane::Idle
            }
            waiting => waiting,
        };
        node.tasks = match std::mem::replace(&mut node.tasks, Lane::Idle) {
            Lane::Idle => {
                (node.uploader.next_task(now)).map_or(Lane::Idle, |job| Lane::Runs(later, job))
            }
            Lane::Runs(due, job) if due <= now_ms && !store.hangs.get() => {
                Lane::Returns(later, job.run(store, &host))
            }
            Lane::Returns(due, done) if due <= now_ms => {
                node.uploader.done(done, now);
                Lane::Idle
            }
            waiting => waiting,
        };
        self.events.extend(node.uploader.events(now));
        if host.must_catch_up.get() {
            self.catch_up(number, false);
        }
    }
}
