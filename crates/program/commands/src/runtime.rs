//! Runs the asynchronous part of a command.

use std::pin::Pin;

use cli::CommandError;

/// Runs `work` on this thread, with a log on standard error.
pub(crate) fn with_log(
    work: impl Future<Output = Result<(), CommandError>>,
) -> Result<(), CommandError> {
    let log = logging::Logger::open(&logging::LogConfig::default());
    log.map_err(|why| format!("cannot open the log: {why}"))?
        .install();
    block_on(work)
}

/// Runs `work` on this thread.
pub(crate) fn block_on<T>(
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    // Erased, so that the runtime is compiled once for each result type.
    let work: Pin<Box<dyn Future<Output = _>>> = Box::pin(work);
    transport::runtime()?.block_on(work)
}
