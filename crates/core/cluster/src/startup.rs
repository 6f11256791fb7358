//! The decision at a start: a pure function of the directory, the options and the peers' replies.
//!
//! [`decide`] is called again after each reply that it has waited for. Silence is never evidence
//! against a member: only a reply refuses a start.

use std::time::Duration;

use crate::Voters;

/// Time for which an empty founder listens for the members of a cluster that it may have lost. They
/// dial it at least every 500 ms.
pub const LISTEN: Duration = Duration::from_secs(1);
/// Time after an empty start in which any former member refutes it, even one without a quorum.
pub const YOUNG: Duration = Duration::from_secs(60);

/// Knowledge of the other members about a member with an empty log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PriorMembership {
    /// It is new.
    Nothing,
    /// It has started before, so its log is lost.
    Started,
    /// Too few members answered.
    #[default]
    Unknown,
}

/// The waits of the same names in `config::Waits`.
#[derive(Clone, Copy, Debug)]
pub struct Waits {
    pub election: Duration,
    pub new_force: Duration,
    pub leftover_force: Duration,
}

/// Everything that the decision depends on.
#[derive(Clone, Copy, Debug)]
pub struct Facts {
    pub directory: Directory,
    pub options: Options,
    pub replies: Replies,
}

#[derive(Clone, Copy, Debug)]
pub enum Directory {
    /// `is_fenced`: an earlier start has found that this member's data is lost.
    Empty {
        is_fenced: bool,
    },
    /// The result of `etcdctl backup`, whose member belongs to no cluster.
    Backup,
    /// Local repairs do not suffice.
    Corrupt {
        has_peers: bool,
    },
    Member(Stored),
}

/// A member whose data has been opened.
#[derive(Clone, Copy, Debug)]
pub struct Stored {
    /// An earlier process has found that the data is not of the cluster's history.
    pub is_fenced: bool,
    /// A witness counts as another voter.
    pub is_sole_voter: bool,
    pub has_witness: bool,
    /// Whether it has committed an entry of a leader. Otherwise `replica::lost_log` guards it.
    pub has_history: bool,
    /// Whether it has never had a key or another member, now or within the last [`YOUNG`].
    pub is_empty: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// `--initial-cluster-state=existing`.
    pub joins: bool,
    pub force: Force,
    /// Whether the peer URLs are meant for other members: not on loopback, or with TLS.
    pub expects_peers: bool,
    pub waits: Waits,
}

/// `--force-new-cluster`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Force {
    Off,
    New,
    /// The last start had it too, with the same peer URLs or in the same directory.
    Leftover {
        is_after_reboot: bool,
        /// The directory is not a copy, even if the member's address has changed.
        is_in_place: bool,
    },
}

/// `None`: not asked, or no member has responded.
#[derive(Clone, Copy, Debug, Default)]
pub struct Replies {
    pub prior: Option<PriorMembership>,
    pub presence: Option<Presence>,
    pub history: Option<History>,
    /// Members that list this one, and that it does not know.
    pub former: Option<Presence>,
    /// Their cluster id is not this member's.
    pub former_has_other_id: bool,
    /// Whether the other member keeps updating the witness record, as it does while serving alone.
    pub is_partner_active: Option<bool>,
    /// No member has given a copy of its store, or the copy did not help.
    pub repair_failed: bool,
    /// Time since the first question of the current wait.
    pub waited: Duration,
}

/// The voters that respond as members of this cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Presence {
    /// All voters, with this member if it is one.
    pub voters: usize,
    /// Those that respond, without this member.
    pub present: usize,
    /// Those that neither respond nor refuse the connection. They may run behind a network partition.
    pub unreachable: usize,
    /// This process is not where the cluster expects its member: it runs on a copy of the directory.
    pub is_copy: bool,
    /// One of them has a leader and the witness's vote.
    pub has_witness_vote: bool,
}

/// Whether the cluster has this member's last committed entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum History {
    /// No reply speaks against it.
    Shared,
    /// A majority lacks it, but has no leader yet.
    Doubtful,
    /// A member that a quorum has confirmed lacks it.
    Foreign,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Take part with the data as it is.
    Run,
    /// Remove all other members.
    Force,
    Bootstrap,
    Join,
    /// Replace the store by the copy of another member.
    Repair,
    Wait(Question),
    Refuse(Refusal),
}

/// Each has a field in [`Replies`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    Prior,
    Presence,
    History,
    Former,
    Witness,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    NothingToForce,
    OnlyBackup,
    Corrupt,
    Fenced,
    /// The directory is empty, and the member has started before.
    DataLost,
    ForeignHistory,
    /// It is alone, and a cluster lists it.
    FormerCluster,
}

impl Options {
    /// Longest wait for the other members before they are removed.
    pub fn force_grace(&self) -> Duration {
        match self.force {
            Force::New => self.waits.new_force,
            _ => self.waits.leftover_force,
        }
    }
}

impl Presence {
    pub fn is_quorum(self, more: usize) -> bool {
        Voters::new(self.voters, self.present + more)
            .with_witness(self.has_witness_vote.then_some(true))
            .has_quorum()
    }
}

pub fn decide(facts: &Facts) -> Decision {
    let Facts {
        options, replies, ..
    } = facts;
    let is_forced = options.force != Force::Off;
    match facts.directory {
        Directory::Empty { .. } if is_forced => Decision::Refuse(Refusal::NothingToForce),
        Directory::Empty { is_fenced } => match replies.prior {
            None => Decision::Wait(Question::Prior),
            Some(PriorMembership::Started) => Decision::Refuse(Refusal::DataLost),
            Some(PriorMembership::Unknown) if is_fenced => Decision::Refuse(Refusal::Fenced),
            Some(_) if options.joins => Decision::Join,
            Some(_) => Decision::Bootstrap,
        },
        Directory::Backup if is_forced => Decision::Force,
        Directory::Backup => Decision::Refuse(Refusal::OnlyBackup),
        Directory::Corrupt { has_peers: true } if !replies.repair_failed => Decision::Repair,
        Directory::Corrupt { .. } => Decision::Refuse(Refusal::Corrupt),
        Directory::Member(stored) => {
            force(stored, options, replies).unwrap_or_else(|| run(stored, options, replies))
        }
    }
}

/// `None`: the flag is off, or is ignored.
fn force(stored: Stored, options: &Options, replies: &Replies) -> Option<Decision> {
    let force = options.force;
    let leftover = match force {
        Force::Off => return None,
        Force::New => None,
        Force::Leftover { .. } if stored.is_fenced || stored.is_sole_voter => return None,
        Force::Leftover {
            is_after_reboot, ..
        } => Some(is_after_reboot),
    };
    let Some(presence) = replies.presence else {
        return Some(Decision::Wait(Question::Presence));
    };
    let is_in_place = matches!(
        force,
        Force::Leftover {
            is_in_place: true,
            ..
        }
    );
    let may_have_quorum =
        presence.is_quorum(presence.unreachable + usize::from(stored.has_witness));
    match leftover {
        _ if presence.is_copy && !is_in_place => Some(Decision::Force),
        _ if presence.is_quorum(0) => None,
        // A forced start drops the witness, so it was added since. Its record decides who may run.
        Some(_) if stored.has_witness => None,
        None if stored.has_witness && replies.is_partner_active != Some(false) => {
            let is_unknown = presence.present == 0 && replies.is_partner_active.is_none();
            is_unknown.then_some(Decision::Wait(Question::Witness))
        }
        None if stored.has_witness && presence.present > 0 => None,
        None if !may_have_quorum => Some(Decision::Force),
        // After a power cut, the other machines may boot much later.
        Some(is_after_reboot) if is_after_reboot || presence.is_quorum(1) => None,
        Some(_) if may_have_quorum => None,
        _ if replies.waited < options.force_grace() => Some(Decision::Wait(Question::Presence)),
        _ => Some(Decision::Force),
    }
}

fn run(stored: Stored, options: &Options, replies: &Replies) -> Decision {
    if stored.is_fenced {
        return Decision::Refuse(Refusal::Fenced);
    }
    if stored.is_sole_voter {
        // Data that was restored on purpose outweighs a cluster with another id or without a quorum.
        let is_refuted = replies.former.is_some_and(|former| {
            stored.is_empty || former.is_quorum(0) && !replies.former_has_other_id
        });
        return match () {
            () if is_refuted => Decision::Refuse(Refusal::FormerCluster),
            () if stored.is_empty && options.expects_peers && replies.waited < LISTEN => {
                Decision::Wait(Question::Former)
            }
            () => Decision::Run,
        };
    }
    match replies.history {
        _ if !stored.has_history => Decision::Run,
        None => Decision::Wait(Question::History),
        Some(History::Doubtful) if replies.waited < options.waits.election => {
            Decision::Wait(Question::History)
        }
        Some(History::Doubtful | History::Shared) => Decision::Run,
        Some(History::Foreign) => Decision::Refuse(Refusal::ForeignHistory),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAITS: Waits = Waits {
        election: Duration::from_secs(5),
        new_force: Duration::from_secs(10),
        leftover_force: Duration::from_secs(20),
    };

    /// Each case is written as words, one for each fact that differs from a healthy member of three
    /// that has asked nobody. `2of3` is the presence of the other voters.
    fn facts(words: &str) -> Facts {
        let has = |word| words.split(' ').any(|found| found == word);
        let presence = words.split(' ').find_map(|word| {
            let (present, voters) = word.split_once("of")?;
            let (present, voters): (usize, usize) = (present.parse().ok()?, voters.parse().ok()?);
            Some(Presence {
                voters,
                present,
                unreachable: usize::from(has("partitioned")) * (voters - 1 - present),
                is_copy: has("copy"),
                has_witness_vote: has("holder"),
            })
        });
        fn pick<T: Copy>(
            has: impl Fn(&'static str) -> bool,
            of: &[(&'static str, T)],
        ) -> Option<T> {
            of.iter()
                .find(|(word, _)| has(word))
                .map(|(_, value)| *value)
        }
        let is_fenced = has("fenced");
        let member = Directory::Member(Stored {
            is_fenced,
            is_sole_voter: has("alone"),
            has_witness: has("witness"),
            has_history: !has("fresh"),
            is_empty: has("keyless"),
        });
        let directories = [
            ("empty", Directory::Empty { is_fenced }),
            ("backup", Directory::Backup),
            (
                "corrupt",
                Directory::Corrupt {
                    has_peers: !has("alone"),
                },
            ),
        ];
        let leftover = Force::Leftover {
            is_after_reboot: has("rebooted"),
            is_in_place: has("in-place"),
        };
        let priors = [
            ("new", PriorMembership::Nothing),
            ("started", PriorMembership::Started),
            ("silence", PriorMembership::Unknown),
        ];
        let histories = [
            ("shared", History::Shared),
            ("doubtful", History::Doubtful),
            ("foreign", History::Foreign),
        ];
        Facts {
            directory: pick(has, &directories).unwrap_or(member),
            options: Options {
                joins: has("existing"),
                force: pick(has, &[("force", Force::New), ("leftover", leftover)])
                    .unwrap_or(Force::Off),
                expects_peers: !has("loopback"),
                waits: WAITS,
            },
            replies: Replies {
                prior: pick(has, &priors),
                presence: presence.filter(|_| !has("former")),
                history: pick(has, &histories),
                former: presence.filter(|_| has("former")),
                former_has_other_id: has("other-id"),
                is_partner_active: pick(has, &[("active", true), ("inactive", false)]),
                repair_failed: has("uncopied"),
                waited: if has("late") {
                    WAITS.leftover_force
                } else {
                    Duration::ZERO
                },
            },
        }
    }

    #[test]
    fn every_situation_has_its_decision() {
        use Decision::{Bootstrap, Force, Join, Refuse, Repair, Run, Wait};
        for (words, expected) in [
            ("empty", Wait(Question::Prior)),
            ("empty new", Bootstrap),
            ("empty silence", Bootstrap),
            ("empty existing new", Join),
            ("empty existing silence", Join),
            ("empty started", Refuse(Refusal::DataLost)),
            ("empty existing started", Refuse(Refusal::DataLost)),
            ("empty fenced silence", Refuse(Refusal::Fenced)),
            ("empty fenced new", Bootstrap),
            ("empty force", Refuse(Refusal::NothingToForce)),
            ("backup", Refuse(Refusal::OnlyBackup)),
            ("backup force", Force),
            ("corrupt", Repair),
            ("corrupt leftover", Repair),
            ("corrupt uncopied", Refuse(Refusal::Corrupt)),
            ("corrupt alone", Refuse(Refusal::Corrupt)),
            // A member of a cluster restarts.
            ("", Wait(Question::History)),
            ("late", Wait(Question::History)),
            ("fresh", Run),
            ("shared", Run),
            ("doubtful", Wait(Question::History)),
            ("doubtful late", Run),
            ("foreign", Refuse(Refusal::ForeignHistory)),
            ("fenced shared", Refuse(Refusal::Fenced)),
            // A member that is alone, and may have lost its cluster.
            ("alone", Run),
            ("alone keyless loopback", Run),
            ("alone keyless", Wait(Question::Former)),
            ("alone keyless late", Run),
            ("alone keyless former 1of2", Refuse(Refusal::FormerCluster)),
            (
                "alone keyless loopback late former 2of3",
                Refuse(Refusal::FormerCluster),
            ),
            ("alone former 2of3", Refuse(Refusal::FormerCluster)),
            ("alone former 1of3", Run),
            ("alone former other-id 2of3", Run),
            (
                "alone keyless former other-id 2of3",
                Refuse(Refusal::FormerCluster),
            ),
            ("alone fenced", Refuse(Refusal::Fenced)),
            // --force-new-cluster.
            ("force", Wait(Question::Presence)),
            ("force 0of3", Force),
            ("force 1of3", Force),
            ("force 2of5", Force),
            ("force 2of3 shared", Run),
            ("force 2of3 copy", Force),
            ("force fenced 0of3", Force),
            ("force fenced 2of3", Refuse(Refusal::Fenced)),
            ("leftover alone", Run),
            ("leftover 2of3 shared", Run),
            ("leftover 2of3 foreign", Refuse(Refusal::ForeignHistory)),
            ("leftover 1of2 shared", Run),
            ("leftover 1of3 shared", Run),
            ("leftover 1of5", Wait(Question::Presence)),
            ("leftover 0of3", Wait(Question::Presence)),
            ("leftover 0of3 late", Force),
            ("leftover rebooted 0of3 late", Wait(Question::History)),
            ("leftover partitioned 0of3 late", Wait(Question::History)),
            ("leftover partitioned 1of5 late", Wait(Question::History)),
            ("leftover partitioned 0of2 late", Force),
            ("force partitioned 0of3", Wait(Question::Presence)),
            ("force partitioned 0of3 late", Force),
            ("leftover 2of3 copy", Force),
            ("leftover in-place 2of3 copy shared", Run),
            ("leftover fenced 0of3 late", Refuse(Refusal::Fenced)),
            // The same with a witness.
            ("force witness 0of2", Wait(Question::Witness)),
            ("force witness 0of2 inactive", Force),
            ("force witness 0of2 active late shared", Run),
            ("force witness 1of2 shared", Run),
            ("force witness 1of2 inactive late shared", Run),
            ("force witness 1of2 copy", Force),
            (
                "force witness partitioned 0of2 inactive",
                Wait(Question::Presence),
            ),
            ("force witness partitioned 0of2 inactive late", Force),
            ("leftover witness 0of2 late", Wait(Question::History)),
            ("leftover witness partitioned 0of2 late shared", Run),
        ] {
            assert_eq!(decide(&facts(words)), expected, "{words}");
        }
    }
}
