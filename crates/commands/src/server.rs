//! `quorate server`, the default command: runs a member or the v2 proxy.

mod daemon;
mod image_user;
mod v2_proxy;

use std::process::ExitCode;

use crate::Allocator;

/// Opens the log, logs the notes about the configuration, and runs the member or the v2 proxy.
pub(crate) fn serve(
    allocator: Allocator,
    config: config::Config,
    notes: &[config::Note],
) -> ExitCode {
    if let Err(why) = image_user::resume(&config) {
        eprintln!("{why}");
        return ExitCode::FAILURE;
    }
    (allocator.return_memory_at_rest)(config.memory_limit);
    let log = match logging::Logger::open(&config.log) {
        Ok(log) => log,
        Err(why) => {
            eprintln!("cannot open the log: {why}");
            return ExitCode::FAILURE;
        }
    };
    log.install();
    for note in notes {
        log.note(note);
    }
    for line in config.not_yet() {
        log.note(&config::Note::new(config::Level::Warn, line));
    }
    match lifecycle::is_proxy(&config) {
        Ok(false) => daemon::run(&config),
        Ok(true) => v2_proxy::run(&config),
        Err(why) => fatal(why),
    }
}

/// Logs the reason for the end of the process.
#[track_caller]
fn fatal(why: String) -> ExitCode {
    logging::note(&config::Note::new(config::Level::Fatal, why));
    ExitCode::FAILURE
}
