//! The allocator of the binary: mimalloc.
//!
//! Chosen by measurement: the key index copies many small blocks, and a put takes a third longer
//! with glibc's allocator.

use std::alloc::{GlobalAlloc, Layout};

use libmimalloc_sys::{
    mi_free, mi_malloc, mi_malloc_aligned, mi_realloc, mi_realloc_aligned, mi_zalloc,
    mi_zalloc_aligned,
};

/// Every block that is at least as large as this is aligned to it. `MI_MAX_ALIGN_SIZE` in mimalloc's
/// `types.h`.
const ALIGNED_ANYWAY: usize = 16;

/// Asks for an alignment only where it needs one. A request with one, be it of 8 bytes, gets a larger
/// block than it needs if it is longer than 1 KiB, takes a slower way, and makes it slower to free
/// all blocks near it.
pub(crate) struct Mimalloc;

fn is_aligned_anyway(size: usize, align: usize) -> bool {
    align <= ALIGNED_ANYWAY && align <= size
}

// SAFETY: mimalloc's functions keep the promises of C's `malloc`, `calloc`, `realloc` and `free`, and
// those with an alignment return blocks that have it.
#[allow(unsafe_code)]
unsafe impl GlobalAlloc for Mimalloc {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: any size and any power of two are allowed.
        unsafe {
            if is_aligned_anyway(layout.size(), layout.align()) {
                mi_malloc(layout.size()).cast()
            } else {
                mi_malloc_aligned(layout.size(), layout.align()).cast()
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        unsafe {
            if is_aligned_anyway(layout.size(), layout.align()) {
                mi_zalloc(layout.size()).cast()
            } else {
                mi_zalloc_aligned(layout.size(), layout.align()).cast()
            }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, _: Layout) {
        // SAFETY: the caller promises that this allocator has made the block.
        unsafe { mi_free(pointer.cast()) }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as above.
        unsafe {
            if is_aligned_anyway(size, layout.align()) {
                mi_realloc(pointer.cast(), size).cast()
            } else {
                mi_realloc_aligned(pointer.cast(), size, layout.align()).cast()
            }
        }
    }
}
