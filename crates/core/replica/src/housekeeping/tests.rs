mod quota;
mod space;

use std::path::Path;

use prost::Message as _;
use proto::etcdserverpb as pb;
use state::State;
use storage::catalog::Catalog;
use storage::disk::{Disk, MemDisk};
use storage::segments::SegmentsOptions;

use super::*;
use crate::Ticket;
use crate::workers::{DiskSpace, StoreError, StoreWorker};

/// A driver that carries out all effects. The test decides when the store worker runs.
struct Driver {
    scheduler: Scheduler,
    store: StoreWorker,
    disk: MemDisk,
    storing: Option<StoreJob>,
    /// Hash to pass in with the next turn.
    hashed: Option<Input>,
    /// Names of the effects, in order.
    done: Vec<&'static str>,
    answered: Vec<Ticket>,
    defragmented: u64,
    /// Revisions and numbers of events in the queue of the only hub.
    hub: Vec<(i64, usize)>,
    hub_is_full: bool,
    has_stopped: bool,
}

impl Driver {
    fn new(sweep_versions: usize) -> Driver {
        Driver::with(sweep_versions, state::Params::default(), 4 << 10)
    }

    fn with(sweep_versions: usize, params: state::Params, segment_bytes: u64) -> Driver {
        let disk = MemDisk::new();
        disk.create_dir_all("data".as_ref()).expect("a directory");
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let (catalog, _) = Catalog::open(shared.clone(), Path::new("data")).expect("an empty disk");
        let options = SegmentsOptions {
            segment_bytes,
            hot_bytes: 4 << 10,
            cache_bytes: 4 << 10,
            ..SegmentsOptions::default()
        };
        let state = State::create(params, shared, "data", options);
        let apply = ApplyWorker::new(
            state.expect("an empty disk"),
            DiskSpace::new(4 << 10, false),
        );
        Driver {
            scheduler: Scheduler::new(apply, 1, sweep_versions),
            store: StoreWorker::new(catalog),
            disk,
            storing: None,
            hashed: None,
            done: Vec::new(),
            answered: Vec::new(),
            defragmented: 0,
            hub: Vec::new(),
            hub_is_full: false,
            has_stopped: false,
        }
    }

    /// One round of a driver's loop.
    fn turn(&mut self, inputs: Vec<Input>) {
        let mut effects = Vec::new();
        let hashed = self.hashed.take();
        self.scheduler
            .step(inputs.into_iter().chain(hashed), &mut effects)
            .expect("the disk works");
        self.perform(&mut effects);
        if self.scheduler.is_sweeping() {
            self.scheduler.sweep(&mut effects);
            self.perform(&mut effects);
        }
    }

    fn perform(&mut self, effects: &mut Vec<Effect>) {
        for effect in effects.drain(..) {
            assert!(!self.has_stopped, "an effect after the end");
            self.done.push(match effect {
                Effect::Publish(_) => "publish",
                Effect::Completion(answers) => {
                    self.answered.extend(answers.iter().map(|a| a.ticket));
                    "answer"
                }
                Effect::Feed(hub, _) if self.hub_is_full => {
                    self.scheduler.hub_was_full(hub);
                    "refuse"
                }
                Effect::Feed(_, watch::Input::Published { view, events }) => {
                    self.hub.push((view.revision(), events.len()));
                    "feed"
                }
                Effect::Feed(..) => panic!("a hub is only given what is published"),
                Effect::Report(_) => "report",
                Effect::Store(job) => {
                    assert!(self.storing.replace(job).is_none(), "one job at a time");
                    "store"
                }
                Effect::Hash(job) => {
                    let done = job.run().expect("the disk works");
                    assert!(self.hashed.replace(Input::Hashed(done)).is_none());
                    "hash"
                }
                Effect::Swept => "swept",
                Effect::Recalled(_) => "recalled",
                Effect::Defragmented(number) => {
                    self.defragmented = number;
                    "defragmented"
                }
                Effect::Stopped => {
                    self.has_stopped = true;
                    "stopped"
                }
            });
        }
    }

    /// Runs the store worker's job; `None` if it has none.
    fn store(&mut self) -> Option<Input> {
        let job = self.storing.take()?;
        match self.store.run(job) {
            Ok(done) => Some(Input::Stored(done)),
            Err(StoreError::NoSpace(job, _)) => {
                self.storing = Some(*job);
                None
            }
            Err(StoreError::Fault(fault)) => panic!("{fault}"),
        }
    }

    /// Turns until nothing is left to do. Returns the number of jobs that the store worker had.
    fn settle(&mut self) -> usize {
        for jobs in 0..1_000 {
            while self.hashed.is_some() || self.scheduler.is_sweeping() {
                self.turn(Vec::new());
            }
            match self.store() {
                Some(stored) => self.turn(vec![stored]),
                None => return jobs,
            }
        }
        panic!("the store worker never comes to rest");
    }

    fn view(&self) -> ReadView {
        self.scheduler.worker().published().view
    }

    fn job(&self, requests: Vec<(pb::InternalRaftRequest, Option<Ticket>)>) -> Input {
        let applied = self.scheduler.worker().state().applied().0;
        let entries = (applied + 1..).zip(requests);
        let entry = |(index, (request, ticket)): (u64, (pb::InternalRaftRequest, _))| {
            let entry = raftpb::Entry {
                term: Some(1),
                index: Some(index),
                data: Some(request.encode_to_vec().into()),
                ..Default::default()
            };
            (entry, ticket)
        };
        Input::Apply(ApplyJob {
            entries: entries.map(entry).collect(),
            is_cheap: false,
            suspends_quota: false,
        })
    }

    /// This many puts of one key.
    fn puts(&self, count: usize) -> Input {
        self.job(vec![(put("a"), None); count])
    }

    /// A compaction at the newest revision, with a call that waits for the work.
    fn compact(&self, ticket: Ticket) -> Input {
        let request = pb::InternalRaftRequest {
            compaction: Some(pb::CompactionRequest {
                revision: self.view().revision(),
                physical: true,
            }),
            ..Default::default()
        };
        self.job(vec![(request, Some(ticket))])
    }
}

fn put(key: &'static str) -> pb::InternalRaftRequest {
    pb::InternalRaftRequest {
        put: Some(pb::PutRequest {
            key: key.into(),
            value: "some value".into(),
            ..Default::default()
        }),
        ..Default::default()
    }
}

/// A client compacted, then created a watcher below that revision, and got events of it.
#[test]
fn a_batch_is_published_then_given_to_the_hubs_then_answered_then_reported() {
    let mut driver = Driver::new(SWEEP_VERSIONS);
    let job = driver.job(vec![(put("a"), Some(Ticket(1)))]);
    driver.turn(vec![job]);
    assert_eq!(driver.done, ["publish", "feed", "answer", "report"]);
}

/// Of sixteen clients that swapped one key, the last winner won again and again.
#[test]
fn who_loses_a_comparison_is_answered_before_who_wins_it() {
    let create = pb::TxnRequest {
        compare: vec![pb::Compare {
            key: "a".into(),
            target: pb::compare::CompareTarget::Version as i32,
            target_union: Some(pb::compare::TargetUnion::Version(0)),
            ..Default::default()
        }],
        success: vec![pb::RequestOp {
            request: put("a").put.map(pb::request_op::Request::RequestPut),
        }],
        ..Default::default()
    };
    let create = pb::InternalRaftRequest {
        txn: Some(create),
        ..Default::default()
    };
    let mut driver = Driver::new(SWEEP_VERSIONS);
    let job = driver.job((1..4).map(|n| (create.clone(), Some(Ticket(n)))).collect());
    driver.turn(vec![job]);
    assert_eq!(driver.answered, [2, 3, 1].map(Ticket));
}

/// The sweep had its turn only when no batch waited.
#[test]
fn a_compaction_ends_under_a_load_that_never_pauses() {
    const SWEEP: usize = 20;
    let mut driver = Driver::new(SWEEP);
    driver.turn(vec![driver.puts(5 * SWEEP)]);
    driver.turn(vec![driver.compact(Ticket(1))]);
    for turn in 2..=5 {
        assert!(driver.answered.is_empty(), "turn {turn}");
        driver.turn(vec![driver.puts(1)]);
    }
    assert_eq!(driver.answered, [Ticket(1)]);
}

/// The hub got it only with the next change, so watchers waited while nothing was written.
#[test]
fn a_hub_whose_queue_was_full_gets_the_newest_view_although_nothing_changes() {
    let mut driver = Driver::new(SWEEP_VERSIONS);
    driver.hub_is_full = true;
    driver.turn(vec![driver.puts(3)]);
    driver.turn(vec![driver.puts(1)]);
    assert!(driver.scheduler.is_hub_behind());
    driver.hub_is_full = false;
    driver.turn(Vec::new());
    assert_eq!(
        driver.hub,
        [(5, 0)],
        "events are not in the queue, the hub reads them"
    );
    assert!(!driver.scheduler.is_hub_behind());
    driver.turn(vec![driver.puts(2)]);
    assert_eq!(driver.hub, [(5, 0), (7, 2)]);
}

#[test]
fn a_defragmentation_that_is_asked_for_while_another_runs_gets_a_pass_of_its_own() {
    let mut driver = Driver::new(SWEEP_VERSIONS);
    driver.turn(vec![driver.puts(500)]);
    driver.turn(vec![driver.compact(Ticket(1)), Input::Defragment(1)]);
    driver.settle();
    assert_eq!(driver.defragmented, 1);
    let bytes = driver.view().file_bytes();
    assert!(bytes < 1_000, "{bytes} bytes are left of a single key");

    driver.turn(vec![Input::Defragment(2)]);
    // The dead data for the second request does not exist yet when the first pass begins.
    driver.turn(vec![driver.puts(50)]);
    driver.turn(vec![driver.compact(Ticket(2)), Input::Defragment(3)]);
    let seals = driver
        .store()
        .expect("a checkpoint that closes the segment");
    driver.turn(vec![seals]);
    assert_eq!(driver.defragmented, 1);
    driver.settle();
    assert_eq!(driver.defragmented, 3);
    let passes = driver.done.iter().filter(|done| **done == "defragmented");
    assert_eq!(passes.count(), 3);
    let bytes = driver.view().file_bytes();
    assert!(bytes < 1_000, "{bytes} bytes are left of a single key");
}

/// A defragmentation ended only when nothing was left to rewrite, which never happens under such a
/// load.
#[test]
fn a_defragmentation_ends_while_every_batch_leaves_something_dead() {
    let mut driver = Driver::new(10);
    driver.turn(vec![driver.puts(500)]);
    driver.turn(vec![Input::Defragment(1)]);
    for turn in 0..200 {
        if driver.defragmented == 1 {
            return;
        }
        driver.turn(vec![driver.puts(100)]);
        let mut inputs = vec![driver.compact(Ticket(turn))];
        inputs.extend(driver.store());
        driver.turn(inputs);
    }
    panic!("the pass does not end");
}

/// The same segment was retried at once, for as long as the disk was full.
#[test]
fn a_rewrite_without_room_waits_for_the_next_checkpoint() {
    let mut driver = Driver::new(SWEEP_VERSIONS);
    // A few live keys far apart, among many versions of another one.
    for key in ["b", "c", "d", "e", "f", "g", "h", "i", "j", "k"] {
        let mut requests = vec![(put("a"), None); 100];
        requests.push((put(key), None));
        driver.turn(vec![driver.job(requests)]);
    }
    driver.turn(vec![Input::Checkpoint]);
    driver.settle();
    driver.turn(vec![driver.compact(Ticket(1))]);
    assert!(driver.storing.is_some(), "there is something to rewrite");
    driver.disk.faults(|faults| faults.capacity_bytes = Some(0));
    let jobs = driver.settle();
    assert!(driver.store.lacks_room(), "the second job is a checkpoint");
    assert_eq!(jobs, 2, "no further try while there is no room");
    driver.disk.faults(|faults| faults.capacity_bytes = None);
    driver.turn(vec![Input::Measure]);
    assert!(driver.settle() > 2, "rewritten after the checkpoint");
}

#[test]
fn a_member_that_stops_writes_a_checkpoint_and_nothing_else() {
    let mut driver = Driver::new(SWEEP_VERSIONS);
    driver.turn(vec![driver.puts(500)]);
    driver.turn(vec![driver.compact(Ticket(1)), Input::Checkpoint]);
    driver.turn(vec![Input::Defragment(1), Input::Stop]);
    assert!(!driver.has_stopped, "the checkpoint before is under way");
    assert_eq!(driver.settle(), 2);
    assert!(driver.has_stopped);
    assert_eq!(driver.defragmented, 0);
}
