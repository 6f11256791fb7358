//! The settings that suites share.
//!
//! A test that lacks a program or a privilege fails. It is never skipped, because the test runner
//! would count it as passed.

use std::io::Write;

/// Prints a line from a passing test. The test runner hides the `println!` output of passing tests,
/// but not this.
pub fn note(line: &str) {
    let _ = writeln!(std::io::stderr(), "{line}");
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

/// `QUORATE_SEED`, or the seed that CI derives from the commit, or a new one. The caller prints it.
pub fn seed() -> u64 {
    let clock = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .map_or(1, |d| d.as_millis() as u64);
    let default = number("QUORATE_COMMIT_SEED", clock);
    number("QUORATE_SEED", default % 1_000_000_007)
}

/// A seeded random number generator (SplitMix64), the same on every platform.
pub struct Rng(pub u64);

impl Rng {
    /// The next 64 bits.
    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `bound`, which must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.next_u64() % bound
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

/// `let x = need!("suite", expr)`: the value of an `Ok`. An `Err` fails the test.
#[macro_export]
macro_rules! need {
    ($suite:expr, $found:expr) => {
        match $found {
            Ok(found) => found,
            Err(reason) => panic!("{} cannot run: {reason}", $suite),
        }
    };
}
