//! `backup undo`: puts the selected keys back as they were, with ordinary transactions. Each change holds
//! only if its key is still as it was shown.

mod kubernetes;
mod selection;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::{Duration, Instant};

use backup::{Inventory, Point, RestoreTarget, Restored, Store as _, TargetPoint};
use clap::{Arg, ArgMatches};
use cli::flags::{Given as _, switch};
use cli::{CommandError, Progress, harmless, say};
use proto::error;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseTimeToLiveRequest, PutRequest, RangeRequest, RequestOp,
    ResponseHeader, TxnRequest,
};
use storage::disk::OsDiskUnsynced;

use self::selection::{Selection, Span};
use super::changes::{Change, Cluster, KeySource, Pages, Spool};
use super::scratch::Scratch;
use super::source::{self, Source};
use crate::table::{Action, Connection, Row};

/// Changes of each kind that are shown before the question.
const SHOWN_MAX: u64 = 20;
/// Size of a transaction. Servers accept 128 operations and 1.5 MiB.
const TXN_CHANGES: usize = 128;
const TXN_BYTES: usize = 512 << 10;
const LEASES_MAX: usize = 100_000;
/// Time for which the newest changes are waited for.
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
    action: Action::Run(|call| super::checked(call, run)),
    ..Row::DEFAULT
};

fn flags() -> Vec<Arg> {
    let own = [
        crate::admin::dir_flag(),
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
        &super::point_flags(),
        &super::source_flags(),
        &own,
    ]
    .concat()
}

fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let restore_target = source::restore_target(given)?;
    if restore_target.target == TargetPoint::Newest {
        return Err(CommandError::bad_args(
            "specify the point to revert to with --at or --revision",
        ));
    }
    let selection = Selection::from_flags(given)?;
    let range = selection.probe_range();
    // A worker keeps the connection alive while this thread restores, or waits for an answer.
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).enable_all().build();
    let runtime = runtime.map_err(|why| format!("cannot start the event loop: {why}"))?;
    let session = crate::admin::session(given)?.without_send_limit();
    let channel = runtime.block_on(session.channel())?;
    let cluster = Cluster { session, channel };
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
    let mut undo = Undo {
        cluster: &cluster,
        keeps_new: given.is_on("keep-new"),
        keeps_existing: given.is_on("only-deleted"),
        shown_max: if given.is_on("dry-run") {
            u64::MAX
        } else {
            SHOWN_MAX
        },
        leases: BTreeMap::new(),
        done: 0,
        left: 0,
        remedies: BTreeSet::new(),
    };
    let mut spool = Spool::new(&scratch.dir.join("changes")).map_err(no_file)?;
    let count = runtime.block_on(undo.compare(past, &spans, &mut spool))?;
    if count == 0 || given.is_on("dry-run") {
        say!("Nothing was changed.");
        return Ok(());
    }
    if !given.is_on("yes") {
        ask(count)?;
    }
    let applied = runtime.block_on(undo.apply(spool, count));
    say!("Keys changed: {}. Skipped: {}.", undo.done, undo.left);
    applied.map_err(|why| {
        why.within("the undo is not complete; run the same command again to finish")
    })?;
    if !undo.remedies.is_empty() {
        let remedies = Vec::from_iter(undo.remedies).join(", and ");
        return Err(
            format!("the undo is not complete; {remedies}, then repeat the command").into(),
        );
    }
    Ok(())
}

fn no_file(why: io::Error) -> String {
    format!("cannot write the changes to a temporary file: {why}; set TMPDIR to another directory")
}

/// Returns the cluster's id and newest revision, and the wished revision if the cluster still has it.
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
    let now = match cluster.call(&at(0)).await {
        Err(why) if why.is(&error::USER_EMPTY) => {
            return Err("the cluster requires authentication; add --user NAME"
                .to_owned()
                .into());
        }
        answer => answer?,
    };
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
    let (mut source, begun) = (Source::open(given)?, Instant::now());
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
                newest.text(&super::times::show),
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

/// The newest point, if the cluster has later changes that may be from before the wished time.
fn behind(past: &Inventory, restore_target: RestoreTarget, live: &ResponseHeader) -> Option<Point> {
    let (_, newest) = past.newest(..)?;
    let is_later =
        matches!(restore_target.target, TargetPoint::Time(time_ms) if time_ms >= newest.time_ms);
    (is_later && restore_target.timeline.is_none() && newest.revision < live.revision)
        .then_some(newest)
}

fn ask(count: u64) -> Result<(), CommandError> {
    print!("Change {count} keys? [y/N] ");
    let (_, mut answer) = (io::stdout().flush(), String::new());
    let _ = io::BufRead::read_line(&mut io::Read::take(io::stdin().lock(), 100), &mut answer);
    if !io::IsTerminal::is_terminal(&io::stdin()) {
        println!();
    }
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("nothing was changed; answer y, or add --yes"
            .to_owned()
            .into()),
    }
}

fn shown(key: &[u8]) -> String {
    str::from_utf8(key).map_or_else(|_| key.escape_ascii().to_string(), harmless)
}

struct Undo<'a> {
    cluster: &'a Cluster,
    keeps_new: bool,
    keeps_existing: bool,
    shown_max: u64,
    /// Whether each lease still exists.
    leases: BTreeMap<i64, bool>,
    done: u64,
    left: u64,
    /// Steps that the operator must take for the keys that the cluster rejected.
    remedies: BTreeSet<&'static str>,
}

impl Undo<'_> {
    async fn has_lease(&mut self, id: i64) -> Result<bool, CommandError> {
        if id == 0 || self.leases.contains_key(&id) {
            return Ok(id == 0 || self.leases[&id]);
        }
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let answer = self.cluster.call(&request).await?;
        if self.leases.len() >= LEASES_MAX {
            self.leases.clear();
        }
        Ok(*self.leases.entry(id).or_insert(answer.ttl >= 0))
    }

    /// Shows and keeps the changes, and returns their number. Values are not shown: they may be secrets.
    async fn compare(
        &mut self,
        past: KeySource<'_>,
        spans: &[Span],
        spool: &mut Spool,
    ) -> Result<u64, CommandError> {
        const KINDS: [&str; 4] = ["restore", "revert", "delete", "skip (lease expired)"];
        let mut counts = [0; 4];
        for range in spans.iter().map(Span::range) {
            let mut past = Pages::new(past, &range);
            let mut present = Pages::new(KeySource::Live(self.cluster, 0), &range);
            loop {
                let [then, now] = past.join(&mut present).await?;
                let (kind, pair) = match (&then, &now) {
                    (None, None) => break,
                    (_, Some(_)) if self.keeps_existing => continue,
                    (None, Some(_)) if self.keeps_new => continue,
                    (None, Some(now)) => (2, now),
                    (Some(a), Some(b)) if (&a.value, a.lease) == (&b.value, b.lease) => continue,
                    (Some(then), _) if !self.has_lease(then.lease).await? => (3, then),
                    (Some(then), now) => (usize::from(now.is_some()), then),
                };
                counts[kind] += 1;
                if counts[kind] <= self.shown_max {
                    say!("  {}: {}", KINDS[kind], shown(&pair.key));
                }
                let change = Change {
                    key: pair.key.clone(),
                    mod_revision: now.as_ref().map_or(0, |now| now.mod_revision),
                    value: then.as_ref().map(|then| then.value.clone()),
                    lease: pair.lease,
                };
                if kind < 3 {
                    spool.add(&change).map_err(no_file)?;
                }
            }
        }
        if counts.iter().any(|count| *count > self.shown_max) {
            say!("  … and more; --dry-run shows all");
        }
        let [back, changed, deleted, skipped] = counts;
        say!(
            "Keys to restore: {back}. To revert: {changed}. To delete: {deleted}. To skip: {skipped}."
        );
        Ok(back + changed + deleted)
    }

    async fn apply(&mut self, spool: Spool, count: u64) -> Result<(), CommandError> {
        let (mut batch, mut bytes, mut progress) = (Vec::new(), 0, Progress::new());
        for change in spool.read().map_err(no_file)? {
            let change = change.map_err(no_file)?;
            let size = change.key.len() + prost::Message::encoded_len(&change);
            if batch.len() == TXN_CHANGES || bytes + size > TXN_BYTES {
                self.commit(&std::mem::take(&mut batch)).await?;
                bytes = 0;
            }
            bytes += size;
            batch.push(change);
            progress.show(|| format!("changing: {} of {count} keys", self.done + self.left));
        }
        self.commit(&batch).await
    }

    /// Commits all at once if it can, or else each half.
    async fn commit(&mut self, batch: &[Change]) -> Result<(), CommandError> {
        let mut parts = vec![batch];
        while let Some(part) = parts.pop().filter(|part| !part.is_empty()) {
            let (why, remedy) = match self.cluster.call(&txn(part)).await {
                Ok(answer) if answer.succeeded => {
                    self.done += part.len() as u64;
                    continue;
                }
                Ok(_) => ("it was modified concurrently", None),
                Err(why) if why.is(&error::LEASE_NOT_FOUND) => ("its lease has expired", None),
                Err(why) if why.is_too_large() => (
                    "it is too large for the cluster",
                    Some("raise the members' --max-request-bytes"),
                ),
                Err(why) if why.is(&error::PERMISSION_DENIED) => (
                    "permission is denied",
                    Some("use a --user who may write the denied keys and all keys of their leases"),
                ),
                Err(why) => return Err(why.into()),
            };
            if let [only] = part {
                self.left += 1;
                self.remedies.extend(remedy);
                say!("  skipped because {why}: {}", shown(&only.key));
            } else {
                let (first, second) = part.split_at(part.len() / 2);
                parts.extend([second, first]);
            }
        }
        Ok(())
    }
}

fn txn(changes: &[Change]) -> TxnRequest {
    let compare = |change: &Change| Compare {
        key: change.key.clone(),
        target: CompareTarget::Mod as i32,
        target_union: Some(TargetUnion::ModRevision(change.mod_revision)),
        ..Compare::default()
    };
    let op = |Change {
                  key, value, lease, ..
              }: Change| RequestOp {
        request: Some(match value {
            Some(value) => Request::RequestPut(PutRequest {
                key,
                value,
                lease,
                ..PutRequest::default()
            }),
            None => Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            }),
        }),
    };
    TxnRequest {
        compare: changes.iter().map(compare).collect(),
        success: changes.iter().cloned().map(op).collect(),
        failure: Vec::new(),
    }
}
