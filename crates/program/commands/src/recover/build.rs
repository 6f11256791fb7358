//! Creates the only member of the recovered cluster, from the local data or from the backups.

use std::collections::BTreeSet;
use std::sync::Arc;

use backup::{Inventory, RestoreTarget, Restored, TargetPoint, Timeline};
use cli::{harmless, say};
use cluster::recover::{self, Choice, Facts};
use cluster::restore::{Kind, Origin, Request};
use lifecycle::recover::WitnessCheck;
use member::peer::client::survey::urls_of;
use state::membership::Member;
use storage::datadir::{DataDir, Layout};
use storage::disk::{Disk, OsDisk, OsDiskUnsynced};
use storage::fault::{Fault, FaultKind};

use super::backups::Backups;
use super::{Assessment, Recovery, report, snapshot};
use crate::local::new_data::random;
use crate::local::surroundings::has_diverged;
use crate::local::texts;
use crate::repository::source::requested_bump;
use crate::scratch::Scratch;
use crate::times::show;

/// The cluster that a recovery has replaced.
pub(super) struct Former {
    /// Without this member.
    pub(super) members: Vec<Member>,
    /// See [`Origin::is_in_place`].
    pub(super) is_in_place: bool,
    /// The old cluster lists this member's address.
    pub(super) is_listed: bool,
    /// The old cluster is known, and this member has not taken a place in it.
    pub(super) is_drill: bool,
    /// See [`report::unshared_writes`].
    pub(super) has_unshared_writes: bool,
}

/// Creates the recovered member in `new`. `first` is the assessment that the operator confirmed,
/// and `witness` is the witness that the local data names.
pub(super) fn member(
    recovery: &Recovery<'_>,
    first: &Assessment,
    assessment: &Assessment,
    witness: Option<&WitnessCheck>,
    old: &Layout,
    new: &mut DataDir,
) -> Result<Former, String> {
    let Assessment {
        facts,
        backups,
        choice,
    } = assessment;
    let config = &recovery.local_member.config;
    let disk: Arc<dyn Disk> = Arc::new(OsDisk);
    let id = (facts.local.stored()).map_or_else(random, |stored| stored.process.member_id);
    let listed = facts.members.iter().find(|member| member.id == id);
    let own = Member {
        id,
        name: config.name.clone(),
        peer_urls: match listed {
            Some(listed) if !config.names_peer_urls() => listed.peer_urls.clone(),
            _ => Some(texts(&config.urls.advertise_peer)),
        },
        ..Member::default()
    };
    let request = Request {
        kind: Kind::Recover,
        members: vec![own],
        member_id: id,
        bump: requested_bump(recovery.given),
        nonce: random(),
    };

    let store = new.begin_restore().map_err(explain)?;
    let mut facts = facts.clone();
    let mut other_witness = None;
    let (data, (revision, mut members)) = if let Some(file) = &recovery.snapshot {
        let (data, saved) = ctl::restore::load(&store, id, file).map_err(explain)?;
        let members = facts.lists().next().unwrap_or_default().to_vec();
        (data, (saved.revision, members))
    } else if let (Choice::Backup, Some(backups)) = (choice, backups) {
        let restored = (backups.source).restore(&backups.plan()?, disk, &store, id as u32)?;
        other_witness = check_backup(recovery, &mut facts, backups, &restored, id)?;
        let revision = restored.at.revision;
        let members = facts.lists().next().unwrap_or_default().to_vec();
        (restored.into_rows().map_err(explain)?, (revision, members))
    } else {
        migrate::load_directory(&disk, old, &store, |view| {
            (view.revision(), view.members().list())
        })
        .map_err(explain)?
    };

    let is_in_place = recovery.is_in_place(&facts);
    let urls = urls_of(facts.lists().flatten().chain(&members));
    let mut origin = Origin {
        revision,
        is_in_place,
        has_diverged: has_diverged(config),
        peer_urls: BTreeSet::from_iter(urls).into_iter().collect(),
        ..origin(&facts, backups.as_ref())
    };
    if recovery.snapshot.is_some() {
        origin.revision_max = origin.revision_max.max(snapshot::revision_max(old, &facts));
    }
    migrate::create_member(new, data, &origin, &request).map_err(explain)?;

    if is_in_place {
        recovery.check_uploads(first)?;
    }
    // Retire the witness last, so that the old cluster keeps it if the build fails.
    for check in other_witness.iter().chain(witness) {
        recovery.retire_witness(check, &facts)?;
    }

    members.retain(|member| member.id != id);
    let unshared = report::unshared_writes(config, &facts, backups.as_ref(), choice);
    Ok(Former {
        members,
        is_in_place,
        is_listed: facts.is_listed(),
        is_drill: !is_in_place && facts.knows_members(),
        has_unshared_writes: unshared.is_some(),
    })
}

/// Runs the checks of [`member()`] in a dry run, if only the backup can name the other members.
pub(super) fn rehearse(recovery: &Recovery<'_>, assessment: &Assessment) -> Result<(), String> {
    let mut facts = assessment.facts.clone();
    let (false, Some(backups), None) = (
        facts.knows_members(),
        &assessment.backups,
        &recovery.snapshot,
    ) else {
        return Ok(());
    };
    let Ok(scratch) = Scratch::temporary() else {
        say!(
            "The members that the backup lists were not checked; set TMPDIR to a writable directory."
        );
        return Ok(());
    };

    let restored =
        (backups.source).restore(&backups.plan()?, Arc::new(OsDiskUnsynced), &scratch.dir, 0)?;
    check_backup(recovery, &mut facts, backups, &restored, 0)?;
    if recovery.is_in_place(&facts) {
        recovery.check_uploads(assessment)?;
    }
    Ok(())
}

/// Copies the certificate records from the newest backups to this member's own files, because a
/// stopped member may have missed some. After a return to an earlier point, the member reapplies
/// the revocations from those files.
pub(super) fn keep_revocations(
    dir: &ca::Dir,
    facts: &Facts,
    backups: &Backups,
) -> Result<(), String> {
    let mut timelines = backups.source.inventory.timelines.iter();
    let own = timelines.rfind(|(timeline, _)| Some(timeline.cluster_id) == facts.cluster_id());
    let Some((timeline, Some(end))) =
        own.map(|(timeline, history)| (timeline, history.restorable()))
    else {
        return Ok(());
    };
    if facts
        .local
        .stored()
        .is_some_and(|own| own.committed >= end.index)
    {
        return Ok(());
    }

    let newest = RestoreTarget {
        target: TargetPoint::Index(end.index),
        timeline: Some(timeline.number),
        occurrence: None,
    };
    let plan = backup::plan(&backups.source.inventory, newest).map_err(|why| why.text(&show))?;
    let scratch = Scratch::temporary()?;
    let restored = backups
        .source
        .restore(&plan, Arc::new(OsDiskUnsynced), &scratch.dir, 0)?;

    let mut records = dir.load_records()?;
    records.extend(member::certificates::managed::records(&restored.view()));
    records.sort();
    records.dedup();
    let registry = ca::registry::Registry::of(&dir.load()?, records);
    Ok(dir.store_records(&registry.lasting(ca::now()))?)
}

/// Repeats the checks with the backup's members and witness, which the options and the directory
/// may not know.
fn check_backup(
    recovery: &Recovery<'_>,
    facts: &mut Facts,
    backups: &Backups,
    restored: &Restored,
    id: u64,
) -> Result<Option<WitnessCheck>, String> {
    let view = restored.view();
    let knew_members = facts.knows_members();
    let listed = view.members().list();
    let config = &recovery.local_member.config;
    facts.positions = recovery
        .peers
        .positions(config, &[&listed[..], &facts.members].concat())?;
    // The list at an earlier point may be outdated.
    if !facts.rewinds || facts.local.members().is_empty() {
        facts.members = listed;
    }

    recover::choose(facts, backups.position())
        .map_err(|why| report::refusal(recovery.local_member, facts, &why))?;
    if !knew_members && !recovery.is_in_place(facts) {
        report::elsewhere();
    }

    let known = facts.local.stored().and_then(|own| own.witness.as_ref());
    let Some(found) = view
        .members()
        .witness()
        .filter(|found| Some(*found) != known)
    else {
        return Ok(None);
    };
    let check = recovery.check_witness(facts, found, id)?;
    if let Some(check) = &check {
        say!("{}", harmless(&check.losses(restored.at.index)));
    }
    Ok(check)
}

/// The old cluster, and the timeline that lets the new one continue in its backup repository.
fn origin(facts: &Facts, backups: Option<&Backups>) -> Origin {
    let none = Inventory::default();
    let inventory = backups.map_or(&none, |backups| &backups.source.inventory);
    let timelines = || inventory.timelines.keys().copied();
    let old = facts.cluster_id().unwrap_or_default();
    let source = backups.and_then(|backups| backups.timeline);

    // An earlier point may be in an ancestor's timeline, but it is the current one that must end.
    let timeline = timelines()
        .rfind(|timeline| {
            facts.rewinds
                && timeline.cluster_id == old
                && inventory.timelines[timeline].may_belong_to(facts.lineage_id())
        })
        .max(source)
        .or_else(|| timelines().rfind(|timeline| timeline.is_related_to(old)))
        .unwrap_or(Timeline {
            number: 1,
            cluster_id: old,
        });

    let mut cluster_ids = Vec::from_iter(facts.cluster_id());
    cluster_ids.extend(source.map(|timeline| timeline.cluster_id));
    cluster_ids.dedup();
    Origin {
        id_prefix: timeline.id_prefix(),
        revision_max: inventory.revision_max(),
        used_ids: timelines().map(|timeline| timeline.cluster_id).collect(),
        cluster_ids,
        lineage_ids: Vec::from_iter(facts.lineage_id()),
        ancestry: facts.ancestry(),
        ..Origin::default()
    }
}

/// Replaces the fault's own advice, which is meant for a running member.
fn explain(fault: Fault) -> String {
    let advice = match fault.kind() {
        FaultKind::NoSpace => "Free enough disk space for a second copy of the data",
        FaultKind::Corrupted | FaultKind::Gap => {
            "Stop this member and recover on another one, or add --from-backup"
        }
        _ => "Fix that, and run this command again",
    };
    format!("{}. The old data is unchanged. {advice}", fault.finding())
}
