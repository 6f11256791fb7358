//! The settings of a bucket: variables under their usual names, and a file that overrides them.

mod file;
pub(crate) mod names;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::location::Cloud;
use crate::read_text;
pub use file::read_variables;

/// The sources of credentials.
#[derive(Clone, Default)]
pub struct Access {
    /// The environment.
    pub variables: Vec<(String, String)>,
    pub file: Option<PathBuf>,
    /// Whether the cloud's metadata address may be asked.
    pub uses_metadata: bool,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

/// The reaction to a setting that cannot be obeyed.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Strictness {
    #[default]
    Strict,
    /// Ignores it, unless it may concern the destination or encryption.
    Lenient,
}

/// Values by names in lower case, with the cloud's prefix. It has no `Debug`, so that it can't be logged.
#[derive(Default)]
pub(crate) struct Settings(pub(crate) BTreeMap<String, String>, Strictness);

impl Cloud {
    pub(crate) fn prefix(self) -> &'static str {
        match self {
            Cloud::S3 => "aws_",
            Cloud::Google => "google_",
            Cloud::Azure => "azure_",
        }
    }

    /// The variables that most people want.
    pub(crate) fn usual_variables(self) -> &'static str {
        match self {
            Cloud::S3 => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            Cloud::Google => "GOOGLE_APPLICATION_CREDENTIALS",
            Cloud::Azure => "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
        }
    }
}

/// Names of the clouds' own tools, and the library's for them.
const ALIASES: [(&str, &str); 4] = [
    ("aws_addressing_style", "aws_s3_addressing_style"),
    ("aws_ec2_metadata_service_endpoint", "aws_metadata_endpoint"),
    ("azure_storage_account", "azure_storage_account_name"),
    ("azure_storage_key", "azure_storage_account_key"),
];

/// The settings without the cloud's prefix. A later one overrides an earlier one.
const PROXY_NAMES: [&str; 4] = ["https_proxy", "HTTPS_PROXY", "no_proxy", "NO_PROXY"];

impl Settings {
    pub(crate) fn read(
        cloud: Cloud,
        access: &Access,
        strictness: Strictness,
    ) -> Result<Settings, String> {
        let mut settings = Settings(BTreeMap::new(), strictness);
        for (name, value) in &access.variables {
            if name.to_ascii_lowercase().starts_with(cloud.prefix()) {
                settings.set(name, value);
            }
        }
        for wanted in PROXY_NAMES {
            for (name, value) in access.variables.iter().filter(|(name, _)| name == wanted) {
                settings.set(name, value);
            }
        }
        settings.check_variables()?;
        let shared = settings.get("aws_shared_credentials_file");
        let shared = shared.filter(|_| !settings.has("aws_access_key_id"));
        if let Some(path) = access.file.clone().or(shared.map(PathBuf::from)) {
            let added = settings.add(cloud, &read_text(&path)?);
            added.map_err(|why| format!("{}: {why}", path.display()))?;
        } else if settings.has("aws_profile")
            && settings
                .first(&["aws_access_key_id", "aws_role_arn", "aws_config_file"])
                .is_none()
        {
            return Err("AWS_PROFILE needs a credentials file or AWS_SHARED_CREDENTIALS_FILE; ~/.aws is not read".to_owned());
        }
        settings.add_config_file()?;
        if strictness == Strictness::Lenient {
            names::drop_harmless(&mut settings);
        }
        // The library also prefers a service account.
        if settings
            .0
            .keys()
            .any(|name| name.starts_with("google_service_account"))
        {
            settings.0.remove("google_application_credentials");
        }
        Ok(settings)
    }

    fn check_variables(&self) -> Result<(), String> {
        let is_word = |name: &str| {
            is_secret(name) && names::is_known(name) && name != "google_service_account_key"
        };
        match self
            .0
            .iter()
            .find(|(name, value)| is_word(name) && !file::is_bare(value))
        {
            Some((name, _)) => Err(format!(
                "{} contains a quote, a comment or a line break; remove that, or quote the value in the credentials file",
                name.to_ascii_uppercase()
            )),
            None => Ok(()),
        }
    }

    /// Adds defaults from `AWS_CONFIG_FILE`. As in AWS's tools, the file need not exist.
    fn add_config_file(&mut self) -> Result<(), String> {
        let path = self.get("aws_config_file").map(Path::new);
        let Some(path) = path.filter(|path| path.try_exists().unwrap_or(true)) else {
            return Ok(());
        };
        let defaults = file::parse(Cloud::S3, &read_text(path)?, self.profile(), self.1);
        let defaults = defaults.map_err(|why| format!("{}: {why}", path.display()))?;
        let explicit = std::mem::replace(self, defaults);
        if explicit.has("aws_default_region") {
            self.0.remove("aws_region");
        }
        // As in AWS's tools, an explicit key takes precedence over the role of a profile.
        if explicit.has("aws_access_key_id") {
            self.0.remove("aws_source_profile");
            self.0.remove("aws_credential_source");
        }
        self.override_with(explicit);
        Ok(())
    }

    fn override_with(&mut self, mut other: Settings) {
        // A token belongs to its key.
        if other.has("aws_access_key_id") {
            self.0.remove("aws_session_token");
        }
        self.0.append(&mut other.0);
    }

    fn profile(&self) -> &str {
        self.get("aws_profile").unwrap_or("default")
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The value of the first of `names` that is set.
    pub(crate) fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }

    pub(crate) fn flag(&self, name: &str) -> Option<bool> {
        self.get(name).and_then(parse_bool)
    }

    /// Whether the setting has any value other than false.
    pub(crate) fn is_on(&self, name: &str) -> bool {
        self.flag(name).unwrap_or(self.has(name))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(crate) fn set(&mut self, name: &str, value: &str) {
        if !value.trim().is_empty() {
            self.0.insert(canonical(name), value.trim().to_owned());
        }
    }

    /// Takes a file of variables, Amazon's file of profiles, or Google's key. Errors show no part of it.
    pub(crate) fn add(&mut self, cloud: Cloud, text: &str) -> Result<(), String> {
        if cloud == Cloud::Google && text.trim_start().starts_with('{') {
            self.0.retain(|name, _| !name.contains("service_account"));
            self.set("google_service_account_key", text);
            return Ok(());
        }
        let profile = self.profile();
        let found = file::parse(cloud, text, profile, self.1)?;
        if found.0.is_empty() {
            let wanted = cloud.usual_variables();
            return Err(match cloud {
                Cloud::S3 => format!(
                    "it has no settings, or none for the profile {profile:?}; add {wanted}, or select a profile with AWS_PROFILE"
                ),
                _ => format!("it has no settings; add {wanted}"),
            });
        }
        self.override_with(found);
        Ok(())
    }

    /// The values that must never be shown.
    pub(crate) fn secrets(&self) -> Vec<String> {
        let secrets = self.0.iter().filter(|(name, _)| is_secret(name));
        secrets.map(|(_, value)| value.clone()).collect()
    }
}

fn canonical(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    let alias = ALIASES.iter().find(|(alias, _)| *alias == name);
    alias.map_or(name, |(_, ours)| (*ours).to_owned())
}

fn is_secret(name: &str) -> bool {
    ["key", "secret", "token"]
        .iter()
        .any(|word| name.contains(word))
        && !name.ends_with("_file")
}

/// Accepts the same words as the library.
pub(crate) fn parse_bool(value: &str) -> Option<bool> {
    match value.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// Parses `90`, `90s` or `5m`.
pub(crate) fn parse_timeout(value: &str) -> Option<Duration> {
    let (number, unit) = match value.strip_suffix('m') {
        Some(minutes) => (minutes, 60),
        None => (value.strip_suffix('s').unwrap_or(value), 1),
    };
    let number: u16 = number.parse().ok()?;
    (number > 0).then(|| Duration::from_secs(u64::from(number) * unit))
}
