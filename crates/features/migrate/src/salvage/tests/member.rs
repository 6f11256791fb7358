//! A member on a disk in memory, which remembers its data after each entry, and its requests.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::KeyValue;
use proto::raftpb::{Entry, HardState};
use state::{Params, ReadView, State, bootstrap, membership};
use storage::catalog::Catalog;
use storage::datadir::Layout;
use storage::disk::{self, Disk, MemDisk, Open};
use storage::fault::Fault;
use storage::segments::SegmentsOptions;
use storage::wal::{self, Batch, Identity, Marker, Wal};

use crate::{Report, Salvaged, salvage};

/// What clients can read at the newest revision. A view would keep replaced files on the disk.
pub(super) struct Data {
    pub pairs: BTreeMap<Bytes, KeyValue>,
    pub leases: BTreeSet<i64>,
    pub revision: i64,
    pub v2_value: Option<Vec<u8>>,
}

impl Data {
    pub(super) fn of(view: &ReadView) -> Data {
        Data {
            pairs: pairs(view),
            leases: view.leases().all().map(|(id, _)| id).collect(),
            revision: view.revision(),
            v2_value: view.v2().value(V2_KEY.as_bytes()).map(<[u8]>::to_vec),
        }
    }
}

pub(super) const V2_KEY: &str = "/1/key";

pub(super) struct Member {
    pub disk: MemDisk,
    pub layout: Layout,
    pub state: State,
    /// The data after each entry, by its index.
    pub history: BTreeMap<u64, Data>,
    /// For each batch: the file and the offset of its end, and its last index.
    pub batches: Vec<(PathBuf, u64, u64)>,
    catalog: Catalog,
    wal: Wal,
    term: u64,
    /// The index of the previous checkpoint, up to which the next one releases the log.
    checkpointed: u64,
}

impl Member {
    pub(super) fn new(segment_bytes: u64, voters: u64) -> Member {
        let disk = MemDisk::new();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let layout = Layout::new("data", None);
        let identity = Identity {
            cluster_id: 0xc1,
            member_id: 1,
        };
        let sizes = wal::Options::with_segment_bytes(8192, 8192);
        let mut wal = Wal::create(shared.clone(), &layout.wal_dir(), sizes, identity).unwrap();
        let members = Vec::from_iter((1..=voters).map(|id| membership::Member {
            id,
            peer_urls: Some(vec![format!("http://m{id}:2380")]),
            ..Default::default()
        }));
        bootstrap::write_log(&mut wal, &members).unwrap();

        let options = SegmentsOptions {
            segment_bytes,
            salt: 1,
            ..SegmentsOptions::default()
        };
        let (catalog, _) = Catalog::open(shared.clone(), layout.store_dir()).unwrap();
        let state = State::create(Params::default(), shared, layout.store_dir(), options).unwrap();
        let first_entries = wal::read(&disk, &layout.wal_dir()).unwrap().entries;
        let mut member = Member {
            disk,
            layout,
            history: BTreeMap::from([(0, Data::of(&state.view()))]),
            state,
            batches: Vec::new(),
            catalog,
            wal,
            term: 2,
            checkpointed: 0,
        };
        member.apply(&first_entries);
        member
    }

    pub(super) fn write(&mut self, request: Request) {
        self.request(&raft(request));
    }

    pub(super) fn request(&mut self, request: &pb::InternalRaftRequest) {
        let entries = [self.entry(request)];
        self.append(None, &entries);
        self.apply(&entries);
    }

    /// Logs an entry that the leader of the next term replaces.
    pub(super) fn propose_in_vain(&mut self, request: Request) {
        self.append(None, &[self.entry(&raft(request))]);
        self.term += 1;
    }

    /// Stores the commit index, which otherwise lags by one entry.
    pub(super) fn commit(&mut self) {
        self.append(None, &[]);
    }

    /// Compacts, and marks up to `budget` records as dead.
    pub(super) fn compact(&mut self, revision: i64, budget: usize) {
        self.request(&pb::InternalRaftRequest {
            compaction: Some(pb::CompactionRequest {
                revision,
                physical: false,
            }),
            ..Default::default()
        });
        self.state.maintain(budget);
        // Until it has run, the job keeps replaced files on the disk.
        while let Some(job) = self.state.hash_job() {
            self.state.hashed(&job.run().unwrap());
        }
    }

    pub(super) fn checkpoint(&mut self) {
        let done = self.state.checkpoint().run(&mut self.catalog).unwrap();
        let (index, term) = done.applied;
        self.state.checkpointed(done);

        let marker = Marker {
            index,
            term,
            conf_state: self.state.view().members().conf_state(),
            restart: false,
        };
        self.append(Some(&marker), &[]);
        self.wal.release(self.checkpointed).unwrap();
        self.checkpointed = index;
    }

    /// Rewrites the segments whose live share is at most this.
    pub(super) fn rewrite(&mut self, live_share_max: f64) {
        while let Some(job) = self.state.rewrite(live_share_max) {
            self.state.rewritten(job.run().unwrap());
        }
        self.checkpoint();
    }

    /// Compresses the sealed segments.
    pub(super) fn pack(&mut self) {
        while let Some(job) = self.state.pack(u64::MAX) {
            self.state.rewritten(job.run().unwrap());
        }
        self.state.tend();
        self.checkpoint();
    }

    pub(super) fn salvage(&self) -> Result<Salvaged, Fault> {
        let disk: Arc<dyn Disk> = Arc::new(self.disk.fork());
        salvage(&disk, &self.layout, Path::new("scratch"))
    }

    /// The salvaged keys as `KEY=VALUE`, and the report.
    pub(super) fn salvaged(&self) -> (Vec<String>, Report) {
        let Salvaged { state, report } = self.salvage().unwrap();
        let pairs = pairs(&state.view()).into_values();
        let text = |kv: KeyValue| format!("{}={}", kv.key.escape_ascii(), kv.value.escape_ascii());
        (pairs.map(text).collect(), report)
    }

    /// The files whose names have this part, in order.
    pub(super) fn files(&self, part: &str) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for dir in [self.layout.store_dir(), self.layout.wal_dir()] {
            let names = self.disk.list(&dir).unwrap().into_iter();
            paths.extend(
                names
                    .filter(|name| name.contains(part))
                    .map(|name| dir.join(name)),
            );
        }
        paths.sort();
        paths
    }

    pub(super) fn len(&self, path: &Path) -> u64 {
        self.disk.open(path, Open::Read).unwrap().len().unwrap()
    }

    /// The file and the offset of the next record of the log.
    pub(super) fn log_end(&self) -> (PathBuf, u64) {
        let path = self.files(".wal").pop().unwrap();
        let end = self.len(&path) - self.wal.space().active_bytes;
        (path, end)
    }

    /// The first place of `text` in a file whose name has `part`.
    pub(super) fn find(&self, part: &str, text: &str) -> (PathBuf, u64) {
        let found = self.files(part).into_iter().find_map(|path| {
            let mut content = vec![0; self.len(&path) as usize];
            let file = self.disk.open(&path, Open::Read).unwrap();
            disk::read_exact_at(&*file, 0, &mut content).unwrap();
            let at = (content.windows(text.len())).position(|found| found == text.as_bytes())?;
            Some((path, at as u64))
        });
        found.expect(text)
    }

    pub(super) fn flip(&self, part: &str, text: &str) {
        let (path, offset) = self.find(part, text);
        assert!(self.disk.flip_bit(&path, offset, 2));
    }

    pub(super) fn zero(&self, part: &str, text: &str) {
        let (path, offset) = self.find(part, text);
        self.overwrite(&path, offset, &vec![0; text.len()]);
    }

    pub(super) fn overwrite(&self, path: &Path, offset: u64, bytes: &[u8]) {
        let file = self.disk.open(path, Open::Write).unwrap();
        file.write_at(offset, bytes).unwrap();
    }

    pub(super) fn truncate(&self, path: &Path, bytes: u64) {
        let file = self.disk.open(path, Open::Write).unwrap();
        file.set_len(bytes).unwrap();
    }

    fn entry(&self, request: &pb::InternalRaftRequest) -> Entry {
        Entry {
            term: Some(self.term),
            index: Some(self.state.applied().0 + 1),
            data: Some(request.encode_to_vec().into()),
            ..Entry::default()
        }
    }

    fn append(&mut self, marker: Option<&Marker>, entries: &[Entry]) {
        let hard_state = HardState {
            term: Some(self.term),
            vote: Some(1),
            commit: Some(self.state.applied().0),
        };
        let batch = Batch {
            hard_state: Some(&hard_state),
            marker,
            entries,
            sync: true,
        };
        self.wal.append(&batch).unwrap();
        let (path, end) = self.log_end();
        self.batches.push((path, end, self.wal.last_index()));
    }

    fn apply(&mut self, entries: &[Entry]) {
        for entry in entries {
            self.state.apply(entry).unwrap();
            self.history
                .insert(entry.index(), Data::of(&self.state.view()));
        }
    }
}

/// All keys of a view.
fn pairs(view: &ReadView) -> BTreeMap<Bytes, KeyValue> {
    let all = pb::RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..Default::default()
    };
    let kvs = view.range(&all).unwrap().kvs.into_iter();
    let pairs = kvs.map(|kv| KeyValue::decode(kv).unwrap());
    pairs.map(|pair| (pair.key.clone(), pair)).collect()
}

pub(super) fn raft(request: Request) -> pb::InternalRaftRequest {
    let mut raft = pb::InternalRaftRequest::default();
    match request {
        Request::RequestRange(request) => raft.range = Some(request),
        Request::RequestPut(request) => raft.put = Some(request),
        Request::RequestDeleteRange(request) => raft.delete_range = Some(request),
        Request::RequestTxn(request) => raft.txn = Some(request),
    }
    raft
}

pub(super) fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

pub(super) fn put(key: &str, value: &str, lease: i64) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: bytes(key),
        value: bytes(value),
        lease,
        ..Default::default()
    })
}

pub(super) fn put_keeping_value(key: &str) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: bytes(key),
        ignore_value: true,
        ..Default::default()
    })
}

pub(super) fn delete(key: &str, range_end: &str) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key: bytes(key),
        range_end: bytes(range_end),
        ..Default::default()
    })
}

/// Compares for equality.
pub(super) fn compare(key: &str, wanted: TargetUnion) -> pb::Compare {
    let target = match wanted {
        TargetUnion::Version(_) => CompareTarget::Version,
        TargetUnion::CreateRevision(_) => CompareTarget::Create,
        TargetUnion::ModRevision(_) => CompareTarget::Mod,
        TargetUnion::Value(_) => CompareTarget::Value,
        TargetUnion::Lease(_) => CompareTarget::Lease,
    };
    pb::Compare {
        key: bytes(key),
        target: target as i32,
        target_union: Some(wanted),
        ..Default::default()
    }
}

pub(super) fn txn(
    compare: impl IntoIterator<Item = pb::Compare>,
    success: impl IntoIterator<Item = Request>,
    failure: impl IntoIterator<Item = Request>,
) -> Request {
    let op = |request| pb::RequestOp {
        request: Some(request),
    };
    Request::RequestTxn(pb::TxnRequest {
        compare: compare.into_iter().collect(),
        success: success.into_iter().map(op).collect(),
        failure: failure.into_iter().map(op).collect(),
    })
}
