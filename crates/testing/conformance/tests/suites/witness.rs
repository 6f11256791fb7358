//! Two members and a witness, with real processes. The simulator has the rare orders of events.

mod bad_input;
mod commands;
mod histories;
mod lasting_faults;
mod operations;
