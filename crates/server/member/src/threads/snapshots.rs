//! Stores a snapshot from another member beside the live state, which the snapshot may replace.
//!
//! [`SnapshotReceiver::take`] writes its rows, and reports to the replica. Only the sending peer
//! waits for this. A Quorate member sends rows, which are written as they arrive. A member of
//! etcd sends its backend file, which can be read only when it is complete. The peer port first
//! collects it in an [`IncomingFile`].

use std::ops::ControlFlow;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, bounded};
use proto::raftpb;
use replica::snapshots::{Incoming, Received, ends_member};
use replica::{Input, housekeeping};
use state::Importer;
use storage::datadir::Layout;
use storage::disk::Disk;
use storage::fault::{Fault, FaultKind};
use storage::incoming_file::IncomingFile;
use storage::segments::{FlushJob, Flushed};
use tokio::sync::oneshot;

use super::apply::{ApplyHandle, ApplyInput};
use super::{Alarm, NO_SPACE_RETRY, ReplicaHandle};
use crate::peer_versions::PeerVersion;

/// The longest delay of the refusal of a snapshot that has found no room. The leader sends the next
/// one as soon as it gets that refusal.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(10);

/// The reason that an incoming snapshot was rejected. The sender receives an error, and Raft
/// retries.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("another snapshot is being installed")]
    Busy,
    #[error("member stopping")]
    Stopping,
    /// The snapshot is not as announced, or the disk has no room for it.
    #[error(transparent)]
    OfferError(#[from] Fault),
}

impl SnapshotError {
    pub(crate) fn is_lack_of_room(&self) -> bool {
        matches!(self, Self::OfferError(fault) if fault.kind() == FaultKind::NoSpace)
    }
}

/// The room that a snapshot may take beyond its data. The sender may count the footers of its files
/// with compression, or not yet at all.
pub(crate) fn allowance(data_bytes: u64) -> u64 {
    data_bytes / 8
}

/// A callback for each row's bucket, key and value. It returns `Break` to stop.
pub(crate) type RowVisitor<'a> = dyn FnMut(&str, &[u8], Bytes) -> ControlFlow<()> + 'a;

/// Receives snapshots from other members.
pub struct SnapshotReceiver {
    pub(super) apply: Arc<ApplyHandle>,
    pub(super) replica: Arc<ReplicaHandle>,
    pub(super) alarm: Alarm,
    disk: Arc<dyn Disk>,
    layout: Layout,
    arrivals: AtomicU64,
    /// Held while the rows of a snapshot are written, because two snapshots would use the same file
    /// numbers. No other lock is taken meanwhile. Ignore poisoning, because the next start removes
    /// the files that a panic leaves behind.
    taking: Mutex<()>,
}

/// How a snapshot arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// From Quorate.
    Rows,
    /// A backend file. Quorate sends one too, until it has learned that the receiver is no etcd.
    File { sender: PeerVersion },
}

impl SnapshotReceiver {
    pub(super) fn new(
        (apply, replica, alarm): (Arc<ApplyHandle>, Arc<ReplicaHandle>, Alarm),
        (disk, layout): (Arc<dyn Disk>, Layout),
    ) -> Self {
        SnapshotReceiver {
            apply,
            replica,
            alarm,
            disk,
            layout,
            arrivals: AtomicU64::new(0),
            taking: Mutex::new(()),
        }
    }

    /// Creates a temporary file for an incoming backend file. Writing to it blocks, so don't do
    /// that on an async thread.
    ///
    /// # Errors
    /// The disk failed, or is full.
    pub fn incoming_file(&self) -> Result<IncomingFile, Fault> {
        let number = self.arrivals.fetch_add(1, Ordering::Relaxed);
        IncomingFile::begin(&*self.disk, &self.layout, number)
    }

    /// The disk space that is missing for a snapshot with this much data, if any. Blocks.
    pub(crate) fn missing_bytes(&self, data_bytes: u64) -> Option<u64> {
        let free = self.disk.free_space(&self.layout.store_dir()).ok()?;
        let needed = data_bytes.saturating_add(allowance(data_bytes));
        needed.checked_sub(free).filter(|missing| *missing > 0)
    }

    /// Blocks for [`NO_ROOM_PAUSE`], or until the room that is known to be missing has been added.
    pub(crate) fn wait_for_room(&self, data_bytes: u64) {
        let began = Instant::now();
        let is_known = self.missing_bytes(data_bytes).is_some();
        while began.elapsed() < NO_ROOM_PAUSE
            && !self.alarm.is_stopping()
            && (!is_known || self.missing_bytes(data_bytes).is_some())
        {
            std::thread::sleep(NO_SPACE_RETRY / 5);
        }
    }

    /// Stores the snapshot that `message` announces, and passes it to the replica, which installs
    /// it if it is still needed. `rows` visits every row, and returns a fault if the rows are
    /// incomplete or corrupt. Blocks until all rows are durable, so don't call it on an async
    /// thread.
    ///
    /// # Errors
    /// [`SnapshotError`].
    pub(crate) fn take(
        &self,
        message: raftpb::Message,
        form: Form,
        rows: impl FnOnce(&mut RowVisitor<'_>) -> Result<(), Fault>,
    ) -> Result<(), SnapshotError> {
        let _one = self.taking.lock().unwrap_or_else(PoisonError::into_inner);
        let mut incoming = self.begin(message)?;
        if form
            == (Form::File {
                sender: PeerVersion::EtcdWithoutV2,
            })
        {
            incoming.importer().keep_v2();
        }
        let (received, message) = self.fill(incoming, form, rows)?;

        let received = housekeeping::Input::Received(Box::new(received));
        self.apply.send(ApplyInput::Work(received));
        self.replica
            .report(Input::SnapshotReceived(Box::new(message)));
        Ok(())
    }

    fn begin(&self, message: raftpb::Message) -> Result<Incoming, SnapshotError> {
        let (reply, answer) = oneshot::channel();
        self.apply
            .send(ApplyInput::Receive(Box::new(message), reply));
        match answer.blocking_recv() {
            Ok(Ok(Some(incoming))) => Ok(incoming),
            Ok(Ok(None)) => Err(SnapshotError::Busy),
            Ok(Err(fault)) => Err(self.judge(fault)),
            Err(_) => Err(SnapshotError::Stopping),
        }
    }

    /// Reads rows on this thread and writes them on another, so that the sender waits for the
    /// slower of the two rather than for their sum.
    fn fill(
        &self,
        mut incoming: Incoming,
        form: Form,
        rows: impl FnOnce(&mut RowVisitor<'_>) -> Result<(), Fault>,
    ) -> Result<(Received, raftpb::Message), SnapshotError> {
        let (jobs, inbox) = bounded::<FlushJob>(1);
        let (done, ended) = bounded(1);
        let filled = std::thread::scope(|scope| {
            scope.spawn(move || {
                for job in inbox {
                    // The receiver is gone only if no result is needed.
                    let _ = done.send(job.run());
                }
            });
            let mut writing = Writing {
                jobs,
                ended,
                is_busy: false,
            };

            let mut refused = None;
            let came = rows(&mut |bucket, key, value| {
                let importer = incoming.importer();
                let taken = importer
                    .take(bucket, key, value)
                    .and_then(|()| writing.go_on(importer));
                match taken {
                    Ok(()) if !self.alarm.is_stopping() => ControlFlow::Continue(()),
                    Ok(()) => ControlFlow::Break(()),
                    Err(fault) => {
                        refused = Some(fault);
                        ControlFlow::Break(())
                    }
                }
            });

            let written = writing.finish(incoming.importer());
            refused.map_or(came, Err).and(written)
        });

        if let Err(fault) = filled {
            return Err(self.give_up(incoming, fault));
        }
        if self.alarm.is_stopping() {
            return Err(SnapshotError::Stopping);
        }

        // etcd keeps the row with the lineage ID even through a restore.
        if let Form::File {
            sender: PeerVersion::EtcdWithV2 | PeerVersion::EtcdWithoutV2,
        } = form
        {
            incoming.importer().forget_lineage();
        }
        incoming.finish_file().map_err(|fault| self.judge(fault))
    }

    fn give_up(&self, incoming: Incoming, fault: Fault) -> SnapshotError {
        let why = self.judge(fault);
        if let Err(fault) = incoming.abandon() {
            return self.judge(fault);
        }
        why
    }

    /// Stops this member if the fault lies with its disk rather than with the snapshot. A file that
    /// can't be read back counts as corrupted in transit.
    fn judge(&self, fault: Fault) -> SnapshotError {
        if ends_member(&fault) && fault.kind() != FaultKind::ReadFailed {
            self.alarm.raise(fault.clone());
        }
        SnapshotError::OfferError(fault)
    }
}

/// Passes the rows to the thread that writes them, one job at a time.
struct Writing {
    jobs: Sender<FlushJob>,
    ended: Receiver<Result<Flushed, Fault>>,
    is_busy: bool,
}

impl Writing {
    /// Starts the next job once a batch of rows has accumulated. Blocks on the running job only
    /// when a second batch has accumulated, which bounds the memory.
    fn go_on(&mut self, importer: &mut Importer) -> Result<(), Fault> {
        while importer.gathered() > 0 {
            if !self.is_busy {
                self.is_busy = self.jobs.send(importer.begin_flush()).is_ok();
                return Ok(());
            }

            let ended = match importer.gathered() {
                1 => self.ended.try_recv().ok(),
                _ => self.ended.recv().ok(),
            };
            let Some(ended) = ended else {
                return Ok(());
            };
            self.is_busy = false;
            importer.flushed(ended?);
        }
        Ok(())
    }

    /// Waits for the current job. The thread then ends.
    fn finish(self, importer: &mut Importer) -> Result<(), Fault> {
        if self.is_busy
            && let Ok(ended) = self.ended.recv()
        {
            importer.flushed(ended?);
        }
        Ok(())
    }
}
