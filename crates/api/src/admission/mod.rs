//! The limits on clients.

pub mod arriving;
pub mod refused;
pub mod room;
pub mod turns;
