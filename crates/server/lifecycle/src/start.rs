//! Starts a member. Validation belongs in `checks`, which `check-config` runs too.
//!
//! The order: bind the sockets first, because a port in use is the most common mistake, and finding
//! it costs nothing. Then open the data, then start the threads. Accept client connections only when
//! the member can serve.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use api::{Api, heap};
use audit_log::AuditLog;
use cluster::state::{Cause, Reason, Step};
use config::{Config, InitialCheck};
use limits::memory::Memory;
use member::backups::Backups;
use member::calls;
use member::calls::hubs::Hubs;
use member::calls::watching;
use member::cluster::{auto, corruption, monitor};
use member::intent::Intent;
use member::notices::Notices;
use member::peer::client::PeerClient;
use member::peer::dial;
use member::peer::{self, Peers};
use member::threads::backups::clear_replays;
use member::threads::metered::MeteredDisk;
use member::threads::{Inboxes, ThreadContext, Threads, Workers, log_repair};
use member::{Limits, Member, defragment};
use replica::boot::Booted;
use state::membership;
use storage::datadir::Layout;
use storage::disk::{OsDisk, OsDiskUnsynced};
use tokio::runtime::Runtime;

use super::bootstrap::{self, BootstrapError};
use super::checks::{CHECKS, Checked};
use super::leadership::elect_early;
use super::listeners::Sockets;
use super::log_messages::{log_identity, log_start};
use super::running::{Admission, Data, End, Running};
use super::service_discovery::ServiceDiscovery;
use super::settings::{settings, transport_options, watch_limits};
use super::startup::{Auto, Opened, Starter};
use super::supervisor::Supervisor;
use super::{Control, managed, migration, registration, stop_marker};

/// Reasons why startup fails. [`crate::explain`] adds the remedy.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// See [`Control::request_stop`].
    #[error("the member was stopped during startup")]
    Stopped,
    /// A file that an option names can't be used.
    #[error("{0}")]
    Config(String),
    #[error("{0}")]
    Listen(String),
    #[error("{0}")]
    Data(Cause),
    /// The cluster can't be bootstrapped or joined.
    #[error("{0}")]
    Cluster(Cause),
    /// The cluster behind the discovery URL is full. This process may fall back to a proxy.
    #[error("{0}")]
    ClusterFull(String),
    /// The operating system has refused a thread or a file descriptor.
    #[error("{0}")]
    System(String),
}

impl StartError {
    pub fn cause(&self) -> Cause {
        let reason = match self {
            StartError::Data(cause) | StartError::Cluster(cause) => return cause.clone(),
            StartError::Stopped => Reason::Requested,
            StartError::Config(_) => Reason::Config,
            StartError::Listen(_) => Reason::Listen,
            StartError::ClusterFull(_) => Reason::Bootstrap,
            StartError::System(_) => Reason::System,
        };
        Cause::new(reason, self.to_string())
    }
}

impl From<BootstrapError> for StartError {
    fn from(why: BootstrapError) -> Self {
        match why {
            BootstrapError::Failed(why) => StartError::Cluster(Cause::new(Reason::Bootstrap, why)),
            BootstrapError::ClusterFull(why) => StartError::ClusterFull(why),
        }
    }
}

/// Starts a member. It takes part in its cluster and serves clients in [`Running::serve`].
///
/// # Errors
/// Startup failed or was stopped. All threads, sockets and locks have been released.
pub fn start(config: Config, control: Arc<Control>) -> Result<Running, StartError> {
    control.state.reset();
    try_start(config.clone(), control.clone()).inspect_err(|why| {
        stop_marker::lock_and_write(&config, &why.cause());
        control.state.set_stopped(why.cause());
    })
}

fn try_start(mut config: Config, control: Arc<Control>) -> Result<Running, StartError> {
    let mut checked = Checked::default();
    for check in CHECKS {
        check(&config, &mut checked).map_err(|failure| failure.error)?;
    }
    let files = checked.file_limit;
    let names = checked.services;
    let tokens = checked.tokens.expect("all checks have passed");

    if config.monitoring.pprof {
        heap::start();
    }
    let audit = config.audit_log.as_ref().map(AuditLog::start).transpose();
    let audit = audit.map_err(StartError::Config)?;

    let runtime = transport::runtime().map_err(StartError::System)?;
    let mut sockets = Sockets::bind(&config, &runtime, &control)?;
    let name_ports = names.as_ref().map(services::Ports::bind);
    let name_ports = name_ports.map(|bind| control.unless_stopped(&runtime, bind));
    let name_ports = name_ports.transpose()?.transpose();
    let name_ports =
        name_ports.map_err(|(option, why)| StartError::Listen(why.explain_with_option(option)))?;
    if config.names_bound_ports {
        sockets.name_ports(&mut config);
    }

    log_start(&config);
    managed::bind(checked.managed.as_deref(), || managed::stored_id(&config));
    let tls = sockets.secure(&config, files).map_err(StartError::Config)?;

    let disk = disk(&config);
    let dialer = dial::to_members(&config, tls.members.clone());
    let peer_client = PeerClient::new(dialer.clone()).advertising(&config.urls.advertise_peer);
    let memory = Memory::new(config.memory_limit);
    let memory = Arc::new(memory.with_data_in(&config.data_dir, config.wal_dir.as_deref()));
    // The periodic measurements begin a second later, and reports would show 0 until then.
    memory.look();
    let notices = Arc::new(Notices::default());
    let roster = checked.roster.map(Arc::new);
    let Opened {
        is_forming,
        beginning,
        mut booted,
        repaired,
        guard,
    } = open_data(&Starter {
        config: &config,
        disk: disk.clone(),
        peer_client: &peer_client,
        memory: &memory,
        notices: &notices,
        ports: &sockets.peers,
        metrics_listeners: Sockets::listeners_of(&sockets.clients, true),
        client_listeners: Sockets::listeners_of(&sockets.clients, false),
        has_root_password: checked.root_password.is_some(),
        runtime: &runtime,
        control: &control,
        auto: roster.as_deref().map(|roster| Auto {
            roster,
            managed: checked.managed.as_deref(),
            accepts_any_client: !tls.clients.demands_certificate(),
            accepts_any_peer: !tls.members.demands_certificate(),
            repository: checked.backups.as_ref().map(|backups| &backups.archive),
        }),
    })?;

    stop_marker::remove(&config);
    control.state.enter(Step::CheckingHistory);
    managed::bind(checked.managed.as_deref(), || Some(beginning.identity));

    // The count respects the CPU affinity and the cgroup's CPU quota.
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let shards = config.client_threads.count(cpus, memory.limit());
    let inboxes = Inboxes::new(shards.div_ceil(4));

    clear_replays(&Layout::new(&config.data_dir, None).member_dir());
    let backups = checked.backups.map(|settings| {
        let view = booted.apply.published().view;
        let backups = Backups::new(settings, beginning.identity.cluster_id, view, &memory);
        booted.log.set_hold(backups.wal_hold());
        backups
    });

    let member = Member::new(member::Parts {
        cluster_id: beginning.identity.cluster_id,
        member_id: beginning.identity.member_id,
        ids: booted.ids.clone(),
        lineage: booted.lineage.clone(),
        limits: Limits {
            request_bytes_max: config.limits.request_bytes_max,
            txn_ops_max: config.limits.txn_ops_max,
            quota_bytes: config.quota_bytes,
        },
        settings: settings(
            &config,
            tokens,
            memory.clone(),
            checked.managed,
            roster,
            notices,
            control.state.clone(),
        ),
        view: booted.apply.published().view,
        core: inboxes.core(),
        peer_client,
        tls,
        audit,
        backups,
    });
    member.refresh_state();
    member::cluster::quota::at_start(&member, &booted.members);
    for corruption in &repaired {
        member.metrics.corrupt_files.inc();
        log_repair(&member.metrics, corruption);
    }

    let peer_options = peer::Options::new(&config, dialer, beginning.remotes.clone());
    let is_new = booted.is_new;
    let queues = Queues::new(shards, &inboxes);
    let (data, threads) =
        start_workers(&config, member, booted, inboxes, &queues, disk).map_err(no_thread)?;
    let member = data.member();
    let snapshots =
        threads.snapshot_receiver(Layout::new(&config.data_dir, config.wal_dir.clone()));
    let peers =
        Peers::start(peer_options, member.clone(), snapshots, sockets.peers).map_err(no_thread)?;

    let options = transport_options(&config, shards, files);
    let api_settings = api::Settings::new(&config, checked.root_password.is_some());
    let traces = checked.traces.map(Arc::new);
    let api = Api::new(
        member.clone(),
        api_settings,
        traces.clone(),
        queues.hubs,
        options.threads,
    );
    let transport = api.start(&options, queues.answers, queues.deliveries);
    let transport = transport.map_err(no_thread)?;

    let supervisor = spawn_tasks(&runtime, &config, member, is_new, beginning.remotes);
    let admission = Admission {
        is_forming,
        root_password: checked.root_password,
        is_compared: !is_new && config.checks.initial_corrupt != InitialCheck::Off,
    };
    let mut running = Running {
        service_discovery: None,
        guard: Some(guard).into(),
        supervisor: supervisor.into(),
        admission,
        config,
        control,
        runtime,
        listeners: sockets.clients,
        transport,
        peers,
        threads,
        traces,
        data,
    };

    if let Err(why) = start_features(&mut running, names.zip(name_ports)) {
        drop(running.stop(&End::Fault(why.cause())));
        return Err(why);
    }
    Ok(running)
}

pub(super) fn no_thread(why: io::Error) -> StartError {
    StartError::System(format!("cannot start a thread: {why}"))
}

fn disk(config: &Config) -> Arc<MeteredDisk> {
    let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
    if config.unsafe_no_fsync {
        tracing::warn!("--unsafe-no-fsync is set: a power failure can lose acknowledged writes");
        MeteredDisk::new(Arc::new(OsDiskUnsynced), &layout)
    } else {
        MeteredDisk::new(Arc::new(OsDisk), &layout)
    }
}

/// Migrates, opens or creates the member's data.
fn open_data(starter: &Starter<'_>) -> Result<Opened, StartError> {
    let Starter {
        config,
        peer_client,
        runtime,
        control,
        ..
    } = *starter;
    migration::run(config, starter.disk.clone(), peer_client, runtime, control)?;
    super::sibling_dirs::check(config).map_err(StartError::Data)?;

    let mut opened = starter.open()?;
    control.check()?;

    let Opened {
        beginning, booted, ..
    } = &mut opened;
    // A joining member that was stopped before it received any entry has no member list.
    if booted.is_blank && !booted.is_new {
        beginning.remotes = match &starter.auto {
            Some(auto) => auto.members_of(starter, beginning.identity.cluster_id)?,
            None => control
                .unless_stopped(runtime, bootstrap::cluster_to_join(config, peer_client))??,
        };
    }

    for warning in booted.data_dir.warnings() {
        tracing::warn!("{warning}");
    }
    log_identity(config, beginning.identity, booted.is_new);
    Ok(opened)
}

/// Starts backups and service discovery, which use the member's data without a client's request. An
/// empty founder first listens for the members of a cluster whose data it may have lost.
fn start_features(
    running: &mut Running,
    names: Option<(services::Settings, services::Ports)>,
) -> Result<(), StartError> {
    let (config, member) = (&running.config, running.data.member());
    if let Some(guard) = running
        .guard
        .get_mut()
        .as_mut()
        .filter(|guard| guard.must_listen())
    {
        let listened = (running.control)
            .unless_stopped(&running.runtime, guard.until_raft_opens(member, config))?;
        listened.map_err(|end| StartError::Data(end.cause()))?;
    }

    member::threads::backups::start(member).map_err(no_thread)?;
    if let Some((names, ports)) = names {
        let service_discovery = ServiceDiscovery::start(config, names, ports, member);
        running.service_discovery = Some(service_discovery.map_err(StartError::System)?);
    }
    Ok(())
}

/// The queues between the workers and the connection threads.
struct Queues {
    /// One for each connection thread.
    answers: Vec<Arc<calls::Mailbox>>,
    deliveries: Vec<Arc<watching::Mailbox>>,
    hubs: Arc<Hubs>,
}

impl Queues {
    fn new(shards: usize, inboxes: &Inboxes) -> Self {
        Queues {
            answers: (0..shards).map(|_| Arc::default()).collect(),
            deliveries: (0..shards).map(|_| Arc::default()).collect(),
            hubs: inboxes.hubs(),
        }
    }
}

/// Starts the threads that own the data.
fn start_workers(
    config: &Config,
    member: Arc<Member>,
    booted: Booted,
    inboxes: Inboxes,
    queues: &Queues,
    disk: Arc<MeteredDisk>,
) -> io::Result<(Data, Threads)> {
    let workers = Workers {
        replica: booted.replica,
        log: booted.log,
        apply: booted.apply,
        store: booted.store,
    };
    let context = ThreadContext {
        member: member.clone(),
        mailboxes: queues.answers.clone(),
        watch_sink: watching::sink(queues.deliveries.clone()),
        watch_limits: watch_limits(config),
        tick: Duration::from_millis(config.raft.heartbeat_ms),
        scrub: config.checks.scrub,
        probes_disks: config.raft.disk_stall_timeout.is_some(),
        disk: disk.clone(),
    };
    let threads = Threads::start(workers, inboxes, context)?;
    Ok((Data::new(member, disk, booted.data_dir), threads))
}

/// Spawns the tasks that run while the member serves. `remotes` is the member list of the cluster
/// that this member joins, as reported by a peer.
fn spawn_tasks(
    runtime: &Runtime,
    config: &Config,
    member: &Arc<Member>,
    is_new: bool,
    remotes: Vec<membership::Member>,
) -> Supervisor {
    let mut checks = config.checks.clone();
    if is_new {
        // A new member has no stored data that could have been corrupted while it was stopped.
        checks.initial_corrupt = InitialCheck::Off;
    }

    let early_ticks = if config.raft.initial_election_tick_advance {
        config.raft.election_ticks() as u64 - 2
    } else {
        0
    };

    let mut tasks = Supervisor::new(runtime.handle().clone());
    if !config.bootstrap.is_temporary {
        tasks.spawn("join", finish_join(member.clone(), config.data_dir.clone()));
    }
    if let Some(dir) = config.managed_dir.clone() {
        tasks.spawn("registration", registration::maintain(member.clone(), dir));
    }
    if crate::pod::is_pod(config) {
        tasks.spawn(
            "old data",
            crate::pod::report_aside(member.clone(), config.clone()),
        );
    }

    tasks.spawn("scale-down", auto::scale_down::run(member.clone()));
    tasks.spawn("version monitor", monitor::run(member.clone()));
    tasks.spawn(
        "leader placement",
        member::cluster::placement::run(member.clone()),
    );
    tasks.spawn(
        "certificate",
        member::certificates::service::run(member.clone()),
    );
    tasks.spawn("host records", member::host_sweep::run(member.clone()));
    tasks.spawn("corruption check", corruption::run(member.clone(), checks));
    tasks.spawn(
        "prior membership",
        bootstrap::answer_prior_membership(member.clone(), remotes),
    );
    tasks.spawn(
        "backup monitor",
        member::threads::backups::monitor(member.clone()),
    );
    tasks.spawn("sampling", member::overview::record_samples(member.clone()));
    tasks.spawn(
        "defragmentation",
        defragment::at_start(member.clone(), config.monitoring.bootstrap_defrag),
    );
    tasks.spawn("election", elect_early(member.clone(), early_ticks));
    tasks
}

/// Gets this learner promoted, unless an operator added it and will promote it manually.
async fn finish_join(member: Arc<Member>, data_dir: std::path::PathBuf) {
    Intent::Leave.clear(&data_dir);
    let was_voter = member
        .view
        .load()
        .members()
        .conf_state()
        .voters
        .contains(&member.member_id);
    if member.settings().roster.is_some() || Intent::Join.is_stored(&data_dir) {
        auto::become_voter(&member).await;
    }

    // In all other cases, the second run of `quorate rejoin` needs the intent to report success.
    if was_voter || member.settings().managed.is_some() {
        Intent::Join.clear(&data_dir);
    }
}
