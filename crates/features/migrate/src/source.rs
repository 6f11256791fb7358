//! Reads the directory of a member of etcd as that release would at its start, and changes nothing.
//!
//! Source: upstream `server/etcdserver/bootstrap.go`, before 3.6 `NewServer` in `server.go`.

use std::ops::ControlFlow;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb::InternalRaftRequest;
use proto::raftpb::{ConfChange, EntryType, HardState, Snapshot};
use state::membership::id_to_hex;
use state::version::Version;
use state::{ClusterPart, Params, ReadView};
use storage::bolt::{Entry, Reader};
use storage::datadir::Layout;
use storage::disk::Disk;
use storage::etcd::{self, log::Log, snap};
use storage::fault::{Fault, FaultKind};
use storage::wal::Identity;

use crate::distributions::Detector;
use crate::{Distribution, refusal};

/// Applied entries that stay in the log, so that a member that is a little behind needs no snapshot.
const KEPT_ENTRIES: u64 = 5_000;
const KEPT_BYTES: u64 = 16 << 20;
/// What the store adds to a record, on average.
const RECORD_OVERHEAD: u64 = 64;
/// The first files of the log and of the catalog.
const FIXED_BYTES: u64 = 4 << 20;
/// The peer URL that `etcdctl backup` of 3.5 gives to its member.
const BACKUP_URL: &str = "http://use-flag--force-new-cluster:2080";

/// A directory of etcd that can be taken over.
pub struct Source {
    pub(crate) log: Log,
    pub(crate) backend: Option<Reader>,
    pub(crate) hard_state: HardState,
    /// Members, version and v2 keys at the last entry that the backend file includes.
    pub(crate) applied: ReadView,
    /// The same at the last entry that is known to be committed.
    pub committed: ReadView,
    /// Whether `etcdctl backup` has made the directory. Its member belongs to no cluster.
    pub is_backup: bool,
    is_auth_enabled: bool,
    /// The release whose form the backend file has. `None`: one before 3.5.
    pub storage_version: Option<Version>,
}

/// The amount of work.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// Rows of the backend file.
    pub rows: u64,
    /// Of the new files, about.
    pub bytes: u64,
    /// Known only if the rows were read.
    pub distribution: Option<Distribution>,
}

/// The backend file with its small buckets, except leases and users.
#[derive(Default)]
struct Backend {
    reader: Option<Reader>,
    rows: Vec<(String, Bytes, Bytes)>,
}

impl Source {
    /// Reads all but the keys. `None`: etcd ended in its first start, before it had any data.
    ///
    /// # Errors
    /// The reason why the directory can't be taken over, and what to do.
    pub fn read(disk: &dyn Disk, layout: &Layout) -> Result<Option<Source>, Fault> {
        read(disk, layout).map_err(|fault| explained(layout, &fault))
    }

    /// The term of the last entry.
    #[must_use]
    pub fn last_term(&self) -> u64 {
        let last = self.log.term_and_bytes(self.last_index());
        last.map_or(self.applied.applied().1, |(term, _)| term)
    }

    #[must_use]
    pub fn identity(&self) -> Identity {
        self.log.identity
    }

    /// Whether a crash has cut off the last record of the log.
    #[must_use]
    pub fn is_torn(&self) -> bool {
        self.log.is_torn
    }

    #[must_use]
    pub fn last_index(&self) -> u64 {
        self.log.last_index()
    }

    /// The cluster's version, if it has one.
    #[must_use]
    pub fn version(&self) -> Option<Version> {
        self.committed.cluster_version().version
    }

    /// The cluster's version or, if it has none yet, the oldest release from 3.4 on that writes
    /// such files. etcd does not store its own release.
    ///
    /// # Errors
    /// The log can't be read.
    pub fn release(&self) -> Result<Version, Fault> {
        if let Some(version) = self.committed.cluster_version().decided() {
            return Ok(version.minor_only());
        }

        // Since 3.6 a member publishes its attributes without a v2 request.
        let mut release = self.storage_version.unwrap_or(Version::new(3, 4, 0));
        for entry in self.log.entries() {
            if let Ok(request) = InternalRaftRequest::decode(entry?.data())
                && let Some(published) = &request.cluster_member_attr_set
                && published.member_id == self.identity().member_id
                && request.v2.is_none()
            {
                release = release.max(Version::new(3, 6, 0));
            }
        }
        Ok(release.minor_only())
    }

    /// Whether the cluster runs 3.2 or 3.3. Version 3.0 means that it has not decided yet.
    #[must_use]
    pub fn is_before_3_4(&self) -> bool {
        let old = Version::new(3, 1, 0)..Version::new(3, 4, 0);
        self.version().is_some_and(|version| old.contains(&version))
    }

    /// What clients will miss after the takeover.
    #[must_use]
    pub fn warning(&self) -> Option<&'static str> {
        (self.is_auth_enabled && !self.committed.v2().is_empty()).then_some(
            "there are v2 keys, and v3 authentication is enabled. Quorate keeps these keys, but \
             serves the v2 API only while v3 authentication is disabled",
        )
    }

    /// The changes since this release of etcd that its clients may notice.
    #[must_use]
    pub fn client_changes(&self) -> Vec<&'static crate::ClientChange> {
        crate::client_changes::since(self.version(), self.is_auth_enabled)
    }

    /// The highest cluster version that an entry since the last snapshot sets.
    ///
    /// # Errors
    /// The log can't be read.
    pub fn newest_version_in_log(&self) -> Result<Option<Version>, Fault> {
        let mut newest = None;
        for entry in self.log.entries() {
            let request = InternalRaftRequest::decode(entry?.data()).ok();
            let set = request.and_then(|request| request.cluster_version_set);
            newest = newest.max(set.and_then(|set| Version::parse(&set.ver)));
        }
        Ok(newest)
    }

    /// An upper bound, without reading the backend file.
    #[must_use]
    pub fn size_max(&self) -> Size {
        let bytes = self.backend.as_ref().map_or(0, Reader::bytes);
        Size {
            rows: bytes / 256,
            bytes: bytes + bytes / 2 + self.other_bytes(),
            distribution: None,
        }
    }

    /// Reads and checks every page of the backend file.
    ///
    /// # Errors
    /// A page is corrupt.
    pub fn size(&self, layout: &Layout) -> Result<Size, Fault> {
        let (mut rows, mut bytes) = (0, self.other_bytes());
        let mut detector = Detector::default();
        if let Some(backend) = &self.backend {
            let walked = backend.for_each(|entry| {
                if let Entry::Row { bucket, key, value } = entry {
                    detector.row(bucket, key, value);
                    rows += 1;
                    bytes += value.len() as u64 + RECORD_OVERHEAD;
                }
                ControlFlow::Continue(())
            });
            walked.map_err(|fault| explained(layout, &fault))?;
        }
        Ok(Size {
            rows,
            bytes,
            distribution: detector.found(),
        })
    }

    /// Bytes of the new log, about.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        let kept = self.log_base() + 1..=self.last_index();
        let kept = kept.filter_map(|index| self.log.term_and_bytes(index));
        FIXED_BYTES / 2 + kept.map(|(_, bytes)| bytes + RECORD_OVERHEAD).sum::<u64>()
    }

    /// The index before the first entry of the new log.
    pub(crate) fn log_base(&self) -> u64 {
        let applied = self.applied.applied().0;
        // Another member would not apply them as that release has.
        if self.is_before_3_4() || self.is_backup {
            return applied;
        }
        let (mut base, mut bytes) = (applied, 0);
        while applied - base < KEPT_ENTRIES
            && let Some((_, more)) = self.log.term_and_bytes(base)
            && self.log.term_and_bytes(base - 1).is_some()
            && bytes + more <= KEPT_BYTES
        {
            (base, bytes) = (base - 1, bytes + more);
        }
        base
    }

    fn other_bytes(&self) -> u64 {
        FIXED_BYTES / 2 + self.log_bytes() + self.applied.v2().memory_bytes()
    }
}

/// Adds the remedies for corruption to the fault.
pub(crate) fn explained(layout: &Layout, fault: &Fault) -> Fault {
    let dir = layout.data_dir().display();
    let backend = etcd::backend_path(&layout.etcds_dir());
    // Faults of the store end with advice for a member of ours.
    let why = fault.message().split("; the member cannot start").next();
    let why = why.unwrap_or_default().trim_end_matches('.');
    let advice = match fault.kind() {
        FaultKind::Corrupted | FaultKind::Gap => format!(
            " If the cluster has a quorum without this member: `etcdctl member remove`, `etcdctl member add`, and start it with an \
             empty directory. Otherwise: `etcdutl snapshot restore` of a backup, or with --skip-hash-check of {} if that file is intact.",
            backend.display()
        ),
        FaultKind::Permission => " Run as the user that owns etcd's files.".to_owned(),
        _ => String::new(),
    };
    let text = format!(
        "cannot migrate the etcd data in {dir}: {why}. etcd's files are unchanged.{advice}"
    );
    Fault::new(fault.kind(), text)
}

fn read(disk: &dyn Disk, layout: &Layout) -> Result<Option<Source>, Fault> {
    let snap_dir = layout.etcds_dir();
    let mut backend = Backend::open(disk, &etcd::backend_path(&snap_dir))?;
    let Some(mut log) = Log::read(disk, &layout.wal_dir())? else {
        let has_no_more = |names: Vec<String>| names.iter().all(|name| name == "db");
        if backend.is_blank()? && disk.list(&snap_dir).is_ok_and(has_no_more) {
            return Ok(None);
        }
        let dir = layout.wal_dir();
        return Err(refusal(format!(
            "there is no WAL in {}; if etcd was started with --wal-dir, pass the same value",
            dir.display()
        )));
    };
    backend.refuse_newer()?;
    // A commit index is not always synced, but what was applied was committed.
    let commit = log.hard_state.commit().max(backend.index());
    let mut records = log.snapshots.clone();
    records.retain(|record| (1..=commit).contains(&record.index()));
    records.sort_by_key(|record| std::cmp::Reverse(record.index()));
    let mut snapshot = None;
    if !backend.has_members() {
        snapshot = newest_snapshot(disk, layout, &records, &log)?;
    }
    let is_from_backend = backend.has_members()
        || snapshot.is_none() && !records.is_empty() && backend.storage_version().is_some();
    let start = match &snapshot {
        None if is_from_backend => records.first().map_or((0, 0), |r| (r.index(), r.term())),
        None => (0, 0),
        Some(Snapshot { metadata, .. }) => {
            metadata.as_ref().map_or((0, 0), |m| (m.index(), m.term()))
        }
    };
    log.begin_after(start.0, start.1)?;
    let commit = commit.min(log.last_index()).max(start.0);
    let mut part = ClusterPart::of_snapshot(snapshot.as_ref())?;
    let is_backup = !is_from_backend && is_backup(&log, &part.view())?;
    if backend.index() < start.0 && !is_backup {
        let path = etcd::received_backend_path(&snap_dir, start.0);
        let received = Backend::open(disk, &path)?;
        if received.reader.is_none() {
            return Err(gap(format!(
                "the backend file ends at entry {}, the snapshot at {}, and {} is missing",
                backend.index(),
                start.0,
                path.display()
            )));
        }
        received.refuse_newer()?;
        backend = received;
    }
    let applied = match backend.index().max(start.0) {
        // 3.2 leaves the backend file out of a backup, so later changes of its keys lack the earlier ones.
        _ if is_backup && backend.reader.is_none() && start.0 > 0 => commit,
        // A backup may have fewer entries than its original.
        index if is_backup => index.min(log.last_index()),
        index => index,
    };
    if applied > log.last_index() {
        let last = log.last_index();
        return Err(gap(format!(
            "the backend file includes entry {applied}, but the log ends at {last}"
        )));
    }
    let term_of = |index| log.term_and_bytes(index).map_or(start.1, |(term, _)| term);
    if is_from_backend {
        let mut conf_state = records
            .first()
            .and_then(|record| record.conf_state.as_ref());
        for index in start.0 + 1..=applied {
            if log.entry(index)?.r#type() != EntryType::EntryNormal {
                conf_state = None;
            }
        }
        part = ClusterPart::of_backend(&backend.rows, (applied, term_of(applied)), conf_state)?;
    }
    let mut follow = |to: u64| {
        for index in part.view().applied().0 + 1..=to {
            part.follow(&log.entry(index)?)?;
        }
        let view = part.view();
        assert_eq!(view.applied().0, to, "a view never goes back");
        Ok::<_, Fault>(view)
    };
    let commit = commit.max(applied);
    assert!(start.0 <= applied, "the data includes the snapshot");
    assert!(commit <= log.last_index(), "committed entries are known");
    let (applied, committed) = (follow(applied)?, follow(commit)?);
    refuse_removed(log.identity, &committed)?;
    check_terms(&log, commit, term_of(commit))?;
    let mut hard_state = HardState {
        commit: Some(commit),
        ..log.hard_state
    };
    // A crash came between entries and their term. The member has not voted in that one.
    let last_term = term_of(log.last_index());
    if hard_state.term() < last_term {
        (hard_state.term, hard_state.vote) = (Some(last_term), Some(0));
    }
    let has_term = backend.get("meta", "term").is_some();
    Ok(Some(Source {
        is_auth_enabled: backend.get("auth", "authEnabled") == Some(&[1]),
        storage_version: (backend.storage_version().or(Some(Version::new(3, 5, 0))))
            .filter(|_| has_term),
        log,
        backend: backend.reader,
        hard_state,
        applied,
        committed,
        is_backup,
    }))
}

/// The newest intact snapshot. Fails if a corrupt one is needed.
fn newest_snapshot(
    disk: &dyn Disk,
    layout: &Layout,
    records: &[proto::walpb::Snapshot],
    log: &Log,
) -> Result<Option<Snapshot>, Fault> {
    let mut corruption = None;
    let mut found = None;
    for record in records {
        match snap::read(disk, &layout.etcds_dir(), record.index(), record.term()) {
            Ok(None) => {}
            Ok(Some(snapshot)) => {
                found = Some((record.index(), snapshot));
                break;
            }
            Err(fault) if fault.kind() == FaultKind::Corrupted => {
                corruption = corruption.or(Some(fault))
            }
            Err(fault) => return Err(fault),
        }
    }
    let next = found.as_ref().map_or(0, |(index, _)| *index) + 1;
    match corruption {
        Some(fault) if log.term_and_bytes(next).is_none() => Err(fault),
        _ => Ok(found.map(|(_, snapshot)| snapshot)),
    }
}

/// Whether `etcdctl backup` has made the directory, and nobody has started on it. Up to 3.4 it makes
/// new ids. 3.5 keeps them, and replaces all members and their changes.
fn is_backup(log: &Log, at_snapshot: &ReadView) -> Result<bool, Fault> {
    let (me, members) = (log.identity.member_id, &at_snapshot.members().members);
    let is_marked = log.identity.is_of_backup()
        || members
            .values()
            .any(|member| member.peer_urls() == [BACKUP_URL])
        || log.term_and_bytes(1).is_some() && log.entry(1)?.r#type() == EntryType::EntryNormal;
    if !is_marked || members.contains_key(&me) {
        return Ok(false);
    }
    for entry in log.entries() {
        let entry = entry?;
        let is_own = |change: ConfChange| change.node_id() == me;
        if entry.r#type() == EntryType::EntryConfChange
            && ConfChange::decode(entry.data()).is_ok_and(is_own)
        {
            return Ok(false);
        }
    }
    Ok(true)
}

fn refuse_removed(identity: Identity, view: &ReadView) -> Result<(), Fault> {
    if !view.members().removed.contains(&identity.member_id) {
        return Ok(());
    }
    let id = id_to_hex(identity.member_id);
    let text = format!(
        "the member has been permanently removed from the cluster (member {id}); add a new one with `etcdctl member add`, and start it \
         with an empty directory"
    );
    Err(Fault::new(FaultKind::Identity, text))
}

/// Checks the entries behind the committed ones. Those up to there were checked when they were applied.
fn check_terms(log: &Log, commit: u64, mut term: u64) -> Result<(), Fault> {
    for index in commit + 1..=log.last_index() {
        let (next, _) = log.term_and_bytes(index).expect("the log has the entry");
        if next < term {
            let text = format!("entry {index} of the log has term {next}, after {term}");
            return Err(Fault::new(FaultKind::Corrupted, text));
        }
        term = next;
    }
    Ok(())
}

fn gap(text: String) -> Fault {
    Fault::new(FaultKind::Gap, text)
}

impl Backend {
    fn open(disk: &dyn Disk, path: &std::path::Path) -> Result<Backend, Fault> {
        let Some(reader) = etcd::open_backend(disk, path)? else {
            return Ok(Backend::default());
        };
        let mut rows = Vec::new();
        let small = ["auth", "cluster", "members", "members_removed", "meta"];
        let is_small = |bucket: &[u8]| small.iter().any(|name| name.as_bytes() == bucket);
        reader.for_each_in(&is_small, &mut |entry| {
            if let Entry::Row { bucket, key, value } = entry {
                let [key, value] = [key, value].map(Bytes::copy_from_slice);
                rows.push((String::from_utf8_lossy(bucket).into_owned(), key, value));
            }
            ControlFlow::Continue(())
        })?;
        let reader = Some(reader);
        Ok(Backend { reader, rows })
    }

    fn get(&self, bucket: &str, key: &str) -> Option<&[u8]> {
        let mut rows = self.rows.iter();
        let row = rows.find(|row| row.0 == bucket && row.1 == key)?;
        Some(&row.2)
    }

    /// The last entry that it includes.
    fn index(&self) -> u64 {
        let index = self.get("meta", "consistent_index");
        let index = index.and_then(|index| index.try_into().ok());
        index.map_or(0, u64::from_be_bytes)
    }

    fn version(&self, bucket: &str, key: &str) -> Option<Version> {
        Version::parse(std::str::from_utf8(self.get(bucket, key)?).ok()?)
    }

    fn storage_version(&self) -> Option<Version> {
        self.version("meta", "storageVersion")
    }

    /// Whether its members count, and not those of the v2 store.
    fn has_members(&self) -> bool {
        self.version("cluster", "clusterVersion") >= Some(Version::new(3, 6, 0))
    }

    /// Whether no entry has changed it.
    fn is_blank(&self) -> Result<bool, Fault> {
        let mut is_blank = self.index() == 0;
        if let Some(reader) = &self.reader {
            let is_data = |bucket: &[u8]| ![&b"meta"[..], b"auth"].contains(&bucket);
            reader.for_each_in(&is_data, &mut |entry| match entry {
                Entry::Bucket(_) => ControlFlow::Continue(()),
                Entry::Row { .. } => {
                    is_blank = false;
                    ControlFlow::Break(())
                }
            })?;
        }
        Ok(is_blank)
    }

    fn refuse_newer(&self) -> Result<(), Fault> {
        let own = Params::default().version.minor_only();
        let found = self.storage_version();
        match found.max(self.version("cluster", "clusterVersion")) {
            Some(found) if found.minor_only() > own => {
                let [found, own] = [found, own].map(|v| format!("{}.{}", v.major, v.minor));
                Err(refusal(format!(
                    "it was written by etcd {found}, but this release supports up to {own}; use a newer \
                     Quorate, or downgrade the cluster with `etcdctl downgrade enable {own}` first"
                )))
            }
            _ => Ok(()),
        }
    }
}
