//! `backup undo`: reverts the selected keys with ordinary transactions. Each change applies only if
//! its key has not changed since it was shown.

mod kubernetes;
mod selection;

use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::{Inventory, Point, RestoreTarget, Restored, Store as _, TargetPoint};
use clap::{Arg, ArgMatches};
use cli::flags::{Given as _, switch};
use cli::{CommandError, say};
use client::Client as _;
use keys::diff::printable;
use keys::plan::{Mode, Plan};
use keys::undo::{self, Difference, Moment, Span, Undo};
use proto::error;
use proto::etcdserverpb::{RangeRequest, ResponseHeader};
use storage::disk::OsDiskUnsynced;

use self::selection::Selection;
use super::changes::{Backup, KeySource};
use crate::changes::{self, Cluster, SHOWN_MAX, failure};
use crate::local::connection;
use crate::repository;
use crate::repository::source::{self, Source};
use crate::scratch::Scratch;
use crate::table::{Action, Connection, Invocation, Row};

/// Time limit for the newest changes to reach the backups.
const UPLOAD_MAX: Duration = Duration::from_secs(3);

pub(super) const ROW: Row = Row {
    name: "undo",
    summary: "Revert selected keys in a running cluster",
    usage: "SELECTION {--at TIME | --revision N} [--from URL] [flags]",
    description: "\
Reverts v3 keys to an earlier point with ordinary transactions. Select the keys with `--prefix`,
`--exact-key`, `--kubernetes-namespace` or `--all-keys`. The command shows the changes and asks
for confirmation. It skips any key that changes in the meantime.

`--revision` needs no backups as long as the cluster has not compacted that revision.",
    flags,
    connection: Connection::Used(&["command-timeout"]),
    examples: &[
        (
            "Revert a prefix",
            "quorate backup undo --prefix /app/ --from s3://backups/prod --at \"10 minutes ago\"",
        ),
        (
            "Preview the recovery of deleted keys",
            "quorate backup undo --prefix /app/ --revision 4200 --only-deleted --dry-run",
        ),
    ],
    exit_statuses: &[
        (0, "Success, or nothing to change"),
        (
            1,
            "The undo failed, is incomplete or was declined, or a flag is invalid",
        ),
        (2, "Cannot log in"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(|call| super::checked(call, |_| run(call))),
    ..Row::DEFAULT
};

fn flags() -> Vec<Arg> {
    let own = [
        connection::dir_flag(),
        switch(
            "only-deleted",
            "restore deleted keys, and change no existing key",
        ),
        switch("keep-new", "keep keys that were created after that point"),
        switch("dry-run", "list all changes without applying them"),
        switch("yes", "do not ask for confirmation").short('y'),
        switch("other-cluster", "allow backups of another cluster"),
    ];
    [
        &selection::flags()[..],
        &kubernetes::flags(),
        &repository::point_flags(),
        &repository::source_flags(),
        &own,
    ]
    .concat()
}

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let given = call.given;
    let restore_target = source::restore_target(given)?;
    if restore_target.target == TargetPoint::Newest {
        return Err(CommandError::bad_args(
            "specify the point to revert to with --at or --revision",
        ));
    }
    let selection = Selection::from_flags(given)?;
    let range = selection.probe_range();

    let (runtime, cluster) = Cluster::connect(connection::session(call)?)?;
    let (header, revision) = runtime.block_on(probe(&cluster, given, restore_target, &range))?;
    let scratch = Scratch::temporary()?;
    let restored = match revision {
        Some(_) => None,
        None => Some(restore(given, restore_target, &header, &scratch)?.view()),
    };
    let past = match &restored {
        Some(view) => KeySource::Restored(view),
        None => KeySource::Live(&cluster, revision.unwrap_or_default()),
    };
    let spans = runtime.block_on(selection.resolve(past, KeySource::Live(&cluster, 0)))?;

    let mut plan = Plan::new(Some(&scratch.dir)).map_err(failure)?;
    runtime
        .block_on(show_plan(given, &cluster, past, &spans, &mut plan))
        .map_err(failure)?;
    if plan.count() == 0 || given.is_on("dry-run") {
        say!("Nothing was changed.");
        return Ok(());
    }
    if !given.is_on("yes") {
        changes::confirm(&plan)?;
    }

    let executed = runtime.block_on(changes::execute(&cluster, plan, Mode::SkipRejected));
    say!(
        "Keys changed: {}. Skipped: {}.",
        executed.changed,
        executed.skipped
    );
    if let Some(why) = executed.error {
        let advice = "the undo is not complete; run the same command again to finish";
        return Err(failure(why).within(advice));
    }
    if !executed.remedies.is_empty() {
        let remedies = Vec::from_iter(executed.remedies).join(", and ");
        return Err(
            format!("the undo is not complete; {remedies}, then repeat the command").into(),
        );
    }
    Ok(())
}

/// Returns the cluster's ID and newest revision, and the requested revision if the cluster still
/// has it.
async fn probe(
    cluster: &Cluster,
    given: &ArgMatches,
    restore_target: RestoreTarget,
    range: &RangeRequest,
) -> Result<(ResponseHeader, Option<i64>), CommandError> {
    let at = |revision| RangeRequest {
        revision,
        limit: 1,
        keys_only: true,
        ..range.clone()
    };
    let now = cluster
        .call(&at(0))
        .await
        .map_err(|why| failure(why.into()))?;
    let header = now.header.unwrap_or_default();

    let has_backups = || !source::urls(given).is_empty();
    let is_own = restore_target.timeline.is_none() && !given.is_on("other-cluster");
    let (TargetPoint::Revision(revision), true) = (restore_target.target, is_own) else {
        return Ok((header, None));
    };
    match cluster.call(&at(revision)).await {
        Ok(_) => {
            say!("point:   revision {revision}, from the cluster's own history");
            Ok((header, Some(revision)))
        }
        Err(why) if why.is(&error::COMPACTED) && has_backups() => Ok((header, None)),
        Err(why) if why.is(&error::COMPACTED) => Err(format!(
            "the cluster has compacted revision {revision}; specify its backups with --from URL"
        )
        .into()),
        Err(why) if why.is(&error::FUTURE_REV) => Err(format!(
            "there is no revision {revision} yet; the cluster is at {}",
            header.revision
        )
        .into()),
        Err(why) => Err(why.into()),
    }
}

fn restore(
    given: &ArgMatches,
    restore_target: RestoreTarget,
    live: &ResponseHeader,
    scratch: &Scratch,
) -> Result<Restored, CommandError> {
    let mut source = Source::open(given)?;
    let begun = Instant::now();
    source.allows_unverified = given.is_on("allow-unverified");

    while !given.is_on("other-cluster") {
        let past = source.inventory.past_of(live.cluster_id);
        let mut timelines = source.inventory.timelines.keys().rev();
        let named = timelines.find(|timeline| {
            restore_target
                .timeline
                .is_none_or(|number| number == timeline.number)
        });
        if let Some(timeline) = named.filter(|timeline| {
            past.timelines.is_empty()
                || restore_target.timeline.is_some() && !past.timelines.contains_key(timeline)
        }) {
            return Err(format!(
                "these are the backups of cluster {:x}, but --endpoints points to cluster {:x}. If this is intended, add \
                 --other-cluster",
                timeline.cluster_id, live.cluster_id
            )
            .into());
        }

        source.inventory = past;
        let Some(newest) = behind(&source.inventory, restore_target, live) else {
            break;
        };
        if begun.elapsed() > UPLOAD_MAX {
            return Err(format!(
                "the backups are behind: they end at {}, and the cluster is at revision {}. An undo from them would also revert \
                 changes from before that time. Retry after one --backup-upload-interval, or \
                 find the last good revision with `etcdctl get --rev`, and pass it as --revision",
                newest.text(&crate::times::show),
                live.revision
            )
            .into());
        }
        std::thread::sleep(Duration::from_millis(500));
        source.inventory = source.archive.list().map_err(String::from)?;
    }

    let plan = source.plan(restore_target)?;
    Ok(source.restore(&plan, Arc::new(OsDiskUnsynced), &scratch.dir, 0)?)
}

/// The newest point in the backups, if the cluster has later changes that may precede the requested
/// time.
fn behind(past: &Inventory, restore_target: RestoreTarget, live: &ResponseHeader) -> Option<Point> {
    let (_, newest) = past.newest(..)?;
    let is_later =
        matches!(restore_target.target, TargetPoint::Time(time_ms) if time_ms >= newest.time_ms);
    (is_later && restore_target.timeline.is_none() && newest.revision < live.revision)
        .then_some(newest)
}

/// Shows and plans the changes. Values are not shown: they may be secrets.
async fn show_plan(
    given: &ArgMatches,
    cluster: &Cluster,
    past: KeySource<'_>,
    spans: &[Span],
    plan: &mut Plan,
) -> Result<(), keys::error::Error> {
    const VERBS: [&str; 4] = ["restore", "revert", "delete", "skip (lease expired)"];
    let shown_max = if given.is_on("dry-run") {
        u64::MAX
    } else {
        SHOWN_MAX
    };
    let mut counts = [0; 4];
    let mut report = |Difference { action, change, .. }| {
        counts[action as usize] += 1;
        if counts[action as usize] <= shown_max {
            say!("  {}: {}", VERBS[action as usize], printable(&change.key));
        }
        if action == undo::Action::SkipExpired {
            return Ok(());
        }
        plan.add(change)
    };

    let mut undo = Undo::new(Moment(cluster, 0));
    undo.keeps_new = given.is_on("keep-new");
    undo.keeps_existing = given.is_on("only-deleted");
    match past {
        KeySource::Live(cluster, revision) => {
            undo.compare(Moment(cluster, revision), spans, &mut report)
                .await?;
        }
        KeySource::Restored(view) => {
            undo.compare(Moment(&Backup(view), 0), spans, &mut report)
                .await?;
        }
    }

    if counts.iter().any(|count| *count > shown_max) {
        say!("  … and more; --dry-run shows all");
    }
    let [back, changed, deleted, skipped] = counts;
    say!(
        "Keys to restore: {back}. To revert: {changed}. To delete: {deleted}. To skip: {skipped}."
    );
    Ok(())
}
