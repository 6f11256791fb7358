//! `etcdctl backup` of the v2 API: a copy of a data directory, from which a new cluster can start.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{self, Given as _};
use storage::datadir::Layout;
use storage::disk::{Disk, OsDisk};

pub(crate) fn command() -> Command {
    Command::new("backup")
        .arg(flags::rest())
        .about("backup an etcd directory")
        .args([
            flags::text("data-dir", "Path to the etcd data dir"),
            flags::text("wal-dir", "Path to the etcd wal dir"),
            flags::text("backup-dir", "Path to the backup dir"),
            flags::text("backup-wal-dir", "Path to the backup wal dir"),
            flags::switch("with-v3", "Ignored: a backup always includes the v3 data"),
        ])
}

pub(crate) fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let dir = |flag| {
        Some(given.text(flag))
            .filter(|dir| !dir.is_empty())
            .map(PathBuf::from)
    };
    let layout = |data, wal| Layout::new(dir(data).unwrap_or_else(|| ".".into()), dir(wal));
    let (from, to) = (
        layout("data-dir", "wal-dir"),
        layout("backup-dir", "backup-wal-dir"),
    );
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    Ok(migrate::backup(&disk, &from, &to, now.as_micros() as u32)?)
}
