//! Reads a catalog: chooses the generation, reads its frames, and decides whether its end is torn
//! or corrupt.
//!
//! Only the last commit can be torn, because each commit is synced before the next is written.
//! - A bad frame with no sound frame after it is a commit that was never acknowledged. It is cut.
//! - A bad frame with a sound frame after it was durable once. That is a fault.
//!
//! A corrupt final commit looks like the first case. The member then starts from the commit
//! before it and replays the raft log from there. If the log has already been cut further, the
//! member stops because of the gap.

use std::path::Path;

use bytes::Bytes;
use prost::Message;

use super::format::{Frame, FrameWriter, HEAD_BYTES, HEADER_BYTES, HeaderError, Mark, VERSION};
use super::{Table, Tables};
use crate::disk::{self, Disk, File};
use crate::fault::Fault;

/// Catalog files in a directory.
pub(super) struct Generations {
    pub newest: Option<u64>,
    /// Older generations and unfinished new ones, to be removed.
    pub strays: Vec<String>,
}

/// A log, read to its end.
pub(super) struct Log {
    pub tables: Tables,
    pub mark: Option<Mark>,
    pub writer: FrameWriter,
    /// Offset of the end of the last good frame.
    pub end: u64,
    /// Bytes of the last good frame; empty if there is none.
    pub last: Vec<u8>,
    /// Offset of the end of the first frame with a mark, or of the header if there is none.
    pub base_end: u64,
    /// The length of the file.
    pub len: u64,
}

pub(super) fn generations(disk: &dyn Disk, dir: &Path) -> Result<Generations, Fault> {
    let names = disk
        .list(dir)
        .map_err(|error| Fault::read_failed(dir.display(), &error))?;
    let generation_of = |name: &str, end: &str| {
        let hex = name.strip_prefix("catalog-")?.strip_suffix(end)?;
        u64::from_str_radix(hex, 16)
            .ok()
            .filter(|generation| *hex == format!("{generation:016x}"))
    };
    let newest = names
        .iter()
        .filter_map(|name| generation_of(name, ".log"))
        .max();
    if newest.is_none()
        && let Some(segment) = names
            .iter()
            .find(|name| crate::segments::is_segment_name(name))
    {
        return Err(Fault::gap(
            format_args!("catalog in {}", dir.display()),
            format_args!("not found, but segments such as {segment} exist and require it"),
        ));
    }
    let stray = |name: &String| {
        generation_of(name, ".new").is_some()
            || generation_of(name, ".log").is_some_and(|generation| Some(generation) != newest)
    };
    Ok(Generations {
        newest,
        strays: names.iter().filter(|name| stray(name)).cloned().collect(),
    })
}

/// Checks on the disk itself that the frames of a generation are sound up to `end`.
pub(super) fn check(disk: &dyn Disk, path: &Path, generation: u64, end: u64) -> Result<(), Fault> {
    let read_failed = |error: std::io::Error| Fault::read_failed(path.display(), &error);
    let file = disk.open(path, disk::Open::Read).map_err(read_failed)?;
    file.uncache(0, end);
    let mut log = begin_log(&*file, path, generation)?;
    while log.end < end {
        let Some((payload, writer)) = next_frame(&*file, &log).map_err(read_failed)? else {
            let what = format_args!("checksum mismatch at byte {}", log.end);
            return Err(Fault::corrupted(
                format_args!("catalog {}", path.display()),
                what,
            ));
        };
        (log.writer, log.end) = (writer, log.end + (HEAD_BYTES + payload.len()) as u64);
    }
    Ok(())
}

/// Reads the header.
fn begin_log(file: &dyn File, path: &Path, generation: u64) -> Result<Log, Fault> {
    let read_failed = |error: std::io::Error| Fault::read_failed(path.display(), &error);
    let len = file.len().map_err(read_failed)?;
    let mut header = [0; HEADER_BYTES];
    let got = disk::read_full_at(file, 0, &mut header).map_err(read_failed)?;
    let writer = FrameWriter::resume(&header[..got], generation).map_err(|wrong| match wrong {
        HeaderError::Version(found) => {
            Fault::format(path.display(), u64::from(found), u64::from(VERSION))
        }
        HeaderError::Corrupt(what) => {
            Fault::corrupted(path.display(), format_args!("{what} at byte 0"))
        }
    })?;
    let begin = HEADER_BYTES as u64;
    Ok(Log {
        tables: Tables::default(),
        mark: None,
        writer,
        end: begin,
        last: Vec::new(),
        base_end: begin,
        len,
    })
}

pub(super) fn read_log(file: &dyn File, path: &Path, generation: u64) -> Result<Log, Fault> {
    let read_failed = |error: std::io::Error| Fault::read_failed(path.display(), &error);
    let mut log = begin_log(file, path, generation)?;
    let begin = log.end;
    let mut last = begin;
    while let Some((payload, writer)) = next_frame(file, &log).map_err(read_failed)? {
        let next = log.end + (HEAD_BYTES + payload.len()) as u64;
        let frame = Frame::decode(payload)
            .map_err(|_| corrupt(path, &log, "cannot decode a frame with a valid checksum"))?;
        if frame.clear {
            log.tables = Tables::default();
        }
        for op in &frame.ops {
            let table = Table::from_number(op.table).ok_or_else(|| {
                corrupt(
                    path,
                    &log,
                    "the frame names a table unknown to this version",
                )
            })?;
            log.tables.apply(table, &op.key, op.value.as_deref());
        }
        last = log.end;
        (log.writer, log.end) = (writer, next);
        if frame.mark.is_some() {
            if log.mark.is_none() {
                log.base_end = next;
            }
            log.mark = frame.mark;
        } else if log.mark.is_some() {
            return Err(corrupt(
                path,
                &log,
                "a frame without a commit follows a commit",
            ));
        }
    }
    // A base is complete and synced before the file gets this name. Only the first generation
    // starts without a commit.
    if log.mark.is_none() && (log.end > begin || generation > 1) {
        return Err(corrupt(
            path,
            &log,
            "the generation has no commit at the end of its base",
        ));
    }
    match intact_frame_after(file, &log).map_err(read_failed)? {
        Some(number) => Err(corrupt(
            path,
            &log,
            &format!("checksum mismatch, but the later frame {number} is intact"),
        )),
        None => {
            log.last = vec![0; (log.end - last) as usize];
            disk::read_exact_at(file, last, &mut log.last).map_err(read_failed)?;
            Ok(log)
        }
    }
}

/// Reads the next frame at `log.end`, if it is complete and sound.
fn next_frame(file: &dyn File, log: &Log) -> std::io::Result<Option<(Bytes, FrameWriter)>> {
    let mut head = [0; HEAD_BYTES];
    let got = disk::read_full_at(file, log.end, &mut head)?;
    let Some(found) = log.writer.head(&head[..got]) else {
        return Ok(None);
    };
    let start = log.end + HEAD_BYTES as u64;
    if found.number != log.writer.number() || found.payload_bytes > log.len.saturating_sub(start) {
        return Ok(None);
    }
    let mut payload = vec![0; found.payload_bytes as usize];
    disk::read_exact_at(file, start, &mut payload)?;
    Ok(log
        .writer
        .accept(&found, &payload)
        .map(|writer| (payload.into(), writer)))
}

/// Number of a sound frame head found anywhere after the last good frame.
fn intact_frame_after(file: &dyn File, log: &Log) -> std::io::Result<Option<u64>> {
    const WINDOW: usize = 1 << 20;
    let mut at = log.end;
    let mut window = vec![0; WINDOW.min(log.len.saturating_sub(at) as usize)];
    while at < log.len {
        let got = disk::read_full_at(file, at, &mut window)?;
        let heads = (0..(got + 1).saturating_sub(HEAD_BYTES))
            .filter_map(|skip| log.writer.head(&window[skip..got]));
        if let Some(head) = heads
            .into_iter()
            .find(|head| head.number > log.writer.number())
        {
            return Ok(Some(head.number));
        }
        if got < WINDOW {
            break;
        }
        at += (WINDOW - HEAD_BYTES + 1) as u64;
    }
    Ok(None)
}

fn corrupt(path: &Path, log: &Log, what: &str) -> Fault {
    let applied = log.mark.as_ref().map_or(0, |mark| mark.index);
    Fault::corrupted(
        format_args!("catalog {}", path.display()),
        format_args!(
            "{what} at byte {} (frame {}, last good applied index {applied})",
            log.end,
            log.writer.number()
        ),
    )
}
