//! A header of `GET /members` that lets `quorate recover` compare the logs of the survivors.
//!
//! It is on the peer port because a member that starts without a quorum serves no clients.

use http::{HeaderName, HeaderValue};

pub(crate) const HEADER: HeaderName = HeaderName::from_static("x-quorate-log");

/// The end of a log. The order is raft's: by term, then by index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub term: u64,
    pub index: u64,
}

impl std::fmt::Display for Position {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "index {} (term {})", self.index, self.term)
    }
}

/// A member's report about itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogReport {
    pub member_id: u64,
    /// The last log entry. A voter that has a leader reports its last applied entry.
    pub last: Position,
    /// False for a learner, which never notices that its leader is gone.
    pub has_leader: bool,
    /// The member's data differs from that of a majority.
    pub is_corrupt: bool,
    /// Number of read replicas that it does not count toward `--max-learners`.
    pub exempt_learners: u64,
    /// Whether the member can use the witness. `None` if the cluster has none.
    pub witness: Option<bool>,
}

impl LogReport {
    pub(crate) fn to_header(self) -> HeaderValue {
        let Position { term, index } = self.last;
        let [leader, corrupt] = [self.has_leader, self.is_corrupt].map(u8::from);
        let id = self.member_id;
        let mut text =
            format!("id={id} term={term} index={index} leader={leader} corrupt={corrupt}");
        if let Some(is_usable) = self.witness {
            text += &format!(" witness={}", u8::from(is_usable));
        }
        let text = format!("{text} exempt={}", self.exempt_learners);
        HeaderValue::from_str(&text).expect("ASCII")
    }

    /// Ignores unknown fields.
    pub(crate) fn from_header(value: &HeaderValue) -> Option<LogReport> {
        let text = value.to_str().ok()?;
        let field = |name: &str| {
            let value = text.split(' ').find_map(|word| word.strip_prefix(name));
            value?.parse::<u64>().ok()
        };
        Some(LogReport {
            member_id: field("id=")?,
            last: Position {
                term: field("term=")?,
                index: field("index=")?,
            },
            has_leader: field("leader=")? != 0,
            is_corrupt: field("corrupt=")? != 0,
            exempt_learners: field("exempt=").unwrap_or(0),
            witness: field("witness=").map(|value| value != 0),
        })
    }
}
