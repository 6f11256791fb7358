//! Reads the keys that one user may read, and follows their changes.
//!
//! Start with [`Follower`] for v3, and with [`v2::follow`].

pub(crate) mod alignment;
mod evidence;
mod load;
mod position;
pub(crate) mod read;
mod source;
pub(crate) mod v2;
mod v3;
mod watch;

use std::time::Duration;

pub use position::Position;
pub use source::Source;
pub(crate) use source::{CALL_MAX, is_refusal, reason};
pub use v3::{Follower, Subscriber};

fn random_below(limit: Duration) -> Duration {
    limit / 1_024 * fastrand::u32(..1_024)
}
