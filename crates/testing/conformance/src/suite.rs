//! The settings that suites share.
//!
//! A test that lacks a program or a privilege fails. It is never skipped, because the test runner
//! would count it as passed.

use std::io::Write;
use std::path::PathBuf;

/// Prints a line that `cargo test` shows even for a passing test. `scripts/test.sh` shows it with
/// `--no-capture`.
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

/// `QUORATE_SEED`, which the long tests choose at random, or a fixed seed. The caller prints it.
pub fn seed() -> u64 {
    number("QUORATE_SEED", 1)
}

/// The directory that the tests of one run share. Only `scripts/test.sh` provides it, so it also
/// shows that the test has private network and mount namespaces.
pub fn run_dir() -> Result<PathBuf, String> {
    let dir = std::env::var_os("QUORATE_RUN_DIR").map(PathBuf::from);
    dir.ok_or_else(|| "run this test with scripts/test.sh".to_owned())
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
