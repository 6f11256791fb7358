//! Bounds the backlog: the entries between their acceptance and the start of their checkpoint.
//!
//! Each entry is in memory several times until that checkpoint ends. One limit covers all stages, so
//! it holds whether the WAL, the quorum, the apply worker or the checkpoint is slow. At the limit,
//! proposals wait and a leader's entries are dropped. The backlog drains without any new entry.

use proto::raftpb::{Message, MessageType};

use super::Replica;

impl Replica {
    /// Lowers [`super::Config::backlog_bytes_max`] to `bytes`, until the next call.
    pub fn limit_backlog(&mut self, bytes: u64) {
        self.backlog_limit = bytes.min(self.config.backlog_bytes_max);
    }

    /// Replaces the limits on the log in memory and [`super::Config::held_bytes_max`].
    pub fn limit_log(&mut self, spare: u64, lacked: u64, held: u64) {
        self.config.log_limits.spare = spare;
        self.config.log_limits.lacked = lacked;
        self.config.held_bytes_max = held;
    }

    /// Replaces [`super::Config::checkpoint_bytes`], and the limit on the WAL for a recovering
    /// follower if there is a new one.
    pub fn limit_wal(&mut self, checkpoint: u64, recovering: Option<u64>) {
        self.config.checkpoint_bytes = checkpoint;
        if let Some(bytes) = recovering {
            self.config.log_limits.recovering = bytes;
        }
    }

    /// Bytes left in the backlog. While there are any, it takes a message of any size.
    pub fn backlog_room(&self) -> u64 {
        let bytes = self.core.held_bytes() + self.unapplied_bytes + self.checkpoint.lag_bytes();
        self.backlog_limit.saturating_sub(bytes)
    }

    pub(super) fn is_backlog_full(&self) -> bool {
        self.backlog_room() == 0
    }

    /// Whether to drop an append, as if the network had lost it. The leader sends it again. Even an
    /// empty one costs memory if its response has to wait for the disk.
    pub(super) fn must_drop(&self, message: &Message) -> bool {
        if message.r#type() != MessageType::MsgApp {
            return false;
        }
        if message.entries.is_empty() {
            self.is_backlog_full() && self.core.has_unwritten_entries()
        } else {
            self.is_backlog_full() || self.is_ahead_of_checkpoints()
        }
    }
}
