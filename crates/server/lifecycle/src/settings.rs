//! Derives the settings of the member's components from the configuration.

use std::sync::Arc;
use std::time::Duration;

use auth::TokenKind;
use config::Config;
use limits::Share;
use limits::memory::{self, Memory};
use member::Settings;
use replica::boot;
use replica::duties::{self, AutoCompaction};
use replica::{LogLimits, MemberId, watch};
use state::quota;
use storage::datadir::{Layout, Permissions};
use storage::segments::SegmentsOptions;
use storage::wal;

use crate::bootstrap::Bootstrapped;

/// Files reserved for other uses than client connections. Source: upstream `reservedInternalFDNum`.
pub(super) const FILES_RESERVED: u64 = 150;

/// Initial version of a single-member cluster. In larger clusters, the leader polls the members.
pub(super) const CLUSTER_VERSION: &str = "3.7.0";

/// Room for the entries of two checkpoints. A WAL on its own disk then outlasts a full disk by
/// recycling its files. On a shared disk the checkpoints would stop too.
const WAL_RESERVE_BYTES: u64 = 8 << 20;
/// Most disk space for the entries that a follower needs after its snapshot.
const RECOVERY_BYTES_MAX: u64 = 8 << 30;

pub(super) fn boot_params(
    config: &Config,
    beginning: &Bootstrapped,
    memory: &Memory,
) -> boot::Params {
    let identity = beginning.identity;
    let member = MemberId(identity.member_id);
    let tick_us = config.raft.heartbeat_ms * 1_000;
    let request_timeout_us =
        u64::try_from(config.raft.request_timeout().as_micros()).unwrap_or(u64::MAX);
    let drawn = draw();

    let usual = replica::Config::new(member);
    let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
    let wal = wal::Options::default();
    let wal_dir = config.wal_dir.as_ref().unwrap_or(&config.data_dir);

    boot::Params {
        permissions: Permissions::Warn,
        past: cluster::startup::PriorMembership::Unknown,
        initial_members: beginning.founders.clone(),
        // The startup decision sets it.
        force_new_cluster: false,
        config: replica::Config {
            election_ticks: config.raft.election_ticks() as u64,
            tick_us,
            pre_vote: config.raft.pre_vote,
            read_replica: config.raft.read_replica,
            request_timeout_us,
            stall_timeout_us: config
                .raft
                .disk_stall_timeout
                .map(|timeout| u64::try_from(timeout.as_micros()).unwrap_or(u64::MAX)),
            log_keep_entries: config.raft.snapshot_catchup_entries,
            log_limits: LogLimits {
                spare: memory.share(Share::LogSpare),
                lacked: memory.share(Share::LogLacked),
                recovering: memory.tmpfs_recovery_bytes().unwrap_or_else(|| {
                    // Beyond the quota, another snapshot is smaller than the entries.
                    let quota = config.quota_bytes.unwrap_or(u64::MAX);
                    quota.clamp(usual.log_limits.recovering, RECOVERY_BYTES_MAX)
                }),
            },
            checkpoint_bytes: memory.share(Share::Checkpoint),
            held_bytes_max: memory.share(Share::HeldWrites),
            duties: duties::Config {
                member,
                name: config.name.clone(),
                client_urls: config
                    .urls
                    .advertise_client
                    .iter()
                    .map(ToString::to_string)
                    .collect(),
                cluster_version: (beginning.founders.len() == 1
                    && config.version_for_peers.is_none())
                .then(|| CLUSTER_VERSION.to_owned()),
                election_us: config.raft.election_ms * 1_000,
                auto_compaction: auto_compaction(config),
                quota_heals_at_bytes: config.nospace_heals.then(|| {
                    let healed = config.quota_bytes.map(quota::healed_bytes);
                    healed.unwrap_or(u64::MAX)
                }),
                ..duties::Config::new(member)
            },
            witness: replica::witness::Config {
                allows_cold_start: config.witness.allows_cold_start,
                last_release: member::witness_state::last_release(&layout.member_dir()),
                // Known only once the member list is read.
                may_be_copy: false,
            },
            // Election timeouts must differ between members, and between starts of one member.
            // Nothing else uses the seed.
            seed: drawn,
            ..usual
        },
        state: state::Params {
            quota_bytes: config.quota_bytes,
            memory_bytes: Some(memory.fatal_limit()),
            ..state::Params::default()
        },
        wal: wal::Options {
            segment_bytes: if memory::is_on_tmpfs(wal_dir) {
                memory.tmpfs_file_bytes(wal.segment_bytes)
            } else {
                wal.segment_bytes
            },
            spares_max: if memory::is_on_tmpfs(wal_dir) {
                let affordable = Share::TmpfsSpares.of(memory.fatal_limit()) / wal.segment_bytes;
                affordable.clamp(2, wal.spares_max as u64) as usize
            } else {
                wal.spares_max
            },
            reserve_bytes: config.wal_dir.as_ref().map_or(0, |_| WAL_RESERVE_BYTES),
            ..wal
        },
        segments: SegmentsOptions {
            salt: identity.member_id as u32,
            open_files: file_limit().map_or(1, |files| (files / 8).min(4_096) as usize),
            ..memory.store_sizes()
        },
        on_torn_tail: log_torn_tail,
        ..boot::Params::new(layout, identity, drawn)
    }
}

fn log_torn_tail(segment: &str, offset: u64, last_index: u64) {
    tracing::warn!(
        segment,
        offset,
        "last-index" = last_index,
        "discarded an invalid WAL tail. This is normal after a power failure or a full disk; \
         otherwise check the disk, which may have corrupted an acknowledged write"
    );
}

/// A random number from the operating system.
pub(super) fn draw() -> u64 {
    u64::from_le_bytes(machine::host::random())
}

pub(super) fn auto_compaction(config: &Config) -> AutoCompaction {
    match config.auto_compaction {
        None => AutoCompaction::Off,
        Some(config::AutoCompaction::Periodic(retention)) => AutoCompaction::Periodic {
            retention_us: u64::try_from(retention.as_micros()).unwrap_or(u64::MAX),
        },
        Some(config::AutoCompaction::Revision(retention)) => AutoCompaction::Revision { retention },
    }
}

pub(super) fn settings(
    config: &Config,
    tokens: TokenKind,
    memory: Arc<Memory>,
    managed: Option<Arc<member::certificates::managed::Managed>>,
    roster: Option<Arc<member::roster::Roster>>,
    notices: Arc<member::notices::Notices>,
    state: Arc<member::PublishedState>,
) -> Settings {
    let token_bytes = memory.share(Share::Tokens);
    Settings {
        memory,
        roster,
        notices,
        state,
        installation: crate::installation::of(config, Some(std::process::id())),
        advertised_peer_urls: if config.names_peer_urls() {
            crate::installation::peer_urls(config)
        } else {
            Vec::new()
        },
        has_open_port: has_open_port(config),
        incarnation: draw().max(1),
        repository: repository(config),
        shared: crate::shared_options::published(config),
        inherited: crate::shared_options::inherited(config),
        token_hash: token_hash(config),
        witness_access: witness_access(config),
        quota_shown: config.quota_bytes.unwrap_or(0),
        election_timeout: Duration::from_millis(config.raft.election_ms),
        request_timeout: config.raft.request_timeout(),
        strict_reconfig: config.raft.strict_reconfig_check,
        waits: config.waits,
        learners_max: usize::try_from(config.raft.learners_max).unwrap_or(0),
        preferences: member::placement::Preferences {
            leader_priority: config.raft.leader_priority,
            read_replica: config.raft.read_replica,
        },
        version_for_peers: config.version_for_peers,
        enable_v2: config.enable_v2,
        host_whitelist: config.host_whitelist.clone(),
        own_names: config.urls.host_names(),
        cors: config.cors.clone(),
        warning_apply: config.monitoring.warning_apply,
        nospace_heals: config.nospace_heals,
        feature_gates: config.feature_gates.clone(),
        auth: auth::Options {
            tokens,
            bcrypt_cost: config.auth.bcrypt_cost,
            client_cert_auth: config.client_tls.client_cert_auth,
            token_bytes,
        },
        managed,
        member_dir: config.data_dir.join("member"),
    }
}

/// The sources of a member's credentials for the witness's store.
pub fn witness_access(config: &Config) -> witness::Access {
    witness::Access {
        variables: config.backups.variables.clone(),
        file: config.witness.credentials_file.clone(),
        uses_metadata: config.witness.uses_metadata,
    }
}

/// Size at which a watch response is split, if the client allows fragments. gRPC clients reject
/// messages above 4 MiB by default, even where `--max-request-bytes` is larger.
pub(super) const FRAGMENT_BYTES_MAX: usize = 2 << 20;

pub(super) fn watch_limits(config: &Config) -> watch::Limits {
    let usual = watch::Limits::default();
    watch::Limits {
        message_bytes: (config.limits.request_bytes_max + (512 << 10)).min(FRAGMENT_BYTES_MAX),
        progress_interval_us: u64::try_from(config.monitoring.watch_progress.as_micros())
            .unwrap_or(0),
        ..usual
    }
}

pub(super) fn transport_options(config: &Config, threads: usize, files: u64) -> transport::Options {
    transport::Options {
        // etcd's receive window grows up to 16 MiB.
        receive_window: 16 << 20,
        threads,
        connections_max: connections_max(files),
        streams_max: config.limits.concurrent_streams_max,
        keepalive_interval: config.keepalive.ping.map(|(interval, _)| interval),
        keepalive_timeout: config
            .keepalive
            .ping
            .map_or(Duration::from_secs(20), |(_, timeout)| timeout),
        // The default of grpc-go.
        ping_gap_min: config
            .keepalive
            .client_gap_min
            .unwrap_or(Duration::from_secs(5 * 60)),
        header_timeout: Duration::from_secs(300),
    }
}

/// Maximum number of client connections. Source: upstream `configureClientListeners`.
pub(super) fn connections_max(files: u64) -> usize {
    usize::try_from(files - FILES_RESERVED).unwrap_or(usize::MAX)
}

/// Number of files that this process may have open.
pub(super) fn file_limit() -> Result<u64, String> {
    let limit = machine::open_files::limit();
    if limit <= FILES_RESERVED {
        return Err(format!(
            "file descriptor limit of etcd process is too low, limit: {limit}, expected: more than {FILES_RESERVED}"
        ));
    }
    Ok(limit)
}

/// A hash of the backup URL, so that two processes can compare their URLs without revealing them.
pub(super) fn repository(config: &Config) -> Option<u64> {
    let url = config.backups.url.trim_end_matches('/');
    (!url.is_empty()).then(|| state::membership::member_id(&[], url, None))
}

/// The hash of the cluster token. `None` if the CA or the StatefulSet identifies the
/// cluster instead.
pub(super) fn token_hash(config: &Config) -> Option<u64> {
    let uses_token = config.managed_dir.is_none() && config.bootstrap.auto.statefulset.is_empty();
    uses_token.then(|| cluster::identity::token_hash(&config.bootstrap.token))
}

/// Whether other hosts can connect to a client port without a certificate.
fn has_open_port(config: &Config) -> bool {
    let tls = &config.client_tls;
    let needs_certificate = (tls.client_cert_auth || tls.trusted_ca_file.is_some())
        && tls.anonymous != transport::tls::Anonymous::Anybody;
    let mut urls = config
        .urls
        .listen_client
        .iter()
        .chain(&config.urls.listen_client_http);
    urls.any(|url| !(url.is_socket() || url.is_loopback() || url.is_tls() && needs_certificate))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise, an answer to a request of the last process could be
    /// taken for one to this process.
    #[test]
    fn no_start_draws_what_another_one_has_drawn() {
        assert_ne!(draw(), draw());
    }
}
