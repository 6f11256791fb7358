//! Tests of the catalog on an in-memory disk that loses unsynced data.

use super::*;
use crate::disk::{self, MemDisk};

const DIR: &str = "member/store";

fn open(disk: &MemDisk) -> Result<(Catalog, Option<Recovered>), Fault> {
    Catalog::open(Arc::new(disk.clone()), DIR)
}

impl Catalog {
    fn commit_small(&mut self, commit: &Commit) -> Result<(), Fault> {
        self.commit(commit, &|_| {})
    }
}

fn end(sequence: u64) -> SegmentEnd {
    SegmentEnd {
        sequence,
        generation: 0,
        end: 100,
        records: 1,
        sealed: false,
    }
}

/// A commit at `index` that sets `members/a` to the index and `members/<index>` to a value.
fn commit(index: u64) -> Commit {
    Commit {
        applied: (index, 2),
        clear: false,
        ops: vec![
            (
                Table::Members,
                b"a".to_vec(),
                Some(index.to_le_bytes().to_vec()),
            ),
            (
                Table::Members,
                index.to_be_bytes().to_vec(),
                Some(vec![index as u8; 40]),
            ),
        ],
        segments: vec![end(index)],
    }
}

/// The file of the newest generation.
fn log(disk: &MemDisk) -> PathBuf {
    let names = disk.list(Path::new(DIR)).unwrap();
    Path::new(DIR).join(names.iter().rfind(|name| name.ends_with(".log")).unwrap())
}

fn read_file(disk: &MemDisk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, Open::Read).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    disk::read_exact_at(&*file, 0, &mut bytes).unwrap();
    bytes
}

#[test]
fn a_new_catalog_has_nothing_and_says_so() {
    let disk = MemDisk::new();
    assert_eq!(open(&disk).unwrap().1, None);
    assert_eq!(open(&disk).unwrap().1, None);
}

#[test]
fn the_last_commit_is_what_is_recovered() {
    let disk = MemDisk::new();
    let (mut catalog, _) = open(&disk).unwrap();
    for index in 1..=3 {
        catalog.commit_small(&commit(index)).unwrap();
    }
    let remove = Commit {
        ops: vec![(Table::Members, 2u64.to_be_bytes().to_vec(), None)],
        ..commit(4)
    };
    catalog.commit_small(&remove).unwrap();
    let (_, recovered) = open(&disk).unwrap();
    let recovered = recovered.unwrap();
    assert_eq!(recovered.applied, (4, 2));
    assert_eq!(recovered.segments, vec![end(4)]);
    assert_eq!(&recovered.tables, catalog.tables());
    assert_eq!(
        recovered.tables.get(Table::Members, b"a"),
        Some(&3u64.to_le_bytes()[..])
    );
    assert_eq!(recovered.tables.len(Table::Members), 3);
    assert_eq!(
        Catalog::inspect(&disk, Path::new(DIR)).unwrap(),
        Some(recovered)
    );
}

#[test]
fn a_clearing_commit_leaves_only_its_own() {
    let disk = MemDisk::new();
    let (mut catalog, _) = open(&disk).unwrap();
    catalog.commit_small(&commit(9)).unwrap();
    catalog
        .commit_small(&Commit {
            clear: true,
            ..commit(5)
        })
        .unwrap();
    let recovered = open(&disk).unwrap().1.unwrap();
    assert_eq!(
        (recovered.applied.0, recovered.tables.len(Table::Members)),
        (5, 2)
    );
}

#[test]
fn the_same_commits_give_the_same_bytes() {
    let make = || {
        let disk = MemDisk::new();
        let (mut catalog, _) = open(&disk).unwrap();
        catalog.garbage_bytes_min = 200;
        (1..30).for_each(|index| catalog.commit_small(&commit(index)).unwrap());
        assert!(catalog.generation() > 1);
        read_file(&disk, &log(&disk))
    };
    assert_eq!(make(), make());
}

#[test]
fn a_generation_holds_what_the_one_before_held_and_replaces_it() {
    let disk = MemDisk::new();
    let (mut catalog, _) = open(&disk).unwrap();
    catalog.garbage_bytes_min = 1000;
    let big = (Table::AuthUsers, b"big".to_vec(), Some(vec![5; 300_000]));
    catalog
        .commit_small(&Commit {
            ops: vec![big.clone(), (Table::AuthRoles, b"big".to_vec(), big.2)],
            ..commit(1)
        })
        .unwrap();
    for index in 2..=20_000 {
        catalog
            .commit_small(&Commit {
                ops: vec![(Table::Members, b"a".to_vec(), Some(vec![index as u8; 100]))],
                ..commit(index)
            })
            .unwrap();
        if catalog.generation() == 3 {
            break;
        }
    }
    assert_eq!(catalog.generation(), 3);
    let recovered = open(&disk).unwrap().1.unwrap();
    assert_eq!(&recovered.tables, catalog.tables());
    assert_eq!(recovered.applied, catalog.applied());
    assert_eq!(
        disk.list(Path::new(DIR)).unwrap(),
        ["catalog-0000000000000003.log"]
    );
}

/// Flips one bit in each byte of the file in turn, opens the catalog, and passes the result to
/// `each`.
fn flip_each(disk: &MemDisk, mut each: impl FnMut(u64, Result<Option<Recovered>, Fault>)) {
    let path = log(disk);
    for offset in 0..read_file(disk, &path).len() as u64 {
        let copy = disk.fork();
        assert!(copy.flip_bit(&path, offset, (offset % 8) as u8));
        each(offset, open(&copy).map(|(_, recovered)| recovered));
    }
}

#[test]
fn a_flipped_bit_before_the_last_commit_is_a_fault_that_names_file_and_byte() {
    let disk = MemDisk::new();
    let (mut catalog, _) = open(&disk).unwrap();
    (1..=4).for_each(|index| catalog.commit_small(&commit(index)).unwrap());
    let last = catalog.bytes();
    catalog.commit_small(&commit(5)).unwrap();
    let before_last = open(&disk.fork()).unwrap().1.unwrap();
    flip_each(&disk, |offset, result| match result {
        Err(fault) => {
            assert!(offset < last, "byte {offset}: {fault}");
            assert!(
                fault.message().contains("catalog-0000000000000001.log")
                    && fault.message().contains("at byte "),
                "{fault}"
            );
        }
        // A corrupt last commit looks like a torn one: its predecessor is recovered,
        // complete.
        Ok(recovered) => {
            let recovered = recovered.unwrap();
            assert!(
                offset >= last,
                "byte {offset} was flipped and nobody saw it"
            );
            assert_eq!(
                (recovered.applied.0, recovered.tables.len(Table::Members)),
                (4, before_last.tables.len(Table::Members) - 1)
            );
        }
    });
}

#[test]
fn corruption_to_the_base_of_a_later_generation_is_never_taken_for_an_empty_catalog() {
    let disk = MemDisk::new();
    let (mut catalog, _) = open(&disk).unwrap();
    catalog.garbage_bytes_min = 0;
    let mut index = 0;
    while catalog.generation() == 1 {
        index += 1;
        catalog.commit_small(&commit(index)).unwrap();
    }
    assert_eq!(
        catalog.bytes(),
        catalog.base_end,
        "the base is all there is"
    );
    flip_each(&disk, |offset, result| {
        assert!(result.is_err(), "byte {offset}")
    });
}

#[test]
fn a_torn_last_commit_is_cut_and_the_next_one_takes_its_place() {
    let disk = MemDisk::new();
    let (mut catalog, _) = open(&disk).unwrap();
    catalog.commit_small(&commit(1)).unwrap();
    let whole = catalog.bytes();
    catalog.commit_small(&commit(2)).unwrap();
    let all = catalog.bytes();
    for len in whole..all {
        let copy = disk.fork();
        copy.open(&log(&copy), Open::Write)
            .unwrap()
            .set_len(len)
            .unwrap();
        let (mut catalog, recovered) = open(&copy).unwrap();
        assert_eq!(recovered.unwrap().applied.0, 1);
        assert_eq!(catalog.bytes(), whole);
        catalog.commit_small(&commit(7)).unwrap();
        assert_eq!(open(&copy).unwrap().1.unwrap().applied.0, 7);
    }
}

#[test]
fn segments_without_a_catalog_are_not_disowned() {
    let disk = MemDisk::new();
    let (catalog, _) = open(&disk).unwrap();
    disk.open(
        &Path::new(DIR).join("seg-0000000000000001-00000000.seg"),
        Open::CreateNew,
    )
    .unwrap();
    drop(catalog);
    assert!(
        open(&disk).is_ok(),
        "an empty catalog may have segments that no commit names yet"
    );
    disk.remove(&log(&disk)).unwrap();
    assert_eq!(open(&disk).err().unwrap().kind(), FaultKind::Gap);
}

#[test]
fn a_full_disk_leaves_the_catalog_as_it_was_and_a_failed_sync_ends_it() {
    let disk = MemDisk::new();
    let (mut catalog, _) = open(&disk).unwrap();
    catalog.commit_small(&commit(1)).unwrap();
    disk.faults(|faults| faults.capacity_bytes = Some(0));
    assert_eq!(
        catalog.commit_small(&commit(2)).unwrap_err().kind(),
        FaultKind::NoSpace
    );
    assert_eq!(catalog.applied().0, 1);
    disk.faults(|faults| faults.capacity_bytes = None);
    catalog.commit_small(&commit(2)).unwrap();
    disk.faults(|faults| faults.failing_syncs = 1);
    let fault = catalog.commit_small(&commit(3)).unwrap_err();
    assert_eq!(fault.kind(), FaultKind::SyncFailed);
    assert_eq!(catalog.commit_small(&commit(3)).unwrap_err(), fault);
    assert_eq!(catalog.applied().0, 2);
}

/// After a failed sync Linux marks the unwritten pages as clean: reads still return the data, but a
/// power cut loses them.
#[test]
fn a_commit_whose_sync_failed_leaves_no_hole_behind_the_next_one() {
    let disk = MemDisk::new();
    let (mut catalog, _) = open(&disk).unwrap();
    catalog.commit_small(&commit(1)).unwrap();
    // Longer than a sector, so that the next commit does not rewrite all of its sectors.
    let mut second = commit(2);
    second.ops[1].2 = Some(vec![2; 2000]);
    disk.faults(|faults| faults.failing_syncs = 1);
    assert!(catalog.commit_small(&second).is_err());
    disk.kill();
    let (mut catalog, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.map(|found| found.applied), Some((2, 2)));
    catalog.commit_small(&commit(3)).unwrap();
    disk.crash(&mut |_: usize| 0);
    let recovered = open(&disk).unwrap().1;
    assert_eq!(recovered.map(|found| found.applied), Some((3, 2)));
}

#[test]
fn bulk_rows_are_on_disk_only_and_a_generation_takes_them_from_their_owner() {
    let disk = MemDisk::new();
    let (mut catalog, _) = open(&disk).unwrap();
    catalog.garbage_bytes_min = 1_000;
    for index in 1..=200_u64 {
        let value = vec![index as u8; 100];
        let ops = vec![(Table::V2, b"n".to_vec(), Some(value.clone()))];
        let commit = Commit {
            ops,
            ..commit(index)
        };
        catalog
            .commit(&commit, &move |visit| visit(Table::V2, b"n", &value))
            .unwrap();
        let tables = open(&disk.fork()).unwrap().1.unwrap().tables;
        assert_eq!(tables.get(Table::V2, b"n"), Some(&[index as u8; 100][..]));
    }
    assert!(catalog.tables().is_empty() && catalog.generation() > 10);
}

#[test]
fn the_scrub_finds_any_flipped_bit_and_the_next_commit_replaces_the_file() {
    let disk = MemDisk::new();
    let (mut catalog, _) = open(&disk).unwrap();
    for offset in 0..150 {
        catalog.commit_small(&commit(1)).unwrap();
        assert_eq!(catalog.scrub(), None);
        assert!(disk.flip_bit(&log(&disk), offset % catalog.bytes(), 0));
        assert!(catalog.scrub().is_some(), "byte {offset}");
        catalog.commit_small(&commit(1)).unwrap();
        let recovered = Catalog::inspect(&disk, Path::new(DIR)).unwrap().unwrap();
        assert_eq!(&recovered.tables, catalog.tables());
    }
}
