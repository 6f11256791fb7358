//! Decides from the results of checks what to publish, and when to check again. Pure.
//!
//! Thresholds keep the state from flapping, and a rate limit keeps changing reasons from causing a
//! write for each check. Times count from the start of the checks. Start with [`Health::note`].

use std::time::Duration;

use super::check::Failure;

/// Until its first pass, but at most this long, an instance is checked ahead of its interval.
const FAST_START: Duration = Duration::from_secs(50);
/// The shortest pause of the fast start while connections are refused. It grows with the time.
const REFUSED_PAUSE: Duration = Duration::from_millis(250);
/// The only pauses of the fast start for a service that the checks reach.
const REACHED_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(3)];
/// The longest delay of a new reason that two checks in a row have given.
const SETTLED_DELAY_MAX: Duration = Duration::from_secs(60);
/// The same for any other. A reason that is published for this long also resets the delays.
const UNSETTLED_DELAY_MAX: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    pub interval: Duration,
    /// Results in a row that change the state. The first pass always suffices.
    pub passes: u32,
    pub failures: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It has never passed, but has failed too briefly to withdraw an instance that was passing.
    Undecided(String),
    Failing(String),
    Passing,
}

#[derive(Debug)]
pub(super) struct Step {
    /// `None`: the last verdict stays.
    pub publish: Option<Verdict>,
    /// The time until the next check.
    pub pause: Duration,
}

#[derive(Debug)]
pub(super) struct Health {
    rules: Rules,
    /// `None` before the first result.
    published: Option<Verdict>,
    has_passed: bool,
    /// Results in a row that speak against the state.
    streak: u32,
    /// Failures of the fast start that have reached the service.
    reached: usize,
    reasons: ReasonLimit,
}

/// Limits how often the reason of one failure changes.
#[derive(Debug, Default)]
struct ReasonLimit {
    /// The reason of the last failed check.
    last: String,
    changes: u32,
    changed_at: Duration,
}

impl Health {
    pub(super) fn new(rules: Rules) -> Health {
        assert!(
            rules.passes > 0 && rules.failures > 0,
            "a threshold is at least 1"
        );
        Health {
            rules,
            published: None,
            has_passed: false,
            streak: 0,
            reached: 0,
            reasons: ReasonLimit::default(),
        }
    }

    pub(super) fn note(&mut self, result: Result<(), Failure>, now: Duration) -> Step {
        let mut pause = self.rules.interval;
        let verdict = match result {
            Ok(()) => self.pass(),
            Err(failure) => {
                pause = pause.min(self.fast_pause(&failure, now).unwrap_or(pause));
                self.fail(failure.reason, now)
            }
        };

        let publish = verdict.filter(|verdict| self.published.as_ref() != Some(verdict));
        if publish.is_some() {
            self.published.clone_from(&publish);
        }
        Step { publish, pause }
    }

    fn pass(&mut self) -> Option<Verdict> {
        let is_recovering = self.has_passed && self.published != Some(Verdict::Passing);
        self.streak += 1;
        if is_recovering && self.streak < self.rules.passes {
            return None;
        }
        self.has_passed = true;
        self.streak = 0;
        self.reasons = ReasonLimit::default();
        Some(Verdict::Passing)
    }

    fn fail(&mut self, reason: String, now: Duration) -> Option<Verdict> {
        let Rules {
            interval, failures, ..
        } = self.rules;
        let reason = match &self.published {
            Some(Verdict::Undecided(old) | Verdict::Failing(old)) => {
                self.reasons.choose(old, reason, interval, now)
            }
            _ => reason,
        };

        self.streak += 1;
        match self.published {
            Some(Verdict::Passing) if self.streak < failures => return None,
            // The extra checks of the fast start must not shorten the time that the threshold allows.
            None | Some(Verdict::Undecided(_))
                if self.streak < failures || now < interval * (failures - 1) =>
            {
                return Some(Verdict::Undecided(reason));
            }
            _ => self.streak = 0,
        }
        Some(Verdict::Failing(reason))
    }

    /// `None`: the fast start is over.
    fn fast_pause(&mut self, failure: &Failure, now: Duration) -> Option<Duration> {
        if self.has_passed || now >= FAST_START {
            return None;
        }
        if failure.is_refused {
            return Some(REFUSED_PAUSE.max(now / 10));
        }
        self.reached += 1;
        REACHED_PAUSES.get(self.reached - 1).copied()
    }
}

impl ReasonLimit {
    /// Returns the reason to publish. The first change passes at once, and then the delay doubles.
    fn choose(&mut self, old: &str, new: String, interval: Duration, now: Duration) -> String {
        let is_settled = self.last == new;
        self.last.clone_from(&new);
        let age = now.saturating_sub(self.changed_at);
        if new == old {
            if is_settled && age >= UNSETTLED_DELAY_MAX {
                self.changes = 0;
            }
            return new;
        }

        let backoff = Duration::from_secs(1 << self.changes.min(16));
        let delay = if is_settled {
            backoff.min(SETTLED_DELAY_MAX)
        } else {
            (4 * backoff).min(UNSETTLED_DELAY_MAX).max(4 * interval)
        };
        if self.changes > 0 && age < delay {
            return old.to_owned();
        }
        self.changes = self.changes.saturating_add(1);
        self.changed_at = now;
        new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The times of the checks and of the verdicts, in milliseconds.
    struct Run {
        checks: Vec<u64>,
        verdicts: Vec<(u64, Verdict)>,
    }

    fn health(interval_ms: u64) -> Health {
        Health::new(Rules {
            interval: Duration::from_millis(interval_ms),
            passes: 2,
            failures: 3,
        })
    }

    /// `service` gets the time and the number of a check, and returns its reason, or "" for a pass.
    fn run(interval_ms: u64, seconds: u64, service: impl Fn(u64, usize) -> String) -> Run {
        let mut health = health(interval_ms);
        let (mut checks, mut verdicts) = (Vec::new(), Vec::new());
        let mut now = 0;
        while now < seconds * 1_000 {
            let reason = service(now, checks.len());
            let is_refused = reason == "refused";
            let failure = (!reason.is_empty()).then_some(Failure { reason, is_refused });
            let step = health.note(failure.map_or(Ok(()), Err), Duration::from_millis(now));
            checks.push(now);
            verdicts.extend(step.publish.map(|verdict| (now, verdict)));
            now += step.pause.as_millis() as u64;
        }
        Run { checks, verdicts }
    }

    fn failing(reason: &str) -> Verdict {
        Verdict::Failing(reason.to_owned())
    }

    #[test]
    fn only_results_in_a_row_change_the_state_except_for_the_first_pass() {
        let results = "--+--+--+---+-+-++-";
        let expected = "--+++++++++------++";
        let mut health = health(1_000);
        let states = results.chars().map(|result| {
            let failure = (result == '-').then(|| Failure::from("no".to_owned()));
            health.note(failure.map_or(Ok(()), Err), Duration::ZERO);
            let is_passing = health.published == Some(Verdict::Passing);
            if is_passing { '+' } else { '-' }
        });
        assert_eq!(states.collect::<String>(), expected);
    }

    #[test]
    fn a_service_that_answers_with_a_failure_gets_two_extra_checks() {
        let checks = run(10_000, 40, |_, _| "503".into()).checks;
        assert_eq!(checks, [0, 1_000, 4_000, 14_000, 24_000, 34_000]);
    }

    #[test]
    fn a_closed_port_is_checked_at_the_interval_within_a_minute() {
        let checks = run(60_000, 600, |_, _| "refused".into()).checks;
        let late = checks.windows(2).filter(|pair| pair[1] >= 60_000);
        assert!(late.map(|pair| pair[1] - pair[0]).eq([60_000; 9]));
    }

    #[test]
    fn a_service_that_starts_late_is_published_promptly() {
        for (start, latest) in [(100, 250), (5_000, 5_500), (30_000, 33_000)] {
            let service = |now, _| if now < start { "refused" } else { "" }.to_owned();
            let (at, verdict) = run(60_000, 60, service).verdicts.pop().expect("a verdict");
            assert!(verdict == Verdict::Passing && at <= latest, "{at}");
        }
    }

    #[test]
    fn the_fast_start_does_not_hasten_the_first_verdict() {
        let verdicts = run(10_000, 60, |_, _| "refused".into()).verdicts;
        let [(0, Verdict::Undecided(_)), (at, Verdict::Failing(_))] = verdicts[..] else {
            panic!("{verdicts:?}");
        };
        assert!((20_000..=22_000).contains(&at), "{at}");
    }

    #[test]
    fn each_new_reason_that_stays_is_published_within_two_checks() {
        let service = |now, _| format!("error {}", now / 20_000);
        let verdicts = run(2_000, 80, service).verdicts;
        for number in 1..4 {
            let verdict = failing(&format!("error {number}"));
            let found = verdicts.iter().find(|(_, one)| *one == verdict);
            assert!(found.expect("published").0 <= number * 20_000 + 4_000);
        }
    }

    #[test]
    fn reasons_that_keep_changing_cause_few_writes_and_the_last_one_is_published() {
        let patterns: [fn(usize) -> usize; 3] = [|n| n % 2, |n| n, |n| n / 3 % 2];
        for (pattern, most) in patterns.into_iter().zip([16, 16, 70]) {
            for interval_ms in [100, 2_000, 10_000] {
                let service = |now, number| match now {
                    ..3_600_000 => format!("error {}", pattern(number)),
                    _ => "settled".to_owned(),
                };
                let mut verdicts = run(interval_ms, 3_680, service).verdicts;
                assert!(verdicts.len() <= most, "{interval_ms}: {}", verdicts.len());
                assert_eq!(verdicts.pop().expect("a verdict").1, failing("settled"));
            }
        }
    }
}
