//! etcd's log and snapshots by its rules. The suite `migration` has files of real etcd.

use std::path::Path;

use prost::Message as _;
use proto::etcdserverpb::Metadata;
use proto::raftpb::{Entry, HardState, Snapshot, SnapshotMetadata};
use proto::walpb;

use super::log::{Encoder, Log};
use super::*;
use crate::disk::MemDisk;
use crate::wal::segment_name;

/// The head of a file that continues the checksum `crc`.
fn head(crc: u32) -> Encoder {
    let mut file = Encoder {
        bytes: Vec::new(),
        crc,
    };
    file.record(4, Vec::new());
    let metadata = Metadata {
        node_id: Some(1),
        cluster_id: Some(7),
    };
    file.record(1, metadata.encode_to_vec());
    file
}

impl Encoder {
    fn entries(&mut self, term: u64, indexes: impl IntoIterator<Item = u64>) -> &mut Self {
        for index in indexes {
            let entry = Entry {
                term: Some(term),
                index: Some(index),
                data: Some(vec![1; 700].into()),
                ..Entry::default()
            };
            self.record(2, entry.encode_to_vec());
        }
        self
    }

    fn commit(&mut self, commit: u64) -> &mut Self {
        let state = HardState {
            term: Some(5),
            vote: Some(1),
            commit: Some(commit),
        };
        self.record(3, state.encode_to_vec());
        self
    }

    fn snapshot(&mut self, index: u64) -> &mut Self {
        let snapshot = walpb::Snapshot {
            index: Some(index),
            ..Default::default()
        };
        self.record(5, snapshot.encode_to_vec());
        self
    }
}

fn read(files: &[(u64, &[u8])]) -> Result<Log, Fault> {
    let (disk, dir) = (MemDisk::new(), Path::new("wal"));
    disk.create_dir_all(dir).unwrap();
    for (sequence, bytes) in files {
        write_new(&disk, &dir.join(segment_name(*sequence, 0)), bytes).unwrap();
    }
    Log::read(&disk, dir).map(|log| log.expect("there are files"))
}

fn terms(log: &Log) -> Vec<(u64, u64)> {
    let entries = log.entries().map(Result::unwrap);
    entries.map(|entry| (entry.index(), entry.term())).collect()
}

#[test]
fn an_entry_replaces_those_from_its_index_on_also_in_an_earlier_file() {
    let mut first = head(77);
    first.entries(1, 1..=4).commit(2);
    let mut second = head(first.crc);
    second.entries(2, [3]);
    let log = read(&[(8, &first.bytes), (9, &second.bytes)]).unwrap();
    assert_eq!(terms(&log), [(1, 1), (2, 1), (3, 2)]);
    assert_eq!((log.identity.member_id, log.hard_state.commit()), (1, 2));

    let kind = |files: &[(u64, &[u8])]| read(files).err().map(|fault| fault.kind());
    assert_eq!(
        kind(&[(8, &first.bytes), (10, &second.bytes)]),
        Some(FaultKind::Gap)
    );
    assert_eq!(
        kind(&[(8, &first.bytes), (9, &head(1).bytes)]),
        Some(FaultKind::Corrupted)
    );
}

#[test]
fn only_the_end_of_the_last_file_may_be_torn() {
    let mut file = head(0);
    let whole = file.entries(1, 1..=2).commit(2).bytes.len();
    file.entries(1, [3]);
    let mut zeroed = file.bytes.clone();
    zeroed[(whole + 8).next_multiple_of(512)..].fill(0);
    let cuts = (whole + 1..file.bytes.len()).map(|len| &file.bytes[..len]);
    for torn in cuts.chain([&zeroed[..]]) {
        let log = read(&[(0, torn)]).unwrap();
        assert_eq!((log.last_index(), log.is_torn), (2, true));
        assert!(read(&[(0, torn), (1, &head(file.crc).bytes)]).is_err());
    }
    let mut flipped = file.bytes.clone();
    flipped[whole + 100] ^= 2;
    assert!(read(&[(0, &flipped)]).is_err());
}

#[test]
fn a_snapshot_ends_the_entries_before_it_and_older_ones_behind_it() {
    let mut file = head(0);
    file.entries(1, 1..=6).commit(2).snapshot(4).commit(4);
    let mut log = read(&[(0, &file.bytes)]).unwrap();
    log.begin_after(4, 3).unwrap();
    assert_eq!((terms(&log), log.last_index()), (vec![], 4));

    file.snapshot(20).commit(20).entries(4, 21..=22);
    let mut log = read(&[(0, &file.bytes)]).unwrap();
    assert_eq!(log.begin_after(4, 3).unwrap_err().kind(), FaultKind::Gap);
    log.begin_after(20, 4).unwrap();
    assert_eq!(terms(&log), [(21, 4), (22, 4)]);
}

#[test]
fn the_commit_index_of_a_snapshot_that_was_never_saved_does_not_commit_the_log() {
    let mut file = head(0);
    file.entries(1, 1..=6).commit(2).commit(20);
    assert_eq!(read(&[(0, &file.bytes)]).unwrap().hard_state.commit(), 2);
    file.snapshot(20);
    assert_eq!(read(&[(0, &file.bytes)]).unwrap().hard_state.commit(), 20);
}

#[test]
fn changed_logs_of_etcd_never_panic() {
    let mut file = head(0);
    file.snapshot(0).entries(1, 1..=2).commit(1).snapshot(1);
    let check = |bytes: &[u8]| {
        if let Ok(mut log) = read(&[(0, bytes)]) {
            let _ = log.begin_after(log.snapshots.last().map_or(0, |s| s.index()), 1);
            assert!(log.entries().all(|entry| entry.is_ok()));
        }
    };
    fuzz::target(
        "etcd-log",
        &[&file.bytes, &[2, 4, 16, 1, 24, 9, 3, 2, 24, 1]],
        |bytes| {
            check(bytes);
            // The same as records with right checksums: type, length, data.
            let (mut file, mut rest) = (head(0), bytes);
            while let [kind, len, more @ ..] = rest {
                let (data, more) = more.split_at(more.len().min((*len).into()));
                file.record(i64::from(kind % 6), data.to_vec());
                rest = more;
            }
            check(&file.bytes);
        },
    );
}

#[test]
fn changed_snapshots_of_etcd_are_refused_or_the_same() {
    let snapshot = Snapshot {
        data: Some("{}".into()),
        metadata: Some(SnapshotMetadata {
            index: Some(9),
            term: Some(2),
            conf_state: None,
        }),
    };
    let (disk, dir) = (MemDisk::new(), Path::new("."));
    snap::write(&disk, dir, &snapshot).unwrap();
    assert_eq!(snap::read(&disk, dir, 9, 2), Ok(Some(snapshot.clone())));
    assert_eq!(snap::read(&disk, dir, 8, 2), Ok(None));
    let name = &disk.list(dir).unwrap()[0];
    let mut intact = [0; 100];
    let len = disk
        .open(Path::new(name), Open::Read)
        .unwrap()
        .read_at(0, &mut intact)
        .unwrap();
    for bit in 0..len * 8 {
        let mut flipped = intact[..len].to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let read = snap::decode(flipped.into());
        assert!(read.is_err() || read.as_ref() == Ok(&snapshot), "bit {bit}");
    }
    fuzz::target("etcd-snap", &[&intact[..len]], |bytes| {
        let _ = snap::decode(bytes.to_vec().into());
    });
}
