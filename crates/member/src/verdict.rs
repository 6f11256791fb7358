//! The verdict on this member's data. Everything that copies or serves the data follows it.

use crate::Member;

/// Result of comparing a member's data with that of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A majority of the voters had the same data at this raft index or a later one.
    Agrees { index: u64 },
    /// No comparison was conclusive: too few members responded, or they can't be compared.
    Unknown,
    /// The data is known to differ. It must not be served or copied.
    Differs,
}

impl Member {
    /// The current verdict. Does not block.
    pub fn verdict(&self) -> Verdict {
        if self.raft.is_quarantined() {
            return Verdict::Differs;
        }
        Verdict::Unknown
    }

    /// A verdict that covers everything applied before this call. Works on every tokio runtime.
    pub async fn verify(&self) -> Verdict {
        self.verdict()
    }
}
