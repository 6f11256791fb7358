//! A follower's checks that it could take over the uploads.
//!
//! Every leader uploads the first entry of its term. A directory that lacks the current term is
//! therefore not the one that the leader writes, or the leader's uploads fail. The follower warns,
//! and leaves a [`Kind::Stale`] marker so that a restore does not take old data for the newest.

use super::schedule::backoff_ms;
use super::timeline::Choice;
use super::{Now, REMIND_MS, State, Uploader, UploaderEvent};
use crate::jobs::Work;
use crate::{DAY_MS, HOUR_MS, Inventory, Kind, StoreError, Timeline};

/// Delay of the first check in a term. It doubles after each failure, up to [`REMIND_MS`].
const DELAY_MS: u64 = 2_000;
/// A failure that may be transient is reported when it has occurred this often in a row.
const FAILURES_TO_REPORT: u32 = 3;
const NOT_SHARED: &str = "the backup directory has no upload of the current leader. Either it is not \
    shared between the machines, or the leader does not upload. Use shared storage or a bucket, and \
    check the leader's log";

#[derive(Default)]
pub(super) struct Standby {
    /// The term that is checked.
    term: Option<u64>,
    check_at: u64,
    failures: u32,
    /// A marker that waits for its upload.
    marker: Option<(Timeline, Kind)>,
    pub(super) last_error: Option<String>,
}

impl Uploader {
    pub(super) fn next_check(&mut self, now: Now) -> Option<Work> {
        let (is_sole_member, term) = (self.is_sole_member(), Some(self.tail.last.term));
        let standby = self.state.standby();
        if standby.term != term {
            (standby.term, standby.check_at) = (term, now.mono_ms + DELAY_MS);
            standby.failures = 0;
        }
        if let Some((timeline, kind)) = standby.marker.take() {
            return Some(Work::Mark(timeline, kind));
        }
        let lists = self.options.is_directory;
        (now.mono_ms >= standby.check_at && !is_sole_member).then_some(Work::Check { lists })
    }

    pub(super) fn checked(&mut self, outcome: Result<Option<Inventory>, StoreError>, now: Now) {
        let is_denied = outcome.as_ref().is_err_and(StoreError::is_refusal);
        let failure = match outcome {
            Ok(Some(inventory)) => self.compare_directory(&inventory).err(),
            Ok(None) => None,
            Err(why) => Some(why.message),
        };
        let standby = self.state.standby();
        let Some(why) = failure else {
            let pause_ms = if self.options.is_directory {
                HOUR_MS
            } else {
                DAY_MS
            };
            (standby.check_at, standby.failures) = (now.mono_ms + pause_ms, 0);
            self.events
                .extend(standby.last_error.take().map(|_| UploaderEvent::Recovered));
            return;
        };
        standby.check_at =
            now.mono_ms + backoff_ms((DELAY_MS, REMIND_MS), standby.failures, self.options.salt);
        standby.failures += 1;
        if is_denied || standby.failures >= FAILURES_TO_REPORT {
            standby.last_error = Some(why.clone());
            self.remind(UploaderEvent::Unusable(why), now);
        }
    }

    fn compare_directory(&mut self, inventory: &Inventory) -> Result<(), String> {
        let term = self.state.standby().term.expect("a check has run");
        let mut timelines = inventory.timelines.iter();
        let newest =
            timelines.rfind(|(timeline, _)| timeline.cluster_id == self.options.cluster_id);
        let own = match self.choose_timeline(inventory) {
            Choice::Continue(timeline) => inventory.timelines.get_key_value(&timeline),
            // Also if this follower has not applied the newest upload yet.
            _ => None,
        };
        let mut tips = own
            .iter()
            .chain(&newest)
            .filter_map(|(_, history)| history.tip());
        if term == 0 || tips.any(|tip| tip.term >= term) {
            return Ok(());
        }
        if let Some((timeline, history)) = own
            && history.restorable().is_some()
            && !history.is_stale()
            && (self.options.recipients != 0 || !matches!(history.encryption(), Some((true, _))))
        {
            let index = self.tail.last.index;
            self.state.standby().marker = Some((*timeline, Kind::Stale { index, term }));
        }
        Err(NOT_SHARED.to_owned())
    }
}

impl State {
    fn standby(&mut self) -> &mut Standby {
        match self {
            State::Follower(standby) => standby,
            _ => unreachable!("only a follower checks, and an election changes the epoch"),
        }
    }
}
