//! The settings of a bucket: variables under their usual names, and a file that overrides them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use crate::location::Cloud;
use crate::read_text;

/// The sources of credentials.
#[derive(Clone, Default)]
pub struct Access {
    /// The environment.
    pub variables: Vec<(String, String)>,
    pub file: Option<PathBuf>,
    /// Whether the cloud's metadata address may be asked.
    pub uses_metadata: bool,
}

/// Values by names in lower case, with the cloud's prefix. It has no `Debug`, so that it can't be logged.
pub(crate) struct Settings(pub(crate) BTreeMap<String, String>);

impl Cloud {
    fn prefix(self) -> &'static str {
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
const ALIASES: [(&str, &str); 3] = [
    ("aws_ec2_metadata_service_endpoint", "aws_metadata_endpoint"),
    ("azure_storage_account", "azure_storage_account_name"),
    ("azure_storage_key", "azure_storage_account_key"),
];

/// The settings without the cloud's prefix. A later one overrides an earlier one.
const PROXY_NAMES: [&str; 4] = ["https_proxy", "HTTPS_PROXY", "no_proxy", "NO_PROXY"];

impl Settings {
    pub(crate) fn read(cloud: Cloud, access: &Access) -> Result<Settings, String> {
        let mut settings = Settings(BTreeMap::new());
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
        let shared = settings.get("aws_shared_credentials_file");
        let shared = shared.filter(|_| settings.get("aws_access_key_id").is_none());
        if let Some(path) = access.file.clone().or(shared.map(PathBuf::from)) {
            let added = settings.add(cloud, &read_text(&path)?);
            added.map_err(|why| format!("{}: {why}", path.display()))?;
        }
        Ok(settings)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    fn set(&mut self, name: &str, value: &str) {
        let name = name.to_ascii_lowercase();
        let alias = ALIASES.iter().find(|(alias, _)| *alias == name);
        let name = alias.map_or(name, |(_, ours)| (*ours).to_owned());
        if !value.trim().is_empty() {
            self.0.insert(name, value.trim().to_owned());
        }
    }

    /// Takes a file of variables, Amazon's file of profiles, or Google's key. Errors show no part of it.
    pub(crate) fn add(&mut self, cloud: Cloud, text: &str) -> Result<(), String> {
        if cloud == Cloud::Google && text.trim_start().starts_with('{') {
            self.0.retain(|name, _| !name.contains("service_account"));
            self.set("google_service_account_key", text);
            return Ok(());
        }
        let profile = self.get("aws_profile").unwrap_or("default").to_owned();
        let (mut is_wanted, mut found) = (true, Settings(BTreeMap::new()));
        for (line, number) in text.lines().map(str::trim).zip(1..) {
            if line.is_empty() || line.starts_with(['#', ';']) {
                continue;
            }
            if let Some((section, _)) = line.strip_prefix('[').and_then(|l| l.split_once(']')) {
                is_wanted = section.trim().trim_start_matches("profile ") == profile;
                continue;
            }
            let pair = line.trim_start_matches("export ").split_once('=');
            // A key in base64 may end with that sign.
            let pair = pair.filter(|(name, _)| !name.trim().contains([' ', '\t', ':']));
            let (name, value) = pair.ok_or_else(|| format!("line {number} is not NAME=VALUE"))?;
            let name = name.trim().to_ascii_lowercase();
            if is_wanted && PROXY_NAMES.contains(&&*name) {
                found.set(&name, unquoted(value.trim()));
            } else if is_wanted && !name.starts_with("etcd_") {
                // It may be the member's file of options.
                let name = name.strip_prefix(cloud.prefix()).unwrap_or(&name);
                found.set(&format!("{}{name}", cloud.prefix()), unquoted(value.trim()));
            }
        }
        if found.0.is_empty() {
            let wanted = cloud.usual_variables();
            return Err(match cloud {
                Cloud::S3 => format!(
                    "it has no settings, or none for the profile {profile:?}; write {wanted} into it, or name the profile in AWS_PROFILE"
                ),
                _ => format!("it has no settings; write {wanted} into it"),
            });
        }
        // A token belongs to its key.
        if found.get("aws_access_key_id").is_some() {
            self.0.remove("aws_session_token");
        }
        self.0.append(&mut found.0);
        Ok(())
    }

    /// The values that must never be shown.
    pub(crate) fn secrets(&self) -> Vec<String> {
        let is_secret = |name: &str| {
            ["key", "secret", "token"]
                .iter()
                .any(|word| name.contains(word))
                && !name.ends_with("_file")
        };
        let secrets = self.0.iter().filter(|(name, _)| is_secret(name));
        secrets.map(|(_, value)| value.clone()).collect()
    }
}

/// A value without its quotes, or without the comment after it.
fn unquoted(value: &str) -> &str {
    let quoted = ['"', '\'']
        .iter()
        .find_map(|quote| value.strip_prefix(*quote)?.split_once(*quote));
    quoted
        .or_else(|| value.split_once(" #"))
        .map_or(value, |(value, _)| value)
}
