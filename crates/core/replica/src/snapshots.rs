//! Snapshots between members: sends the rows of a state to a member that fell behind, and receives
//! them there.
//!
//! ```text
//! sender    raft finds that the follower needs entries that are cut --> SendSnapshot
//!           --> Outgoing: rows of a pinned view, slice by slice
//! receiver  Incoming: segments beside the live ones, durable --> SnapshotReceived
//!           --> raft accepts the snapshot, or not --> InstallSnapshot
//!           --> one commit of the catalog names the new segments --> Installed
//!           --> the log restarts behind the snapshot (its marker) --> raft resumes
//! ```
//! The rows are durable before raft sees the snapshot, so raft waits for one commit only. Catalog
//! and log are two files: if a crash separates the commit from the marker, the next start completes
//! it ([`crate::boot`]). The next checkpoint removes rows that were never committed.
//!
//! This module does not send. The caller carries the rows in any form (the server: a backend file,
//! as etcd does, or rows; the simulator: rows) and may lose them. Then the sender reports the
//! failure, and raft tries again.

use bytes::Bytes;
use proto::raftpb;
use state::{Importer, ReadView, RowWalk, State, membership, v2};
use storage::checkpoint::CheckpointJob;
use storage::fault::{Fault, FaultKind};

/// Index of the last entry of the snapshot that `message` announces.
pub fn index_of(message: &raftpb::Message) -> u64 {
    let metadata = message.snapshot.as_ref().and_then(|s| s.metadata.as_ref());
    metadata.map_or(0, |metadata| metadata.index())
}

/// A snapshot that is being sent. It holds its view, and so the files of that view.
pub struct Outgoing {
    message: raftpb::Message,
    walk: RowWalk,
    rows: u64,
    is_done: bool,
}

impl Outgoing {
    /// Starts a snapshot of `view`, which must be at least as new as the position in `message`.
    /// The last published view always is.
    pub fn new(view: ReadView, message: raftpb::Message) -> Outgoing {
        Outgoing {
            message: announcement(&view, message, true),
            walk: RowWalk::new(view),
            rows: 0,
            is_done: false,
        }
    }

    /// The complete message that announces the snapshot.
    pub fn message(&self) -> &raftpb::Message {
        &self.message
    }

    /// Visits the next rows (bucket, key, value), about `bytes_max` bytes and at least one row.
    /// Returns false if no row was left.
    ///
    /// # Errors
    /// A fault, if a record cannot be read: this member must stop.
    pub fn rows(
        &mut self,
        bytes_max: usize,
        mut visit: impl FnMut(&'static str, &[u8], &[u8]),
    ) -> Result<bool, Fault> {
        if self.is_done {
            return Ok(false);
        }
        let before = self.rows;
        let rows = &mut self.rows;
        let more = self.walk.visit(bytes_max, |bucket, key, value| {
            *rows += 1;
            visit(bucket, key, value);
        })?;
        assert!(
            !more || self.rows > before,
            "an empty slice would end the snapshot"
        );
        self.is_done = !more;
        Ok(self.rows > before)
    }

    /// Number of rows visited so far. At the end the receiver must have as many.
    pub fn count(&self) -> u64 {
        self.rows
    }
}

/// Completes raft's `message` to the receiver for a snapshot of `view`. The view must be at least
/// as new as the position in `message`; the last published view always is. Adds the v2 store, which
/// older etcds need. It contains the keys of the v2 API, unless the receiver `gets_all_rows`
/// ([`ReadView::all_rows`]).
pub fn announcement(
    view: &ReadView,
    mut message: raftpb::Message,
    gets_all_rows: bool,
) -> raftpb::Message {
    let (index, term) = view.applied();
    let promised = position(&message);
    assert!(
        (index, term) >= promised,
        "a snapshot of {promised:?} was promised, the view is at {index}"
    );

    let version = view.cluster_version().version.map(|v| v.to_string());
    let v2 = if gets_all_rows {
        &v2::View::default()
    } else {
        view.v2()
    };
    let members = membership::v2_store(view.members(), version.as_deref(), v2);
    message.snapshot = Some(raftpb::Snapshot {
        data: Some(members.into()),
        metadata: Some(raftpb::SnapshotMetadata {
            conf_state: Some(view.members().conf_state()),
            index: Some(index),
            term: Some(term),
        }),
    });
    message
}

/// A snapshot that is being received. There is one at a time: the next announcement replaces it.
pub struct Incoming {
    message: raftpb::Message,
    importer: Importer,
    rows: u64,
}

/// A received snapshot whose rows are durable, beside the store that it may replace.
pub struct Received {
    pub(crate) state: State,
    pub(crate) job: CheckpointJob,
}

impl Incoming {
    /// Starts to receive the snapshot that `message` announces, beside the files of the current
    /// state.
    ///
    /// # Errors
    /// A fault, if the directory cannot be used.
    pub(crate) fn begin(message: raftpb::Message, state: &State) -> Result<Incoming, Fault> {
        Ok(Incoming {
            message,
            importer: Importer::beside(state)?,
            rows: 0,
        })
    }

    /// Adds the next row.
    ///
    /// # Errors
    /// A fault; [`ends_member`] says whether this member must stop. Only [`Incoming::abandon`] may
    /// follow.
    pub fn row(&mut self, bucket: &str, key: &[u8], value: Bytes) -> Result<(), Fault> {
        self.rows += 1;
        self.importer.row(bucket, key, value)
    }

    /// The importer of the rows, for a caller that writes them on another thread. It calls
    /// [`Importer::take`] instead of [`Incoming::row`]. At the end no job of
    /// [`Importer::begin_flush`] may be running.
    pub fn importer(&mut self) -> &mut Importer {
        &mut self.importer
    }

    /// Makes all `count` rows durable. The returned message is for
    /// [`crate::Input::SnapshotReceived`].
    ///
    /// # Errors
    /// A fault; [`ends_member`] says whether this member must stop. The first checkpoint after a
    /// restart removes the files.
    pub fn finish(self, count: u64) -> Result<(Received, raftpb::Message), Fault> {
        if self.rows != count {
            let what = format!(
                "the sender announced {count} rows, but {} arrived",
                self.rows
            );
            return self.refuse(&what);
        }
        self.finish_file()
    }

    /// Like [`Incoming::finish`], for the rows of a backend file. It needs no row count, because
    /// the file itself shows whether it is complete.
    /// Files of older etcds are completed from the message: see [`Importer::complete`].
    ///
    /// # Errors
    /// As [`Incoming::finish`].
    pub fn finish_file(mut self) -> Result<(Received, raftpb::Message), Fault> {
        let promised = position(&self.message);
        let announced = self.message.snapshot.clone().unwrap_or_default();
        if let Err(error) = self.importer.complete(&announced) {
            return self.refuse(&format!("its member list is invalid: {error}"));
        }
        let applied = self.importer.applied();
        if applied != promised || promised.0 == 0 {
            return self.refuse(&format!("it is at entry {applied:?}"));
        }

        self.importer.flush()?;
        let (state, job) = self.importer.finish()?;
        assert_eq!((state.applied(), job.applied()), (promised, promised));
        let received = Received {
            state,
            job: job.replacing_log(),
        };
        Ok((received, self.message))
    }

    fn refuse(self, what: &str) -> Result<(Received, raftpb::Message), Fault> {
        let promised = position(&self.message);
        self.importer.abandon()?;
        Err(Fault::new(
            FaultKind::Format,
            format!(
                "a snapshot of entry {promised:?} was announced, but {what}; it is not used, and the leader sends another."
            ),
        ))
    }

    /// Gives up, and removes the files written so far.
    ///
    /// # Errors
    /// A fault, if the disk fails: this member must stop.
    pub fn abandon(self) -> Result<(), Fault> {
        self.importer.abandon()
    }
}

impl Received {
    /// Removes a snapshot that raft has not accepted.
    ///
    /// # Errors
    /// A fault, if the disk fails: this member must stop.
    pub fn discard(self) -> Result<(), Fault> {
        self.state.discard()
    }
}

/// Whether a fault while receiving a snapshot is this member's own, so that it must stop. Otherwise
/// the snapshot was bad or the disk had no room for it. The sender gets a failure, and this member
/// goes on without the snapshot.
pub fn ends_member(fault: &Fault) -> bool {
    !matches!(
        fault.kind(),
        FaultKind::NoSpace | FaultKind::Format | FaultKind::Corrupted | FaultKind::Gap
    )
}

/// Index and term of the last entry in an announced snapshot.
pub(crate) fn position(message: &raftpb::Message) -> (u64, u64) {
    let metadata = message
        .snapshot
        .as_ref()
        .and_then(|snapshot| snapshot.metadata.as_ref());
    metadata.map_or((0, 0), |metadata| (metadata.index(), metadata.term()))
}
