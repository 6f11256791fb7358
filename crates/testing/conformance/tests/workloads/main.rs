//! The suites that keep a core busy and have no short time limit: random operations, clusters under
//! load, and clients that are slow to start.
#![cfg(target_os = "linux")]
#![allow(unreachable_pub, reason = "a test program has no interface")]

mod arm64;
mod chart;
mod clients;
mod console;
mod difftest;
mod edge;
mod examples;
mod kill;
mod large_events;
mod large_responses;
mod mixed;
mod operator;
mod site;
mod snapshot_corruption;
