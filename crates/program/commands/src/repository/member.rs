//! Finds the local member whose backup options are the defaults of a command.

use std::path::Path;
use std::sync::LazyLock;

use clap::ArgMatches;
use config::{Config, Env};

use super::source::variable;
use crate::local::installation::read_config;
use crate::local::unit::Unit;
use crate::shared_flags::is_given;

/// Read once, because that runs `systemctl` and prints a notice.
static SERVICE: LazyLock<Result<Config, String>> = LazyLock::new(read_service);

/// The options of the member in `--dir`, or of the installed one if nothing else names a repository.
/// The installed member's credentials are thus used only for its own repository.
pub(super) fn config(given: &ArgMatches) -> Result<Option<Config>, String> {
    if let Ok(Some(dir)) = given.try_get_one::<String>("dir") {
        let conf = Path::new(dir).join("etcd.conf");
        return read_config(&conf, &Env::without_variables()).map(Some);
    }
    if is_given(given, "from") || variable("ETCD_BACKUP_URL").is_some() {
        return Ok(None);
    }
    SERVICE.clone().map(Some)
}

fn read_service() -> Result<Config, String> {
    // Drop the `ETCD_*` variables, because any server option in this shell would replace the whole
    // file.
    let mut env = Env::of_this_process();
    env.env.retain(|(name, _)| !name.starts_with("ETCD_"));

    let unit = Unit::find();
    let service = unit.as_ref().map(Unit::options).unwrap_or_default();
    let (mut config, file) = crate::settings::of_member(&[], &env, &service)
        .map_err(|exit| (exit.stdout + &exit.stderr).trim_end().to_owned())?;
    let file = file.unwrap_or_default();
    if config.backups.url.is_empty() {
        return Err(format!("{file} does not enable backups"));
    }

    if let Some(unit) = unit.filter(|unit| unit.reads(&file))
        && let Some(path) = &mut config.backups.credentials_file
    {
        *path = Path::new(unit.working_directory()).join(&path);
    }
    eprintln!("Using the backup options from {file}.");
    Ok(config)
}
