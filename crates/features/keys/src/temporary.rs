//! Temporary storage: a file for a command, and memory for a member, which may have no such directory.

use std::fs::File;
use std::io::{self, Cursor, Read, Seek, Write};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

/// A file, or its content in memory.
pub(crate) trait Input: Read + Seek + Send {}

impl<T: Read + Seek + Send> Input for T {}

pub(crate) enum Temporary {
    File(File),
    Memory(Vec<u8>),
}

impl Temporary {
    /// A file in the private directory `scratch` has no name, so that no exit leaves values on disk.
    pub(crate) fn new(scratch: Option<&Path>) -> io::Result<Temporary> {
        let Some(scratch) = scratch else {
            return Ok(Temporary::Memory(Vec::new()));
        };
        let path = scratch.join("unnamed");
        let file = File::create_new(&path)?;
        std::fs::remove_file(path)?;
        Ok(Temporary::File(file))
    }

    /// Reads from the start. Write nothing after this, because both share a file's position.
    pub(crate) fn reader(&self) -> io::Result<Box<dyn Input>> {
        let mut reader: Box<dyn Input> = match self {
            Temporary::File(file) => Box::new(file.try_clone()?),
            Temporary::Memory(bytes) => Box::new(Cursor::new(bytes.clone())),
        };
        reader.rewind()?;
        Ok(reader)
    }

    pub(crate) fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match self {
            Temporary::File(file) => file.read_exact_at(buffer, offset),
            Temporary::Memory(bytes) => (&bytes[offset as usize..]).read_exact(buffer),
        }
    }
}

impl Write for Temporary {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        match self {
            Temporary::File(file) => file.write(data),
            Temporary::Memory(bytes) => bytes.write(data),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
