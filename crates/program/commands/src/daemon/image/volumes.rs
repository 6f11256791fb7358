//! Keeps a member's directories on the container's volumes.
//!
//! etcd's images have different working directories, so a relative path, including the default
//! `NAME.etcd`, may refer to a volume that is not below this image's working directory.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};

use config::{Config, Level, LogRecord};
use storage::datadir::Layout;

use super::{bitnami, may_have_data};

/// The working directory of this image, and of etcd's since 3.4.24 and 3.5.7.
const WORKING_DIR: &str = "/var/lib/etcd";
const ALL_WORKING_DIRS: [&str; 3] = [WORKING_DIR, "/", bitnami::WORKING_DIR];
const KERNEL_DIRS: [&str; 3] = ["/proc", "/sys", "/dev"];
/// Limits the search for a member in a large volume.
const ENTRIES_MAX: usize = 1000;

/// The container's mount points, except `/` and the kernel's file systems.
pub(super) struct Volumes(Vec<PathBuf>);

impl Volumes {
    /// Finds none if `/proc` is not mounted.
    pub(super) fn read() -> Volumes {
        let points = machine::mounts::read()
            .into_iter()
            .map(|mount| mount.point)
            .filter(|point| point != Path::new("/"))
            .filter(|point| !KERNEL_DIRS.iter().any(|dir| point.starts_with(dir)));
        Volumes(points.collect())
    }

    /// Points relative data and WAL directories at existing data, or else at a volume.
    pub(super) fn resolve(&self, config: &mut Config) -> Result<Vec<LogRecord>, String> {
        // A working directory that the user set also applied to the previous image.
        if !std::env::current_dir().is_ok_and(|dir| dir == Path::new(WORKING_DIR)) {
            return Ok(Vec::new());
        }
        let mut notes = Vec::new();
        notes.extend(self.resolve_dir("data-dir", &mut config.data_dir, may_have_data)?);
        if let Some(dir) = &mut config.wal_dir {
            notes.extend(self.resolve_dir("wal-dir", dir, may_have_wal)?);
        }
        Ok(notes)
    }

    fn resolve_dir(
        &self,
        option: &str,
        dir: &mut PathBuf,
        has_data: fn(&Path) -> bool,
    ) -> Result<Option<LogRecord>, String> {
        if dir.is_absolute() {
            return Ok(None);
        }
        let candidates = ALL_WORKING_DIRS.map(|base| normalize(&Path::new(base).join(&dir)));
        let mut found: Vec<_> = candidates.iter().filter(|dir| has_data(dir)).collect();
        let mut reason = "contain data or are unreadable";
        if found.is_empty() {
            found = candidates.iter().filter(|dir| self.contain(dir)).collect();
            reason = "are on a volume";
        }
        found.dedup_by(|a, b| is_same_dir(a, b));
        match found[..] {
            [first, second, ..] => Err(format!(
                "{option} {} is ambiguous: both {} and {} {reason}; set {option} to the absolute \
                 path of the one to use",
                dir.display(),
                first.display(),
                second.display()
            )),
            [only] if *only != candidates[0] => {
                let text = format!(
                    "using {} for the relative {option} {}, as an etcd image with another working \
                     directory does; pass the absolute path to etcdutl and other commands",
                    only.display(),
                    dir.display()
                );
                dir.clone_from(only);
                Ok(Some(LogRecord::new(Level::Warn, text)))
            }
            _ => Ok(None),
        }
    }

    /// Refuses to create a member outside the volumes while one of them contains a member.
    pub(super) fn check_unused_member(&self, data_dir: &Path) -> Result<(), String> {
        if self.contain(data_dir) || may_have_data(data_dir) {
            return Ok(());
        }
        let Some(member) = self.0.iter().find_map(|point| find_member(point)) else {
            return Ok(());
        };
        Err(format!(
            "data directory {} is empty and not on a volume, but {} contains a member; set \
             data-dir to that path, or mount a volume at the data directory to start a new member",
            normalize(data_dir).display(),
            member.display()
        ))
    }

    /// Returns a warning for each directory that is deleted with the container.
    pub(super) fn warnings(&self, config: &Config) -> Vec<LogRecord> {
        let warn = |dir: &PathBuf| {
            let text = format!(
                "{} is not on a volume, so its data is lost when the container is replaced; mount \
                 a volume there (to reuse the anonymous volume of an earlier image, see \
                 docs/operate/upgrading.md)",
                normalize(dir).display()
            );
            LogRecord::new(Level::Warn, text)
        };
        let dirs = std::iter::once(&config.data_dir).chain(&config.wal_dir);
        dirs.filter(|dir| !self.contain(dir)).map(warn).collect()
    }

    /// A volume at the subdirectory `member` also counts.
    fn contain(&self, dir: &Path) -> bool {
        let member = Layout::new(normalize(dir), None).member_dir();
        self.0.iter().any(|point| member.starts_with(point))
    }
}

/// Looks for a member of etcd or Quorate in a volume and in its immediate subdirectories.
fn find_member(volume: &Path) -> Option<PathBuf> {
    let entries = volume.read_dir().ok()?.take(ENTRIES_MAX).flatten();
    let mut dirs = std::iter::once(volume.to_owned()).chain(entries.map(|entry| entry.path()));
    dirs.find(|dir| {
        let layout = Layout::new(dir, None);
        layout.store_dir().is_dir() || layout.etcds_dir().is_dir()
    })
}

/// An unreadable directory counts as having a WAL.
fn may_have_wal(dir: &Path) -> bool {
    match dir.read_dir() {
        Ok(entries) => entries.flatten().any(|entry| entry.path().is_file()),
        Err(why) => !matches!(why.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    }
}

/// One volume can be mounted at several paths.
fn is_same_dir(a: &Path, b: &Path) -> bool {
    match (a.metadata(), b.metadata()) {
        (Ok(a), Ok(b)) => a.dev() == b.dev() && a.ino() == b.ino(),
        _ => a == b,
    }
}

/// Like [`Path::canonicalize`], for a path that may not exist yet.
fn normalize(path: &Path) -> PathBuf {
    let mut normal = std::env::current_dir().unwrap_or_default();
    for component in path.components() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => _ = normal.pop(),
            _ => normal.push(component),
        }
        normal = normal.canonicalize().unwrap_or(normal);
    }
    normal
}
