//! The names of the releases in `scripts/releases.txt`, which are also those of their fixtures.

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

fn all() -> impl Iterator<Item = &'static str> {
    let rows = TABLE.lines().filter(|line| !line.starts_with('#'));
    rows.filter_map(|row| row.split_whitespace().next())
}
