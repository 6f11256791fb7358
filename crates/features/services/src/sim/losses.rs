//! The rules for hosts that lose only the cluster, as an agent without faults must keep them. The
//! numbers are those of `docs/develop/services.md`.

use super::agent::Agent;
use super::oracle::{Rule, Violation};
use super::plan::{Defect, Fault, Plan};
use super::store::Stored;
use super::{SEEDS, STEP_MS, check_seeds, run};

/// The time from the last chance of a successful probe until the instance is withdrawn.
const NOTICE_MS: u64 = 10_000 + STEP_MS;

const TAKEOVER_MS: u64 = 60_000 - 2 * STEP_MS;

/// The truth about an instance, as a member and a probe would find it.
#[derive(Clone, Copy, Default)]
pub(super) struct Reach {
    pub is_stranded: bool,
    pub is_open: bool,
}

#[derive(Default)]
pub(super) struct Judge {
    records: Vec<Record>,
    probes: usize,
    was_large: bool,
}

#[derive(Clone, Copy, Default)]
struct Record {
    was_passing: bool,
    /// The time at which it began to pass, or was lost.
    since_ms: u64,
    /// Its key has vanished while it was passing.
    is_lost: bool,
    is_replaced: bool,
    /// The last time since then at which it was stranded and open.
    reachable_ms: Option<u64>,
}

impl Judge {
    pub(super) fn check(
        &mut self,
        plan: &Plan,
        agent: &Agent,
        (stored, reach): (&[Stored], &[Reach]),
        now_ms: u64,
    ) -> Result<(), Violation> {
        self.records.resize(stored.len(), Record::default());
        let had_all = self.records.iter().all(|it| it.was_passing || it.is_lost);
        for ((record, stored), reach) in self.records.iter_mut().zip(stored).zip(reach) {
            let is_passing = *stored == Stored::Passing;
            let since_ms = match is_passing == record.was_passing {
                true => record.since_ms,
                false => now_ms,
            };
            if *stored != Stored::Absent {
                *record = Record::default();
            }
            record.is_lost |= *stored == Stored::Absent && record.was_passing;
            (record.was_passing, record.since_ms) = (is_passing, since_ms);
            if record.is_lost && reach.is_stranded && reach.is_open {
                record.reachable_ms = Some(now_ms);
            }
        }
        let count = |is: fn(&Record) -> bool| self.records.iter().filter(|it| is(it)).count();
        let (lost, confirmed) = (count(|it| it.is_lost), count(|it| it.was_passing));
        let fail = |rule, instance| {
            Err(Violation {
                rule,
                host: 0,
                instance,
                at_ms: now_ms,
            })
        };

        // The end of a drain does not show whether the instance is lost.
        let has = |is: fn(&Fault) -> bool| plan.changes.iter().any(|it| is(&it.fault));
        let has_drains = has(|fault| matches!(fault, Fault::Drain(_)));
        let holder = self.records.iter().find(|it| it.was_passing).copied();
        let holder = holder.filter(|_| (lost, confirmed) == (1, 1) && !has_drains);
        for (instance, record) in self.records.iter_mut().enumerate() {
            let is_new = |holder: Record| holder.since_ms + TAKEOVER_MS > record.since_ms;
            record.is_replaced |= record.is_lost && holder.is_some_and(is_new);
            let is_served = agent.served & 1 << instance != 0;
            let is_recent = (record.reachable_ms).is_some_and(|at_ms| now_ms <= at_ms + NOTICE_MS);
            let rule = match stored[instance] {
                Stored::Passing if !is_served => Rule::PassingIsServed,
                Stored::Withdrawn if is_served => Rule::WithdrawnIsNotServed,
                Stored::Absent if is_served && has_drains && reach[instance].is_stranded => {
                    continue;
                }
                Stored::Absent if is_served && !is_recent => Rule::OnlyTheReachableStay,
                Stored::Absent if is_served && record.is_replaced => Rule::ReplacedIsNotServed,
                Stored::Absent if is_served && lost <= confirmed && !has_drains => {
                    Rule::SmallLossIsBelieved
                }
                _ => continue,
            };
            return fail(rule, Some(instance));
        }

        let has_probed = std::mem::replace(&mut self.probes, agent.probes) != agent.probes;
        let was_large = std::mem::replace(&mut self.was_large, lost > confirmed);
        if has_probed && !was_large && !self.was_large && !has_drains {
            return fail(Rule::SmallLossIsBelieved, None);
        }
        let has_only_cuts = !has(|fault| !matches!(fault, Fault::Cut(_)));
        if has_only_cuts && had_all && 2 * (agent.fewest as usize) < lost + confirmed {
            return fail(Rule::HalfIsKept, None);
        }
        Ok(())
    }
}

#[test]
fn probes_keep_their_rules_under_any_faults_of_other_hosts() {
    check_seeds(Plan::of_losses);
}

#[test]
fn the_seeds_find_each_planted_defect_of_the_probes() {
    for (defect, rule) in [
        (Defect::NoProbeIsSent, Rule::HalfIsKept),
        (Defect::EveryProbeSucceeds, Rule::OnlyTheReachableStay),
        (Defect::EveryHostHasFailed, Rule::OnlyTheReachableStay),
    ] {
        let breaks_rule = |seed| {
            let plan = Plan {
                defect: Some(defect),
                ..Plan::of_losses(seed)
            };
            run(&plan).is_err_and(|violation| violation.rule == rule)
        };
        assert!((0..SEEDS).any(breaks_rule), "{defect:?}");
    }
}
