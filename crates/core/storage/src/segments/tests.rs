//! Tests of segments on an in-memory disk that loses unsynced data.

mod identify;
mod repair;
mod rewrite;
mod salvage;

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use prost::Message;

use super::*;
use crate::catalog::Catalog;
use crate::checkpoint::CheckpointJob;
use crate::disk::MemDisk;
use crate::fault::FaultKind;

const DIR: &str = "member/segments";
/// Of the catalog, so that the other directory has only segments.
const MARKS_DIR: &str = "member/catalog";

fn small() -> SegmentsOptions {
    SegmentsOptions {
        segment_bytes: 2000,
        hot_bytes: 0,
        cache_bytes: 0,
        salt: 7,
        open_files: 2,
        ..SegmentsOptions::default()
    }
}

fn rev(main: i64) -> Revision {
    Revision { main, sub: 0 }
}

/// An encoded `mvccpb.KeyValue`.
fn kv(key: &str, create: i64, main: i64, version: i64, value: &[u8]) -> Bytes {
    proto::mvccpb::KeyValue {
        key: key.as_bytes().to_vec().into(),
        create_revision: create,
        mod_revision: main,
        version,
        value: value.to_vec().into(),
        lease: 0,
    }
    .encode_to_vec()
    .into()
}

fn tombstone(key: &str) -> Bytes {
    proto::mvccpb::KeyValue {
        key: key.as_bytes().to_vec().into(),
        ..Default::default()
    }
    .encode_to_vec()
    .into()
}

fn put(segments: &mut Segments, main: i64, key: &str) {
    segments.append(rev(main), false, kv(key, main, main, 1, &[main as u8; 100]));
}

fn create(disk: &MemDisk, options: SegmentsOptions) -> Segments {
    Segments::create(Arc::new(disk.clone()), DIR, options).unwrap()
}

/// Flushes as a checkpoint does. Returns the ends that the catalog would store.
fn flush(disk: &MemDisk, segments: &mut Segments) -> Vec<SegmentEnd> {
    let (mut catalog, _) = Catalog::open(Arc::new(disk.clone()), MARKS_DIR).unwrap();
    let job = segments.flush();
    let ends = job.ends().to_vec();
    let done = CheckpointJob::new(job, (1, 1), Vec::new(), Box::new(|_| {})).run(&mut catalog);
    segments.flushed(done.unwrap().flushed);
    segments.check();
    ends
}

fn reopen_with(
    disk: &MemDisk,
    ends: &[SegmentEnd],
    options: SegmentsOptions,
    each: impl FnMut(&RecordMeta),
) -> Result<Segments, Fault> {
    let commit = Recovered {
        segments: ends.to_vec(),
        ..Catalog::inspect(disk, Path::new(MARKS_DIR))?.expect("a commit")
    };
    let segments = Segments::open(Arc::new(disk.clone()), DIR, &commit, options, each)?;
    segments.check();
    Ok(segments)
}

fn reopen(
    disk: &MemDisk,
    ends: &[SegmentEnd],
    options: SegmentsOptions,
) -> Result<Segments, Fault> {
    reopen_with(disk, ends, options, |_| {})
}

fn verified(disk: &MemDisk, ends: &[SegmentEnd], salt: u32) -> Verified {
    verify(Arc::new(disk.clone()), Path::new(DIR), ends, salt, |_| {})
}

fn mains(view: &SegmentsView, from: i64, to: i64) -> Vec<i64> {
    let mut seen = Vec::new();
    view.scan(rev(from), rev(to), |record| {
        seen.push(record.revision.main);
        ControlFlow::Continue(())
    })
    .unwrap();
    seen
}

/// This happens when a member is started with the log directory of one member and the data
/// directory of another.
#[test]
fn the_segments_of_another_member_are_refused() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    put(&mut segments, 2, "a");
    let ends = flush(&disk, &mut segments);
    let open = |salt| reopen(&disk, &ends, SegmentsOptions { salt, ..small() });
    assert_eq!(
        open(8).err().map(|why| why.kind()),
        Some(FaultKind::Identity)
    );
    assert!(open(7).is_ok() && open(0).is_ok());
    let corruption = |salt| verified(&disk, &ends, salt).corruption;
    assert_eq!([8, 7, 0].map(|salt| corruption(salt).len()), [1, 0, 0]);
}

#[test]
fn what_was_appended_is_read_hot_cold_and_after_a_restart() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    for main in 2..100 {
        put(&mut segments, main, &format!("key-{main}"));
    }
    let hot = segments.view();
    let ends = flush(&disk, &mut segments);
    assert!(ends.len() > 3, "the sample spans segments: {ends:?}");
    assert!(segments.hot_bytes() < 2200, "only the last block stays hot");
    let cold = segments.view();
    let again = reopen(&disk, &ends, small()).unwrap().view();
    for view in [hot, cold, again] {
        for main in 2..100 {
            let record = view.read(rev(main)).unwrap().unwrap();
            assert_eq!(
                record.kv,
                kv(&format!("key-{main}"), main, main, 1, &[main as u8; 100])
            );
            assert!(!record.tombstone);
        }
        assert_eq!(view.read(rev(1)).unwrap(), None);
        assert_eq!(view.read(rev(100)).unwrap(), None);
        assert_eq!(view.read(Revision { main: 50, sub: 1 }).unwrap(), None);
        assert_eq!(mains(&view, 0, 1000), (2..100).collect::<Vec<_>>());
        assert_eq!(mains(&view, 40, 60), (40..60).collect::<Vec<_>>());
    }
}

#[test]
fn the_index_learns_from_footers_and_records_what_was_appended() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    for main in 2..60 {
        let key = format!("registry/pods/{}", main % 7);
        for sub in 0..main % 3 + 1 {
            let revision = Revision {
                main: main * 1000,
                sub,
            };
            if main % 5 == 0 {
                segments.append(revision, true, tombstone(&key));
            } else {
                let kv = proto::mvccpb::KeyValue {
                    key: key.as_bytes().to_vec().into(),
                    create_revision: 1 + main % 4,
                    mod_revision: main * 1000,
                    version: main % 4,
                    value: vec![7; 33].into(),
                    lease: if main % 6 == 0 { i64::MIN + main } else { 0 },
                };
                segments.append(revision, false, kv.encode_to_vec().into());
            }
        }
    }
    let mut appended = Vec::new();
    let each = |record: Record| {
        let kv = proto::mvccpb::KeyValue::decode(record.kv).unwrap();
        appended.push((
            record.revision,
            record.tombstone,
            kv.key.to_vec(),
            kv.create_revision,
            kv.version,
            kv.lease,
        ));
        ControlFlow::Continue(())
    };
    segments.view().scan(rev(0), rev(i64::MAX), each).unwrap();
    assert_eq!(
        appended.len(),
        (2..60).map(|main| main % 3 + 1).sum::<i64>() as usize
    );
    assert!(
        appended.iter().any(|meta| meta.5 < 0),
        "leases may be negative"
    );
    let summaries =
        |segments: &Segments| segments.view().summaries(rev(i64::MAX)).collect::<Vec<_>>();
    let in_memory = summaries(&segments);
    let ends = flush(&disk, &mut segments);
    let mut opening = Vec::new();
    let reopened = reopen_with(&disk, &ends, small(), |m| {
        opening.push((
            m.revision,
            m.tombstone,
            m.key.to_vec(),
            m.create_revision,
            m.version,
            m.lease,
        ));
    });
    assert_eq!(opening, appended);
    assert_eq!(summaries(&reopened.unwrap()), in_memory);
}

#[test]
fn a_record_that_is_read_often_comes_into_memory_unless_it_is_corrupt() {
    let disk = MemDisk::new();
    let options = SegmentsOptions {
        cache_bytes: 1 << 20,
        ..small()
    };
    let mut segments = create(&disk, options);
    for main in 2..200 {
        put(&mut segments, main, "a");
    }
    let ends = flush(&disk, &mut segments);
    let corruption = |end: &SegmentEnd| {
        let id = SegmentId {
            sequence: end.sequence,
            generation: 0,
        };
        disk.flip_bit(&Path::new(DIR).join(id.file_name()), 500, 0);
    };
    let view = segments.view();
    let faults = || {
        let reads = (2..200).map(|main| view.read(rev(main)));
        reads.filter(Result::is_err).count()
    };
    corruption(&ends[0]);
    for _ in 0..3 {
        assert_eq!(faults(), 1, "a reader of the damaged record gets a fault");
    }
    corruption(&ends[1]);
    assert_eq!(faults(), 1, "the other records are in memory");
}

#[test]
fn flushed_records_of_the_unsealed_segment_leave_memory() {
    let disk = MemDisk::new();
    let options = SegmentsOptions {
        segment_bytes: 8 << 20,
        ..small()
    };
    let mut segments = create(&disk, options);
    let value = vec![1; 100 << 10];
    for main in 2..30 {
        segments.append(rev(main), false, kv("a", 2, main, main - 1, &value));
    }
    assert!(segments.hot_bytes() > 2 << 20);
    flush(&disk, &mut segments);
    assert!(segments.hot_bytes() <= 256 << 10, "all but the last block");
    // The footer is made of what was read again.
    for main in 30..120 {
        segments.append(rev(main), false, kv("a", 2, main, main - 1, &value));
    }
    let ends = flush(&disk, &mut segments);
    assert!(ends[0].sealed);
    let again = reopen(&disk, &ends, options).expect("a sound store");
    assert_eq!(mains(&again.view(), 0, 200), (2..120).collect::<Vec<_>>());
}

#[test]
fn a_view_does_not_see_what_is_appended_after_it() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    put(&mut segments, 2, "a");
    let view = segments.view();
    for main in 3..50 {
        put(&mut segments, main, "a");
    }
    assert_eq!(mains(&view, 0, 100), [2]);
    assert_eq!(view.read(rev(3)).unwrap(), None);
    assert_eq!(view.last(), Some(rev(2)));
    assert_eq!(segments.view().last(), Some(rev(49)));
}

#[test]
fn reading_many_gives_what_reading_each_gives() {
    let disk = MemDisk::new();
    let mut segments = create(
        &disk,
        SegmentsOptions {
            segment_bytes: 20_000,
            ..small()
        },
    );
    for main in 2..500 {
        put(&mut segments, main, "a");
    }
    flush(&disk, &mut segments);
    put(&mut segments, 500, "a");
    let view = segments.view();
    let mut rng = crate::disk::enumerate::Rng(3);
    for _ in 0..50 {
        let mut at = rng.below(400) as i64;
        let mut asked = Vec::new();
        for _ in 0..rng.below(80) {
            at += rng.below(4) as i64;
            asked.push(rev(at));
        }
        asked.push(rev(500));
        asked.push(rev(2));
        let mut got = Vec::new();
        view.read_many(&asked, usize::MAX, |at, record| {
            assert_eq!(at, got.len());
            got.push(record);
            ControlFlow::Continue(())
        })
        .unwrap();
        let each: Vec<_> = asked
            .iter()
            .map(|revision| view.read(*revision).unwrap())
            .collect();
        assert_eq!(got, each);
    }
}

#[test]
fn reading_many_stops_at_its_byte_limit() {
    let (segments, records) = mixed_store(&MemDisk::new());
    let revisions: Vec<_> = records.iter().map(|record| record.revision).collect();
    let first = records[0].kv.len();
    for (bytes_max, count) in [(0, 1), (first, 1), (first + 1, 2)] {
        let mut read = Vec::new();
        let each = |_, record| {
            read.push(record);
            ControlFlow::Continue(())
        };
        segments
            .view()
            .read_many(&revisions, bytes_max, each)
            .unwrap();
        assert_eq!(read.len(), count);
    }
}

/// A simulated disk has no page cache.
#[test]
fn a_read_that_would_block_is_abandoned_and_leaves_the_store_healthy() {
    let (mut segments, records) = mixed_store(&MemDisk::new());
    pack_all(&mut segments);
    put(&mut segments, 1_000, "hot");
    let view = segments.view();

    let each = |_, _| ControlFlow::Continue(());
    let list = || view.read_many(&[rev(300), rev(301)], usize::MAX, each);
    assert_eq!(without_blocking(list), None);
    assert_eq!(without_blocking(|| view.read(rev(2))), None);
    assert_eq!(without_blocking(|| read_in_every_way(&view)), None);
    assert!(matches!(
        without_blocking(|| view.read(rev(1_000))),
        Some(Ok(Some(_)))
    ));

    assert_eq!(view.fault(), None);
    assert!(segments.rewrite(0.0).is_none(), "no file counts as corrupt");
    assert!(read_in_every_way(&view).unwrap().starts_with(&records));
}

#[test]
fn frequent_flushes_leave_no_crumbs() {
    let disk = MemDisk::new();
    let mut segments = create(
        &disk,
        SegmentsOptions {
            segment_bytes: 1 << 20,
            ..small()
        },
    );
    let mut ends = Vec::new();
    for main in 2..100 {
        put(&mut segments, main, "a");
        ends = flush(&disk, &mut segments);
    }
    assert_eq!(segments.unsealed().blocks.len(), 1);
    assert_eq!(segments.unflushed_bytes(), 0);
    assert_eq!(
        mains(&reopen(&disk, &ends, small()).unwrap().view(), 0, 100).len(),
        98
    );
}

#[test]
fn large_and_far_apart_records_are_kept() {
    let disk = MemDisk::new();
    let mut segments = create(
        &disk,
        SegmentsOptions {
            segment_bytes: 3 << 20,
            ..small()
        },
    );
    for (step, main) in [2, 3, 1 << 33, 1 << 34, i64::MAX - 1]
        .into_iter()
        .enumerate()
    {
        segments.append(
            rev(main),
            false,
            kv("a", main, main, 1, &vec![step as u8; 1 << 20]),
        );
        segments.append(
            Revision {
                main,
                sub: (1 << 31) - 1,
            },
            false,
            kv("a", main, main, 2, b"x"),
        );
    }
    let ends = flush(&disk, &mut segments);
    let view = reopen(&disk, &ends, small()).unwrap().view();
    assert_eq!(
        view.read(rev(1 << 34)).unwrap().unwrap().kv,
        kv("a", 1 << 34, 1 << 34, 1, &vec![3; 1 << 20])
    );
    assert_eq!(
        view.last(),
        Some(Revision {
            main: i64::MAX - 1,
            sub: (1 << 31) - 1
        })
    );
}

/// Rewrites until there is nothing left to gain. Returns the number of rewrites.
fn rewrite_all(segments: &mut Segments, share: f64) -> usize {
    let mut rewrites = 0;
    while let Some(job) = segments.rewrite(share) {
        let rewritten = job.run().unwrap();
        segments.rewritten(rewritten);
        segments.check();
        rewrites += 1;
        assert!(rewrites < 1000, "rewriting comes to an end");
    }
    rewrites
}

#[test]
fn what_no_commit_named_is_cut_and_its_files_go_with_the_first_checkpoint() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    for main in 2..20 {
        put(&mut segments, main, "a");
    }
    let ends = flush(&disk, &mut segments);
    for main in 20..80 {
        put(&mut segments, main, "lost");
    }
    flush(&disk, &mut segments);
    let mut segments = reopen(&disk, &ends, small()).unwrap();
    assert_eq!(segments.last(), Some(rev(19)));
    for main in 20..60 {
        put(&mut segments, main, "again");
    }
    let ends = flush(&disk, &mut segments);
    assert_eq!(disk.list(Path::new(DIR)).unwrap().len(), ends.len());
    let view = reopen(&disk, &ends, small()).unwrap().view();
    assert_eq!(
        view.read(rev(20)).unwrap().unwrap().kv,
        kv("again", 20, 20, 1, &[20; 100])
    );
    assert_eq!(mains(&view, 0, 1000), (2..60).collect::<Vec<_>>());
}

/// Opens the store and reads everything. Returns all records or the first fault.
fn read_all(disk: &MemDisk, ends: &[SegmentEnd]) -> Result<Vec<Record>, Fault> {
    let segments = reopen(disk, ends, small())?;
    let mut records = Vec::new();
    segments.view().scan(rev(0), rev(1000), |record| {
        records.push(record);
        ControlFlow::Continue(())
    })?;
    Ok(records)
}

#[test]
fn a_flipped_bit_anywhere_is_a_fault_that_names_the_file_and_never_wrong_data() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    for main in 2..34 {
        put(&mut segments, main, &format!("key-{main}"));
    }
    let ends = flush(&disk, &mut segments);
    assert!(
        ends.len() >= 2 && !ends[ends.len() - 1].sealed,
        "sealed and unsealed: {ends:?}"
    );
    let intact = read_all(&disk, &ends).unwrap();
    let mut flipped = 0;
    for name in disk.list(Path::new(DIR)).unwrap() {
        let path = Path::new(DIR).join(&name);
        let mut offset = 0;
        while disk.flip_bit(&path, offset, (offset % 8) as u8) {
            match read_all(&disk, &ends) {
                Err(fault) => {
                    assert!(fault.message().contains(&name), "{fault}");
                    let place = ["at byte ", "footer", "header", "format version"];
                    assert!(
                        place.iter().any(|place| fault.message().contains(place)),
                        "{fault}"
                    );
                }
                Ok(records) => panic!(
                    "byte {offset} of {name} was flipped and {} records came",
                    records.len()
                ),
            }
            let verified = verified(&disk, &ends, 0);
            assert!(
                verified
                    .corruption
                    .iter()
                    .all(|fault| fault.message().contains(&name)),
                "{:?}",
                verified.corruption
            );
            assert!(!verified.corruption.is_empty(), "byte {offset} of {name}");
            disk.flip_bit(&path, offset, (offset % 8) as u8);
            (offset, flipped) = (offset + 1, flipped + 1);
        }
    }
    assert!(flipped > 4000, "{flipped}");
    assert_eq!(read_all(&disk, &ends).unwrap(), intact);
    let verified = verified(&disk, &ends, 0);
    assert_eq!((verified.records, verified.corruption.len()), (32, 0));
}

#[test]
fn a_corrupt_record_is_named_with_its_revision_and_the_others_are_served() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    for main in 2..40 {
        put(&mut segments, main, "a");
    }
    let ends = flush(&disk, &mut segments);
    let path = Path::new(DIR).join(
        SegmentId {
            sequence: 1,
            generation: 0,
        }
        .file_name(),
    );
    assert!(disk.flip_bit(&path, 300, 1));
    let view = segments.view();
    assert_eq!(view.fault(), None);
    let faults: Vec<Fault> = (2..40)
        .filter_map(|main| view.read(rev(main)).err())
        .collect();
    assert_eq!(faults.len(), 1);
    assert_eq!(segments.view().fault(), Some(&faults[0]), "all must know");
    assert!(
        faults[0].message().contains("(revision 4.0)"),
        "{}",
        faults[0]
    );
    assert_eq!(faults[0].kind(), FaultKind::Corrupted);
    let verified = verified(&disk, &ends, 0);
    assert_eq!((verified.records, verified.corruption.len()), (37, 1));
}

#[test]
fn missing_short_and_foreign_files_are_named() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    for main in 2..40 {
        put(&mut segments, main, "a");
    }
    let ends = flush(&disk, &mut segments);
    let first = Path::new(DIR).join(
        SegmentId {
            sequence: 1,
            generation: 0,
        }
        .file_name(),
    );
    let second = Path::new(DIR).join(
        SegmentId {
            sequence: 2,
            generation: 0,
        }
        .file_name(),
    );
    let fault = |change: &dyn Fn(&MemDisk)| {
        let copy = disk.fork();
        change(&copy);
        read_all(&copy, &ends).unwrap_err()
    };
    assert_eq!(
        fault(&|disk| disk.remove(&first).unwrap()).kind(),
        FaultKind::Gap
    );
    let cut = fault(&|disk| {
        disk.open(&first, crate::disk::Open::Write)
            .unwrap()
            .set_len(500)
            .unwrap()
    });
    assert!(cut.message().contains("the file has 500 bytes"), "{cut}");
    let swapped = fault(&|disk| disk.rename(&second, &first).unwrap());
    assert!(
        swapped
            .message()
            .contains("the file is actually seg-0000000000000002"),
        "{swapped}"
    );
    let twice: Vec<SegmentEnd> = ends.iter().chain(&ends).copied().collect();
    assert_eq!(
        read_all(&disk, &twice).unwrap_err().kind(),
        FaultKind::Corrupted
    );
}

#[test]
fn corrupt_footers_and_records_never_panic_the_decoders() {
    let header = Header {
        seed: 9,
        ..Header::new(
            SegmentId {
                sequence: 1,
                generation: 0,
            },
            0,
        )
    };
    let mut footer = format::FooterWriter::new(header);
    for main in 1..20 {
        let meta = RecordMeta {
            revision: rev(main * 300),
            tombstone: main % 2 == 0,
            key: &[main as u8; 9],
            create_revision: 3,
            version: 2,
            lease: 7,
        };
        footer.push(&meta, (50, Some(7)));
    }
    let footer = footer.finish(&[(900, 300), (430, 430)]);
    let mut rng = crate::disk::enumerate::Rng(11);
    for _ in 0..20_000 {
        let mut bytes = footer.clone();
        let at = rng.below(bytes.len() as u64) as usize;
        bytes[at] = rng.draw() as u8;
        bytes.truncate(rng.below(bytes.len() as u64 + 1) as usize);
        // Random bytes rarely have a valid checksum, so set one here: decoding must also survive
        // nonsense with a valid checksum.
        if bytes.len() >= format::FOOTER_HEADER_BYTES {
            let length = (bytes.len() - format::FOOTER_HEADER_BYTES) as u64;
            bytes[16..24].copy_from_slice(&length.to_le_bytes());
            let crc = crc32c::crc32c_append(crc32c::crc32c_append(9, &bytes[..12]), &bytes[16..]);
            bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        }
        let _ = format::decode_footer(&bytes, &header, |_, _| {});
        let _ = format::decode_record(&bytes, 9, 0);
        let _ = format::peek_record_bytes(&bytes);
    }
}

#[test]
fn what_one_entry_makes_beyond_its_request_leaves_memory_even_beside_a_flush() {
    let disk = MemDisk::new();
    let options = SegmentsOptions {
        segment_bytes: 1 << 20,
        spill_bytes: 2_000,
        ..small()
    };
    let mut segments = create(&disk, options);
    put(&mut segments, 2, "a");
    let running = segments.flush();
    for sub in 0..2_000 {
        let kv = tombstone(&format!("key-{sub}"));
        segments.append(Revision { main: 3, sub }, true, kv.clone());
        segments.spill(kv.len());
        assert!(segments.hot_bytes() < 5_000, "at change {sub}");
    }
    segments.flushed(running.run().unwrap());
    let ends = flush(&disk, &mut segments);
    let view = reopen(&disk, &ends, options).unwrap().view();
    assert_eq!(mains(&view, 3, 4).len(), 2_000);
    let found = |sub| {
        view.read(Revision { main: 3, sub })
            .unwrap()
            .map(|record| record.kv)
    };
    assert_eq!(
        [found(1_234), found(2_000)],
        [Some(tombstone("key-1234")), None]
    );
}

/// Two sealed segments and an open one, with runs of small, of random and of repetitive records.
fn mixed_store(disk: &MemDisk) -> (Segments, Vec<Record>) {
    let mut segments = create(
        disk,
        SegmentsOptions {
            segment_bytes: 400_000,
            ..small()
        },
    );
    let (mut rng, mut records) = (crate::disk::enumerate::Rng(1), Vec::new());
    for main in 2..1_000 {
        let value: Vec<u8> = match main % 400 {
            0..200 => vec![main as u8; 150],
            200..220 => (0..2_000).map(|_| rng.draw() as u8).collect(),
            _ => format!("line {main}\n").repeat(200).into(),
        };
        let kv = kv(&format!("key-{main}"), main, main, 1, &value);
        segments.append(rev(main), false, kv.clone());
        records.push(Record {
            revision: rev(main),
            tombstone: false,
            kv,
        });
    }
    assert_eq!(flush(disk, &mut segments).len(), 3);
    (segments, records)
}

/// Returns the number of jobs.
fn pack_all(segments: &mut Segments) -> usize {
    let mut jobs = 0;
    while let Some(job) = segments.pack(u64::MAX) {
        segments.rewritten(job.run().unwrap());
        jobs += 1;
    }
    jobs
}

/// The records of a [`mixed_store`], by a scan. Reading them singly and by a list must give the same.
fn read_in_every_way(view: &SegmentsView) -> Result<Vec<Record>, Fault> {
    let (mut scanned, mut listed) = (Vec::new(), Vec::new());
    view.scan(rev(0), rev(i64::MAX), |record| {
        scanned.push(record);
        ControlFlow::Continue(())
    })?;
    let revisions: Vec<_> = scanned.iter().map(|record| record.revision).collect();
    view.read_many(&revisions, usize::MAX, |_, record| {
        listed.extend(record);
        ControlFlow::Continue(())
    })?;
    assert_eq!(listed, scanned);
    for record in &scanned {
        assert_eq!(view.read(record.revision)?.as_ref(), Some(record));
    }
    Ok(scanned)
}
