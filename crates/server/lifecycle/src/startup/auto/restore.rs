//! Keeps the first founder from bootstrapping over existing backups, or restores the newest one.

use std::sync::Arc;
use std::time::Duration;

use archive::{Archive, Identity as SecretKey};
use backup::{Failure, Inventory, RestoreContext, RestoreTarget, Scope, TargetPoint};
use cluster::restore::{Kind, Request};
use config::Config;
use services::OptionError;
use state::membership::Member;
use storage::datadir::{DataDir, Permissions, State};
use storage::fault::{Fault, FaultKind};

use super::Starter;

/// Validates the options of `--auto-restore`, and reads its secret keys.
pub(crate) fn secret_keys(config: &Config) -> Result<Vec<SecretKey>, OptionError> {
    let auto = &config.bootstrap.auto;
    if auto.restores && config.backups.url.is_empty() {
        return Err(OptionError(
            "auto-restore",
            "it requires --backup-url".to_owned(),
        ));
    }
    let file = auto.identity_file.as_deref().filter(|_| auto.restores);
    let keys = file.map_or(Ok(Vec::new()), SecretKey::read_all);
    keys.map_err(|why| OptionError("auto-restore-identity-file", why))
}

/// Lists the backups to restore. `None`: there are none.
///
/// # Errors
/// The reason to wait: backups exist or may exist, and cannot be restored.
pub(super) fn find(config: &Config, repository: &Archive) -> Result<Option<Inventory>, String> {
    let listing = repository.listing(Scope::All);
    let listing = listing.map_err(|why| format!("cannot check for existing backups: {why}"))?;
    match (
        listing.all.timelines.is_empty(),
        config.bootstrap.auto.restores,
    ) {
        (true, false) => Ok(None),
        (true, true) => {
            tracing::warn!(
                "--auto-restore found no backups in {}, so a new cluster can only be empty",
                repository.location()
            );
            Ok(None)
        }
        (false, true) => Ok(Some(listing.all)),
        (false, false) if crate::pod::is_pod(config) => Err(format!(
            "all pods are empty, but {} has backups. To restore them, set backup.restore=true in the \
             Helm chart (--auto-restore); for a new cluster, set another backup.url",
            repository.location()
        )),
        (false, false) => Err(format!(
            "all initial members are empty, but {} has backups. Set --auto-restore to restore \
             them, or use another --backup-url for a new cluster",
            repository.location()
        )),
    }
}

/// Atomically creates `own` as the only member of a new cluster, from the newest backup.
pub(super) fn restore(
    starter: &Starter<'_>,
    repository: &Archive,
    inventory: &Inventory,
    own: Member,
) -> Result<(), String> {
    let restore_target = RestoreTarget {
        target: TargetPoint::Newest,
        timeline: None,
        occurrence: None,
    };
    let plan = backup::plan(inventory, restore_target).map_err(|why| why.text(&show_time))?;
    let keys = secret_keys(starter.config).map_err(|why| why.to_string())?;
    let access = crate::backups::access(starter.config);
    let reader = Archive::reader(vec![repository.location().clone()], &access, keys)?;

    let dir = DataDir::acquire(starter.disk.clone(), starter.layout(), Permissions::Warn);
    let mut dir = dir.map_err(|fault| fault.to_string())?;
    if dir.state() != State::Fresh {
        return Err("another process has filled the data directory".to_owned());
    }

    let request = Request {
        kind: Kind::Automatic,
        member_id: own.id,
        members: vec![own],
        bump: None,
        nonce: 0,
    };
    let mut fill = || -> Result<(), Failure> {
        let stopped = |why: crate::StartError| Fault::new(FaultKind::Reopen, why.to_string());
        let mut context = RestoreContext {
            disk: Arc::clone(&starter.disk),
            dir: &dir.begin_restore()?,
            salt: request.member_id as u32,
            progress: &mut |_| starter.control.check().map_err(stopped),
        };
        let restored = backup::restore(&reader, &plan, &mut context)?;
        if let Some(witness) = restored.view().members().witness() {
            tracing::warn!(
                url = witness.url,
                "the witness is not restored; delete its record, and run `quorate witness add`"
            );
        }

        let point = restored.at.text(&show_time);
        let origin = restored.origin(inventory, plan.timeline);
        migrate::create_member(&mut dir, restored.into_rows()?, &origin, &request)?;
        tracing::warn!(
            timeline = plan.timeline.number,
            point,
            "restored the newest backup"
        );
        Ok(())
    };

    fill().map_err(|failure| {
        // The next attempt discards whatever is left.
        let _ = dir.abandon();
        match failure {
            Failure::Broken(problem) | Failure::Wrong(problem) => problem.text(&show_time),
            Failure::Locked if starter.config.bootstrap.auto.identity_file.is_some() => {
                "they are encrypted, and no key in --auto-restore-identity-file matches".into()
            }
            Failure::Locked => {
                "they are encrypted; put their secret key in --auto-restore-identity-file \
                 (backup.identitySecret in the Helm chart)"
                    .into()
            }
            Failure::Store(why) => why,
            Failure::RestoreContext(fault) => fault.finding().to_owned(),
        }
    })
}

fn show_time(unix_ms: u64) -> String {
    go::rfc3339::seconds(Duration::from_millis(unix_ms)).to_string()
}
