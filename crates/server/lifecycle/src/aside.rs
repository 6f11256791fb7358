//! Moves a former member's data out of the way. Nothing is deleted.

use std::io;
use std::path::{Path, PathBuf};

use config::Config;
use storage::datadir::Layout;
use storage::disk::{self, Disk as _, Lock, OsDisk};

/// Begins the names of the directories that [`Reserved::set_aside`] makes.
pub const ASIDE: &str = "aside.";
const LOCK: &str = "lock";

/// The number of members that [`Reserved::set_aside`] has left in the data directory.
pub fn count(config: &Config) -> usize {
    let names = OsDisk.list(&config.data_dir).unwrap_or_default();
    names.iter().filter(|name| name.starts_with(ASIDE)).count()
}

/// The directories, locked against a start and against a second `rejoin`.
pub struct Reserved {
    layout: Layout,
    _lock: Box<dyn Lock>,
}

impl Reserved {
    /// Makes the data directory if it is missing, and locks it.
    ///
    /// # Errors
    /// Another process holds it, or the disk refuses.
    pub fn new(config: &Config) -> Result<Reserved, String> {
        let dir = &config.data_dir;
        let made = match dir.exists() {
            true => Ok(()),
            false => disk::create_dir_durable(&OsDisk, dir),
        };
        match made.and_then(|()| OsDisk.lock(&dir.join(LOCK))) {
            Ok(_lock) => Ok(Reserved {
                layout: Layout::new(dir, config.wal_dir.clone()),
                _lock,
            }),
            Err(why) => Err(format!("cannot lock {}: {why}", dir.display())),
        }
    }

    /// Moves the member to `aside.N` in the data directory, and a log that lies elsewhere to
    /// `aside.N` in its directory: both may be mount points. Returns the new places.
    ///
    /// # Errors
    /// The disk refuses. A second call moves the rest.
    pub fn set_aside(&self) -> Result<Vec<PathBuf>, String> {
        let (data_dir, wal_dir) = (self.layout.data_dir(), self.layout.wal_dir());
        let is_free = |name: &String| !data_dir.join(name).exists() && !wal_dir.join(name).exists();
        let name = (1..).map(|number| format!("{ASIDE}{number}")).find(is_free);
        let name = name.expect("the numbers do not end");
        let mut places = move_into(data_dir, &name, |found| {
            ["member", "member.tmp"].contains(&found)
        })?;
        // Only files, and the directories of a switch: the data directory may lie in this one.
        places.extend(move_into(&wal_dir, &name, |found| {
            let is_file = found != LOCK && wal_dir.join(found).is_file();
            is_file || found.ends_with(".wal") || found == "switch.tmp"
        })?);
        Ok(places)
    }
}

/// Moves the chosen entries of `dir` to its directory `name`. Returns that, if there were any.
fn move_into(
    dir: &Path,
    name: &str,
    is_chosen: impl Fn(&str) -> bool,
) -> Result<Vec<PathBuf>, String> {
    let aside = dir.join(name);
    let failed = |why: io::Error| format!("cannot move the data to {}: {why}", aside.display());
    let mut names = match OsDisk.list(dir) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Vec::new(),
        listed => listed.map_err(failed)?,
    };
    names.retain(|name| is_chosen(name));
    if names.is_empty() {
        return Ok(Vec::new());
    }
    disk::create_dir_durable(&OsDisk, &aside).map_err(failed)?;
    for name in names {
        (OsDisk.rename(&dir.join(&name), &aside.join(&name))).map_err(failed)?;
    }
    OsDisk.sync_dir(&aside).map_err(failed)?;
    OsDisk.sync_dir(dir).map_err(failed)?;
    Ok(vec![aside])
}
