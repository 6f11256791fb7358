//! Runs the threads of a member. Each owns its data, and queues connect them.
//!
//! ```text
//!  clients --Input--> replica --LogJob--> log --------Persisted----+
//!     ^                  |  ^                                      |
//!     |                  |  +--------------------------------------+
//!     |                  +--ApplyJob--> apply --Applied--> replica
//!     +----answers----------------------/  |  \--Published--> watch hubs --> clients
//!                                          +--StoreJob--> store --StoreDone--> apply
//!                                          +--HashJob---> hash ---HashDone---> apply
//!  any reader of a corrupt record <--> scrub <--> another member
//! ```
//!
//! A thread takes all waiting inputs, handles them, and passes on the results, which forms batches
//! without a timer. If no input is waiting, the thread that delivers one runs the replica's step
//! itself, and also applies a cheap batch. So a lone put wakes two threads instead of five
//! ([`ReplicaHandle`], [`ApplyHandle`]).
//!
//! | queue | bound | when full |
//! |---|---|---|
//! | clients to replica | [`INBOX_MAX`] | reject with "too many requests" |
//! | peers to replica | [`INBOX_MAX`] and 64 MiB | drop and count; raft sends again |
//! | completed jobs to replica | jobs in flight | (can't be) |
//! | replica to log, to apply | requests that the replica admits | (can't be) |
//! | apply to store, to hash | one job | (can't be) |
//! | replica to WAL reader | one slice for each follower | (can't be) |
//! | replica to witness | one request | (can't be) |
//! | readers to scrub | one request for each thread | (can't be) |
//! | to a peer, per stream | 4096 messages, 64 MiB | drop; raft probes ([`crate::peer::queues`]) |
//! | apply to a hub | [`HUB_QUEUE_MAX`] | skip; the hub reads the events from a later view |
//! | watch streams to a hub | the same; credit and ends pass | the request waits in its stream |

mod apply;
pub mod backups;
mod compaction_log;
mod disk_activity;
mod disk_probe;
mod handle;
mod hub;
pub mod metered;
mod scrub;
pub(crate) mod snapshots;
mod space_limits;
mod wal_reader;
mod witness_driver;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded, unbounded};
use machine::allocator_trim;
use metrics::Heartbeats;
use metrics::stages::Stage;
use replica::housekeeping::{self, SWEEP_VERSIONS, Scheduler};
use replica::watch;
use replica::workers::{
    ApplyWorker, LogJob, LogWorker, StoreDone, StoreError, StoreJob, StoreWorker,
};
use replica::{Input, MemberId, Now, Replica};
use state::HashJob;
use storage::datadir::Layout;
use storage::fault::{Fault, FaultKind};
use storage::wal::{Spare, SpareJob};
use tokio::sync::oneshot;

use crate::calls::Mailbox;
use crate::calls::hubs::{HubInput, Hubs};
use crate::calls::inbox::Inbox;
use crate::calls::watching;
use crate::{Member, ReplicaPort};
use metered::{IoStats, MeteredDisk};
use proto::error::RpcError;

use apply::{Applier, ApplyHandle, ApplyInput, Outlets};
use disk_activity::DiskActivity;
use disk_probe::DiskProbe;
use handle::ReplicaDriver;
pub use handle::ReplicaHandle;
use hub::HubDriver;
use scrub::ScrubInput;
pub use scrub::log_repair;
use snapshots::SnapshotReceiver;

/// Inputs that may wait for the replica.
pub const INBOX_MAX: usize = 32_768;
/// Batches that may wait for a hub.
const HUB_QUEUE_MAX: usize = 1_024;
/// Maximum number of inputs in one step. Bounds how long the first one waits for the step to end.
const DRAIN_MAX: usize = 4_096;
/// Pause before a retry after the disk was full.
pub const NO_SPACE_RETRY: Duration = Duration::from_millis(500);

/// Give up the last checkpoint if the disk finishes no write or sync for this long.
const DISK_TIMEOUT: Duration = Duration::from_millis(1_400);
/// Time limit for the threads to end if there was no last checkpoint.
pub const END_TIMEOUT: Duration = Duration::from_millis(500);
/// Delay before logging that the last checkpoint is still being written, and between repetitions.
const REPORT_FIRST: Duration = Duration::from_secs(1);
const REPORT_EVERY: Duration = Duration::from_secs(5);

/// Input of the log thread.
enum LogInput {
    Job(LogJob),
    Spare(Result<Spare, Fault>),
    Stop,
}

/// Inboxes of the threads. They exist first, because the member needs them
/// before the threads start.
pub struct Inboxes {
    replica: Arc<ReplicaHandle>,
    apply: Arc<ApplyHandle>,
    hubs: Arc<Hubs>,
}

impl Inboxes {
    pub fn new(hubs: usize) -> Self {
        Inboxes {
            replica: Arc::default(),
            apply: Arc::default(),
            hubs: Hubs::new(hubs, HUB_QUEUE_MAX),
        }
    }

    /// Handle with which the member reaches the threads, also before they run.
    pub fn core(&self) -> Arc<dyn ReplicaPort> {
        Arc::new(CoreHandle {
            replica: self.replica.clone(),
            apply: self.apply.clone(),
        })
    }

    pub fn hubs(&self) -> Arc<Hubs> {
        self.hubs.clone()
    }
}

/// Parts of a member that get a thread each.
pub struct Workers {
    pub replica: Replica,
    pub log: LogWorker,
    pub apply: ApplyWorker,
    pub store: StoreWorker,
}

/// State and settings that the threads share with the rest of the server.
pub struct ThreadContext {
    pub member: Arc<Member>,
    /// One for each connection thread.
    pub mailboxes: Vec<Arc<Mailbox>>,
    pub watch_sink: watching::Sink,
    pub watch_limits: watch::Limits,
    pub tick: Duration,
    /// Duration of one pass of the scrub. `None` disables the scrub.
    pub scrub: Option<Duration>,
    /// The disk of the workers.
    pub disk: Arc<MeteredDisk>,
    /// Whether to write to idle directories, to detect a stall.
    pub probes_disks: bool,
}

/// The running threads. Dropping it ends them, and waits for that without a time limit.
pub struct Threads {
    apply: Arc<ApplyHandle>,
    replica: Arc<ReplicaHandle>,
    alarm: Alarm,
    log: Arc<Inbox<LogInput>>,
    scrub: Sender<ScrubInput>,
    hubs: Vec<Arc<Inbox<HubInput>>>,
    disk: Arc<MeteredDisk>,
    handles: Vec<JoinHandle<()>>,
}

/// Reports a fault from any thread, which stops the member.
#[derive(Clone, Default)]
struct Alarm {
    /// The first fault. Later ones are not reported.
    fault: tokio::sync::watch::Sender<Option<Fault>>,
    stopping: Arc<AtomicBool>,
    ending: Arc<Ending>,
}

/// State that the threads share while the member stops.
#[derive(Default)]
struct Ending {
    /// The last checkpoint is being written. From now on, don't wait for space on the disk.
    has_begun: AtomicBool,
    /// The reason why no checkpoint can be written any more.
    no_checkpoint: OnceLock<String>,
}

impl Alarm {
    fn raise(&self, fault: Fault) {
        self.stopping.store(true, Ordering::Release);
        let _ = self.ending.no_checkpoint.set(fault.to_string());
        self.fault.send_modify(|first| {
            first.get_or_insert(fault);
        });
    }

    fn is_stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }
}

impl Threads {
    /// Starts the threads of a member.
    ///
    /// # Errors
    /// The operating system refused a thread.
    pub fn start(
        workers: Workers,
        inboxes: Inboxes,
        around: ThreadContext,
    ) -> std::io::Result<Self> {
        let Workers {
            replica: core,
            log,
            apply: worker,
            store,
        } = workers;
        crate::events::report_disks(&around.member, core.disks());

        let alarm = Alarm::default();
        let log_inbox = Arc::new(Inbox::new(1));
        let (store_sender, store_inbox) = unbounded();
        let (hash_sender, hash_inbox) = unbounded();
        let (spare_sender, spare_inbox) = unbounded();
        let (scrub, scrub_inbox) = unbounded();
        let replica = inboxes.replica;
        let apply = inboxes.apply;

        let view = worker.published().view;
        view.segments().repair_from(Arc::new(scrub::Peers {
            member: Arc::downgrade(&around.member),
            scrub: scrub.clone(),
            disk: around.disk.clone(),
        }));

        let clock = Instant::now();
        let mut threads = Threads {
            apply: apply.clone(),
            replica: replica.clone(),
            alarm: alarm.clone(),
            log: log_inbox.clone(),
            scrub,
            hubs: inboxes.hubs.inboxes(),
            disk: around.disk.clone(),
            handles: Vec::new(),
        };

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let member = around.member.clone();
        let tended = apply.clone();
        threads.spawn("scrub", move || {
            scrub::run(&member, &tended, &scrub_inbox, &runtime, around.scrub);
            runtime.shutdown_background();
        })?;

        let hubs = inboxes.hubs.inboxes();
        for number in 0..hubs.len() {
            let hub = HubDriver::new(&inboxes.hubs, number, view.clone(), &around, alarm.clone());
            threads.spawn("watch", move || hub.run())?;
        }

        let scheduler = Scheduler::new(worker, hubs.len(), SWEEP_VERSIONS);
        let outlets = Outlets {
            replica: replica.clone(),
            store: store_sender,
            hash: hash_sender,
            hubs,
            member: around.member.clone(),
            mailboxes: around.mailboxes.clone(),
        };
        apply.install(Applier::new(scheduler, outlets, alarm.clone()));
        let applying = apply.clone();
        threads.spawn("apply", move || applying.run())?;

        let stored = apply.clone();
        let store_alarm = alarm.clone();
        let activity = threads.disk.activity.data.clone();
        let member = around.member.clone();
        threads.spawn("store", move || {
            run_store(
                store,
                &store_inbox,
                &stored,
                &store_alarm,
                &member,
                &activity,
            )
        })?;

        let hashed = apply.clone();
        let hash_alarm = alarm.clone();
        threads.spawn("hash", move || {
            run_hashes(&hash_inbox, &hashed, &hash_alarm)
        })?;

        let log = LogThread {
            log,
            inbox: log_inbox.clone(),
            spares: spare_sender,
            activity: threads.disk.activity.wal.clone(),
            replica: replica.clone(),
            member: around.member.clone(),
            alarm: alarm.clone(),
        };
        threads.spawn("log", move || log.run())?;
        let installer = log_inbox.clone();
        let spare_alarm = alarm.clone();
        threads.spawn("log-spare", move || {
            prepare_spares(&spare_inbox, &installer, &spare_alarm)
        })?;

        let (wal_reads, read_inbox) = unbounded();
        let (disk, reader) = (threads.disk.clone(), replica.clone());
        threads.spawn("log-read", move || {
            wal_reader::run(&read_inbox, &disk, &reader)
        })?;

        replica.install(ReplicaDriver {
            replica: core,
            wal_reads,
            log: log_inbox,
            apply,
            member: around.member.clone(),
            mailboxes: around.mailboxes,
            alarm: alarm.clone(),
            clock,
            timer_us: None,
            effects: Vec::new(),
            last_peer: 0,
            heartbeats: Heartbeats::new(around.tick),
            witness: Default::default(),
        });
        let disk = threads.disk.clone();
        threads.spawn("replica", move || replica.run(around.tick, &disk, &alarm))?;

        if around.probes_disks {
            threads.spawn_probes(&around.member)?;
        }
        Ok(threads)
    }

    /// Each directory needs its own thread, because a probe may hang.
    fn spawn_probes(&mut self, member: &Arc<Member>) -> std::io::Result<()> {
        let dirs = self.disk.dirs.clone();
        for (dir, period, needs_space) in [
            (dirs.wal, disk_probe::WAL_PERIOD, false),
            (dirs.data, disk_probe::DATA_PERIOD, true),
        ] {
            let probe = DiskProbe {
                member: Arc::downgrade(member),
                disk: self.disk.clone(),
                dir,
                period,
                needs_space,
            };
            let alarm = self.alarm.clone();
            self.spawn("disk-probe", move || probe.run(&alarm))?;
        }
        Ok(())
    }

    fn spawn(
        &mut self,
        name: &'static str,
        body: impl FnOnce() + Send + 'static,
    ) -> std::io::Result<()> {
        let alarm = self.alarm.clone();
        // The `quorate` binary aborts on a panic, but a program that embeds a member may unwind.
        let watched = move || {
            if catch_unwind(AssertUnwindSafe(body)).is_err() {
                let text = format!("member thread {name:?} panicked");
                alarm.raise(Fault::new(FaultKind::Panic, text));
            }
        };

        let handle = std::thread::Builder::new()
            .name(name.into())
            .spawn(watched)?;
        self.handles.push(handle);
        Ok(())
    }

    /// Waits for a fault that stops the member.
    pub async fn fault(&self) -> Fault {
        let mut faults = self.alarm.fault.subscribe();
        let fault = faults.wait_for(Option::is_some).await;
        let fault = fault.ok().and_then(|fault| fault.clone());
        fault.expect("the alarm holds the sender")
    }

    /// Receives snapshots from other members. Stores incomplete ones in the member's directory.
    pub fn snapshot_receiver(&self, layout: Layout) -> SnapshotReceiver {
        let inside = (self.apply.clone(), self.replica.clone(), self.alarm.clone());
        SnapshotReceiver::new(inside, (self.disk.clone(), layout))
    }

    /// True while a writer waits for free disk space.
    pub fn is_disk_full(&self) -> bool {
        self.disk.activity.wal.is_full() || self.disk.activity.data.is_full()
    }

    /// Writes a last checkpoint, so that the next start has little to replay, and ends the threads.
    /// All acknowledged writes are already durable, so the checkpoint is skipped if it can't be
    /// written or takes longer than `timeout`. Returns the reason if it was skipped.
    pub fn stop(&self, timeout: Duration) -> Option<String> {
        let (done, written) = bounded(1);
        self.alarm.ending.has_begun.store(true, Ordering::Release);
        self.apply.send(ApplyInput::Stop(done));
        let left_out = self.wait_for_checkpoint(&written, timeout).err();

        self.abort();
        // A disk that has just written the checkpoint is working, so wait longer for its last sync.
        self.wait_for_end(if left_out.is_none() {
            DISK_TIMEOUT
        } else {
            END_TIMEOUT
        });
        left_out
    }

    /// Waits until the threads have ended after [`Threads::abort`], at most `timeout`.
    pub fn wait_for_end(&self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        while !self.have_ended() && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Lets the threads end without a checkpoint, and does not wait for them.
    pub fn abort(&self) {
        self.alarm.stopping.store(true, Ordering::Release);
        self.replica.close();
        self.apply.send(ApplyInput::Wake);
        self.log.push(LogInput::Stop);
        // Fails only if that thread has ended.
        let _ = self.scrub.send(ScrubInput::Stop);
        self.hubs.iter().for_each(|hub| hub.close());

        for handle in &self.handles {
            handle.thread().unpark();
        }
    }

    /// Whether all threads have exited. One that remains after a stop most likely hangs in disk
    /// I/O.
    pub fn have_ended(&self) -> bool {
        self.handles.iter().all(JoinHandle::is_finished)
    }

    /// Waits for the last checkpoint while the disk makes progress, at most `timeout`. The error
    /// is the reason for skipping the checkpoint.
    fn wait_for_checkpoint(&self, written: &Receiver<()>, timeout: Duration) -> Result<(), String> {
        let begun = Instant::now();
        let mut finished = self.disk.finished();
        let mut last_progress = begun;
        let mut report = begun + REPORT_FIRST;
        loop {
            match written.recv_timeout(Duration::from_millis(20)) {
                Ok(()) => return Ok(()),
                Err(RecvTimeoutError::Timeout)
                    if self.alarm.ending.no_checkpoint.get().is_none() => {}
                Err(_) => {
                    let why = self.alarm.ending.no_checkpoint.get();
                    return Err(why.map_or_else(|| "the apply thread exited".into(), String::clone));
                }
            }

            let now = Instant::now();
            if finished != self.disk.finished() {
                finished = self.disk.finished();
                last_progress = now;
            }

            if now - last_progress > DISK_TIMEOUT {
                return Err(format!("no disk write has completed for {DISK_TIMEOUT:?}"));
            }
            if now - begun > timeout {
                return Err(format!("timed out after {timeout:?}"));
            }

            if now > report {
                tracing::info!(
                    "writing the final checkpoint; a second signal stops the member immediately, without data loss"
                );
                report = now + REPORT_EVERY;
            }
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.abort();
        // Each thread uninstalls its own worker, unless it has panicked or was never started.
        self.replica.uninstall();
        self.apply.uninstall();
        for handle in self.handles.drain(..) {
            let _ = handle.join();
        }
    }
}

/// Inboxes of the replica and the apply thread.
struct CoreHandle {
    replica: Arc<ReplicaHandle>,
    apply: Arc<ApplyHandle>,
}

impl ReplicaPort for CoreHandle {
    fn enqueue(&self, input: Input) -> Result<(), &'static RpcError> {
        self.replica.enqueue(input)
    }

    fn flush(&self) {
        self.replica.flush();
    }

    fn has_room_for(&self, messages: &[Input]) -> bool {
        self.replica.has_room_for(messages)
    }

    fn deliver(&self, messages: Vec<Input>) -> usize {
        self.replica.deliver(messages)
    }

    fn report(&self, input: Input) {
        self.replica.leave(input);
    }

    fn defragment(&self) -> oneshot::Receiver<()> {
        let (done, wait) = oneshot::channel();
        // If the apply thread has ended, `done` is dropped, and the receiver notices.
        self.apply.send(ApplyInput::Defragment(done));
        wait
    }
}

/// Makes all waiting jobs durable with one sync.
struct LogThread {
    log: LogWorker,
    inbox: Arc<Inbox<LogInput>>,
    spares: Sender<SpareJob>,
    activity: Arc<DiskActivity>,
    replica: Arc<ReplicaHandle>,
    member: Arc<Member>,
    alarm: Alarm,
}

impl LogThread {
    fn run(mut self) {
        if let Err(fault) = self.serve() {
            self.alarm.raise(fault);
        }
        self.inbox.close();
    }

    fn serve(&mut self) -> Result<(), Fault> {
        let mut is_full = false;
        let mut spare_again = Instant::now();
        let mut lacks_spare = false;
        // Index of the last entry in the jobs, including jobs that wait for free disk space.
        let mut last = 0;

        loop {
            let again = self.log.is_held().then(|| Instant::now() + NO_SPACE_RETRY);
            self.inbox.wait(again);

            let mut inputs = Vec::new();
            let mut jobs = Vec::new();
            self.inbox.take(usize::MAX, &mut inputs);
            for input in inputs {
                match input {
                    LogInput::Job(job) => {
                        last = job.entries.last().map_or(last, |entry| entry.index());
                        jobs.push(job);
                    }
                    LogInput::Spare(spare) => {
                        let fault = self.log.install_spare(spare)?;
                        if let Some(fault) = &fault {
                            spare_again = Instant::now() + NO_SPACE_RETRY;
                            if !lacks_spare {
                                tracing::warn!(error = %fault, "no space for a spare WAL segment");
                            }
                        }
                        lacks_spare = fault.is_some();
                    }
                    LogInput::Stop => return Ok(()),
                }
            }

            contain::failpoint("log");
            let began = Instant::now();
            // Reset this thread's counters, so that they cover only these jobs.
            metered::take_io_stats();
            self.member.wal_activity.begin(began);
            let outcome = self.log.run(jobs)?;
            self.member.wal_activity.end();
            self.activity.set_full(&mut is_full, outcome.is_none());
            self.count(metered::take_io_stats());

            if let Some(done) = outcome {
                warn_if_slow(began);
                if last > 0 {
                    self.member.stages.pass(Stage::Durable, last, 0);
                    last = 0;
                }

                // Report to the replica before sending the messages that waited for this write.
                let persisted = Input::Persisted {
                    number: done.number,
                };
                match done.number {
                    0 => {}
                    // Write the next jobs first. The replica's own thread runs the step.
                    _ if !self.inbox.is_empty() => self.replica.leave(persisted),
                    _ => self.replica.report(persisted),
                }

                if !done.messages.is_empty() {
                    for peer in self.member.links.send(done.messages) {
                        self.replica.leave(Input::PeerUnreachable(MemberId(peer)));
                    }
                }
            }

            if Instant::now() >= spare_again
                && let Some(job) = self.log.spare_job()
            {
                // The receiving thread lives as long as this one.
                let _ = self.spares.send(job);
            }
        }
    }

    fn count(&self, io_stats: IoStats) {
        let metrics = &self.member.metrics;
        if io_stats.writes > 0 {
            metrics.wal_write.observe(io_stats.writing);
            metrics.wal_write_bytes.add(io_stats.written_bytes);
        }
        if io_stats.syncs > 0 {
            metrics.wal_fsync.observe(io_stats.syncing);
        }
    }
}

/// Source of the threshold and the text: upstream `wal.warnSyncDuration`.
fn warn_if_slow(began: Instant) {
    let took = began.elapsed();
    if took > Duration::from_secs(1) {
        tracing::warn!(
            took = format!("{took:?}"),
            "expected-duration" = "1s",
            "slow fdatasync"
        );
    }
}

fn prepare_spares(jobs: &Receiver<SpareJob>, log: &Inbox<LogInput>, alarm: &Alarm) {
    for job in jobs {
        let spare = job.run_until(&|| alarm.is_stopping());
        if alarm.is_stopping() {
            return;
        }
        log.push(LogInput::Spare(spare));
    }
}

/// Writes checkpoints and segments for the apply thread, one job at a time.
fn run_store(
    mut store: StoreWorker,
    jobs: &Receiver<StoreJob>,
    apply: &ApplyHandle,
    alarm: &Alarm,
    member: &Member,
    activity: &DiskActivity,
) {
    // Corruption found in the catalog, kept until the next commit has replaced the file.
    let mut catalog_corruption = None;
    let mut is_full = false;
    let mut has_skipped_rewrite = false;
    for mut job in allocator_trim::jobs(jobs) {
        let began = Instant::now();
        let done = loop {
            let outcome = store.run(job);
            if let Some(fault) = StoreWorker::no_room_in(&outcome) {
                if !is_full {
                    tracing::error!(error = %fault, "the disk is full: the checkpoint waits for free space");
                }
                if alarm.is_stopping() || alarm.ending.has_begun.load(Ordering::Acquire) {
                    let _ = alarm.ending.no_checkpoint.set(fault.to_string());
                    return;
                }
            }
            activity.set_full(&mut is_full, store.lacks_room());

            match outcome {
                Ok(done) => break done,
                Err(StoreError::Fault(fault)) => return alarm.raise(fault),
                Err(StoreError::NoSpace(again, _)) => {
                    std::thread::sleep(NO_SPACE_RETRY);
                    job = *again;
                }
            }
        };

        match &done {
            StoreDone::CheckpointPostponed { .. } | StoreDone::Measured(_) => {}
            StoreDone::Checkpoint(..) | StoreDone::Replaced(..) => {
                member.metrics.backend_commit.observe(began.elapsed());
                allocator_trim::count_checkpoint();
                catalog_corruption
                    .take()
                    .inspect(|corruption| log_repair(&member.metrics, corruption));
            }
            StoreDone::Scrubbed(corruption) => {
                corruption
                    .as_ref()
                    .inspect(|corruption| scrub::log_corruption(&member.metrics, corruption));
                catalog_corruption = corruption.clone().or(catalog_corruption);
            }
            StoreDone::Rewrite(done) => {
                has_skipped_rewrite = false;
                done.repaired()
                    .for_each(|corruption| log_repair(&member.metrics, corruption));
            }
            StoreDone::RewriteAbandoned(fault) if fault.is_corruption() => tracing::error!(
                damage = fault.finding(),
                "no other member has provided an intact copy; retrying soon. Reading this record stops the member. If no member has a copy, restore from a snapshot or with `quorate backup restore`"
            ),
            StoreDone::RewriteAbandoned(fault) => {
                if !std::mem::replace(&mut has_skipped_rewrite, true) {
                    tracing::warn!(error = %fault, "no space to rewrite a segment; skipping it");
                }
            }
        }

        apply.send(ApplyInput::Work(housekeeping::Input::Stored(done)));
    }
}

/// Computes the hashes of compactions, one at a time. Each walks all keys, so no other work
/// may wait for this thread.
fn run_hashes(jobs: &Receiver<HashJob>, apply: &ApplyHandle, alarm: &Alarm) {
    for job in allocator_trim::jobs(jobs) {
        match job.run() {
            Ok(done) => apply.send(ApplyInput::Work(housekeeping::Input::Hashed(done))),
            Err(fault) => return alarm.raise(fault),
        }
    }
}

fn now_since(clock: Instant) -> Now {
    let since_1970 = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    let unix_ns = since_1970.map_or(0, |time| time.as_nanos());
    Now {
        monotonic_us: u64::try_from(clock.elapsed().as_micros()).unwrap_or(u64::MAX),
        unix_ns: i64::try_from(unix_ns).unwrap_or(i64::MAX),
    }
}

#[cfg(test)]
pub(crate) mod tests;
