//! `backup verify`: restores everything in a repository, and compares it with the hashes of the
//! live data.

use std::sync::Arc;

use backup::{Failure, Inventory, Refusal, RestoreContext, Timeline};
use clap::ArgMatches;
use cli::{CommandError, say};
use storage::disk::OsDiskUnsynced;

use crate::repository;
use crate::repository::source::{self, Source, progress};
use crate::scratch::Scratch;
use crate::table::{Action, Connection, Row};
use crate::times::{self, show};

const EXIT_GAP: u8 = 3;

pub(super) const ROW: Row = Row {
    name: "verify",
    summary: "Test that the backups restore correctly",
    usage: "[--from URL] [flags]",
    description: "\
Restores every backup to a temporary directory and compares the result with the hashes that were
recorded from the live data. It needs free space for the data in `$TMPDIR` or `/var/tmp`.",
    flags: repository::source_flags,
    connection: Connection::Unused(&[]),
    examples: &[(
        "Run a restore test of encrypted backups",
        "quorate backup verify --from s3://backups/prod --identity key.txt",
    )],
    exit_statuses: &[
        (0, "Every backup in every copy was verified"),
        (
            1,
            "A backup is corrupt or cannot be verified, or a flag is invalid",
        ),
        (
            EXIT_GAP,
            "A gap is open, or is younger than --backup-keep-log",
        ),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(|call| super::checked(call, run)),
    ..Row::DEFAULT
};

fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let all = Source::open(given)?;
    let urls = source::urls(given);
    let scratch = Scratch::temporary()?;
    let wanted = source::timeline(given);
    if let [_] = urls[..] {
        let corrupt = "the backups are corrupt; if you have a copy of the repository, add it as a second --from";
        let gaps = test_restore(&all, wanted, &scratch, corrupt)?;
        return gaps.conclude("The backups are intact.");
    }

    // `right` is an intact copy to repair from. One that is behind does not qualify, because it may
    // lack what another copy needs.
    let mut failed = Vec::new();
    let mut right = None;
    let mut is_corrupt = false;
    let mut gaps = Gaps::default();
    for (url, (archive, listed)) in urls.iter().zip(&all.copies) {
        say!("copy {url}");
        let own = listed.clone().map_err(CommandError::from);
        let copy = own.and_then(|inventory| all.alone(archive, inventory).with_timeline(wanted));
        let tested = copy.and_then(|copy| test_restore(&copy, wanted, &scratch, "it is corrupt"));
        gaps = gaps.max(tested.as_ref().copied().unwrap_or_default());
        if let Err(why) = tested {
            say!("  FAILED  {}", why.text);
            failed.push(url.as_str());
            is_corrupt |= listed.is_ok();
        } else if listed
            .as_ref()
            .is_ok_and(|own| !own.is_behind(&all.inventory))
        {
            right = Some(url);
        }
    }

    if failed.is_empty() {
        return gaps.conclude("The backups are intact in each copy.");
    }
    let failed = failed.join(" and ");
    if let Some(right) = right {
        let advice = if is_corrupt {
            ", so copy the corrupt or missing objects from there"
        } else {
            ""
        };
        return Err(format!("{failed} failed verification. {right} is intact{advice}").into());
    }

    say!("all copies together");
    test_restore(
        &all,
        wanted,
        &scratch,
        "the backups are corrupt, even with all copies combined",
    )?;
    Err(format!("{failed} failed verification. Together the copies are complete, so pass all of them to a restore").into())
}

/// The numbers of gaps. The worse result is the greater one.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Gaps {
    /// These have points that the retention promises.
    current: usize,
    /// These remain listed as long as the log around them, which can be for ever.
    old: usize,
}

impl Gaps {
    fn conclude(self, without_gaps: &str) -> Result<(), CommandError> {
        let Gaps { current, old } = self;
        if current > 0 {
            let why = format!(
                "no object is corrupt, but {current} gap(s) cannot be restored. The leader's next \
                 full backup ends a gap, which then counts until it is older than --backup-keep-log"
            );
            return Err(CommandError::from(why).with_code(EXIT_GAP));
        }

        if old > 0 {
            say!("No object is corrupt, and the {old} gap(s) are older than --backup-keep-log.");
        } else {
            say!("{without_gaps}");
        }
        Ok(())
    }
}

/// Whether the listing has left out objects that the retention of `newest` may still keep.
fn omits_retained(inventory: &Inventory, newest: Timeline, wanted: Option<u32>) -> bool {
    let Some((horizon, _)) = inventory.omitted.horizon else {
        return false;
    };
    if wanted.is_some_and(|number| number > horizon.number) {
        return false;
    }

    let mut histories = inventory.timelines.values();
    let oldest = histories.find_map(|history| Some(history.spans().first()?.from));
    let reach_ms = inventory.retention(newest).reach_ms();
    oldest.is_none_or(|oldest| times::now().saturating_sub(oldest.time_ms) < reach_ms)
}

/// Prints the findings for one timeline or for all, and counts the gaps. `corrupt` is
/// the error to return for corruption.
fn test_restore(
    source: &Source,
    wanted: Option<u32>,
    scratch: &Scratch,
    corrupt: &str,
) -> Result<Gaps, CommandError> {
    let inventory = &source.inventory;
    let timelines = (inventory.timelines.iter())
        .filter(|(timeline, _)| wanted.is_none_or(|number| number == timeline.number));
    let newest = timelines.clone().next_back();

    let (mut problems, mut locked) = (0, 0);
    let mut gaps = Gaps::default();
    let mut has_full_backup = false;
    for (timeline, history) in timelines {
        say!(
            "timeline {} of cluster {:x}",
            timeline.number,
            timeline.cluster_id
        );
        let mut context = RestoreContext {
            disk: Arc::new(OsDiskUnsynced),
            dir: &scratch.dir,
            salt: 0,
            progress: &mut progress("verifying", history.bytes()),
        };
        let report = backup::verify(&source.archive, history, 0, &mut context);
        let report = report.map_err(|failure| source.explain(&failure))?;

        for full_backup in &report.full_backups {
            let (from, hashes) = (full_backup.from.text(&show), full_backup.compared);
            if let Some(to) = full_backup.to.map(|to| to.text(&show)) {
                say!("  intact  from {from}\n          to   {to}; hashes compared: {hashes}");
            }
            if full_backup.locked > 0 {
                say!(
                    "  locked  after {from}; only checksums compared: {}",
                    full_backup.locked
                );
            }
            locked += full_backup.locked;
        }

        let is_newest = newest.is_some_and(|(newest, _)| newest == timeline);
        for gap in inventory.gaps(*timeline) {
            // Until a full backup follows a gap, the latest data cannot be restored.
            let is_open = is_newest && history.restorable() == Some(gap.after);
            if is_open || gap.violates(inventory.retention(*timeline), times::now()) {
                gaps.current += 1;
            } else {
                gaps.old += 1;
            }

            let (after, until) = (gap.after.text(&show), gap.until.text(&show));
            say!(
                "  GAP     from {after}\n          to   {until}; no point in between can be restored"
            );
        }
        for problem in &report.problems {
            say!("  CORRUPT {}", problem.text(&show));
        }
        problems += report.problems.len();
        if let Some(mismatch) = history.trial_mismatch() {
            say!("  ALARM   {mismatch}");
            let end = history.restorable();
            problems += usize::from(end.is_some_and(|end| mismatch.affects(end.revision)));
        }

        has_full_backup = !report.full_backups.is_empty();
        if !has_full_backup {
            say!("  nothing can be restored: there is no complete full backup");
        }
    }

    let is_partial = newest.is_some_and(|(newest, _)| omits_retained(inventory, *newest, wanted));
    let stale = newest.and_then(|(_, history)| history.restorable().filter(|_| history.is_stale()));
    let why = match (problems, locked, has_full_backup) {
        (1.., _, _) => corrupt.to_owned(),
        (_, 1.., _) => format!(
            "the checksums match, but {}",
            source.explain(&Failure::Locked)
        ),
        (_, _, false) => {
            "the newest timeline has no complete full backup yet; see the log of the cluster's leader"
                .to_owned()
        }
        _ if is_partial => {
            "retained backups were not verified, because the listing does not fit in memory; raise \
             the memory limit"
                .to_owned()
        }
        _ => match stale {
            Some(end) => Refusal::Stale(end).text(&show),
            None => return Ok(gaps),
        },
    };
    Err(why.into())
}
