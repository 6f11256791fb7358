//! One agent process: the production mirror, cache and claims, with a model of the loops around them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use hosts::HostId;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as _, SeedableRng as _};

use super::losses::Reach;
use super::plan::{Defect, Plan, Service, address};
use super::store::{Store, V2Event};
use super::{Access, STEP_MS, TTL_MS, Truth};
use crate::cache::recorder::{self, Recorder};
use crate::directory::{Directory, OwnCheck};
use crate::layout::{Prefixes, Span};
use crate::mirror::{Effect, Finding, Input, Lacks, Mirror, Ticket, Version};
use crate::names::Address;
use crate::register::Desired;
use crate::register::reconcile::{Claim, Step};
use crate::update::{HEARTBEAT, Update, V2Update};
use crate::value::Instance;

const HEARTBEAT_MS: u64 = HEARTBEAT.as_millis() as u64;
/// The least pause between two heartbeats, and between two writes of the cache.
const PAUSE_MS: u64 = 1_000;
const PROBE_TIMEOUT_MS: u64 = 2_000;
/// `reconcile` needs one write for an instance, and then finds nothing to do.
const STEPS_MAX: usize = 2;

/// The memory of a directory. All services fit into it, except `batch` during a flood.
const BUDGET: usize = 48 << 10;

/// The number of instances that a lookup finds. `None`: it fails.
#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    pub secret: Option<usize>,
    pub batch: Option<usize>,
    /// Of a name that is never registered.
    pub unused: Option<usize>,
}

/// The files of a cache.
#[derive(Default)]
pub(super) struct Disk {
    copy: String,
    journal: String,
    /// Stands for the journal's position: the index in the store's history, and the user's limit.
    position: Option<(usize, bool)>,
}

pub(super) struct Agent {
    mirror: Mirror,
    spans: Vec<Span>,
    dice: ChaCha8Rng,
    defect: Option<Defect>,
    /// A bit for each instance that DNS returns.
    pub served: u32,
    /// The fewest that it has returned since this was reset.
    pub fewest: u32,
    /// The calls that the mirror has ordered, and the results that are on their way.
    orders: Vec<Effect>,
    findings: Vec<(u64, Ticket, Finding)>,
    pub probes: usize,
    pub counts: Counts,
    /// Whether its user may not read `secret`, and whether that was so when the watch was opened.
    is_limited: bool,
    was_limited: bool,
    /// Whether the mirror has discarded its keys since the last write.
    is_cache_outdated: bool,

    /// The index in the store's history up to which events were delivered.
    position: Option<usize>,
    v2_position: Option<usize>,
    /// `None`: no watch is open.
    heartbeat_ms: Option<u64>,
    /// Whether the present fault drops packets, so that calls wait instead of failing.
    is_stalled: bool,

    recorder: Recorder,
    written: Option<Version>,
    next_write_ms: u64,

    slots: Vec<Slot>,
    pub lease: i64,
    pub granted_ms: u64,
    renewal_ms: u64,
    /// The length of the store's history when its keys last were as desired.
    reconciled: Option<usize>,
}

struct Slot {
    instance: usize,
    desired: Desired,
    claim: Claim,
}

impl Agent {
    pub(super) fn start(plan: &Plan, host: usize, disk: &Disk, now_ms: u64) -> Agent {
        let own = plan.instances.iter().enumerate();
        let own = own.filter(|(_, one)| one.host == host && one.service != Service::V2);
        let slots = own.map(|(number, one)| Slot {
            instance: number,
            desired: Desired {
                ttl_s: (TTL_MS / 1_000) as i64,
                alias: None,
                instance: Instance {
                    is_checked: plan.is_checked,
                    host: HostId::parse(&format!("g/{host}"))
                        .filter(|_| plan.is_checked)
                        .map(Box::new),
                    ..Instance::at(Address::parse(&address(number)).expect("an address"))
                },
            },
            claim: Claim::new(one.key(number).into()),
        });

        let prefixes = Prefixes::default();
        let spans = prefixes.spans();
        let mut agent = Agent {
            mirror: Mirror::new(prefixes, spans.clone(), BUDGET, now_ms),
            spans,
            dice: ChaCha8Rng::seed_from_u64(plan.seed ^ (now_ms + host as u64)),
            defect: plan.defect,
            served: 0,
            fewest: 0,
            orders: Vec::new(),
            findings: Vec::new(),
            probes: 0,
            counts: Counts::default(),
            is_limited: false,
            was_limited: false,
            is_cache_outdated: false,
            position: None,
            v2_position: None,
            heartbeat_ms: None,
            is_stalled: false,
            recorder: Recorder::new(String::new()),
            written: None,
            next_write_ms: 0,
            slots: slots.collect(),
            lease: 0,
            granted_ms: now_ms,
            renewal_ms: 0,
            reconciled: None,
        };
        agent.mirror.enable_probes();
        if !disk.copy.is_empty() && !agent.has(Defect::CacheIsIgnored) {
            let saved = recorder::read(disk.copy.as_bytes(), disk.journal.as_bytes(), "", 0);
            let (mut saved, _) = saved.expect("a valid cache");
            if agent.has(Defect::CacheForgetsGrace) {
                (saved.keys.iter_mut()).for_each(|(_, key)| key.grace_end_ms = None);
            }
            if agent.has(Defect::CacheForgetsGaps) {
                saved.lacks = Some(Lacks::default());
            }
            agent.take(Input::Restored(saved), now_ms);
            agent.written = agent.mirror.version();
            if let Some((position, was_limited)) = disk.position {
                (agent.position, agent.was_limited) = (Some(position), was_limited);
            }
        }
        agent.share_checks(now_ms);
        agent
    }

    fn has(&self, defect: Defect) -> bool {
        self.defect == Some(defect)
    }

    fn take(&mut self, input: Input<'_>, now_ms: u64) {
        match input {
            Input::OwnChecks(_) if self.has(Defect::OwnChecksAreIgnored) => return,
            Input::V3(Update::Refused(_)) if self.has(Defect::RefusalIsIgnored) => return,
            Input::V3(Update::Confirmed { .. }) if self.has(Defect::GraceRunsDuringOutage) => {
                self.mirror.end_grace_by_the_clock(now_ms);
                self.look_up();
            }
            Input::V3(Update::Readable(_)) if self.has(Defect::DenialLeavesNoGap) => return,
            _ => {}
        }

        for effect in self.mirror.take(input, now_ms) {
            match effect {
                Effect::Changed => self.look_up(),
                Effect::RestartV2 => self.v2_position = None,
                Effect::DeleteCache => self.is_cache_outdated = true,
                order @ (Effect::Ask(..) | Effect::Probe(..)) => self.orders.push(order),
                Effect::Refused(_) | Effect::Rescheduled | Effect::Log(_) => {}
            }
        }
    }

    fn look_up(&mut self) {
        let fails_all =
            |known: &&Directory| self.has(Defect::FullCacheFailsAll) && known.no_room().is_some();
        let known = self.mirror.known().filter(|known| !fails_all(known));
        let find = |name| known?.find(name, |entry| entry.instance.is_passing()).ok();
        let count = |name| Some(find(name)?.len());
        self.counts = Counts {
            secret: count("secret"),
            batch: count("batch"),
            unused: count("unused"),
        };

        let entries = ["web", "shared", "old"]
            .into_iter()
            .flat_map(find)
            .flatten();
        self.served = entries.fold(0, |bits, entry| match entry.instance.address.host.ip() {
            Some(IpAddr::V4(ip)) => bits | 1 << ip.octets()[3],
            other => unreachable!("no instance is at {other:?}"),
        });
        self.fewest = self.fewest.min(self.served.count_ones());
    }

    /// Stands for `Prober`, during the rest of a step. Instance N is on host N + 1.
    pub(super) fn probe(&mut self, reach: &[Reach], now_ms: u64) {
        for now_ms in [0, 10, 20, 30, 250].map(|delay_ms| now_ms + delay_ms) {
            self.take(Input::Due, now_ms);
            for order in std::mem::take(&mut self.orders) {
                let found = match order {
                    Effect::Ask(ticket, question) => {
                        let host: usize = question.host[2..].parse().expect("a number");
                        match reach[host - 1].is_stranded || self.has(Defect::EveryHostHasFailed) {
                            true => (now_ms, ticket, Finding::Stranded),
                            false => (now_ms, ticket, Finding::Withdrawn),
                        }
                    }
                    Effect::Probe(ticket, at) if !self.has(Defect::NoProbeIsSent) => {
                        self.probes += 1;
                        let instance = (0..reach.len()).find(|it| address(*it) == at.to_string());
                        let is_open = reach[instance.expect("an instance")].is_open;
                        match is_open || self.has(Defect::EveryProbeSucceeds) {
                            true => (now_ms, ticket, Finding::Reached),
                            false => (now_ms + PROBE_TIMEOUT_MS, ticket, Finding::Unreached),
                        }
                    }
                    _ => continue,
                };
                self.findings.push(found);
            }
            let due = self.findings.extract_if(.., |(at_ms, ..)| *at_ms <= now_ms);
            for (_, ticket, finding) in Vec::from_iter(due) {
                self.take(Input::Found(&ticket, finding), now_ms);
            }
        }
    }

    pub(super) fn set_limited(&mut self, is_limited: bool) {
        self.is_limited = is_limited;
    }

    pub(super) fn take_checks(&mut self, truths: &[Truth], now_ms: u64) {
        let mut has_changed = false;
        for slot in &mut self.slots {
            let failing = (!truths[slot.instance].is_working).then(|| "it is down".to_owned());
            has_changed |= slot.desired.instance.failing != failing;
            slot.desired.instance.failing = failing;
        }
        if has_changed {
            if !self.has(Defect::HealthIsNotWritten) {
                self.reconciled = None;
            }
            self.share_checks(now_ms);
        }
    }

    fn share_checks(&mut self, now_ms: u64) {
        let mut checks = BTreeMap::new();
        for Slot { desired, claim, .. } in &self.slots {
            let check = OwnCheck {
                address: desired.instance.address.clone(),
                failing: desired.instance.failing.clone(),
            };
            let keys = claim.served_keys(&check.address).into_iter();
            checks.extend(keys.map(|key| (key, check.clone())));
        }
        self.take(Input::OwnChecks(checks), now_ms);
    }

    /// Stands for `Publisher`.
    pub(super) fn publish(&mut self, store: &mut Store, now_ms: u64) {
        if !store.has_lease(self.lease) {
            self.lease = store.grant(now_ms);
            self.granted_ms = now_ms;
            self.renewal_ms = now_ms + TTL_MS / 3;
            self.reconciled = None;
        } else if now_ms >= self.renewal_ms {
            store.renew(self.lease, now_ms);
            self.renewal_ms = now_ms + TTL_MS / 3;
            // A move needs a change of the keys, which prompts a round anyway.
            self.slots
                .iter_mut()
                .for_each(|slot| slot.claim.may_move = true);
        }
        if self.reconciled == Some(store.history.len()) {
            return;
        }

        for slot in &mut self.slots {
            let is_done = (0..STEPS_MAX).any(|_| slot.step(store, self.lease));
            assert!(is_done, "instance {} is written for ever", slot.instance);
        }
        self.reconciled = Some(store.history.len());
        self.share_checks(now_ms);
    }

    /// Stands for the followers of v3 and v2.
    pub(super) fn follow(&mut self, store: &Store, access: Access, now_ms: u64) {
        if access == Access::Unreachable && self.heartbeat_ms.is_some() {
            self.is_stalled = self.is_stalled || self.dice.next_u32().is_multiple_of(2);
            if self.is_stalled {
                return;
            }
        }
        self.is_stalled = false;
        if self.position.is_some_and(|at| at < store.resumable_from) {
            self.heartbeat_ms = None;
        }
        if access != Access::Granted {
            self.heartbeat_ms = None;
            self.v2_position = None;
            if access == Access::Denied {
                self.position = None;
                self.take(Input::V3(Update::Refused("denied")), now_ms);
            }
            return;
        }

        if std::mem::replace(&mut self.was_limited, self.is_limited) != self.is_limited {
            (self.position, self.heartbeat_ms) = (None, None);
        }
        self.deliver(store, now_ms);
        if self.mirror.lacks_keys(false) {
            (self.position, self.heartbeat_ms) = (None, None);
            self.deliver(store, now_ms);
            assert!(!self.mirror.lacks_keys(false), "it loads for ever");
        }
    }

    fn deliver(&mut self, store: &Store, now_ms: u64) {
        let position = match self.position {
            Some(position) if self.heartbeat_ms.is_some() => position,
            _ => self.open(store, now_ms),
        };
        if position < store.history.len() {
            let events = &store.history[position..];
            self.take(Input::V3(Update::Events(events)), now_ms);
        }
        self.position = Some(store.history.len());
        self.confirm(now_ms);
        self.follow_v2(store, now_ms);
    }

    /// Resumes the watch, or else loads all keys. Returns the position.
    fn open(&mut self, store: &Store, now_ms: u64) -> usize {
        let hidden = Vec::from_iter(self.is_limited.then(|| Span::below(b"services/secret/")));
        let spans = Vec::from_iter(self.spans.iter().flat_map(|span| span.without(&hidden)));
        let may_resume =
            |at: &usize| *at >= store.resumable_from || self.has(Defect::ResumesAfterRestore);
        let resumed = self.position.filter(may_resume);
        let mut report = |update: Update<'_>| self.take(Input::V3(update), now_ms);

        report(Update::Readable(&spans));
        if resumed.is_none() {
            report(Update::Loading);
            for span in &spans {
                report(Update::Page(span, &store.page(span)));
            }
            report(Update::Confirmed {
                age: Duration::ZERO,
            });
            report(Update::Loaded {
                revision: store.revision(),
            });
        }
        report(Update::Watching {
            is_resumed: resumed.is_some(),
        });
        resumed.unwrap_or(store.history.len())
    }

    fn confirm(&mut self, now_ms: u64) {
        let (began_ms, interval_ms) = match self.heartbeat_ms {
            None => (
                now_ms,
                PAUSE_MS + self.dice.next_u64() % (HEARTBEAT_MS - PAUSE_MS),
            ),
            // After a stall, this is the response to an old request.
            Some(next_ms) if next_ms <= now_ms => (next_ms.next_multiple_of(STEP_MS), HEARTBEAT_MS),
            Some(_) => return,
        };
        let age = Duration::from_millis(now_ms - began_ms);
        self.take(Input::V3(Update::Confirmed { age }), now_ms);

        let due_ms = self.mirror.confirmation_due_ms().unwrap_or(u64::MAX);
        let next_ms = due_ms.clamp(began_ms + PAUSE_MS, began_ms + interval_ms);
        self.heartbeat_ms = Some(next_ms.max(now_ms));
        self.confirm(now_ms);
    }

    fn follow_v2(&mut self, store: &Store, now_ms: u64) {
        let position = self.v2_position.replace(store.v2_history.len());
        let mut report = |update: V2Update<'_>| self.take(Input::V2(update), now_ms);
        let Some(position) = position else {
            report(V2Update::Page(
                &Span::below(b"/services/"),
                &store.v2_page(),
            ));
            return report(V2Update::Loaded);
        };
        for event in &store.v2_history[position..] {
            report(match event {
                V2Event::Put(key) => V2Update::Put(key),
                V2Event::Deleted(key) => V2Update::Deleted(key),
                V2Event::Expired(key) => V2Update::Expired(key),
            });
        }
    }

    /// Stands for `CacheFile::keep`.
    pub(super) fn keep(&mut self, disk: &mut Disk, now_ms: u64) {
        if std::mem::take(&mut self.is_cache_outdated) {
            *disk = Disk::default();
        }
        let is_urgent =
            (self.mirror.version()).is_some_and(|now| now.is_urgent_after(self.written));
        if is_urgent || now_ms >= self.next_write_ms && self.has_unsaved() {
            self.save(disk, now_ms);
        }
    }

    pub(super) fn has_unsaved(&self) -> bool {
        self.mirror.version() != self.written
    }

    pub(super) fn save(&mut self, disk: &mut Disk, now_ms: u64) {
        let Some(job) = self
            .recorder
            .prepare(&mut self.mirror, None, now_ms, now_ms)
        else {
            return;
        };
        let texts = job.encode();
        if let Some(copy) = texts.copy {
            disk.copy = copy;
            disk.journal.clear();
        }
        disk.journal += &texts.journal;
        let position = (self.position).filter(|_| self.mirror.directory().no_room().is_none());
        disk.position = position.map(|position| (position, self.was_limited));
        self.recorder.succeeded(texts.room);
        self.written = self.mirror.version();
        self.next_write_ms = now_ms + PAUSE_MS;
    }
}

impl Slot {
    /// Returns whether the store was as desired.
    fn step(&mut self, store: &mut Store, lease: i64) -> bool {
        let look = |key: &[u8]| Some(store.get(key));
        match self.claim.next_step(Some(&self.desired), lease, &look) {
            Step::Read(keys) => unreachable!("{keys:?} are known"),
            Step::Write(write) => {
                store.commit(&write);
                self.claim.settle(write.put);
                false
            }
            Step::Done(stored) => {
                self.claim.settle(stored);
                true
            }
        }
    }
}
