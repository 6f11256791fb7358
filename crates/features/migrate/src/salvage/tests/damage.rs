//! Random corruption of a member's files.

use std::ops::Range;
use std::path::{Path, PathBuf};

use storage::disk::Disk as _;
use storage::disk::enumerate::Rng;

use super::member::Member;

/// Bytes of a file that may have changed.
#[derive(Debug)]
pub(super) struct Damage {
    pub path: PathBuf,
    pub bytes: Range<u64>,
}

impl Damage {
    /// Whether the file's name has this part.
    pub(super) fn is_in(&self, part: &str) -> bool {
        name(&self.path).contains(part)
    }
}

pub(super) fn name(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

/// Damages one to four places, often in the same file.
pub(super) fn inflict(member: &Member, rng: &mut Rng) -> Vec<Damage> {
    let (newest_log, log_end) = member.log_end();
    let mut all: Vec<Damage> = Vec::new();
    for _ in 0..[1, 1, 2, 2, 3, 4][rng.below(6) as usize] {
        let part = match rng.below(12) {
            0 => "catalog-",
            1..=3 => ".wal",
            _ => "seg-",
        };
        let mut paths = member.files(part);
        if let Some(last) = all.last().filter(|_| rng.below(2) == 0) {
            paths = member.files(name(&last.path));
        }
        if paths.is_empty() {
            continue;
        }

        let path = paths.swap_remove(rng.below(paths.len() as u64) as usize);
        let mut length = member.len(&path);
        if path == newest_log {
            length = length.min(log_end + 30);
        }
        // The end has the footer, the last commit or the last entries.
        let span = if rng.below(4) == 0 { 60 } else { length };
        let offset = length.saturating_sub(1 + rng.below(span.max(1)));

        let bytes = match rng.below(30) {
            // The loss of the newest file of the log leaves no trace.
            0 if path != newest_log => {
                member.disk.remove(&path).unwrap();
                0..u64::MAX
            }
            1 => {
                member.truncate(&path, offset);
                offset..u64::MAX
            }
            2..=9 => zero(member, &path, offset, 512),
            10..=12 => zero(member, &path, offset, 4096),
            _ => {
                member.disk.flip_bit(&path, offset, rng.below(8) as u8);
                offset..offset + 1
            }
        };
        all.push(Damage { path, bytes });
    }
    all
}

/// Zeroes the aligned block around `offset`.
fn zero(member: &Member, path: &Path, offset: u64, block_bytes: u64) -> Range<u64> {
    let start = offset - offset % block_bytes;
    let end = member.len(path).min(start + block_bytes);
    member.overwrite(path, start, &vec![0; (end - start) as usize]);
    start..end
}
