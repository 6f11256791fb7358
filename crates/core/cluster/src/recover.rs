//! Selects the data to recover from: a pure function of the directory, the peers and the backups.

use state::membership::{Member, Witness};

use crate::identity::{Ancestry, Lineage, Process, Relation, relate};
use crate::{PeerStatus, Position, RemoteCluster, Survey, Voters};

/// The content of this member's directories.
#[derive(Clone, Debug, PartialEq)]
pub enum Local {
    Empty,
    /// There is data, which can't be used for this reason.
    Unusable(String),
    /// The data is readable, but the member must not run, for this reason.
    Fenced(Stored, String),
    Member(Stored),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Stored {
    pub process: Process,
    pub members: Vec<Member>,
    pub has_removed_members: bool,
    /// The witness that the other member may use, whether or not pending changes have committed.
    pub witness: Option<Witness>,
    pub last: Position,
    /// The last index known to be committed.
    pub committed: u64,
    /// Another member had different data, and no majority has decided which is right.
    pub is_disputed: bool,
}

impl Local {
    /// The data, if it is usable.
    pub fn stored(&self) -> Option<&Stored> {
        match self {
            Local::Member(stored) => Some(stored),
            _ => None,
        }
    }

    fn readable(&self) -> Option<&Stored> {
        match self {
            Local::Member(stored) | Local::Fenced(stored, _) => Some(stored),
            _ => None,
        }
    }

    /// The stored member list, which may be empty.
    pub fn members(&self) -> &[Member] {
        self.readable().map_or(&[], |stored| &stored.members)
    }
}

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
    /// The member that this machine was, according to a record outside the data directory.
    pub registered: Option<Process>,
    /// The operator has chosen an earlier point in the backups.
    pub rewinds: bool,
    /// Whether `own_urls` lead to this machine. A copy may have its original's options.
    pub owns_address: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    Local,
    Backup,
}

/// The reason not to recover. Each string is the peer URL of the member in question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The member runs there, so this directory is a copy.
    Copy(String),
    /// The cluster works, and would not find its successor at this address.
    NotInPlace,
    /// A majority of the voters responds.
    QuorumAlive,
    /// A majority may run, counting the members that reject the request, are starting or wait.
    QuorumPossible,
    /// The member at the URL follows a leader. That ends within an election timeout if the quorum
    /// is lost.
    HasLeader(String),
    /// Starting this member restores the quorum.
    StartSuffices,
    /// The member at the URL now belongs to another cluster, which works.
    Replaced(String),
    /// The member at the URL has newer data, or the only data.
    RunThere(String),
    /// The local data can't be used, and may be newer than the backups.
    LocalUnusable,
    NoData,
}

impl Facts {
    /// A member of the cluster to recover: the local one, or else a survivor, or the registered one.
    pub fn process(&self) -> Option<Process> {
        if let Some(own) = self.local.readable() {
            return Some(own.process.clone());
        }

        let is_current = |other: &Process| {
            self.registered
                .as_ref()
                .is_none_or(|own| own.shares_lineage_with(other) || relate(own, other).is_newer())
        };
        let mut others: Vec<_> = self
            .positions
            .clusters()
            .map(|(_, reply)| reply.process())
            .collect();
        // Prefer a process with a lineage ID. One without would count the members of every lineage
        // as its peers.
        others.sort_by_key(|other| other.lineage_id().is_none());
        others
            .into_iter()
            .find(is_current)
            .or_else(|| self.registered.clone())
    }

    pub fn cluster_id(&self) -> Option<u64> {
        self.process().map(|own| own.cluster_id)
    }

    pub fn lineage_id(&self) -> Option<u64> {
        self.process()?.lineage_id()
    }

    /// Whether a reply comes from the lineage to recover.
    pub fn is_peer(&self, reply: &RemoteCluster) -> bool {
        self.process()
            .is_some_and(|own| own.shares_lineage_with(&reply.process()))
    }

    /// Whether a snapshot with these members and this lineage is another cluster's.
    pub fn is_foreign_snapshot(&self, members: &[Member], lineage: Option<&Lineage>) -> bool {
        let Some(own) = self.process() else {
            return false;
        };
        let shares_member = self.lists().flatten().any(|known| {
            members.iter().any(|saved| {
                saved.id == known.id
                    || saved
                        .peer_urls()
                        .iter()
                        .any(|url| known.peer_urls().contains(url))
            })
        });

        let saved = Process {
            lineage: lineage.cloned(),
            ..Process::default()
        };
        let Some((own_id, saved_id)) = own.lineage_id().zip(saved.lineage_id()) else {
            return !shares_member;
        };

        let is_related = own_id == saved_id
            || own.shared_revision(&saved).is_some()
            || own.ancestry.replaced_lineages.contains(&saved_id);
        !is_related
    }

    /// The cluster's ancestry. A member that has just joined may lack it.
    pub fn ancestry(&self) -> Ancestry {
        let replies = self.replies().map(|(_, reply)| reply.process());
        let mut all = self
            .process()
            .into_iter()
            .chain(replies)
            .chain(self.registered.clone());
        let found =
            all.find(|own| Some(own.cluster_id) == self.cluster_id() && !own.ancestry.is_empty());
        found.unwrap_or_default().ancestry
    }

    /// The members according to the cluster itself. Those in the options have no IDs.
    fn listed(&self) -> impl Iterator<Item = &Member> {
        self.lists().flatten().filter(|member| member.id != 0)
    }

    pub fn knows_members(&self) -> bool {
        self.listed().next().is_some()
    }

    fn has_own_url(&self, member: &Member) -> bool {
        member
            .peer_urls()
            .iter()
            .any(|url| self.own_urls.contains(url))
    }

    /// Whether the cluster lists this member's address.
    pub fn is_listed(&self) -> bool {
        self.listed().any(|member| self.has_own_url(member))
    }

    /// Whether this recovery may replace a cluster that works. Each survivor must look for its
    /// successor at this address.
    pub fn may_replace_quorum(&self) -> bool {
        let mut lists = self.survivors().map(|(_, reply)| reply);
        self.rewinds
            && self.owns_address
            && self.is_listed()
            && lists.all(|list| list.member_at(&self.own_urls).is_some())
    }

    /// Whether a reply comes from the process that uses this data directory.
    pub fn is_own(&self, url: &String, reply: &RemoteCluster) -> bool {
        self.is_running && self.is_same_member(url, reply)
    }

    fn is_same_member(&self, url: &String, reply: &RemoteCluster) -> bool {
        let has_own_id = (reply.log.zip(self.local.readable())).is_some_and(|(log, own)| {
            (reply.id, log.member_id) == (own.process.cluster_id, own.process.member_id)
                && self.is_peer(reply)
        });
        has_own_id || self.own_urls.contains(url)
    }

    fn replies(&self) -> impl Iterator<Item = (&String, &RemoteCluster)> + Clone {
        self.positions
            .clusters()
            .filter(|(_, reply)| self.is_peer(reply))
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
        self.replies()
            .any(|(url, _)| member.peer_urls().contains(url))
    }

    /// Whether the member responds at any address.
    pub fn runs(&self, member: &Member) -> bool {
        let mut reports = self.replies().filter_map(|(_, reply)| reply.log);
        self.responds(member) || reports.any(|log| log.member_id == member.id)
    }

    /// Refuses if this directory is a copy, if the cluster works and may not be replaced, or if a
    /// newer cluster runs.
    pub fn check(&self) -> Result<(), Refusal> {
        let original = self
            .replies()
            .find(|(url, reply)| self.is_same_member(url, reply));
        if let Some((url, _)) = original
            && !self.is_running
        {
            return Err(Refusal::Copy(url.clone()));
        }

        match self.check_quorum_is_lost() {
            Err(why) if !self.rewinds => Err(why),
            Err(_) if !self.may_replace_quorum() => Err(Refusal::NotInPlace),
            _ => self.check_other_clusters(),
        }
    }

    /// Refuses if the cluster works.
    pub fn check_quorum_is_lost(&self) -> Result<(), Refusal> {
        let has_quorum = |is_up: &dyn Fn(&Member) -> bool| {
            self.lists()
                .any(|list| self.is_quorum(Voters::of(list, is_up), 0))
        };
        if has_quorum(&|member| self.responds(member)) {
            return Err(Refusal::QuorumAlive);
        }

        // A member that rejects the request, is starting or waits may still be part of a quorum.
        let rejects = |m: &Member| {
            self.positions.of(m).any(|r| {
                matches!(
                    r,
                    PeerStatus::Rejected(_) | PeerStatus::Starting(_) | PeerStatus::Waiting(_)
                )
            })
        };
        if has_quorum(&|member| self.responds(member) || rejects(member)) {
            return Err(Refusal::QuorumPossible);
        }

        match self
            .replies()
            .find(|(_, reply)| reply.log.is_some_and(|log| log.has_leader))
        {
            Some((url, _)) => Err(Refusal::HasLeader(url.clone())),
            None => Ok(()),
        }
    }

    /// Refuses if another cluster has already taken this one's place.
    fn check_other_clusters(&self) -> Result<(), Refusal> {
        let me = self.process().unwrap_or_default();
        let is_known = |new: &Member| {
            let mut old = self.lists().flatten();
            old.any(|old| old.id == new.id || old.name == new.name)
        };

        for (url, reply) in self.positions.clusters() {
            let its_peers = self.positions.within_lineage(&reply.process());
            let responds = |member: &Member| its_peers.responds(reply.id, member.peer_urls());
            let works = reply.log.is_some_and(|log| log.has_leader)
                || Voters::of(&reply.members, responds).has_quorum();

            let is_replacement = match relate(&me, &reply.process()) {
                Relation::Successor if !works => return Err(Refusal::RunThere(url.clone())),
                Relation::Successor | Relation::Restored | Relation::Rival => true,
                // Data that etcd or an early release has restored from a snapshot has no ancestry.
                Relation::Unrelated => {
                    reply.ancestry.is_empty() && reply.members.iter().any(is_known)
                }
                Relation::Same | Relation::Duplicate | Relation::Predecessor | Relation::Source => {
                    false
                }
            };
            if works && is_replacement {
                return Err(Refusal::Replaced(url.clone()));
            }
        }
        Ok(())
    }

    /// Whether the voters of `list` could elect a leader if the member `own` ran. Two members
    /// that both have new addresses can't reach each other, so only one of those counts.
    fn start_suffices(&self, list: &[Member], own: u64) -> bool {
        let is_at_listed_url =
            |member: &Member| self.responds(member) || member.id == own && self.has_own_url(member);
        let has_moved = |m: &Member| !is_at_listed_url(m) && (m.id == own || self.runs(m));
        let moved = Voters::of(list, has_moved).available.min(1);
        self.is_quorum(Voters::of(list, is_at_listed_url), moved)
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

/// Chooses the data to recover from. `backup` is the newest point that can be restored.
///
/// # Errors
/// The reason to change nothing.
pub fn choose(facts: &Facts, backup: Option<Position>) -> Result<Choice, Refusal> {
    facts.check()?;
    if facts.rewinds {
        return backup.map(|_| Choice::Backup).ok_or(Refusal::NoData);
    }

    let stored = facts.local.stored().filter(|_| !facts.ignores_local);
    // Backups have only committed entries, so a shorter log lacks some, whatever its term.
    let is_current =
        |log: &Position| backup.is_none_or(|end| *log >= end && log.index >= end.index);
    let local = stored.map(|stored| stored.last).filter(is_current);

    // Find the survivor with the newest usable log, if that log is ahead of the local one.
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
        if lists.any(|list| facts.start_suffices(list, stored.process.member_id)) {
            return Err(Refusal::StartSuffices);
        }
    }

    // In order of preference: a newer survivor, the local data, a survivor that does not report its
    // log, and the backups.
    let unknown = survivors.clone().find(|(_, reply)| reply.log.is_none());
    match (newer, unknown, &facts.local) {
        (Some((_, url)), ..) => Err(Refusal::RunThere(url.clone())),
        _ if local.is_some() => Ok(Choice::Local),
        // A member's log is usually ahead of the backups.
        (_, Some((url, _)), _) => Err(Refusal::RunThere(url.clone())),
        (.., Local::Unusable(_) | Local::Fenced(..)) if !facts.ignores_local => {
            Err(Refusal::LocalUnusable)
        }
        _ => backup.map(|_| Choice::Backup).ok_or(Refusal::NoData),
    }
}

#[cfg(test)]
mod tests {
    use super::Refusal::*;
    use super::*;
    use crate::LogReport;
    use crate::identity::Fork;

    fn replacing_7() -> Ancestry {
        Ancestry::default().after_recovery(
            Fork {
                cluster_id: 7,
                revision: 1,
            },
            Vec::new(),
        )
    }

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
            () if has("successor") => (8, members([77])),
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
                ancestry: if has("successor") {
                    replacing_7()
                } else {
                    Ancestry::after_restore(Vec::from_iter(has("foreign").then_some(88)))
                },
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
                process: Process {
                    cluster_id: 7,
                    member_id: 1,
                    ..Process::default()
                },
                members: members.clone(),
                last,
                committed: 0,
                has_removed_members: false,
                is_disputed: false,
                witness: own.contains("witness").then(|| Witness {
                    id: 8,
                    url: String::new(),
                }),
            }),
            None if own.contains("broken") => Local::Unusable(String::new()),
            None => Local::Empty,
        };
        let local = match local {
            Local::Member(stored) if own.contains("fenced") => Local::Fenced(stored, String::new()),
            local => local,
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
            registered: own.contains("registered").then(|| Process {
                cluster_id: 7,
                ..Process::default()
            }),
            rewinds: own.contains("rewinds"),
            owns_address: !own.contains("remote"),
        }
    }

    #[test]
    fn a_recovered_member_is_not_sent_back_to_the_cluster_that_it_replaced() {
        let mut facts = facts(3, "2/9", "2 5/50 led, 3 5/50 led");
        if let Local::Member(stored) = &mut facts.local {
            stored.process.cluster_id = 8;
            stored.process.ancestry = replacing_7();
        }
        assert_eq!(choose(&facts, None), Ok(Choice::Local));
    }

    fn lineage(id: u64) -> Option<Lineage> {
        Some(Lineage {
            id,
            ..Lineage::default()
        })
    }

    /// This member has lineage 1, and all peers have lineage 2 under the same cluster ID.
    fn beside_other_lineage(peers: &str) -> Facts {
        let mut facts = facts(3, "2/9", peers);
        if let Local::Member(stored) = &mut facts.local {
            stored.process.lineage = lineage(1);
        }
        for status in facts.positions.0.values_mut() {
            if let PeerStatus::Member(reply) = status {
                reply.lineage = lineage(2);
            }
        }
        facts
    }

    #[test]
    fn a_member_of_another_lineage_is_no_survivor() {
        assert_eq!(
            choose(&beside_other_lineage("2 5/50"), None),
            Ok(Choice::Local)
        );
        assert_eq!(
            choose(&beside_other_lineage("2 2/5, 3 2/5"), None),
            Err(Replaced("u2".into()))
        );
    }

    #[test]
    fn a_snapshot_is_identified_by_its_lineage_and_otherwise_by_its_members() {
        let facts = beside_other_lineage("");
        for (member, saved, is_foreign) in [
            (77, lineage(1), false),
            (1, lineage(2), true),
            (1, None, false),
            (77, None, true),
        ] {
            let found = facts.is_foreign_snapshot(&members([member]), saved.as_ref());
            assert_eq!(found, is_foreign, "{member} {saved:?}");
        }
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
            (3, "2/9 moved", "1 2/9", "", Err(Copy("u1".into()))),
            (3, "rewinds", "1 2/9, 2 2/9", "2/5", Err(Copy("u1".into()))),
            (3, "2/9 rewinds", "2 2/9 led, 3 2/9", "2/5", backup()),
            (1, "2/9 rewinds runs", "1 2/9 led", "2/5", backup()),
            (3, "2/9 rewinds moved", "", "2/5", backup()),
            (3, "2/9 rewinds moved", "2 2/9 led", "2/5", Err(NotInPlace)),
            (3, "2/9 rewinds remote", "2 2/9 led", "2/5", Err(NotInPlace)),
            (
                3,
                "2/9 rewinds",
                "2 2/3 successor led",
                "2/5",
                Err(Replaced("u2".into())),
            ),
            (3, "2/9", "2 2/3 successor", "", there("u2")),
            (3, "2/9", "2 2/3 recovered foreign", "", local()),
            (3, "registered", "2 5/99 unrelated led", "2/9", backup()),
            (3, "2/9 fenced", "", "2/9", Err(LocalUnusable)),
            (1, "2/9 witness", "", "", local()),
            (1, "2/9 witness runs", "1 2/9", "", local()),
        ];
        for (voters, own, peers, backup, expected) in rows {
            let chosen = choose(&facts(voters, own, peers), position(backup));
            assert_eq!(chosen, expected, "{voters} | {own} | {peers} | {backup}");
        }
    }
}
