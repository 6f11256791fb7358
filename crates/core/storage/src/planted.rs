//! Planted defects: mistakes made on purpose, to prove that the simulator notices them.
//!
//! Each defect is a line beside the correct code, [`planted!`](crate::planted!), that a reader can
//! skip. Without `--cfg planted` the line is empty. A build with it contains all defects, and
//! [`choose`] activates one, so a single build can try them all. The list is in this crate because
//! every crate that has defects depends on this one.
//!
//! `scripts/planted-defects.sh` makes that build and runs the simulator with each defect. Never use
//! it on a server. The crash tests of this crate have the defects without that build. The choice
//! applies to the thread that makes it. It is the only global state in these crates.

use std::cell::Cell;

/// Defines the enum and the list of all its variants.
macro_rules! defects {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// The planted defects. Most are real mistakes of the past; issue and PR numbers are
        /// etcd's.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Defect {
            $($(#[$doc])+ $name,)+
        }

        impl Defect {
            /// All defects.
            pub const ALL: [Defect; [$(Defect::$name),+].len()] = [$(Defect::$name),+];
        }
    };
}

defects! {
    /// A leader counts its own entries as durable before the sync (#14370).
    AnswerBeforeSync,
    /// A follower's acknowledgement or vote leaves before the sync (#14143).
    PromiseBeforeSync,
    /// An error from syncing the log is ignored, although the kernel has dropped the unwritten
    /// pages.
    FailedSyncForgotten,
    /// A restart treats the end of the log as durable because it can read it. If the process was
    /// killed, that end may never have been synced (#14370).
    UnsyncedTailTrusted,
    /// A restart treats data of a failed sync as durable, because it can still read them from the
    /// page cache.
    LostTailTrusted,
    /// A restart accepts a torn record as complete (#6378, #14098).
    TornRecordBelieved,
    /// A checkpoint commits its data first and the applied index in a commit of its own (#13766).
    IndexApartFromData,
    /// A rewritten segment's old file is removed before the commit that names the new one (PR
    /// 14685).
    OldFileRemovedFirst,
    /// A data record is read without comparing its checksum (#14102).
    DamageIsServed,
    /// Compaction removes a deletion at exactly the compacted revision (#18089, #19179).
    DeletionLostAtCompaction,
    /// A restart takes the current revision from the newest value, although deletions have
    /// revisions too (#17780).
    RevisionGoesBack,
    /// A read at a compacted revision is answered with whatever the background pass has left
    /// (#18667).
    CompactedRevisionIsRead,
    /// A range in a transaction does not see the transaction's earlier writes (PR 17230).
    TxnMissesItsOwnWrites,
    /// A transaction that fails halfway leaves its earlier writes in place (PR 18799).
    TxnAppliedInPart,
    /// A progress notification overtakes events that are still queued (#15220).
    ProgressOvertakesEvents,
    /// Events for a watcher whose stream is out of credit (its client reads slowly) are lost
    /// (#17529).
    SlowWatcherLosesEvents,
    /// A watcher whose stream ran out of credit receives the same events again (PR 15274).
    EventsAreRepeated,
    /// A watcher of a future revision receives earlier events (#20221).
    FutureWatchGetsOldEvents,
    /// A leader answers reads without confirming with a quorum that it still leads (#20418).
    StaleReadAfterPause,
    /// A read joins a read-index round that started before the read arrived (PR 21378, raft #397).
    ReadJoinsRunningRound,
    /// A read is answered once its read index is known, before this member has applied that index.
    ReadBeforeItIsApplied,
    /// A leader answers keepalives without confirming that it still leads: it reports a lease as
    /// alive that another leader has revoked (PR 20615).
    KeepAliveUnconfirmed,
    /// A former leader goes on revoking leases, by clocks that are no longer renewed (#15247).
    OldLeaderRevokesLeases,
    /// A new leader uses the lease clocks of its previous term as leader (#12528).
    LeaseClocksRunOn,
    /// After a snapshot is installed, up-to-date watchers continue after it and miss the events in
    /// between (#15271).
    SnapshotSkipsEvents,
    /// Lease clocks are not reset when a snapshot is installed, only at a start. (#14571 is the
    /// same mistake with users.)
    SnapshotForgetsLeases,
    /// A member that lost its disk votes with an empty log. (etcd's panic in #20269 comes too late
    /// to prevent it.)
    WipedMemberVotes,
    /// Raft still counts a removed member.
    RemovedMemberCounts,
    /// A learner is promoted although it is far behind (PR 15096).
    LaggingLearnerPromoted,
    /// Updating the peer URLs of a learner makes it a voter (PR 21736).
    UpdatePromotes,
    /// A member that installed a snapshot does not know the compacted revision in it.
    SnapshotForgetsCompaction,
    /// A member accepts raft messages addressed to another member (PR 17813).
    ForeignMessageTaken,
    /// A start does not notice that the last process installed a snapshot in the store but not yet
    /// in the log.
    InstallLeftHalfDone,
    /// Request ids start at the same number after each restart, as if the clock had been set back
    /// or had no battery.
    IdsComeAgain,
    /// Users and roles are missing after a restart or a snapshot, so every client may do everything
    /// (#14571).
    AuthNotRestored,
    /// Permissions are checked for the main operation of a request only, not for everything it
    /// reads and changes (GHSA-rfx7-8w68-q57q).
    PermissionByKind,
    /// A watch hub whose queue was full gets the newest view only with the next change, however
    /// late that comes.
    FullHubForgotten,
    /// Watchers of v2 keys miss the events before a snapshot that was installed.
    SnapshotSkipsV2Events,
    /// A restart or a snapshot loses the history of v2 events, so a watcher that returns misses
    /// what happened meanwhile.
    V2HistoryForgotten,
    /// A restart or a snapshot loses the times at which v2 keys expire.
    V2KeysNeverExpire,
    /// A restart or a snapshot removes v2 keys whose time is over, before the leader's entry does
    /// that on all members.
    V2KeysExpireAtRestart,
    /// v2 keys are written although members got their index from snapshots of etcd 3.7.
    V2IndexStaysUnsettled,
    /// A defragmentation that is requested while another one runs is never answered.
    DefragmentationForgotten,
    /// Readers bypass corruption in a segment, but the file is never replaced.
    DamageIsForgotten,
    /// A corrupt record is replaced by whatever another member sends last.
    AnyCopyIsTaken,
    /// A checkpoint does not store which records are dead, so a restart finds versions whose deletion
    /// a rewrite has dropped.
    DeadMarksForgotten,
    /// Log repair keeps the entries before the corruption, and drops the rest.
    DamagedLogIsCut,
    /// A member with a corrupt log accepts any other member's state, and votes with it.
    RepairWithoutBarrier,
    /// The witness votes for a member although the other one holds the record.
    WitnessVoteIgnoresHolder,
    /// A leader proceeds alone after reading its own name in the record, without writing it.
    WitnessReadTrusted,
    /// The witness acknowledges entries that are not yet durable on the leader.
    WitnessAcksUnsynced,
    /// A leader releases the record before its partner has all that the witness acknowledged.
    WitnessReleasedEarly,
    /// The witness keeps acknowledging until a release is confirmed.
    WitnessAcksDuringRelease,
    /// A follower compares only the entry before an append with its committed entries.
    AppendedEntriesNotCompared,
    /// A follower accepts a read index from a leader that lacks its committed entries.
    ReadIndexNotCompared,
    /// `--force-new-cluster` removes members that have a quorum.
    ForceIgnoresQuorum,
    /// A forgotten `--force-new-cluster` removes members that boot later after a power failure.
    LeftoverForceAfterReboot,
    /// A start does not read its fence.
    FenceForgotten,
    /// The fence of a replaced member ends when its successor is down.
    SilenceLiftsFence,
    /// Empty members stay fenced although no member has data.
    FenceNeverEnds,
    /// The old members fence a sole member that was restored with their cluster ID.
    OldQuorumFencesRestore,
    /// The former host of a moved member looks for it only at the address in its own list.
    CopyTrustsOwnList,
    /// An append to the log returns `Ok` without a sync.
    AckBeforeSync,
    /// A torn tail of the log is cut in memory only: its bytes stay in the file.
    NoTailWipe,
    /// Records of the log are neither chained nor tagged: each has only a checksum of its own.
    NoSalt,
    /// A new segment of the log gets its name without a sync of the directory.
    NoDirSync,
    /// The old segment of the log is not synced before a new one follows it.
    NoSyncAtRoll,
    /// Older segments of the log are removed before the marker that replaces them is durable.
    ReleaseBeforeSync,
}

thread_local! {
    static CHOSEN: Cell<Option<Defect>> = const { Cell::new(None) };
}

/// Activates this defect, and no other, for this thread.
pub fn choose(defect: Option<Defect>) {
    CHOSEN.set(defect);
}

/// Whether this defect is active. Use [`planted!`](crate::planted!) instead of calling this.
#[must_use]
pub fn is_chosen(defect: Defect) -> bool {
    CHOSEN.get() == Some(defect)
}
