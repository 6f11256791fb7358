//! Runs a member, from its configuration to the end of the process.
//!
//! The order at the start: bind the sockets first, because a port in use is the most common
//! mistake, and finding it costs nothing. Then open the data, then start the threads. Accept client
//! connections only when the member can serve.

mod certificates;
mod leadership;
mod lines;
mod listeners;
mod rehearsal;
mod settings;
pub mod signals;
mod untouched;

pub use rehearsal::rehearse;

use std::io;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use api::Api;
use api::heap;
use config::{Config, InitialCheck};
use logging::{Level, Note};
use member::audit::AuditLog;
use member::auth::TokenKind;
use member::calls;
use member::calls::watching::{self, Hubs};
use member::cluster::bootstrap::{self, Bootstrapped};
use member::cluster::{corruption, monitor};
use member::memory::Memory;
use member::peer::client::PeerClient;
use member::peer::dial::{self, Dialer};
use member::peer::{self, Peers};
use member::threads::metered::MeteredDisk;
use member::threads::{Inboxes, NO_SPACE_RETRY, ThreadContext, Threads, Workers};
use member::traces::Traces;
use member::{Limits, Member, defragment};
use replica::boot::{self, Booted};
use storage::datadir::Layout;
use storage::disk::{Disk, OsDisk, OsDiskUnsynced};
use storage::fault::FaultKind;
use tokio::sync::oneshot;
use transport::listen;
use transport::tls::{self, Role};
use transport::{Protocols, Transport};

use crate::signals::{NotStarted, Signals};
use leadership::{elect_early, hand_over, until_published};
use lines::{greeting, log_identity, log_ready, log_start};
use listeners::{Listening, accept_all, bind_all};
use settings::{boot_params, file_limit, settings, transport_options, watch_limits};

/// Time limits of a graceful stop: for open calls, then for the last checkpoint.
const DRAIN: Duration = Duration::from_secs(5);
const LAST_CHECKPOINT: Duration = Duration::from_secs(30);
/// Time limit for open calls while the disk is full. Those that write can't finish.
const DRAIN_FULL: Duration = Duration::from_millis(500);

/// Reasons for a regular end.
#[derive(Clone, Copy, Debug)]
enum Ended {
    /// The process received this signal.
    Signal(i32),
    /// The member was removed from its cluster.
    Removed,
    /// The member has not begun, because its cluster has all its members.
    ClusterFull,
}

/// What the caller does after a run.
#[derive(Debug)]
pub enum Next {
    /// End the process with this code.
    Exit(ExitCode),
    /// Run as a v2 proxy: the cluster behind the discovery URL has all its members.
    BecomeProxy,
}

/// Runs a member until a signal, its removal or a fault ends it.
pub fn run(config: &Config) -> Next {
    let ended = start_and_serve(config);
    // After a fault, threads may still hold the sockets.
    listen::remove_socket_files();
    Next::Exit(match ended {
        Ok(Ended::Signal(signal)) => signals::die_by(signal),
        Ok(Ended::Removed) => ExitCode::SUCCESS,
        Ok(Ended::ClusterFull) => return Next::BecomeProxy,
        Err(why) => {
            logging::note(&Note::new(Level::Fatal, why));
            ExitCode::FAILURE
        }
    })
}

fn start_and_serve(config: &Config) -> Result<Ended, String> {
    let mut signals = Signals::handle().map_err(|why| format!("cannot handle signals: {why}"))?;
    match Running::start(config, &mut signals) {
        Ok(running) => running.serve(signals),
        Err(NotStarted::Signal(signal)) => {
            let name = signals::name(signal);
            tracing::info!(
                signal = name,
                "received signal while starting; shutting down"
            );
            Ok(Ended::Signal(signal))
        }
        Err(NotStarted::ClusterFull(why)) => {
            tracing::warn!(
                error = why,
                "discovery cluster is full, falling back to proxy"
            );
            Ok(Ended::ClusterFull)
        }
        Err(NotStarted::Failed(why)) => Err(why),
    }
}

struct Running {
    runtime: tokio::runtime::Runtime,
    listeners: Vec<Listening>,
    transport: Transport,
    threads: Threads,
    peers: Peers,
    member: Arc<Member>,
    tls: Arc<tls::TlsIdentities>,
    data_dir: storage::datadir::DataDir,
    data_dir_shown: String,
    name: String,
    client_urls: Vec<String>,
    greeting: Vec<(&'static str, String)>,
    checks: config::Checks,
    /// See [`config::Monitoring`].
    bootstrap_defrag: Option<u64>,
    /// Ticks by which the first election may come early, once another member is reached.
    early_ticks: u64,
    /// Members of the cluster that this one joins, as one of them listed them.
    remotes: Vec<state::membership::Member>,
}

/// Everything that a member needs before its threads start.
struct Opened {
    beginning: Bootstrapped,
    peer_client: PeerClient,
    disk: Arc<dyn Disk>,
    booted: Booted,
    runtime: tokio::runtime::Runtime,
    ports: peer::Ports,
    dialer: Dialer,
    listeners: Vec<Listening>,
    tls: Arc<tls::TlsIdentities>,
    tokens: TokenKind,
    audit: Option<&'static AuditLog>,
    traces: Option<Traces>,
    memory: Arc<Memory>,
    /// Files that the process may open.
    files: u64,
}

impl Opened {
    fn start_threads(self, config: &Config) -> io::Result<Running> {
        let Opened {
            beginning,
            peer_client,
            disk,
            booted,
            runtime,
            ports,
            dialer,
            listeners,
            tls,
            tokens,
            audit,
            traces,
            memory,
            files,
        } = self;
        let cores = std::thread::available_parallelism()
            .map_or(1, usize::from)
            .min(64);
        let inboxes = Inboxes::new(cores.div_ceil(4));
        let limits = Limits {
            request_bytes_max: config.limits.request_bytes_max,
            txn_ops_max: config.limits.txn_ops_max,
            quota_bytes: config.quota_bytes,
        };
        let identity = beginning.identity;
        let view = booted.apply.published().view;
        let member = Member::new(member::Parts {
            cluster_id: identity.cluster_id,
            member_id: identity.member_id,
            ids: booted.ids.clone(),
            limits,
            settings: settings(config, tokens, memory.clone()),
            view,
            core: inboxes.core(),
            peer_client,
            tls: tls.clone(),
            audit,
            traces,
        });
        let mailboxes: Vec<Arc<calls::Mailbox>> = (0..cores).map(|_| Arc::default()).collect();
        let deliveries: Vec<Arc<watching::Mailbox>> = (0..cores).map(|_| Arc::default()).collect();
        let hubs = Arc::new(Hubs {
            inboxes: inboxes.hubs(),
        });
        let mut checks = config.checks.clone();
        if booted.is_new {
            // No data has been on its disk while it was stopped.
            checks.initial_corrupt = InitialCheck::Off;
        }
        let data_dir = booted.data_dir;
        let core = Workers {
            replica: booted.replica,
            log: booted.log,
            apply: booted.apply,
            store: booted.store,
        };
        let around = ThreadContext {
            member: member.clone(),
            mailboxes: mailboxes.clone(),
            watch_sink: watching::sink(deliveries.clone()),
            watch_limits: watch_limits(config, &memory),
            tick: Duration::from_millis(config.raft.heartbeat_ms),
        };
        let threads = Threads::start(core, inboxes, around)?;
        let peers = {
            let options = peer::Options::new(config, dialer, beginning.remotes.clone());
            let layout = Layout::new(&config.data_dir, config.wal_dir.clone());
            let snapshots = threads.snapshot_receiver(disk, layout);
            Peers::start(options, member.clone(), snapshots, ports)?
        };
        let options = transport_options(config, cores, files, &memory);
        let transport = {
            let api = Api::new(member.clone(), hubs, cores);
            Transport::start(&options, move |shard| {
                api.serve(shard, mailboxes[shard].clone(), deliveries[shard].clone())
            })?
        };
        Ok(Running {
            runtime,
            listeners,
            transport,
            threads,
            peers,
            member,
            tls,
            data_dir,
            data_dir_shown: config.data_dir.display().to_string(),
            name: config.name.clone(),
            client_urls: config
                .urls
                .advertise_client
                .iter()
                .map(ToString::to_string)
                .collect(),
            greeting: greeting(config),
            checks,
            bootstrap_defrag: config.monitoring.bootstrap_defrag,
            early_ticks: if config.raft.initial_election_tick_advance {
                config.raft.election_ticks() as u64 - 2
            } else {
                0
            },
            remotes: beginning.remotes,
        })
    }
}

impl Running {
    fn start(config: &Config, signals: &mut Signals) -> Result<Self, NotStarted> {
        let files = file_limit()?;
        let tokens = TokenKind::read(&config.auth.token, config.auth.token_ttl_s)?;
        if config.monitoring.pprof {
            heap::start();
        }
        let audit = config.audit_log.as_ref().map(AuditLog::start).transpose()?;
        let traces = Traces::start(&config.tracing)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|why| format!("no event loop: {why}"))?;
        let mut ports = peer::Ports::bind(config)?;
        let mut listeners = runtime.block_on(signals.or_stop(bind_all(config)))?;
        log_start(config);
        let (tls, notes) = certificates::load(
            config,
            &config.tls(Role::Clients),
            &config.tls(Role::Members),
        )?;
        notes.iter().for_each(logging::note);
        for listening in &mut listeners {
            listening.secure(&tls, files)?;
        }
        ports.secure(&tls.members)?;
        let disk: Arc<dyn Disk> = if config.unsafe_no_fsync {
            tracing::warn!("--unsafe-no-fsync is set: a power cut loses acknowledged writes");
            Arc::new(OsDiskUnsynced)
        } else {
            Arc::new(OsDisk)
        };
        let disk: Arc<dyn Disk> = Arc::new(MeteredDisk(disk));
        let dialer = dial::to_members(config, tls.members.clone());
        let peer_client = PeerClient::new(dialer.clone());
        let mut beginning = {
            let begin = bootstrap::begin(config, &*disk, &peer_client);
            runtime.block_on(signals.or_stop(begin))?
        };
        let memory = Arc::new(Memory::new(config.memory_limit));
        let params = || boot_params(config, &beginning, &memory);
        let booted = boot_when_there_is_room(&disk, params, signals)?;
        signals.check()?;
        if booted.is_blank && !booted.is_new {
            let cluster = bootstrap::cluster_to_join(config, &peer_client);
            beginning.remotes = runtime.block_on(signals.or_stop(cluster))?;
        }
        for warning in booted.data_dir.warnings() {
            tracing::warn!("{warning}");
        }
        log_identity(config, beginning.identity, booted.is_new);
        if config.checks.initial_corrupt == InitialCheck::Before && !booted.is_new {
            let (identity, timeout) = (beginning.identity, config.raft.request_timeout());
            let view = booted.apply.published().view;
            let check = corruption::check_start(&view, identity, &peer_client, timeout);
            runtime.block_on(signals.or_stop(check))?;
        }
        let opened = Opened {
            beginning,
            peer_client,
            disk,
            booted,
            runtime,
            ports,
            dialer,
            listeners,
            tls,
            tokens,
            audit,
            traces,
            memory,
            files,
        };
        opened
            .start_threads(config)
            .map_err(|why| NotStarted::Failed(format!("cannot start a thread: {why}")))
    }

    /// Serves until a signal, a removal or a fault. The error is the fault's text for the operator.
    fn serve(self, mut signals: Signals) -> Result<Ended, String> {
        signals.serving();
        let Running {
            runtime,
            listeners,
            transport,
            threads,
            peers,
            member,
            tls,
            data_dir,
            data_dir_shown,
            name,
            client_urls,
            greeting,
            checks,
            bootstrap_defrag,
            early_ticks,
            remotes,
        } = self;
        let faults = threads.faults();
        let (fault_sender, mut fault) = oneshot::channel();
        std::thread::Builder::new()
            .name("faults".into())
            .spawn(move || faults.recv().map(|fault| fault_sender.send(fault)))
            .map_err(|why| format!("cannot start a thread: {why}"))?;
        let (metrics, clients): (Vec<_>, Vec<_>) = listeners
            .into_iter()
            .partition(|listening| listening.protocols == Protocols::Metrics);
        let ended = runtime.block_on(async {
            tokio::spawn(monitor::run(member.clone()));
            tokio::spawn(corruption::run(member.clone(), checks));
            tokio::spawn(bootstrap::answer_prior_membership(member.clone(), remotes));
            tokio::spawn(defragment::at_start(member.clone(), bootstrap_defrag));
            tokio::spawn(elect_early(member.clone(), early_ticks));
            // Serve metrics from the start, so that monitoring sees a member that
            // still waits for the others.
            let serve_metrics = accept_all(&metrics, &transport);
            let serve = async {
                until_published(&member, &name, &client_urls).await;
                log_ready(clients.iter().chain(&metrics));
                let title = concat!("Quorate ", env!("CARGO_PKG_VERSION"), " is ready.");
                logging::greet(title, &greeting);
                accept_all(&clients, &transport).await
            };
            tokio::select! {
                number = signals.next() => Ok(Ended::Signal(number)),
                () = member.removed.notified() => Ok(Ended::Removed),
                fault = &mut fault => Err(fault_text(fault)),
                _ = futures_util::future::join(serve, serve_metrics) => {
                    Err("the listeners ended without an error".to_owned())
                }
                () = tls.watch() => Err("the task that reloads TLS files has ended".to_owned()),
            }
        });
        match &ended {
            Ok(Ended::Signal(number)) => tracing::info!(
                signal = signals::name(*number),
                "received signal; shutting down"
            ),
            Ok(Ended::Removed) => {
                let error = "the member has been permanently removed from the cluster";
                tracing::warn!(error, "server error");
                tracing::warn!(
                    "data-dir" = data_dir_shown,
                    "data-dir used by this member must be removed"
                );
            }
            // The data can't be trusted any more. Answer and write nothing more.
            Err(_) | Ok(Ended::ClusterFull) => {
                member.close_records();
                return ended;
            }
        }
        let log = |message: &str| {
            let note = Note::new(Level::Info, message)
                .with("name", name.as_str())
                .with("data-dir", data_dir_shown.as_str())
                .with("advertise-client-urls", client_urls.clone());
            logging::note(&note);
        };
        log("closing etcd server");
        if matches!(ended, Ok(Ended::Signal(_))) {
            // Do this first, so that the other members go on while this
            // one finishes its open calls.
            runtime.block_on(hand_over(&member));
        }
        drop((clients, metrics));
        member.end_watches();
        transport.stop(if threads.is_disk_full() {
            DRAIN_FULL
        } else {
            DRAIN
        });
        peers.stop();
        let stopped = threads.stop(LAST_CHECKPOINT);
        if let Some(why) = stopped.left_out {
            tracing::warn!(
                error = why,
                "left out the last checkpoint; the log has all of it, and the next start reads it from there"
            );
        }
        if stopped.has_threads_left {
            // The threads left may still write, so keep the directory
            // locked until the process ends.
            std::mem::forget(data_dir)
        } else {
            drop(data_dir)
        }
        member.close_records();
        log("closed etcd server");
        ended
    }
}

/// Opens the member's data. A start writes the ends of its files again, and a file system that copies
/// on write needs room for that.
fn boot_when_there_is_room(
    disk: &Arc<dyn Disk>,
    params: impl Fn() -> boot::Params,
    signals: &mut Signals,
) -> Result<Booted, NotStarted> {
    let has_data = disk.exists(&params().layout.member_dir()).unwrap_or(false);
    let mut is_reported = false;
    loop {
        match boot::start(disk.clone(), params()) {
            Err(fault) if has_data && fault.kind() == FaultKind::NoSpace => {
                if !std::mem::replace(&mut is_reported, true) {
                    tracing::error!(error = %fault, "the disk is full: the start waits until there is room");
                }
                std::thread::sleep(NO_SPACE_RETRY);
                signals.check()?;
            }
            booted => return Ok(booted.map_err(|fault| fault.to_string())?),
        }
    }
}

fn fault_text(fault: Result<storage::fault::Fault, oneshot::error::RecvError>) -> String {
    match fault {
        Ok(fault) => fault.to_string(),
        Err(_) => "the member's threads ended without an error".to_owned(),
    }
}
