//! Starts, runs and stops a member. Both the `quorate` binary and its library use this sequence:
//!
//! ```text
//!   start -> Running::serve -> Running::stop -> drop the StoppedMember, or leave it to the process's end
//! ```
//!
//! Each step blocks its thread, which must not belong to a tokio runtime. Another thread can
//! interrupt the first two through a [`Control`]. This crate neither handles signals nor exits the
//! process, and members in one process share no state.

mod backups;
mod bootstrap;
mod certificates;
mod checks;
mod control;
pub mod data_dir;
mod dir_monitor;
mod dry_run_disk;
mod initial_cluster;
mod installation;
mod leadership;
mod listeners;
mod log_messages;
mod managed;
mod migration;
pub mod pod;
mod preflight;
pub mod recover;
pub mod registration;
mod repair;
pub mod root_password;
mod running;
mod service_discovery;
mod settings;
mod shared_options;
mod sibling_dirs;
mod start;
mod startup;
mod stop_marker;
mod supervisor;

pub use backups::{settings as backup_settings, unusable_key as unusable_backup_key};
pub use bootstrap::old_etcd_among;
pub use certificates::load as load_certificates;
pub use control::Control;
pub use dry_run_disk::DryRunDisk;
pub use installation::{explain, local_member};
pub use managed::{check_hosts, tool_tls};
pub use preflight::preflight;
pub use running::{End, Running, StoppedMember};
pub use settings::witness_access;
pub use start::{StartError, start};

use config::{Config, ProxyMode};

/// etcd's text for [`End::Removed`].
pub const REMOVED: &str = "the member has been permanently removed from the cluster";

/// The `member` subdirectory of the data directory.
pub fn member_dir(config: &Config) -> std::path::PathBuf {
    storage::datadir::Layout::new(&config.data_dir, None).member_dir()
}

/// Whether `config` asks for the v2 proxy instead of a member.
///
/// A data directory belongs to either a member or a proxy, and takes precedence over the flags: a
/// member that fell back to a proxy stays one after a restart. Source: upstream 3.4
/// `etcdmain/etcd.go`.
///
/// # Errors
/// The data directory has both.
pub fn is_proxy(config: &Config) -> Result<bool, String> {
    let has = |name: &str| config.data_dir.join(name).exists();
    match (has("member"), has("proxy")) {
        (true, true) => Err(format!(
            "invalid datadir; both member and proxy directories exist in {}",
            config.data_dir.display()
        )),
        (true, false) => Ok(false),
        (false, true) => Ok(true),
        (false, false) => Ok(config.proxy.mode != ProxyMode::Off),
    }
}
