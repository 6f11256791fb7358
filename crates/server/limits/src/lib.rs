//! The limits that all threads of a member share, and the errors with which requests fail.
//!
//! Start with [`Overload`], which lists every limit. `api::admission` applies them to requests.
//! [`Share`] lists every part of the memory limit, and [`decision`] has the rules that use them.

pub mod decision;
mod error;
pub mod fair_budget;
pub mod long_calls;
pub mod memory;

pub use error::{Error, Overload};
pub use machine::shares::Share;
