//! What suites share: their settings, and the line that says why one did not run.
//!
//! With only the Rust toolchain, most peers and clients are missing. A suite then passes and prints
//! `SKIPPED <suite>: <reason>`. With `QUORATE_REQUIRE_ALL=1`, as in CI, it fails instead. So "all
//! passed" never hides an empty run, and CI needs root, for namespaces and mounts.

use std::io::Write;

/// Prints why `suite` does not run. Panics if `QUORATE_REQUIRE_ALL` is set.
pub fn skip(suite: &str, reason: &str) {
    assert!(
        !required(),
        "{suite} could not run, and QUORATE_REQUIRE_ALL is set: {reason}"
    );
    note(&format!("SKIPPED {suite}: {reason}"));
}

/// Prints a line from a passing test. The test runner hides the `println!` output of passing tests,
/// but not this.
pub fn note(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
}

/// Whether a skipped suite is a failure.
pub fn required() -> bool {
    std::env::var_os("QUORATE_REQUIRE_ALL").is_some_and(|value| value == "1")
}

/// The number in environment variable `name`, or `default`. Panics if the value is not a number.
pub fn number(name: &str, default: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text
            .parse()
            .unwrap_or_else(|_| panic!("{name}={text} is not a number")),
        Err(_) => default,
    }
}

/// A new seed for each run, or the one in `QUORATE_SEED`. The caller prints it.
pub fn seed() -> u64 {
    let clock = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(1, |d| d.as_millis() as u64);
    number("QUORATE_SEED", clock % 1_000_000_007)
}

/// A small deterministic generator (SplitMix64), the same on every platform.
pub struct Dice(pub u64);

impl Dice {
    /// The next 64 bits.
    pub fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `bound`, which must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.roll() % bound
    }
}

/// Sets how many tests of this test program run at once. `--test-threads` overrides it.
///
/// Cargo has no such setting for one program, and the test runner reads only its environment. So the
/// variable is set before `main`.
#[macro_export]
macro_rules! test_threads {
    ($count:literal) => {
        #[used]
        #[unsafe(link_section = ".init_array")]
        static SET_TEST_THREADS: extern "C" fn() = {
            extern "C" fn set() {
                // SAFETY: before `main` the process has one thread.
                unsafe { std::env::set_var("RUST_TEST_THREADS", stringify!($count)) };
            }
            set
        };

        #[test]
        fn the_number_of_test_threads_is_set() {
            let threads = std::env::var("RUST_TEST_THREADS");
            assert_eq!(threads.as_deref(), Ok(stringify!($count)));
        }
    };
}

/// `let x = need!("suite", expr)`: the value of an `Ok`. For an `Err`, prints why the suite is
/// skipped and returns from the test.
#[macro_export]
macro_rules! need {
    ($suite:expr, $found:expr) => {
        match $found {
            Ok(found) => found,
            Err(reason) => {
                $crate::suite::skip($suite, &reason.to_string());
                return;
            }
        }
    };
}
