//! The steps of the commands that give a member a new data directory.

use std::path::Path;

use cli::say;
use config::{Config, Report};
use storage::datadir::swap::{ASIDE, Swap};

/// The reasons why a member with `config` would not start once its directories are empty.
pub(crate) fn obstacles(config: &Config) -> Vec<String> {
    // The preflight only pretends to create these directories.
    let empty = |dir: &Path| dir.join(format!("{ASIDE}0"));
    let mut config = config.clone();
    config.data_dir = empty(&config.data_dir);
    config.wal_dir = config.wal_dir.as_deref().map(empty);
    let mut report = Report::default();
    lifecycle::preflight(&config, &[], &mut report);
    report.into_mistakes()
}

/// A nonzero member ID or nonce for a new cluster.
pub(crate) fn random() -> u64 {
    u64::from_le_bytes(machine::host::random()).max(1)
}

/// Puts the new data in place, and says where the old data is.
pub(crate) fn finish(swap: &Swap) -> Result<(), String> {
    for dir in swap.finish()? {
        say!("Moved the old data to {}.", dir.display());
    }
    Ok(())
}
