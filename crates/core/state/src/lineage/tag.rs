//! The short form of a lineage, which decides whether two members exchange peer traffic.

use std::fmt;

use super::{Event, Lineage};

/// The short form of a [`Lineage`]. The default is an unknown lineage: that of etcd, of a cluster
/// that has not adopted an ID yet, or of a member that is joining.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tag {
    /// 0 while it is pending.
    id: u64,
    /// The parent's ID and the start revision. `None` if the lineage was never pending.
    origin: Option<(u64, i64)>,
}

impl Tag {
    pub fn of(lineage: Option<&Lineage>) -> Tag {
        let Some(lineage) = lineage else {
            return Tag::default();
        };
        let parent = lineage.parents.first().map_or(0, |parent| parent.id);
        let was_pending = !matches!(lineage.event, Event::Force | Event::Upgrade);
        Tag {
            id: lineage.id,
            origin: was_pending.then_some((parent, lineage.start_revision)),
        }
    }

    pub fn is_unknown(self) -> bool {
        self == Tag::default()
    }

    /// Whether both tags may belong to the same lineage. The relation is symmetric.
    pub fn accepts(self, other: Tag) -> bool {
        if self.is_unknown() || other.is_unknown() {
            return true;
        }
        if self.id != 0 && other.id != 0 {
            return self.id == other.id;
        }

        // A member without an ID yet must have started from the same data.
        let Some(((parent, revision), (their_parent, their_revision))) =
            self.origin.zip(other.origin)
        else {
            return false;
        };
        let is_comparable = revision != 0 && their_revision != 0;
        parent == their_parent && (revision == their_revision || !is_comparable)
    }

    /// Reads `ID` or `ID/PARENT/REVISION`. Anything else is an unknown lineage.
    pub fn parse(text: &[u8]) -> Tag {
        let hex = |digits: &str| u64::from_str_radix(digits, 16).ok();
        let parse = || {
            let mut fields = std::str::from_utf8(text).ok()?.split('/');
            let id = hex(fields.next()?)?;
            let origin = match fields.next() {
                Some(parent) => Some((hex(parent)?, fields.next()?.parse::<i64>().ok()?)),
                None => None,
            };
            Some(Tag { id, origin })
        };
        parse().unwrap_or_default()
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.origin {
            Some((parent, revision)) => write!(f, "{:x}/{parent:x}/{revision}", self.id),
            None => write!(f, "{:x}", self.id),
        }
    }
}
