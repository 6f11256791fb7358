//! The keys of a directory or document, in ascending order.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::fs;
use std::io::{BufWriter, Cursor, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use client::Client;
use prost::Message;

use super::document::{self, Format, Outline};
use super::left_out::{LeftOut, Omission};
use super::{Snapshot, directory};
use crate::diff::printable;
use crate::error::{Error, Result, show_path};
use crate::spool::{Sorted, Sorter};
use crate::temporary::Temporary;

const SORT_BYTES: usize = 16 << 20;
/// The memory of an entry, besides its key and value.
const ENTRY_BYTES: usize = 128;

/// Counts occurrences, and keeps the first as an example.
#[derive(Default)]
pub struct Tally {
    count: u64,
    first: String,
}

impl Tally {
    pub fn add(&mut self, name: &[u8]) {
        if self.count == 0 {
            self.first = printable(name);
        }
        self.count += 1;
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    /// Such as `/app/a and 2 more`. `None` without occurrences.
    pub fn summary(&self) -> Option<String> {
        Some(match self.count.checked_sub(1)? {
            0 => self.first.clone(),
            more => format!("{} and {more} more", self.first),
        })
    }
}

/// A key, and the location of its value.
#[derive(Message, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    #[prost(bytes = "bytes", tag = 1)]
    key: Bytes,
    /// The key's own file. If it is empty, the value is in the temporary file of values.
    #[prost(bytes = "bytes", tag = 2)]
    path: Bytes,
    #[prost(uint64, tag = 3)]
    offset: u64,
    #[prost(uint64, tag = 4)]
    length: u64,
    /// Counts from 1, in the order of reading.
    #[prost(uint64, tag = 5)]
    position: u64,
}

impl Entry {
    fn file(&self) -> Option<&Path> {
        (!self.path.is_empty()).then(|| Path::new(OsStr::from_bytes(&self.path)))
    }
}

/// The rule that turns the names in the files into keys.
#[derive(Clone, Copy)]
pub struct Placement<'a> {
    pub prefix: &'a [u8],
    /// Removed from the start of each name. Without it, a dump's complete keys lose `prefix`.
    pub strip: Option<&'a [u8]>,
}

impl Placement<'_> {
    /// The part of a name that follows the prefix in its key.
    pub(super) fn relative<'n>(&self, name: &'n [u8]) -> Result<&'n [u8], String> {
        let Some(strip) = self.strip else {
            return Ok(name);
        };

        // Neither paths in a directory nor Consul's keys begin with a slash.
        let rest = name.strip_prefix(strip);
        rest.or_else(|| name.strip_prefix(without_root(strip)))
            .ok_or_else(|| {
                let (name, strip) = (printable(name), printable(strip));
                format!("--strip-prefix {strip} does not match the name {name}")
            })
    }

    /// The same for a format whose keys include their prefix.
    pub(super) fn of_complete<'k>(&self, key: &'k [u8]) -> Result<&'k [u8], String> {
        if self.strip.is_some() {
            return self.relative(key);
        }
        key.strip_prefix(self.prefix).ok_or_else(|| {
            let slash = key.iter().skip(1).position(|byte| *byte == b'/');
            let folder = slash.map_or("''".to_owned(), |at| printable(&key[..at + 2]));
            format!(
                "this format has complete keys, and {} is outside the prefix. To move keys from \
                 another prefix, name it, as in --strip-prefix {folder}",
                printable(key)
            )
        })
    }
}

/// Whether a prefix probably lacks its last slash. Without it, `/app` would cover `/apple`, and the
/// name `port` would become `/appport`.
pub fn lacks_slash(prefix: &[u8]) -> bool {
    String::from_utf8_lossy(prefix).ends_with(char::is_alphanumeric)
}

/// Removes the leading slashes.
pub(super) fn without_root(key: &[u8]) -> &[u8] {
    &key[key.iter().take_while(|byte| **byte == b'/').count()..]
}

/// The form of a source.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Directory,
    /// A directory with the marker of an export, so its root is the root of the names.
    ExportedDirectory,
    Document(Format),
    /// The output of etcdctl or Consul, which has complete keys.
    Dump,
    Prefix,
}

/// Receives the keys of a directory or document in any order.
pub(super) struct Collector<'a> {
    pub(super) placement: Placement<'a>,
    pub(super) scratch: Option<&'a Path>,
    /// The bytes that further entries may take.
    room: usize,
    pub(super) kind: Kind,
    pub(super) ignored: Tally,
    pub(super) leased: Tally,
    pub(super) flagged: Tally,
    pub(super) outline: Outline,
    shortened: Option<HashSet<Bytes>>,
    entries: Sorter<Entry>,
    omissions: Sorter<Omission>,
    values: BufWriter<Temporary>,
    values_bytes: u64,
    count: u64,
    progress: &'a mut dyn FnMut(u64),
}

impl<'a> Collector<'a> {
    fn new(
        kind: Kind,
        placement: Placement<'a>,
        scratch: Option<&'a Path>,
        progress: &'a mut dyn FnMut(u64),
    ) -> Result<Self> {
        let values = Temporary::new(scratch).map_err(Error::Temporary)?;
        Ok(Collector {
            placement,
            scratch,
            room: usize::MAX,
            kind,
            ignored: Tally::default(),
            leased: Tally::default(),
            flagged: Tally::default(),
            outline: Outline::default(),
            shortened: None,
            entries: Sorter::new(scratch, SORT_BYTES),
            omissions: Sorter::new(scratch, SORT_BYTES),
            values: BufWriter::new(values),
            values_bytes: 0,
            count: 0,
            progress,
        })
    }

    fn finish(self, path: &Path) -> Result<Source> {
        let values = self.values.into_inner();
        Ok(Source {
            path: path.to_owned(),
            count: self.count,
            ignored: self.ignored,
            leased: self.leased,
            flagged: self.flagged,
            kind: self.kind,
            has_exact_keys: self.kind == Kind::Dump && self.placement.strip.is_none(),
            outline: self.outline,
            shortened: self.shortened,
            position: 0,
            left_out: LeftOut::new(self.omissions.finish()?),
            entries: self.entries.finish()?,
            values: values.map_err(|why| Error::Temporary(why.into_error()))?,
        })
    }

    pub(super) fn add_file(&mut self, name: &[u8], path: &Path) -> Result<()> {
        let path = Bytes::copy_from_slice(path.as_os_str().as_bytes());
        self.add(
            name,
            Entry {
                path,
                ..Entry::default()
            },
        )
    }

    pub(super) fn add_value(&mut self, name: &[u8], value: &[u8]) -> Result<()> {
        let entry = Entry {
            offset: self.values_bytes,
            length: value.len() as u64,
            ..Entry::default()
        };
        self.values.write_all(value).map_err(Error::Temporary)?;
        self.values_bytes += entry.length;
        self.add(name, entry)
    }

    /// Records a name that is skipped. A folder stands for all names that begin with `name`.
    pub(super) fn leave_out(&mut self, name: &[u8], is_folder: bool) -> Result<()> {
        self.reserve(name.len())?;
        let key = [self.placement.prefix, name].concat().into();
        self.omissions.add(Omission { key, is_folder })
    }

    fn reserve(&mut self, bytes: usize) -> Result<()> {
        let bytes = ENTRY_BYTES + self.placement.prefix.len() + bytes;
        self.room = self.room.checked_sub(bytes).ok_or(Error::TooLarge)?;
        Ok(())
    }

    fn add(&mut self, name: &[u8], mut entry: Entry) -> Result<()> {
        self.reserve(name.len() + entry.length as usize)?;
        self.count += 1;
        (self.progress)(self.count);
        entry.position = self.count;
        entry.key = [self.placement.prefix, name].concat().into();
        self.entries.add(entry)
    }
}

/// The files of a diff or an import.
pub struct Source {
    pub path: PathBuf,
    pub count: u64,
    /// Hidden files and editors' backups.
    pub ignored: Tally,
    /// Keys that are left out of a dump or another prefix, because they had leases.
    pub leased: Tally,
    /// Keys of Consul whose flags are dropped.
    pub flagged: Tally,
    pub(super) kind: Kind,
    /// The keys are those of a dump, unchanged, so their names need no check.
    pub(super) has_exact_keys: bool,
    /// Only for YAML.
    pub(super) outline: Outline,
    /// See [`directory::shortened`].
    pub(super) shortened: Option<HashSet<Bytes>>,
    /// The entry of the last popped value is this one of the document, counting from 1.
    pub(super) position: u64,
    pub(super) left_out: LeftOut,
    entries: Sorted<Entry>,
    values: Temporary,
}

impl Source {
    /// Lists a directory or parses a document. `scratch` is a private directory,
    /// and `progress` gets the number of keys so far.
    pub fn read(
        path: &Path,
        placement: Placement<'_>,
        scratch: &Path,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Source> {
        fs::metadata(path).map_err(Error::file("read", path))?;
        let kind = match Format::of(path)? {
            Some(format) => Kind::Document(format),
            None if directory::is_export(path) => Kind::ExportedDirectory,
            None => Kind::Directory,
        };

        let mut keys = Collector::new(kind, placement, Some(scratch), progress)?;
        match kind {
            Kind::Document(format) => document::read(path, format, b"", &mut keys)?,
            _ => directory::read(path, b"", &mut keys)?,
        }
        if kind == Kind::ExportedDirectory {
            keys.shortened = directory::shortened(path, placement)?;
        }
        keys.finish(path)
    }

    /// Parses the content of a document, and keeps up to `bytes_max` in memory. It opens no file:
    /// `name` only selects the format.
    pub fn of_document(
        name: &Path,
        content: Vec<u8>,
        placement: Placement<'_>,
        bytes_max: usize,
    ) -> Result<Source> {
        let problem = "expected a file that ends in .json, .yaml or .yml";
        let format = Format::of_name(name).ok_or_else(|| Error::invalid(name, problem))?;
        let progress = &mut |_| {};
        let mut keys = Collector::new(Kind::Document(format), placement, None, progress)?;
        keys.room = bytes_max;
        document::parse(Box::new(Cursor::new(content)), name, format, b"", &mut keys)?;
        keys.finish(name)
    }

    /// Copies another prefix, with the keys that its export would have.
    pub async fn of_prefix(
        mut other: Snapshot<'_, impl Client>,
        placement: Placement<'_>,
        scratch: &Path,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Source> {
        let path = Path::new(OsStr::from_bytes(other.prefix));
        let mut keys = Collector::new(Kind::Prefix, placement, Some(scratch), progress)?;
        while let Some(pair) = other.pop().await? {
            if pair.lease != 0 {
                keys.leased.add(&pair.key);
            } else if let Some(name) = pair.key.strip_prefix(other.prefix)
                && !services::is_drain_marker(&pair.key, &pair.value)
            {
                let name = placement.relative(name);
                keys.add_value(name.map_err(|why| Error::invalid(path, why))?, &pair.value)?;
            }
        }
        keys.finish(path)
    }

    /// Describes what was left out while reading.
    pub fn warnings(&self) -> Vec<String> {
        let left_out = [
            ("ignored hidden and backup files", &self.ignored),
            ("left out keys with leases", &self.leased),
            (
                "left out Consul's flags, which keys cannot store",
                &self.flagged,
            ),
        ];
        let line = |(text, tally): (&str, &Tally)| Some(format!("{text}: {}", tally.summary()?));
        left_out.into_iter().filter_map(line).collect()
    }

    pub(super) fn next_key(&self) -> Option<&Bytes> {
        self.entries.peek().map(|entry| &entry.key)
    }

    /// Returns the value of [`Source::next_key`], and moves past it.
    pub(super) fn pop_value(&mut self) -> Result<Option<Bytes>> {
        let Some(entry) = self.entries.pop()? else {
            return Ok(None);
        };
        self.position = entry.position;
        let origin = entry.file().unwrap_or(&self.path);
        if entry.key.is_empty() {
            return Err(Error::invalid(
                origin,
                "an empty name requires a prefix, because a key cannot be empty",
            ));
        }
        if let Some(twin) = self.entries.peek().filter(|next| next.key == entry.key) {
            let place = twin.file().map_or("twice".to_owned(), |file| {
                format!("in {} too", show_path(file))
            });
            return Err(Error::invalid(
                origin,
                format!("the key {} is defined {place}", printable(&entry.key)),
            ));
        }

        if let Some(file) = entry.file() {
            return Ok(Some(directory::read_value(file)?.into()));
        }
        let mut value = vec![0; entry.length as usize];
        self.values
            .read_exact_at(&mut value, entry.offset)
            .map_err(Error::Temporary)?;
        Ok(Some(value.into()))
    }
}
