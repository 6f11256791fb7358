//! The scrub, and repairs with the records of other members.

use super::*;
use crate::disk::Open;

/// Members that answer in this order.
pub(super) struct Others(pub Vec<SegmentsView>);

impl Donor for Others {
    fn corrupt(&self, _: &Fault) {}

    fn fetch(
        &self,
        from: Revision,
        to: Revision,
        _: bool,
        take: &mut dyn FnMut(Vec<Record>) -> bool,
    ) {
        let _ = self
            .0
            .iter()
            .any(|view| take(view.donate(from, to, 1 << 20)));
    }
}

fn scrub(view: &SegmentsView) {
    let mut next = Some(Revision::default());
    while let Some(from) = next {
        next = view.scrub(from).next;
    }
}

/// Does what the owner of a store does about marked files. Returns the number of repairs.
pub(super) fn repair(disk: &MemDisk, segments: &mut Segments) -> Result<usize, Fault> {
    if segments.seal_corrupt() {
        flush(disk, segments);
    }
    let mut repairs = 0;
    while let Some(job) = segments.rewrite(0.0) {
        let done = job
            .run()
            .inspect_err(|fault| segments.rewrite_abandoned(fault))?;
        repairs += done.repaired().count();
        segments.rewritten(done);
    }
    Ok(repairs)
}

/// A compressed file, a plain one and the open one.
pub(super) fn store(disk: &MemDisk) -> (Segments, Vec<Record>, Vec<PathBuf>) {
    let (mut segments, records) = mixed_store(disk);
    let job = segments.pack(u64::MAX).unwrap();
    segments.rewritten(job.run().unwrap());
    flush(disk, &mut segments);
    let paths = segments
        .frozen
        .iter()
        .map(|segment| segment.path().to_owned())
        .collect();
    (segments, records, paths)
}

#[test]
fn any_corruption_of_any_file_is_found_read_around_and_repaired() {
    let (intact, ..) = store(&MemDisk::new());
    let corruptions: [fn(&MemDisk, &Path, u64); 6] = [
        |disk, path, _| assert!(disk.flip_bit(path, 13, 0)),
        |disk, path, _| assert!(disk.flip_bit(path, 100, 0)),
        |disk, path, length| assert!(disk.flip_bit(path, length * 2 / 3, 3)),
        |disk, path, length| assert!(disk.flip_bit(path, length - 1, 0)),
        |disk, path, length| {
            disk.open(path, Open::Write)
                .unwrap()
                .set_len(length / 2)
                .unwrap()
        },
        |disk, path, _| disk.remove(path).unwrap(),
    ];
    for (kind, corruption) in corruptions.iter().enumerate() {
        for file in 0..3 {
            let disk = MemDisk::new();
            let (mut segments, records, paths) = store(&disk);
            segments
                .view()
                .repair_from(Arc::new(Others(vec![intact.view()])));
            scrub(&segments.view());
            assert_eq!(repair(&disk, &mut segments), Ok(0));
            let length = disk.open(&paths[file], Open::Read).unwrap().len().unwrap();
            corruption(&disk, &paths[file], length);
            scrub(&segments.view());
            assert_eq!(read_in_every_way(&segments.view()).unwrap(), records);
            assert_eq!(
                repair(&disk, &mut segments),
                Ok(1),
                "damage {kind} of file {file}"
            );
            let ends = flush(&disk, &mut segments);
            assert_eq!(verified(&disk, &ends, 0).corruption, []);
            let alone = reopen(&disk, &ends, small()).unwrap();
            assert_eq!(read_in_every_way(&alone.view()).unwrap(), records);
        }
    }
}

#[test]
fn members_that_are_all_corrupt_repair_each_other() {
    let disks = [MemDisk::new(), MemDisk::new()];
    let mut stores = disks.each_ref().map(store);
    for (at, offset) in [(0, 100), (1, 400)] {
        assert!(disks[at].flip_bit(&stores[at].2[1], offset * 100, 0));
        let other = stores[1 - at].0.view();
        stores[at]
            .0
            .view()
            .repair_from(Arc::new(Others(vec![other])));
    }
    for (disk, (segments, records, _)) in disks.iter().zip(&mut stores) {
        assert_eq!(&read_in_every_way(&segments.view()).unwrap(), records);
        assert_eq!(repair(disk, segments), Ok(1));
    }
}

#[test]
fn another_value_is_no_copy_and_only_a_reader_stops_the_member_for_lack_of_one() {
    let stores = ["own", "odd"].map(|key| {
        let disk = MemDisk::new();
        let mut segments = create(&disk, small());
        (2..40).for_each(|main| put(&mut segments, main, key));
        flush(&disk, &mut segments);
        (disk, segments)
    });
    let [(disk, mut own), (_, odd)] = stores;
    own.view().repair_from(Arc::new(Others(vec![odd.view()])));
    assert!(disk.flip_bit(own.frozen[0].path(), 100, 0));
    scrub(&own.view());
    assert!(repair(&disk, &mut own).unwrap_err().is_corruption());
    assert_eq!(repair(&disk, &mut own), Ok(0), "it rests");
    assert_eq!(own.view().fault(), None);
    assert!(own.view().read(rev(2)).is_err() && own.view().fault().is_some());
}

#[test]
fn a_corrupt_record_that_is_dead_needs_no_copy() {
    let disk = MemDisk::new();
    let (mut segments, _, paths) = store(&disk);
    let first = segments.unsealed().first().unwrap();
    assert!(segments.mark_dead(first) && disk.flip_bit(&paths[2], 60, 0));
    scrub(&segments.view());
    assert_eq!(repair(&disk, &mut segments), Ok(1));
    let ends = flush(&disk, &mut segments);
    assert_eq!(verified(&disk, &ends, 0).corruption, []);
}

/// The bytes of a file.
pub(super) fn content(disk: &MemDisk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, Open::Read).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    crate::disk::read_exact_at(&*file, 0, &mut bytes).unwrap();
    bytes
}

#[test]
fn headers_and_footers_are_made_again_from_sound_records_only() {
    let disk = MemDisk::new();
    let (mut segments, _, paths) = store(&disk);
    let ends = flush(&disk, &mut segments);
    let rebuilt = |disk: &MemDisk, salt| {
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        rebuild_metadata(&disk, Path::new(DIR), &ends, salt)
            .unwrap()
            .len()
    };
    assert_eq!(rebuilt(&disk, 7), 0);
    for (path, end) in paths.iter().zip(&ends) {
        let intact = content(&disk, path);
        let footer = [end.end, end.end + 17, intact.len() as u64 - 1];
        for at in (0..32)
            .step_by(5)
            .chain(footer.into_iter().filter(|_| end.sealed))
        {
            let corrupt = disk.fork();
            assert!(corrupt.flip_bit(path, at, 2));
            assert_eq!(rebuilt(&corrupt, 8), 0, "the records of another member");
            let beyond_repair = corrupt.fork();
            assert!(beyond_repair.flip_bit(path, end.end / 2, 0));
            let before = content(&beyond_repair, path);
            assert_eq!(rebuilt(&beyond_repair, 7), 0);
            assert!(content(&beyond_repair, path) == before);
            assert_eq!(rebuilt(&corrupt, 7), 1, "byte {at} of {path:?}");
            assert!(content(&corrupt, path) == intact, "byte {at} of {path:?}");
        }
        let cut = disk.fork();
        let file = cut.open(path, Open::Write).unwrap();
        file.set_len(end.end).unwrap();
        assert_eq!(rebuilt(&cut, 7), usize::from(end.sealed));
        assert!(content(&cut, path) == intact);
    }
}

#[test]
#[cfg(target_os = "linux")]
#[allow(clippy::disallowed_methods, reason = "reads the kernel's I/O counters")]
#[ignore = "needs a temporary directory on a block device"]
fn a_scrub_reads_everything_from_the_device() {
    use crate::disk::{Disk as _, Open, OsDisk};
    let device_bytes = |work: &dyn Fn()| {
        let count = || {
            let text = std::fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
            text.lines()
                .find_map(|line| line.strip_prefix("read_bytes: ")?.parse::<u64>().ok())
                .unwrap_or(0)
        };
        let before = count();
        work();
        count() - before
    };
    let dir = tempfile::tempdir().unwrap();
    let probe = OsDisk
        .open(&dir.path().join("probe"), Open::Create)
        .unwrap();
    probe
        .write_at(0, &[1; 8192])
        .and_then(|()| probe.sync())
        .unwrap();
    probe.uncache(0, 2 << 20);
    let probed = device_bytes(&|| assert!(probe.read_at(0, &mut [0]).is_ok()));
    assert!(probed > 0, "this file system counts no device reads");
    let options = SegmentsOptions {
        segment_bytes: 64 << 20,
        ..small()
    };
    let mut segments =
        Segments::create(Arc::new(OsDisk), dir.path().join("store"), options).unwrap();
    for main in 1..=900 {
        segments.append(rev(main), false, kv("k", main, main, 1, &[7; 10_000]));
    }
    flush(&MemDisk::new(), &mut segments);
    let view = segments.view();
    let read = device_bytes(&|| {
        let mut next = Some(Revision::default());
        while let Some(from) = next {
            next = view.scrub(from).next;
        }
    });
    println!("{read} bytes came from the device");
    assert!(read >= 9_000_000);
}
