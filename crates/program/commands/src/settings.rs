//! Reads a member's settings for other commands, and prints their warnings.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use archive::Archive;
use config::{Config, Env, Exit, LogRecord, Service};

/// Prints each warning once, although a command may read the same settings repeatedly.
fn warn(warnings: impl IntoIterator<Item = String>) {
    static PRINTED: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

    let mut printed = PRINTED.lock().unwrap_or_else(PoisonError::into_inner);
    for warning in warnings {
        if printed.insert(warning.clone()) {
            eprintln!("warning: {}", cli::harmless(&warning));
        }
    }
}

/// Omits the lines that are already marked as routine, as a member on a terminal does.
fn warn_of(mut notes: Vec<LogRecord>) {
    notes.retain(|note| note.clone().routine() != *note);
    warn(notes.iter().filter_map(config::warning_text));
}

/// See [`config::read_for_tool`]. Every command reads a member's options through this function, so
/// each of them can use exported credentials for buckets.
pub(crate) fn of_member(
    args: &[String],
    env: &Env<'_>,
    service: &Service,
) -> Result<(Config, Option<String>), Exit> {
    let (mut config, file, notes) = config::read_for_tool(args, env, service)?;
    warn_of(notes);
    add_exported(&mut config.backups.variables, Env::of_this_process().env);
    Ok((config, file))
}

/// Adds the `exported` variables that the member's `own` ones do not set.
fn add_exported(own: &mut Vec<(String, String)>, mut exported: Vec<(String, String)>) {
    let is_set = |wanted: &str| own.iter().any(|(name, _)| name == wanted);
    // A token belongs to its key.
    let has_key = is_set("AWS_ACCESS_KEY_ID");
    exported.retain(|(name, _)| !(is_set(name) || has_key && name == "AWS_SESSION_TOKEN"));
    own.extend(exported);
}

/// Reads `flags` and the `ETCD_BACKUP_*` variables, as a member in `data_dir` would.
pub(crate) fn of_backups(mut flags: Vec<String>, data_dir: &str) -> Result<Config, String> {
    flags.push(format!("--data-dir={data_dir}"));
    let mut env = Env {
        default_host: &|| None,
        ..Env::of_this_process()
    };
    let variables = env.env.clone();
    env.env.retain(|(name, _)| concerns_backups(name));

    let (mut config, notes) =
        config::read_embedded(&[], &flags, &env).map_err(|all| all.join("; "))?;
    warn_of(notes);
    config.backups.variables = variables;
    Ok(config)
}

/// Includes misspelled names, so that they get a warning.
fn concerns_backups(variable: &str) -> bool {
    let Some(name) = variable.strip_prefix("ETCD_") else {
        return false;
    };
    let first_word = name.split('_').next().unwrap_or(name);
    name.starts_with("BACKUP")
        || name.contains("RECIPIENT")
        || strsim::osa_distance(first_word, "BACKUP") <= 1
}

/// For a command that uses only some of these variables, so that a mistake need not stop it.
pub(crate) fn check_backup_variables() {
    warn(of_backups(Vec::new(), ".").err());
}

pub(crate) fn check_archive(archive: &Archive) -> Result<(), String> {
    warn(archive.check_settings()?.map(str::to_owned));
    Ok(())
}
