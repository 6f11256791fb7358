//! The witness's store and the members' requests to it. The store meets the assumptions of decision
//! 0023, and fails in every way that they allow.

use std::collections::BTreeMap;

use replica::Input;
use replica::witness::{Call, Record, Request, Response, Stored};

use crate::world::{Event, World};

/// The time after which a member abandons a request.
pub(super) const TIMEOUT_US: u64 = 5_000_000;
/// Witness IDs begin here, above those of all machines.
const FIRST_ID: u64 = 1_000;

#[derive(Default)]
pub(super) struct Store {
    /// Each witness's record, and its version.
    pub records: BTreeMap<u64, (Record, u64)>,
    pub is_read_only: bool,
}

impl Store {
    /// Stores the record of a new witness, and returns its ID.
    pub(crate) fn create(&mut self) -> u64 {
        let id = FIRST_ID + self.records.len() as u64;
        self.records.insert(id, (Record::new(id), 0));
        id
    }

    pub(crate) fn retire(&mut self, id: u64) {
        if let Some((record, version)) = self.records.get_mut(&id)
            && !record.is_retired
        {
            record.is_retired = true;
            record.sequence += 1;
            *version += 1;
        }
    }

    fn execute(&mut self, call: &Call) -> Response {
        let Some((stored, version)) = self.records.get_mut(&call.witness.id) else {
            return Response::Missing;
        };
        match &call.request {
            Request::Read => Response::Read(Stored {
                record: stored.clone(),
                version: version.to_string(),
                modified: version.to_string(),
            }),
            _ if self.is_read_only => Response::Unavailable,
            Request::Write { record, expected } if *expected == version.to_string() => {
                (*stored, *version) = (record.clone(), *version + 1);
                Response::Written
            }
            Request::Write { .. } | Request::TestWrite => Response::Conflict,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::world) enum Fault {
    /// Requests and responses take up to seconds.
    Slow,
    /// Requests are refused, or time out.
    Absent,
    /// A write is applied, and reported as failed.
    LostResponse,
    /// A write is applied, and its automatic retry reports a conflict.
    Retried,
    /// A write is reported as failed, and applied up to minutes later.
    Delayed,
}

const FAULTS: [Fault; 5] = [
    Fault::Slow,
    Fault::Absent,
    Fault::LostResponse,
    Fault::Retried,
    Fault::Delayed,
];

#[derive(Debug)]
pub(in crate::world) enum StoreEvent {
    /// A request reaches the store.
    Request(Box<Call>, Option<Fault>),
    /// The response of the witness with this ID reaches the member.
    Response(u64, Box<Response>),
}

impl World {
    /// Begins a fault of the store, for one member or for all.
    pub(in crate::world) fn disturb_store(&mut self, member: usize) {
        let rng = &mut self.rng.witness;
        let (fault, length) = (*rng.pick(&FAULTS), rng.delay(200_000, 5_000_000));
        let affected = match rng.chance(500) {
            true => &mut self.machines[..],
            false => &mut self.machines[member..=member],
        };
        for machine in affected {
            machine.witness.fault = Some((fault, self.now_us + length));
        }
        self.note(member, "store fault", fault as u64, length);
    }

    pub(in crate::world) fn call_store(&mut self, member: usize, call: Box<Call>) {
        let mut fault = self.draw_store_fault(member, &call.request);
        let machine = &mut self.machines[member];
        machine.witness.requests += 1;
        match call.request.release() {
            // The member must store the position first.
            Some(_) if machine.is_full => fault = Some(Fault::Absent),
            Some(position) => machine.witness.config.last_release = Some(position),
            None => {}
        }
        let life = machine.lives;
        if matches!(fault, Some(Fault::Absent | Fault::Delayed)) {
            let wait = self.failure_delay();
            let failure = StoreEvent::Response(call.witness.id, Box::new(Response::Unavailable));
            self.schedule(wait, Event::Witness(member, life, failure));
        }
        let wait = match fault {
            Some(Fault::Absent) => return self.links.count("witness unreachable"),
            Some(Fault::Delayed) => self.rng.witness.delay(1_000, 6_000_000),
            _ => self.store_delay(fault),
        };
        let request = StoreEvent::Request(call, fault);
        self.schedule(wait, Event::Witness(member, life, request));
    }

    pub(in crate::world) fn store_event(&mut self, member: usize, life: u64, event: StoreEvent) {
        let machine = &self.machines[member];
        match event {
            StoreEvent::Request(call, fault) => {
                if let Some((wait, response)) = self.serve(member, &call, fault) {
                    let response = StoreEvent::Response(call.witness.id, Box::new(response));
                    self.schedule(wait, Event::Witness(member, life, response));
                }
            }
            _ if machine.lives != life || machine.life.is_none() => {}
            _ if machine.paused_until_us > self.now_us => {
                let wait = self.wakes_after(member);
                self.schedule(wait, Event::Witness(member, life, event));
            }
            StoreEvent::Response(id, response) => self.input(member, Input::Witness(id, response)),
        }
    }

    /// Executes a request. Returns the response and its delay, unless the member has given up.
    fn serve(
        &mut self,
        member: usize,
        call: &Call,
        fault: Option<Fault>,
    ) -> Option<(u64, Response)> {
        let response = self.witnesses.store.execute(call);
        if let (Request::Write { record, .. }, Response::Written) = (&call.request, &response) {
            let name = match fault {
                Some(Fault::Delayed) => "witness write applied late",
                Some(Fault::LostResponse | Fault::Retried) => "witness write reported as failed",
                _ => "witness write",
            };
            self.links.count(name);
            self.note(member, name, record.term, record.in_sync.len() as u64);
            self.check_in_sync();
        }
        match fault {
            Some(Fault::Delayed) => None,
            Some(Fault::LostResponse) => Some((self.failure_delay(), Response::Unavailable)),
            Some(Fault::Retried) => Some((self.failure_delay(), Response::Conflict)),
            _ => Some((self.store_delay(fault), response)),
        }
    }

    fn draw_store_fault(&mut self, member: usize, request: &Request) -> Option<Fault> {
        let plan = self.plan.witness.filter(|_| self.is_safety_phase)?;
        let rng = &mut self.rng.witness;
        let fault = match self.machines[member].witness.fault {
            Some((fault, until_us)) if until_us > self.now_us => fault,
            _ if rng.chance(plan.failures) => *rng.pick(&FAULTS),
            _ => return None,
        };
        (*request != Request::Read || matches!(fault, Fault::Slow | Fault::Absent)).then_some(fault)
    }

    /// The time of a message to or from the store.
    fn store_delay(&mut self, fault: Option<Fault>) -> u64 {
        let plan = self.plan.witness.expect("only this plan adds a witness");
        let most_us = match fault {
            Some(Fault::Slow) => TIMEOUT_US / 2,
            _ => plan.round_trip_us / 2,
        };
        self.rng.witness.between(most_us / 4, most_us)
    }

    /// The time until a member notices a failure: by a closed connection, or by its timeout.
    fn failure_delay(&mut self) -> u64 {
        match self.rng.witness.chance(200) {
            true => TIMEOUT_US,
            false => self.store_delay(None),
        }
    }
}
