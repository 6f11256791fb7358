//! A disk that fills up: postponed checkpoints, and views that hold replaced files.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use storage::disk::enumerate::Rng;

use super::*;

const KEYS: u64 = 40;

/// Random changes on a disk of limited size.
struct Load {
    driver: Driver,
    rng: Rng,
    /// The hash of the data after each entry.
    hashes: BTreeMap<u64, u32>,
}

impl Load {
    fn new(seed: u64) -> Load {
        Load {
            driver: Driver::new(SWEEP_VERSIONS),
            rng: Rng(seed),
            hashes: BTreeMap::new(),
        }
    }

    fn apply(&mut self, request: pb::InternalRaftRequest) {
        self.run(self.driver.job(vec![(request, None)]));
    }

    fn run(&mut self, job: Input) {
        self.driver.turn(vec![job]);
        let view = self.driver.view();
        let hash = view.hash().expect("readable");
        self.hashes.insert(view.applied().0, hash);
    }

    fn overwrite(&mut self, count: u64) {
        for _ in 0..count {
            let mut request = put("");
            let fields = request.put.get_or_insert_default();
            fields.key = self.rng.below(KEYS).to_string().into();
            fields.value = (0..500).map(|_| self.rng.below(256) as u8).collect();
            self.apply(request);
        }
    }

    fn grant(&mut self, id: i64) {
        self.apply(pb::InternalRaftRequest {
            lease_grant: Some(pb::LeaseGrantRequest { id, ttl: 60 }),
            ..Default::default()
        });
    }

    fn delete_all(&mut self) {
        self.apply(pb::InternalRaftRequest {
            delete_range: Some(pb::DeleteRangeRequest {
                key: "\0".into(),
                range_end: "\0".into(),
                ..Default::default()
            }),
            ..Default::default()
        });
    }

    fn compact(&mut self) {
        self.run(self.driver.compact(Ticket(1)));
    }

    /// Lets the store worker come to rest. After each of its jobs, a crash must leave a state that
    /// has existed.
    fn work(&mut self, input: Input) {
        self.driver.turn(vec![input]);
        loop {
            while self.driver.hashed.is_some() || self.driver.scheduler.is_sweeping() {
                self.driver.turn(Vec::new());
            }
            let Some(stored) = self.driver.store() else {
                return;
            };
            self.after_a_crash();
            self.driver.turn(vec![stored]);
        }
    }

    /// Returns the applied index of the store that a crash leaves.
    fn after_a_crash(&mut self) -> u64 {
        let disk = self.driver.disk.fork();
        disk.faults(|faults| faults.capacity_bytes = None);
        disk.crash(&mut |options: usize| self.rng.below(options as u64) as usize);
        let disk: Arc<dyn Disk> = Arc::new(disk);
        let (_, commit) = Catalog::open(disk.clone(), "data").expect("a catalog");
        let Some(commit) = commit else { return 0 };

        let options = SegmentsOptions::default();
        let state = State::open(state::Params::default(), commit, disk, "data", options);
        let view = state.expect("a whole store").view();
        let index = view.applied().0;
        assert_eq!(view.hash().expect("readable"), self.hashes[&index]);
        index
    }

    fn used_bytes(&self) -> u64 {
        let disk = self.driver.disk.fork();
        disk.faults(|faults| faults.capacity_bytes = Some(1 << 30));
        (1 << 30) - disk.free_space("data".as_ref()).expect("a size")
    }

    fn leave_room(&self, bytes: u64) {
        let capacity = self.used_bytes() + bytes;
        (self.driver.disk).faults(|faults| faults.capacity_bytes = Some(capacity));
    }

    fn pressure(&self) -> Pressure {
        self.driver.scheduler.room.pressure
    }
}

#[test]
fn a_deletion_and_a_compaction_free_a_disk_on_which_no_checkpoint_fits() {
    for seed in 1..=20 {
        let mut load = Load::new(seed);
        load.overwrite(150);
        load.work(Input::Checkpoint);
        let room = 4_000 + load.rng.below(20_000);
        load.leave_room(room);
        let used = load.used_bytes();

        load.grant(7);
        load.overwrite(100);
        load.work(Input::Checkpoint);
        assert!(load.driver.store.lacks_room(), "seed {seed}");
        assert_eq!(load.used_bytes(), used, "seed {seed}: it has left files");

        load.delete_all();
        load.compact();
        load.work(Input::Measure);
        assert!(!load.driver.store.lacks_room(), "seed {seed}");
        assert!(load.used_bytes() < used / 4, "seed {seed}");
        assert_eq!(load.after_a_crash(), load.driver.view().applied().0);
    }
}

#[test]
fn checkpoints_that_are_postponed_at_any_byte_lose_no_change() {
    let mut postponed = 0;
    for seed in 1..=20 {
        let mut load = Load::new(seed);
        for round in 1..=20 {
            let (count, room) = (1 + load.rng.below(8), load.rng.below(5_000));
            load.leave_room(room);
            load.grant(round);
            load.overwrite(count);
            if load.rng.below(3) == 0 {
                load.compact();
            }
            for input in [Input::Checkpoint, Input::Tend, Input::Measure] {
                load.work(input);
            }
            postponed += u32::from(load.driver.store.lacks_room());
        }

        load.leave_room(1 << 20);
        load.work(Input::Measure);
        load.work(Input::Checkpoint);
        assert_eq!(load.after_a_crash(), load.driver.view().applied().0);
    }
    assert!(postponed > 100, "{postponed}");
}

fn read_all(view: &ReadView) -> Result<(), Fault> {
    view.rows(|_, _, _| ControlFlow::Continue(()))
}

/// A lent view whose files have all been replaced, with this much room beside them.
fn with_download(room: u64) -> (Load, ReadView) {
    let mut load = Load::new(1);
    load.overwrite(100);
    load.work(Input::Checkpoint);
    let download = load.driver.view().lent();
    load.overwrite(200);
    load.compact();
    load.work(Input::Checkpoint);
    assert!(
        load.driver
            .scheduler
            .worker()
            .state()
            .segments()
            .has_held_files()
    );
    load.leave_room(room);
    load.work(Input::Measure);
    (load, download)
}

#[test]
fn a_stalled_download_keeps_its_files_only_while_there_is_room() {
    let (mut load, download) = with_download(1 << 20);
    (0..2 * DOWNLOAD_GRACE).for_each(|_| load.work(Input::Measure));
    read_all(&download).expect("all files");

    load.leave_room(0);
    (0..=STALLED_AFTER + 1).for_each(|_| load.work(Input::Measure));
    assert!(load.pressure() < Pressure::Lacking);
    let fault = read_all(&download).expect_err("its files are gone");
    assert_eq!(fault.kind(), FaultKind::NoSpace);
    assert!(load.driver.view().fault().is_none(), "the member continues");
    assert!(load.driver.scheduler.worker().state().fault().is_none());
}

#[test]
fn a_download_that_still_reads_can_hold_back_writes_only_for_a_while() {
    let (mut load, download) = with_download(0);
    for _ in 0..=DOWNLOAD_GRACE {
        assert!(load.pressure() >= Pressure::Lacking);
        read_all(&download).expect("all files");
        load.work(Input::Measure);
    }
    assert!(load.pressure() < Pressure::Lacking);
    assert!(read_all(&download).is_err());
}

#[test]
fn dead_files_that_wait_for_their_commit_ask_for_the_last_spare_of_the_wal() {
    let mut load = Load::new(1);
    load.overwrite(150);
    load.work(Input::Checkpoint);
    load.leave_room(0);
    load.delete_all();
    load.compact();
    load.work(Input::Measure);
    assert!(load.driver.store.lacks_room());
    assert_eq!(load.pressure(), Pressure::Exhausted);
}
