//! Stores the uploader's waypoints for the next process. `docs/internals/formats/backup.md` has the format.
//!
//! The file is only a hint. It is synced only while uploads lag, because its sync would delay those
//! of the WAL.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::{Point, Waypoint};
use bytes::{Buf as _, BufMut as _};
use storage::disk::{self, File, OsDisk};

use super::Backups;

const MAGIC: &[u8; 8] = b"QWAYPT01";
const RECORD_BYTES: usize = 44;
/// At this size, the file is rewritten without the waypoints of uploaded entries.
const FILE_BYTES_MAX: usize = 2 << 20;
/// A waypoint is synced if its entries still await upload after this time.
const SYNC_AFTER: Duration = Duration::from_secs(4);

pub(crate) struct WaypointFile {
    dir: PathBuf,
    header: Vec<u8>,
    /// The open file, and the size of its records. `None` before the first write, and after a
    /// failure.
    file: Option<(Arc<dyn File>, usize)>,
    last_index: u64,
    /// The index of the oldest unsynced waypoint that is being watched, and the time of its write.
    unsynced: Option<(u64, Instant)>,
    synced_index: u64,
}

impl WaypointFile {
    pub(crate) fn new(member_dir: &Path, cluster_id: u64) -> WaypointFile {
        WaypointFile {
            dir: member_dir.to_owned(),
            header: [*MAGIC, cluster_id.to_le_bytes()].concat(),
            file: None,
            last_index: 0,
            unsynced: None,
            synced_index: 0,
        }
    }

    fn path(&self) -> PathBuf {
        self.dir.join("backup-waypoints")
    }

    /// Returns the records before the first invalid one, or none if the file belongs to another
    /// version or cluster.
    pub(super) fn read(&self) -> Vec<Waypoint> {
        let bytes = disk::read_file(&OsDisk, &self.path(), 2 * FILE_BYTES_MAX).unwrap_or_default();
        let records = bytes.strip_prefix(&self.header[..]).unwrap_or_default();
        records.as_chunks().0.iter().map_while(decode).collect()
    }

    /// Writes the uploader's new waypoints.
    pub(crate) fn update(&mut self, backups: &Backups) -> io::Result<()> {
        let open = self.file.take().filter(|(_, size)| *size < FILE_BYTES_MAX);
        let after = if open.is_some() { self.last_index } else { 0 };
        let Some((new, position, is_pending)) = backups.with(|uploader, _| {
            let new: Vec<_> = uploader.waypoints_after(after).copied().collect();
            (new, uploader.position(), uploader.awaits_upload())
        }) else {
            return Ok(());
        };

        let records: Vec<u8> = new.iter().flat_map(encode).collect();
        let (file, size) = match open {
            Some((file, size)) => {
                file.write_at((self.header.len() + size) as u64, &records)?;
                (file, size + records.len())
            }
            None => (self.replace(&records)?, records.len()),
        };
        self.last_index = new.last().map_or(after, |last| last.at.index);

        // Sync only once a waypoint's entries have awaited upload for `SYNC_AFTER`.
        self.unsynced
            .take_if(|(index, _)| !is_pending || *index <= position);
        if is_pending && self.last_index > self.synced_index {
            let (_, since) = self
                .unsynced
                .get_or_insert((self.last_index, Instant::now()));
            if since.elapsed() >= SYNC_AFTER {
                file.sync()?;
                self.unsynced = None;
                self.synced_index = self.last_index;
            }
        }

        self.file = Some((file, size));
        Ok(())
    }

    fn replace(&self, records: &[u8]) -> io::Result<Arc<dyn File>> {
        let temporary = self.path().with_extension("tmp");
        let content = [&self.header, records].concat();
        disk::replace_file(&OsDisk, &self.path(), &temporary, &content)
    }
}

fn encode(Waypoint { at, bytes }: &Waypoint) -> Vec<u8> {
    let mut record = Vec::with_capacity(RECORD_BYTES);
    record.put_u64_le(at.index);
    record.put_u64_le(at.term);
    record.put_i64_le(at.revision);
    record.put_u64_le(at.time_ms);
    record.put_u32_le(at.mark);
    record.put_u32_le(u32::try_from(*bytes).unwrap_or(u32::MAX));
    record.put_u32_le(crc32c::crc32c(&record));
    record
}

fn decode(record: &[u8; RECORD_BYTES]) -> Option<Waypoint> {
    let mut fields = &record[..];
    let at = Point {
        index: fields.get_u64_le(),
        term: fields.get_u64_le(),
        revision: fields.get_i64_le(),
        time_ms: fields.get_u64_le(),
        mark: fields.get_u32_le(),
    };
    let bytes = fields.get_u32_le().into();
    let is_intact = fields.get_u32_le() == crc32c::crc32c(&record[..RECORD_BYTES - 4]);
    is_intact.then_some(Waypoint { at, bytes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_1_is_read_up_to_a_torn_record() {
        let fixture = include_bytes!("../../testdata/backup-waypoints-1");
        let at = Point {
            index: 1,
            term: 2,
            revision: 3,
            time_ms: 4,
            mark: 5,
        };
        let waypoint = Waypoint { at, bytes: 6 };
        let dir = tempfile::tempdir().unwrap();
        let file = WaypointFile::new(dir.path(), 7);
        let open = file.replace(&encode(&waypoint)).unwrap();
        assert_eq!(std::fs::read(file.path()).unwrap(), fixture);
        open.write_at(fixture.len() as u64, &[0; RECORD_BYTES + 9])
            .unwrap();
        assert_eq!(file.read(), [waypoint]);
        assert_eq!(WaypointFile::new(dir.path(), 8).read(), []);
    }
}
