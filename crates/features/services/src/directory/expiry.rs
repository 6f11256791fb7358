//! The lifetimes of keys, as far as a watch reveals them.

use std::cell::Cell;

/// Determines when a key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lifetime {
    Lasting,
    Lease(i64),
    /// A key of the v2 API with a TTL, which lives at least until this time.
    Until {
        ms: u64,
    },
}

impl Lifetime {
    pub(crate) fn of_lease(id: i64) -> Lifetime {
        if id == 0 {
            Lifetime::Lasting
        } else {
            Lifetime::Lease(id)
        }
    }

    pub(super) fn is_like(self, other: Lifetime) -> bool {
        self == other
            || matches!(
                (self, other),
                (Lifetime::Until { .. }, Lifetime::Until { .. })
            )
    }
}

/// The known end of a v2 key. Cached DNS answers share it.
#[derive(Debug)]
pub(crate) struct Expiry {
    pub ends_ms: Cell<u64>,
}

impl Expiry {
    /// Whole seconds until the end. `None`: it has passed, so the key was refreshed without an event.
    pub(crate) fn left_s(&self, now_ms: u64) -> Option<u32> {
        let left_ms = self.ends_ms.get().checked_sub(now_ms)?;
        u32::try_from(left_ms / 1_000).ok()
    }
}
