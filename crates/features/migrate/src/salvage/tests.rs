//! The smallest cases of corruption that a salvage must survive. [`model`] tries random ones.

mod damage;
mod member;
mod model;
mod workload;

use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::TargetUnion::{ModRevision, Value};
use storage::wal::{self, LogEnd};

use super::Finding::{LeaseEnded, Recounted, Uncertain, ValueLost};
use super::{Finding, Report};
use member::{Member, compare, delete, put, put_keeping_value, txn};

fn named(report: &Report) -> Vec<(&str, Finding)> {
    let keys = report.keys.iter();
    keys.map(|(key, finding)| (str::from_utf8(key).unwrap(), *finding))
        .collect()
}

/// A member whose checkpoint has these keys, from revision 2 on. Each value is `old KEY`.
fn stored(keys: &[&str]) -> Member {
    let mut member = Member::new(1 << 20, 1);
    for key in keys {
        member.write(put(key, &format!("old {key}"), 0));
    }
    member.checkpoint();
    member
}

#[test]
fn deleting_a_key_with_a_lost_value_does_not_shift_the_revisions_that_others_compare() {
    let mut member = stored(&["rotten", "updated", "deleted"]);
    member.write(delete("rotten", ""));
    for (key, revision, write) in [
        ("updated", 3, put("updated", "1", 0)),
        ("updated", 6, put("updated", "2", 0)),
        ("deleted", 4, put("deleted", "1", 0)),
        ("deleted", 8, delete("deleted", "")),
    ] {
        member.write(txn([compare(key, ModRevision(revision))], [write], []));
    }
    member.flip("seg-", "old rotten");

    let (keys, report) = member.salvaged();
    assert_eq!(keys, ["updated=2"]);
    assert_eq!(named(&report), []);
    assert_eq!(report.values, [("rotten".into(), 2)]);
    assert_eq!(report.guessed_after, None);
}

#[test]
fn the_revision_of_a_key_with_a_lost_value_can_still_be_compared() {
    let mut member = stored(&["rotten"]);
    let is_unchanged = compare("rotten", ModRevision(2));
    member.write(txn([is_unchanged], [put("a", "new", 0)], []));
    member.flip("seg-", "old rotten");

    let (keys, report) = member.salvaged();
    assert_eq!(keys, ["a=new"]);
    assert_eq!(named(&report), [("rotten", ValueLost)]);
}

#[test]
fn a_comparison_of_a_lost_value_names_the_keys_of_both_branches_until_they_are_overwritten() {
    let mut member = stored(&["rotten", "a", "intact"]);
    member.write(txn(
        [compare("rotten", Value("old rotten".into()))],
        [delete("a", "b"), put("b", "then", 0), put("c", "then", 0)],
        [put("d", "else", 0)],
    ));
    member.write(put("c", "later", 0));
    member.flip("seg-", "old rotten");

    let (_, report) = member.salvaged();
    let expected = [
        ("a", Uncertain),
        ("b", Uncertain),
        ("c", Recounted),
        ("d", Uncertain),
        ("rotten", ValueLost),
    ];
    assert_eq!(named(&report), expected);
    assert_eq!(report.renumbered_after, None, "both branches write");
}

#[test]
fn a_write_that_may_have_taken_no_revision_puts_later_comparisons_of_revisions_in_doubt() {
    let mut member = stored(&["rotten", "old"]);
    let is_unchanged = compare("rotten", Value("old rotten".into()));
    member.write(txn([is_unchanged], [put("a", "1", 0)], []));
    member.write(put("new", "1", 0));
    for (key, revision) in [("new", 5), ("old", 3)] {
        let is_unchanged = compare(key, ModRevision(revision));
        member.write(txn([is_unchanged], [put(key, "2", 0)], []));
    }
    member.flip("seg-", "old rotten");

    let (keys, report) = member.salvaged();
    assert!(keys.contains(&"old=2".to_owned()), "{keys:?}");
    let expected = [("a", Uncertain), ("new", Uncertain), ("rotten", ValueLost)];
    assert_eq!(named(&report), expected);
    assert_eq!(report.renumbered_after, Some(3));
}

#[test]
fn a_put_that_keeps_a_lost_value_leaves_no_placeholder_at_any_revision() {
    let mut member = stored(&["rotten"]);
    member.write(put_keeping_value("rotten"));
    member.flip("seg-", "old rotten");

    let salvaged = member.salvage().unwrap();
    assert_eq!(named(&salvaged.report), [("rotten", ValueLost)]);
    for revision in 2..=3 {
        assert_eq!(salvaged.state.view().get(b"rotten", revision), Ok(None));
    }
}

#[test]
fn a_key_whose_deletion_is_lost_does_not_outlive_its_lease() {
    let grant = |id| pb::InternalRaftRequest {
        lease_grant: Some(pb::LeaseGrantRequest { id, ttl: 60 }),
        ..Default::default()
    };
    for is_granted_again in [false, true] {
        let mut member = Member::new(1 << 20, 1);
        member.request(&grant(1));
        member.request(&grant(2));
        member.write(put("lock", "held", 1));
        member.write(put("live", "held", 2));
        member.write(put("last", "x", 0));
        member.checkpoint();
        let (segment, _) = member.find("seg-", "last");
        let before_deletion = member.len(&segment);

        member.request(&pb::InternalRaftRequest {
            lease_revoke: Some(pb::LeaseRevokeRequest { id: 1 }),
            ..Default::default()
        });
        member.checkpoint();
        if is_granted_again {
            member.request(&grant(1));
        }
        member.truncate(&segment, before_deletion);

        let (keys, report) = member.salvaged();
        assert_eq!(keys, ["last=x", "live=held"]);
        assert_eq!(named(&report), [("lock", LeaseEnded)]);
    }
}

/// The first segment has a dead put of `deleted` and a corrupt footer. The second has the tombstone,
/// and nothing but dead records.
fn with_a_dead_key() -> Member {
    let mut member = Member::new(2000, 1);
    for key in ["damaged 1", "a", "deleted", "b", "damaged 2", "c"] {
        member.write(put(key, &format!("old {key}"), 0));
    }
    member.write(put("large", &"x".repeat(2000), 0));
    member.write(delete("deleted", ""));
    member.write(put("newest", &"y".repeat(2000), 0));
    member.write(put("newest", "z", 0));
    member.compact(11, usize::MAX);
    member.checkpoint();
    member.flip("seg-", "QRTSEGFT");
    member
}

fn names(keys: &[String]) -> Vec<&str> {
    let names = keys.iter().map(|key| key.split_once('=').unwrap().0);
    names.collect()
}

#[test]
fn a_deleted_key_after_an_unreadable_range_stays_deleted_without_its_tombstone() {
    let mut member = with_a_dead_key();
    member.rewrite(0.0);
    assert_eq!(member.files("seg-").len(), 2);
    member.zero("seg-", "old damaged 1");

    let (keys, report) = member.salvaged();
    assert_eq!(
        names(&keys),
        ["a", "b", "c", "damaged 2", "large", "newest"]
    );
    assert_eq!(report.unverified_before, Some(3));
}

#[test]
fn a_deleted_key_between_two_unreadable_ranges_stays_deleted() {
    let member = with_a_dead_key();
    member.zero("seg-", "old damaged 1");
    // The second range hides two records, so the numbers of those before it are unknown.
    member.zero("seg-", "old b");
    member.zero("seg-", "old damaged 2");

    let (keys, report) = member.salvaged();
    assert_eq!(names(&keys), ["a", "c", "large", "newest"]);
    assert_eq!(report.unverified_before, Some(7));
}

#[test]
fn compressed_records_after_a_corrupt_one_are_found_without_the_footer() {
    let mut member = Member::new(6000, 1);
    for number in 0..10 {
        let value = format!("<{number}>{}", "text ".repeat(120));
        member.write(put(&format!("key {number}"), &value, 0));
    }
    member.checkpoint();
    member.pack();
    member.flip("seg-", "QRTSEGFT");
    let (path, offset) = member.find("seg-", "<2>");
    member.overwrite(&path, offset - 10, &[0; 25]);

    let (keys, report) = member.salvaged();
    assert_eq!((keys.len(), report.unverified_before), (9, Some(5)));
}

#[test]
fn a_rewritten_file_replaces_the_one_that_an_older_commit_names() {
    let mut member = Member::new(600, 1);
    for key in ["a", "b"] {
        member.write(put(key, &"text ".repeat(100), 0));
    }
    member.write(put("c", "1", 0));
    member.checkpoint();
    member.pack();
    let catalog = member.files("catalog-").remove(0);
    assert!(member.disk.flip_bit(&catalog, member.len(&catalog) - 1, 0));

    let (keys, report) = member.salvaged();
    assert_eq!((keys.len(), report.unverified_before), (3, Some(4)));
}

/// A member that was killed after 20 puts, before any checkpoint.
fn logged() -> Member {
    let mut member = Member::new(1 << 20, 1);
    for number in 10..30 {
        let value = format!("<{number}>{}", "x".repeat(1100));
        member.write(put(&number.to_string(), &value, 0));
    }
    member
}

#[test]
fn the_entries_before_a_corrupt_one_are_kept() {
    for (text, kept) in [("<29>", 19), ("<15>", 5)] {
        let member = logged();
        member.flip(".wal", text);

        let (keys, report) = member.salvaged();
        assert_eq!(keys.len(), kept);
        assert!(matches!(report.log, LogEnd::Corrupt(_)), "{report:?}");
    }
}

#[test]
fn no_zeroed_sector_of_the_last_put_passes_for_the_end_of_the_log() {
    // Each size moves the last record to another place in its sector.
    for padding in (0..512).step_by(8) {
        for (sector, count) in [(0, 1), (1, 1), (0, 4), (1, 4)] {
            let mut member = stored(&["a"]);
            member.write(put("b", &"x".repeat(600 + padding), 0));
            let (path, start) = member.log_end();
            member.write(put("last", &"y".repeat(600), 0));
            let zeros = vec![0; 512 * count];
            member.overwrite(&path, (start / 512 + sector) * 512, &zeros);

            let (_, report) = member.salvaged();
            assert!(report.covers(b"last", None), "{padding}: {report:?}");
        }
    }
}

#[test]
fn no_flipped_bit_outside_of_unapplied_entries_loses_a_write() {
    let mut member = stored(&["a"]);
    let (path, applied_end) = member.log_end();
    member.write(put("b", "1", 0));
    let (_, entries_end) = member.log_end();
    member.commit();
    let (_, end) = member.log_end();

    for offset in (0..applied_end).chain(entries_end..end + 24) {
        let bit = (offset % 8) as u8;
        assert!(member.disk.flip_bit(&path, offset, bit));
        let (keys, report) = member.salvaged();
        assert_eq!(keys, ["a=old a", "b=1"]);
        assert!(report.is_empty(), "byte {offset}: {report:?}");
        assert!(member.disk.flip_bit(&path, offset, bit));
    }
}

#[test]
fn a_corrupt_last_entry_that_the_store_has_applied_is_no_loss() {
    let member = stored(&["a"]);
    member.flip(".wal", "old a");
    assert!(member.salvaged().1.is_empty());
}

#[test]
fn entries_whose_replacement_is_lost_are_not_taken_for_committed() {
    let mut member = Member::new(1 << 20, 3);
    member.checkpoint();
    member.propose_in_vain(put("a", "replaced", 0));
    member.write(put("b", "replacement", 0));
    member.write(put("c", "later", 0));
    member.commit();
    member.flip(".wal", "replacement");

    let (keys, report) = member.salvaged();
    assert_eq!(keys, ["a=replaced"]);
    assert_eq!(named(&report), [("a", Uncertain)]);
    assert!(matches!(report.log, LogEnd::Corrupt(_)), "{report:?}");
}

#[test]
fn a_store_from_a_peer_is_continued_only_by_a_log_that_has_its_last_entry() {
    let member = logged();
    let dir = member.layout.wal_dir();
    for (applied, entries) in [((20, 2), 1), ((20, 3), 0), ((40, 3), 0)] {
        let log = wal::read_intact(&member.disk, &dir, applied, true).unwrap();
        assert_eq!((log.entries.len(), log.end), (entries, LogEnd::Intact));
    }
}

#[test]
fn a_directory_without_a_checkpoint_and_without_its_first_entries_is_refused() {
    let member = stored(&["a"]);
    let catalog = member.files("catalog-").remove(0);
    member.truncate(&catalog, 32);
    assert_eq!(member.salvaged().0, ["a=old a"], "the log has everything");

    member.truncate(&member.log_end().0, 0);
    let fault = member.salvage().err().unwrap();
    assert!(fault.message().contains("no intact checkpoint"), "{fault}");
}
