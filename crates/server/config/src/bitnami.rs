//! Applies the conventions of Bitnami's etcd image to a container that was set up for it.
//!
//! Only the container image does so. Start with [`Bitnami::detect`]. Source of the conventions:
//! `etcd-env.sh`, `libetcd.sh` and `run.sh` in Bitnami's images 3.5 and 3.6.

mod variables;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use crate::env_file::EnvFile;
use crate::finding::Report;
use crate::given::{Given, Origin};
use crate::{Env, Level, LogRecord, table};
use variables::{ALLOW_NONE, is_yes, non_empty};

/// Variable that the container image sets to the ID of its user and of that user's group.
pub const IMAGE_USER_VARIABLE: &str = "QUORATE_IMAGE_USER";

const CONFIG_FILE: &str = "/opt/bitnami/etcd/conf/etcd.yaml";
/// Named by Bitnami's README, but never read by its scripts.
const UNUSED_CONFIG_FILE: &str = "/opt/bitnami/etcd/conf/etcd.conf.yml";

/// Settings of a container that was set up for Bitnami's image.
#[derive(Clone, Debug, Default)]
pub struct Bitnami {
    /// Mount point of the volume that contains [`Bitnami::DATA_DIR`].
    pub volume: Option<PathBuf>,
    /// Whether the data directory is [`Bitnami::DATA_DIR`] because no option names one.
    pub uses_default_data_dir: bool,
    /// Snapshot to restore into an empty data directory.
    pub snapshot: Option<PathBuf>,
    /// Additional `etcdctl` flags for the health check.
    pub health_check_flags: Vec<String>,
}

impl Bitnami {
    /// Data directory of Bitnami's image.
    pub const DATA_DIR: &str = "/bitnami/etcd/data";

    /// Returns `None` outside the image, and in a container without Bitnami's settings.
    pub(crate) fn detect(flags: &Given, env: &Env<'_>) -> Option<Bitnami> {
        env.variable(IMAGE_USER_VARIABLE)?;
        let is_set = |name: &str| {
            let from_file = env.variable(&format!("{name}_FILE"));
            env.variable(name).or(from_file).is_some()
        };
        let volume = volume(env);
        let may_name_data_dir = flags.is_given("data-dir")
            || flags.is_given("config-file")
            || is_set("ETCD_DATA_DIR")
            || is_set("ETCD_CONFIG_FILE");

        // Loopback is unreachable from other containers, except within a pod.
        let is_unreachable = !has_flags(flags)
            && !may_name_data_dir
            && !is_set("ETCD_LISTEN_CLIENT_URLS")
            && !is_set("KUBERNETES_SERVICE_HOST");
        let has_password = ["ETCD_ROOT_PASSWORD", "ETCD_ROOT_PASSWORD_FILE"]
            .iter()
            .any(|name| non_empty(env, name).is_some());

        let is_detected = is_set(ALLOW_NONE)
            || env.program.starts_with("/opt/bitnami/scripts/")
            || exists(env, CONFIG_FILE)
            || volume.is_some() && (is_set("ETCD_ROOT_PASSWORD") || !may_name_data_dir)
            || has_password && (is_unreachable || variables::has_specific(env));
        is_detected.then(|| Bitnami {
            volume,
            ..Bitnami::default()
        })
    }

    /// Collects the options like [`crate::gather`], with Bitnami's sources and defaults.
    pub(crate) fn gather(
        &mut self,
        mut flags: Given,
        env: &Env<'_>,
        file: &EnvFile,
        report: &mut Report,
    ) -> Option<Given> {
        let text = "applying the conventions of Bitnami's etcd image; see docs/migrate/bitnami.md";
        report.notes.push(LogRecord::new(Level::Info, text));
        let env = &variables::with_files(env, report);

        // `command: etcd --flag` bypasses the scripts that read the file and `ETCD_CFG_*`.
        let runs_scripts = !has_flags(&flags) || env.program.ends_with("/run.sh");
        let names_file =
            flags.is_given("config-file") || non_empty(env, "ETCD_CONFIG_FILE").is_some();
        let uses_mounted_file = runs_scripts && !names_file && exists(env, CONFIG_FILE);
        if uses_mounted_file {
            set_default(&mut flags, "config-file", CONFIG_FILE);
        } else if !names_file && exists(env, UNUSED_CONFIG_FILE) {
            report.warn(format!(
                "{UNUSED_CONFIG_FILE} is ignored, as in Bitnami's image; \
                 set ETCD_CONFIG_FILE to use it"
            ));
        }

        let mut native = variables::native(env, runs_scripts);
        // This one overrides the mounted file, so it must not be reported as ignored.
        native
            .env
            .retain(|(name, _)| !(uses_mounted_file && name == "ETCD_INITIAL_CLUSTER"));
        let mut given = crate::gather(flags, &native, file, report)?;
        if runs_scripts {
            variables::apply_overrides(&mut given, env, uses_mounted_file, report);
        }
        if !uses_mounted_file && !names_file {
            set_default(&mut given, "listen-client-urls", "http://0.0.0.0:2379");
            set_default(&mut given, "advertise-client-urls", "http://127.0.0.1:2379");
        }

        // Without a volume there, keep etcd's default, which may be on another volume.
        self.uses_default_data_dir =
            self.volume.is_some() && set_default(&mut given, "data-dir", Self::DATA_DIR);
        self.snapshot = snapshot(env, report);
        let extra = env.variable("ETCD_EXTRA_AUTH_FLAGS").unwrap_or_default();
        let extra = extra.split([' ', ',', ';']).filter(|flag| !flag.is_empty());
        self.health_check_flags = extra.map(str::to_owned).collect();

        check(&given, env, report);
        report.mistakes.is_empty().then_some(given)
    }
}

fn check(given: &Given, env: &Env<'_>, report: &mut Report) {
    let has_password = ["root-password", "root-password-file"]
        .iter()
        .any(|name| !given.text(name).is_empty());
    if !has_password && !is_yes(env, ALLOW_NONE) {
        report.stop(format!(
            "ETCD_ROOT_PASSWORD is empty or not set; set it, or set {ALLOW_NONE}=yes to serve \
             clients without a password"
        ));
    }
    if is_yes(env, "ETCD_DISASTER_RECOVERY") {
        let text = "ETCD_DISASTER_RECOVERY is not supported; remove it, and set ETCD_BACKUP_URL \
                    for continuous backups (see docs/migrate/bitnami.md)";
        report.stop(text.to_owned());
    }
    if is_yes(env, "ETCD_ON_K8S") {
        let text = "ETCD_ON_K8S has no effect, and the hooks of Bitnami's chart fail with this \
                    image; adopt the release with Quorate's chart (see docs/deploy/helm.md)";
        report.warn(text.to_owned());
    }
}

fn snapshot(env: &Env<'_>, report: &mut Report) -> Option<PathBuf> {
    if !is_yes(env, "ETCD_START_FROM_SNAPSHOT") {
        return None;
    }
    let dir = non_empty(env, "ETCD_INIT_SNAPSHOTS_DIR").unwrap_or("/init-snapshot");
    let name = non_empty(env, "ETCD_INIT_SNAPSHOT_FILENAME");
    if name.is_none() {
        report.stop(format!(
            "ETCD_START_FROM_SNAPSHOT requires ETCD_INIT_SNAPSHOT_FILENAME, a file in {dir}"
        ));
    }
    Some(format!("{dir}/{}", name?).into())
}

/// Finds the outermost mount point, other than `/`, that contains Bitnami's data directory.
fn volume(env: &Env<'_>) -> Option<PathBuf> {
    let mounts = (env.read_file)("/proc/self/mountinfo").ok()?;
    String::from_utf8_lossy(&mounts)
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        .filter(|point| *point != "/" && Path::new(Bitnami::DATA_DIR).starts_with(point))
        .min()
        .map(PathBuf::from)
}

/// Whether the file exists. An unreadable one counts, so that it causes an error instead of being
/// skipped.
fn exists(env: &Env<'_>, path: &str) -> bool {
    !(env.read_file)(path).is_err_and(|why| why.kind() == ErrorKind::NotFound)
}

fn has_flags(flags: &Given) -> bool {
    table::rows().any(|row| flags.is_given(row.name))
}

/// Sets an option that is missing or empty, and returns whether it did.
fn set_default(given: &mut Given, name: &str, text: &str) -> bool {
    let is_missing = !given.is_given(name) || given.value(name).to_string().is_empty();
    if is_missing {
        let row = table::find(name).expect("an option of the table");
        let value = row.kind.read(text).expect("a valid default");
        given.set(row, value, Origin::Env);
    }
    is_missing
}
