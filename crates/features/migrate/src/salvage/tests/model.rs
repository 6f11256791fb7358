//! Random histories with random corruption, compared with what the member had.
//!
//! A salvage must be *sound*: whatever differs is reported. It must also be *tight*: it keeps what
//! the corruption cannot have changed, and does not report it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use proto::mvccpb::KeyValue;
use storage::disk::enumerate::Rng;
use storage::segments::Lost;
use storage::wal::LogEnd;

use super::damage::{self, Damage};
use super::member::Data;
use super::workload::Workload;
use crate::{Finding, Report, Salvaged};

/// Corruptions of each history.
const ROUNDS: u64 = 8;
/// Bounds of the stored size of a record of the workload.
const RECORD_BYTES: Range<u64> = 25..700;

macro_rules! require {
    ($condition:expr, $($why:tt)+) => {
        if !$condition {
            return Err(format!($($why)+));
        }
    };
}

#[test]
fn each_key_is_as_on_the_member_or_reported_and_nothing_else_is_reported() {
    search(0..400);
}

#[test]
#[ignore = "takes minutes"]
fn so_it_is_in_many_more_histories() {
    search(400..10_000);
}

fn search(seeds: Range<u64>) {
    let mut failures = Vec::new();
    let mut seen: BTreeMap<&str, u64> = BTreeMap::new();
    for seed in seeds {
        let mut load = Workload::run(seed);
        let (intact, mut rng) = (load.member.disk.clone(), Rng(!seed));
        for round in 0..ROUNDS {
            load.member.disk = intact.fork();
            let damage = damage::inflict(&load.member, &mut rng);
            match check(&load, &damage) {
                Ok(kinds) => kinds
                    .iter()
                    .for_each(|kind| *seen.entry(kind).or_default() += 1),
                Err(why) => failures.push(format!("seed {seed}.{round}: {why}; {damage:?}")),
            }
        }
    }

    println!("{seen:?}");
    let (count, first) = (failures.len(), &failures[..failures.len().min(20)]);
    assert!(count == 0, "{count} failures:\n{}", first.join("\n"));
    assert_eq!(seen.len(), 11, "some kind of report never occurred");
}

/// Returns the kinds of things that the report has.
fn check(load: &Workload, damage: &[Damage]) -> Result<Vec<&'static str>, String> {
    let salvaged = match load.member.salvage() {
        Ok(salvaged) => salvaged,
        Err(fault) => {
            let has_cause = damage.iter().any(|damage| damage.is_in("catalog-"));
            require!(has_cause, "refused: {fault}");
            return Ok(vec!["refused"]);
        }
    };
    check_sound(load, &salvaged)?;
    if !damage.iter().any(|damage| damage.is_in("catalog-")) {
        check_log_is_tight(load, damage, &salvaged)?;
        check_store_is_tight(load, damage, &salvaged)?;
    }

    let report = &salvaged.report;
    let has = |finding| report.keys.values().any(|found| *found == finding);
    let kinds = [
        ("empty", report.is_empty()),
        ("value lost", has(Finding::ValueLost)),
        ("lease ended", has(Finding::LeaseEnded)),
        ("uncertain", has(Finding::Uncertain)),
        ("recounted", has(Finding::Recounted)),
        ("unverified", report.unverified_before.is_some()),
        ("renumbered", report.renumbered_after.is_some()),
        ("uncommitted", report.uncommitted_after.is_some()),
        ("corrupt log", matches!(report.log, LogEnd::Corrupt(_))),
        ("unproven log", matches!(report.log, LogEnd::Unproven(_))),
    ];
    let kinds = kinds.into_iter().filter(|(_, occurs)| *occurs);
    Ok(kinds.map(|(kind, _)| kind).collect())
}

fn check_sound(load: &Workload, Salvaged { state, report }: &Salvaged) -> Result<(), String> {
    let (view, history) = (state.view(), &load.member.history);
    let mut has_placeholder = false;
    let rows = view.rows(|_, _, row| {
        has_placeholder |= (row.windows(Lost::PLACEHOLDER.len())).any(|at| at == Lost::PLACEHOLDER);
        ControlFlow::Continue(())
    });
    require!(rows.is_ok() && !has_placeholder, "a placeholder is left");

    let saved = Data::of(&view);
    for pair in saved.pairs.values().filter(|pair| pair.lease != 0) {
        let has_lease = view.leases().keys(pair.lease).contains(&pair.key.to_vec());
        require!(has_lease, "no lease ends {:?}", pair.key);
    }
    if report.is_empty() {
        let (ours, theirs) = (view.hash_kv(0), load.member.state.view().hash_kv(0));
        require!(
            ours.unwrap() == theirs.unwrap(),
            "an empty report, but the history differs"
        );
    }
    if report.log == LogEnd::Intact {
        return compare(&saved, history.last_key_value().unwrap().1, report);
    }

    // Then every key is covered, but the data must still be the member's as of the last entry. In a
    // cluster, the lost part of the log may have replaced the last entries.
    let report = Report {
        log: LogEnd::Intact,
        ..report.clone()
    };
    let earlier = history.range(..=state.applied().0).rev();
    let mut earlier = earlier.take(if load.is_sole { 1 } else { usize::MAX });
    let newest = compare(&saved, earlier.next().unwrap().1, &report);
    if earlier.any(|(_, data)| compare(&saved, data, &report).is_ok()) {
        return Ok(());
    }
    newest
}

fn compare(saved: &Data, member: &Data, report: &Report) -> Result<(), String> {
    let content = |pair: &KeyValue| (pair.value.clone(), pair.lease);
    let keys: BTreeSet<&Bytes> = saved.pairs.keys().chain(member.pairs.keys()).collect();
    for key in keys {
        let (ours, theirs) = (saved.pairs.get(key), member.pairs.get(key));
        let revisions = [ours, theirs].map(|pair| pair.map(|pair| pair.mod_revision));
        require!(
            ours.map(content) == theirs.map(content) || report.covers(key, ours),
            "{key:?} differs and is not reported: saved and true revision {revisions:?}"
        );
        require!(
            ours.is_none_or(|ours| Some(ours) == theirs || report.covers_numbers(ours)),
            "the numbers of {key:?} differ and are not reported"
        );
    }

    let mut leases = saved.leases.symmetric_difference(&member.leases);
    require!(leases.all(|id| report.leases.contains(id)), "leases differ");
    require!(
        saved.revision == member.revision || report.renumbered_after.is_some(),
        "the revision differs"
    );
    require!(
        saved.v2_value == member.v2_value || report.uncommitted_after.is_some(),
        "the v2 key differs"
    );
    Ok(())
}

fn check_log_is_tight(
    load: &Workload,
    damage: &[Damage],
    Salvaged { state, report }: &Salvaged,
) -> Result<(), String> {
    let in_log = damage.iter().filter(|damage| damage.is_in(".wal"));
    let applied = state.applied().0;
    let Some(first) = in_log.map(|at| (&at.path, at.bytes.start)).min() else {
        let is_whole = applied == load.member.state.applied().0;
        require!(
            is_whole && !matches!(report.log, LogEnd::Corrupt(_)),
            "the intact log ends with {:?}",
            report.log
        );
        return Ok(());
    };

    let batches = load.member.batches.iter();
    let mut intact = batches.filter(|(path, end, _)| (path, *end) <= first);
    let intact_index = intact.next_back().map_or(0, |(_, _, index)| *index);
    require!(
        applied >= intact_index,
        "entry {intact_index} is before the damage, but only {applied} is applied"
    );
    Ok(())
}

fn check_store_is_tight(
    load: &Workload,
    damage: &[Damage],
    Salvaged { state, report }: &Salvaged,
) -> Result<(), String> {
    for lost in &report.unreadable {
        let places = Vec::from_iter(damage.iter().filter(|damage| damage.path == lost.file));
        let bytes = places.iter().map(|at| at.bytes.end - at.bytes.start);
        require!(
            bytes.fold(0, u64::saturating_add) > 1,
            "one flipped bit or none has made {lost:?} unreadable"
        );

        // The offsets in a rewritten file may be compressed.
        let is_near = |offset: u64| {
            let is_near = |at: &&Damage| {
                at.bytes.start <= offset + RECORD_BYTES.end
                    && offset <= at.bytes.end.saturating_add(RECORD_BYTES.end)
            };
            !damage::name(&lost.file).ends_with("-00000000.seg") || places.iter().any(is_near)
        };
        require!(
            lost.bytes.clone().step_by(100).all(is_near),
            "{lost:?} reaches beyond the damage"
        );
    }

    let bound = report
        .unreadable
        .last()
        .map(|lost| (lost.before).map_or(state.view().revision(), |before| before.main) + 1);
    require!(report.unverified_before <= bound, "too many are unverified");

    if !load.reads_values {
        let in_store = damage.iter().filter(|damage| damage.is_in("seg-"));
        let records = in_store.map(|at| {
            (at.bytes.end - at.bytes.start)
                .saturating_sub(1)
                .div_ceil(RECORD_BYTES.start)
                + 1
        });
        let records = records.fold(0, u64::saturating_add);
        require!(report.values.len() as u64 <= records, "too many are lost");
    }
    if report.uncommitted_after.is_some() {
        require!(!load.is_sole, "a sole voter commits its log");
        return Ok(());
    }

    // Only unknown keys, and reading a lost value, can change the effect of an entry.
    let is_store_damaged = damage.iter().any(|damage| damage.is_in("seg-"));
    if report.unreadable.is_empty() && !(load.reads_values && is_store_damaged) {
        let only_values = report
            .keys
            .values()
            .all(|found| *found == Finding::ValueLost);
        require!(
            only_values && report.guessed_after.is_none(),
            "needless doubts: {report:?}"
        );
    }

    if report.log == LogEnd::Intact {
        let saved = Data::of(&state.view());
        for key in &load.overwritten {
            let is_covered = report.covers(key, saved.pairs.get(key));
            require!(!is_covered, "{key:?} is reported after a plain put");
        }
    }
    Ok(())
}
