//! The limits on clients.

pub mod body_limit;
pub mod fair_queue;
pub mod refused;
pub mod response_budget;
