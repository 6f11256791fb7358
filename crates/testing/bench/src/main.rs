//! The `quorate-bench` command. See `--help` and the crate's README.

use std::process::ExitCode;

fn main() -> ExitCode {
    #[cfg(target_os = "linux")]
    let result = bench::run();
    #[cfg(not(target_os = "linux"))]
    let result = Err::<ExitCode, _>("this program requires Linux");
    result.unwrap_or_else(|error| {
        eprintln!("quorate-bench: {error:#}");
        ExitCode::FAILURE
    })
}
