//! Writes an export under a temporary name, and moves it into place when it is complete.

mod resemblance;

use std::fs::{self, DirBuilder, File};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use client::Client;

use self::resemblance::Resemblance;
use super::document::{self, Format};
use super::{Snapshot, Tally, directory};
use crate::diff::printable;
use crate::error::{Error, Result};

/// Receives names in ascending order.
pub(super) trait Sink {
    fn add(&mut self, name: &[u8], value: &[u8]) -> Result<()>;
    fn finish(&mut self) -> Result<()>;
}

/// Creates a file that only its owner can read. Never follows a symbolic link.
pub(super) fn create_private(path: &Path) -> Result<File> {
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path);
    file.map_err(Error::file("create", path))
}

pub(super) fn have_same_content(one: &Path, other: &Path) -> Result<bool> {
    let open = |path| File::open(path).map_err(Error::file("read", path));
    let mut ours = BufReader::new(open(one)?);
    let mut theirs = BufReader::new(open(other)?);
    loop {
        let left = ours.fill_buf().map_err(Error::file("read", one))?;
        let right = theirs.fill_buf().map_err(Error::file("read", other))?;
        let length = left.len().min(right.len());
        if length == 0 || left[..length] != right[..length] {
            return Ok(left.is_empty() && right.is_empty());
        }
        ours.consume(length);
        theirs.consume(length);
    }
}

/// What a destination holds before the export.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Earlier {
    /// It is missing or empty.
    Nothing,
    /// An export of the same prefix.
    Labeled,
    /// Possibly an export, but of an unknown prefix.
    Unlabeled,
}

#[derive(Default)]
pub struct Exported {
    pub count: u64,
    /// Keys that were left out, because an import would make them permanent.
    pub leased: Tally,
    /// Left out, because an import would drain their instances again.
    pub drain_markers: Tally,
    /// Files in the directory that stay, because no export has listed them as its own.
    pub kept: Tally,
}

/// A path that an export may write.
pub struct Destination {
    path: PathBuf,
    format: Option<Format>,
    is_existing_directory: bool,
    earlier: Earlier,
}

impl Destination {
    pub fn check(path: &Path, prefix: &[u8], overwrite: bool) -> Result<Destination> {
        let format = Format::of(path)?;
        let is_existing_directory = path.is_dir();
        if path.is_symlink() && !is_existing_directory {
            return Err(Error::invalid(
                path,
                "it is a symbolic link; name its target instead",
            ));
        }

        let earlier = match format {
            None if is_existing_directory => directory::inspect(path, prefix)?,
            Some(format) if path.metadata().is_ok_and(|found| found.len() > 0) => {
                match document::label(path, format)? {
                    Some(label) => label.check(path, prefix).map(|()| Earlier::Labeled)?,
                    None => Earlier::Unlabeled,
                }
            }
            _ => Earlier::Nothing,
        };
        let is_occupied = earlier != Earlier::Nothing || path.is_file();
        if is_occupied && !overwrite {
            return Err(Error::invalid(
                path,
                "it already exists; add --overwrite to replace its contents",
            ));
        }
        Ok(Destination {
            path: path.to_owned(),
            format,
            is_existing_directory,
            earlier,
        })
    }

    /// The nearest existing directory, so that a failed export leaves no new ones behind.
    pub fn staging_parent(&self) -> &Path {
        let existing = self.path.ancestors().find(|path| path.is_dir());
        existing.unwrap_or(Path::new("."))
    }

    /// `scratch` is a hidden directory in [`Destination::staging_parent`], and `progress` gets the
    /// number of keys so far.
    pub async fn export(
        &self,
        snapshot: &mut Snapshot<'_, impl Client>,
        scratch: &Path,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Exported> {
        let prefix = snapshot.prefix;
        let mut resemblance =
            Resemblance::of(&self.path, self.format, self.earlier, prefix, scratch)?;
        let staged = scratch.join("export");
        let mut sink: Box<dyn Sink> = match self.format {
            Some(format) => Box::new(document::Writer::create(&staged, format, Some(prefix))?),
            None => Box::new(directory::Writer::create(&staged, prefix)?),
        };

        let mut exported = Exported::default();
        while let Some(pair) = snapshot.pop().await? {
            if pair.lease != 0 {
                exported.leased.add(&pair.key);
            } else if services::is_drain_marker(&pair.key, &pair.value) {
                exported.drain_markers.add(&pair.key);
            } else if let Some(name) = pair.key.strip_prefix(prefix) {
                if let Some(resemblance) = &mut resemblance {
                    resemblance.observe(name, &pair)?;
                }
                sink.add(name, &pair.value)?;
                exported.count += 1;
                progress(exported.count);
            }
        }
        sink.finish()?;

        // A mistyped prefix must not erase an earlier export.
        if exported.count == 0 {
            let found = if snapshot.count == 0 {
                "no keys"
            } else if exported.drain_markers.count() == 0 {
                "only keys with leases"
            } else {
                "only drain markers and keys with leases"
            };
            let prefix = printable(prefix);
            return Err(Error::invalid(
                &self.path,
                format!("not written, because the prefix \"{prefix}\" has {found}"),
            ));
        }

        resemblance.map_or(Ok(()), Resemblance::conclude)?;

        if self.is_existing_directory {
            exported.kept = directory::replace_contents(&self.path, &staged)?;
        } else {
            // A rename cannot create `new/.`, and the components omit that dot.
            let path = PathBuf::from_iter(self.path.components());
            if let Some(parent) = path.parent() {
                let created = DirBuilder::new().recursive(true).mode(0o700).create(parent);
                created.map_err(Error::file("create", parent))?;
            }
            fs::rename(&staged, &path).map_err(Error::file("write", &self.path))?;
        }
        Ok(exported)
    }
}
