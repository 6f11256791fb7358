//! Runs a member.

#[doc(hidden)]
pub mod run;
#[doc(hidden)]
pub mod signals;
