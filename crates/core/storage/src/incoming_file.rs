//! Temporary storage for a file received from a peer, until the store has imported it.
//!
//! [`IncomingFile::begin`] creates the file and unlinks it at once, so the operating system frees
//! it however the process exits. A crash between those two steps leaves an empty file, which the
//! next transfer overwrites. The file is never synced: only the store built from it must be
//! durable.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use crate::bolt::Reader;
use crate::datadir::Layout;
use crate::disk::{Disk, File, Open};
use crate::fault::{Fault, FaultKind};

/// An unlinked temporary file that receives a transfer from a peer.
pub struct IncomingFile {
    file: Arc<dyn File>,
    path: PathBuf,
    bytes: u64,
}

impl IncomingFile {
    /// Creates an empty file in the member's directory. Two transfers at the same time must use
    /// different `number`s.
    ///
    /// # Errors
    /// A fault from the disk; `NoSpace` if it is full.
    pub fn begin(disk: &dyn Disk, layout: &Layout, number: u64) -> Result<IncomingFile, Fault> {
        let path = layout.member_dir().join(format!("arrival-{number}"));
        let failed = |error: &io::Error| Fault::write_failed(path.display(), error);
        let file = disk
            .open(&path, Open::Create)
            .map_err(|error| failed(&error))?;
        disk.remove(&path).map_err(|error| failed(&error))?;
        file.set_len(0).map_err(|error| failed(&error))?;
        Ok(IncomingFile {
            file,
            path,
            bytes: 0,
        })
    }

    /// Appends to the file.
    ///
    /// # Errors
    /// A fault from the disk; `NoSpace` if it is full.
    pub fn append(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.file
            .write_at(self.bytes, bytes)
            .map_err(|error| Fault::write_failed(self.path.display(), &error))?;
        self.bytes += bytes.len() as u64;
        Ok(())
    }

    /// Opens the received bytes as etcd's backend file (bbolt).
    ///
    /// # Errors
    /// A fault of kind `Corrupted` if the bytes are not a bbolt file, or not all of one.
    pub fn reader(&self) -> Result<Reader, Fault> {
        let opened = Reader::open(self.file.clone(), "a snapshot from a peer", self.bytes);
        opened.map_err(|fault| match fault.kind() {
            FaultKind::Corrupted => fault,
            _ => Fault::new(fault.kind(), format!("{}: {fault}", self.path.display())),
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::bolt::{Entry, Planner, Row, Writer};
    use crate::disk::MemDisk;

    fn file_of(value: &'static [u8]) -> Vec<u8> {
        let mut planner = Planner::new(&["key"]);
        planner.row(0, 1, value.len());
        let row = Row {
            bucket: 0,
            key: Bytes::from_static(b"k"),
            value: Bytes::from_static(value),
        };
        let mut writer = Writer::new(planner.finish(), std::iter::once(Ok(row)));
        let mut file = Vec::new();
        while let Some(chunk) = writer.next_chunk(1000).expect("rows as planned") {
            file.extend_from_slice(&chunk);
        }
        file
    }

    fn begin(disk: &MemDisk) -> IncomingFile {
        let layout = Layout::new("data", None);
        disk.create_dir_all(&layout.member_dir()).expect("works");
        IncomingFile::begin(disk, &layout, 1).expect("works")
    }

    #[test]
    fn a_file_is_read_as_it_came_and_leaves_no_name_behind() {
        let disk = MemDisk::new();
        let mut incoming_file = begin(&disk);
        for chunk in file_of(b"v").chunks(333) {
            incoming_file.append(chunk).expect("room");
        }
        let mut values = Vec::new();
        let walked = incoming_file.reader().expect("whole").for_each(|entry| {
            if let Entry::Row { value, .. } = entry {
                values.push(value.to_vec());
            }
            std::ops::ControlFlow::Continue(())
        });
        walked.expect("sound");
        assert_eq!(values, [b"v"]);
        assert!(disk.list("data/member".as_ref()).expect("works").is_empty());
    }

    #[test]
    fn a_file_that_is_cut_off_is_refused() {
        let disk = MemDisk::new();
        let mut incoming_file = begin(&disk);
        let file = file_of(b"v");
        incoming_file.append(&file[..file.len() / 2]).expect("room");
        let refused = incoming_file.reader().err().expect("half a file");
        assert_eq!(refused.kind(), FaultKind::Corrupted);
    }
}
