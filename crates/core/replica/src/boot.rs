//! Starts a member from an empty directory, or from the data of an earlier process.
//!
//! ```text
//! catalog (applied index, tables, ends of segments) --> State
//! write-ahead log (hard state, entries)             --> RaftCore
//! ```
//! RaftCore hands everything committed after the applied index to the apply worker again.
//!
//! A founding member writes one configuration entry per initial member into its own log, the same
//! on all of them, and counts them as committed. etcd bootstraps in the same way. So the membership
//! is part of the log.

use std::collections::BTreeMap;
use std::sync::Arc;

use cluster::identity::Process;
use cluster::startup::Stored;
use prost::Message as _;
use proto::etcdserverpb::{AlarmType, InternalRaftRequest, RequestHeader};
use proto::raftpb;
use state::lineage::{self, Ancestry, Change, Lineage};
use state::membership::{ChangeContext, Member, Membership, Witness};
use state::quota::DISK_ALARM_ID;
use state::{Params as StateParams, State};
use storage::catalog::{Catalog, Recovered};
use storage::datadir::{self, DataDir, Layout, Permissions};
use storage::disk::Disk;
use storage::fault::{Diagnosis, Fault, FaultKind};
use storage::planted;
use storage::segments::SegmentsOptions;
use storage::wal::{self, Batch, Identity, Marker, Wal};

use crate::duties::Duties;
use crate::ids::RequestIds;
use crate::lost_log::{self, PriorMembership};
use crate::raft_core::{
    CoreConfig, RaftCore, WitnessSetup, conf_state_in, entry_in, hard_state_in,
};
use crate::raft_log::RaftLog;
use crate::step::{Config, Replica};
use crate::workers::{ApplyWorker, DiskSpace, LogWorker, StoreWorker};
use crate::{MemberId, Pressure};

/// Everything that a member needs to start.
#[derive(Clone)]
pub struct Params {
    /// Directories of log and store.
    pub layout: Layout,
    /// The action to take if other users have access to the directory.
    pub permissions: Permissions,
    /// Ids of cluster and member. A directory of another member is rejected. For an existing
    /// directory, read them from its log first.
    pub identity: Identity,
    /// Members of a new cluster, including this one. Empty for a member that joins a running
    /// cluster: it learns them from the log. Ignored if the directory has data.
    pub initial_members: Vec<Member>,
    /// Whether the other members know this one as started before. It applies only to a new
    /// directory; see [`crate::lost_log`]. `Unknown` is always safe.
    pub past: PriorMembership,
    /// Continue as the only member of the cluster, with the data in the directory. Only for when
    /// the other members are lost for good.
    pub force_new_cluster: bool,
    pub config: Config,
    pub state: StateParams,
    pub wal: wal::Options,
    pub segments: SegmentsOptions,
    /// A nonce: a new random number at each start. It is the base of the request IDs
    /// ([`crate::ids`]), and the ID of any lineage that this start begins.
    pub drawn: u64,
    /// Called with the segment, the offset and the last remaining index if the WAL's tail is discarded.
    pub on_torn_tail: fn(&str, u64, u64),
}

impl Params {
    /// A member that joins a running cluster, with etcd's defaults.
    pub fn new(layout: Layout, identity: Identity, drawn: u64) -> Params {
        Params {
            layout,
            permissions: Permissions::Refuse,
            identity,
            initial_members: Vec::new(),
            past: PriorMembership::Unknown,
            force_new_cluster: false,
            config: Config::new(MemberId(identity.member_id)),
            state: StateParams::default(),
            wal: wal::Options::default(),
            segments: SegmentsOptions::default(),
            drawn,
            on_torn_tail: |_, _, _| {},
        }
    }
}

/// A started member: its replica and the workers for the replica's effects.
pub struct Booted {
    pub replica: Replica,
    pub log: LogWorker,
    pub apply: ApplyWorker,
    pub store: StoreWorker,
    pub ids: Arc<RequestIds>,
    /// Holds the lock of the directory. Drop it last.
    pub data_dir: DataDir,
    /// Whether the directory was new.
    pub is_new: bool,
    /// Whether the log has no entry yet: the member was added to a cluster, and can't know who else
    /// belongs to it.
    pub is_blank: bool,
    /// The members after all changes in the log, committed or not.
    pub members: Vec<Member>,
    /// The witness after the same changes.
    pub witness: Option<Witness>,
    /// Index and term of the last entry known to be committed.
    pub committed: (u64, u64),
    pub lineage: lineage::Own,
    identity: Identity,
    ancestry: Ancestry,
    /// The index of the last membership change in the log.
    last_change: u64,
}

impl Booted {
    /// The facts that decide whether the member may run.
    #[must_use]
    pub fn stored(&self) -> Stored {
        let lineage = self.lineage.at_start();
        Stored {
            process: Process {
                cluster_id: self.identity.cluster_id,
                member_id: self.identity.member_id,
                // This process does not respond yet, so any member that does is another process.
                incarnation: 0,
                member_ids: self.members.iter().map(|member| member.id).collect(),
                ancestry: self.ancestry.clone().or_of(lineage),
                lineage: lineage.cloned(),
            },
            members: self.members.clone(),
            members_index: self.last_change.max(self.committed.0),
            has_witness: self.witness.is_some(),
            committed: self.committed,
            revision: self.apply.published().view.revision(),
            is_new: self.is_new,
        }
    }
}

/// Opens or creates the member in its directories.
///
/// # Errors
/// The reason that the member cannot start, and the remedy: corruption, a foreign identity, a
/// full disk, a log and a store that do not belong together.
pub fn start(disk: Arc<dyn Disk>, params: Params) -> Result<Booted, Fault> {
    let mut data_dir = DataDir::acquire(disk.clone(), params.layout.clone(), params.permissions)?;
    let is_new = data_dir.state() == datadir::State::Fresh;
    if is_new && params.past == PriorMembership::Started {
        return Err(lost_log::lost(params.config.member));
    }
    if is_new {
        data_dir.create(params.identity, params.wal.clone(), |wal, _| {
            state::bootstrap::write_log(wal, &params.initial_members)
        })?;
    }

    let (mut wal, mut log) = data_dir.open_wal(params.wal.clone(), Some(params.identity))?;
    if let wal::Tail::Torn { segment, byte } = &log.tail {
        (params.on_torn_tail)(segment, *byte, log.last_index);
    }

    let ancestry = Ancestry::read(&*disk, &params.layout.member_dir());
    let lineage_id = params.drawn.max(1);

    let store_dir = params.layout.store_dir();
    let (catalog, recovered) = Catalog::open(disk.clone(), &store_dir)?;
    let replaces_log = recovered.as_ref().is_some_and(Recovered::replaces_log);
    if let Some(recovered) = &recovered {
        wal::forget_covered(&mut log.entries, recovered.applied.0);
    }
    let mut state = match recovered {
        Some(recovered) => State::open(
            params.state.clone(),
            recovered,
            disk,
            &store_dir,
            params.segments,
        )?,
        None => State::create(params.state.clone(), disk, &store_dir, params.segments)?,
    };
    refuse_removed(&params, &state)?;

    // The log must reach the store's applied index. If a crash interrupted the installation of a
    // snapshot, the store is ahead, and the log restarts there.
    planted!(InstallLeftHalfDone: replaces_log = false);
    if replaces_log && !log.holds(state.applied()) {
        finish_install(&mut wal, &mut log, &state)?;
    }
    let applied = state.applied().0;
    if log.last_index < applied {
        return Err(Fault::gap(
            format_args!("write-ahead log {}", params.layout.wal_dir().display()),
            format_args!(
                "it ends at entry {}, but the store has applied entry {applied}",
                log.last_index
            ),
        ));
    }

    if params.force_new_cluster {
        let fork = Change::Force {
            id: lineage_id,
            ancestry: ancestry.clone(),
        };
        go_on_alone(params.config.member.0, &fork, &mut wal, &mut log, &state)?;
    } else if params.identity.is_of_backup()
        && applied == log.last_index
        && applied > 0
        && state.view().members().get(params.config.member.0).is_none()
    {
        return Err(only_a_backup(&params.layout));
    }
    assert_eq!(
        wal.last_index(),
        log.last_index,
        "raft starts with the log that is on disk"
    );

    // Derive these from the log now, because `start_raft` consumes it.
    let is_blank = log.last_index == 0;
    let ids = Arc::new(RequestIds::new(params.config.member, params.drawn));
    let members = members_after(&state, &log.entries).into_values().collect();
    let witnesses = witnesses_with(state.view().members(), applied, &log.entries);
    let lineage = own_lineage(params.config.member.0, &state, &log);
    let last_change = log
        .entries
        .iter()
        .rfind(|entry| entry.r#type() == raftpb::EntryType::EntryConfChange)
        .map_or(0, raftpb::Entry::index);

    let mut core = start_raft(&params, &state, log)?;
    core.set_witness(state.view().members().witness());
    let committed = core.committed();

    let view = state.view();
    let mut duties = start_duties(&params, &state);
    if view.lineage().as_deref().is_some_and(Lineage::is_pending) {
        duties.propose_lineage(&Change::Begin {
            id: lineage_id,
            ancestry: ancestry.clone(),
        });
    }

    let mut log = LogWorker::new(wal, applied);
    let space = make_room(&params, &mut state, &mut log, &catalog)?;

    let mut replica = Replica::new(
        params.config,
        core,
        duties,
        ids.clone(),
        applied,
        view.revision(),
        params.past,
    );
    let pace_min = params.wal.segment_bytes / 8;
    replica.start_with_room(space.room(), view.counted_bytes(), pace_min);
    replica.campaign_if_alone();

    Ok(Booted {
        replica,
        log,
        apply: ApplyWorker::new(state, space),
        store: StoreWorker::new(catalog),
        ids,
        data_dir,
        is_new,
        is_blank,
        members,
        witness: witnesses.into_iter().next(),
        committed,
        lineage,
        identity: params.identity,
        ancestry,
        last_change,
    })
}

/// Measures the free space. If it is short, removes the files that an earlier process has left: even
/// the first vote may need their room.
fn make_room(
    params: &Params,
    state: &mut State,
    log: &mut LogWorker,
    catalog: &Catalog,
) -> Result<DiskSpace, Fault> {
    let has_alarm = (state.view().alarms()).has(DISK_ALARM_ID, AlarmType::Nospace);
    let mut space = DiskSpace::new(params.wal.segment_bytes, has_alarm);
    space.measured(catalog.free_bytes(), state);

    let pressure = space.room().pressure;
    log.set_pressure(pressure)?;
    if pressure >= Pressure::Short {
        state.remove_strays()?;
    }
    Ok(space)
}

fn own_lineage(me: u64, state: &State, log: &wal::Recovered) -> lineage::Own {
    let count_up_to = |index: u64| log.entries.partition_point(|entry| entry.index() <= index);
    let applied = state.applied().0;
    let committed = log.hard_state.commit().max(applied);
    let entries = &log.entries[count_up_to(applied)..count_up_to(committed)];

    let is_listed = members_after(state, entries).contains_key(&me);
    lineage::Own::new(me, &state.view(), entries, is_listed)
}

fn change_entry(change: &raftpb::ConfChange, term: u64, index: u64) -> raftpb::Entry {
    raftpb::Entry {
        r#type: Some(raftpb::EntryType::EntryConfChange as i32),
        term: Some(term),
        index: Some(index),
        data: Some(change.encode_to_vec().into()),
    }
}

/// Implements `--force-new-cluster`: counts the whole log as committed, and appends the removal of
/// every other member. The lost leader may have acknowledged entries after the known commit index.
/// etcd drops these entries; this function keeps them.
///
/// Source: upstream `server/etcdserver/bootstrap.go`, `AppendAndCommitEntries`;
/// `server/storage/util.go`, `CreateConfigChangeEnts`.
fn go_on_alone(
    me: u64,
    fork: &Change,
    wal: &mut Wal,
    log: &mut wal::Recovered,
    state: &State,
) -> Result<(), Fault> {
    let mut term = log.hard_state.term().max(state.applied().1);
    let mut index = log.last_index;
    term = log
        .entries
        .last()
        .map_or(term, |last| term.max(last.term()));

    let mut entries = Vec::new();
    // Before a leader's first entry, the lineage is still pending. The new ID precedes the removals,
    // so that no crash leaves a sole member with the old one.
    let last_term = log
        .entries
        .last()
        .map_or(0, raftpb::Entry::term)
        .max(state.applied().1);
    if last_term > lost_log::BOOTSTRAP_TERM {
        // etcd panics on a request that has neither an ID nor a header.
        let request = InternalRaftRequest {
            header: Some(RequestHeader::default()),
            ..fork.request()
        };
        index += 1;
        entries.push(raftpb::Entry {
            r#type: Some(raftpb::EntryType::EntryNormal as i32),
            term: Some(term),
            index: Some(index),
            data: Some(request.encode_to_vec().into()),
        });
    }
    for change in changes_to_be_alone(me, state, &log.entries) {
        index += 1;
        entries.push(change_entry(&change, term, index));
    }

    let hard_state = raftpb::HardState {
        term: Some(term),
        commit: Some(index),
        ..log.hard_state
    };
    wal.append(&Batch {
        hard_state: Some(&hard_state),
        entries: &entries,
        sync: true,
        ..Batch::default()
    })?;

    log.hard_state = hard_state;
    log.entries.extend(entries);
    log.last_index = index;
    Ok(())
}

/// The members by id, once the entries that the state has not applied yet are applied. It includes
/// those whose addition the state will reject.
fn members_after(state: &State, entries: &[raftpb::Entry]) -> BTreeMap<u64, Member> {
    members_with(state.view().members(), state.applied().0, entries)
}

/// The members by id, once the entries after the index `applied` have changed `membership`.
#[must_use]
pub fn members_with(
    membership: &Membership,
    applied: u64,
    entries: &[raftpb::Entry],
) -> BTreeMap<u64, Member> {
    use raftpb::ConfChangeType as Kind;
    let mut members = membership.members.clone();
    let known = membership.conf_state();

    // Raft's configuration takes precedence over the member list if the two differ.
    for id in known.voters.iter().chain(&known.learners) {
        members.entry(*id).or_default().id = *id;
    }
    for member in members.values_mut() {
        member.is_learner = !known.voters.contains(&member.id);
    }
    if let Some(witness) = membership.witness() {
        members.remove(&witness.id);
    }

    let changes = changes_after(applied, entries);
    for change in changes.filter(|change| Witness::added_by(change).is_none()) {
        let id = change.node_id();
        let named = Member {
            id,
            is_learner: change.r#type() == Kind::ConfChangeAddLearnerNode,
            ..Member::from_json(change.context()).unwrap_or_default()
        };
        let is_last_voter = cluster::is_sole_voter(members.values(), id);
        match change.r#type() {
            Kind::ConfChangeAddNode => members.entry(id).or_insert(named).is_learner = false,
            Kind::ConfChangeAddLearnerNode => _ = members.entry(id).or_insert(named),
            // The state rejects this change: the last voter stays.
            Kind::ConfChangeRemoveNode if is_last_voter => {}
            Kind::ConfChangeRemoveNode => _ = members.remove(&id),
            Kind::ConfChangeUpdateNode => {
                if let Some(member) = members.get_mut(&id) {
                    member.peer_urls = named.peer_urls;
                }
            }
        }
    }
    members
}

/// The witnesses that `membership` may have once the entries after the index `applied` are applied.
/// The state rejects all but one of them.
#[must_use]
pub fn witnesses_with(
    membership: &Membership,
    applied: u64,
    entries: &[raftpb::Entry],
) -> Vec<Witness> {
    let mut witnesses = Vec::from_iter(membership.witness().cloned());
    for change in changes_after(applied, entries) {
        if change.r#type() == raftpb::ConfChangeType::ConfChangeRemoveNode {
            witnesses.retain(|witness| witness.id != change.node_id());
        }
        witnesses.extend(Witness::added_by(&change));
    }
    witnesses
}

/// Whether `membership`, or an entry after the index `applied`, has removed a member.
#[must_use]
pub fn has_removals(membership: &Membership, applied: u64, entries: &[raftpb::Entry]) -> bool {
    !membership.removed.is_empty()
        || changes_after(applied, entries)
            .any(|change| change.r#type() == raftpb::ConfChangeType::ConfChangeRemoveNode)
}

fn changes_after(
    applied: u64,
    entries: &[raftpb::Entry],
) -> impl Iterator<Item = raftpb::ConfChange> {
    let is_new = move |entry: &&raftpb::Entry| {
        entry.index() > applied && entry.r#type() == raftpb::EntryType::EntryConfChange
    };
    entries
        .iter()
        .filter(is_new)
        .filter_map(|entry| raftpb::ConfChange::decode(entry.data.clone().unwrap_or_default()).ok())
}

/// Changes that leave only this member, to be applied after the whole log. It becomes a voter
/// first, because a configuration needs one.
fn changes_to_be_alone(
    me: u64,
    state: &State,
    entries: &[raftpb::Entry],
) -> Vec<raftpb::ConfChange> {
    use raftpb::ConfChangeType as Kind;
    let all = members_after(state, entries);
    let change = |kind: Kind, id: u64, context: Vec<u8>| raftpb::ConfChange {
        r#type: Some(kind as i32),
        node_id: Some(id),
        context: (!context.is_empty()).then(|| context.into()),
        ..Default::default()
    };
    let is_member = all.contains_key(&me);
    let own = |kind: Kind, urls: &[&str]| {
        let member = Member {
            id: me,
            peer_urls: Some(urls.iter().map(ToString::to_string).collect()),
            ..Member::default()
        };
        let is_promote = is_member;
        change(kind, me, ChangeContext { member, is_promote }.to_json())
    };

    let witnesses = witnesses_with(state.view().members(), state.applied().0, entries);
    let mut changes: Vec<_> = witnesses.iter().map(Witness::removal).collect();
    if all.get(&me).is_none_or(|own| own.is_learner) {
        changes.push(own(Kind::ConfChangeAddNode, &[]));
    }
    let others = all.into_keys().filter(|id| *id != me);
    changes.extend(others.map(|id| change(Kind::ConfChangeRemoveNode, id, Vec::new())));

    // A backup does not list this member, so it gets the default peer URL. That must follow the
    // removals, because a removed member may have had the same URL.
    if !is_member {
        changes.push(own(Kind::ConfChangeUpdateNode, &["http://localhost:2380"]));
    }
    changes
}

/// Rejects the start of a removed member: its id may never come back.
fn refuse_removed(params: &Params, state: &State) -> Result<(), Fault> {
    let me = params.config.member.0;
    if !state.view().members().removed.contains(&me) {
        return Ok(());
    }
    Err(Fault::new(
        FaultKind::Identity,
        format!(
            "the member has been permanently removed from the cluster (member {me:x}, data directory {}); add a new \
             member (member add) and start it with an empty data directory and --initial-cluster-state=existing.",
            params.layout.data_dir().display()
        ),
    ).diagnosed(Diagnosis::Removed))
}

/// The fault of a start with the result of `etcdctl backup`, without `--force-new-cluster`.
#[must_use]
pub fn only_a_backup(layout: &Layout) -> Fault {
    let dir = layout.data_dir().display();
    let text = format!(
        "data directory {dir}: is a backup, whose member belongs to no cluster; start it once with --force-new-cluster."
    );
    Fault::new(FaultKind::Identity, text).diagnosed(Diagnosis::OnlyBackup)
}

/// Completes an installation of a snapshot that a crash interrupted: the store was replaced, the
/// log was not. Restarts the log, as the replica would have.
fn finish_install(wal: &mut Wal, log: &mut wal::Recovered, state: &State) -> Result<(), Fault> {
    let (index, term) = state.applied();
    let marker = Marker {
        index,
        term,
        conf_state: state.view().members().conf_state(),
        restart: true,
    };

    // A store that a repair has copied may have a later term than this member's hard state.
    let later_term = (term > log.hard_state.term()).then_some(raftpb::HardState {
        term: Some(term),
        vote: Some(0),
        ..log.hard_state
    });
    log.hard_state = later_term.unwrap_or(log.hard_state);
    wal.append(&Batch {
        hard_state: later_term.as_ref(),
        marker: Some(&marker),
        sync: true,
        ..Batch::default()
    })?;

    log.entries.clear();
    log.last_index = index;
    log.marker = Some(Marker {
        restart: false,
        ..marker
    });
    Ok(())
}

/// Starts Raft at the applied index of the state. The log in memory begins with the first entry on
/// disk. Only the term of the preceding entry is known.
///
/// If that first entry is applied, it is left out, so that a new member gets a snapshot. Replaying
/// the log is not enough, because a restore puts data into the store that no entry contains.
fn start_raft(params: &Params, state: &State, log: wal::Recovered) -> Result<RaftCore, Fault> {
    let (applied, applied_term) = state.applied();
    let mut entries: Vec<_> = log.entries.iter().map(entry_in).collect();
    let first = entries
        .first()
        .map_or(log.last_index + 1, |first| first.index);
    if first > applied + 1 {
        return Err(Fault::gap(
            format_args!("write-ahead log {}", params.layout.wal_dir().display()),
            format_args!(
                "it begins with entry {first}, but the store has applied only entry {applied}"
            ),
        ));
    }

    let base = if first <= applied {
        (first, entries.remove(0).term)
    } else {
        (applied, applied_term)
    };

    let mut hard_state = hard_state_in(&log.hard_state);
    // A commit index alone is not synced, but every applied entry was committed. A commit index
    // beyond the log came with a snapshot that was not installed yet. The leader sends it again.
    let last = base.0 + entries.len() as u64;
    hard_state.commit = hard_state.commit.min(last).max(applied);

    let conf_state = conf_state_in(&state.view().members().conf_state());
    let config = CoreConfig {
        id: params.config.member.0,
        election_ticks: usize::try_from(params.config.election_ticks)
            .expect("election ticks are few"),
        heartbeat_ticks: 1,
        pre_vote: params.config.pre_vote,
        applied: (applied, applied_term),
        seed: params.config.seed,
        witness: WitnessSetup {
            config: params.config.witness,
            tick_us: params.config.tick_us,
            nonce: params.drawn,
        },
    };
    let log = RaftLog::new(hard_state, conf_state, base, entries);
    RaftCore::new(&config, log).map_err(|why| {
        Fault::new(
            FaultKind::Corrupted,
            format!(
                "the recovered raft state is invalid: {why}. Restore this member from a snapshot."
            ),
        )
    })
}

fn start_duties(params: &Params, state: &State) -> Duties {
    let mut duties = Duties::new(params.config.duties.clone());
    duties.restore(&state.view());
    duties
}
