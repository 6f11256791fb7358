//! The steps that `quorate recover` shares with a forced start.

mod witness_check;

pub use witness_check::{Objection, WitnessCheck};
