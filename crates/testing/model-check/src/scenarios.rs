//! The searches: scenarios that must be safe, and broken ones that must have a counterexample.

use stateright::{Checker, HasDiscoveries, Model};

use crate::faults::Exclusion;
use crate::model::Event::{self, *};
use crate::model::{Budget, Scenario};
use crate::node::Id::{A, B, C, W};

/// Bounds memory and time. A search that gets this far fails.
const TRANSITIONS_MAX: usize = 25_000_000;

fn search(scenario: Scenario, until: HasDiscoveries) -> impl Checker<Scenario> {
    let builder = scenario.checker().target_state_count(TRANSITIONS_MAX);
    let checker = builder.finish_when(until).spawn_bfs().join();
    println!(
        "{} states, depth {}",
        checker.unique_state_count(),
        checker.max_depth()
    );
    assert!(
        checker.state_count() < TRANSITIONS_MAX,
        "the search is incomplete"
    );
    checker
}

fn verify(scenario: Scenario) {
    let checker = search(scenario, HasDiscoveries::AnyFailures);
    for property in checker.model().properties() {
        let path = checker
            .discovery(property.name)
            .map(|path| path.into_actions());
        let is_goal = property.expectation == stateright::Expectation::Sometimes;
        assert_eq!(path.is_some(), is_goal, "{}: {path:?}", property.name);
    }
}

fn refute(scenario: Scenario, violation: &'static str) {
    let checker = search(scenario, HasDiscoveries::AnyOf([violation].into()));
    let path = checker.discovery(violation).expect("a counterexample");
    println!("{violation}: {:?}", path.into_actions());
}

/// Two members and a witness, with the given settings, highest term and budget.
macro_rules! scenario {
    ({$($field:ident: $value:expr),*} [terms $terms:literal $(, $item:ident $count:literal)*]) => {
        Scenario {
            $($field: $value,)*
            ..Scenario {
                configurations: &[&[A, B, W]],
                max_term: $terms,
                budget: Budget { $($item: $count,)* ..Budget::default() },
                ..Scenario::default()
            }
        }
    };
}

macro_rules! safe {
    ($($name:ident $settings:tt reaches $goals:tt small $small:tt large $large:tt)+) => {$(
        mod $name {
            use super::*;

            const GOALS: &[Event] = &$goals;

            #[test]
            fn is_safe() {
                verify(Scenario { goals: GOALS, ..scenario!($settings $small) });
            }

            #[test]
            #[ignore = "a long search"]
            fn is_safe_within_larger_bounds() {
                verify(Scenario { goals: GOALS, ..scenario!($settings $large) });
            }
        }
    )+};
}

macro_rules! broken {
    ($($name:ident $settings:tt $bounds:tt => $violation:ident)+) => {
        mod finds {
            use super::*;
            $(
                #[test]
                fn $name() {
                    refute(scenario!($settings $bounds), stringify!($violation));
                }
            )+
        }
    };
}

safe! {
    network { lossy: true }
        reaches [Takeover, CommitAlone, Release, HolderReplaced, OutOfSync, OldTermMessage]
        small [terms 2, store_writes 2, proposals 1, delayed_messages 1]
        large [terms 3, store_writes 2, proposals 1, delayed_messages 1]
    crashes { slow_disks: true }
        reaches [UnsyncedEntryLost, HolderResumes, ColdStartRefused, Takeover]
        small [terms 2, store_writes 2, proposals 1, crashes 1]
        large [terms 3, store_writes 2, proposals 1, crashes 1]
    slow_store {}
        reaches [LateWriteApplied, LateWriteRejected, Takeover, Release]
        small [terms 2, store_writes 3, proposals 1, store_faults 1]
        large [terms 2, store_writes 3, proposals 1, store_faults 2]
    transfer { pre_vote: true }
        reaches [WitnessPreVote, Transfer, HolderReplaced]
        small [terms 2, store_writes 2, delayed_messages 1]
        large [terms 3, store_writes 2, delayed_messages 1]
    reads_and_leases {}
        reaches [ReadAlone, ReadWithPartner, ReadOnDeposedLeader, Renewal, RenewalRefused]
        small [terms 2, store_writes 2, proposals 1, reads 1]
        large [terms 2, store_writes 3, proposals 1, reads 2, delayed_messages 1]
    snapshots { snapshots: true, slow_disks: true, lossy: true }
        reaches [Snapshot, Release, Takeover]
        small [terms 2, store_writes 3, proposals 1]
        large [terms 2, store_writes 2, proposals 1, crashes 1]
    add_and_remove_witness { configurations: &[&[A, B], &[A, B, W], &[A, B]], snapshots: true }
        reaches [LastConfiguration, Takeover, CommitAlone, Snapshot]
        small [terms 2, store_writes 2]
        large [terms 2, store_writes 3, crashes 1, store_faults 1]
    grow_to_three { configurations: &[&[A, B, W], &[A, B], &[A, B, C]] }
        reaches [LastConfiguration, Takeover]
        small [terms 2, store_writes 1]
        large [terms 3, store_writes 2]
    replace_member { configurations: &[&[A, B, W], &[A, W], &[A, C, W]] }
        reaches [RemovedMemberCampaigns, NewMemberTakesOver]
        small [terms 2, store_writes 3]
        large [terms 2, store_writes 3, store_faults 1]
    replace_leader { configurations: &[&[A, B, W], &[B, W], &[B, C, W]], lossy: true }
        reaches [Takeover, CommitAlone]
        small [terms 2, store_writes 2]
        large [terms 3, store_writes 2]
    remove_holder { configurations: &[&[A, B, W], &[B, W]] }
        reaches [VoteAfterHolderRemoved]
        small [terms 3, store_writes 2]
        large [terms 3, store_writes 2, store_faults 1]
    disk_older_than_witness { configurations: &[&[A, B], &[A, B, W]] }
        reaches [DiskRollbackDetected, Takeover]
        small [terms 2, store_writes 2, restored_disks 1]
        large [terms 3, store_writes 2, restored_disks 1]
    restored_disk_with_delays { lossy: true }
        reaches [DiskRollbackDetected, Takeover, LateWriteApplied]
        small [terms 2, store_writes 1, restored_disks 1, store_faults 1]
        large [terms 2, store_writes 1, restored_disks 1, store_faults 1, delayed_messages 1]
    restored_disk {}
        reaches [DiskRollbackDetected, ColdStartRefused, Takeover]
        small [terms 2, store_writes 2, proposals 1, restored_disks 1]
        large [terms 3, store_writes 2, proposals 1, restored_disks 1]
    corrupt_record { polls: true }
        reaches [MissingRecord, ForeignRecord]
        small [terms 2, store_writes 2, proposals 1, corrupt_records 1]
        large [terms 2, store_writes 2, proposals 1, corrupt_records 1, store_faults 1]
    restored_record { polls: true }
        reaches [RecordRollbackDetected, RecordRepaired, ColdStartRefused]
        small [terms 2, store_writes 2, restored_records 1, crashes 1]
        large [terms 3, store_writes 2, restored_records 1, crashes 1]
    restored_store { polls: true, keeps_stamp: true }
        reaches [RecordRollbackDetected, RecordRepaired]
        small [terms 2, store_writes 2, proposals 1, restored_records 1]
        large [terms 2, store_writes 3, restored_records 1, store_faults 1]
    changed_stamp { polls: true, accepts_stamps: true }
        reaches [StampAccepted, Takeover]
        small [terms 2, store_writes 2, restored_records 1, store_faults 1]
        large [terms 2, store_writes 3, restored_records 1, store_faults 1]
    cold_start { cold_start: true }
        reaches [ColdTakeover, OutOfSync]
        small [terms 2, store_writes 2, proposals 1, crashes 1]
        large [terms 2, store_writes 3, proposals 1, crashes 2, store_faults 1]
}

broken! {
    two_leaders_without_conditions { ignores_conditions: true }
        [terms 2, store_writes 2, store_faults 1] => TwoLeaders
    a_lost_entry_without_conditions { ignores_conditions: true }
        [terms 2, store_writes 2, proposals 1, store_faults 1] => LostEntry
    a_stale_read_without_conditions { ignores_conditions: true }
        [terms 2, store_writes 2, store_faults 1] => StaleRead
    a_stale_renewal_without_conditions { ignores_conditions: true }
        [terms 2, store_writes 2, proposals 1, store_faults 1] => StaleRenewal

    a_vote_that_ignores_the_holder { defect: "WitnessVoteIgnoresHolder" }
        [terms 2, store_writes 2, proposals 1] => LostEntry
    a_trusted_read { defect: "WitnessReadTrusted" }
        [terms 2, store_writes 3, store_faults 1] => StaleRead
    an_unsynced_acknowledgement { defect: "WitnessAcksUnsynced", slow_disks: true }
        [terms 2, store_writes 2, proposals 1, crashes 1] => LostEntry
    an_early_release { defect: "WitnessReleasedEarly" }
        [terms 2, store_writes 3, proposals 1] => LostEntry
    an_acknowledgement_during_a_release { defect: "WitnessAcksDuringRelease" }
        [terms 2, store_writes 3, proposals 1, store_faults 1] => LostEntry
    an_unconfirmed_stamp { defect: "StampNotConfirmed", accepts_stamps: true }
        [terms 2, store_writes 2, restored_records 1] => StaleRead

    a_recent_holder_disk { admits: Some(Exclusion::RecentHolderDisk) }
        [terms 2, store_writes 1, proposals 1, restored_disks 1] => LostEntry
    an_unread_record { admits: Some(Exclusion::UnreadRecord) }
        [terms 2, store_writes 1, restored_disks 1, store_faults 1] => StaleRead
    a_disk_in_flight { admits: Some(Exclusion::DiskInFlight), slow_disks: true, lossy: true }
        [terms 2, store_writes 1, proposals 1, restored_disks 1] => LostEntry
    an_unrecognized_copy { admits: Some(Exclusion::UnrecognizedCopy), keeps_stamp: true }
        [terms 2, store_writes 2, proposals 1, restored_records 1] => LostEntry
    a_record_in_flight { admits: Some(Exclusion::RecordInFlight) }
        [terms 2, store_writes 2, store_faults 1, restored_records 1] => StaleRead
    a_second_restore { admits: Some(Exclusion::SecondRestore) }
        [terms 2, store_writes 1, restored_disks 1, restored_records 1] => StaleRead
    a_cold_start_after_a_restore { admits: Some(Exclusion::ColdStart), cold_start: true }
        [terms 2, store_writes 1, proposals 1, restored_disks 1] => LostEntry
}
