//! Reads the keys that one user may read, and follows their changes.
//!
//! Start with [`Follower`] for v3. `v2` feeds the mirror directly.

pub(crate) mod alignment;
mod position;
pub(crate) mod read;
mod source;
pub(crate) mod v2;
mod v3;
mod watch;

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

pub use position::Position;
pub use source::Source;
pub(crate) use source::{CALL_MAX, HEARTBEAT, is_refusal, reason};
pub use v3::{Follower, Subscriber, Update};

fn random_below(limit: Duration) -> Duration {
    limit / 1_024 * (RandomState::new().hash_one(()) % 1_024) as u32
}
