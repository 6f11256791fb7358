//! Repairs corrupt data with copies from other members, over the peer port.

pub mod fetch;
pub mod protocol;
pub(super) mod serve;
