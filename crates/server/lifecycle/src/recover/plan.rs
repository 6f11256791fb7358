//! Selects the data to recover from: a pure function of the directory, the peers and the backups.

use backup::Timeline;
use cluster::{PeerStatus, RemoteCluster, Survey, Voters};
use state::membership::Member;

use super::{Local, Position};

/// Everything that the choice depends on, apart from the backups.
#[derive(Clone, Debug)]
pub struct Facts {
    pub local: Local,
    pub is_running: bool,
    /// The configured peer URLs, which may differ from the listed ones.
    pub own_urls: Vec<String>,
    /// The stored members, or else those of the options or of a backup.
    pub members: Vec<Member>,
    pub positions: Survey,
    /// `--from-backup`.
    pub ignores_local: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Local,
    Backup,
}

/// A text is the peer URL of the member in question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// A majority of the voters responds.
    QuorumAlive,
    /// A majority runs if those count that have rejected the request.
    QuorumPossible,
    /// This member follows a leader. That ends within an election timeout if the quorum is lost.
    HasLeader(String),
    /// Starting this member restores the quorum.
    StartSuffices,
    /// This member belongs to another cluster by now, which works.
    Replaced(String),
    /// This member has newer data, or the only data.
    RunThere(String),
    /// The local data can't be used, and may be newer than the backups.
    LocalUnusable,
    NoData,
}

impl Facts {
    /// The cluster of the local data, or else that of a survivor.
    pub fn cluster_id(&self) -> Option<u64> {
        let stored = self.local.stored().map(|own| own.identity.cluster_id);
        stored.or_else(|| Some(self.positions.clusters().next()?.1.id))
    }

    /// Whether a reply comes from the process that uses this data directory.
    pub fn is_own(&self, url: &String, reply: &RemoteCluster) -> bool {
        let has_own_id = (reply.log.zip(self.local.stored())).is_some_and(|(log, own)| {
            (reply.id, log.member_id) == (own.identity.cluster_id, own.identity.member_id)
        });
        self.is_running && (has_own_id || self.own_urls.contains(url))
    }

    fn replies(&self) -> impl Iterator<Item = (&String, &RemoteCluster)> + Clone {
        let id = self.cluster_id();
        (self.positions.clusters()).filter(move |(_, reply)| Some(reply.id) == id)
    }

    /// The other members of this cluster that respond.
    pub fn survivors(&self) -> impl Iterator<Item = (&String, &RemoteCluster)> + Clone {
        self.replies()
            .filter(|(url, reply)| !self.is_own(url, reply))
    }

    /// The member lists of this cluster. Each may be outdated.
    pub fn lists(&self) -> impl Iterator<Item = &[Member]> {
        let reported = self.replies().map(|(_, reply)| &reply.members[..]);
        reported.chain([&self.members[..]])
    }

    /// Whether the member responds where the others dial it.
    fn responds(&self, member: &Member) -> bool {
        (self.cluster_id()).is_some_and(|id| self.positions.responds(id, member.peer_urls()))
    }

    /// Whether the member responds at any address.
    pub fn runs(&self, member: &Member) -> bool {
        let mut reports = self.replies().filter_map(|(_, reply)| reply.log);
        self.responds(member) || reports.any(|log| log.member_id == member.id)
    }

    /// Refuses if the cluster works, or if its successor does.
    ///
    /// # Errors
    /// The reason.
    pub fn check_quorum_is_lost(&self) -> Result<(), Refusal> {
        let has_quorum = |is_up: &dyn Fn(&Member) -> bool| {
            self.lists()
                .any(|list| self.is_quorum(Voters::of(list, is_up), 0))
        };
        if has_quorum(&|member| self.responds(member)) {
            return Err(Refusal::QuorumAlive);
        }
        let rejects = |m: &Member| {
            self.positions
                .of(m)
                .any(|r| matches!(r, PeerStatus::Rejected(_) | PeerStatus::Starting(_)))
        };
        if has_quorum(&|member| self.responds(member) || rejects(member)) {
            return Err(Refusal::QuorumPossible);
        }
        for (url, reply) in self.positions.clusters() {
            let has_leader = reply.log.is_some_and(|log| log.has_leader);
            if Some(reply.id) == self.cluster_id() {
                if has_leader {
                    return Err(Refusal::HasLeader(url.clone()));
                }
                continue;
            }
            // An unrelated cluster may have been given the address of a lost machine.
            let is_known = |new: &Member| {
                let mut old = self.lists().flatten();
                old.any(|old| old.id == new.id || old.name == new.name)
            };
            let responds = |member: &Member| self.positions.responds(reply.id, member.peer_urls());
            let works = has_leader || Voters::of(&reply.members, responds).has_quorum();
            let is_predecessor = self.cluster_id().is_some_and(Timeline::is_successor)
                && !Timeline::is_successor(reply.id);
            if works && !is_predecessor && reply.members.iter().any(is_known) {
                return Err(Refusal::Replaced(url.clone()));
            }
        }
        Ok(())
    }

    /// Whether the voters of `list` could elect a leader if the member `own` ran. Two members
    /// that both have new addresses can't reach each other, so only one of those counts.
    fn start_suffices(&self, list: &[Member], own: u64) -> bool {
        let is_in_place = |member: &Member| {
            let has_own_url = (member.peer_urls().iter()).any(|url| self.own_urls.contains(url));
            self.responds(member) || member.id == own && has_own_url
        };
        let has_moved = |m: &Member| !is_in_place(m) && (m.id == own || self.runs(m));
        let moved = Voters::of(list, has_moved).available.min(1);
        self.is_quorum(Voters::of(list, is_in_place), moved)
    }

    /// Counts a witness as an absent voter. A member that has its vote reports a leader.
    fn is_quorum(&self, mut voters: Voters, more: usize) -> bool {
        let has_witness = self.local.stored().is_some_and(|own| own.witness.is_some());
        voters.available += more;
        voters
            .with_witness(has_witness.then_some(false))
            .has_quorum()
    }
}

/// `backup` is the newest point that can be restored.
///
/// # Errors
/// The reason to change nothing.
pub fn choose(facts: &Facts, backup: Option<Position>) -> Result<Choice, Refusal> {
    facts.check_quorum_is_lost()?;
    let stored = facts.local.stored().filter(|_| !facts.ignores_local);
    // Backups have only committed entries, so a shorter log lacks some, whatever its term.
    let is_current =
        |log: &Position| backup.is_none_or(|end| *log >= end && log.index >= end.index);
    let local = stored.map(|stored| stored.last).filter(is_current);
    let survivors = facts.survivors();
    let reports = survivors.clone().filter_map(|(url, r)| Some((r.log?, url)));
    let usable = reports.filter(|(log, _)| !log.is_corrupt && log.last.index > 0);
    let newest = usable.map(|(log, url)| (log.last, url));
    let newest = newest.filter(|(last, _)| is_current(last)).max();
    let newer = newest.filter(|(last, _)| Some(*last) > local);

    if let Some(stored) = stored {
        // An old copy of the directory may be from the time when this member was alone.
        let is_outdated = local.is_none() || newer.is_some();
        let has_others = |list: &&[Member]| Voters::of(*list, |_| true).members > 1;
        let mut lists = facts
            .lists()
            .filter(|list| !is_outdated || has_others(list));
        if lists.any(|list| facts.start_suffices(list, stored.identity.member_id)) {
            return Err(Refusal::StartSuffices);
        }
    }
    let unknown = survivors.clone().find(|(_, reply)| reply.log.is_none());
    match (newer, unknown, &facts.local) {
        (Some((_, url)), ..) => Err(Refusal::RunThere(url.clone())),
        _ if local.is_some() => Ok(Choice::Local),
        // A member's log is usually ahead of the backups.
        (_, Some((url, _)), _) => Err(Refusal::RunThere(url.clone())),
        (.., Local::Unusable(_)) if !facts.ignores_local => Err(Refusal::LocalUnusable),
        _ => backup.map(|_| Choice::Backup).ok_or(Refusal::NoData),
    }
}

#[cfg(test)]
mod tests {
    use state::membership::Witness;
    use storage::wal::Identity;

    use super::Refusal::*;
    use super::*;
    use crate::recover::{LogReport, Stored};

    fn members(ids: impl IntoIterator<Item = u64>) -> Vec<Member> {
        let member = |id| Member {
            id,
            name: format!("m{id}"),
            peer_urls: Some(vec![format!("u{id}")]),
            is_learner: id == 9,
            ..Member::default()
        };
        ids.into_iter().map(member).collect()
    }

    fn position(text: &str) -> Option<Position> {
        let (term, index) = text.split_once('/')?;
        let (term, index) = term.parse().ok().zip(index.parse().ok())?;
        Some(Position { term, index })
    }

    /// `peer` is an id, optionally `term/index`, and further words.
    fn reply(peer: &str, list: &[Member]) -> (String, PeerStatus) {
        let (id, has) = (peer[..1].parse().unwrap(), |word| peer.contains(word));
        let (cluster, members) = match () {
            () if has("recovered") => (8, members([id])),
            () if has("unrelated") => (8, members([77])),
            () if has("grown") => (7, members(1..=5)),
            () => (7, list.to_vec()),
        };
        let log = peer.split(' ').find_map(position).map(|last| LogReport {
            member_id: id,
            last,
            has_leader: has("led"),
            is_corrupt: has("corrupt"),
            ..LogReport::default()
        });
        let reply = match has("rejects") {
            true => PeerStatus::Rejected(String::new()),
            false => PeerStatus::Member(RemoteCluster {
                id: cluster,
                members,
                log,
                ..RemoteCluster::default()
            }),
        };
        (
            format!("{}{id}", if has("moved") { "new" } else { "u" }),
            reply,
        )
    }

    /// This is member 1, and member 9 is a learner.
    fn facts(voters: u64, own: &str, peers: &str) -> Facts {
        let members = members((1..=voters).chain([9]));
        let local = match own.split(' ').find_map(position) {
            Some(last) => Local::Member(Stored {
                identity: Identity {
                    cluster_id: 7,
                    member_id: 1,
                },
                members: members.clone(),
                last,
                committed: 0,
                is_disputed: false,
                witness: own.contains("witness").then(|| Witness {
                    id: 8,
                    url: String::new(),
                }),
            }),
            None if own.contains("broken") => Local::Unusable(String::new()),
            None => Local::Empty,
        };
        let replies = peers
            .split_terminator(", ")
            .map(|peer| reply(peer, &members));
        Facts {
            local,
            is_running: own.contains("runs"),
            own_urls: vec![if own.contains("moved") { "new1" } else { "u1" }.into()],
            positions: Survey(replies.collect()),
            members,
            ignores_local: own.contains("ignored"),
        }
    }

    #[test]
    fn a_recovered_member_is_not_sent_back_to_the_cluster_that_it_replaced() {
        let mut facts = facts(3, "2/9", "2 5/50 led, 3 5/50 led");
        if let Local::Member(stored) = &mut facts.local {
            stored.identity.cluster_id = Timeline {
                number: 1,
                cluster_id: 7,
            }
            .successor(0);
        }
        assert_eq!(choose(&facts, None), Ok(Choice::Local));
    }

    #[test]
    fn the_newest_data_is_chosen_unless_a_quorum_is_within_reach() {
        let (local, backup) = (|| Ok(Choice::Local), || Ok(Choice::Backup));
        let there = |url: &str| Err(RunThere(url.into()));
        let rows = [
            (3, "2/9", "", "", local()),
            (2, "2/9 runs", "1 2/10", "", local()),
            (3, "2/9", "9 2/9", "", local()),
            (3, "2/9", "2 2/9, 3 etcd", "", Err(QuorumAlive)),
            (3, "", "2 2/9, 3 2/9", "2/9", Err(QuorumAlive)),
            (3, "2/9 runs", "1 2/9, 2 2/9", "", Err(QuorumAlive)),
            (3, "2/9", "2 rejects, 3 rejects", "", Err(QuorumPossible)),
            (5, "2/9", "2 2/9 led", "", Err(HasLeader("u2".into()))),
            (3, "2/9", "2 2/20", "", Err(StartSuffices)),
            (3, "2/9 moved", "2 2/9", "", Err(StartSuffices)),
            (3, "2/9", "2 2/9 moved", "", Err(StartSuffices)),
            (3, "2/9 moved", "2 2/9 moved, 3 2/9 moved", "", local()),
            (1, "2/9", "", "2/9", Err(StartSuffices)),
            (1, "2/9", "", "2/10", backup()),
            (1, "2/9", "2 3/50 grown", "", there("u2")),
            (3, "2/9", "2 2/3 recovered", "", Err(Replaced("u2".into()))),
            (3, "2/9", "2 5/99 unrelated led", "", local()),
            (5, "2/9", "2 2/9", "2/9", local()),
            (5, "2/9", "2 2/10", "", there("u2")),
            (5, "2/9", "2 3/8", "", there("u2")),
            (5, "2/9", "2 2/10, 9 2/11", "", there("u9")),
            (5, "2/9", "2 2/10 corrupt", "", local()),
            (5, "2/9", "2 etcd", "", local()),
            (5, "2/9", "2 etcd", "2/10", there("u2")),
            (5, "2/9", "2 2/10", "2/10", there("u2")),
            (5, "2/9", "2 2/10", "2/11", backup()),
            (3, "3/9", "", "2/10", backup()),
            (3, "2/20", "", "3/10", backup()),
            (3, "", "", "2/9", backup()),
            (3, "", "2 2/9", "", there("u2")),
            (3, "", "2 0/0", "", Err(NoData)),
            (3, "broken", "", "2/9", Err(LocalUnusable)),
            (3, "broken ignored", "", "2/9", backup()),
            (1, "2/20 ignored", "", "2/9", backup()),
            (3, "2/9 ignored", "", "", Err(NoData)),
            (
                2,
                "2/9 witness",
                "2 3/20 led",
                "",
                Err(HasLeader("u2".into())),
            ),
            (2, "2/9 witness", "2 3/20", "", Err(StartSuffices)),
            (2, "2/9 witness", "", "3/20", backup()),
            (1, "2/9 witness", "", "", local()),
            (1, "2/9 witness runs", "1 2/9", "", local()),
        ];
        for (voters, own, peers, backup, expected) in rows {
            let chosen = choose(&facts(voters, own, peers), position(backup));
            assert_eq!(chosen, expected, "{voters} | {own} | {peers} | {backup}");
        }
    }
}
