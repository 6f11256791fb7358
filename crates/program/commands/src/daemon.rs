//! Runs a member or the v2 proxy as this process, for `quorate server`, `init` and `join`.

pub(crate) mod image;
mod member;
mod v2_proxy;

use std::process::ExitCode;

use crate::Allocator;

/// Opens the log, logs the notes about the configuration, and runs the member or the v2 proxy.
pub(crate) fn serve(
    allocator: Allocator,
    mut config: config::Config,
    notes: &[config::LogRecord],
) -> ExitCode {
    let image_notes = match image::prepare(&mut config) {
        Ok(notes) => notes,
        Err(why) => {
            eprintln!("{why}");
            return ExitCode::FAILURE;
        }
    };
    (allocator.return_memory_at_rest)(config.memory_limit);
    let log = match logging::Logger::open(&config.log) {
        Ok(log) => log,
        Err(why) => {
            eprintln!("cannot open the log: {why}");
            return ExitCode::FAILURE;
        }
    };
    log.install();
    for note in notes.iter().chain(&image_notes) {
        log.note(note);
    }
    for line in config.not_yet() {
        log.note(&config::LogRecord::new(config::Level::Warn, line));
    }
    if let Some(text) = config::build_warning() {
        log.note(&config::LogRecord::new(config::Level::Warn, text));
    }
    match lifecycle::is_proxy(&config) {
        Ok(false) => member::run(&config),
        Ok(true) => v2_proxy::run(&config),
        Err(why) => fatal(why),
    }
}

/// Logs the reason for the end of the process.
#[track_caller]
fn fatal(why: String) -> ExitCode {
    logging::note(&config::LogRecord::new(config::Level::Fatal, why));
    ExitCode::FAILURE
}
