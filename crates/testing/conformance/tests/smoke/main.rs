//! One short test of each feature, on real processes.
//!
//! Plain `cargo test` runs these with a debug build. They must need no root, no program but the
//! server, and at most 256 open files. The other test programs have the details and the bad input.
#![cfg(target_os = "linux")]

mod api;
mod clusters;
mod proxies;
mod recovery;

use conformance::cluster::{Cluster, Parameters, Plan};
use conformance::ctl::CommandOutput;

/// A fixed number of concurrent tests bounds the open files, whatever the number of cores.
///
/// Cargo has no such setting for one program, and the test runner reads only its environment. So the
/// variable is set before `main`. `--test-threads` overrides it.
#[allow(unsafe_code)]
#[used]
#[unsafe(link_section = ".init_array")]
static SET_TEST_THREADS: extern "C" fn() = {
    extern "C" fn set() {
        // SAFETY: before `main` the process has one thread.
        unsafe { std::env::set_var("RUST_TEST_THREADS", "4") };
    }
    set
};

#[test]
fn the_number_of_test_threads_is_set() {
    assert_eq!(std::env::var("RUST_TEST_THREADS").as_deref(), Ok("4"));
}

fn plan(parameters: Parameters) -> Plan {
    Plan::with(parameters).wait_percent(20)
}

fn start(parameters: Parameters) -> Cluster {
    plan(parameters).start().expect("the cluster starts")
}

fn single() -> Cluster {
    start(Parameters::plain(1))
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in:\n{text}");
}

/// The output of a command that must have succeeded.
#[track_caller]
fn ok(answer: CommandOutput) -> String {
    assert_eq!(answer.code, 0, "{answer:?}");
    answer.out
}
