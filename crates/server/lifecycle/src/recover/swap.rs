//! Replaces a member by one that is built beside it, so that a crash at any point loses nothing.
//!
//! The new member is in a subdirectory of the data directory, whose name is the state:
//!
//! ```text
//!   recover.tmp       being built; the next run discards it
//!   recover.ready     complete; the old member is being set aside
//!   recover.install   the old member is gone; the new one is being moved into place
//! ```

use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::{fs, io};

use config::Config;
use storage::datadir::{DataDir, Layout, Permissions};
use storage::disk::{self, Disk as _, OsDisk, parent_of};

use super::layout;

const BUILDING: &str = "recover.tmp";
const READY: &str = "recover.ready";
const INSTALLING: &str = "recover.install";

/// Whether an earlier run has built the new member, so that only [`Swap::finish`] is left.
pub fn is_prepared(config: &Config) -> bool {
    let exists = |name| config.data_dir.join(name).exists();
    exists(READY) || exists(INSTALLING)
}

/// Keeps a start from using half-replaced data, or from bootstrapping an empty cluster instead.
pub(crate) fn refuse_unfinished(config: &Config) -> Result<(), String> {
    let would_bootstrap = !config.bootstrap.existing
        && config.data_dir.join(BUILDING).exists()
        && !layout(config).has_member(&OsDisk).unwrap_or(true);
    match would_bootstrap || is_prepared(config) {
        false => Ok(()),
        true => Err(format!(
            "data directory {}: a recovery has not finished; run `quorate recover` again",
            config.data_dir.display()
        )),
    }
}

/// The directories of a stopped member. The caller holds their lock.
pub struct Swap {
    layout: Layout,
}

impl Swap {
    pub fn new(config: &Config) -> Swap {
        Swap {
            layout: layout(config),
        }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.layout.data_dir().join(name)
    }

    fn failed(&self, why: io::Error) -> String {
        let dir = self.layout.data_dir().display();
        format!("cannot replace the member in {dir}: {why}; fix that, and run this again")
    }

    /// Lets `create` make the new member in an empty directory. It also gets the old one's paths.
    ///
    /// # Errors
    /// The old member is unchanged then.
    pub fn prepare<T>(
        &self,
        create: impl FnOnce(&Layout, &mut DataDir) -> Result<T, String>,
    ) -> Result<T, String> {
        let dir = self.path(BUILDING);
        if dir.exists() {
            fs::remove_dir_all(&dir).map_err(|why| self.failed(why))?;
        }
        let created =
            DataDir::acquire(Arc::new(OsDisk), Layout::new(&dir, None), Permissions::Warn)
                .map_err(|fault| fault.to_string())
                .and_then(|mut new| create(&self.layout, &mut new))
                .inspect_err(|_| _ = fs::remove_dir_all(&dir))?;
        rename(&dir, &self.path(READY)).map_err(|why| self.failed(why))?;
        Ok(created)
    }

    /// Sets the old member aside, and moves the prepared one into place. Returns where the old data is.
    ///
    /// # Errors
    /// The disk refuses. A second call does the rest.
    pub fn finish(
        &self,
        set_aside: impl FnOnce() -> Result<Vec<PathBuf>, String>,
    ) -> Result<Vec<PathBuf>, String> {
        let mut aside = Vec::new();
        if self.path(READY).exists() {
            aside = set_aside()?;
            rename(&self.path(READY), &self.path(INSTALLING)).map_err(|why| self.failed(why))?;
        }
        self.install().map_err(|why| self.failed(why))?;
        Ok(aside)
    }

    fn install(&self) -> io::Result<()> {
        let new = Layout::new(self.path(INSTALLING), None);
        if new.member_dir().exists() {
            rename(&new.member_dir(), &self.layout.member_dir())?;
        }
        let inner = Layout::new(self.layout.data_dir(), None).wal_dir();
        let wal_dir = absolute(self.layout.wal_dir())?;
        disk::create_dir_durable(&OsDisk, &wal_dir)?;
        // The log directory may be on another file system.
        if inner.exists() && inner.canonicalize()? != wal_dir.canonicalize()? {
            for name in OsDisk.list(&inner)? {
                fs::copy(inner.join(&name), wal_dir.join(&name))?;
                fs::File::open(wal_dir.join(&name))?.sync_all()?;
            }
            OsDisk.sync_dir(&wal_dir)?;
            rename(&inner, &new.data_dir().join("copied"))?;
        }
        fs::remove_dir_all(new.data_dir())?;
        OsDisk.sync_dir(self.layout.data_dir())
    }
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    OsDisk.rename(from, to)?;
    OsDisk.sync_dir(parent_of(to))?;
    OsDisk.sync_dir(parent_of(from))
}
