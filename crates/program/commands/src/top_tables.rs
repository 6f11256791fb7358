//! Formats the tables of `quorate top`, of which `trial` shows one. All text from servers is escaped.

mod layout;

use cli::harmless;
use top::{ClientName, Counts, Coverage, Report, Space};

use crate::units::size;
pub(crate) use layout::Layout;

const TRAFFIC_COLUMNS: [&str; 8] = [
    "REQUESTS", "READS", "WRITES", "IN", "OUT", "REJECTED", "WATCHERS", "EVENTS",
];

/// All three views, with at most `rows_max` rows each.
pub(crate) fn text(report: &Report, rows_max: usize, layout: Layout<'_>) -> String {
    let header = [&TRAFFIC_COLUMNS[..], &["LEASES", "LOGINS", "CLIENT"]].concat();
    let rows = report.clients.iter().take(rows_max).map(|row| {
        let mut cells = traffic_cells(&row.counts);
        cells.push(row.counts.leases.to_string());
        cells.push(row.counts.logins.to_string());
        cells.push(harmless(&client(&row.name)));
        cells
    });
    let clients = layout.wrap(&headline(report)) + &layout.table(&header, rows);

    let header = [&TRAFFIC_COLUMNS[..], &["PREFIX"]].concat();
    let rows = report.prefixes.iter().take(rows_max).map(|row| {
        let mut cells = traffic_cells(&row.counts);
        cells.push(harmless(&row.label.to_string()));
        cells
    });
    let prefixes = layout.table(&header, rows);

    let space = match &report.space {
        Some(space) => {
            layout.wrap(&space_headline(report, space))
                + &fitted_space_table(space, rows_max, layout, size)
        }
        None => "Space: the measurement is still running.\n".to_owned(),
    };
    [clients, prefixes, space].join("\n")
}

fn headline(report: &Report) -> String {
    let members = report.members.iter();
    let counted = members.filter(|it| it.state == Coverage::Counted).count();
    let leases = match report.active_leases {
        0 => String::new(),
        count => format!(" Active leases: {count}."),
    };
    let mut text = format!(
        "Load: {} requests in the last {} s, on {counted} of {} members.{leases}\n",
        report.total.requests,
        report.seconds,
        report.members.len()
    );
    for member in &report.members {
        let cause = match member.state {
            Coverage::Counted => continue,
            Coverage::Unsupported => "runs etcd.".to_owned(),
            Coverage::Unreachable => format!(
                "did not respond: {}",
                member.error.as_deref().unwrap_or_default()
            ),
        };
        let name = if member.name.is_empty() {
            &member.id
        } else {
            &member.name
        };
        text += &harmless(&format!("Not counted: {name} {cause}"));
        text.push('\n');
    }
    text
}

fn client(name: &ClientName) -> String {
    let mut text = name.address.clone();
    for (label, value) in [("user", &name.user), ("cert", &name.certificate)] {
        if !value.is_empty() {
            text += &format!(" {label}={value}");
        }
    }
    text
}

fn traffic_cells(counts: &Counts) -> Vec<String> {
    vec![
        counts.requests.to_string(),
        counts.reads.to_string(),
        counts.writes.to_string(),
        size(counts.bytes_in),
        size(counts.bytes_out),
        counts.rejections.to_string(),
        counts.watchers.to_string(),
        counts.events.to_string(),
    ]
}

fn space_headline(report: &Report, space: &Space) -> String {
    let attributed = space.live_bytes.saturating_add(space.history_bytes);
    let age = match report.space_age_seconds {
        ..5 => String::new(),
        seconds => format!(" {seconds} s ago"),
    };
    format!(
        "Space{age}: {} of {}; {} live, {} history, {} compacted or overhead.\n",
        size(space.size_bytes),
        size(report.quota_bytes),
        size(space.live_bytes),
        size(space.history_bytes),
        size(space.size_bytes.saturating_sub(attributed)),
    )
}

/// The largest prefixes, as a header and at most `rows_max` lines, in etcd's decimal units.
pub(crate) fn space_table(space: &Space, rows_max: usize) -> String {
    fitted_space_table(space, rows_max, Layout::UNLIMITED, storage::human::size)
}

fn fitted_space_table(
    space: &Space,
    rows_max: usize,
    layout: Layout<'_>,
    size: fn(u64) -> String,
) -> String {
    let header = [
        "SIZE", "SHARE", "LIVE", "HISTORY", "KEYS", "DELETED", "VERSIONS", "PREFIX",
    ];
    let rows = space.prefixes.iter().take(rows_max).map(|row| {
        vec![
            size(row.bytes),
            format!("{:.0}%", space.percent(row)),
            size(row.live_bytes),
            size(row.history_bytes),
            row.keys.to_string(),
            row.deleted_keys.to_string(),
            row.versions.to_string(),
            harmless(&row.label.to_string()),
        ]
    });
    layout.table(&header, rows)
}
