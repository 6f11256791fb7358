//! Opens the repository that the flags name, finds the requested point in it, and explains
//! failures.

use std::borrow::Cow;
use std::path::Path;
use std::sync::Arc;

use archive::{Access, Archive, Identity, Location};
use backup::{
    Failure, Inventory, Occurrence, Plan, Refusal, RestoreContext, RestoreTarget, Restored, Scope,
    Store as _, TargetPoint, Timeline,
};
use clap::ArgMatches;
use cli::flags::Given as _;
use cli::{CommandError, Progress, say};
use storage::disk::Disk;
use storage::fault::{Fault, FaultKind};
use storage::human::size;

use super::member;
use crate::shared_flags::is_given;
use crate::times::{self, show};

/// Clock differences below this cause no warning.
const CLOCKS_MS: u64 = 3_000;

pub(crate) const TRIAL_LIMITS: &str =
    "a trial's backups lack v2 keys and remaining lease TTLs, and their users may be outdated";

/// A repository, as it was listed.
pub(crate) struct Source {
    pub(crate) archive: Archive,
    pub(crate) inventory: Inventory,
    /// The listing of one copy shows corruption, which `inventory` may hide.
    pub(crate) has_corrupt_copy: bool,
    /// See [`archive::Listing`].
    pub(crate) copies: Vec<(Archive, Result<Inventory, String>)>,
    has_identity: bool,
    /// See the flag `--allow-unverified`.
    pub(crate) allows_unverified: bool,
}

/// The value of a member's environment variable, which applies if the flag is absent.
pub(super) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn repeated<'g>(given: &'g ArgMatches, flag: &str) -> impl Iterator<Item = &'g String> {
    given.get_many(flag).into_iter().flatten()
}

/// The options of the local member, if they apply. They replace the variables.
fn member_config(given: &ArgMatches) -> Option<config::Config> {
    member::config(given).ok()?
}

pub(crate) fn requested_bump(given: &ArgMatches) -> Option<u64> {
    is_given(given, "bump-revision").then(|| given.unsigned("bump-revision"))
}

pub(crate) fn urls(given: &ArgMatches) -> Vec<String> {
    let mut urls: Vec<String> = repeated(given, "from").cloned().collect();
    let configured = member_config(given).map(|config| config.backups.url);
    let default = configured.or_else(|| variable("ETCD_BACKUP_URL"));
    urls.extend(default.filter(|url| urls.is_empty() && !url.is_empty()));
    urls
}

pub(crate) fn timeline(given: &ArgMatches) -> Option<u32> {
    is_given(given, "timeline")
        .then(|| u32::try_from(given.unsigned("timeline")).unwrap_or(u32::MAX))
}

/// The point that the flags name.
pub(crate) fn restore_target(given: &ArgMatches) -> Result<RestoreTarget, CommandError> {
    let named = ["at", "revision", "index"].map(|flag| is_given(given, flag));
    let target = match named {
        [false, false, false] => TargetPoint::Newest,
        [true, false, false] => {
            let time = times::read(given.text("at"), times::now());
            TargetPoint::Time(time.map_err(|why| CommandError::bad_args(format!("--at: {why}")))?)
        }
        [false, true, false] => match i64::try_from(given.unsigned("revision")) {
            Ok(revision @ 1..) => TargetPoint::Revision(revision),
            _ => return Err(CommandError::bad_args("--revision: revisions start at 1")),
        },
        [false, false, true] => TargetPoint::Index(given.unsigned("index")),
        _ => {
            return Err(CommandError::bad_args(
                "give only one of --at, --revision and --index",
            ));
        }
    };

    let occurrence = match given.text("occurrence") {
        "" => None,
        "earlier" => Some(Occurrence::Earlier),
        "later" => Some(Occurrence::Later),
        _ => {
            return Err(CommandError::bad_args(
                "--occurrence must be earlier or later",
            ));
        }
    };
    Ok(RestoreTarget {
        target,
        timeline: timeline(given),
        occurrence,
    })
}

/// A line of progress in bytes.
pub(crate) fn share(doing: &str, done: u64, total: u64) -> String {
    let percent = done * 100 / total.max(1);
    format!("{doing}: {percent}% ({} of {})", size(done), size(total))
}

/// Returns a function that takes the bytes done since its last call, and sometimes prints their sum.
pub(crate) fn progress(doing: &str, total: u64) -> impl FnMut(u64) -> Result<(), Fault> {
    let (mut done, mut progress) = (0, Progress::new());
    move |bytes| {
        done = total.min(done + bytes);
        progress.show(|| share(doing, done, total));
        Ok(())
    }
}

/// Describes a fault on this machine, without the fault's own advice, which is meant for a member.
pub(crate) fn local(fault: &Fault) -> String {
    match fault.kind() {
        FaultKind::NoSpace => format!(
            "{}; the disk is full. Free some space, or use another disk; TMPDIR sets the location of temporary files",
            fault.finding()
        ),
        _ => fault.finding().to_owned(),
    }
}

fn bytes_of(plan: &Plan) -> u64 {
    let objects = plan.full_backup.parts.iter().chain(&plan.segments);
    objects.map(|object| object.size).sum()
}

impl Source {
    /// Lists a single repository, which may be empty.
    pub(crate) fn list(archive: Archive, has_identity: bool) -> Result<Source, String> {
        Ok(Source {
            inventory: archive.listing(Scope::All)?.all,
            archive,
            has_corrupt_copy: false,
            copies: Vec::new(),
            has_identity,
            allows_unverified: false,
        })
    }

    pub(crate) fn open(given: &ArgMatches) -> Result<Source, CommandError> {
        Source::open_scope(given, Scope::All)
    }

    /// Skips the log segments long before the target, of which an append-only bucket has millions.
    pub(crate) fn open_for(
        given: &ArgMatches,
        restore_target: RestoreTarget,
    ) -> Result<Source, CommandError> {
        if urls(given).len() > 1 {
            return Source::open(given);
        }
        let source = Source::open_scope(given, Scope::Since(restore_target.target))?;
        let skipped = &source.inventory.omitted.log_before;
        let is_in_scope =
            |plan: Plan| skipped.get(&plan.timeline) <= Some(&plan.full_backup.at.index);
        if skipped.is_empty()
            || backup::plan(&source.inventory, restore_target).is_ok_and(is_in_scope)
        {
            return Ok(source);
        }
        Source::open(given)
    }

    fn open_scope(given: &ArgMatches, scope: Scope) -> Result<Source, CommandError> {
        crate::settings::check_backup_variables();
        let urls = urls(given);
        let bad =
            |flag: &'static str| move |why| CommandError::bad_args(format!("--{flag}: {why}"));
        let copies = urls.iter().map(|url| Location::parse(url));
        let copies = copies.collect::<Result<Vec<_>, _>>().map_err(bad("from"))?;
        if copies.is_empty() {
            let mut text =
                "specify the backup repository with --from URL, as in the members' ETCD_BACKUP_URL"
                    .to_owned();
            if let Err(why) = member::config(given) {
                text += &format!("\nThis machine provides no default: {why}");
            }
            return Err(CommandError::bad_args(text));
        }

        let mut identities = Vec::new();
        for file in repeated(given, "identity") {
            let file = if file == "-" { "/dev/stdin" } else { file };
            identities.extend(Identity::read_all(Path::new(file)).map_err(bad("identity"))?);
        }

        let file = Some(given.text("credentials-file").to_owned()).filter(|file| !file.is_empty());
        let file = file.or_else(|| variable("ETCD_BACKUP_CREDENTIALS_FILE"));
        let uses_metadata = if is_given(given, "use-metadata") {
            given.is_on("use-metadata")
        } else {
            variable("ETCD_BACKUP_USE_METADATA").and_then(go::read_bool) == Some(true)
        };
        let mut access = Access {
            variables: config::Env::of_this_process().env,
            file: file.map(Into::into),
            uses_metadata,
        };
        if let Some(own) = member_config(given).map(|config| config.backups) {
            access.variables = own.variables;
            access.file = access.file.or(own.credentials_file);
            access.uses_metadata |= own.uses_metadata && !is_given(given, "use-metadata");
        }

        let has_identity = !identities.is_empty();
        let archive = Archive::reader(copies, &access, identities)?;
        crate::settings::check_archive(&archive)?;
        let listing = archive.listing(scope)?;

        let timelines: Vec<_> = listing.all.timelines.keys().collect();
        let are_rivals = |pair: &&[&Timeline]| pair[0].number == pair[1].number && urls.len() > 1;
        if let Some(pair) = timelines.windows(2).find(are_rivals) {
            let (one, other) = (pair[0].cluster_id, pair[1].cluster_id);
            return Err(format!("--from names the backups of two clusters, {one:x} and {other:x}; repeat it only for copies").into());
        }
        if let Some((timeline, index)) = listing.all.omitted.horizon {
            eprintln!(
                "warning: the {} objects do not fit in memory; those up to index {index} of timeline {} are ignored. Raise the memory limit to include them",
                listing.all.count(),
                timeline.number
            );
        }

        let source = Source {
            has_corrupt_copy: super::copies::compare(&listing),
            archive,
            inventory: listing.all,
            copies: listing.copies,
            has_identity,
            allows_unverified: false,
        };
        source.with_timeline(timeline(given))
    }

    /// One of the copies, on its own.
    pub(crate) fn alone(&self, archive: &Archive, inventory: Inventory) -> Source {
        Source {
            archive: archive.clone(),
            inventory,
            has_corrupt_copy: false,
            copies: Vec::new(),
            has_identity: self.has_identity,
            allows_unverified: self.allows_unverified,
        }
    }

    /// Checks that the repository has the timeline with this number or, without one, any timeline.
    pub(crate) fn with_timeline(self, number: Option<u32>) -> Result<Source, CommandError> {
        let timelines = &self.inventory.timelines;
        let why = match number {
            _ if timelines.is_empty()
                && self.archive.location().to_string().contains("v1-line") =>
            {
                "this is the directory of one timeline; specify its parent directory".to_owned()
            }
            _ if timelines.is_empty() => Refusal::Empty(self.inventory.nested).text(&show),
            Some(number) if !timelines.keys().any(|timeline| timeline.number == number) => {
                Refusal::NoTimeline(number).text(&show)
            }
            _ => return Ok(self),
        };
        Err(why.into())
    }

    /// Plans the restore of a point, and prints the plan.
    pub(crate) fn plan(&self, restore_target: RestoreTarget) -> Result<Plan, CommandError> {
        let plan = backup::plan(&self.inventory, restore_target).map_err(|why| match why {
            Refusal::Outside(..) if self.inventory.timelines.len() > 1 => {
                why.text(&show)
                    + "\nThis applies to one timeline; `quorate backup list` shows the others."
            }
            _ => why.text(&show),
        })?;

        let history = &self.inventory.timelines[&plan.timeline];
        let newest = history.restorable().unwrap_or(plan.until);
        let now = times::now();
        if newest.time_ms > now + CLOCKS_MS {
            let (newest, now) = (show(newest.time_ms), show(now));
            eprintln!(
                "warning: the clocks differ: the newest backup is from {newest}, but the local time is {now}"
            );
        }
        if let TargetPoint::Time(time) = restore_target.target {
            if time > newest.time_ms.max(now) + CLOCKS_MS {
                let (time, now, newest) = (show(time), show(now), newest.text(&show));
                return Err(format!(
                    "{time} is in the future: it is {now}. Check the time zone, or omit --at to use the newest point, {newest}"
                )
                .into());
            }
            say!("time:    {}", show(time));
            if time > newest.time_ms {
                say!(
                    "         the backups have no change after {}",
                    show(newest.time_ms)
                );
            }
        }

        say!(
            "source:  timeline {} of cluster {:x}",
            plan.timeline.number,
            plan.timeline.cluster_id
        );
        let before = self.inventory.newest(..plan.timeline);
        if let Some((Timeline { number, .. }, end)) =
            before.filter(|_| restore_target.timeline.is_none())
        {
            say!(
                "         if that is a test cluster, add --timeline {number}, which ends at {}",
                end.text(&show)
            );
        }
        say!(
            "start:   full backup of {}, {} keys",
            plan.full_backup.at.text(&show),
            plan.full_backup.keys
        );
        let objects = 1 + plan.full_backup.parts.len() + plan.segments.len();
        say!("to read: {objects} objects, {}", size(bytes_of(&plan)));
        Ok(plan)
    }

    /// Builds the state of a plan in `dir`, and prints its point.
    pub(crate) fn restore(
        &self,
        plan: &Plan,
        disk: Arc<dyn Disk>,
        dir: &Path,
        salt: u32,
    ) -> Result<Restored, String> {
        let mut context = RestoreContext {
            disk,
            dir,
            salt,
            progress: &mut progress("restoring", bytes_of(plan)),
        };

        let mut plan = Cow::Borrowed(plan);
        let mut restored = backup::restore(&self.archive, &plan, &mut context);
        // If the listing skipped older log segments, retry with a complete one.
        if matches!(restored, Err(Failure::Broken(_) | Failure::Wrong(_)))
            && self
                .inventory
                .omitted
                .log_before
                .contains_key(&plan.timeline)
        {
            plan.to_mut().widen(self.archive.list()?);
            restored = backup::restore(&self.archive, &plan, &mut context);
        }
        if let (Err(Failure::Wrong(problem)), true) = (&restored, self.allows_unverified) {
            eprintln!("warning: the restored data may be wrong: {}", problem.what);
            plan.to_mut().is_checked = false;
            restored = backup::restore(&self.archive, &plan, &mut context);
        }

        for why in self.archive.bypassed() {
            eprintln!("warning: {why}; another copy was used instead");
        }
        let restored = restored.map_err(|failure| self.explain(&failure))?;
        for corruption in &restored.bypassed {
            eprintln!("warning: {corruption}; other objects were used instead");
        }

        if restored.at.is_from_trial() {
            self.check_trial(&plan, &restored)?;
        }
        let keys = restored.view().readable_key_count();
        say!("point:   {}, {keys} keys", restored.at.text(&show));
        self.warn_of_late_writes(&plan, &restored);
        Ok(restored)
    }

    /// Refuses a trial's newest point after a mismatch, and states the limits of its backups.
    fn check_trial(&self, plan: &Plan, restored: &Restored) -> Result<(), String> {
        let history = &self.inventory.timelines[&plan.timeline];
        let revision = restored.at.revision;
        let is_last = history
            .spans()
            .iter()
            .any(|span| span.to.revision == revision);
        if is_last && matches!(plan.target, TargetPoint::Time(_)) {
            eprintln!(
                "warning: this is the last revision of a restorable range; it may lack writes from \
                 before that time if the trial was stopped or lagging"
            );
        }

        let mismatch = history.trial_mismatch();
        if let Some(mismatch) = mismatch.filter(|found| found.index + 1 >= restored.at.index) {
            let is_default = plan.target == TargetPoint::Newest;
            if is_default && mismatch.affects(revision) && !self.allows_unverified {
                return Err(format!(
                    "{mismatch}. --allow-unverified restores them anyway"
                ));
            }
            eprintln!("warning: {mismatch}");
        }
        say!("note:    {TRIAL_LIMITS}");
        Ok(())
    }

    fn warn_of_late_writes(&self, plan: &Plan, restored: &Restored) {
        let why = match backup::late_writes(&self.archive, plan, &restored.at) {
            Ok(None) => return,
            Ok(Some(late)) => format!(
                "The next writes were uploaded after a restart, an election or an outage, so their \
                 recorded times, from {} on, may be too late. --index {} includes them",
                show(late.first_ms),
                late.last
            ),
            Err(failure) => format!(
                "The next entries cannot be checked: {}",
                self.explain(&failure)
            ),
        };
        eprintln!(
            "warning: this point may lack writes that were acknowledged before that time. {why}"
        );
    }

    pub(crate) fn explain(&self, failure: &Failure) -> String {
        match failure {
            Failure::Broken(problem) => problem.text(&show),
            Failure::Wrong(problem) => {
                let older = problem.good.map(|good| {
                    format!(" An older full backup covers changes up to {}, which --index {} restores.", good.text(&show), good.index)
                });
                format!(
                    "{}.{} Choose a point that `quorate backup verify` reports as intact, or take a snapshot of a healthy member. \
                     --allow-unverified restores this data anyway",
                    problem.what,
                    older.unwrap_or_default()
                )
            }
            Failure::Locked if self.has_identity => {
                "the backups are encrypted to another key than the one in --identity. Compare `age-keygen -y FILE` with the members' \
                 --backup-recipients; if that was changed, give the old key and the new one"
                    .to_owned()
            }
            Failure::Locked => {
                "the backups are encrypted; specify the secret key file with --identity".to_owned()
            }
            Failure::Store(why) => why.clone(),
            Failure::RestoreContext(fault) => local(fault),
        }
    }
}
