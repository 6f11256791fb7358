//! A start with corrupt records in the unsealed segment.

use super::repair::{Others, repair};
use super::*;
use crate::disk::Open;

/// One unsealed segment with the revisions 2 to 7. The fourth record deletes the third.
fn store(disk: &MemDisk) -> (Segments, Vec<SegmentEnd>, PathBuf) {
    let mut segments = create(disk, small());
    (2..5).for_each(|main| put(&mut segments, main, &format!("key-{main}")));
    segments.append(rev(5), true, tombstone("key-4"));
    (6..8).for_each(|main| put(&mut segments, main, &format!("key-{main}")));
    let ends = flush(disk, &mut segments);
    let path = segments.unsealed().path().to_owned();
    (segments, ends, path)
}

fn start_of(segments: &Segments, ordinal: usize) -> u64 {
    HEADER_BYTES + segments.unsealed().blocks[0].span(ordinal).0 as u64
}

fn overwrite(disk: &MemDisk, path: &Path, offset: u64, bytes: &[u8]) {
    let file = disk.open(path, Open::Write).unwrap();
    file.write_at(offset, bytes).unwrap();
}

fn descriptions(segments: &Segments) -> Vec<String> {
    let mut all = Vec::new();
    let described = segments.describe(|meta| all.push(format!("{meta:?}")));
    described.unwrap();
    all
}

#[test]
fn a_record_with_any_wrong_byte_is_indexed_never_served_and_repaired() {
    let sound = MemDisk::new();
    let (intact, ends, path) = store(&sound);
    let records = read_all(&sound, &ends).unwrap();
    for offset in HEADER_BYTES..ends[0].end {
        for bits in [1 << (offset % 8), offset as u8 | 0x81] {
            let disk = sound.fork();
            for bit in (0..8).filter(|bit| bits >> bit & 1 == 1) {
                assert!(disk.flip_bit(&path, offset, bit));
            }
            let mut seen = Vec::new();
            let opened = reopen_with(&disk, &ends, small(), |meta| seen.push(format!("{meta:?}")));
            let mut segments = opened.unwrap_or_else(|why| panic!("{bits:b} at {offset}: {why}"));
            assert_eq!(seen, descriptions(&intact));
            assert_eq!(descriptions(&segments), seen);

            let view = segments.view().detached();
            let served = records
                .iter()
                .filter(|record| match view.read(record.revision) {
                    Ok(read) => read.as_ref() == Some(record),
                    Err(_) => false,
                });
            assert_eq!(served.count(), records.len() - 1);
            assert!(view.fault().is_some(), "the reader of the last one fails");

            view.repair_from(Arc::new(Others(vec![intact.view()])));
            assert_eq!(repair(&disk, &mut segments), Ok(1));
            let repaired = flush(&disk, &mut segments);
            assert_eq!(verified(&disk, &repaired, 0).corruption, []);
            assert_eq!(read_all(&disk, &repaired).unwrap(), records);
        }
    }
}

#[test]
fn a_flipped_bit_in_a_large_record_is_identified() {
    let sound = MemDisk::new();
    let options = SegmentsOptions::default();
    let mut intact = create(&sound, options);
    for main in 2..4 {
        intact.append(
            rev(main),
            false,
            kv("a", 2, main, main - 1, &vec![7; 1_200_000]),
        );
    }
    let ends = flush(&sound, &mut intact);
    // The length, the key, and the value.
    for offset in [38, 54, 1_100_000] {
        let disk = sound.fork();
        assert!(disk.flip_bit(intact.unsealed().path(), offset, 4));
        let segments = reopen(&disk, &ends, options).unwrap();
        assert_eq!(descriptions(&segments), descriptions(&intact));
        assert!(segments.view().read(rev(2)).is_err());
    }
}

#[test]
fn without_a_copy_the_segment_is_still_sealed_and_repaired_once_the_record_is_dead() {
    let disk = MemDisk::new();
    let (intact, ends, path) = store(&disk);
    assert!(disk.flip_bit(&path, start_of(&intact, 1) + 23, 0));
    let mut segments = reopen(&disk, &ends, small()).unwrap();
    assert!(repair(&disk, &mut segments).unwrap_err().is_corruption());

    let ends = flush(&disk, &mut segments);
    assert!(ends[0].sealed);
    let mut segments = reopen(&disk, &ends, small()).unwrap();
    assert_eq!(descriptions(&segments), descriptions(&intact));
    assert!(segments.view().detached().read(rev(3)).is_err());
    segments.mark_dead(rev(3));
    assert_eq!(repair(&disk, &mut segments), Ok(1));
}

#[test]
fn larger_damage_prevents_the_start_unless_the_record_is_dead() {
    let disk = MemDisk::new();
    let (mut intact, ends, path) = store(&disk);
    overwrite(&disk, &path, start_of(&intact, 2) + 20, &[0; 60]);
    let fault = reopen(&disk, &ends, small()).err().unwrap();
    assert!(fault.message().contains("record 2 of 6"), "{fault}");

    intact.mark_dead(rev(4));
    flush(&disk, &mut intact);
    let mut segments = reopen(&disk, &ends, small()).unwrap();
    assert_eq!(descriptions(&segments), descriptions(&intact));
    assert_eq!(repair(&disk, &mut segments), Ok(1));
}

#[test]
fn a_torn_tail_is_cut_and_is_no_corruption() {
    let disk = MemDisk::new();
    let (_, ends, path) = store(&disk);
    overwrite(&disk, &path, ends[0].end, &[0x55; 70]);
    let mut segments = reopen(&disk, &ends, small()).unwrap();
    assert_eq!(repair(&disk, &mut segments), Ok(0));
    assert_eq!(
        disk.open(&path, Open::Read).unwrap().len().unwrap(),
        ends[0].end
    );
}
