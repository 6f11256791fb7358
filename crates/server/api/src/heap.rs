//! An allocator that records the call stacks of a sample of all allocations.
//!
//! The binary wraps its real allocator in it. Until [`start`], it only reads a flag. Then each
//! thread takes a sample after a random number of bytes, [`RATE`] on average, so that both rare
//! large and frequent small allocations appear. Source of the method: Go `runtime/mprof.go`.
//!
//! Taking a sample also allocates. [`Busy`] keeps these allocations out of the samples, and
//! prevents the thread from deadlocking on the lock that it holds.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Average number of bytes between two samples. Go's default.
pub const RATE: usize = 512 << 10;
/// Maximum number of frames recorded for a call stack, starting with the innermost.
const DEPTH_MAX: usize = 64;
/// Maximum number of distinct call stacks. Samples with further stacks are dropped.
const STACKS_MAX: usize = 1 << 15;

/// Wraps the allocator of a program.
#[derive(Debug)]
pub struct Allocator<A>(pub A);

/// Whether samples are taken. Every allocation reads it, so nothing that changes may share its cache
/// line.
#[repr(align(64))]
struct Switch(AtomicBool);

static IS_ON: Switch = Switch(AtomicBool::new(false));
static SAMPLES: Mutex<Option<Samples>> = Mutex::new(None);
/// Number of live samples by a hash of their address, so that an address without a sample is freed
/// without a lock. A saturated counter is never decremented.
static LIVE: [AtomicU8; 1 << 16] = [const { AtomicU8::new(0) }; 1 << 16];

thread_local! {
    /// Bytes that this thread allocates until the next sample.
    static LEFT: Cell<usize> = const { Cell::new(0) };
    static IS_BUSY: Cell<bool> = const { Cell::new(false) };
    /// State of the random numbers.
    static SEED: Cell<u64> = const { Cell::new(0) };
}

// SAFETY: each method passes its arguments to the wrapped allocator and returns its result.
#[allow(unsafe_code)]
unsafe impl<A: GlobalAlloc> GlobalAlloc for Allocator<A> {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are the same.
        let pointer = unsafe { self.0.alloc(layout) };
        if IS_ON.0.load(Ordering::Relaxed) {
            allocated(pointer, layout.size());
        }
        pointer
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        let pointer = unsafe { self.0.alloc_zeroed(layout) };
        if IS_ON.0.load(Ordering::Relaxed) {
            allocated(pointer, layout.size());
        }
        pointer
    }

    #[inline]
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // Remove the sample first, because another thread may get the same address once it is free.
        if IS_ON.0.load(Ordering::Relaxed) {
            freed(pointer);
        }
        // SAFETY: as above.
        unsafe { self.0.dealloc(pointer, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let is_on = IS_ON.0.load(Ordering::Relaxed);
        if is_on {
            freed(pointer);
        }
        // SAFETY: as above.
        let pointer = unsafe { self.0.realloc(pointer, layout, size) };
        if is_on {
            allocated(pointer, size);
        }
        pointer
    }
}

/// Allocations with the same call stack. The numbers count only sampled allocations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Allocated {
    /// Since the start.
    pub count: u64,
    pub bytes: u64,
    /// Not freed yet.
    pub live_count: u64,
    pub live_bytes: u64,
}

/// A call stack, the innermost function first, with its allocations.
pub type Stack = (Vec<usize>, Allocated);

#[derive(Default)]
struct Samples {
    /// Index of each stack in `allocated`.
    stacks: HashMap<Box<[usize]>, usize>,
    allocated: Vec<Allocated>,
    /// Stack and size of the samples that are not freed yet, by their address.
    live: HashMap<usize, (usize, usize)>,
}

/// Starts sampling, which continues until the program exits.
pub fn start() {
    let _busy = Busy::begin();
    lock().get_or_insert_default();
    IS_ON.0.store(true, Ordering::Relaxed);
}

/// All samples since the start, by call stack.
pub fn samples() -> Vec<Stack> {
    let _busy = Busy::begin();
    let samples = lock();
    let Some(samples) = &*samples else {
        return Vec::new();
    };
    let stacks = samples.stacks.iter();
    let stacks = stacks.map(|(stack, index)| (stack.to_vec(), samples.allocated[*index]));
    stacks.collect()
}

/// Marks this thread as one that works on the samples. `None` if it already does.
struct Busy;

impl Busy {
    fn begin() -> Option<Self> {
        // Not `then_some`: it would create and drop a guard, and so clear the outer one's flag.
        if IS_BUSY.replace(true) {
            return None;
        }
        Some(Busy)
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        IS_BUSY.set(false);
    }
}

#[inline]
fn allocated(pointer: *mut u8, size: usize) {
    let left = LEFT.get();
    if size < left {
        LEFT.set(left - size);
    } else {
        sample(pointer, size);
    }
}

#[cold]
#[inline(never)]
fn sample(pointer: *mut u8, size: usize) {
    let is_first = SEED.get() == 0;
    LEFT.set(next_distance());
    // A thread's first allocation always gets here, so it is not a random sample.
    if is_first || pointer.is_null() {
        return;
    }
    let Some(_busy) = Busy::begin() else {
        return;
    };

    let mut frames = [0; DEPTH_MAX];
    let stack = call_stack(&mut frames);
    let was_added = lock()
        .as_mut()
        .is_some_and(|samples| samples.add(stack, pointer as usize, size));
    if was_added {
        let live = &LIVE[slot(pointer as usize)];
        let add = |count: u8| count.checked_add(1);
        let _ = live.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }
}

#[inline]
fn freed(pointer: *mut u8) {
    if LIVE[slot(pointer as usize)].load(Ordering::Relaxed) > 0 {
        forget(pointer);
    }
}

#[cold]
#[inline(never)]
fn forget(pointer: *mut u8) {
    // The samples' own memory is never in a sample.
    let Some(_busy) = Busy::begin() else {
        return;
    };

    let was_sampled = lock()
        .as_mut()
        .is_some_and(|samples| samples.remove(pointer as usize));
    if was_sampled {
        let live = &LIVE[slot(pointer as usize)];
        let remove = |count: u8| (count < u8::MAX).then(|| count - 1);
        let _ = live.try_update(Ordering::Relaxed, Ordering::Relaxed, remove);
    }
}

impl Samples {
    /// Records a sample. Returns false if its stack is new and the table of stacks is full.
    fn add(&mut self, stack: &[usize], address: usize, size: usize) -> bool {
        let index = match self.stacks.get(stack) {
            Some(index) => *index,
            None if self.stacks.len() == STACKS_MAX => return false,
            None => {
                self.stacks.insert(stack.into(), self.allocated.len());
                self.allocated.push(Allocated::default());
                self.allocated.len() - 1
            }
        };

        let allocated = &mut self.allocated[index];
        allocated.count += 1;
        allocated.bytes += size as u64;
        allocated.live_count += 1;
        allocated.live_bytes += size as u64;
        self.live.insert(address, (index, size));
        true
    }

    /// Records that an address was freed. Returns whether it had a sample.
    fn remove(&mut self, address: usize) -> bool {
        let Some((index, size)) = self.live.remove(&address) else {
            return false;
        };
        let allocated = &mut self.allocated[index];
        allocated.live_count -= 1;
        allocated.live_bytes -= size as u64;
        true
    }
}

fn lock() -> MutexGuard<'static, Option<Samples>> {
    // A panic here would be in an allocation, which ends the program.
    SAMPLES.lock().unwrap_or_else(PoisonError::into_inner)
}

fn slot(address: usize) -> usize {
    // Fibonacci hashing. The lowest bits of an address are zeros.
    ((address as u64 >> 4).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 48) as usize
}

#[allow(unsafe_code)]
fn call_stack(frames: &mut [usize; DEPTH_MAX]) -> &[usize] {
    let mut depth = 0;
    let visit = |frame: &backtrace::Frame| {
        frames[depth] = frame.ip() as usize;
        depth += 1;
        depth < DEPTH_MAX
    };
    // The CPU profiler unwinds in its signal handler. In a static binary that is not
    // position-independent, libgcc's unwinder takes a mutex, so reentering it would deadlock.
    machine::signals::without_sigprof(|| {
        // SAFETY: this function omits a lock that only the Windows libraries need.
        unsafe { backtrace::trace_unsynchronized(visit) };
    });
    &frames[..depth]
}

/// A random number of bytes, with the average [`RATE`]. Each byte then has the same chance to be
/// sampled.
fn next_distance() -> usize {
    let mut seed = SEED.get();
    if seed == 0 {
        // The address is different for each thread.
        seed = SEED.with(|seed| std::ptr::from_ref(seed) as u64) | 1;
    }

    // xorshift64.
    seed ^= seed << 13;
    seed ^= seed >> 7;
    seed ^= seed << 17;
    SEED.set(seed);

    // Maps a uniform number in (0, 1] to an exponential distribution.
    let share = ((seed >> 11) + 1) as f64 / (1_u64 << 53) as f64;
    (-share.ln() * RATE as f64) as usize
}

#[cfg(test)]
mod tests {
    use std::alloc::System;
    use std::hint::black_box;

    use super::*;

    #[global_allocator]
    static ALLOCATOR: Allocator<System> = Allocator(System);

    /// The caller provides the list, so that all allocations here have the same size.
    #[inline(never)]
    fn allocate_for_the_test(blocks: &mut [Vec<u8>]) {
        for block in blocks {
            *block = black_box(vec![1; 16 << 10]);
        }
    }

    /// Samples of stacks that contain the function above.
    fn of_the_test() -> Allocated {
        let mut sum = Allocated::default();
        for (stack, allocated) in samples() {
            let mut is_it = false;
            for ip in stack {
                backtrace::resolve(ip as *mut _, |symbol| {
                    let name = symbol.name().map(|name| name.to_string());
                    is_it |= name.is_some_and(|name| name.contains("allocate_for_the_test"));
                });
            }
            if is_it {
                sum.count += allocated.count;
                sum.live_count += allocated.live_count;
                sum.live_bytes += allocated.live_bytes;
            }
        }
        sum
    }

    #[test]
    fn samples_show_who_holds_memory_and_how_much() {
        start();
        // 64 MiB are 128 samples on average, and a third of that or less is out of the question.
        let mut held = vec![Vec::new(); 4 << 10];
        allocate_for_the_test(&mut held);
        let sampled = of_the_test();
        assert!((50..300).contains(&sampled.live_count), "{sampled:?}");
        assert_eq!(sampled.live_bytes, sampled.live_count * (16 << 10));
        drop(held);
        let after = of_the_test();
        assert_eq!((after.live_count, after.live_bytes), (0, 0));
        assert_eq!(after.count, sampled.count);
    }

    #[test]
    fn nested_allocations_leave_the_reentrancy_guard_in_place() {
        start();
        let outer = Busy::begin().expect("not nested");
        for _ in 0..3 {
            LEFT.set(0);
            drop(black_box(vec![1_u8; 64]));
            assert!(IS_BUSY.get(), "the next sample would deadlock");
        }
        drop(outer);
        assert!(!IS_BUSY.get());
    }

    #[test]
    fn distances_have_the_promised_average() {
        let count = 100_000;
        let sum: usize = (0..count).map(|_| next_distance()).sum();
        let average = sum / count;
        assert!(
            (RATE * 9 / 10..RATE * 11 / 10).contains(&average),
            "{average}"
        );
    }
}
