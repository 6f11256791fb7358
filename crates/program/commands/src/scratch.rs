//! A temporary directory for restored data. It may hold secrets in plain text, so it is also
//! removed on a signal. After a kill, the next one that is created in the same parent removes it.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

const PREFIX: &str = ".quorate-backup-";

pub(crate) struct Scratch {
    pub(crate) dir: PathBuf,
    _lock: File,
}

impl Scratch {
    pub(crate) fn new(parent: &Path) -> Result<Scratch, String> {
        // Remove the directories that killed processes have left behind.
        for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
            let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX);
            let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
            // An empty directory may be so new that its owner has not locked it yet.
            let is_used = || fs::read_dir(entry.path()).is_ok_and(|mut all| all.next().is_some());
            let is_left = || File::open(entry.path()).is_ok_and(|dir| dir.try_lock().is_ok());
            if is_ours && is_dir && is_used() && is_left() {
                let _ = fs::remove_dir_all(entry.path());
            }
        }

        let dir = parent.join(format!(
            "{PREFIX}{}-{}",
            std::process::id(),
            crate::times::now()
        ));
        let create = || {
            DirBuilder::new().mode(0o700).create(&dir)?;
            let lock = File::open(&dir)?;
            // Some file systems have no locks. There, no directory counts as left behind.
            let _ = lock.try_lock();

            let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
            let dir = dir.clone();
            std::thread::Builder::new().spawn(move || {
                let signal = signals.forever().next().unwrap_or(SIGINT);
                // Retry, because the restoring thread may add a file meanwhile.
                let _ = (0..10).find(|_| fs::remove_dir_all(&dir).is_ok());
                std::process::exit(128 + signal);
            })?;
            std::io::Result::Ok(lock)
        };
        let lock =
            create().map_err(|why| format!("cannot write to {}: {why}", parent.display()))?;
        Ok(Scratch { dir, _lock: lock })
    }

    /// Creates the directory in `$TMPDIR`, or else in `/var/tmp`, because `/tmp` is often in
    /// memory.
    pub(crate) fn temporary() -> Result<Scratch, String> {
        match std::env::var_os("TMPDIR").filter(|dir| !dir.is_empty()) {
            Some(dir) => Scratch::new(Path::new(&dir)),
            None => {
                Scratch::new(Path::new("/var/tmp")).or_else(|_| Scratch::new(Path::new("/tmp")))
            }
        }
        .map_err(|why| format!("{why}; set TMPDIR to another directory"))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}
