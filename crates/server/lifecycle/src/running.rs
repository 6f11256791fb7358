//! Serving and shutdown of a started member.

use std::cell::RefCell;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use api::Traces;
use cluster::state::{Cause, Reason, Step};
use config::Config;
use member::Member;
use member::cluster::{addresses, auto, comparison};
use member::notices::Topic;
use member::peer::Peers;
use member::threads::Threads;
use member::threads::metered::MeteredDisk;
use storage::datadir::DataDir;
use storage::fault::FaultKind;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use transport::{Protocols, Transport};

use super::dir_monitor::DirMonitor;
use super::leadership::{hand_over, until_published};
use super::listeners::{Listening, accept_all, accept_local, accept_marked};
use super::log_messages::{log_closing, log_ready, log_removed, urls};
use super::service_discovery::ServiceDiscovery;
use super::startup::{Guard, fence};
use super::supervisor::Supervisor;
use super::{Control, root_password, stop_marker};

/// Time limits of a graceful stop: for open calls, then for the last checkpoint.
const DRAIN: Duration = Duration::from_secs(5);
const LAST_CHECKPOINT: Duration = Duration::from_secs(30);
/// Time limit for open calls while the disk is full, because writes cannot finish then.
const DRAIN_FULL: Duration = Duration::from_millis(500);
/// Time limit for detached threads, such as those of snapshots, to release the data.
const RELEASE: Duration = Duration::from_secs(30);

/// Reasons why a member stops serving.
#[derive(Clone, Debug)]
pub enum End {
    /// See [`Control::request_stop`].
    Requested,
    /// The member was removed from its cluster.
    Removed,
    /// [`crate::explain`] adds the remedy.
    Fault(Cause),
    /// A fault that a restart resolves.
    Restart(Cause),
    /// The member's directories were deleted or moved.
    DataGone(Cause),
}

impl End {
    pub fn cause(&self) -> Cause {
        match self {
            End::Requested => Reason::Requested.into(),
            End::Removed => Cause::new(Reason::Removed, crate::REMOVED),
            End::Fault(cause) | End::Restart(cause) | End::DataGone(cause) => cause.clone(),
        }
    }

    fn internal(facts: &str) -> End {
        End::Fault(Cause::new(Reason::Internal, facts))
    }
}

/// A started member. The field order matters: fields are dropped in order, and the data goes last.
pub struct Running {
    pub(super) service_discovery: Option<ServiceDiscovery>,
    /// Taken by [`Running::serve`].
    pub(super) guard: RefCell<Option<Guard>>,
    pub(super) supervisor: RefCell<Supervisor>,
    pub(super) admission: Admission,
    pub(super) config: Config,
    pub(super) control: Arc<Control>,
    pub(super) runtime: Runtime,
    pub(super) listeners: Vec<Listening>,
    pub(super) transport: Transport,
    pub(super) peers: Peers,
    pub(super) threads: Threads,
    pub(super) traces: Option<Arc<Traces>>,
    pub(super) data: Data,
}

/// The steps between taking part in the cluster and serving clients.
pub(super) struct Admission {
    /// Whether `auto` has just created this member, so that clients wait for a promotion.
    pub is_forming: bool,
    pub root_password: Option<String>,
    /// Whether clients wait for a comparison with the other members.
    pub is_compared: bool,
}

impl Admission {
    /// Serves `quorate status` during a slow start. Never returns.
    ///
    /// Other clients would send their calls here once connected. They are accepted only if the
    /// witness withholds its vote, and then receive that reason as an error.
    async fn report_outage(&self, member: &Member, clients: &[&Listening], transport: &Transport) {
        let serve_status = async {
            tokio::time::sleep(member::overview::STATUS_DELAY).await;
            accept_marked(clients, Some(health::MARKER), transport).await;
        };
        let witness_outage = async {
            until_leaderless(member).await;
            member.state().until(|now| now.has_witness_outage).await;
        };
        tokio::select! {
            () = serve_status => {}
            () = witness_outage => {}
        }

        // `api` cannot distinguish a Unix socket's clients from the member's own DNS server.
        let mut tcp = clients.to_vec();
        tcp.retain(|each| each.listener.port().is_some());
        accept_all(&tcp, transport).await;
    }

    async fn until_passed(&self, member: &Arc<Member>, config: &Config) {
        let state = member.state();
        let client_urls = urls(&config.urls.advertise_client);
        let lineage_checked = async {
            member.gate.until_open().await;
            state.enter(Step::CatchingUp);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = lineage_checked => {}
            () = until_published(member, &config.name, &client_urls) => {}
        }

        state.enter(Step::UpdatingAddress);
        addresses::finish_move(member, config).await;
        addresses::update_if_alone(member, config).await;
        if self.is_forming {
            state.enter(Step::Forming);
            auto::until_established(member).await;
        }
        if let Some(dir) = &config.managed_dir {
            crate::registration::update(member, dir, &mut None).await;
        }

        if self.is_compared {
            state.enter(Step::ComparingData);
            comparison::before_serving(member).await;
        }
        member::certificates::service::before_serving(member);
        if let Some(password) = &self.root_password {
            state.enter(Step::EnablingAuth);
            root_password::enable_authentication(member, password).await;
        }
    }
}

/// Waits until a member that has started has been without a leader for two election timeouts.
async fn until_leaderless(member: &Member) {
    loop {
        tokio::time::sleep(2 * member.settings().election_timeout).await;
        if !member.raft.has_leader() {
            return;
        }
    }
}

impl Running {
    /// The configuration in effect: see [`Config::names_bound_ports`].
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Returns a function that reads the last applied index from any thread, or 0 once the member
    /// has been dropped.
    pub fn applied_index(&self) -> impl Fn() -> u64 + Send + use<> {
        let member = Arc::downgrade(self.data.member());
        move || (member.upgrade()).map_or(0, |member| member.view.load().applied().0)
    }

    /// Serves until a stop request, a removal or a fault. Calls `ready` before it accepts the first
    /// client. `local` delivers the connections of in-process clients.
    pub fn serve(
        &self,
        local: Option<mpsc::Receiver<UnixStream>>,
        ready: Box<dyn FnOnce() + '_>,
    ) -> End {
        let config = &self.config;
        let member = self.data.member();
        let transport = &self.transport;
        let (metrics, clients): (Vec<_>, Vec<_>) = self
            .listeners
            .iter()
            .partition(|listening| listening.protocols == Protocols::Metrics);

        // Serve metrics from the start, so that monitoring sees a member that still waits for the
        // others.
        let serve_metrics = accept_all(&metrics, transport);
        let serve_clients = async {
            tokio::select! {
                () = self.admission.until_passed(member, config) => member.state().admit(),
                () = self.admission.report_outage(member, &clients, transport) => return,
            }

            member.notices().clear(Topic::UNKNOWN_TO_PEER);
            member::read_replicas::warn_if_voter(member);
            if config.witness.allows_cold_start {
                let message = "--witness-cold-start is still set, so a start from a restored disk \
                    and record could lose writes; remove it from the options";
                member.notices().report(Topic::COLD_START, message, "");
            }
            report_misplaced_options(member, config);

            log_ready(clients.iter().chain(&metrics).copied());
            ready();
            tokio::join!(accept_all(&clients, transport), async {
                if let Some(mut local) = local {
                    accept_local(&mut local, None, Protocols::Grpc, transport).await;
                }
            });
        };

        // After a restart without a quorum, DNS answers from the member's own data.
        let serve_names = async {
            let service_discovery = self.service_discovery.as_ref()?;
            let may_serve_early = async {
                until_leaderless(member).await;
                self.admission.root_password.is_none() || member.view.load().auth().is_enabled()
            };
            tokio::select! {
                () = member.state().until(|now| now.step.is_none()) => {}
                true = may_serve_early => {}
            }
            service_discovery.serve(member, transport).await;
            Some(())
        };

        let guard = self.guard.take().expect("a member serves once");
        let mut supervisor = self.supervisor.borrow_mut();
        let mut dir_monitor = DirMonitor::new(config);
        let end = self.runtime.block_on(async {
            tokio::select! {
                () = self.control.stop_requested() => End::Requested,
                () = member.until_removed() => End::Removed,
                fault = self.threads.fault() => match fault.kind() {
                    FaultKind::Reopen => End::Restart(fault.into()),
                    FaultKind::Identity => {
                        let cause = Cause::from(fault);
                        fence(config, member.member_id, &cause);
                        End::Fault(cause)
                    }
                    _ => End::Fault(fault.into()),
                },
                end = guard.run(member, config) => end,
                never = crate::initial_cluster::report(member, config) => never,
                facts = member::cluster::quota::watch(member) => End::Fault(Cause::new(Reason::OverQuota, facts)),
                panic = supervisor.failure() => End::internal(&panic),
                loss = dir_monitor.until_lost(member) => End::DataGone(loss),
                _ = futures_util::future::join(serve_clients, serve_metrics) => {
                    End::internal("the listeners stopped unexpectedly")
                }
                Some(()) = serve_names => End::internal("the service discovery thread has exited"),
                () = member.tls.watch() => {
                    End::internal("the TLS reload task has exited")
                }
            }
        });

        match end {
            // A write may have failed on the lost directory before the monitor noticed the loss.
            End::Fault(_) => dir_monitor.loss().map_or(end, End::DataGone),
            End::Removed if crate::pod::is_pod(config) && self.control.check().is_err() => {
                // `stop` must not wait for the removal again.
                member.was_removed();
                End::Requested
            }
            End::Requested => dir_monitor.loss().map_or(end, End::DataGone),
            end => end,
        }
    }

    /// Stops the member. Each step has a time limit, so some threads may still run afterwards.
    pub fn stop(self, end: &End) -> StoppedMember {
        let config = self.config;
        let threads = self.threads;
        let data = self.data;
        let member = data.member();
        member.state().set_stopping();
        drop(self.service_discovery);

        let close_records = || {
            member.close_records();
            if let Some(traces) = &self.traces {
                traces.close();
            }
        };
        match end {
            End::Requested => {}
            End::Removed => log_removed(&config),
            // The data can no longer be trusted, so send no more responses and write no more data.
            End::Fault(_) | End::Restart(_) | End::DataGone(_) => {
                member.state().set_stopped(end.cause());
                threads.abort();
                close_records();
                stop_marker::write(&config, &end.cause());
                return StoppedMember {
                    threads,
                    data,
                    is_aborted: true,
                    lost_directory: None,
                };
            }
        }

        log_closing(&config, "closing etcd server");
        // Flush before the leadership transfer, because the next leader may be stopping too.
        member.flush_backups();

        let is_requested = matches!(end, End::Requested);
        let scaled_down = if is_requested {
            self.runtime.block_on(auto::scale_down::at_shutdown(member))
        } else {
            None
        };
        if is_requested && scaled_down.is_none() {
            // Transfer the leadership first, so that the cluster continues while open calls drain.
            self.runtime.block_on(hand_over(member));
        }

        drop(self.listeners);
        member.end_watches();
        let drain = if threads.is_disk_full() {
            DRAIN_FULL
        } else {
            DRAIN
        };
        self.transport.stop(drain);

        // A surplus pod stays only as a voter, so that its removal interrupts no client.
        if let Some(set) = scaled_down {
            self.runtime.block_on(async {
                tokio::select! {
                    () = auto::scale_down::linger(member, set) => hand_over(member).await,
                    () = member.until_removed() => {}
                    fault = threads.fault() => tracing::error!("{fault}"),
                }
            });
        }

        member.flush_backups();
        self.peers.stop();

        // Some restore runbooks replace the directory without waiting for the process to exit.
        let lost_directory = DirMonitor::new(&config).loss().filter(|_| is_requested);
        if lost_directory.is_some() {
            threads.abort();
        } else if let Some(why) = threads.stop(LAST_CHECKPOINT) {
            tracing::warn!(
                error = why,
                "skipped the final checkpoint; no data is lost, and the next start replays the WAL"
            );
        }

        close_records();
        member.state().set_stopped(end.cause());
        stop_marker::write(&config, &end.cause());
        log_closing(&config, "closed etcd server");
        StoppedMember {
            threads,
            data,
            is_aborted: lost_directory.is_some(),
            lost_directory,
        }
    }
}

/// The resources of a stopped member. Dropping it joins all threads, frees the memory, and unlocks
/// the data directory.
pub struct StoppedMember {
    threads: Threads,
    data: Data,
    /// Whether the threads were aborted, and have not been joined yet.
    is_aborted: bool,
    lost_directory: Option<Cause>,
}

impl StoppedMember {
    /// Returns `end`, unless the data directory was moved or deleted during the shutdown.
    pub fn final_end(&self, end: End) -> End {
        self.lost_directory.clone().map_or(end, End::DataGone)
    }

    /// Removes the lock file if possible. Frees nothing, because the process is about to exit.
    pub fn leave(mut self) {
        if self.is_aborted {
            self.threads.wait_for_end(member::threads::END_TIMEOUT);
        }
        // Remaining threads may still write, so the directory stays locked unless all have ended.
        if self.threads.have_ended()
            && let Some(dir) = self.data.dir.take()
        {
            dir.unlock_at_exit();
        }
        std::mem::forget(self);
    }
}

/// Keeps the data directory locked until no thread holds the member or one of its files.
pub(super) struct Data {
    /// `member` and `dir` are `None` only during shutdown.
    member: Option<Arc<Member>>,
    dir: Option<DataDir>,
    disk: Arc<MeteredDisk>,
}

impl Data {
    pub(super) fn new(member: Arc<Member>, disk: Arc<MeteredDisk>, dir: DataDir) -> Self {
        let (member, dir) = (Some(member), Some(dir));
        Data { member, dir, disk }
    }

    pub(super) fn member(&self) -> &Arc<Member> {
        self.member.as_ref().expect("it is there until the drop")
    }
}

impl Drop for Data {
    fn drop(&mut self) {
        let deadline = Instant::now() + RELEASE;
        loop {
            // Drop the last reference on this thread, because the drop joins the threads of the
            // audit log and of the token keys.
            self.member.take_if(|member| Arc::strong_count(member) == 1);
            if self.member.is_none() && !self.disk.has_open_files() {
                return;
            }
            if Instant::now() > deadline {
                tracing::error!("a member thread is stuck: the data directory stays locked");
                return std::mem::forget(self.dir.take());
            }
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}

/// Shows in `quorate status` which options have no effect, or have turned backups off.
fn report_misplaced_options(member: &Member, config: &Config) {
    let ignored = config.ignored_options().join(", ");
    if !ignored.is_empty() {
        let message = format!(
            "these options have no effect beside --config-file; move them into that file, or remove them: {ignored}"
        );
        member
            .notices()
            .report(Topic::IGNORED_OPTIONS, &message, "");
    }

    if let Some(why) = crate::backups::unusable_key(config) {
        let message = "backups are off, because their key is unusable; correct --backup-recipients, and restart the member";
        // Any user may read a notice, and the reason may quote the value.
        tracing::warn!(error = why, "invalid key for the backups");
        member.notices().report(Topic::BACKUP_KEY, message, "");
    }
}
