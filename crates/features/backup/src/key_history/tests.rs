//! The limits of a search, and how it merges sources. The black-box suite has the model test.

use super::*;

fn search(key: &'static str, limit: usize, bytes_max: usize) -> Search {
    Search::new(Query {
        key: key.into(),
        is_prefix: key.ends_with('/'),
        revision: 100,
        since_ms: 0,
        limit,
        bytes_max,
    })
}

fn pair(key: &str, mod_revision: i64) -> KeyValue {
    KeyValue {
        key: key.to_owned().into(),
        value: vec![b'v'; 10_000].into(),
        mod_revision,
        version: 2,
        ..KeyValue::default()
    }
}

#[test]
fn either_limit_keeps_the_newest_revisions_and_says_where_to_continue() {
    for (limit, bytes_max, next) in [(2, usize::MAX, 59), (10, 25_000, 50)] {
        let mut search = search("a", limit, bytes_max);
        for revision in [50, 60, 70, 10] {
            search.add_event(&pair("a", revision), None);
        }
        search.cover(40..=100);

        let history = search.finish(Some(1));
        let revisions = history.entries.iter().map(|entry| entry.revision);
        assert_eq!(Vec::from_iter(revisions), [70, 60]);
        assert_eq!(history.next_revision, Some(next));
        assert!(history.gaps.is_empty());
    }
}

#[test]
fn the_source_with_the_earliest_compaction_supplies_a_revision() {
    let mut search = search("a/", 10, usize::MAX);
    search.add_survivor(&pair("a/1", 5), 80);
    search.add_survivor(&pair("a/1", 5), 20);
    search.add_survivor(&pair("a/2", 5), 20);
    search.add_survivor(&pair("a/1", 5), 90);
    search.cover(21..=30);

    let history = search.finish(Some(90));
    assert_eq!(history.entries[0].changes.len(), 2);
    assert_eq!(history.gaps, [31..=100, 2..=20]);
    assert!(history.undo(&history.entries[0]).is_err());
}

#[test]
fn an_undo_command_also_selects_the_omitted_keys() {
    let mut search = search("a/", 10, 1);
    for key in ["a/b/11", "a/b/12", "a/b/2"] {
        search.add_event(&pair(key, 5), None);
    }

    let history = search.finish(Some(1));
    assert_eq!(history.entries[0].omitted, 2);
    assert_eq!(
        history.undo(&history.entries[0]).unwrap().join(" "),
        "quorate backup undo --prefix a/b/ --revision 4"
    );
}

#[test]
fn revisions_that_the_cluster_still_has_are_not_gaps() {
    let mut search = search("a", 10, usize::MAX);
    search.cover(60..=70);
    search.skip_after(40);

    let history = search.finish(Some(40));
    assert_eq!(history.not_searched, [71..=100, 41..=59]);
    assert_eq!(history.gaps, std::slice::from_ref(&(2..=40)));
}
