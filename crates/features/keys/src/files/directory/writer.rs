//! Writes keys into a new directory.

use std::collections::HashSet;
use std::fs::{self, DirBuilder};
use std::io::Write as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::{LONG_NAMES, MARKER, manifest, names};
use crate::error::{Error, Result};
use crate::files::document::{self, Format};
use crate::files::export::{Sink, create_private};

/// These leave room for suffixes and the directory's own path. A file name may have 255 bytes, and
/// a path on macOS 1,024.
const FILE_NAME_BYTES_MAX: usize = 230;
const PATH_BYTES_MAX: usize = 512;
const DEPTH_MAX: usize = 32;

pub(in crate::files) struct Writer {
    /// The root, and the folders down to the last key. Sorted keys never return to a folder.
    open: Vec<Folder>,
    long_names: Option<document::Writer>,
    manifest: manifest::Writer,
}

impl Writer {
    pub(in crate::files) fn create(root: &Path, prefix: &[u8]) -> Result<Writer> {
        let folder = Folder::create(root.to_owned(), b"")?;
        Ok(Writer {
            open: vec![folder],
            long_names: None,
            manifest: manifest::Writer::create(root.join(MARKER), prefix)?,
        })
    }

    fn long_names_path(&self) -> PathBuf {
        self.open[0].path.join(LONG_NAMES)
    }

    fn add_long_name(&mut self, name: &[u8], value: &[u8]) -> Result<()> {
        let writer = match self.long_names.take() {
            Some(writer) => writer,
            None => document::Writer::create(&self.long_names_path(), Format::Json, None)?,
        };
        self.long_names.insert(writer).add(name, value)
    }
}

impl Sink for Writer {
    fn add(&mut self, name: &[u8], value: &[u8]) -> Result<()> {
        let segments = Vec::from_iter(name.split(|byte| *byte == b'/').take(DEPTH_MAX + 1));
        let encoded = Vec::from_iter(segments.iter().copied().map(names::encode));
        if segments.len() > DEPTH_MAX
            || encoded.iter().any(|name| name.len() > FILE_NAME_BYTES_MAX)
            || encoded.iter().map(String::len).sum::<usize>() > PATH_BYTES_MAX
        {
            return self.add_long_name(name, value);
        }

        let last = segments.len() - 1;
        for (depth, segment) in segments[..last].iter().enumerate() {
            if self
                .open
                .get(depth + 1)
                .is_none_or(|folder| folder.segment != *segment)
            {
                self.open.truncate(depth + 1);
                let folder = self.open[depth].add_folder(segment, &encoded[depth])?;
                self.open.push(folder);
            }
        }
        let path = self.open[last].add_file(segments[last], &encoded[last], value)?;
        self.manifest.add(&path, value.len() as u64)
    }

    fn finish(&mut self) -> Result<()> {
        if let Some(writer) = &mut self.long_names {
            writer.finish()?;
            let path = self.long_names_path();
            let written = path.metadata().map_err(Error::file("read", &path))?;
            self.manifest.add(&path, written.len())?;
        }
        self.manifest.finish()
    }
}

struct Folder {
    path: PathBuf,
    segment: Vec<u8>,
    /// The caseless hash of each entry. A chance match only adds an unnecessary suffix.
    taken: HashSet<u64>,
    /// Segments and names of the files that may yet turn out to be folders too. There can be
    /// several, because `a-b` sorts between `a` and `a/b`.
    candidates: Vec<(Vec<u8>, String)>,
}

impl Folder {
    fn create(path: PathBuf, segment: &[u8]) -> Result<Folder> {
        DirBuilder::new()
            .mode(0o700)
            .create(&path)
            .map_err(Error::file("create", &path))?;
        Ok(Folder {
            path,
            segment: segment.to_vec(),
            taken: HashSet::new(),
            candidates: Vec::new(),
        })
    }

    /// Does not depend on this file system, because Git may check the files out on another.
    fn unique_name(&mut self, encoded: &str) -> String {
        if self.taken.insert(names::caseless_hash(encoded)) {
            encoded.to_owned()
        } else {
            names::with_checksum(encoded)
        }
    }

    fn add_file(&mut self, segment: &[u8], encoded: &str, value: &[u8]) -> Result<PathBuf> {
        let name = self.unique_name(encoded);
        let path = self.path.join(&name);
        write_file(&path, value)?;
        self.candidates
            .retain(|(earlier, _)| segment.starts_with(earlier));
        self.candidates.push((segment.to_vec(), name));
        Ok(path)
    }

    fn add_folder(&mut self, segment: &[u8], encoded: &str) -> Result<Folder> {
        let Some((_, name)) = self.candidates.iter().find(|(file, _)| file == segment) else {
            let name = self.unique_name(encoded);
            return Folder::create(self.path.join(name), segment);
        };

        let path = self.path.join(name);
        let moved = self.path.join(format!("{name}{}", names::VALUE_SUFFIX));
        fs::rename(&path, moved).map_err(Error::file("rename", &path))?;
        Folder::create(path, segment)
    }
}

fn write_file(path: &Path, content: &[u8]) -> Result<()> {
    create_private(path)?
        .write_all(content)
        .map_err(Error::file("write", path))
}
