//! Repairs, as the server makes them: the scrub, copies of single records, and copies of a whole store
//! for a member that cannot start.
//!
//! A copy takes no time here, and a copy of a record passes every partition: a real reader waits.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, Weak};

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::{InternalRaftRequest, RequestHeader};
use replica::boot::{self, Booted, Params};
use replica::repair::{self, Repair, RequiredState};
use replica::{Input, Request, Ticket, housekeeping};
use state::ReadView;
use storage::disk::{Disk, MemDisk};
use storage::fault::Fault;
use storage::outdated;
use storage::segments::{Donor, Record, Revision};

use super::World;
use super::bit_rot::STORE;

/// Ticks between two [`housekeeping::Input::Tend`].
const TEND_TICKS: u64 = 10;

/// What the members can ask of each other.
#[derive(Default)]
pub(super) struct Repairs {
    shared: Arc<Mutex<Shared>>,
    /// Barriers that are proposed, by member, life and ticket, each with the member that waits for it.
    barriers: BTreeMap<(usize, u64, Ticket), usize>,
}

#[derive(Default)]
struct Shared {
    /// The views of the running members.
    views: BTreeMap<usize, ReadView>,
    /// Corruption that members have found since the last tick.
    found: Vec<(usize, Fault)>,
}

impl Repairs {
    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().expect("there is one thread")
    }

    /// `None`: the member has ended.
    pub(crate) fn publish(&self, member: usize, view: Option<&ReadView>) {
        match view {
            Some(view) => self.shared().views.insert(member, view.clone()),
            None => self.shared().views.remove(&member),
        };
    }

    pub(crate) fn donor(&self, member: usize, disk: MemDisk) -> Arc<dyn Donor> {
        let shared = Arc::downgrade(&self.shared);
        Arc::new(Others {
            member,
            disk,
            shared,
        })
    }
}

struct Others {
    member: usize,
    disk: MemDisk,
    shared: Weak<Mutex<Shared>>,
}

impl Others {
    fn with<T>(&self, act: impl FnOnce(&mut Shared) -> T) -> T {
        let shared = self
            .shared
            .upgrade()
            .expect("the world outlives its readers");
        act(&mut shared.lock().expect("there is one thread"))
    }
}

impl Donor for Others {
    fn corrupt(&self, corruption: &Fault) {
        self.with(|shared| shared.found.push((self.member, corruption.clone())));
    }

    fn fetch(
        &self,
        from: Revision,
        to: Revision,
        waits: bool,
        take: &mut dyn FnMut(Vec<Record>) -> bool,
    ) {
        let mut views = self.with(|shared| shared.views.clone());
        let compacted = views
            .remove(&self.member)
            .map_or(0, |own| own.compact_revision());
        let mut is_outdated = false;
        for view in views.values() {
            if take(view.segments().donate(from, to, usize::MAX)) {
                return;
            }
            is_outdated |= view.compact_revision() >= from.main.max(compacted + 1);
        }
        if waits && is_outdated {
            outdated::note(&self.disk, Path::new(STORE));
        }
    }
}

impl World {
    /// Lets a member scrub a block and tend its store from time to time.
    pub(super) fn care(&mut self, member: usize) {
        let found = std::mem::take(&mut self.repairs.shared().found);
        for (member, corruption) in found {
            self.links.count("damage found while running");
            if !self.machines[member].has_rotted {
                self.fail(format!(
                    "member {} finds damage without a cause: {corruption}",
                    member + 1
                ));
            }
        }
        let (is_hurried, disk) = (!self.is_safety_phase, self.machines[member].disk.clone());
        let machine = &mut self.machines[member];
        machine
            .rotten
            .retain(|file| disk.exists(Path::new(file)).unwrap_or(true));
        let is_hurried = is_hurried && !machine.rotten.is_empty();
        let life = self.life(member);
        life.ticks += 1;
        let is_due = life.ticks.is_multiple_of(TEND_TICKS);
        if is_due || is_hurried {
            let next = life.view.segments().scrub(life.scrubbed).next;
            life.scrubbed = next.unwrap_or_default();
            if next.is_none() {
                self.owner_input(member, housekeeping::Input::Scrub);
            }
        }
        if is_due {
            self.owner_input(member, housekeeping::Input::Tend);
        }
    }

    /// Opens a member's data, with the repairs that need no decision.
    pub(super) fn open(&mut self, member: usize, params: &Params) -> Result<Booted, Fault> {
        let disk: Arc<dyn Disk> = Arc::new(self.machines[member].disk.clone());
        let start = || boot::start(disk.clone(), params.clone());
        let mut booted = start();
        if !self.machines[member].has_rotted || self.machines[member].is_wiped {
            return booted;
        }
        if booted.is_ok() && outdated::take(&*disk, Path::new(STORE)) {
            drop(booted);
            self.copy_store(member, &disk, params)?;
            booted = start();
        }
        if booted.as_ref().is_err_and(Fault::is_corruption) && repair::repair_log(&disk, params)? {
            self.links.count("log mended");
            booted = start();
        }
        if booted.as_ref().is_err_and(Fault::is_corruption)
            && repair::repair_segments(&disk, params).is_ok_and(|rebuilt| !rebuilt.is_empty())
        {
            self.links.count("segment mended");
            booted = start();
        }
        if booted.is_ok() {
            self.machines[member].barrier = None;
            self.repairs
                .barriers
                .retain(|_, waiting| *waiting != member);
        }
        booted
    }

    /// Opens a copy of another member's store, or returns `corruption`.
    pub(super) fn repair(
        &mut self,
        member: usize,
        params: &Params,
        corruption: Fault,
    ) -> Result<Booted, Fault> {
        let disk: Arc<dyn Disk> = Arc::new(self.machines[member].disk.clone());
        if !self.copy_store(member, &disk, params)? {
            return Err(corruption);
        }
        self.open(member, params)
    }

    /// Returns whether another member has given a copy.
    fn copy_store(
        &mut self,
        member: usize,
        disk: &Arc<dyn Disk>,
        params: &Params,
    ) -> Result<bool, Fault> {
        let is_reached = |other: &usize| {
            let machine = &self.machines[*other];
            machine.life.is_some()
                && machine.paused_until_us <= self.now_us
                && self.links.is_open(member, *other)
                && self.links.is_open(*other, member)
        };
        let others: Vec<usize> = (0..self.machines.len()).filter(is_reached).collect();
        if others.is_empty() {
            return Ok(false);
        }
        let other = *self.rng.starts.pick(&others);
        let mut repair = Repair::begin(disk.clone(), params.clone())?;
        let least = match (repair.need(), self.machines[member].barrier) {
            (RequiredState::From(index), _) | (RequiredState::Barrier, Some(index)) => index,
            (RequiredState::Barrier, None) => {
                self.propose_barrier(other, member);
                return Ok(false);
            }
        };
        let view = self.life(other).view.clone();
        if view.applied().0 < least {
            return Ok(false);
        }
        let mut stored = Ok(());
        let read = view.all_rows(|bucket, key, value| {
            stored = repair.row(bucket, key, Bytes::copy_from_slice(value));
            if stored.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        if let Err(fault) = read {
            self.stopped(other, &fault);
            return repair.abandon().map(|()| false);
        }
        stored?;
        self.links.count(match repair.need() {
            RequiredState::From(_) => "store copied",
            RequiredState::Barrier => "store copied behind a barrier",
        });
        let index = repair.finish()?;
        self.note(member, "store copied", other as u64 + 1, index);
        Ok(true)
    }

    fn propose_barrier(&mut self, proposer: usize, waiting: usize) {
        let lives = self.machines[proposer].lives;
        let life = self.life(proposer);
        let id = life.ids.next();
        let request = InternalRaftRequest {
            header: Some(RequestHeader {
                id,
                ..RequestHeader::default()
            }),
            ..state::digest::carrier()
        };
        life.ticket_last += 1;
        let ticket = Ticket(life.ticket_last);
        life.asides.insert(ticket);
        self.repairs
            .barriers
            .insert((proposer, lives, ticket), waiting);
        let data = request.encode_to_vec();
        self.input(
            proposer,
            Input::Client(ticket, Request::Propose { id, data }),
        );
    }

    /// Notes that a call which no client made has been applied at `index`.
    pub(super) fn barrier_passed(&mut self, call: (usize, u64, Ticket), index: u64) {
        if let Some(waiting) = self.repairs.barriers.remove(&call) {
            self.machines[waiting].barrier = Some(index);
        }
    }
}
