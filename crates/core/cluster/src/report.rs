//! A member's report about itself, which is a header of `GET /members`.
//!
//! It is on the peer port because a member that starts without a quorum serves no clients.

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

/// A member's identity, log position and health, as it reports them to its peers.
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
    /// The effective limit for all other learners.
    pub learners_max: u64,
    /// Whether the member can use the witness. `None` if the cluster has none.
    pub witness: Option<bool>,
    /// Its disk is full or stalled.
    pub is_log_blocked: bool,
    /// It has just started, and its member list lacks changes that it has committed.
    pub is_replaying: bool,
    /// Random at each start.
    pub incarnation: u64,
    /// See [`crate::identity::token_hash`].
    pub token_hash: Option<u64>,
    /// A hash of its backup URL.
    pub repository: Option<u64>,
    /// Its applied index.
    pub applied: u64,
    /// `None` for a waiting member, which has not replayed its log.
    pub revision: Option<i64>,
}

impl LogReport {
    pub fn encode(self) -> String {
        let Position { term, index } = self.last;
        let [leader, corrupt] = [self.has_leader, self.is_corrupt].map(u8::from);
        let id = self.member_id;
        let mut text =
            format!("id={id} term={term} index={index} leader={leader} corrupt={corrupt}");

        for (name, value) in [
            ("witness", self.witness.map(u64::from)),
            ("exempt", Some(self.exempt_learners)),
            ("learners", Some(self.learners_max)),
            ("blocked", Some(self.is_log_blocked.into())),
            ("replaying", self.is_replaying.then_some(1)),
            ("incarnation", Some(self.incarnation)),
            // Released members read this name, although the value is no lineage ID.
            ("lineage", self.token_hash),
            ("repository", self.repository),
            ("applied", Some(self.applied)),
            ("revision", self.revision.map(i64::unsigned_abs)),
        ] {
            text.extend(value.map(|value| format!(" {name}={value}")));
        }
        text
    }

    /// Ignores unknown fields. `None` if a field is missing, as from a release that is too old.
    pub fn decode(text: &str) -> Option<LogReport> {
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
            exempt_learners: field("exempt=")?,
            learners_max: field("learners=")?,
            witness: field("witness=").map(|value| value != 0),
            is_log_blocked: field("blocked=")? != 0,
            is_replaying: field("replaying=").is_some_and(|value| value != 0),
            incarnation: field("incarnation=")?,
            token_hash: field("lineage="),
            repository: field("repository="),
            applied: field("applied=")?,
            revision: field("revision=").and_then(|value| value.try_into().ok()),
        })
    }
}
