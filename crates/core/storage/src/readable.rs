//! Reads what is readable of a file on a failing disk.

use crate::disk::{self, File};

/// A read error costs this many bytes.
const PAGE_BYTES: usize = 4 << 10;

/// The first `bytes` of the file, with zeros for what is missing or unreadable. The caller's
/// checksums must reveal those.
pub(crate) fn read(file: &dyn File, bytes: usize) -> Vec<u8> {
    let mut content = vec![0; bytes];
    let pages = content.chunks_mut(PAGE_BYTES);
    for (offset, page) in (0..).step_by(PAGE_BYTES).zip(pages) {
        if disk::read_full_at(file, offset, page).is_err() {
            page.fill(0);
        }
    }
    content
}
