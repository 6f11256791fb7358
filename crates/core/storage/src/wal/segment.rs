//! The files of the log: their names, the preparation of spares, and how a spare becomes a segment.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::Marker;
use super::record::{Chain, Encoder, SegmentHeader};
use crate::disk::{Disk, File, Open};
use crate::fault::Fault;
use crate::planted;
use proto::raftpb::HardState;

/// Zeros are written in pieces of this size. The system keeps them in its cache as units of this
/// size, and its counters (`iotop`, `/proc/PID/io`) add a whole unit for each small record that is
/// written into it later. Larger pieces fill a file faster, but a file is filled only once.
const PIECE_BYTES: usize = 4 << 10;
/// Bytes between two syncs while a file is filled. A sync of the log waits for what other files
/// have written before, so one slice must not take much longer than a usual append.
const SLICE_BYTES: u64 = 1 << 20;

/// Kinds of files in the log's directory, by name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Name {
    /// `<sequence>-<first index>.wal`, 16 hexadecimal digits each, as etcd names its own.
    Segment { sequence: u64, first_index: u64 },
    /// `<number>.spare`: allocated and synced; the content has no meaning.
    Spare { number: u64 },
    /// `<number>.tmp`: a spare in preparation, left behind by a crash.
    Unfinished,
    /// Not one of ours.
    Other,
}

impl Name {
    pub(crate) fn parse(name: &str) -> Name {
        if let Some((sequence, first_index)) = name
            .strip_suffix(".wal")
            .and_then(|stem| stem.split_once('-'))
        {
            return match (hex(sequence), hex(first_index)) {
                (Some(sequence), Some(first_index)) => Name::Segment {
                    sequence,
                    first_index,
                },
                _ => Name::Other,
            };
        }
        match (
            name.strip_suffix(".spare").and_then(hex),
            name.strip_suffix(".tmp").and_then(hex),
        ) {
            (Some(number), _) => Name::Spare { number },
            (_, Some(_)) => Name::Unfinished,
            _ => Name::Other,
        }
    }
}

pub(crate) fn segment_name(sequence: u64, first_index: u64) -> String {
    format!("{sequence:016x}-{first_index:016x}.wal")
}

pub(super) fn spare_name(number: u64) -> String {
    format!("{number:016x}.spare")
}

/// Name of a segment in messages.
pub(super) fn display(name: &str) -> String {
    format!("wal segment {name}")
}

fn hex(digits: &str) -> Option<u64> {
    // `from_str_radix` also accepts a sign and capitals, which our file names never have.
    let plain = digits.len() == 16
        && digits
            .bytes()
            .all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b));
    if plain {
        u64::from_str_radix(digits, 16).ok()
    } else {
        None
    }
}

/// Prepares a spare segment: allocates a file, fills it with zeros and syncs it, slice by slice.
/// Takes longer than writing [`super::Options::segment_bytes`], so run it on its own thread (in the
/// simulator: a virtual task).
pub struct SpareJob {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) number: u64,
    pub(super) bytes: u64,
}

/// A file that is ready to become the next segment.
pub struct Spare {
    pub(super) file: Arc<dyn File>,
    pub(super) name: String,
    pub(super) bytes: u64,
    /// Whether it is known to hold only zeros, durably.
    pub(super) zeroed: bool,
}

impl SpareJob {
    /// Prepares the file. Pass the result to [`super::Wal::install_spare`], even if it is an error.
    /// If the disk is full, the fault is [`crate::fault::FaultKind::NoSpace`] and the unfinished
    /// file is removed.
    pub fn run(self) -> Result<Spare, Fault> {
        self.run_until(&|| false)
    }

    /// The same, but fails after the current slice once `is_cancelled` returns true.
    pub fn run_until(self, is_cancelled: &dyn Fn() -> bool) -> Result<Spare, Fault> {
        let tmp = self.dir.join(format!("{:016x}.tmp", self.number));
        let name = spare_name(self.number);
        let prepared = fill_until(&*self.disk, &tmp, self.bytes, is_cancelled).and_then(|file| {
            // No sync of the directory: if a crash loses the name, only a spare is lost.
            let renamed = self.disk.rename(&tmp, &self.dir.join(&name));
            renamed
                .map_err(|error| Fault::write_failed(tmp.display(), &error))
                .map(|()| file)
        });
        match prepared {
            Ok(file) => Ok(Spare {
                file,
                name,
                bytes: self.bytes,
                zeroed: true,
            }),
            Err(fault) => {
                // Free the space. If this fails too, the next start removes the file.
                let _ = self.disk.remove(&tmp);
                Err(fault)
            }
        }
    }
}

/// A new file of `bytes` zeros, written and synced.
pub(super) fn fill(disk: &dyn Disk, path: &Path, bytes: u64) -> Result<Arc<dyn File>, Fault> {
    fill_until(disk, path, bytes, &|| false)
}

fn fill_until(
    disk: &dyn Disk,
    path: &Path,
    bytes: u64,
    is_cancelled: &dyn Fn() -> bool,
) -> Result<Arc<dyn File>, Fault> {
    let object = path.display();
    if let Err(error) = disk.remove(path)
        && error.kind() != io::ErrorKind::NotFound
    {
        return Err(Fault::write_failed(object, &error));
    }
    let file = disk
        .open(path, Open::CreateNew)
        .map_err(|error| Fault::write_failed(path.display(), &error))?;
    let mut at = 0;
    while at < bytes {
        if is_cancelled() {
            return Err(Fault::write_failed(
                object,
                &io::Error::from(io::ErrorKind::Interrupted),
            ));
        }
        let end = bytes.min(at + SLICE_BYTES);
        write_zeros(&*file, at, end)
            .map_err(|error| Fault::write_failed(path.display(), &error))?;
        file.sync()
            .map_err(|error| Fault::sync_failed(path.display(), &error))?;
        at = end;
    }
    assert_eq!(at, bytes, "only a complete file becomes a segment");
    file.trim();
    Ok(file)
}

/// Writes zeros over `start..end`.
pub(super) fn write_zeros(file: &dyn File, start: u64, end: u64) -> io::Result<()> {
    let zeros = [0; PIECE_BYTES];
    let mut at = start;
    while at < end {
        // Up to the next boundary, so that no later piece covers two units.
        let piece = (PIECE_BYTES - at as usize % PIECE_BYTES).min((end - at) as usize);
        file.write_at(at, &zeros[..piece])?;
        at += piece as u64;
    }
    Ok(())
}

/// First records of a new segment.
pub(super) struct Start<'a> {
    pub(super) opening: SegmentHeader,
    pub(super) hard_state: Option<&'a HardState>,
    pub(super) marker: Option<&'a Marker>,
}

/// Turns `spare` into the segment that `start` describes: writes and syncs the opening, then renames
/// the file. Records may follow only after [`sync_new_name`]. Returns the end of the opening and the
/// chain after it.
///
/// If the result is `NoSpace`, the log has not changed.
pub(super) fn open_segment(
    disk: &dyn Disk,
    dir: &Path,
    spare: &Spare,
    start: &Start,
) -> Result<(u64, Chain), Fault> {
    let opening = &start.opening;
    assert_eq!(
        (opening.file_bytes, opening.zeroed),
        (spare.bytes, spare.zeroed),
        "a restart judges the file by its header"
    );
    let name = segment_name(opening.sequence, opening.first_index);
    let buffer = &mut Vec::new();
    let chain = Chain {
        tag: opening.tag(),
        previous: opening.previous_checksum,
    };
    let mut encoder = Encoder {
        buffer,
        chain,
        synced: 0,
    };
    encoder.opening(opening);
    if let Some(state) = start.hard_state {
        encoder.hard_state(state);
    }
    if let Some(marker) = start.marker {
        // This is a copy of the last marker, so the log does not start again here.
        encoder.marker(&Marker {
            restart: false,
            ..marker.clone()
        });
    }
    let chain = encoder.chain;
    let write_failed = |error: io::Error| Fault::write_failed(display(&name), &error);
    spare.file.write_at(0, buffer).map_err(write_failed)?;
    spare
        .file
        .sync()
        .map_err(|error| Fault::sync_failed(display(&name), &error))?;
    disk.rename(&dir.join(&spare.name), &dir.join(&name))
        .map_err(write_failed)?;
    Ok((buffer.len() as u64, chain))
}

/// Makes the name of a new segment durable.
pub(super) fn sync_new_name(disk: &dyn Disk, dir: &Path) -> Result<(), Fault> {
    planted!(NoDirSync => return Ok(()));
    sync_names(disk, dir)
}

/// Makes the names in the log's directory durable.
pub(super) fn sync_names(disk: &dyn Disk, dir: &Path) -> Result<(), Fault> {
    disk.sync_dir(dir)
        .map_err(|error| Fault::sync_failed(dir.display(), &error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancelled_spare_job_stops_and_leaves_no_file() {
        let (disk, dir) = (Arc::new(crate::disk::MemDisk::new()), Path::new("wal"));
        disk.create_dir_all(dir).unwrap();
        let job = SpareJob {
            disk: disk.clone(),
            dir: dir.into(),
            number: 1,
            bytes: 3 * SLICE_BYTES,
        };
        let has_begun = std::cell::Cell::new(false);
        assert!(job.run_until(&|| has_begun.replace(true)).is_err());
        assert!(disk.list(dir).unwrap().is_empty());
    }

    #[test]
    fn only_names_we_write_are_ours() {
        let segment = Name::Segment {
            sequence: 3,
            first_index: 0xa1f20,
        };
        assert_eq!(Name::parse(&segment_name(3, 0xa1f20)), segment);
        assert_eq!(
            Name::parse("0000000000000003-00000000000a1f20.wal"),
            segment
        );
        assert_eq!(Name::parse(&spare_name(7)), Name::Spare { number: 7 });
        assert_eq!(Name::parse("0000000000000007.tmp"), Name::Unfinished);
        for other in [
            "0.tmp",
            "1-1.wal",
            "0000000000000003-00000000000A1F20.wal",
            "+000000000000003.spare",
            ".wal",
            "é.tmp",
        ] {
            assert_eq!(Name::parse(other), Name::Other, "{other}");
        }
    }
}
