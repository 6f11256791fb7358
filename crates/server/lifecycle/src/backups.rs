//! Validates the backup options. Sends no request, so an unreachable repository never blocks
//! startup.

use std::path::{Path, absolute};

use archive::{Access, Archive, Location, Recipient};
use config::Config;
use member::backups::Settings;
use services::OptionError;
use storage::datadir::Layout;

/// Validates the backup options. `None`: backups are off.
pub fn settings(config: &Config) -> Result<Option<Settings>, OptionError> {
    let given = &config.backups;
    if given.url.is_empty() || unusable_key(config).is_some() {
        return Ok(None);
    }

    let of_url = |why| OptionError("backup-url", why);
    let location = Location::parse(&given.url).map_err(of_url)?;
    if let Location::Directory(folder) = &location {
        // The working directory of a service is its data directory, or the root.
        if folder.is_relative() {
            let why = "expected an absolute path, or a URL such as s3://BUCKET/PATH";
            return Err(of_url(why.to_owned()));
        }
        if is_within(folder, &config.data_dir) {
            let why = "backups inside the data directory would be lost with it; use another path";
            return Err(of_url(why.to_owned()));
        }
    }

    let recipients = Recipient::read_all(&given.recipients);
    let recipients = recipients.map_err(|why| OptionError("backup-recipients", why))?;
    let uploader = given
        .uploader
        .map_err(|(option, why)| OptionError(option, why.to_owned()))?;

    let access = access(config);
    let (archive, mistake) = match Archive::writer(location.clone(), &access, recipients.clone()) {
        Ok(archive) => (archive, None),
        Err(why) if is_in_cluster(config) => {
            let archive = Archive::lenient_writer(location, &access, recipients);
            (archive.map_err(of_url)?, Some(why))
        }
        Err(why) => return Err(of_url(why)),
    };

    Ok(Some(Settings {
        archive,
        mistake,
        uploader,
        upload_interval: given.upload_interval.unwrap_or_default(),
        member_dir: crate::member_dir(config),
        wal_dir: Layout::new(&config.data_dir, config.wal_dir.clone()).wal_dir(),
        wal_bytes_max: given.wal_bytes_max,
    }))
}

/// The defect of a key that was given in the wrong place. It turns backups off instead of stopping
/// the member, because the last release starts with such options.
pub fn unusable_key(config: &Config) -> Option<String> {
    let given = &config.backups;
    let is_needed = given.has_misplaced_key && !given.url.is_empty();
    is_needed.then(|| Recipient::read_all(&given.recipients).err())?
}

/// Whether a cluster may depend on this member. If so, a backup error must not prevent startup.
fn is_in_cluster(config: &Config) -> bool {
    config.bootstrap.existing || crate::data_dir::inspect(config).is_ok_and(|found| found.has_data)
}

pub(super) fn access(config: &Config) -> Access {
    Access {
        variables: config.backups.variables.clone(),
        file: config.backups.credentials_file.clone(),
        uses_metadata: config.backups.uses_metadata,
    }
}

fn is_within(folder: &Path, data_dir: &Path) -> bool {
    absolute(data_dir).is_ok_and(|data_dir| folder.starts_with(data_dir))
}

#[cfg(test)]
mod tests {
    use config::{Env, Outcome};

    use super::{OptionError, settings};

    #[test]
    fn an_invalid_backup_option_is_rejected_with_its_cause() {
        for (flags, cause) in [
            ("--backup-url=backups", "absolute path"),
            ("--backup-interval=0", "at least 1s"),
            ("--backup-upload-interval=2h", "between 100ms and 1h"),
            ("--backup-keep-log=-1s", "negative"),
        ] {
            let line = format!("--backup-url=file:///backups {flags}");
            let args: Vec<_> = line.split(' ').map(String::from).collect();
            let env = Env {
                default_host: &|| None,
                ..Env::without_variables()
            };
            let Outcome::Run(config, _) = config::read(&args, &env) else {
                panic!("{line} does not parse");
            };
            let Err(OptionError(_, why)) = settings(&config) else {
                panic!("{line} is accepted");
            };
            assert!(why.contains(cause), "{line}: {why}");
        }
    }
}
