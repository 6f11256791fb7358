//! Checks that the simulator notices known mistakes. It plants one defect at a time in the
//! production code and looks for a seed that reveals it.
//!
//! It begins with the seed in `planted_seeds.txt`, which revealed the defect last time. A change of
//! the simulator gives these seeds other worlds, and the search takes a quarter of an hour again.
//! `--search` forgets the seeds, searches, and writes the file anew.
//!
//! This is a program, not a list of tests. `scripts/planted-defects.sh [--search | NAME..]` builds it with
//! `--cfg planted` and runs it.
//!
//! It fails if `SEEDS_MAX` seeds do not reveal a defect, if they reveal something other than the
//! defect must cause, or if a seed finds a fault without any defect.

#[cfg(not(planted))]
fn main() {
    panic!("nothing is planted in this build; run scripts/planted-defects.sh");
}

#[cfg(planted)]
fn main() -> std::process::ExitCode {
    hunt::main()
}

#[cfg(planted)]
#[allow(
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "the edge of the simulator reads arguments and a clock"
)]
mod hunt {
    use std::panic::{self, AssertUnwindSafe};
    use std::process::ExitCode;
    use std::sync::{Mutex, PoisonError};
    use std::time::Instant;

    use sim::auth;
    use sim::checker;
    use sim::plan::{Options, Theme};
    use sim::world;
    use storage::planted::{Defect, choose};

    /// Seeds, from 1 on, within which a defect must be noticed.
    const SEEDS_MAX: u64 = 1_000;
    /// Seeds that must find nothing without a defect. This build has overflow checks, unlike a
    /// release build. Each seed that reveals a defect runs without it, too.
    const SEEDS_UNPLANTED: u64 = 100;
    /// The same without `--search`.
    const SEEDS_UNPLANTED_SHORT: u64 = 10;
    /// Lines with the name of a defect and a seed.
    const KNOWN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/planted_seeds.txt");

    /// Texts that prove a defect: the beginning of a violation, or a part of a message from the
    /// world, from a member at its start, or from an assertion. Other findings are not enough,
    /// because a loss has many consequences.
    fn expected(defect: Defect) -> &'static [&'static str] {
        match defect {
            Defect::AnswerBeforeSync => &["something committed was lost"],
            Defect::PromiseBeforeSync => &[
                "something committed was lost",
                "both lead term",
                "does not have its committed entry",
            ],
            // The log notices that it has lost something that it took for durable.
            Defect::FailedSyncForgotten | Defect::UnsyncedTailTrusted | Defect::LostTailTrusted => {
                &["something committed was lost", "checksum mismatch"]
            }
            Defect::TornRecordBelieved => &["unreadable entries", "another entry"],
            Defect::IndexApartFromData => &["published other changes", "published revision"],
            Defect::OldFileRemovedFirst => &["but there is no such file"],
            Defect::DamageIsServed => &[
                "wrong answer",
                "watch: event",
                "differs from member",
                "a stored pair decodes",
            ],
            Defect::DeletionLostAtCompaction => &["watch: reliable", "watch: atomic"],
            Defect::RevisionGoesBack => &["published other changes", "appended after Some"],
            Defect::CompactedRevisionIsRead => &["read below compaction"],
            Defect::TxnMissesItsOwnWrites => &["wrong answer"],
            Defect::TxnAppliedInPart => &["applied twice"],
            Defect::ProgressOvertakesEvents => &["watch: bookmarkable"],
            Defect::SlowWatcherLosesEvents => &["watch: reliable", "watch: atomic"],
            Defect::EventsAreRepeated => &["watch: unique"],
            Defect::FutureWatchGetsOldEvents => &["watch: unique"],
            Defect::StaleReadAfterPause
            | Defect::ReadJoinsRunningRound
            | Defect::ReadBeforeItIsApplied => &["stale read"],
            Defect::KeepAliveUnconfirmed => &["dead lease"],
            Defect::OldLeaderRevokesLeases | Defect::LeaseClocksRunOn => &["lease over early"],
            Defect::SnapshotSkipsEvents => &["watch: reliable", "watch: atomic"],
            Defect::SnapshotForgetsLeases => &["lost lease", "does not come to rest"],
            Defect::WipedMemberVotes => &["has lost its disk and takes part"],
            Defect::RemovedMemberCounts => {
                &["no recovery", "does not come to rest", "was announced with"]
            }
            Defect::LaggingLearnerPromoted => &["was promoted when it had"],
            Defect::UpdatePromotes => &["and raft has it otherwise"],
            Defect::SnapshotForgetsCompaction => &[
                "read below compaction",
                "wrong answer",
                "compaction:",
                "differs from member",
            ],
            Defect::ForeignMessageTaken => &[
                "stops without a cause",
                "something committed was lost",
                "another entry",
                "both lead term",
            ],
            Defect::InstallLeftHalfDone => &["but the store has applied"],
            Defect::IdsComeAgain => &["applied twice", "two owners", "wrong answer", "stale read"],
            Defect::AuthNotRestored => &["members differ"],
            Defect::PermissionByKind => &["to be refused"],
            Defect::FullHubForgotten => &["watch: reliable"],
            Defect::DefragmentationForgotten => &["a defragmentation of member"],
            Defect::SnapshotSkipsV2Events | Defect::V2HistoryForgotten => &["v2: missed event"],
            Defect::V2KeysNeverExpire => &["does not come to rest", "another v2 event"],
            Defect::V2KeysExpireAtRestart => &["another v2 event", "differs from member"],
            Defect::V2IndexStaysUnsettled => &["another v2 event", "differs from member"],
            Defect::DamageIsForgotten => &["damage is not repaired"],
            Defect::AnyCopyIsTaken => &[
                "wrong answer",
                "watch: ",
                "differs from member",
                "is out of order",
                "records come in",
            ],
            Defect::DeadMarksForgotten => &[
                "wrong answer",
                "differs from member",
                "published other changes",
                "published revision",
            ],
            Defect::DamagedLogIsCut | Defect::RepairWithoutBarrier => {
                &["something committed was lost", "has acknowledged the log"]
            }
            Defect::WitnessVoteIgnoresHolder
            | Defect::WitnessReadTrusted
            | Defect::WitnessAcksUnsynced
            | Defect::WitnessReleasedEarly
            | Defect::WitnessAcksDuringRelease => &["lacks a committed entry"],
            Defect::AppendedEntriesNotCompared => &["a diverged member keeps running"],
            Defect::ReadIndexNotCompared => &["stale read on a diverged member"],
            Defect::ForceIgnoresQuorum => &["was forced beside a quorum"],
            Defect::LeftoverForceAfterReboot => &["was forced by a leftover flag"],
            Defect::FenceForgotten | Defect::SilenceLiftsFence => &["resumes a replaced history"],
            Defect::FenceNeverEnds => &["no cluster after wiping"],
            Defect::OldQuorumFencesRestore => &["stops without a cause"],
            Defect::CopyTrustsOwnList => &["takes part at a former address"],
            // The crash tests of `storage` notice these, in every build.
            Defect::AckBeforeSync
            | Defect::NoTailWipe
            | Defect::NoSalt
            | Defect::NoDirSync
            | Defect::NoSyncAtRoll
            | Defect::ReleaseBeforeSync => &[],
        }
    }

    /// Theme of the worlds that must reveal the defect.
    fn theme(defect: Defect) -> Theme {
        match defect {
            Defect::SnapshotSkipsEvents
            | Defect::SnapshotSkipsV2Events
            | Defect::SnapshotForgetsLeases
            | Defect::InstallLeftHalfDone
            | Defect::SnapshotForgetsCompaction => Theme::Snapshots,
            Defect::WipedMemberVotes
            | Defect::RemovedMemberCounts
            | Defect::LaggingLearnerPromoted
            | Defect::UpdatePromotes => Theme::Members,
            Defect::KeepAliveUnconfirmed
            | Defect::OldLeaderRevokesLeases
            | Defect::LeaseClocksRunOn => Theme::Leases,
            Defect::V2IndexStaysUnsettled => Theme::Etcd,
            Defect::DamageIsServed
            | Defect::DamageIsForgotten
            | Defect::AnyCopyIsTaken
            | Defect::DamagedLogIsCut
            | Defect::RepairWithoutBarrier => Theme::Rot,
            Defect::WitnessVoteIgnoresHolder
            | Defect::WitnessReadTrusted
            | Defect::WitnessAcksUnsynced
            | Defect::WitnessReleasedEarly
            | Defect::WitnessAcksDuringRelease => Theme::Witness,
            Defect::AppendedEntriesNotCompared | Defect::ReadIndexNotCompared => Theme::Rollback,
            Defect::ForceIgnoresQuorum
            | Defect::LeftoverForceAfterReboot
            | Defect::FenceForgotten
            | Defect::SilenceLiftsFence
            | Defect::FenceNeverEnds
            | Defect::OldQuorumFencesRestore
            | Defect::CopyTrustsOwnList => Theme::Histories,
            _ => Theme::Any,
        }
    }

    static LAST_PANIC: Mutex<String> = Mutex::new(String::new());

    pub fn main() -> ExitCode {
        match check() {
            Ok(()) => ExitCode::SUCCESS,
            Err(why) => {
                eprintln!("{why}");
                ExitCode::FAILURE
            }
        }
    }

    fn check() -> Result<(), String> {
        let mut wanted: Vec<String> = std::env::args().skip(1).collect();
        let is_search = wanted == ["--search"];
        let (known, unplanted) = if is_search {
            wanted.clear();
            (String::new(), SEEDS_UNPLANTED)
        } else {
            let known = std::fs::read_to_string(KNOWN).map_err(|why| format!("{KNOWN}: {why}"))?;
            (known, SEEDS_UNPLANTED_SHORT)
        };
        let names = Defect::ALL.map(name);
        if let Some(unknown) = wanted.iter().find(|wanted| !names.contains(wanted)) {
            return Err(format!(
                "there is no defect {unknown}; there are: {}",
                names.join(" ")
            ));
        }
        panic::set_hook(Box::new(|info| {
            *LAST_PANIC.lock().unwrap_or_else(PoisonError::into_inner) = info.to_string();
        }));
        let began = Instant::now();
        for seed in 1..=unplanted {
            if let Some(found) = judge(seed, Theme::Any).first() {
                return Err(format!(
                    "seed {seed} finds fault with the member as it should be: {found}"
                ));
            }
        }
        println!(
            "{unplanted} seeds find no fault with the member as it should be ({:.0} s)",
            began.elapsed().as_secs_f64()
        );
        let (mut missed, mut seeds) = (Vec::new(), String::new());
        for defect in Defect::ALL {
            let is_wanted = wanted.is_empty() || wanted.contains(&name(defect));
            if !is_wanted || expected(defect).is_empty() {
                continue;
            }
            let began = Instant::now();
            let name = name(defect);
            let first = known
                .lines()
                .find_map(|line| line.strip_prefix(&name)?.strip_prefix(' ')?.parse().ok());
            let told = match hunt(defect, first) {
                Ok((seed, found)) => {
                    seeds += &format!("{name} {seed}\n");
                    let is_new = !is_search && first != Some(seed);
                    let advice = if is_new { " (new: run --search)" } else { "" };
                    format!("seed {seed:>3}{advice}: {found}")
                }
                Err(why) => {
                    missed.push(name.clone());
                    why
                }
            };
            println!(
                "{name:<28} {:>4.1} s  {told}",
                began.elapsed().as_secs_f64()
            );
        }
        println!("{:.0} s in all", began.elapsed().as_secs_f64());
        if is_search && missed.is_empty() {
            std::fs::write(KNOWN, seeds).map_err(|why| format!("{KNOWN}: {why}"))?;
        }
        if missed.is_empty() {
            Ok(())
        } else {
            Err(format!("not noticed: {}", missed.join(" ")))
        }
    }

    /// Runs seeds until one reveals the defect. Returns it and what it found.
    fn hunt(defect: Defect, first: Option<u64>) -> Result<(u64, String), String> {
        let mut otherwise: Option<(u64, String)> = None;
        let theme = theme(defect);
        for seed in first.into_iter().chain(1..=SEEDS_MAX) {
            choose(Some(defect));
            let found = judge(seed, theme);
            choose(None);
            let is_expected = |found: &&String| {
                expected(defect)
                    .iter()
                    .any(|expected| found.contains(expected))
            };
            if let Some(found) = found.iter().find(is_expected) {
                if let Some(found) = judge(seed, theme).first() {
                    return Err(format!("seed {seed} finds fault without it: {found}"));
                }
                return Ok((seed, shorten(found)));
            }
            if let Some(found) = found.first() {
                otherwise.get_or_insert((seed, shorten(found)));
            }
        }
        Err(match otherwise {
            Some((seed, found)) => format!("MISSED; seed {seed} noticed only: {found}"),
            None => "MISSED".to_owned(),
        })
    }

    /// Everything wrong in the world of a seed.
    fn judge(seed: u64, theme: Theme) -> Vec<String> {
        let options = Options {
            seed,
            seconds: 200,
            members: None,
            faults: true,
            theme,
        };
        let Ok(run) = panic::catch_unwind(AssertUnwindSafe(|| world::run(&options))) else {
            return vec![
                LAST_PANIC
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .clone(),
            ];
        };
        let violations = checker::check(&run.history);
        violations
            .iter()
            .map(ToString::to_string)
            .chain(run.failure)
            .chain(auth::run(seed).err())
            .collect()
    }

    /// Writes `AnswerBeforeSync` as `answer_before_sync`.
    fn name(defect: Defect) -> String {
        let mut name = String::new();
        for letter in format!("{defect:?}").chars() {
            if letter.is_uppercase() && !name.is_empty() {
                name.push('_');
            }
            name.extend(letter.to_lowercase());
        }
        name
    }

    /// Text as one line of limited length.
    fn shorten(text: &str) -> String {
        const LENGTH_MAX: usize = 160;
        let line = text.replace('\n', " ");
        match line.char_indices().nth(LENGTH_MAX) {
            Some((end, _)) => format!("{}...", &line[..end]),
            None => line,
        }
    }
}
