//! `quorate-fleet`: the cost of service discovery on thousands of hosts. `docs/reference/performance.md` has the
//! method and the results.
//!
//! It is no section of `quorate-bench`, because its simulated hosts link the product's client.
//! Start with `measure::run`.

#[cfg(target_os = "linux")]
mod agents;
#[cfg(target_os = "linux")]
mod hosts;
#[cfg(target_os = "linux")]
mod measure;

use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    let result = measure::run(&clap::Parser::parse());
    #[cfg(not(target_os = "linux"))]
    let result = Err::<ExitCode, _>("this program requires Linux");
    result.unwrap_or_else(|error| {
        eprintln!("quorate-fleet: {error:#}");
        ExitCode::FAILURE
    })
}
