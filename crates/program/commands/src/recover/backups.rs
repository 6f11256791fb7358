//! Finds the lost cluster's timeline in the member's backup repository.

use std::time::{Duration, Instant};

use archive::{Access, Archive, Identity, Location};
use backup::{History, Inventory, Plan, Point, Refusal, RestoreTarget, TargetPoint, Timeline};
use cluster::Position;
use cluster::recover::Facts;
use config::Config;

use super::report::CommandLine;
use crate::repository::source::Source;
use crate::times::show;

/// The backups are watched for one upload interval and this margin, but no longer than the limit.
const WATCH_MARGIN: Duration = Duration::from_secs(2);
const WATCH_MAX: Duration = Duration::from_secs(15);

pub(super) struct Backups {
    listed_at: Instant,
    pub(super) source: Source,
    /// `None`: the repository has no timeline of this cluster.
    pub(super) timeline: Option<Timeline>,
    /// The requested restore point, within `timeline`.
    pub(super) point: RestoreTarget,
}

/// The repository in the member's options.
pub(super) struct Repository {
    archive: Archive,
    has_identity: bool,
}

impl Repository {
    pub(super) fn new(config: &Config, identities: Vec<Identity>) -> Result<Repository, String> {
        let access = Access {
            variables: config.backups.variables.clone(),
            file: config.backups.credentials_file.clone(),
            uses_metadata: config.backups.uses_metadata,
        };
        let location = Location::parse(&config.backups.url).map_err(unreadable)?;
        Ok(Repository {
            has_identity: !identities.is_empty(),
            archive: Archive::reader(vec![location], &access, identities).map_err(unreadable)?,
        })
    }
}

fn unreadable(why: String) -> String {
    format!(
        "cannot read the backup repository, which may have newer data: {why}\n\
         To recover without it, add --skip-backups"
    )
}

impl Backups {
    /// `diverged_at` is the end of this member's log, if its cluster has lost entries of that log.
    pub(super) fn list(
        repository: &Repository,
        facts: &Facts,
        mut point: RestoreTarget,
        diverged_at: Option<Position>,
        line: &CommandLine,
    ) -> Result<Backups, String> {
        let source = Source::list(repository.archive.clone(), repository.has_identity);
        let source = source.map_err(unreadable)?;

        let mut timeline = match point.timeline {
            Some(number) => Some(numbered(&source.inventory, number, facts)?),
            None => current(&source.inventory, facts, diverged_at, line)?,
        };
        if point.target != TargetPoint::Newest && point.timeline.is_none() {
            timeline = Some(containing(&source.inventory, point, facts)?);
        }
        point.timeline = timeline.map(|timeline| timeline.number);

        Ok(Backups {
            listed_at: Instant::now(),
            source,
            timeline,
            point,
        })
    }

    pub(super) fn history(&self) -> Option<&History> {
        self.source.inventory.timelines.get(&self.timeline?)
    }

    /// Whether another cluster has continued after the chosen timeline.
    pub(super) fn has_successor(&self) -> bool {
        self.timeline.is_some_and(|timeline| {
            successors(&self.source.inventory, timeline)
                .next()
                .is_some()
        })
    }

    /// The newest point that can be restored.
    pub(super) fn newest(&self) -> Option<Point> {
        self.history()?.restorable()
    }

    pub(super) fn position(&self) -> Option<Position> {
        let Point { term, index, .. } = self.newest()?;
        Some(Position { term, index })
    }

    /// Refuses if the timeline has grown since it was listed. Only a leader uploads, and only
    /// entries that a quorum has committed.
    pub(super) fn check_uploads_have_ended(&self, config: &Config) -> Result<(), String> {
        let Some((timeline, before)) = self.timeline.zip(self.history().and_then(History::tip))
        else {
            return Ok(());
        };
        let interval = config.backups.upload_interval.unwrap_or_default();
        let watch = interval.saturating_add(WATCH_MARGIN).min(WATCH_MAX);
        std::thread::sleep(watch.saturating_sub(self.listed_at.elapsed()));

        let listing = self
            .source
            .archive
            .listing(backup::Scope::RECENT)
            .map_err(unreadable)?;
        match listing.all.timelines.get(&timeline).and_then(History::tip) {
            Some(now) if now.index > before.index => Err(format!(
                "a quorum is alive: the cluster is still uploading backups, which have advanced from \
                 index {} to {}. Check the network between this machine and the other members. To \
                 replace the cluster anyway, stop the other members first",
                before.index, now.index
            )),
            _ => Ok(()),
        }
    }

    /// Plans the restore of the requested point, or else of [`Backups::newest`], and checks that
    /// the backup can be decrypted.
    pub(super) fn plan(&self) -> Result<Plan, String> {
        let mut restore_target = self.point;
        if let (TargetPoint::Newest, Some(end)) = (self.point.target, self.newest()) {
            restore_target.target = TargetPoint::Index(end.index);
        }
        let plan =
            backup::plan(&self.source.inventory, restore_target).map_err(|why| why.text(&show))?;
        backup::try_key(&self.source.archive, &plan).map_err(|why| self.source.explain(&why))?;
        Ok(plan)
    }
}

/// Whether the timeline is that of this cluster or of an ancestor, and not that of a drill.
fn is_in_history(timeline: Timeline, facts: &Facts) -> bool {
    let ancestors = facts.ancestry().replaced;
    facts
        .cluster_id()
        .is_none_or(|id| timeline.is_related_to(id))
        || ancestors
            .iter()
            .any(|fork| timeline.is_related_to(fork.cluster_id))
}

/// The timeline in this cluster's history that contains `point`.
fn containing(
    inventory: &Inventory,
    point: RestoreTarget,
    facts: &Facts,
) -> Result<Timeline, String> {
    let mut own = inventory.clone();
    own.timelines
        .retain(|timeline, _| is_in_history(*timeline, facts));
    let plan = backup::plan(&own, point).map_err(|why| why.text(&show))?;
    Ok(plan.timeline)
}

fn numbered(inventory: &Inventory, number: u32, facts: &Facts) -> Result<Timeline, String> {
    let timeline = inventory
        .timelines
        .keys()
        .find(|timeline| timeline.number == number);
    let timeline = *timeline.ok_or_else(|| Refusal::NoTimeline(number).text(&show))?;

    let is_allowed = facts.ignores_local || facts.rewinds && is_in_history(timeline, facts);
    let is_other_lineage = !inventory.timelines[&timeline].may_belong_to(facts.lineage_id());
    match facts.cluster_id() {
        Some(own) if own == timeline.cluster_id && is_other_lineage && !is_allowed => Err(format!(
            "timeline {number} has another lineage than this member. To restore it anyway, add --from-backup"
        )),
        Some(own) if own != timeline.cluster_id && !is_allowed => Err(format!(
            "timeline {number} belongs to cluster {:x}, not to {own:x}. To restore it anyway, add \
             --from-backup",
            timeline.cluster_id
        )),
        _ => Ok(timeline),
    }
}

/// The timeline that the cluster wrote last. If the cluster ID is unknown, any cluster counts.
fn current(
    inventory: &Inventory,
    facts: &Facts,
    diverged_at: Option<Position>,
    line: &CommandLine,
) -> Result<Option<Timeline>, String> {
    let cluster_id = facts.cluster_id();
    // A member that restarted empty has a new lineage, and `--from-backup` asks for the former one.
    let lineage_id = facts.lineage_id().filter(|_| !facts.ignores_local);
    let mut own = inventory.clone();
    own.timelines.retain(|timeline, history| {
        cluster_id.is_none_or(|id| id == timeline.cluster_id)
            && history.may_belong_to(lineage_id)
            && (lineage_id.is_some() || !history.is_discarded())
    });

    let restore_target = RestoreTarget {
        target: TargetPoint::Newest,
        timeline: None,
        occurrence: None,
    };
    let mut rolled_back = None;
    match backup::plan(&own, restore_target) {
        Err(Refusal::AmbiguousTimeline(ends)) => {
            let Some(theirs) = diverged_at.and_then(|last| after_rollback(&ends, last)) else {
                let timelines: Vec<_> = ends.iter().map(|(timeline, _)| *timeline).collect();
                let why = Refusal::AmbiguousTimeline(ends);
                return Err(with_commands(&why, &timelines, line));
            };
            own.timelines.remove(&theirs);
            rolled_back = Some(theirs);
        }
        Err(why @ Refusal::Newer(_, _, older)) => return Err(with_commands(&why, &[older], line)),
        _ => {}
    }

    let Some((&timeline, _)) = own.timelines.last_key_value() else {
        return Ok(None);
    };
    let successor = successors(inventory, timeline).find(|other| Some(*other) != rolled_back);
    let Some(successor) = successor else {
        return Ok(Some(timeline));
    };

    let newest = inventory
        .newest(successor..)
        .map_or(successor, |(last, _)| last);
    let from_backup = if facts.ignores_local {
        ""
    } else {
        "--from-backup "
    };
    Err(format!(
        "the backups show that this cluster was already recovered, restored or started without its \
         data: cluster {:x} has continued in timeline {}.\n  \
         If that cluster runs and has the right data, join it: quorate rejoin --set-aside --endpoints=URL\n  \
         If it is lost too, restore its data: {}\n  \
         If it was a test or a mistake, give up its writes: {}",
        successor.cluster_id,
        successor.number,
        line.with(&format!("{from_backup}--timeline {}", newest.number)),
        line.with(&format!("--timeline {}", timeline.number)),
    ))
}

/// The later timelines that have replaced `timeline`, or have newer writes.
fn successors(inventory: &Inventory, timeline: Timeline) -> impl Iterator<Item = Timeline> {
    let written = |history: &History| history.tip().map(|tip| tip.time_ms);
    let end = inventory.timelines.get(&timeline).and_then(written);

    let later = inventory.timelines.range(timeline..).skip(1);
    later
        .filter(|(_, its)| !its.is_discarded())
        .filter(move |(other, its)| timeline.is_replaced_by(**other) || written(its) > end)
        .map(|(other, _)| *other)
}

/// Of two conflicting timelines, the one that the rolled-back members have begun. `None` unless the
/// log of the diverged member, which ends at `last`, makes the other timeline unnecessary.
fn after_rollback(ends: &[(Timeline, Point)], last: Position) -> Option<Timeline> {
    let [(_, end), (later, _)] = ends else {
        return None;
    };
    (end.term <= last.term && end.index <= last.index).then_some(*later)
}

/// The refusal, followed by the command that chooses each timeline.
fn with_commands(why: &Refusal, timelines: &[Timeline], line: &CommandLine) -> String {
    let commands: Vec<_> = timelines
        .iter()
        .map(|timeline| line.with(&format!("--timeline {}", timeline.number)))
        .collect();
    format!(
        "{}\nTo continue, run:\n  {}",
        why.text(&show),
        commands.join("\nor:\n  ")
    )
}
