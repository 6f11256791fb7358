//! `quorate-fleet`: the cost of service discovery, on thousands of hosts and for one lookup.
//! `docs/reference/performance.md` has the method and the results.
//!
//! It is no section of `quorate-bench`, because its simulated hosts link the product's client.
//! Start with `measure::run` and `lookups::run`.

#[cfg(target_os = "linux")]
mod agent;
#[cfg(target_os = "linux")]
mod enrollment;
#[cfg(target_os = "linux")]
mod host;
#[cfg(target_os = "linux")]
mod lookups;
#[cfg(target_os = "linux")]
mod measure;
#[cfg(target_os = "linux")]
mod members;
#[cfg(target_os = "linux")]
mod observer;
#[cfg(target_os = "linux")]
mod process;

use std::process::ExitCode;

/// Benchmarks of service discovery. Run them through scripts/isolate.sh
#[cfg(target_os = "linux")]
#[derive(clap::Parser)]
enum Benchmark {
    Hosts(measure::Settings),
    Lookups(lookups::Settings),
}

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    let result = match clap::Parser::parse() {
        Benchmark::Hosts(settings) => measure::run(&settings),
        Benchmark::Lookups(settings) => lookups::run(&settings),
    };
    #[cfg(not(target_os = "linux"))]
    let result = Err::<ExitCode, _>("this program requires Linux");
    result.unwrap_or_else(|error| {
        eprintln!("quorate-fleet: {error:#}");
        ExitCode::FAILURE
    })
}
