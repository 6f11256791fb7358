//! Finds the lost cluster's timeline in the member's backup repository.

use archive::{Access, Archive, Identity, Location};
use backup::{History, Inventory, Plan, Point, Refusal, RestoreTarget, TargetPoint, Timeline};
use config::Config;
use lifecycle::recover::Position;
use lifecycle::recover::plan::Facts;

use crate::backup::source::Source;
use crate::backup::times::show;

pub(super) struct Backups {
    pub(super) source: Source,
    /// `None`: the repository has no timeline of this cluster.
    pub(super) timeline: Option<Timeline>,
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
    /// `number` is the value of `--timeline`.
    pub(super) fn list(
        repository: &Repository,
        facts: &Facts,
        number: Option<u32>,
    ) -> Result<Backups, String> {
        let source = Source::list(repository.archive.clone(), repository.has_identity);
        let source = source.map_err(unreadable)?;
        let timeline = match number {
            Some(number) => Some(numbered(&source.inventory, number, facts)?),
            None => current(&source.inventory, facts.cluster_id())?,
        };
        Ok(Backups { source, timeline })
    }

    pub(super) fn history(&self) -> Option<&History> {
        self.source.inventory.timelines.get(&self.timeline?)
    }

    /// The newest point that can be restored.
    pub(super) fn newest(&self) -> Option<Point> {
        self.history()?.restorable()
    }

    pub(super) fn position(&self) -> Option<Position> {
        let Point { term, index, .. } = self.newest()?;
        Some(Position { term, index })
    }

    /// Plans the restore of [`Backups::newest`], and checks that it can be decrypted.
    pub(super) fn plan(&self) -> Result<Plan, String> {
        let restore_target = RestoreTarget {
            target: self
                .newest()
                .map_or(TargetPoint::Newest, |end| TargetPoint::Index(end.index)),
            timeline: self.timeline.map(|timeline| timeline.number),
            occurrence: None,
        };
        let plan =
            backup::plan(&self.source.inventory, restore_target).map_err(|why| why.text(&show))?;
        backup::try_key(&self.source.archive, &plan).map_err(|why| self.source.explain(&why))?;
        Ok(plan)
    }
}

fn numbered(inventory: &Inventory, number: u32, facts: &Facts) -> Result<Timeline, String> {
    let timeline = inventory
        .timelines
        .keys()
        .find(|timeline| timeline.number == number);
    let timeline = *timeline.ok_or_else(|| Refusal::NoTimeline(number).text(&show))?;
    match facts.cluster_id() {
        Some(own) if own != timeline.cluster_id && !facts.ignores_local => Err(format!(
            "timeline {number} belongs to cluster {:x}, not to {own:x}. To restore it anyway, add \
             --from-backup",
            timeline.cluster_id
        )),
        _ => Ok(timeline),
    }
}

/// The timeline that the cluster wrote last. Without an ID, that of any cluster.
fn current(inventory: &Inventory, cluster_id: Option<u64>) -> Result<Option<Timeline>, String> {
    let mut own = inventory.clone();
    (own.timelines).retain(|timeline, _| cluster_id.is_none_or(|id| id == timeline.cluster_id));
    let restore_target = RestoreTarget {
        target: TargetPoint::Newest,
        timeline: None,
        occurrence: None,
    };
    if let Err(why @ (Refusal::AmbiguousTimeline(_) | Refusal::Newer(..))) =
        backup::plan(&own, restore_target)
    {
        return Err(why.text(&show));
    }
    let Some((&timeline, history)) = own.timelines.last_key_value() else {
        return Ok(None);
    };
    let written = |history: &History| history.tip().map(|tip| tip.time_ms);
    let mut later = inventory.timelines.range(timeline..).skip(1);
    let successor = later
        .find(|(other, its)| timeline.is_replaced_by(**other) || written(its) > written(history));
    match successor {
        None => Ok(Some(timeline)),
        Some((successor, _)) => Err(format!(
            "the backups show that this cluster was already recovered or restored, as cluster {:x}.\n  \
             If that cluster runs, join it: quorate rejoin --set-aside --endpoints=URL\n  \
             If it is lost too, add: --from-backup --timeline {}\n  \
             If it was only a test, add: --timeline {}",
            successor.cluster_id,
            inventory
                .newest(*successor..)
                .map_or(*successor, |(last, _)| last)
                .number,
            timeline.number
        )),
    }
}
