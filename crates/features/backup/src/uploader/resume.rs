//! Resumes uploads from the WAL, after a restart or an overflow of the entries in memory.
//!
//! The driver keeps the WAL from [`Uploader::position`] on, and stores the waypoints for the next
//! process. Lost waypoints make times less precise; lost entries leave a gap.

use super::{Now, Uploader};
use crate::Waypoint;
use crate::backlog::Backlog;
use crate::waypoints::Waypoints;

impl Uploader {
    /// Takes the waypoints of the previous process. Call it before any other method.
    pub fn recall(&mut self, stored: impl IntoIterator<Item = Waypoint>) {
        self.waypoints = Waypoints::default();
        for waypoint in stored {
            self.recalled = waypoint.at.index;
            self.waypoints.push(waypoint);
        }
        self.waypoints.push(Waypoint::detached(self.tail.last));
    }

    /// The waypoints after `index` whose entries await upload.
    pub fn waypoints_after(&self, index: u64) -> impl Iterator<Item = &Waypoint> {
        self.waypoints.after(index)
    }

    /// The index after which uploads continue, or 0 if it is unknown.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.position
    }

    /// A follower calls this with the leader's position.
    pub fn set_position(&mut self, index: u64) {
        self.position = index;
        self.waypoints.forget_through(index);
    }

    /// Whether a follower should ask for the leader's position. In an idle cluster it need not.
    #[must_use]
    pub fn awaits_upload(&self) -> bool {
        self.tail.changed > self.position || self.tail.bytes > 2 * self.options.sizes.segment_bytes
    }

    /// `None`: the next upload comes from memory.
    pub(super) fn next_backlog(&mut self, now: Now) -> Option<Backlog> {
        loop {
            let after = self.state.cursor()?.sent;
            if after.index >= self.tail.start.index.max(self.recalled) {
                return None;
            }
            // Decoded entries take several times their size.
            let bytes_max = self.options.sizes.segment_bytes as u64 / 2;
            let points = self
                .waypoints
                .next_segment(after.index, self.tail.last.index, bytes_max);
            if self.options.settings.reads_wal && !points.is_empty() {
                return Some(Backlog { after, points });
            }
            self.abandon_backlog(now);
        }
    }

    /// Continues from memory, or else from the newest full backup, or else with a new one.
    pub(super) fn abandon_backlog(&mut self, now: Now) {
        let cursor = self.state.cursor_mut().expect("it is uploading");
        if self.uploads.failures == 0 {
            self.uploads.not_before = 0;
        }
        if cursor.sent.index >= self.tail.start.index {
            self.recalled = 0;
            return;
        }
        let (was_streaming, good) = (cursor.is_streaming(), cursor.restorable);
        cursor.skip(cursor.sent.index + 1, &self.tail);
        if was_streaming && !cursor.is_streaming() {
            self.fell_behind(good, now);
        } else {
            // The next listing reports the gap.
            self.schedule.tidy_soon(now);
        }
    }
}
