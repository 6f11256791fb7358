//! Generates the table of results in the manual.

use super::Comparison;
use super::observation::{Client, Measure, Observation};
use super::scenario::Scenario;
use conformance::{process, programs};
use std::process::Command;

const COLUMNS: [(&str, Client, Measure); 6] = [
    (
        "All endpoints: failed",
        Client::GoAll,
        Measure::FailedRequests,
    ),
    ("outage, s", Client::GoAll, Measure::OutageMs),
    ("frozen watch, s", Client::GoAll, Measure::FrozenMs),
    ("lease", Client::GoAll, Measure::Lost),
    (
        "One endpoint: failed",
        Client::GoTarget,
        Measure::FailedRequests,
    ),
    ("outage, s", Client::GoTarget, Measure::OutageMs),
];

pub fn update_manual(results: &[(Scenario, Comparison)]) {
    let reference = programs::etcd_reference().expect("etcd");
    let version = process::ok(Command::new(reference.path).arg("--version"));
    let version = version.split_whitespace().nth(2).expect("a version");

    let mut table = format!(
        "Each cell shows etcd {version} / Quorate.\n\n| Fault | {} |\n|---|{}\n",
        COLUMNS.map(|(title, ..)| title).join(" | "),
        "--:|".repeat(COLUMNS.len())
    );
    for (scenario, comparison) in results {
        let sides = [comparison.etcd.observe(), comparison.quorate.observe()];
        let cells = COLUMNS.map(|(_, client, measure)| {
            sides
                .each_ref()
                .map(|side| cell(side, client, measure))
                .join(" / ")
        });
        table += &format!("| {scenario} | {} |\n", cells.join(" | "));
    }
    replace_in_manual("availability", &table);
}

/// Replaces the text between the comments `NAME` and `/NAME`.
pub fn replace_in_manual(name: &str, table: &str) {
    let (begin, end) = (format!("<!-- {name} -->\n"), format!("<!-- /{name} -->"));
    let path = programs::repository().join("docs/reference/performance.md");
    let page = std::fs::read_to_string(&path).expect("the page");
    let (before, rest) = page.split_once(&begin).expect(&begin);
    let (_, after) = rest.split_once(&end).expect(&end);
    std::fs::write(path, format!("{before}{begin}\n{table}\n{end}{after}")).expect("the page");
}

/// The figure of the client's worst operation.
fn cell(observation: &Observation, client: Client, measure: Measure) -> String {
    let figures = observation
        .iter()
        .filter(|(key, _)| key.client == client && key.measure == measure);
    let worst = figures.map(|(_, value)| *value).max().unwrap_or(0);
    match measure {
        Measure::OutageMs | Measure::FrozenMs => format!("{:.1}", worst as f64 / 1e3),
        Measure::Lost if worst == 0 => "kept".into(),
        Measure::Lost => "lost".into(),
        Measure::FailedRequests | Measure::NeedsOperator => worst.to_string(),
    }
}
