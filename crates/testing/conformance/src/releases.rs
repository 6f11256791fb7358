//! The releases in `scripts/releases.txt`. Their names are also those of their fixtures.

use std::path::PathBuf;

use crate::programs;

const TABLE: &str = include_str!("../../../../scripts/releases.txt");

/// The release `first` and all later ones.
pub fn since(first: &str) -> Vec<&'static str> {
    let names: Vec<_> = all().skip_while(|name| *name != first).collect();
    assert!(!names.is_empty(), "{first} is not a release");
    names
}

/// The release from which a rolling upgrade starts.
pub fn last() -> &'static str {
    all().last().expect("a release")
}

/// The binary of the [`last`] release.
pub fn last_binary() -> PathBuf {
    let commit = TABLE.split_whitespace().last().expect("a commit");
    let built = programs::peers_folder().join(format!("last-release/{commit}/quorate"));
    let path = std::env::var_os("QUORATE_PREVIOUS_BIN").map_or(built, PathBuf::from);
    path.canonicalize().unwrap_or_else(|why| {
        let path = path.display();
        panic!("{path}: {why}; scripts/build-last-release.sh builds the last release")
    })
}

fn all() -> impl Iterator<Item = &'static str> {
    let rows = TABLE.lines().filter(|line| !line.starts_with('#'));
    rows.filter_map(|row| row.split_whitespace().next())
}
