//! The documents name only tests, files and headings that exist.

use std::collections::BTreeSet;
use std::path::Path;

use conformance::programs::repository;

use crate::sources::{RustFile, all_rust_files, read};

/// A sentence in the documents proves nothing: the sources must name the crate.
#[test]
fn every_test_that_the_advisories_name_exists() {
    let files = all_rust_files();
    let document = read("docs/reference/advisories.md");
    let rows: Vec<&str> = document
        .lines()
        .filter(|line| line.contains("-20"))
        .collect();
    assert!(rows.len() >= 10, "the table has its rows");
    for row in rows {
        let test = row.rsplit('`').nth(1).expect(row);
        let start = format!("fn {test}(");
        let exists = |file: &RustFile| file.text.contains(&start);
        assert!(files.iter().any(exists), "no test {test}");
    }
}

#[test]
fn every_guarantee_names_a_test_that_exists() {
    // A promise is the bold text at the start of a paragraph.
    let guarantees = read("docs/develop/guarantees.md");
    let promises: Vec<&str> = guarantees
        .split("\n\n")
        .filter_map(|paragraph| paragraph.strip_prefix("**"))
        .map(|paragraph| paragraph.split_once("**").expect(paragraph).0)
        .map(|promise| promise.trim_end_matches('.'))
        .collect();
    assert!(promises.len() >= 10, "the page has its promises");

    let testing = read("docs/internals/testing.md");
    let (_, table) = testing
        .split_once("| Guarantee | Tests |\n|---|---|\n")
        .expect("the table of guarantees");
    let rows: Vec<(&str, &str)> = table
        .lines()
        .map_while(|line| line.strip_prefix("| "))
        .map(|row| row.split_once(" | ").expect(row))
        .collect();
    let listed: Vec<&str> = rows.iter().map(|(promise, _)| *promise).collect();
    assert_eq!(
        listed, promises,
        "docs/internals/testing.md needs a row for each"
    );

    let files = all_rust_files();
    for (promise, cell) in rows {
        let tests: Vec<&str> = cell.split('`').skip(1).step_by(2).collect();
        assert!(!tests.is_empty(), "no test for: {promise}");
        for test in tests {
            let start = format!("#[test]\nfn {test}(");
            let nested = start.replace('\n', "\n    ");
            let exists =
                |file: &RustFile| file.text.contains(&start) || file.text.contains(&nested);
            assert!(files.iter().any(exists), "no active test {test}");
        }
    }
}

#[test]
fn the_manual_and_the_members_name_the_last_release() {
    let last = conformance::releases::last();
    for page in ["docs/reference/stability.md", "docs/operate/upgrading.md"] {
        assert!(read(page).contains(&format!("currently {last}")), "{page}");
    }
    let source = read("crates/core/cluster/src/release.rs");
    assert!(source.contains(&format!("LAST: &str = \"{last}\"")));
}

#[test]
fn the_status_reference_lists_the_topics_of_notices_and_marks_advice() {
    let source = read("crates/server/member/src/notices.rs");
    let constants = read("crates/features/health/src/overview.rs");
    let mut defined = BTreeSet::new();
    for definition in source.split("pub const ").skip(1) {
        let (definition, _) = definition.split_once(';').expect("a constant");
        let argument = definition.split(['(', ')']).nth(1).expect(definition);
        let literal = match argument.strip_prefix("health::Notice::") {
            Some(name) => constants.split(&format!(" {name}: &str = ")).nth(1),
            None => Some(argument),
        };
        let topic = literal.and_then(|text| text.split('"').nth(1));
        defined.insert((topic.expect(definition), definition.ends_with(".advice()")));
    }
    assert!(defined.len() >= 40, "the source has its topics");

    let page = read("docs/reference/status-reference.md");
    let (_, table) = page
        .split_once("| `topic` | Shown |\n|---|---|\n")
        .expect("the table of notices");
    let rows = table.lines().map_while(|line| line.strip_prefix("| "));
    let listed: BTreeSet<(&str, bool)> = rows
        .flat_map(|row| row.split_once(" | ").expect(row).0.split(", "))
        .map(|topic| (topic.trim_matches(['`', '*']), topic.ends_with('*')))
        .collect();

    let missing = Vec::from_iter(defined.difference(&listed));
    let stale = Vec::from_iter(listed.difference(&defined));
    assert!(
        missing.is_empty() && stale.is_empty(),
        "the table of notices lacks {missing:?}, and wrongly has {stale:?} (true means advice)"
    );
}

#[test]
fn the_simulators_readme_names_every_planted_defect() {
    let readme = "crates/testing/sim/README.md";
    let document = read(readme);
    let seeds = read("crates/testing/sim/tests/planted_seeds.txt");
    let names = seeds.lines().filter_map(|line| line.split(' ').next());
    let missing: Vec<_> = names
        .filter(|name| !document.contains(&format!("| `{name}`")))
        .collect();
    assert!(missing.is_empty(), "not in {readme}: {missing:?}");
}

/// Every link between documents leads to a file, and to one of its headings.
#[test]
fn links_between_documents_lead_somewhere() {
    let mut wrong = Vec::new();
    let mut folders = vec![repository()];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).expect("a folder") {
            let page = entry.expect("an entry").path();
            if page.is_dir() && page.starts_with(repository().join("docs")) {
                folders.push(page.clone());
            }
            if page.extension().is_none_or(|extension| extension != "md") {
                continue;
            }
            let text = std::fs::read_to_string(&page).expect("UTF-8");
            let links = text.split("](").skip(1);
            let links = links.filter_map(|rest| rest.split(')').next());
            for link in links.filter(|link| !link.contains("://")) {
                let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
                let target = match file {
                    "" => page.clone(),
                    file => folder.join(file),
                };
                if !target.exists() || !(anchor.is_empty() || has_heading(&target, anchor)) {
                    wrong.push(format!("{}: {link}", page.display()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "dead links:\n{}", wrong.join("\n"));
}

/// Messages and comments cite pages by their paths.
#[test]
fn pages_that_the_sources_cite_exist() {
    let mut wrong = Vec::new();
    let others = ["crates/features/console/web/zh.js", "Containerfile"];
    let others = others.map(|name| (name.to_owned(), read(name)));
    let sources = all_rust_files().into_iter().map(|it| (it.name, it.text));
    for (name, text) in sources.chain(others) {
        for (at, _) in text.match_indices("docs/") {
            let is_in_path = |c: char| c.is_ascii_alphanumeric() || "/-.".contains(c);
            let path = text[at..].split(|c| !is_in_path(c)).next().expect("a path");
            let path = path.trim_end_matches('.');
            if path.ends_with(".md") && !repository().join(path).exists() {
                wrong.push(format!("{name}: {path}"));
            }
        }
    }
    assert!(wrong.is_empty(), "no such pages:\n{}", wrong.join("\n"));
}

fn has_heading(page: &Path, anchor: &str) -> bool {
    let text = std::fs::read_to_string(page).expect("UTF-8");
    let mut headings = text.lines().filter(|line| line.starts_with('#'));
    headings.any(|heading| {
        let words = heading.trim_start_matches(['#', ' ']).to_lowercase();
        let is_kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
        let words: String = words.chars().filter(is_kept).collect();
        words.replace(' ', "-") == anchor
    })
}
