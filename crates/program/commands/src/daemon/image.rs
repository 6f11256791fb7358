//! Behavior that only the container image has, in place of an entrypoint script.

mod bitnami;
mod health_check;
mod shell;
mod user;
mod volumes;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use config::{Config, IMAGE_USER_VARIABLE, LogRecord};
use storage::datadir::Layout;
use storage::disk::OsDisk;

use volumes::Volumes;

/// Returns `None` outside the image.
fn user_id() -> Option<u32> {
    std::env::var(IMAGE_USER_VARIABLE).ok()?.parse().ok()
}

/// Selects the member's data and user, and returns the notes to log. Must run while the process
/// has one thread.
pub(super) fn prepare(config: &mut Config) -> Result<Vec<LogRecord>, String> {
    let Some(id) = user_id() else {
        return Ok(Vec::new());
    };
    let volumes = Volumes::read();
    let mut notes = volumes.resolve(config)?;
    bitnami::locate_data(config)?;
    volumes.check_unused_member(&config.data_dir)?;
    notes.extend(volumes.warnings(config));
    user::resume(config, id)?;
    bitnami::become_owner(config)?;
    bitnami::restore_snapshot(config)?;
    Ok(notes)
}

/// An unreadable directory counts as having data.
fn may_have_data(dir: &Path) -> bool {
    let found = Layout::new(dir, None).has_member(&OsDisk);
    found.unwrap_or_else(|why| why.kind() != ErrorKind::NotADirectory)
}

/// Runs the program that a link of the image stands for. Returns `None` for any other name.
pub(crate) fn run_link(name: &str, args: &[OsString]) -> Option<ExitCode> {
    user_id()?;
    let command = match name {
        "healthcheck.sh" => health_check::command(),
        "sh" | "bash" => shell::command(args),
        _ => return None,
    };
    let failure = command.map_or_else(
        |why| why,
        |mut command| {
            let why = command.exec();
            format!("cannot run {}: {why}", command.get_program().display())
        },
    );
    eprintln!("{failure}");
    Some(ExitCode::FAILURE)
}

fn tool(name: &str) -> Command {
    Command::new(format!("/usr/local/bin/{name}"))
}
