//! Compares the responses with the true health of the instances. Pure.

use super::hosts::CHECK_INTERVAL_MS;
use super::play::{Recording, Sample};
use super::scenario::{CHECKED, Episode, Fault, HOSTS, Scenario, Store, TTL_MS};

const GRACE_MS: i64 = 15_000;
/// After a fault, every agent agrees with the checks within this time.
pub const CONVERGENCE_MS: i64 = TTL_MS + GRACE_MS;
/// Without a fault, they do within this time.
const PROMPT_MS: i64 = CHECK_INTERVAL_MS + 1_500;
const DEATH_MS: i64 = TTL_MS + 1_000;
/// A change this long after a fault is no longer affected by it.
const RECOVERY_MS: i64 = 15_000;
/// A change this long before a fault is on every agent's disk.
const CACHE_LAG_MS: i64 = 1_500;
/// Links are cut and joined one by one, so the episode is longer than each link's cut.
const SHORT_CUT_MS: i64 = TTL_MS / 2 + 600;
/// On a busy machine, the first probe may end after the instance was withdrawn.
const BELOW_HALF_MS: i64 = 1_000;

/// The figures of the worst agent and instance, and the broken rules.
#[derive(Default)]
pub struct Verdict {
    missing: Figure,
    below_half: Figure,
    dead: Figure,
    unanswered: Figure,
    pub violations: Vec<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Figure {
    /// It was still so at the end of the run.
    is_open: bool,
    ms: i64,
}

/// A time in which an instance's true health stays the same.
struct Phase {
    is_healthy: bool,
    start_ms: i64,
    end_ms: i64,
}

/// One agent's responses about one instance.
struct Pair<'a> {
    store: Store,
    episodes: &'a [Episode],
    observer: usize,
    instance: usize,
}

impl Verdict {
    pub fn of(scenario: &Scenario, recording: &Recording) -> Verdict {
        let mut verdict = Verdict::default();
        for (observer, samples) in recording.samples.iter().enumerate() {
            let pair = |instance| Pair {
                store: scenario.store,
                episodes: &recording.episodes,
                observer,
                instance,
            };
            let running = samples.iter().filter(|one| !pair(0).is_down(one));
            let samples: Vec<_> = running.copied().collect();
            let unanswered = total(&samples, |sample| sample.served.is_none());
            verdict.unanswered = verdict.unanswered.max(unanswered);
            if let Some(sample) = samples.iter().find(|sample| sample.served.is_none()) {
                let text = format!("host {observer} has no response at {}", sample.sent_ms);
                verdict.violations.push(text);
            }

            verdict.judge_service(recording, observer, &samples);
            for instance in 0..scenario.instances() {
                for phase in phases(recording, instance) {
                    verdict.judge(&pair(instance), &phase, &samples);
                }
            }
        }

        // The grace period would hide this from DNS.
        let may_end_lease = |episode: &Episode| match episode.fault {
            Fault::Cut(_) | Fault::Firewall(_) | Fault::AgentsStop(_) => {
                episode.end_ms - episode.start_ms > SHORT_CUT_MS
            }
            Fault::Restore | Fault::Rollback | Fault::Recover => true,
            _ => scenario.store == Store::Etcd,
        };
        if recording.has_lost_lease && !recording.episodes.iter().any(may_end_lease) {
            verdict.violations.push("a lease has expired".to_owned());
        }
        verdict
    }

    /// The rules for a loss of many hosts, at an agent that it has spared.
    fn judge_service(&mut self, recording: &Recording, observer: usize, samples: &[Sample]) {
        let [
            Episode {
                fault,
                start_ms,
                end_ms,
            },
        ] = &recording.episodes[..]
        else {
            return;
        };
        let (Fault::Cut(hosts) | Fault::Firewall(hosts) | Fault::AgentsStop(hosts)) = fault else {
            return;
        };
        if hosts.contains(&observer) {
            return;
        }
        let phases = Vec::from_iter((0..CHECKED).map(|instance| phases(recording, instance)));
        let healthy = |is_lost: bool, from_ms: i64, to_ms: i64| {
            let covers = |it: &Phase| it.is_healthy && it.start_ms <= from_ms && to_ms < it.end_ms;
            let instances = (0..CHECKED).filter(|it| hosts.contains(&(it % HOSTS)) == is_lost);
            instances
                .filter(|it| phases[*it].iter().any(covers))
                .count()
        };
        let lost = healthy(true, *start_ms, *start_ms);
        let confirmed = |it: &Sample| healthy(false, it.sent_ms - PROMPT_MS, it.received_ms);
        let served = |it: &Sample, only_lost: bool| {
            let is_counted = |at: &usize| !only_lost || hosts.contains(&(at % HOSTS));
            let all = it.served?;
            Some((0..CHECKED).filter(|at| all[*at] && is_counted(at)).count())
        };
        let until_ms = repair_start_ms(recording, *end_ms);
        let is_during = |it: &Sample| *start_ms <= it.sent_ms && it.received_ms < until_ms;

        let is_below_half = |it: &Sample| {
            is_during(it) && served(it, false).is_some_and(|count| 2 * count < lost + confirmed(it))
        };
        let below_half = total(samples, is_below_half);
        self.below_half = self.below_half.max(below_half);
        let is_reachable = matches!(fault, Fault::Firewall(_));
        if is_reachable && below_half.ms > BELOW_HALF_MS {
            let text = format!(
                "host {observer} serves less than half for {} ms",
                below_half.ms
            );
            self.violations.push(text);
        }

        let lingers = |it: &&Sample| {
            let is_due = is_during(it) && it.sent_ms > start_ms + DEATH_MS;
            is_due && served(it, true) > Some(0) && (!is_reachable || lost <= confirmed(it))
        };
        if let Some(sample) = samples.iter().find(lingers) {
            let text = format!("host {observer} serves a lost host at {}", sample.sent_ms);
            self.violations.push(text);
        }
    }

    fn judge(&mut self, pair: &Pair, phase: &Phase, samples: &[Sample]) {
        let is_wrong = |sample: &Sample| {
            (phase.start_ms <= sample.sent_ms && sample.received_ms < phase.end_ms)
                && (sample.served).is_some_and(|served| served[pair.instance] != phase.is_healthy)
        };
        if phase.is_healthy {
            // The first check after a recovery is not the product's delay.
            let is_missing =
                |one: &Sample| is_wrong(one) && one.sent_ms > phase.start_ms + PROMPT_MS;
            self.missing = self.missing.max(total(samples, is_missing));
        } else {
            self.dead = self.dead.max(total(samples, is_wrong));
        }

        let mut wrong = samples.iter().filter(|sample| is_wrong(sample));
        if let Some(sample) = wrong.find(|sample| !pair.is_excused(phase, sample)) {
            let (verb, state) = match phase.is_healthy {
                true => ("omits", "healthy"),
                false => ("serves", "dead"),
            };
            self.violations.push(format!(
                "host {} {verb} instance {} at {}, which is {state} since {}",
                pair.observer,
                pair.instance,
                sample.sent_ms,
                phase.start_ms.max(0)
            ));
        }
    }

    /// The seconds for which a healthy instance was missing, less than half of them were served, a dead
    /// one was served, and there was no response.
    pub fn cells(&self) -> [String; 4] {
        [self.missing, self.below_half, self.dead, self.unanswered].map(|figure| {
            let sign = if figure.is_open { "over " } else { "" };
            format!("{sign}{:.1}", figure.ms as f64 / 1e3)
        })
    }
}

impl Pair<'_> {
    fn owner(&self) -> usize {
        self.instance % HOSTS
    }

    /// Whether the observer is stopped, or is still starting and has not responded.
    fn is_down(&self, sample: &Sample) -> bool {
        sample.served.is_none() && self.is_restarting(sample)
    }

    fn is_restarting(&self, sample: &Sample) -> bool {
        self.episodes.iter().any(|episode| {
            let is_stopped = match &episode.fault {
                Fault::AgentsStop(hosts) => hosts.contains(&self.observer),
                Fault::HostDies(host) => *host == self.observer,
                _ => false,
            };
            is_stopped
                && episode.start_ms <= sample.received_ms
                && sample.sent_ms <= episode.end_ms + PROMPT_MS
        })
    }

    fn is_excused(&self, phase: &Phase, sample: &Sample) -> bool {
        let is_own_check = self.observer == self.owner() && self.instance < CHECKED;
        if !phase.is_healthy && is_own_check && !self.is_restarting(sample) {
            return sample.sent_ms <= phase.start_ms + PROMPT_MS;
        }

        let mut due_ms = phase.start_ms + PROMPT_MS;
        for episode in self.episodes {
            let dies = episode.fault == Fault::HostDies(self.owner());
            if dies && !phase.is_healthy && (phase.start_ms..=due_ms).contains(&episode.start_ms) {
                due_ms = episode.start_ms + DEATH_MS;
            }
        }
        let has_changed = phase.start_ms >= 0;
        (has_changed && sample.sent_ms <= self.postponed(phase.start_ms, due_ms))
            || (phase.is_healthy && self.may_have_expired(sample))
    }

    /// The deadline for a change, given the faults that delay it.
    fn postponed(&self, changed_ms: i64, mut due_ms: i64) -> i64 {
        for episode in self.episodes {
            let is_relevant = match &episode.fault {
                Fault::Cut(hosts) | Fault::Firewall(hosts) | Fault::AgentsStop(hosts) => {
                    hosts.contains(&self.observer) || hosts.contains(&self.owner())
                }
                Fault::HostDies(host) => *host == self.observer,
                _ => true,
            };
            if is_relevant
                && episode.start_ms <= due_ms + CACHE_LAG_MS
                && changed_ms <= episode.end_ms + RECOVERY_MS
            {
                due_ms = due_ms.max(episode.end_ms + CONVERGENCE_MS);
            }
        }
        due_ms
    }

    /// An agent that is in sync withdraws a host that is cut off, unless [`Verdict::judge_service`] says otherwise.
    fn may_have_expired(&self, sample: &Sample) -> bool {
        self.episodes.iter().any(|cut| {
            let is_long = cut.end_ms - cut.start_ms > SHORT_CUT_MS;
            let hosts = match &cut.fault {
                Fault::Cut(hosts) | Fault::Firewall(hosts) => hosts,
                Fault::AgentsStop(hosts) if is_long => hosts,
                _ => return false,
            };
            // For etcd's leases and for v2 keys, an outage next to the cut counts too.
            let is_prolonged = (self.store == Store::Etcd || self.instance >= CHECKED)
                && self.episodes.iter().any(|other| {
                    other.fault.is_of_cluster()
                        && other.start_ms < cut.end_ms + TTL_MS / 2
                        && cut.start_ms < other.end_ms + TTL_MS / 2
                });

            hosts.contains(&self.owner())
                && (is_prolonged || is_long && !hosts.contains(&self.observer))
                && cut.start_ms + if is_prolonged { 0 } else { TTL_MS / 2 } <= sample.received_ms
                && sample.sent_ms <= self.postponed(cut.end_ms, cut.end_ms)
        })
    }
}

/// The time from which the fault that ends at `end_ms` may be over already.
fn repair_start_ms(recording: &Recording, end_ms: i64) -> i64 {
    let repair = recording.repairs.iter().find(|it| it.end == end_ms);
    repair.map_or(end_ms, |it| it.start)
}

/// An instance is healthy while its check passes and its host is alive.
fn phases(recording: &Recording, instance: usize) -> Vec<Phase> {
    // With 0 for the check and 1 for the host.
    let changes = recording
        .changes
        .iter()
        .filter(|one| one.instance == instance);
    let mut events: Vec<_> = changes.map(|one| (one.at_ms, 0, one.passes)).collect();
    for episode in &recording.episodes {
        if episode.fault == Fault::HostDies(instance % HOSTS) {
            events.extend([(episode.start_ms, 1, false), (episode.end_ms, 1, true)]);
        }
    }
    events.sort_unstable();

    let phase = |is_healthy, start_ms| Phase {
        is_healthy,
        start_ms,
        end_ms: i64::MAX,
    };
    let mut phases = vec![phase(true, -CONVERGENCE_MS)];
    let mut conditions = [true; 2];
    for (at_ms, condition, holds) in events {
        conditions[condition] = holds;
        let is_healthy = conditions == [true; 2];
        if let Some(last) = phases
            .last_mut()
            .filter(|last| last.is_healthy != is_healthy)
        {
            let host_returns = condition == 1 && holds;
            last.end_ms = match host_returns {
                true => repair_start_ms(recording, at_ms),
                false => at_ms,
            };
            phases.push(phase(is_healthy, at_ms));
        }
    }
    phases
}

/// The time that the matching samples stand for: each until the next one, or a little after its end.
fn total(samples: &[Sample], matches: impl Fn(&Sample) -> bool) -> Figure {
    let pairs = samples.windows(2).filter(|pair| matches(&pair[0]));
    let length = |pair: &[Sample]| pair[1].sent_ms.min(pair[0].received_ms + 100) - pair[0].sent_ms;
    Figure {
        is_open: samples.last().is_some_and(&matches),
        ms: pairs.map(length).sum(),
    }
}
