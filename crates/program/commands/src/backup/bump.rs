//! Chooses how far a restore raises the revision.

use cli::say;

/// The number to add.
#[derive(Clone, Copy)]
pub(crate) enum Bump {
    Exactly(u64),
    /// A revision that clients may have seen, and a step. Whole steps make members agree that are restored
    /// while the old cluster still writes.
    Beyond(i64, u64),
}

impl Bump {
    pub(crate) fn at(self, revision: i64) -> u64 {
        match self {
            Bump::Exactly(bump) => bump,
            Bump::Beyond(seen, step) => {
                let ahead = seen.saturating_sub(revision).max(0) as u64;
                (ahead + step / 2).div_ceil(step) * step
            }
        }
    }
}

pub(super) fn say(revision: i64, bump: u64) {
    if bump > 0 {
        let bumped = revision.saturating_add_unsigned(bump);
        say!(
            "bumped:  to revision {bumped}; older revisions are marked compacted, so clients reload their keys"
        );
    }
}
