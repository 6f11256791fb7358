//! Formats the tables of `quorate top`. All text from servers is escaped.

use cli::harmless;
use storage::human::size;
use top::Space;

/// The largest prefixes, as a header and at most `rows_max` lines.
pub(crate) fn space_table(space: &Space, rows_max: usize) -> String {
    let header = [
        "SIZE", "SHARE", "LIVE", "HISTORY", "KEYS", "DELETED", "VERSIONS", "PREFIX",
    ];
    let rows = space.prefixes.iter().take(rows_max).map(|row| {
        [
            size(row.bytes),
            format!(
                "{:.0}%",
                100.0 * row.bytes as f64 / space.size_bytes.max(1) as f64
            ),
            size(row.live_bytes),
            size(row.history_bytes),
            row.keys.to_string(),
            row.deleted_keys.to_string(),
            row.versions.to_string(),
            harmless(&row.label.to_string()),
        ]
    });
    table(header, rows)
}

/// Names go into the last column, where their length does not disturb the others.
fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut lines = vec![header.map(String::from)];
    lines.extend(rows);
    cli::output::columns(&lines).join("\n") + "\n"
}
