//! Decides when to render and when to reload. Pure: times are durations since the start.

use std::time::Duration;

use backoff::Backoff;

/// Continuous changes delay a rendering by at most this many debounce times.
const DEBOUNCES_MAX: u32 = 5;
const RETRY_FIRST: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Render,
    Reload,
}

pub(crate) struct Schedule {
    debounce: Duration,
    /// The first and the last change that no rendering has seen.
    changes: Option<(Duration, Duration)>,
    first_pauses: Backoff,
    /// The last rendering that has tried all held services again.
    thorough: Duration,
    /// For each step, its next attempt and the pauses after further failures.
    steps: [(Option<Duration>, Backoff); 2],
}

impl Schedule {
    /// A schedule that starts with a rendering.
    pub(crate) fn new(debounce: Duration, seed: u64) -> Schedule {
        let pauses = Backoff::seeded(RETRY_FIRST, RETRY_MAX, seed).doubling();
        Schedule {
            debounce,
            changes: None,
            first_pauses: pauses,
            thorough: Duration::ZERO,
            steps: [(Some(Duration::ZERO), pauses), (None, pauses)],
        }
    }

    /// The next step, and its time.
    pub(crate) fn next(&self) -> Option<(Duration, Step)> {
        let [(retry, _), (reload, _)] = self.steps;
        let debounced = self
            .changes
            .map(|(first, last)| (last + self.debounce).min(first + self.debounce * DEBOUNCES_MAX));

        let render = debounced.or(retry).map(|due| (due, Step::Render));
        let reload = reload.map(|due| (due, Step::Reload));
        render.into_iter().chain(reload).min()
    }

    /// Notes that something that the template reads has changed.
    pub(crate) fn note_change(&mut self, now: Duration) {
        let first = self.changes.map_or(now, |(first, _)| first);
        self.changes = Some((first, now));
    }

    /// Whether this rendering tries all held services again. That must not delay each change.
    pub(crate) fn begin_rendering(&mut self, now: Duration) -> bool {
        let is_thorough = self.changes.is_none() || now >= self.thorough + RETRY_MAX;
        if is_thorough {
            self.thorough = now;
        }
        is_thorough
    }

    /// Notes that the program has not loaded the current file.
    pub(crate) fn request_reload(&mut self, now: Duration) {
        self.steps[Step::Reload as usize] = (Some(now), self.first_pauses);
    }

    pub(crate) fn finish(&mut self, step: Step, has_succeeded: bool, now: Duration) {
        if step == Step::Render {
            self.changes = None;
        }

        let (due, pauses) = &mut self.steps[step as usize];
        if has_succeeded {
            *due = None;
            *pauses = self.first_pauses;
        } else {
            *due = Some(now + pauses.pause());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seconds(count: u64) -> Duration {
        Duration::from_secs(count)
    }

    fn idle() -> Schedule {
        let mut schedule = Schedule::new(seconds(2), 1);
        assert_eq!(schedule.next(), Some((seconds(0), Step::Render)));
        schedule.finish(Step::Render, true, seconds(0));
        assert_eq!(schedule.next(), None);
        schedule
    }

    #[test]
    fn changes_postpone_a_rendering_but_not_for_ever() {
        let mut schedule = idle();
        for now in 100..110 {
            schedule.note_change(seconds(now));
            let due = seconds((now + 2).min(110));
            assert_eq!(schedule.next(), Some((due, Step::Render)));
        }

        schedule.finish(Step::Render, true, seconds(110));
        assert_eq!(schedule.next(), None);
    }

    #[test]
    fn a_failed_step_is_retried_with_growing_pauses_until_it_succeeds() {
        for step in [Step::Render, Step::Reload] {
            let mut schedule = idle();
            let mut now = seconds(0);
            for limit in [1, 2, 4, 8, 16, 32, 60, 60].map(seconds) {
                schedule.finish(step, false, now);
                let (due, next) = schedule.next().unwrap();
                assert!(next == step && (limit / 2..=limit).contains(&(due - now)));
                now = due;
            }

            schedule.finish(step, true, now);
            assert_eq!(schedule.next(), None);
        }
    }

    #[test]
    fn a_change_replaces_the_retry_of_a_rendering() {
        let mut schedule = idle();
        schedule.finish(Step::Render, false, seconds(10));
        schedule.note_change(seconds(10));
        assert_eq!(schedule.next(), Some((seconds(12), Step::Render)));
    }

    #[test]
    fn a_reload_from_before_a_restart_runs_even_if_rendering_fails() {
        let mut schedule = Schedule::new(seconds(2), 1);
        schedule.request_reload(seconds(0));
        assert_eq!(schedule.next(), Some((seconds(0), Step::Render)));

        schedule.finish(Step::Render, false, seconds(5));
        schedule.note_change(seconds(5));
        assert_eq!(schedule.next(), Some((seconds(0), Step::Reload)));
    }
}
