//! The rules of "During faults" in `docs/develop/services.md`.
//!
//! The oracle sees what each agent serves, when it reaches the cluster, the store's keys and the true
//! health. It sees nothing inside a mirror, and has the manual's numbers instead of the code's.

use std::fmt;

use super::agent::{Agent, Counts};
use super::plan::{Instance, Service};
use super::store::{FLOOD_KEYS, Store, Stored};
use super::{Access, START_MS, STEP_MS, TTL_MS, Truth};

const GRACE_MS: u64 = 15_000;
const STALE_AFTER_MS: u64 = 6_000;
const HEARTBEAT_MS: u64 = 5_000;
/// After an outage, keys that vanish within this time get a grace period too.
const SETTLE_MS: u64 = 3_000;
/// An outage uses up this much of a grace period, however long it is.
const OUTAGE_COST_MS: u64 = 1_000;
/// The cache and a confirmation can each be this late.
const LAG_MS: u64 = 1_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rule {
    /// An agent that reaches the cluster serves each instance that passes there.
    PassingIsServed,
    /// A failed check or a drain applies at once, and at its own agent even during an outage.
    WithdrawnIsNotServed,
    /// An instance that vanished during an agent's outage stays for the grace period.
    GraceIsGiven,
    /// No instance stays for longer than that.
    GraceEnds,
    /// An outage or a restart alone changes no answer.
    OutageChangesNothing,
    RefusedServesNothing,
    /// No agent ever denies a service that it cannot see, or serves only a part of it.
    AbsenceNeedsEvidence,
    /// In contact with the cluster, only the lookups of a denied or bulky service fail. The other
    /// rules do not know of those faults, so they also hold during them.
    TroubleStaysWithItsService,
    /// An agent that reaches the cluster stores the true health of its instances.
    TruthIsStored,
    /// After the last fault, every agent agrees with the true health.
    AllAgreeInTheEnd,
    /// While hosts have lost only the cluster, a checked service keeps half of its instances.
    HalfIsKept,
    /// A vanished instance stays only while its host has failed and its port is open.
    OnlyTheReachableStay,
    /// A small loss causes no probe, and keeps no instance.
    SmallLossIsBelieved,
    /// An instance whose only successor has registered does not return.
    ReplacedIsNotServed,
}

#[derive(Debug)]
pub(super) struct Violation {
    pub rule: Rule,
    pub host: usize,
    pub instance: Option<usize>,
    pub at_ms: u64,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at_s = (self.at_ms - START_MS) as f64 / 1e3;
        write!(f, "at {at_s} s, host {} breaks {:?}", self.host, self.rule)?;
        (self.instance).map_or(Ok(()), |instance| write!(f, " for instance {instance}"))
    }
}

/// One host's situation after a step.
pub(super) struct Scene<'a> {
    pub host: usize,
    pub access: Access,
    pub is_limited: bool,
    pub is_flooded: bool,
    pub agent: Option<&'a Agent>,
    pub instances: &'a [Instance],
    pub truths: &'a [Truth],
    pub store: &'a Store,
    pub now_ms: u64,
}

/// The history of one host's answers.
#[derive(Default)]
pub(super) struct Observer {
    /// For each instance.
    records: Vec<Record>,
    /// The first step in contact with the cluster since a restart or an outage, and the last one.
    contact_from_ms: u64,
    contact_ms: u64,
    has_restarted: bool,
    /// Whether the agent has lost and regained the cluster since it started.
    was_cut: bool,
    /// A refusal empties the agent, so what it reads next is not in doubt.
    was_refused: bool,
    /// Whether the agent was killed before it had written a change.
    has_lost_write: bool,
    /// A key that vanishes before this time must get a grace period.
    doubt_end_ms: u64,
}

#[derive(Clone, Copy, Default)]
struct Record {
    /// The last answer. `None`: it may have been lost with a write.
    was_served: Option<bool>,
    changed_ms: u64,
    /// Whether it was passing at the last contact, and has been healthy since.
    is_expected: bool,
    /// The time for which it must still be served, although its key has vanished.
    owed_ms: Option<u64>,
    /// The time in contact for which it may still be served. It starts when the key is missed.
    allowed_ms: Option<u64>,
}

/// The effect of the time since the last contact on a grace period.
struct Passage {
    /// The most that it may have used up.
    used_max_ms: u64,
    /// The least that it must have used up.
    used_min_ms: u64,
    /// The time in contact before it that the agent may have left uncounted.
    refund_ms: u64,
}

impl Observer {
    pub(super) fn note_exit(&mut self, has_lost_write: bool, now_ms: u64) {
        self.has_restarted = true;
        if !has_lost_write {
            return;
        }
        self.has_lost_write = true;
        for record in &mut self.records {
            if now_ms <= record.changed_ms + LAG_MS {
                record.was_served = None;
                record.is_expected = false;
                record.owed_ms = None;
            }
        }
    }

    pub(super) fn check(&mut self, scene: &Scene<'_>) -> Result<(), Violation> {
        self.records
            .resize(scene.instances.len(), Record::default());
        let is_in_contact = scene.agent.is_some() && scene.access == Access::Granted;
        self.was_refused |= scene.agent.is_some() && scene.access == Access::Denied;
        let passage = is_in_contact.then(|| self.note_contact(scene.now_ms));

        let violation = |rule, instance| Violation {
            rule,
            host: scene.host,
            instance,
            at_ms: scene.now_ms,
        };
        if let Some(agent) = scene.agent {
            check_counts(scene, agent.counts).map_err(|rule| violation(rule, None))?;
        }
        for instance in 0..self.records.len() {
            self.records[instance].note_store(scene, instance);
            let Some(agent) = scene.agent else { continue };
            self.check_instance(scene, agent, instance, passage.as_ref())
                .map_err(|rule| violation(rule, Some(instance)))?;
        }
        Ok(())
    }

    fn note_contact(&mut self, now_ms: u64) -> Passage {
        let gap_ms = now_ms - self.contact_ms;
        let is_outage = gap_ms > STALE_AFTER_MS;
        let has_restarted = std::mem::take(&mut self.has_restarted);
        let is_new = has_restarted || is_outage;
        if is_new {
            self.doubt_end_ms = now_ms + SETTLE_MS;
        }
        if std::mem::take(&mut self.was_refused) {
            self.doubt_end_ms = 0;
        }

        let mut passage = Passage {
            used_max_ms: if is_outage { OUTAGE_COST_MS } else { gap_ms },
            used_min_ms: gap_ms.min(OUTAGE_COST_MS),
            refund_ms: 0,
        };

        // An agent cannot know how long after its last heartbeat a fault began.
        let unconfirmed_ms = HEARTBEAT_MS.min(self.contact_ms - self.contact_from_ms);
        if std::mem::take(&mut self.has_lost_write) {
            passage.refund_ms = STALE_AFTER_MS + LAG_MS;
        } else if gap_ms + HEARTBEAT_MS > STALE_AFTER_MS + STEP_MS {
            passage.refund_ms = unconfirmed_ms;
        }
        // The cache dates a late response by its request, so the wait for it does not count.
        if has_restarted && std::mem::take(&mut self.was_cut) {
            passage.refund_ms += HEARTBEAT_MS;
        }
        self.was_cut |= !has_restarted && gap_ms > STEP_MS && self.contact_ms > 0;

        if is_new {
            self.contact_from_ms = now_ms;
        }
        self.contact_ms = now_ms;
        passage
    }

    fn check_instance(
        &mut self,
        scene: &Scene<'_>,
        agent: &Agent,
        instance: usize,
        passage: Option<&Passage>,
    ) -> Result<(), Rule> {
        let record = &mut self.records[instance];
        let is_served = agent.served & 1 << instance != 0;
        let was_served = record.was_served.replace(is_served);
        if was_served != Some(is_served) {
            record.changed_ms = scene.now_ms;
        }

        let Instance { host, service } = scene.instances[instance];
        let is_own = host == scene.host && service != Service::V2;
        let truth = scene.truths[instance];
        if is_own && !truth.is_working {
            // The agent's own check hides the key, and will not once the instance works again.
            record.was_served = None;
            require(!is_served, Rule::WithdrawnIsNotServed)?;
        }

        let Some(passage) = passage else {
            if scene.access == Access::Denied {
                (record.is_expected, record.owed_ms) = (false, None);
                return require(!is_served, Rule::RefusedServesNothing);
            }
            let is_same = record
                .was_served
                .and(was_served)
                .is_none_or(|was| was == is_served);
            return require(is_same, Rule::OutageChangesNothing);
        };

        let stored = scene.store.stored[instance];
        if is_own {
            // Until its lease ends, a key of an earlier process or of a backup may still pass.
            let has_orphans =
                scene.now_ms <= scene.store.orphans_end_ms.max(agent.granted_ms + TTL_MS);
            let is_true = match stored {
                Stored::Passing => truth.is_healthy() || has_orphans,
                Stored::Withdrawn => !truth.is_healthy(),
                Stored::Absent => false,
            };
            require(is_true, Rule::TruthIsStored)?;
        }
        match stored {
            Stored::Passing => {
                record.is_expected = truth.is_healthy();
                require(
                    is_served || is_own && !truth.is_working,
                    Rule::PassingIsServed,
                )
            }
            Stored::Withdrawn => require(!is_served, Rule::WithdrawnIsNotServed),
            Stored::Absent => {
                record.spend(passage, scene.now_ms < self.doubt_end_ms);
                require(
                    is_served || record.owed_ms.unwrap_or(0) == 0,
                    Rule::GraceIsGiven,
                )?;
                require(!is_served || record.allowed_ms != Some(0), Rule::GraceEnds)
            }
        }
    }
}

impl Record {
    /// The store and the instance also change while the agent is away.
    fn note_store(&mut self, scene: &Scene<'_>, instance: usize) {
        let stored = scene.store.stored[instance];
        if stored == Stored::Withdrawn || !scene.truths[instance].is_healthy() {
            self.is_expected = false;
            self.owed_ms = None;
        }
        if stored != Stored::Absent {
            self.owed_ms = None;
            self.allowed_ms = None;
        }
    }

    /// Advances the grace period of a missing key, or starts it.
    fn spend(&mut self, passage: &Passage, is_in_doubt: bool) {
        self.owed_ms = if std::mem::take(&mut self.is_expected) {
            is_in_doubt.then_some(GRACE_MS)
        } else {
            self.owed_ms
                .map(|ms| ms.saturating_sub(passage.used_max_ms))
        };
        self.allowed_ms = Some(self.allowed_ms.map_or(GRACE_MS + LAG_MS, |ms| {
            (ms + passage.refund_ms).saturating_sub(passage.used_min_ms)
        }));
    }
}

impl Truth {
    fn is_healthy(self) -> bool {
        self.is_working && !self.is_drained
    }
}

/// `secret` and `batch` always have an instance.
fn check_counts(scene: &Scene<'_>, counts: Counts) -> Result<(), Rule> {
    let Counts {
        secret,
        batch,
        unused,
    } = counts;
    let is_whole =
        secret != Some(0) && batch.is_none_or(|count| [1, 1 + FLOOD_KEYS].contains(&count));
    require(is_whole, Rule::AbsenceNeedsEvidence)?;
    match scene.access {
        Access::Unreachable => Ok(()),
        Access::Denied => require(unused.is_none(), Rule::RefusedServesNothing),
        Access::Granted => {
            let is_contained = unused == Some(0)
                && (secret.is_some() || scene.is_limited)
                && (batch.is_some() || scene.is_flooded);
            require(is_contained, Rule::TroubleStaysWithItsService)
        }
    }
}

pub(super) fn check_end(
    host: usize,
    agent: &Agent,
    truths: &[Truth],
    now_ms: u64,
) -> Result<(), Violation> {
    let is_wrong = |at: &usize| (agent.served & 1 << at != 0) != truths[*at].is_healthy();
    (0..truths.len()).find(is_wrong).map_or(Ok(()), |instance| {
        Err(Violation {
            rule: Rule::AllAgreeInTheEnd,
            host,
            instance: Some(instance),
            at_ms: now_ms,
        })
    })
}

fn require(holds: bool, rule: Rule) -> Result<(), Rule> {
    if holds { Ok(()) } else { Err(rule) }
}
