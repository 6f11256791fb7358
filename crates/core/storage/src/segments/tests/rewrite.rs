//! Rewrites: for dead records, and for compression.

use super::*;

#[test]
fn rewriting_gives_the_space_of_the_dead_back() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    for main in 2..200 {
        put(&mut segments, main, "a");
    }
    flush(&disk, &mut segments);
    let before = segments.total_bytes();
    for main in (2..180).filter(|main| main % 10 != 0) {
        assert!(segments.mark_dead(rev(main)));
        assert!(!segments.mark_dead(rev(main)), "it was dead already");
    }
    assert!(!segments.mark_dead(rev(1)), "there is no such record");
    let live = segments.live_bytes();
    assert!(rewrite_all(&mut segments, 0.99) > 0);
    let ends = flush(&disk, &mut segments);
    assert!(segments.total_bytes() < before / 3);
    assert!(
        segments.total_bytes() < live + live / 5,
        "{} bytes hold {live} live ones",
        segments.total_bytes()
    );
    let files = disk.list(Path::new(DIR)).unwrap().len();
    assert_eq!(files, ends.len(), "replaced files are gone");
    let expected: Vec<i64> = (2..200)
        .filter(|main| main % 10 == 0 || *main >= 180)
        .collect();
    assert_eq!(mains(&segments.view(), 0, 1000), expected);
    assert_eq!(
        mains(&reopen(&disk, &ends, small()).unwrap().view(), 0, 1000),
        expected
    );
    assert!(verified(&disk, &ends, 0).corruption.is_empty());
}

#[test]
fn a_wholly_dead_segment_goes_without_being_rewritten() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    for main in 2..100 {
        put(&mut segments, main, "a");
    }
    flush(&disk, &mut segments);
    let count = segments.count();
    (2..60).for_each(|main| assert!(segments.mark_dead(rev(main))));
    assert!(segments.rewrite(0.0).is_none(), "nothing to write");
    assert!(segments.count() < count);
    flush(&disk, &mut segments);
    assert!(disk.list(Path::new(DIR)).unwrap().len() <= segments.count());
    assert!(mains(&segments.view(), 0, 100).ends_with(&(60..100).collect::<Vec<_>>()));
}

#[test]
fn the_segment_being_written_gives_its_space_back_when_it_is_sealed_early() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, SegmentsOptions::default());
    for main in 2..100 {
        put(&mut segments, main, "a");
    }
    segments.seal_early();
    assert_eq!(segments.count(), 1, "nothing is dead, so nothing is gained");
    (2..90).for_each(|main| assert!(segments.mark_dead(rev(main))));
    segments.seal_early();
    put(&mut segments, 100, "a");
    let before = segments.total_bytes();
    flush(&disk, &mut segments);
    assert_eq!(rewrite_all(&mut segments, 0.95), 1);
    segments.check();
    let ends = flush(&disk, &mut segments);
    assert!(segments.total_bytes() < before / 2);
    let kept: Vec<i64> = (90..=100).collect();
    assert_eq!(mains(&segments.view(), 0, 200), kept);
    assert!(verified(&disk, &ends, 0).corruption.is_empty());
    let reopened = reopen(&disk, &ends, SegmentsOptions::default()).unwrap();
    assert_eq!(mains(&reopened.view(), 0, 200), kept);
}

#[test]
fn records_that_die_during_a_rewrite_are_dead_in_its_result() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    for main in 2..40 {
        put(&mut segments, main, "a");
    }
    flush(&disk, &mut segments);
    (2..12).for_each(|main| assert!(segments.mark_dead(rev(main))));
    let job = segments.rewrite(0.6).unwrap();
    let dying = 14;
    assert!(segments.mark_dead(rev(dying)));
    for main in 40..60 {
        put(&mut segments, main, "a");
    }
    let flushing = segments.flush();
    let rewritten = job.run().unwrap();
    segments.rewritten(rewritten);
    let flushed = flushing.run().unwrap();
    segments.flushed(flushed);
    segments.check();
    assert!(
        flushing.obsolete().is_empty(),
        "its commit still names the replaced file"
    );
    assert!(
        segments.view().read(rev(dying)).unwrap().is_some(),
        "it is in the file"
    );
    assert!(!segments.mark_dead(rev(dying)), "and known to be dead");
    assert_eq!(segments.flush().obsolete().len(), 1);
}

#[test]
fn a_full_disk_gives_a_rewrite_up_and_changes_nothing() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    for main in 2..40 {
        put(&mut segments, main, "a");
    }
    let ends = flush(&disk, &mut segments);
    (2..12).for_each(|main| assert!(segments.mark_dead(rev(main))));
    let used = disk.list(Path::new(DIR)).unwrap().len();
    disk.faults(|faults| faults.capacity_bytes = Some(0));
    let fault = segments.rewrite(0.6).unwrap().run().err().unwrap();
    assert_eq!(fault.kind(), FaultKind::NoSpace);
    segments.rewrite_abandoned(&fault);
    disk.faults(|faults| faults.capacity_bytes = None);
    assert_eq!(
        disk.list(Path::new(DIR)).unwrap().len(),
        used,
        "the unfinished file is removed"
    );
    assert_eq!(
        mains(&reopen(&disk, &ends, small()).unwrap().view(), 0, 100).len(),
        38
    );
    assert!(rewrite_all(&mut segments, 0.6) > 0);
}

/// Puts `k` in an early segment, deletes it in a later one, and compacts both away. Then rewrites the
/// deletion's segment alone. Returns whether a restart finds the put without its deletion.
fn a_deleted_key_comes_back() -> bool {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    put(&mut segments, 2, "k");
    (3..30).for_each(|main| put(&mut segments, main, &format!("other-{main}")));
    segments.append(rev(30), true, tombstone("k"));
    (31..60).for_each(|main| put(&mut segments, main, &format!("other-{main}")));
    flush(&disk, &mut segments);
    assert!(
        [2, 25, 26, 27, 28, 29, 30]
            .iter()
            .all(|main| segments.mark_dead(rev(*main)))
    );
    assert_eq!(rewrite_all(&mut segments, 0.9), 1);
    let ends = flush(&disk, &mut segments);
    let mut versions = 0;
    let reopened = reopen_with(&disk, &ends, small(), |meta| {
        versions += usize::from(meta.key == b"k")
    });
    let in_files = mains(&reopened.unwrap().view(), 0, 100);
    assert!(in_files.contains(&2) && !in_files.contains(&30));
    versions > 0
}

#[test]
fn a_deleted_key_stays_away_when_its_tombstone_goes_before_its_value() {
    assert!(!a_deleted_key_comes_back());
    crate::planted::choose(Some(crate::planted::Defect::DeadMarksForgotten));
    assert!(a_deleted_key_comes_back(), "the planted defect is seen");
}

#[test]
fn dead_tombstones_go_without_a_rewrite_of_older_files() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    for main in 2..30 {
        put(&mut segments, main, "old");
    }
    segments.mark_dead(rev(2));
    for main in 30..300 {
        segments.append(rev(main), true, tombstone(&format!("key-{main}")));
        segments.mark_dead(rev(main));
    }
    let oldest = flush(&disk, &mut segments)[0];
    rewrite_all(&mut segments, 0.5);
    let ends = flush(&disk, &mut segments);
    let left = mains(&reopen(&disk, &ends, small()).unwrap().view(), 30, 300).len();
    assert!(left < 270 / 3, "{left} tombstones left");
    assert_eq!(ends[0], oldest);
}

#[test]
fn small_neighbours_are_merged() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    for main in 2..400 {
        put(&mut segments, main, "a");
    }
    flush(&disk, &mut segments);
    (2..400)
        .filter(|main| main % 15 != 0)
        .for_each(|main| assert!(segments.mark_dead(rev(main))));
    rewrite_all(&mut segments, 0.5);
    assert!(
        segments.count() <= 4,
        "{} segments hold 26 records",
        segments.count()
    );
}

#[test]
fn the_dead_of_a_block_that_is_still_open_do_not_upset_the_choice() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    (2..24).for_each(|main| put(&mut segments, main, "k"));
    flush(&disk, &mut segments);
    assert_eq!(segments.frozen.len(), 2, "one sealed, one unsealed segment");
    (24..27).for_each(|main| put(&mut segments, main, "k"));
    (3..27).for_each(|main| assert!(segments.mark_dead(rev(main))));
    assert_eq!(rewrite_all(&mut segments, 0.5), 1);
    assert_eq!(mains(&segments.view(), 2, 4), [2]);
}

#[test]
fn a_restart_knows_which_records_are_dead_and_the_marks_go_with_their_files() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    (2..100).for_each(|main| put(&mut segments, main, "a"));
    (2..50)
        .filter(|main| *main != 10)
        .for_each(|main| assert!(segments.mark_dead(rev(main))));
    let ends = flush(&disk, &mut segments);
    let mut loaded = Vec::new();
    let mut again = reopen_with(&disk, &ends, small(), |meta| {
        loaded.push(meta.revision.main)
    })
    .unwrap();
    assert_eq!(loaded, [10].into_iter().chain(50..100).collect::<Vec<_>>());
    assert_eq!(again.live_bytes(), segments.live_bytes());
    assert!(!again.mark_dead(rev(49)) && again.mark_dead(rev(50)));
    assert!(rewrite_all(&mut again, 0.99) > 0);
    flush(&disk, &mut again);
    assert!(
        Catalog::inspect(&disk, Path::new(MARKS_DIR))
            .unwrap()
            .unwrap()
            .tables
            .is_empty()
    );
}

#[test]
fn a_replaced_file_keeps_its_name_until_its_last_view_is_gone() {
    let disk = MemDisk::new();
    let mut segments = create(&disk, small());
    (2..200).for_each(|main| put(&mut segments, main, "a"));
    let files = flush(&disk, &mut segments).len();
    let view = segments.view();
    (2..199).for_each(|main| assert!(segments.mark_dead(rev(main))));
    rewrite_all(&mut segments, 0.5);
    let ends = flush(&disk, &mut segments);
    assert!(ends.len() + 2 < files && disk.list(Path::new(DIR)).unwrap().len() >= files);
    assert_eq!(mains(&view, 0, 1_000).len(), 198, "with two open files");
    drop(view);
    assert_eq!(disk.list(Path::new(DIR)).unwrap().len(), ends.len());
}

#[test]
fn large_records_are_compressed_and_all_are_read_in_every_way() {
    let disk = MemDisk::new();
    let (mut segments, records) = mixed_store(&disk);
    let plain = segments.view().disk_bytes();
    assert_eq!(pack_all(&mut segments), 2);
    let ends = flush(&disk, &mut segments);
    assert!(segments.view().disk_bytes() < plain * 2 / 3);
    assert!(
        segments.total_bytes().abs_diff(plain) < 1_000,
        "the quota counts plain bytes"
    );
    assert!(verified(&disk, &ends, 0).corruption.is_empty());
    let mut again = reopen(&disk, &ends, small()).unwrap();
    assert_eq!(pack_all(&mut again), 0, "each segment is tried once");
    for view in [segments.view(), again.view()] {
        assert_eq!(read_in_every_way(&view).unwrap(), records);
    }
}

#[test]
fn small_and_random_records_are_not_written_again() {
    let mut rng = crate::disk::enumerate::Rng(5);
    let random: Vec<u8> = (0..400_000).map(|_| rng.draw() as u8).collect();
    for values in [random.chunks(2_000), [7; 400_000].chunks(100)] {
        let disk = MemDisk::new();
        let mut segments = create(
            &disk,
            SegmentsOptions {
                segment_bytes: 100_000,
                ..small()
            },
        );
        for (main, value) in (2..).zip(values) {
            segments.append(rev(main), false, kv("a", 2, main, main - 1, value));
        }
        let ends = flush(&disk, &mut segments);
        assert!(pack_all(&mut segments) >= 3);
        assert_eq!(flush(&disk, &mut segments), ends);
    }
}
