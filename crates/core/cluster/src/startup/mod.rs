//! Decides whether and how a member takes part in its cluster (decisions 0010 and 0027).
//!
//! ```text
//!  Startup   identify --> prior membership --> open, repair --> force --> fence --> neighbors --> witness
//!                                                                                     ^             |
//!                                                                             restart |             | threads start
//!  Guard     watch the neighbors <-- open Raft <-- listen for a lost cluster, or compare histories <-'
//! ```
//! Both halves are step functions. A step returns [`Effect`]s and one request, whose result is the next
//! input. The server and the simulator only execute these. Silence is never evidence: it neither fences
//! a member nor lifts a fence.

mod causes;
mod coverage;
mod force;
mod guard;
mod machine;
mod markers;
mod place;
mod prior;

use std::time::Duration;

use state::membership::Member;
use storage::wal::Identity;

use crate::conflict::Neighbor;
use crate::identity::Process;
use crate::state::Cause;

pub use causes::{departed, diverged, log_lost, nothing_to_force, replaced};
pub use coverage::{Coverage, CoverageReply, is_confirmed};
pub use force::{Ignored, Partner};
pub use guard::{Guard, Observation, Probe, Reply};
pub use machine::{Beginning, Input, OpenFailure, Request, Startup};
pub use markers::{Circumstances, Fence, LastKnown, Mark, Markers, Restores};
pub use prior::{PriorMembership, may_confirm_as_new, prior_membership};

/// Time for which an empty founder listens for the members of a cluster that it may have lost. They
/// dial it at least every 500 ms.
pub const LISTEN: Duration = Duration::from_secs(1);
/// Time between two rounds of a wait.
const PAUSE: Duration = Duration::from_millis(250);

/// Returns the URLs at which clients reach a member.
pub type Endpoints = fn(&Member) -> Vec<String>;

/// The member's options, and what is fixed for the life of its process.
#[derive(Clone, Debug)]
pub struct Options {
    /// The data directory, for messages.
    pub data_dir: String,
    /// The advertised peer URLs, sorted.
    pub own_urls: Vec<String>,
    /// The peer URLs of the other members in `--initial-cluster`.
    pub configured_urls: Vec<String>,
    /// `--initial-cluster-state=existing`.
    pub joins: bool,
    /// Whether [`crate::formation`] chooses the identity.
    pub is_automatic: bool,
    /// `--force-new-cluster`.
    pub forces: bool,
    /// False if this process has run the member before. It then ignores `forces`.
    pub is_first_start: bool,
    /// Whether the peer URLs are meant for other members: not on loopback, or with TLS.
    pub expects_peers: bool,
    /// See [`crate::LogReport`] for these two.
    pub token_hash: Option<u64>,
    pub repository: Option<u64>,
    pub waits: Waits,
    pub endpoints: Endpoints,
}

/// The waits of the same names in `config::Waits`, and the election timeout.
#[derive(Clone, Copy, Debug)]
pub struct Waits {
    pub election: Duration,
    pub new_force: Duration,
    pub leftover_force: Duration,
    pub silence: Duration,
    pub election_timeout: Duration,
}

/// The data that a start has opened.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    pub process: Process,
    /// The members after all changes in the log, committed or not.
    pub members: Vec<Member>,
    /// The log index up to which `members` is current.
    pub members_index: u64,
    pub has_witness: bool,
    /// Index and term of the last entry known to be committed.
    pub committed: (u64, u64),
    /// The revision of the last checkpoint.
    pub revision: i64,
    /// Whether this start has created the data.
    pub is_new: bool,
}

impl Stored {
    pub fn identity(&self) -> Identity {
        Identity {
            cluster_id: self.process.cluster_id,
            member_id: self.process.member_id,
        }
    }

    /// The other voting members.
    pub fn other_voters(&self) -> impl Iterator<Item = &Member> {
        let is_other_voter =
            |member: &&Member| !member.is_learner && member.id != self.process.member_id;
        self.members.iter().filter(is_other_voter)
    }

    /// Whether the member commits without any other vote.
    fn is_own_quorum(&self) -> bool {
        crate::is_sole_voter(&self.members, self.process.member_id) && !self.has_witness
    }

    /// Whether the member shares nothing with another process, except perhaps its backups.
    fn is_alone(&self) -> bool {
        self.members.len() == 1 && !self.has_witness
    }

    /// Whether the member has committed an entry of a leader. Until then `replica::lost_log` guards it.
    fn has_taken_part(&self) -> bool {
        self.committed.1 > state::bootstrap::BOOTSTRAP_TERM
    }

    /// Whether the directory holds only what a bootstrap writes.
    fn is_blank(&self) -> bool {
        !self.has_taken_part() && self.revision <= 1
    }
}

/// A request for `GET /members` at each URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Search {
    pub urls: Vec<String>,
    /// Time limit per URL.
    pub timeout: Duration,
    /// Whether to also query the members that the responses list.
    pub follows_lists: bool,
}

impl Search {
    /// The longest delay of an ordinary start. The running member repeats the survey.
    const BRIEF: Duration = Duration::from_millis(500);
    const THOROUGH: Duration = Duration::from_secs(2);

    fn new(urls: Vec<String>, timeout: Duration) -> Search {
        Search {
            urls,
            timeout,
            follows_lists: false,
        }
    }
}

/// The result of a step. The effects come first, in their order.
#[derive(Debug)]
#[must_use]
pub struct Output<R> {
    pub effects: Vec<Effect>,
    pub request: R,
}

/// An action that has no result.
#[derive(Debug)]
pub enum Effect {
    Mark(Mark),
    /// Enters [`crate::state::MemberState::Waiting`], or leaves it.
    Wait(Option<Cause>),
    Report(Notice),
    /// Publishes the result of the last survey, for `quorate status`.
    Neighbors(Vec<Neighbor>),
}

/// Something that the operator should know.
#[derive(Debug, PartialEq, Eq)]
pub enum Notice {
    /// The other members are removed unless they respond within this time.
    ForceCountdown(Duration),
    ForceIgnored(Ignored),
    FenceLifted,
    /// No other member responds, for these reasons.
    NoResponse(String),
    /// A member has rejected this one, with this response.
    UnknownToPeer(String),
    /// Members at these peer URLs list this one, which does not know them.
    EarlierCluster {
        peer_urls: Vec<String>,
        /// Whether they have this member's lineage ID. Only then does their quorum stop it.
        has_same_lineage: bool,
    },
}

/// The peer URLs of all members but `me`.
fn other_urls(members: &[Member], me: u64) -> Vec<String> {
    let others = members.iter().filter(|member| member.id != me);
    others.flat_map(Member::peer_urls).cloned().collect()
}
