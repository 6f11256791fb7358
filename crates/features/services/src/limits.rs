//! Divides a memory limit among the parts of DNS, the catalog and listings.

/// Bounds in bytes. Each is a share of the memory, and has a ceiling on large machines.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The copy of the keys. Further keys are counted and not kept.
    pub(crate) directory_bytes: usize,
    /// Cached DNS answers.
    pub(crate) memo_bytes: usize,
    /// Responses of the catalog that their clients have not read yet.
    pub(crate) unsent_bytes: u32,
    /// One response of the cluster. A page of keys that is larger is requested in smaller ones.
    pub(crate) page_bytes: usize,
    /// The response with all keys of the v2 API.
    pub v2_bytes: usize,
}

impl Limits {
    /// For a member with this memory limit.
    #[must_use]
    pub fn within(memory_bytes: u64) -> Limits {
        let share = |parts: u64, least: u64, most: u64| (memory_bytes / parts).clamp(least, most);
        Limits {
            directory_bytes: share(8, 256 << 10, 512 << 20) as usize,
            memo_bytes: share(64, 0, 32 << 20) as usize,
            unsent_bytes: share(32, 1 << 20, 64 << 20) as u32,
            // The largest value must fit.
            page_bytes: share(16, 8 << 20, 32 << 20) as usize,
            v2_bytes: share(32, 256 << 10, 32 << 20) as usize,
        }
    }

    /// For a process that has no store, and so can spare twice as much.
    #[must_use]
    pub fn of_process() -> Limits {
        Limits::within(machine::memory::limit().saturating_mul(2))
    }
}
