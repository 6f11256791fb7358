//! Keeps the instances of hosts that have lost only the cluster in service. Pure. Decision 0032 has
//! the rules and their reasons.
//!
//! ```text
//! vanished --small loss, or not in use--> withdrawn, and remembered
//!    | large loss                              | the loss grows, or a lookup
//!    v                                         v
//!  held for a moment ----> ask a member ----> probe ----> served until a probe fails
//! ```
//!
//! Start with [`Losses::note`] and [`Losses::review`].

mod allowance;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::rc::Rc;

use bytes::Bytes;
use proto::quoratepb;

use super::freshness::GRACE_MS;
use super::ports::{Effect, Finding, Ticket};
use crate::directory::{Directory, Entry, Key};
use allowance::Allowance;

/// The time for the first results. With the delay of merged events, it stays below half a second.
const HOLD_MS: u64 = 240;
/// The time for which a loss is remembered, and so the longest extension.
const REMEMBER_MS: u64 = 6 * 60_000;
/// An instance that has changed so shortly before a loss may have taken over from the lost one.
const TAKEOVER_MS: u64 = 60_000;
const PROBE_EVERY_MS: u64 = 8_000;
/// So many probes in a row may fail before the instance counts as dead.
const FAILURES_MAX: u8 = 3;
/// A member is asked about an instance again after this time, or after so much for each examined one.
const ASK_EVERY_MS: u64 = 5_000;
const ASK_SHARE_MS: u64 = 32;
/// Pause after a call has failed, or while no probe is allowed.
const RETRY_MS: u64 = 500;
/// Results gather for this long before their service is reviewed.
const GATHER_MS: u64 = 5;
/// The instances that are examined at once. Each doubted service gets its share.
const EXAMINED_MAX: usize = 1_024;
/// The memory for the losses of services that are not in use. The others get a quarter of the directory's.
const UNUSED_BYTES_MAX: usize = 2 << 20;
/// The metadata with which an instance opts out.
const OPT_OUT: &str = "quorate_probe";
/// The time of a call that is running.
const NEVER: u64 = u64::MAX;

#[derive(Debug)]
pub(super) struct Losses {
    services: BTreeMap<Rc<str>, Service>,
    bytes: usize,
    allowance: Allowance,
    /// Differs between hosts.
    salt: u64,
    /// The directory's index at the last review, and the time of the next one.
    index: u64,
    due_ms: u64,
}

#[derive(Debug, Default)]
struct Service {
    /// In a random order, so that the agents of a fleet examine different ones.
    losses: BTreeMap<u64, Loss>,
    /// The losses that need examining, at the last review.
    candidates: usize,
    was_in_use: bool,
    index: u64,
    due_ms: u64,
}

/// A checked instance whose key has vanished while it was passing.
#[derive(Debug)]
struct Loss {
    entry: Rc<Entry>,
    value: Bytes,
    bytes: usize,
    lost_ms: u64,
    /// A member has found that it was withdrawn on purpose.
    is_dismissed: bool,
    /// The roles that another instance has taken. With any, it only counts.
    replaced_in: Vec<Option<String>>,
    /// Whether a member has confirmed that its host has failed.
    is_stranded: bool,
    /// The time of the last probe, if that has succeeded.
    reached_ms: Option<u64>,
    failures: u8,
    ask_ms: u64,
    probe_ms: u64,
}

/// The circumstances of one review.
struct Round<'a> {
    now_ms: u64,
    is_stale: bool,
    /// Of all services.
    candidates: usize,
    allowance: &'a mut Allowance,
    effects: &'a mut Vec<Effect>,
}

impl Losses {
    pub(super) fn new(now_ms: u64) -> Losses {
        Losses {
            services: BTreeMap::new(),
            bytes: 0,
            allowance: Allowance::default(),
            salt: now_ms,
            index: 0,
            due_ms: NEVER,
        }
    }

    /// Takes a key that would be removed now. It stays in the directory until the next review, if
    /// probes may extend it.
    pub(super) fn note(&mut self, directory: &mut Directory, key: &Key, now_ms: u64) {
        let entry = directory.entry(key).filter(|entry| may_probe(entry));
        let Some((entry, (value, _))) = entry.cloned().zip(directory.get(key)) else {
            return directory.remove(key);
        };
        let (value, bytes) = (value.clone(), directory.size_of(key));
        let mut bytes_max = directory.bytes_max / 4;
        if !directory.is_in_use(&entry.service) {
            bytes_max = bytes_max.min(UNUSED_BYTES_MAX);
        }

        // Its extension has run out, or this is its alias.
        let ticket = self.ticket_of(&entry);
        let known = self.services.get_mut(&entry.service);
        if let Some(loss) = known.and_then(|service| service.losses.get_mut(&ticket.number)) {
            loss.reached_ms = None;
            return directory.remove(key);
        }
        if self.bytes + bytes > bytes_max {
            return directory.remove(key);
        }

        directory.hold(key, now_ms + HOLD_MS);
        self.bytes += bytes;
        let loss = Loss {
            entry,
            value,
            bytes,
            lost_ms: now_ms,
            is_dismissed: false,
            replaced_in: Vec::new(),
            is_stranded: false,
            reached_ms: None,
            failures: 0,
            ask_ms: now_ms,
            probe_ms: now_ms,
        };
        let service = self.services.entry(ticket.service).or_default();
        service.losses.insert(ticket.number, loss);
        (service.due_ms, self.due_ms) = (now_ms, now_ms);
    }

    fn ticket_of(&self, entry: &Entry) -> Ticket {
        Ticket {
            service: entry.service.clone(),
            number: number_of(entry, self.salt),
        }
    }

    pub(super) fn take(&mut self, ticket: &Ticket, finding: Finding, is_stale: bool, now_ms: u64) {
        let examined = self.candidates().min(EXAMINED_MAX) as u64;
        let Some(service) = self.services.get_mut(&ticket.service) else {
            return;
        };
        let Some(loss) = service.losses.get_mut(&ticket.number) else {
            return;
        };
        match finding {
            Finding::Stranded => {
                loss.is_stranded = true;
                loss.ask_ms = now_ms + ASK_EVERY_MS.max(examined * ASK_SHARE_MS);
            }
            Finding::Withdrawn => loss.is_dismissed = true,
            Finding::Unanswered => loss.ask_ms = now_ms + RETRY_MS,
            Finding::Reached => {
                (loss.reached_ms, loss.failures) = (Some(now_ms), 0);
                loss.probe_ms = now_ms + PROBE_EVERY_MS;
            }
            // This host may be the one that is cut off.
            Finding::Unreached if is_stale => loss.probe_ms = now_ms,
            Finding::Unreached => {
                loss.reached_ms = None;
                loss.failures += 1;
                loss.probe_ms = now_ms + PROBE_EVERY_MS;
            }
        }
        service.due_ms = service.due_ms.min(now_ms + GATHER_MS);
        self.due_ms = self.due_ms.min(service.due_ms);
    }

    fn candidates(&self) -> usize {
        self.services.values().map(|it| it.candidates).sum()
    }

    /// The time of the next review, unless the directory changes before.
    pub(super) fn due_ms(&self) -> Option<u64> {
        (self.due_ms != NEVER).then_some(self.due_ms)
    }

    pub(super) fn has(&self, service: &str) -> bool {
        self.services.contains_key(service)
    }

    pub(super) fn includes(&self, entry: &Entry) -> bool {
        let service = self.services.get(&entry.service);
        service.is_some_and(|it| it.losses.contains_key(&number_of(entry, self.salt)))
    }

    /// Forgets the losses whose keys the user may no longer see.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&[u8]) -> bool) {
        for service in self.services.values_mut() {
            for loss in service.losses.values_mut() {
                loss.is_dismissed |= !is_kept(&loss.entry.key.bytes);
            }
            service.due_ms = 0;
        }
        self.due_ms = 0;
    }

    /// Serves and withdraws lost instances, and orders the calls that are due. `is_tick`: lookups may
    /// have put a service in use.
    pub(super) fn review(
        &mut self,
        directory: &mut Directory,
        (is_tick, is_stale): (bool, bool),
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) {
        if !is_tick && now_ms < self.due_ms && directory.index() == self.index {
            return;
        }
        let mut due = Vec::new();
        for (name, service) in &mut self.services {
            let has_new_use = is_tick && service.was_in_use != directory.is_in_use(name);
            if has_new_use || service.due_ms <= now_ms || service.index != directory.index_of(name)
            {
                self.bytes -= service.bytes();
                due.push((
                    name.clone(),
                    service.survey(directory, name, is_stale, now_ms),
                ));
                self.bytes += service.bytes();
            }
        }

        let mut round = Round {
            now_ms,
            is_stale,
            candidates: self.candidates(),
            allowance: &mut self.allowance,
            effects,
        };
        for (name, survey) in due {
            let service = self.services.get_mut(&name).expect("it was surveyed");
            service.act(directory, &name, &survey, &mut round);
            service.index = directory.index_of(&name);
        }
        self.services.retain(|_, it| !it.losses.is_empty());
        let times = self.services.values().map(|service| service.due_ms);
        (self.index, self.due_ms) = (directory.index(), times.min().unwrap_or(NEVER));
    }
}

/// The instances of one service in the directory.
struct Survey {
    /// The passing ones that the cluster has.
    confirmed: usize,
    /// The key of each loss that is served.
    served: BTreeMap<u64, Key>,
}

impl Service {
    fn bytes(&self) -> usize {
        self.losses.values().map(|loss| loss.bytes).sum()
    }

    /// Drops the losses that have ended, and marks those that were replaced.
    fn survey(
        &mut self,
        directory: &mut Directory,
        name: &str,
        is_stale: bool,
        now_ms: u64,
    ) -> Survey {
        let mut at = BTreeMap::<_, Vec<u64>>::new();
        for (number, loss) in &self.losses {
            (at.entry(&loss.entry.instance.address).or_default()).push(*number);
        }
        let (mut ended, mut served, mut confirmed) = (Vec::new(), BTreeMap::new(), Vec::new());
        for entry in directory.entries_of(name) {
            let is_confirmed = !directory.is_unconfirmed(&entry.key);
            confirmed.extend((is_confirmed && entry.instance.is_passing()).then_some(&**entry));
            for number in at.get(&entry.instance.address).into_iter().flatten() {
                let lost = &self.losses[number].entry;
                if is_confirmed || entry.lease != lost.lease {
                    ended.push(*number);
                } else if stem(&entry.id) == stem(&lost.id) {
                    served.insert(*number, entry.key.clone());
                }
            }
        }
        for (number, loss) in &self.losses {
            let is_over = loss.is_dismissed || !is_stale && now_ms >= loss.lost_ms + REMEMBER_MS;
            ended.extend((is_over || directory.is_evicted(name)).then_some(*number));
        }
        for number in &ended {
            self.losses.remove(number);
        }
        self.mark_replaced(&confirmed);

        let confirmed = confirmed.len();
        for key in ended.iter().filter_map(|number| served.remove(number)) {
            directory.remove(&key);
        }
        self.was_in_use = directory.is_in_use(name);
        let is_doubted = self.losses.len() > confirmed && self.was_in_use;
        let alive = self.losses.values().filter(|loss| !loss.is_dead());
        self.candidates = if is_doubted { alive.count() } else { 0 };
        Survey { confirmed, served }
    }

    /// A role is the service, or one of its tags. If it has one lost holder, and one confirmed holder
    /// that is new, the first may be a primary that was demoted.
    fn mark_replaced(&mut self, confirmed: &[&Entry]) {
        fn roles(entry: &Entry) -> impl Iterator<Item = Option<&str>> {
            let tags = entry.instance.tags.iter().map(|tag| Some(tag.as_str()));
            tags.chain([None])
        }

        let mut holders = BTreeMap::<_, (Vec<u64>, Vec<&Entry>)>::new();
        for (number, loss) in &self.losses {
            let is_held = |role: &_| !loss.replaced_in.iter().any(|it| it.as_deref() == *role);
            for role in roles(&loss.entry).filter(is_held) {
                holders.entry(role).or_default().0.push(*number);
            }
        }
        for entry in confirmed {
            for role in roles(entry) {
                if let Some((_, confirmed)) = holders.get_mut(&role) {
                    confirmed.push(entry);
                }
            }
        }
        let mut replaced = Vec::new();
        for (role, (lost, confirmed)) in holders {
            if let ([number], [holder]) = (&lost[..], &confirmed[..])
                && holder.changed_ms + TAKEOVER_MS > self.losses[number].lost_ms
            {
                replaced.push((*number, role.map(str::to_owned)));
            }
        }
        for (number, role) in replaced {
            let loss = self.losses.get_mut(&number).expect("it was counted");
            loss.replaced_in.push(role);
        }
    }

    fn act(
        &mut self,
        directory: &mut Directory,
        name: &Rc<str>,
        survey: &Survey,
        round: &mut Round<'_>,
    ) {
        let now_ms = round.now_ms;
        let share = (self.candidates * EXAMINED_MAX).div_ceil(round.candidates.max(EXAMINED_MAX));
        let examined = self
            .losses
            .values()
            .filter(|loss| !loss.is_dead())
            .take(share);
        let unanswered = examined.filter(|loss| !loss.is_stranded).count();
        let is_large = self.losses.len() - unanswered > survey.confirmed;

        self.due_ms = NEVER;
        let mut places = share;
        for (number, loss) in &mut self.losses {
            let is_examined = places > 0 && !loss.is_dead();
            places -= usize::from(is_examined);
            let hold_end_ms = loss.lost_ms + HOLD_MS;
            let is_held = now_ms < hold_end_ms && loss.failures == 0;
            let end_ms = match loss.reached_ms {
                _ if !is_examined || loss.is_replaced() => None,
                Some(reached_ms) if is_large => Some(reached_ms + GRACE_MS),
                _ => is_held.then_some(hold_end_ms),
            };
            match (survey.served.get(number), end_ms) {
                (Some(key), Some(end_ms)) => {
                    directory.hold(key, end_ms.max(directory.grace_end_ms(key).unwrap_or(0)));
                }
                (Some(key), None) => directory.remove(key),
                (None, Some(end_ms)) if !round.is_stale && loss.was_just_reached(now_ms) => {
                    directory.revive(&loss.entry, &loss.value, end_ms);
                }
                (None, _) => {}
            }

            let mut due_ms = match is_held {
                true => hold_end_ms,
                false => (loss.lost_ms + REMEMBER_MS).max(now_ms + RETRY_MS),
            };
            if is_examined {
                let ticket = || Ticket {
                    service: name.clone(),
                    number: *number,
                };
                due_ms = due_ms.min(loss.examine(ticket, is_large, round));
            }
            self.due_ms = self.due_ms.min(due_ms);
        }
    }
}

impl Loss {
    fn is_dead(&self) -> bool {
        self.failures >= FAILURES_MAX
    }

    fn is_replaced(&self) -> bool {
        !self.replaced_in.is_empty()
    }

    fn was_just_reached(&self, now_ms: u64) -> bool {
        (self.reached_ms).is_some_and(|at_ms| now_ms < at_ms + PROBE_EVERY_MS)
    }

    /// Orders the calls that are due. Returns the time of the next one.
    fn examine(
        &mut self,
        ticket: impl Fn() -> Ticket,
        is_large: bool,
        round: &mut Round<'_>,
    ) -> u64 {
        let now_ms = round.now_ms;
        if round.is_stale {
            return now_ms + RETRY_MS;
        }
        if self.ask_ms <= now_ms {
            self.ask_ms = NEVER;
            let question = quoratepb::Instance {
                service: self.entry.service.to_string(),
                id: self.entry.id.to_string(),
                host: self
                    .entry
                    .instance
                    .host
                    .iter()
                    .map(ToString::to_string)
                    .collect(),
            };
            round.effects.push(Effect::Ask(ticket(), question));
        }
        if !self.is_stranded || !is_large || self.is_replaced() {
            return self.ask_ms;
        }

        if self.probe_ms <= now_ms {
            let address = &self.entry.instance.address;
            if round.allowance.spend(address, now_ms) {
                self.probe_ms = NEVER;
                round.effects.push(Effect::Probe(ticket(), address.clone()));
            } else {
                self.probe_ms = now_ms + RETRY_MS;
            }
        }
        self.ask_ms.min(self.probe_ms)
    }
}

/// Whether an instance was in service, and its host and its port can be examined.
fn may_probe(entry: &Entry) -> bool {
    let instance = &entry.instance;
    let opts_out =
        |(name, value): &(String, String)| name == OPT_OUT && go::read_bool(value) != Some(true);
    entry.lease != 0
        && instance.is_checked
        && instance.is_passing()
        && instance.host.is_some()
        && instance.address.port.is_some()
        && (instance.address.host.ip()).is_none_or(crate::names::is_remote)
        && !instance.metadata.iter().any(opts_out)
}

/// An ID without the suffix that it gets while another instance has its key.
fn stem(id: &str) -> &str {
    id.split('@').next().unwrap_or_default()
}

/// The same for each key of one instance with one lease.
fn number_of(entry: &Entry, salt: u64) -> u64 {
    let mut hasher = DefaultHasher::new();
    let address = entry.instance.address.to_string();
    (salt, entry.lease, address, stem(&entry.id)).hash(&mut hasher);
    hasher.finish()
}
