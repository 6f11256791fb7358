//! `quorate verify`: reads every byte of a stopped member's data directory, and changes nothing.
//!
//! It prints what it has read, reports corruption by file and offset, and fails if there is any. It
//! also finds what would stop a start: a missing part, or a log and a store that do not belong
//! together.

mod salvage;

use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, value_parser};
use cli::{CommandError, Progress, path_error, say};
use storage::catalog::{Catalog, Recovered};
use storage::datadir::{DirLock, Layout};
use storage::disk::{Disk, OsDisk};
use storage::fault::FaultKind;
use storage::segments;
use storage::wal::{Tail, Verified as Log, Wal};

use crate::table::{Action, Row, Syntax};

pub(crate) const ROW: Row = Row {
    name: "verify",
    summary: "Check a stopped member's data for corruption",
    usage: "[--data-dir] DIR [flags]",
    description: "\
Reads the whole data directory, verifies its checksums, and reports corruption by file and
offset. It changes no data. Stop the member first, or verify a copy.

`--salvage` instead saves all intact keys to a snapshot file, and lists what is lost. Use it if
neither another member nor a backup has the data. It needs free space for two copies beside FILE.",
    flags,
    usage_status: 2,
    syntax: Syntax::Strict,
    examples: &[
        (
            "Check a data directory",
            "quorate verify --data-dir /var/lib/etcd/default.etcd",
        ),
        (
            "Save the intact keys of a sole member that cannot start",
            "quorate verify --data-dir /var/lib/etcd/default.etcd --salvage intact.db",
        ),
    ],
    exit_statuses: &[
        (0, "The data is intact, or --salvage has saved all of it"),
        (1, "The data is corrupt, unreadable or in use"),
        (2, "Invalid command line"),
        (
            salvage::EXIT_INCOMPLETE,
            "--salvage has written its file, but data is lost or in doubt",
        ),
    ],
    action: Action::Run(|call| cli::memory::watched(|| run(call.given))),
    ..Row::DEFAULT
};

fn flags() -> Vec<Arg> {
    let dirs = [
        Arg::new("DATA-DIR").required_unless_present("data-dir"),
        cli::flags::text("data-dir", "the member's data directory")
            .value_name("DIR")
            .conflicts_with("DATA-DIR"),
        cli::flags::text("wal-dir", "WAL directory, if separate").value_name("DIR"),
        cli::flags::text("salvage", "save the intact keys to this new snapshot file")
            .value_name("FILE"),
    ];
    dirs.map(|dir| dir.value_parser(value_parser!(PathBuf)))
        .into()
}

fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let dir = |name| given.get_one::<PathBuf>(name).cloned();
    let data_dir = dir("DATA-DIR").or_else(|| dir("data-dir"));
    let layout = Layout::new(data_dir.expect("one is required"), dir("wal-dir"));
    let _held = reserve(&layout)?;
    if let Some(file) = dir("salvage") {
        return salvage::run(&layout, &file);
    }

    let mut corruption = Vec::new();
    let log = note(&mut corruption, Wal::verify(&OsDisk, &layout.wal_dir()));
    if let Some(log) = &log {
        report_log(log);
    }

    match Catalog::inspect(&OsDisk, &layout.store_dir()) {
        Ok(None) => {
            say!("catalog  no checkpoint yet");
            corruption.extend(log.as_ref().and_then(|log| gap(&layout.wal_dir(), log, 0)));
        }
        Ok(Some(recovered)) => {
            let salt = log.as_ref().map_or(0, |log| log.identity.member_id as u32);
            check_store(&layout.store_dir(), &recovered, salt, &mut corruption);
            // A start completes the installation of a snapshot that a crash has interrupted.
            if let Some(log) = log.as_ref().filter(|_| !recovered.replaces_log()) {
                corruption.extend(gap(&layout.wal_dir(), log, recovered.applied.0));
            }
        }
        Err(fault) => corruption.push(fault.to_string()),
    }

    for what in &corruption {
        say!("CORRUPT  {what}");
    }
    if !corruption.is_empty() {
        say!(
            "A member repairs most corruption from its peers: start it while they are running. Follow the advice above only if that fails. Without peers or a backup, --salvage FILE saves the intact keys."
        );
    }
    match corruption.len() {
        0 => Ok(()),
        1 => Err("found corruption in 1 location".to_owned().into()),
        count => Err(format!("found corruption in {count} locations").into()),
    }
}

/// Checks that the directory has a Quorate member, and locks it against other processes.
fn reserve(layout: &Layout) -> Result<Option<DirLock>, String> {
    let data_dir = layout.data_dir();
    let kind = std::fs::metadata(data_dir).map_err(|error| path_error("stat", data_dir, &error))?;
    if !kind.is_dir() {
        return Err(format!("{}: is not a directory", data_dir.display()));
    }

    let exists = |path: &Path| {
        OsDisk
            .exists(path)
            .map_err(|error| path_error("stat", path, &error))
    };
    let is_etcds = layout.is_etcds(&OsDisk);
    if is_etcds.map_err(|error| path_error("stat", data_dir, &error))? {
        return Err(format!(
            "{}: holds the data of an etcd member; check its member/snap/db with etcdutl snapshot status",
            data_dir.display()
        ));
    }
    if !exists(&layout.member_dir())? {
        let unfinished = if exists(&data_dir.join("member.tmp"))? {
            " (member.tmp is incomplete; if a restore was interrupted, run it again; otherwise the next start discards it)"
        } else {
            ""
        };
        return Err(format!(
            "{}: there is no member{unfinished}",
            data_dir.display()
        ));
    }

    let lock = layout.lock_file();
    let existed = exists(&lock)?;
    match DirLock::take(std::sync::Arc::new(OsDisk), layout) {
        Ok(held) => {
            if !existed {
                // The member must still be able to open the file if a run by root is interrupted.
                let _ = lchown(&lock, Some(kind.uid()), Some(kind.gid()));
            }
            Ok(Some(held))
        }
        Err(fault) if fault.kind() == FaultKind::Locked => Err(format!(
            "{}: used by another process (it holds {}); stop that process first, or verify a copy",
            data_dir.display(),
            lock.display()
        )),
        // Locking fails on a read-only copy, for example.
        Err(_) => {
            if existed {
                eprintln!(
                    "warn\tcannot lock {}; continuing without the lock",
                    lock.display()
                );
            }
            Ok(None)
        }
    }
}

fn report_log(log: &Log) {
    let entries = log.entries.map_or_else(
        || "no entries".to_owned(),
        |(first, last)| format!("entries {first} to {last}"),
    );
    say!(
        "log      member {:x} of cluster {:x}: {} segments, {entries}",
        log.identity.member_id,
        log.identity.cluster_id,
        log.segments.len(),
    );
    if let Tail::Torn { segment, byte } = &log.tail {
        say!(
            "log      {segment}: a torn write after byte {byte} was never acknowledged; the next start truncates it"
        );
    }
}

fn check_store(store: &Path, recovered: &Recovered, salt: u32, corruption: &mut Vec<String>) {
    say!("catalog  checkpoint of entry {}", recovered.applied.0);
    note(corruption, state::check_tables(&recovered.tables));

    let all: u64 = recovered
        .segments
        .iter()
        .map(|end| u64::from(end.records))
        .sum();
    let mut progress = Progress::new();
    let seen = segments::verify(
        std::sync::Arc::new(OsDisk),
        store,
        &recovered.segments,
        salt,
        |so_far| progress.show(|| format!("checked {} of {all} records", so_far.records)),
    );

    say!(
        "store    {} segments, {} intact records, {} bytes",
        seen.segments,
        seen.records,
        seen.bytes
    );
    corruption.extend(seen.corruption.iter().map(ToString::to_string));
}

/// Describes entries that are missing between the log and the store, which make startup fail.
fn gap(wal_dir: &Path, log: &Log, applied: u64) -> Option<String> {
    let covered = log.marker.as_ref().map_or(0, |marker| marker.index);
    let last = log.entries.map_or(covered, |(_, last)| last);
    let first = log.entries.map_or(covered + 1, |(first, _)| first);
    let object = format!("write-ahead log {}", wal_dir.display());
    if last < applied {
        return Some(format!(
            "{object}: it ends at entry {last}, but the store has applied entry {applied}"
        ));
    }
    (first > applied + 1).then(|| {
        format!(
            "{object}: it begins with entry {first}, but the store has applied only entry {applied}"
        )
    })
}

/// Returns the value, or records the fault as corruption.
fn note<T>(corruption: &mut Vec<String>, result: Result<T, storage::fault::Fault>) -> Option<T> {
    result
        .map_err(|fault| corruption.push(fault.to_string()))
        .ok()
}
