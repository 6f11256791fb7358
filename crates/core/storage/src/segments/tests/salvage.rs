//! Copies of what is intact in a corrupt store.

use proto::mvccpb::KeyValue;

use super::repair::{content, store};
use super::*;
use crate::disk::Open;
use crate::disk::enumerate::Rng;

/// The records of the salvaged store, and the losses.
fn salvaged(disk: &MemDisk) -> (Vec<Record>, Vec<Lost>) {
    let commit = Catalog::inspect(disk, Path::new(MARKS_DIR))
        .unwrap()
        .unwrap();
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let (segments, lost) =
        salvage(&disk, Path::new(DIR), &commit, 7, &[], Path::new("new")).unwrap();
    let commit = Recovered { segments, ..commit };
    let new = Segments::open(disk, "new", &commit, small(), |_| {}).unwrap();
    assert_eq!(new.live_bytes(), new.total_bytes());
    (new.view().donate(rev(0), rev(i64::MAX), usize::MAX), lost)
}

fn covers(lost: &Lost, record: &Record) -> bool {
    match lost {
        Lost::Value { revision, .. } => *revision == record.revision,
        Lost::Records { after, before, .. } => {
            *after < Some(record.revision) && before.is_none_or(|before| record.revision < before)
        }
    }
}

#[test]
fn each_record_is_either_saved_unchanged_or_reported_and_the_files_stay() {
    let sound = MemDisk::new();
    let (_segments, records, paths) = store(&sound);
    assert_eq!(salvaged(&sound.fork()), (records.clone(), Vec::new()));

    let mut rng = Rng(5);
    for turn in 0..90 {
        let (disk, path) = (sound.fork(), &paths[turn % 3]);
        let file = disk.open(path, Open::Write).unwrap();
        let offset = if turn < 15 {
            0
        } else {
            rng.below(file.len().unwrap())
        };
        let noise: Vec<u8> = (0..60).map(|_| rng.draw() as u8).collect();
        // The most records that this can touch.
        let lost_max = match turn / 3 % 5 {
            0 | 1 => disk.flip_bit(path, offset, 3).then_some(1).unwrap(),
            2 => file.write_at(offset, &noise).map(|()| 3).unwrap(),
            3 => file.write_at(offset, &[0; 60]).map(|()| 3).unwrap(),
            _ => file.set_len(offset).map(|()| records.len()).unwrap(),
        };
        let before = content(&disk, path);

        let (saved, lost) = salvaged(&disk);
        assert!(content(&disk, path) == before);
        let missing = Vec::from_iter(records.iter().filter(|record| !saved.contains(record)));
        assert!(missing.len() <= lost_max, "turn {turn}: {lost:?}");
        for record in &missing {
            assert!(lost.iter().any(|lost| covers(lost, record)), "turn {turn}");
        }
        for record in saved.iter().filter(|record| !records.contains(record)) {
            let KeyValue { key, value, .. } = KeyValue::decode(record.kv.clone()).unwrap();
            let revision = record.revision;
            assert_eq!(value, Lost::PLACEHOLDER);
            assert!(lost.contains(&Lost::Value { key, revision }));
        }
    }
}

#[test]
fn dead_records_are_neither_copied_nor_reported() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    (2..22).for_each(|main| put(&mut segments, main, "a"));
    (2..21).for_each(|main| assert!(segments.mark_dead(rev(main))));
    flush(&disk, &mut segments);
    for segment in segments.frozen.iter() {
        assert!(disk.flip_bit(segment.path(), 100, 0));
    }

    let (saved, lost) = salvaged(&disk);
    assert_eq!(
        (saved.len(), saved[0].revision, lost),
        (1, rev(21), Vec::new())
    );
}

#[test]
fn a_missing_file_is_named_with_the_revisions_around_it() {
    let disk = MemDisk::new();
    let (segments, _, paths) = store(&disk);
    disk.remove(&paths[1]).unwrap();
    let expected = Lost::Records {
        file: paths[1].clone(),
        bytes: 0..segments.frozen[1].stored_end(),
        after: segments.frozen[0].last(),
        before: segments.frozen[2].first(),
    };
    assert_eq!(salvaged(&disk).1, [expected]);
}
