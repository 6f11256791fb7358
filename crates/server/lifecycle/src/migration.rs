//! The startup step that migrates an etcd data directory in place.

use std::sync::Arc;
use std::time::{Duration, Instant};

use config::Config;
use member::peer::client::PeerClient;
use migrate::Source;
use state::membership::id_to_hex;
use storage::datadir::Layout;
use storage::datadir::conversion::{self, Conversion, Owner};
use storage::disk::Disk;
use storage::fault::{Fault, FaultKind};
use storage::{human, wal};
use tokio::runtime::Runtime;

use super::bootstrap::old_etcd_among;
use super::{Control, StartError};

const PROGRESS_EVERY: Duration = Duration::from_secs(1);
const ASK_EVERY: Duration = Duration::from_secs(1);
/// While waiting for other members, log once per this many attempts.
const LOGGED_EVERY: u64 = 30;

impl From<Fault> for StartError {
    fn from(fault: Fault) -> Self {
        StartError::Data(fault.into())
    }
}

/// Whether startup has a migration to run or complete. The next step reports an unreadable
/// directory.
pub(super) fn is_due(disk: &dyn Disk, layout: &Layout) -> bool {
    layout.is_etcds(disk).unwrap_or(false) || conversion::is_interrupted(disk, layout) == Ok(true)
}

/// Reads etcd's directory. Refuses a backup unless `--force-new-cluster` is set.
pub(super) fn source(
    config: &Config,
    disk: &dyn Disk,
    layout: &Layout,
) -> Result<Option<Source>, Fault> {
    let source = Source::read(disk, layout)?;
    match source {
        Some(source) if source.is_backup && !config.force_new_cluster => {
            Err(replica::boot::only_a_backup(layout))
        }
        source => Ok(source),
    }
}

/// Migrates the data directory if it is etcd's.
pub(super) fn run(
    config: &Config,
    disk: Arc<dyn Disk>,
    peer_client: &PeerClient,
    runtime: &Runtime,
    control: &Control,
) -> Result<(), StartError> {
    let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
    if !is_due(&*disk, &layout) {
        return Ok(());
    }

    let mut conversion = Conversion::lock(disk.clone(), layout.clone())?;
    if conversion.owner()? != Some(Owner::Etcd) {
        return Ok(());
    }

    let dir = config.data_dir.display();
    tracing::info!("data-dir" = %dir, "found etcd data");
    let Some(source) = source(config, &*disk, &layout)? else {
        return Ok(conversion.discard_blank()?);
    };
    if !config.force_new_cluster {
        control.unless_stopped(runtime, until_old_etcd_is_gone(&source, peer_client))?;
    }

    source.warning().inspect(|text| tracing::warn!("{text}"));
    for change in source
        .client_changes()
        .iter()
        .filter(|change| change.needs_auth)
    {
        tracing::warn!("{}", change.to_string().replace('\n', " "));
    }

    let begun = Instant::now();
    let mut logged = Instant::now();
    tracing::info!(
        "local-member-id" = id_to_hex(source.identity().member_id),
        "cluster-version" = source.version().map(|version| version.to_string()),
        "last-index" = source.last_index(),
        "torn-last-record" = source.is_torn(),
        "migrating etcd data in place"
    );
    let mut progress = |done, total| {
        if logged.elapsed() >= PROGRESS_EVERY {
            logged = Instant::now();
            let [read, of] = [done, total].map(human::size);
            tracing::info!(read, "of-at-most" = of, "migrating etcd data in place");
        }
        (control.check()).map_err(|why| Fault::new(FaultKind::WriteFailed, why.to_string()))
    };

    let options = wal::Options::default();
    let done = migrate::migrate_in_place(
        &disk,
        &layout,
        &mut conversion,
        &source,
        options,
        &mut progress,
    );
    // A stop request makes `progress` fail. Report it as a stop, not as a write failure.
    control.check()?;
    done?;

    let [data, log] = Owner::Etcd.kept_dirs(&layout);
    tracing::info!(
        took = ?begun.elapsed(),
        "kept-data" = %data.display(),
        "kept-log" = %log.display(),
        "migrated etcd data; roll back with `quorate migrate back`, or remove etcd's files with `quorate migrate clean`"
    );
    Ok(())
}

/// Waits while an etcd member runs whose version cannot share a cluster with Quorate.
async fn until_old_etcd_is_gone(source: &Source, peer_client: &PeerClient) {
    if !source.is_before_3_4() {
        return;
    }

    let mut others = source.committed.members().list();
    others.retain(|member| member.id != source.identity().member_id);
    for asked in 0_u64.. {
        let Some((member, version)) = old_etcd_among(&others, peer_client).await else {
            return;
        };
        if asked.is_multiple_of(LOGGED_EVERY) {
            tracing::error!(
                "remote-member-name" = member.name,
                "remote-member-id" = id_to_hex(member.id),
                "remote-member-server-version" = version,
                "waiting until ALL etcd members are stopped: 3.2 and 3.3 apply some entries differently. \
                 Until then this member does not participate, and etcd's files are unchanged"
            );
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}
