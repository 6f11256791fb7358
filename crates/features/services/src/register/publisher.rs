//! Makes the cluster's keys equal to a host's desired instances.
//!
//! Each round asks `reconcile` for the next step of every instance, and carries the steps out in batches.
//! While nothing differs, the only calls are the renewals.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use backoff::Backoff;
use bytes::Bytes;
use client::{Client as _, Error};
use hosts::{Activity, HostId, Part};
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use tokio::sync::watch;
use tokio::time::{sleep, timeout, timeout_at};

use super::leases::{Leases, News};
use super::observed::Observed;
use super::presence::Presence;
use super::reconcile::{Seen, Step, Write};
use super::remedy::{self, remedy};
use super::slot::Slot;
use super::transaction::transaction;
use super::{AgentLink, Instances, Withdrawals, orphans};
use crate::calls::{self, operations};
use crate::counters::Counters;
use crate::directory::OwnCheck;
use crate::follow::{Follower, Source, Subscriber, is_refusal, reason};
use crate::layout::Span;
use crate::mirror::Input;
use crate::problems::{Kind, Problems, Reporter};
use crate::shared_mirror::SharedMirror;

/// Pauses between consecutive rounds with calls. They also slow down a fight with another writer.
const PACE: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_secs(2)).doubling();
/// A round that takes longer is logged.
const SILENCE_MAX: Duration = Duration::from_secs(4);
/// Instances in one write and keys in one read, within the default of `--max-txn-ops`.
const WRITES_MAX: usize = 16;
const READS_MAX: usize = 64;

/// Keeps the instances of one host registered.
pub struct Publisher<'a> {
    source: &'a Source,
    counters: &'a Counters,
    instances: watch::Receiver<Instances>,
    leases: Leases<'a>,
    observed: Observed,
    /// By preferred key.
    slots: RefCell<BTreeMap<String, Slot>>,
    /// The channel's connection count in the last round.
    connection: Cell<u64>,
    /// For rounds that fail as a whole.
    trouble: Reporter,
    problems: Problems,
    presence: Option<Presence<'a>>,
    /// `None`: it is not an agent's.
    link: Option<AgentLink>,
    /// The activity of the instances that the slots have, once those are complete.
    taken: Cell<Option<Activity>>,
    generation: Cell<u64>,
    /// Whether the leases may have keys that no slot knows.
    has_orphans: Cell<bool>,
    /// Those of the previous process, until each instance has its slot.
    inherited: RefCell<Withdrawals>,
}

/// Writes with their slots' names.
type Batch = [(String, Write)];

impl<'a> Publisher<'a> {
    pub fn new(
        source: &'a Source,
        counters: &'a Counters,
        problems: &Problems,
        instances: watch::Receiver<Instances>,
    ) -> Self {
        Publisher {
            source,
            counters,
            instances,
            leases: Leases::new(source, counters, problems),
            observed: Observed::default(),
            slots: RefCell::default(),
            connection: Cell::new(0),
            trouble: problems.reporter(Kind::Registration, ""),
            problems: problems.clone(),
            presence: None,
            link: None,
            taken: Cell::new(None),
            generation: Cell::new(0),
            has_orphans: Cell::new(false),
            inherited: RefCell::default(),
        }
    }

    /// Lets the instances name this host, and follow its drain.
    #[must_use]
    pub(super) fn on_host(self, host: Option<HostId>) -> Self {
        let presence = host.map(|id| Presence::new(self.source, id, self.link.is_none()));
        Publisher { presence, ..self }
    }

    /// Also writes the host's record, and continues with the leases and withdrawals of the previous process.
    #[must_use]
    pub fn for_agent(self, link: &AgentLink) -> Self {
        let publisher = Publisher {
            leases: self.leases.saved_in(link.leases.clone()),
            link: Some(link.clone()),
            has_orphans: Cell::new(!link.leases.borrow().is_empty()),
            inherited: RefCell::new(link.withdrawals.borrow().clone()),
            ..self
        };
        publisher.on_host(link.host.clone())
    }

    /// The subscriber that a [`Follower`] of the services must have while [`Publisher::run`] runs.
    pub fn subscriber(&self) -> &dyn Subscriber {
        &self.observed
    }

    pub async fn run(&self) -> ! {
        self.run_beside(None).await
    }

    /// Like [`Publisher::run`], with a follower of its own keys.
    pub(crate) async fn run_alone(&self) -> ! {
        let mut instances = self.instances.clone();
        let follow = async {
            loop {
                let spans = own_spans(&instances.borrow_and_update());
                let follower = Follower::new(self.source, spans.clone(), &[&self.observed]);
                let differs = |now: &Instances| own_spans(now) != spans;
                tokio::select! {
                    never = follower.run(), if !spans.is_empty() => return never,
                    true = async { instances.wait_for(differs).await.is_ok() } => {}
                    else => std::future::pending::<!>().await,
                }
            }
        };
        tokio::select! {
            never = self.run() => never,
            never = follow => never,
        }
    }

    /// Like [`Publisher::run`], and lets `mirror` believe this host's checks.
    pub(crate) async fn run_beside(&self, mirror: Option<&SharedMirror>) -> ! {
        let share_checks = || {
            if let Some(mirror) = mirror {
                mirror.apply(Input::OwnChecks(self.own_checks()));
            }
            if let Some(link) = &self.link {
                link.withdrawals.send_replace(self.withdrawals(mirror));
            }
        };
        let follow_instances = async {
            let mut instances = self.instances.clone();
            loop {
                self.take_instances(&instances.borrow_and_update());
                share_checks();
                tokio::select! {
                    Ok(()) = instances.changed() => {}
                    Some(()) = async { self.presence.as_ref()?.drain_changed.notified().await; Some(()) } => {}
                    else => std::future::pending().await,
                }
            }
        };
        let renew = self.leases.renew(|news| {
            let mut has_work = news != News::Renewed
                || self.connection.get() != self.source.channel.connection_count();
            for slot in self.slots.borrow_mut().values_mut() {
                slot.claim.may_move |= news == News::Renewed;
                has_work |= !slot.claim.has_preferred_key();
            }
            self.count();
            if has_work {
                self.observed.changed.notify_one();
            }
        });
        tokio::select! {
            biased;
            never = follow_instances => never,
            never = renew => never,
            never = self.write_forever(share_checks) => never,
            never = self.be_present() => never,
        }
    }

    async fn be_present(&self) -> ! {
        match (&self.presence, &self.link) {
            (Some(presence), Some(link)) => {
                let instances = self.instances.clone();
                tokio::select! {
                    never = presence.follow() => never,
                    never = presence.keep_record(&self.leases, instances, &self.problems, link) => never,
                }
            }
            (Some(presence), None) => presence.follow().await,
            (None, _) => std::future::pending().await,
        }
    }

    /// Writes the instances once.
    ///
    /// # Errors
    /// A call has failed, or the cluster has rejected an instance.
    pub(super) async fn write_once(&self) -> Result<(), Error> {
        self.take_instances(&self.instances.borrow());
        while self.logged_round().await? {}
        let slots = self.slots.borrow();
        let rejection = slots.values().find_map(|slot| slot.rejection.as_ref());
        rejection.map_or(Ok(()), |rejection| Err(rejection.why.clone()))
    }

    /// Removes all instances. Returns whether any may have been registered.
    ///
    /// # Errors
    /// They stay until their leases expire.
    pub(super) async fn revoke(&self) -> Result<bool, Error> {
        self.leases.revoke().await
    }

    fn take_instances(&self, instances: &Instances) {
        self.generation.set(instances.generation);
        let has_left = instances.activity == Activity::Left;
        (self.taken).set(instances.is_complete().then_some(instances.activity));
        let mut slots = self.slots.borrow_mut();
        for (key, slot) in slots.iter_mut() {
            if has_left || !instances.by_key.contains_key(key) {
                slot.remove();
            }
        }
        for (key, desired) in instances.by_key.iter().filter(|_| !has_left) {
            let slot = slots.entry(key.clone());
            let slot = slot.or_insert_with(|| {
                let mut slot = Slot::new(key, desired);
                let place = (key.clone(), slot.check.address.clone());
                slot.needs_stored_health = !self.inherited.borrow_mut().0.remove(&place);
                slot
            });
            slot.take(desired, instances.undecided.contains(key));
        }
        if instances.is_complete() {
            self.inherited.take();
        }
        self.observed.changed.notify_one();
    }

    fn own_checks(&self) -> BTreeMap<Bytes, OwnCheck> {
        let mut checks = BTreeMap::new();
        let slots = self.slots.borrow();
        for Slot { claim, check, .. } in slots.values().filter(|slot| !slot.needs_stored_health) {
            let keys = claim.served_keys(&check.address).into_iter();
            checks.extend(keys.map(|key| (key, check.clone())));
        }
        checks
    }

    fn withdrawals(&self, mirror: Option<&SharedMirror>) -> Withdrawals {
        let mut all = self.inherited.borrow().clone();
        for (key, slot) in self.slots.borrow().iter() {
            if !slot.needs_stored_health && slot.check.failing.is_some() {
                all.0.insert((key.clone(), slot.check.address.clone()));
            }
        }
        if let Some(mirror) = mirror {
            for (key, address) in mirror.state().directory().withdrawn() {
                let key = String::from_utf8_lossy(&key.bytes).into_owned();
                all.0.insert((key, address.clone()));
            }
        }
        all
    }

    fn count(&self) {
        let slots = self.slots.borrow();
        let desired = || slots.values().filter(|slot| slot.desired.is_some());
        let is_registered = |slot: &&Slot| {
            slot.rejection.is_none()
                && slot
                    .claim
                    .lease()
                    .is_some_and(|id| self.leases.is_alive(id))
        };
        let registered = desired().filter(is_registered).count();
        self.counters.registered.set(registered as u64);
        self.counters
            .unregistered
            .set((desired().count() - registered) as u64);
    }

    async fn write_forever(&self, after_round: impl Fn()) -> ! {
        let mut pace = PACE;
        loop {
            self.count();
            let outcome = self.logged_round().await;
            after_round();
            self.count();

            match outcome {
                Ok(false) => {
                    pace = PACE;
                    self.trouble.clear();
                    self.report_progress();
                    self.wait_for_work().await;
                    continue;
                }
                Ok(true) => {}
                Err(why) => {
                    pace = pace.skip(3);
                    self.report(&reason(&why), remedy(&why));
                }
            }
            sleep(pace.pause()).await;
        }
    }

    /// Tells an agent that the cluster has its last word.
    fn report_progress(&self) {
        if let (Some(link), Some(activity)) = (&self.link, self.taken.get())
            && (activity != Activity::Left || self.slots.borrow().is_empty())
        {
            let is_denied =
                |slot: &Slot| (slot.rejection.as_ref()).is_some_and(|one| is_refusal(&one.why));
            let slots = self.slots.borrow();
            let denied = slots.iter().filter(|(_, slot)| is_denied(slot));
            link.progress.send_modify(|done| {
                done.instances = activity;
                done.generation = self.generation.get();
                done.denied = denied.map(|(key, _)| key.clone()).collect();
            });
        }
    }

    async fn wait_for_work(&self) {
        let retry_at = (self.slots.borrow().values())
            .filter_map(|slot| Some(slot.rejection.as_ref()?.retry_at))
            .min();
        let changed = self.observed.changed.notified();
        match retry_at {
            Some(at) => _ = timeout_at(at, changed).await,
            None => changed.await,
        }
    }

    fn report(&self, cause: &str, remedy: &str) {
        let message = "this host's instances may not be registered; trying again";
        self.trouble.report(message, cause, remedy);
    }

    async fn logged_round(&self) -> Result<bool, Error> {
        let mut round = pin!(self.round());
        if let Ok(outcome) = timeout(SILENCE_MAX, &mut round).await {
            return outcome;
        }
        self.report(&self.source.silence(), remedy::UNREACHABLE);
        round.await
    }

    /// Takes one step for each instance. Returns whether any was necessary.
    async fn round(&self) -> Result<bool, Error> {
        if let Some(presence) = &self.presence
            && !self.slots.borrow().is_empty()
        {
            presence.look_once().await?;
        }
        self.leases.resume().await?;
        self.grant_leases().await?;

        let (reads, mut writes) = self.plan();
        let reads = Vec::from_iter(reads);
        for keys in reads.chunks(READS_MAX) {
            self.read(keys).await?;
        }
        // One lease in each batch, so that it is clear which one has ended.
        let lease_of = |(_, write): &(String, Write)| write.put.as_ref().map(|put| put.lease);
        writes.sort_by_key(lease_of);
        for same_lease in writes.chunk_by(|one, other| lease_of(one) == lease_of(other)) {
            for batch in same_lease.chunks(WRITES_MAX) {
                self.write(batch).await?;
            }
        }
        if !reads.is_empty() || !writes.is_empty() {
            return Ok(true);
        }

        if !self.has_orphans.get() || self.taken.get().is_none() {
            return Ok(false);
        }
        let needed = |lease| self.needed_keys(lease);
        let is_done = orphans::delete(self.source, &self.leases, needed).await?;
        self.has_orphans.set(!is_done);
        Ok(true)
    }

    fn needed_keys(&self, lease: i64) -> BTreeSet<Bytes> {
        let slots = self.slots.borrow();
        let of_instances = slots.values().flat_map(|slot| {
            (slot.claim).needed_keys(&slot.check.address, lease, slot.rejection.is_none())
        });
        let alive = self
            .presence
            .iter()
            .map(|own| own.id.key(Part::Alive).into());
        of_instances.chain(alive).collect()
    }

    async fn grant_leases(&self) -> Result<(), Error> {
        let mut by_ttl = BTreeMap::<i64, Vec<String>>::new();
        for (name, slot) in self.slots.borrow().iter() {
            if let Some(desired) = &slot.desired
                && slot.waiting().is_none()
                && self.leases.id(desired.ttl_s).is_none()
            {
                by_ttl.entry(desired.ttl_s).or_default().push(name.clone());
            }
        }

        for (ttl_s, names) in by_ttl {
            match self.leases.ensure(ttl_s).await {
                // The instances that have a lease must still be withdrawn when they fail.
                Err(why) if why.is(&error::NO_SPACE) => {
                    names.iter().for_each(|name| self.reject(name, why.clone()));
                }
                outcome => _ = outcome?,
            }
        }
        Ok(())
    }

    /// Returns the keys to read and the writes, and forgets what no instance needs any more.
    fn plan(&self) -> (BTreeSet<Bytes>, Vec<(String, Write)>) {
        let connection = self.source.channel.connection_count();
        let previous = self.connection.replace(connection);
        let has_reconnected = previous != connection;
        if has_reconnected && previous != 0 && self.link.is_some() {
            self.has_orphans.set(true);
        }
        let host = self.presence.as_ref();
        let drain = host.and_then(Presence::drain);
        let (mut reads, mut writes) = (BTreeSet::new(), Vec::new());
        let mut relevant = BTreeSet::new();

        let mut slots = self.slots.borrow_mut();
        slots.retain(|name, slot| {
            if has_reconnected {
                slot.claim.doubt();
            }
            if slot.needs_stored_health {
                let keys = slot.claim.served_keys(&slot.check.address);
                relevant.extend(keys.iter().cloned());
                let states = keys.iter().map(|key| self.observed.get(key));
                match states.collect::<Option<Vec<Seen>>>() {
                    Some(states) => slot.adopt(&states),
                    None => reads.extend(keys),
                }
            }
            if slot.needs_stored_health {
                return true;
            }

            if let (Some(desired), Some(host)) = (&mut slot.desired, host) {
                (desired.instance.host).get_or_insert_with(|| host.id.clone().into());
                desired.instance.drained.clone_from(&drain);
            }
            let desired = slot.desired.as_ref();
            let lease = match desired {
                Some(desired) => self.leases.id(desired.ttl_s),
                None => Some(0),
            };
            // It was lost a moment ago, and the next round replaces it.
            let Some(lease) = lease else { return true };
            relevant.extend(
                slot.claim
                    .relevant_keys(desired, lease, &|key| self.observed.get(key)),
            );
            let waiting = slot.waiting();
            let is_withdrawn = slot.check.failing.is_some() || drain.is_some();
            let desired = match waiting {
                None => desired,
                // A full cluster accepts no new health, but still a deletion.
                Some(one) if one.why.is(&error::NO_SPACE) && is_withdrawn => None,
                Some(_) => return true,
            };

            match (slot.claim).next_step(desired, lease, &|key| self.observed.get(key)) {
                Step::Read(keys) => reads.extend(keys),
                Step::Write(write) => writes.push((name.clone(), write)),
                Step::Done(_) if waiting.is_some() => {}
                Step::Done(stored) => return slot.settle(name, stored),
            }
            true
        });

        self.observed.keep_only(&relevant);
        self.leases.keep_only(|ttl_s, id| {
            let wants = |slot: &Slot| slot.desired.as_ref().is_some_and(|one| one.ttl_s == ttl_s);
            // A saved lease stays until it is known which of its keys are still wanted.
            self.has_orphans.get()
                || host.is_some_and(|host| host.ttl_s.get() == Some(ttl_s))
                || (slots.values()).any(|slot| wants(slot) || slot.claim.lease() == Some(id))
        });
        (reads, writes)
    }

    async fn read(&self, keys: &[Bytes]) -> Result<(), Error> {
        keys.iter().for_each(|key| self.observed.expect(key));
        match self.read_together(keys).await {
            Err(why) if why.is(&error::PERMISSION_DENIED) || why.is_too_large() => {}
            outcome => return outcome,
        }
        for key in keys {
            match self.read_together(std::slice::from_ref(key)).await {
                Err(why) if why.is(&error::PERMISSION_DENIED) || why.is_too_large() => {
                    self.observed.note(key, 0, || Seen::Hidden);
                }
                outcome => outcome?,
            }
        }
        Ok(())
    }

    async fn read_together(&self, keys: &[Bytes]) -> Result<(), Error> {
        let ranges = keys.iter().cloned().map(calls::range);
        let request = pb::TxnRequest {
            success: operations(ranges.map(Request::RequestRange)),
            ..pb::TxnRequest::default()
        };
        let response = self.source.call(&request).await?;
        let revision = response.header.map_or(0, |header| header.revision);
        for (key, result) in keys.iter().zip(response.responses) {
            if let Some(Response::ResponseRange(range)) = result.response {
                (self.observed).note(key, revision, || Seen::of(range.kvs.first()));
            }
        }
        Ok(())
    }

    /// An instance that the cluster rejects must not hold up the others.
    async fn write(&self, batch: &Batch) -> Result<(), Error> {
        let why = match self.commit(batch).await {
            Err(why) if is_rejection(&why) => why,
            outcome => return outcome,
        };
        if let [(name, _)] = batch {
            self.reject(name, why);
            return Ok(());
        }
        for one in batch.chunks(1) {
            match self.commit(one).await {
                Err(why) if is_rejection(&why) => self.reject(&one[0].0, why),
                outcome => outcome?,
            }
        }
        Ok(())
    }

    async fn commit(&self, batch: &Batch) -> Result<(), Error> {
        let writes = || batch.iter().map(|(_, write)| write);
        for (name, write) in batch {
            if let Some(slot) = self.slots.borrow_mut().get_mut(name) {
                slot.attempt(write);
            }
        }

        let outcome = self.source.call(&transaction(writes())).await;
        let Some(response) = outcome.as_ref().ok().filter(|response| response.succeeded) else {
            let guards = writes().flat_map(|write| &write.guards);
            guards.for_each(|(key, _)| self.observed.forget(key));
            return match (outcome, &batch[0].1.put) {
                (Err(why), Some(put)) if why.is(&error::LEASE_NOT_FOUND) => {
                    self.leases.lose(put.lease);
                    Ok(())
                }
                (outcome, _) => outcome.map(drop),
            };
        };

        let revision = response.header.map_or(0, |header| header.revision);
        for (name, write) in batch {
            self.note_written(write, revision);
            if let Some(slot) = self.slots.borrow_mut().get_mut(name) {
                slot.claim.settle(write.put.clone());
            }
        }
        Ok(())
    }

    fn note_written(&self, write: &Write, mod_revision: i64) {
        let is_readable = |key: &Bytes| write.guards.iter().any(|(guarded, _)| guarded == key);
        for key in write.deletes.iter().filter(|key| is_readable(key)) {
            self.observed.note(key, mod_revision, || Seen::Missing);
        }
        if let Some(put) = write.put.as_ref().filter(|put| is_readable(&put.key)) {
            self.observed.note(&put.key, mod_revision, || Seen::Stored {
                value: put.value.clone(),
                lease: put.lease,
                mod_revision,
            });
        }
    }

    fn reject(&self, name: &str, why: Error) {
        if let Some(slot) = self.slots.borrow_mut().get_mut(name) {
            slot.reject(why, || self.problems.reporter(Kind::Registration, name));
        }
    }
}

/// The keys that begin with an instance's preferred key and `@`, and that key itself.
fn own_spans(instances: &Instances) -> Vec<Span> {
    let span = |key: &String| Span {
        start: key.clone().into(),
        end: Span::below(format!("{key}@").as_bytes()).end,
    };
    instances.by_key.keys().map(span).collect()
}

/// Whether the cluster objects to the write itself.
fn is_rejection(why: &Error) -> bool {
    let codes = [Code::InvalidArgument, Code::FailedPrecondition];
    is_refusal(why)
        || why.is_too_large()
        || why.is(&error::NO_SPACE)
        || matches!(why, Error::Status(status) if codes.contains(&status.code))
}
