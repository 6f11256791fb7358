//! A corrupt log is salvaged only if nothing is lost, and its replacement survives any crash.

use std::path::Path;
use std::sync::Arc;

use proto::raftpb::{Entry, HardState};

use crate::disk::enumerate::{Limits, crash_states};
use crate::disk::{Disk as _, MemDisk};
use crate::wal::{self, Batch, Identity, Marker, Options, Salvaged, Wal};

const IDENTITY: Identity = Identity {
    cluster_id: 1,
    member_id: 2,
};
const APPLIED: u64 = 30;

fn dir() -> &'static Path {
    Path::new("wal")
}

fn options() -> Options {
    Options::with_segment_bytes(4_096, 4_096)
}

/// A log of several segments in which terms rise and entries are overwritten, and all that matters of it.
fn log() -> (MemDisk, Salvaged) {
    let disk = MemDisk::new();
    let mut wal = Wal::create(Arc::new(disk.clone()), dir(), options(), IDENTITY).unwrap();
    for step in 1..=40 {
        let hard_state = HardState {
            term: Some(step),
            vote: Some(step % 3),
            commit: Some(step - 1),
        };
        let entry = |index| Entry {
            index: Some(index),
            term: Some(step),
            data: Some(vec![step as u8; 50].into()),
            ..Entry::default()
        };
        let entries = &[entry(step), entry(step + 1)];
        wal.append(&Batch {
            hard_state: Some(&hard_state),
            entries,
            sync: true,
            marker: None,
        })
        .unwrap();
    }
    let mut whole = wal::read(&disk, dir()).unwrap();
    let entries = whole.entries.split_off(APPLIED as usize);
    (
        disk,
        Salvaged {
            hard_state: whole.hard_state,
            entries,
        },
    )
}

#[test]
fn after_any_flipped_bit_the_salvage_has_everything_or_is_refused() {
    let (disk, whole) = log();
    let (mut salvaged, mut refused) = (0, 0);
    for name in disk.list(dir()).unwrap() {
        let (path, mut offset) = (dir().join(name), 0);
        while disk.flip_bit(&path, offset, (offset % 8) as u8) {
            if wal::read(&disk, dir()).is_err() {
                match wal::salvage(&disk, dir(), APPLIED) {
                    Some(found) => {
                        assert_eq!(found, whole, "byte {offset} of {path:?}");
                        salvaged += 1;
                    }
                    None => refused += 1,
                }
            }
            disk.flip_bit(&path, offset, (offset % 8) as u8);
            offset += 3;
        }
    }
    assert!(
        salvaged > 2 * refused && refused > 100,
        "{salvaged} against {refused}"
    );
}

#[test]
fn a_crash_during_the_replacement_leaves_a_log_that_opens_or_is_salvaged() {
    let (disk, whole) = log();
    let first = dir().join(&disk.list(dir()).unwrap()[0]);
    assert!(disk.flip_bit(&first, 300, 0));
    let marker = Marker {
        index: APPLIED,
        term: APPLIED,
        ..Marker::default()
    };
    disk.record();
    wal::replace(
        &disk,
        dir(),
        (IDENTITY, &options()),
        (&whole.hard_state, &marker, &whole.entries),
    )
    .unwrap();
    assert_eq!(wal::read(&disk, dir()).unwrap().entries, whole.entries);
    for (seed, (_, after)) in (0..).zip(disk.recording()) {
        crash_states(
            &after,
            &Limits {
                states_max: 32,
                seed,
            },
            |crashed| {
                let opened = Wal::open(Arc::new(crashed.clone()), dir(), options()).ok();
                let opened = opened.map(|(_, log)| Salvaged {
                    hard_state: log.hard_state,
                    entries: log.entries,
                });
                assert_eq!(
                    opened
                        .or_else(|| wal::salvage(&crashed, dir(), APPLIED))
                        .as_ref(),
                    Some(&whole)
                );
            },
        );
    }
}
