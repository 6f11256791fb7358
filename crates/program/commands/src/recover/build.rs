//! Creates the only member of the recovered cluster, from the local data or from the backups.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use backup::{Inventory, Timeline};
use cli::flags::Given as _;
use cli::{harmless, say};
use ctl::restore::{BOOTSTRAP_TERM, fill_log};
use lifecycle::recover::plan::{self, Choice, Facts};
use state::membership::Member;
use storage::datadir::{DataDir, Layout};
use storage::disk::{Disk, OsDisk};
use storage::fault::{Fault, FaultKind};
use storage::wal::{self, Identity};

use super::{Assessment, Recovery, report};
use crate::backup::bump::Bump;
use crate::backup::source::is_given;

/// Fills `new`. Returns the other members of the old cluster.
pub(super) fn member(
    recovery: &Recovery<'_>,
    assessment: &Assessment,
    old: &Layout,
    new: &mut DataDir,
) -> Result<Vec<Member>, String> {
    let Assessment {
        facts,
        backups,
        choice,
    } = assessment;
    let (config, disk): (_, Arc<dyn Disk>) = (&recovery.local_member.config, Arc::new(OsDisk));
    let id = (facts.local.stored()).map_or_else(random, |stored| stored.identity.member_id);
    let listed = facts.members.iter().find(|member| member.id == id);
    let own = [Member {
        id,
        name: config.name.clone(),
        peer_urls: match listed {
            Some(listed) if !config.names_peer_urls() => listed.peer_urls.clone(),
            _ => Some(facts.own_urls.clone()),
        },
        ..Member::default()
    }];
    let none = Inventory::default();
    let inventory = backups
        .as_ref()
        .map_or(&none, |backups| &backups.source.inventory);
    let bump = match recovery.given.unsigned("bump-revision") {
        exact if is_given(recovery.given, "bump-revision") => Bump::Exactly(exact),
        step => Bump::Beyond(inventory.revision_max(), step),
    };
    // A sole member at revision 1 counts as wiped, and stops when a former member calls.
    let bump = |revision| bump.at(revision).max(u64::from(revision <= 1));

    let store = new.begin_restore().map_err(explain)?;
    let mut former;
    let mut witness = None;
    if let (Choice::Backup, Some(backups)) = (choice, backups) {
        let restored = (backups.source).restore(&backups.plan()?, disk, &store, id as u32)?;
        // The backup may list members that neither the options nor the directory know.
        former = restored.view().members().list();
        let facts = Facts {
            positions: recovery.peers.positions(config, &former)?,
            members: former.clone(),
            ..facts.clone()
        };
        let chosen = plan::choose(&facts, backups.position());
        chosen.map_err(|why| report::refusal(recovery.local_member, &facts, &why))?;
        // The caller handles the witness that the local data names.
        let known = facts.local.stored().and_then(|own| own.witness.as_ref());
        if let Some(found) = restored.view().members().witness()
            && Some(found) != known
        {
            witness = recovery.check_witness(found, id, &facts)?;
        }
        if let Some(check) = &witness {
            say!("{}", harmless(&check.losses(restored.at.index)));
        }
        let bump = bump(restored.at.revision);
        restored
            .found(&own, BOOTSTRAP_TERM, bump)
            .map_err(explain)?;
    } else {
        former = migrate::start_new_cluster(&disk, old, &store, &own[0], BOOTSTRAP_TERM, bump)
            .map_err(explain)?;
    }
    let timeline = backups.as_ref().and_then(|backups| backups.timeline);
    let identity = Identity {
        cluster_id: cluster_id(inventory, timeline, facts.cluster_id().unwrap_or_default())?,
        member_id: id,
    };
    let created = new.create(identity, wal::Options::default(), |wal, _| {
        fill_log(wal, &own)
    });
    created.map_err(explain)?;
    witness.map_or(Ok(()), |check| recovery.retire_witness(&check))?;
    former.retain(|member| member.id != id);
    Ok(former)
}

/// An unused ID that lets the new cluster continue in the backup repository of the cluster `old`.
fn cluster_id(inventory: &Inventory, timeline: Option<Timeline>, old: u64) -> Result<u64, String> {
    let ancestor = || {
        inventory
            .timelines
            .keys()
            .copied()
            .rfind(|timeline| timeline.is_related_to(old))
    };
    let timeline = timeline.or_else(ancestor).unwrap_or(Timeline {
        number: 1,
        cluster_id: old,
    });
    let start = random() as u8;
    let mut ids = (0..=u8::MAX).map(|nonce| timeline.successor(start.wrapping_add(nonce)));
    ids.find(|id| {
        *id != old
            && inventory
                .timelines
                .keys()
                .all(|timeline| timeline.cluster_id != *id)
    })
    .ok_or_else(|| "this timeline was recovered too often; use `quorate backup restore`".into())
}

fn random() -> u64 {
    RandomState::new().hash_one(0).max(1)
}

/// The fault's own advice is for a running member.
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
