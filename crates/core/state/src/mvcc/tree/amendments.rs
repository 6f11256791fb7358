//! New values of a leaf's entries, added without copying the leaf.
//!
//! ```text
//!   values       [ a | b | c | d ]
//!   amendments   [ no. 17: entry 2 is x | no. 40: entry 0 is y | free | .. ]
//!
//!   a clone made after no. 25 reads  a b x d
//! ```
//!
//! The writer numbers its amendments across the whole tree. A clone remembers the last number, and
//! ignores higher ones. So it never changes, although it shares the leaf. When all slots are used,
//! the next change copies the leaf with the new values in their places.
//!
//! Source of the idea: Driscoll, Sarnak, Sleator and Tarjan, "Making data structures persistent",
//! 1989 (node copying).

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

/// Maximum number of amendments of one leaf. More slots would save few further copies, and cost
/// memory in each amended leaf.
pub(super) const SLOTS: usize = 8;
/// Bits for the position of an entry in its leaf.
const AT_BITS: u32 = 6;
/// Maximum number of entries of a leaf that [`AT_BITS`] can address.
pub(super) const ENTRIES_MAX: usize = 1 << AT_BITS;

/// Number of the last amendment that a tree sees; 0 before the first.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Seen(u64);

/// The amendments of a leaf. Only one thread adds them. Relaxed ordering suffices: a reader gets
/// its clone from that thread after all amendments that it sees, and ignores later ones.
pub(super) struct Amendments<V> {
    /// One bit for each entry that has an amendment. Readers of other entries skip the slots.
    amended: AtomicU64,
    used: AtomicU8,
    /// Oldest first. Allocated for the first amendment.
    slots: OnceLock<Box<Slots<V>>>,
}

type Slots<V> = [OnceLock<Amendment<V>>; SLOTS];

struct Amendment<V> {
    /// The amendment's number, then [`AT_BITS`] for the position of its entry.
    mark: u64,
    value: V,
}

impl<V> Default for Amendments<V> {
    fn default() -> Self {
        Amendments {
            amended: AtomicU64::new(0),
            used: AtomicU8::new(0),
            slots: OnceLock::new(),
        }
    }
}

impl<V> Amendments<V> {
    pub(crate) fn is_empty(&self) -> bool {
        self.used() == 0
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.used() < SLOTS
    }

    /// Gives the entry at `at` a new value, which only `seen` and its later copies see. A slot must
    /// be free.
    pub(crate) fn add(&self, at: usize, value: V, seen: &mut Seen) {
        assert!(at < ENTRIES_MAX, "entry {at} of a leaf");
        seen.0 += 1;
        let mark = seen.0 << AT_BITS | at as u64;
        let used = self.used();
        assert!(
            self.slots
                .get()
                .and_then(|slots| slots[..used].last()?.get())
                .is_none_or(|last| last.mark >> AT_BITS < seen.0),
            "the numbers of amendments grow"
        );

        let added = self.slots.get_or_init(Box::default)[used].set(Amendment { mark, value });
        assert!(added.is_ok(), "two trees amend one leaf");
        self.used.store(used as u8 + 1, Ordering::Relaxed);
        let amended = self.amended.load(Ordering::Relaxed);
        self.amended.store(amended | 1 << at, Ordering::Relaxed);
    }

    /// The newest value of the entry at `at`. `None`: the leaf's own value is valid.
    #[inline]
    pub(crate) fn get(&self, at: usize, seen: Seen) -> Option<&V> {
        if self.amended.load(Ordering::Relaxed) & 1 << at == 0 {
            return None;
        }
        let (_, value) = self.visible(seen).rfind(|(entry, _)| *entry == at)?;
        Some(value)
    }

    /// Positions and new values, oldest first.
    pub(crate) fn visible(&self, seen: Seen) -> impl DoubleEndedIterator<Item = (usize, &V)> {
        let used = self.slots.get().map_or(&[][..], |all| &all[..self.used()]);
        used.iter()
            .filter_map(OnceLock::get)
            .filter(move |amendment| amendment.mark >> AT_BITS <= seen.0)
            .map(|amendment| (amendment.mark as usize % ENTRIES_MAX, &amendment.value))
    }

    /// Allocated bytes.
    pub(crate) fn memory_size(&self) -> usize {
        self.slots.get().map_or(0, |_| size_of::<Slots<V>>())
    }

    fn used(&self) -> usize {
        self.used.load(Ordering::Relaxed).into()
    }
}
