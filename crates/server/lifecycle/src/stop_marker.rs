//! Records why a member has stopped by itself, for `quorate status` on its host.
//!
//! The marker never affects a start, so errors are ignored. `docs/internals/formats/notes.md` has its format.

use cluster::state::{Cause, Reason};
use config::Config;
use storage::datadir::marker_files::MarkerFile;
use storage::datadir::{Layout, conversion};
use storage::disk::{Disk as _, Open, OsDisk};

use crate::{data_dir, member_dir};

const VERSION: &str = "1 ";

pub(crate) fn read(config: &Config) -> Option<Cause> {
    let text = MarkerFile::Stopped
        .read(&OsDisk, &member_dir(config))
        .ok()??;
    serde_json::from_str(text.strip_prefix(VERSION)?).ok()
}

/// Records a failed start, after which this process does not hold the lock of the data directory.
pub(crate) fn lock_and_write(config: &Config, cause: &Cause) {
    if applies(config, cause)
        && let Ok(_lock) = data_dir::lock(config)
    {
        write(config, cause);
    }
}

/// The caller holds the lock of the data directory.
pub(crate) fn write(config: &Config, cause: &Cause) {
    if !applies(config, cause) {
        return;
    }

    // A fence records its own reason, which must disappear when the operator deletes the fence.
    let dir = member_dir(config);
    if MarkerFile::Fence.path(&dir).exists() {
        return remove(config);
    }

    // Do not sync: on a failing disk, that could keep the process from exiting.
    let text = format!("{VERSION}{}\n", serde_json::json!(cause));
    let file = OsDisk.open(&MarkerFile::Stopped.path(&dir), Open::Create);
    let _ = file.and_then(|file| {
        file.write_at(0, text.as_bytes())?;
        file.set_len(text.len() as u64)
    });
}

/// The caller holds the lock of the data directory.
pub(crate) fn remove(config: &Config) {
    let _ = MarkerFile::Stopped.remove(&OsDisk, &member_dir(config));
}

fn applies(config: &Config, cause: &Cause) -> bool {
    let is_planned = matches!(cause.reason, Reason::Requested | Reason::Restarting);
    // After these, the directory at this path may belong to another process.
    let is_contested = matches!(
        cause.reason,
        Reason::Listen | Reason::Locked | Reason::DataGone
    );
    if is_planned || is_contested {
        return false;
    }

    // Leave etcd's directory unchanged, and also an empty one, which may be the target of a
    // restore.
    let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
    let has_started = MarkerFile::LastStart.path(&layout.member_dir()).exists();
    (has_started || layout.store_dir().is_dir())
        && matches!(layout.is_etcds(&OsDisk), Ok(false))
        && conversion::is_interrupted(&OsDisk, &layout) == Ok(false)
}
