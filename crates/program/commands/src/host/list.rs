//! `host list`.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::ArgMatches;
use cli::flags::{self, Given as _};
use cli::{CommandError, harmless, say};
use ctl::Format;
use hosts::{Drain, Host, Listed, State};
use serde::Serialize;
use services::{Source, VisibleHosts};

use super::fleet::Fleet;
use crate::local::connection;
use crate::runtime::block_on;
use crate::shared_flags::is_given;
use crate::table::{Action, Connection, Invocation, Row};

/// A longer address or reason of a drain is truncated in the table.
const CELL_CHARS_MAX: usize = 64;

pub(super) const ROW: Row = Row {
    name: "list",
    summary: "List the hosts with their state, version and problems",
    usage: "[NAME...] [flags]",
    description: "\
Lists the hosts that match every filter. With NAME or --problems, it also prints the text of each
problem. An application host may read only its own group.

The states are alive, stopped (the agent has exited), left (the host has shut down), failed (its
lease has expired), revoked, and unknown (its agent has written no record).",
    flags: || {
        vec![
            flags::rest(),
            connection::dir_flag(),
            flags::text("group", "only the hosts of this group"),
            flags::list("state", "only hosts in one of these states"),
            flags::switch("problems", "only hosts that have reported problems"),
            flags::switch("drained", "only drained hosts"),
            flags::text(
                "expires-within",
                "only hosts whose certificate expires within this time, such as 7d",
            ),
            flags::text(
                "version-below",
                "only hosts whose version is lower than this, or unknown",
            ),
        ]
    },
    connection: Connection::Used(&["write-out"]),
    examples: &[
        ("List all hosts", "quorate host list"),
        (
            "Find the hosts that are down",
            "quorate host list --state failed,stopped",
        ),
        (
            "Show the problems of all hosts",
            "quorate host list --problems",
        ),
    ],
    exit_statuses: &[
        (0, "Success, also if no host matches the filters"),
        (
            1,
            "The command failed, a name is unknown, or a flag is invalid",
        ),
        (2, "No endpoints"),
        (4, "Unsupported output format"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(|call| block_on(run(call))),
    ..Row::DEFAULT
};

struct Filter<'a> {
    group: Option<&'a str>,
    /// Empty: any.
    states: Vec<State>,
    needs_problems: bool,
    needs_drain: bool,
    expires_before: Option<u64>,
    version_below: Option<[u64; 3]>,
}

/// The output of `-w json`.
#[derive(Serialize)]
struct Document<'a> {
    hosts: Vec<Listed<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    incomplete: Option<&'a str>,
}

async fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let filter = Filter::read(call.given, ca::now()).map_err(CommandError::bad_args)?;
    let session = connection::session(call)?;
    let format = session.format();
    if !matches!(format, Format::Json | Format::Simple | Format::Table) {
        return Err(CommandError::bad_feature(
            "unsupported output format: expected simple, table or json",
        ));
    }
    let fleet = Fleet::read(&Source::new(session.options)?).await?;

    let names = call.args();
    let mut named = BTreeSet::new();
    for name in &names {
        named.extend(fleet.called(name)?.into_iter().map(|host| &host.id));
    }
    if let Some(group) = filter.group
        && !fleet.hosts.iter().any(|host| group_of(host) == group)
    {
        return Err(fleet.unknown("host in the group", group).into());
    }
    let selected = (fleet.hosts.iter())
        .filter(|host| (names.is_empty() || named.contains(&host.id)) && filter.accepts(host));
    let document = Document {
        hosts: selected.map(Listed::of).collect(),
        incomplete: (!fleet.visible.are_all(filter.group)).then_some(VisibleHosts::PARTIAL),
    };

    match (document.hosts.is_empty(), document.incomplete) {
        (true, Some(why)) => return Err(format!("found no such host, but {why}").into()),
        _ if matches!(format, Format::Json) => {
            let text = serde_json::to_string(&document);
            say!("{}", text.expect("texts and numbers"));
        }
        (true, None) if fleet.hosts.is_empty() => {
            eprintln!("The cluster knows no hosts. `quorate token create --agent` lets them join.");
        }
        (true, None) => eprintln!("No host matches."),
        (false, _) => say!(
            "{}",
            document.text(!names.is_empty() || filter.needs_problems)
        ),
    }
    Ok(())
}

impl<'a> Filter<'a> {
    fn read(given: &'a ArgMatches, now: u64) -> Result<Self, String> {
        let text = |flag| is_given(given, flag).then(|| given.text(flag));
        let state = |text: &str| {
            let found = State::ALL.into_iter().find(|state| state.name() == text);
            found.ok_or_else(|| {
                let names = State::ALL.map(State::name).join(", ");
                format!("--state: invalid state {text:?}: expected {names}")
            })
        };
        let end = |text: &str| match go::read_duration_with_days(text) {
            Ok(nanos @ 0..) => Ok(now + Duration::from_nanos(nanos.unsigned_abs()).as_secs()),
            _ => Err(format!(
                "--expires-within: invalid duration {text:?}: expected a form such as 7d or 12h"
            )),
        };
        let version = |text: &str| {
            release(text).ok_or_else(|| {
                format!("--version-below: invalid version {text:?}: expected a form such as 1.2.3")
            })
        };

        let mut states = given.list("state");
        if states.is_empty() && is_given(given, "state") {
            states.push("");
        }
        Ok(Filter {
            group: text("group"),
            states: states.into_iter().map(state).collect::<Result<_, _>>()?,
            needs_problems: given.is_on("problems"),
            needs_drain: given.is_on("drained"),
            expires_before: text("expires-within").map(end).transpose()?,
            version_below: text("version-below").map(version).transpose()?,
        })
    }

    fn accepts(&self, host: &Host) -> bool {
        let expires_before = |end| host.expires().is_some_and(|expires| expires <= end);
        let is_below = |limit| host.version().and_then(release) < Some(limit);
        self.group.is_none_or(|group| group == group_of(host))
            && (self.states.is_empty() || self.states.contains(&host.state()))
            && (!self.needs_problems || host.problem_count() > Some(0))
            && (!self.needs_drain || host.drain.is_some())
            && self.expires_before.is_none_or(expires_before)
            && self.version_below.is_none_or(is_below)
    }
}

fn group_of(host: &Host) -> &str {
    host.id.group().unwrap_or("-")
}

/// The numbers of a version such as `0.5`, `v0.5.1` or `0.6.0-rc1`.
fn release(text: &str) -> Option<[u64; 3]> {
    let text = text.strip_prefix('v').unwrap_or(text);
    let mut numbers = [0; 3];
    for (index, part) in text.split(['-', '+', ' ']).next()?.split('.').enumerate() {
        *numbers.get_mut(index)? = part.parse().ok()?;
    }
    Some(numbers)
}

impl Document<'_> {
    fn text(&self, with_problems: bool) -> String {
        let titles = [
            "NAME",
            "GROUP",
            "ADDRESS",
            "STATE",
            "SINCE",
            "VERSION",
            "EXPIRES",
            "INSTANCES",
            "PROBLEMS",
            "DRAINED",
        ];
        let mut rows = vec![titles.map(str::to_owned)];
        rows.extend(self.hosts.iter().map(row));
        let mut lines = cli::output::columns(&rows);

        let troubled = self.hosts.iter().filter(|one| one.problem_count > Some(0));
        for host in troubled.filter(|_| with_problems) {
            let group = host.group.unwrap_or("-");
            lines.push(format!("\nProblems of {group}/{}:", host.name));
            let texts = host.problems.iter();
            lines.extend(texts.map(|text| format!("  {}", harmless(text))));
            if let more @ 1.. = host.problem_count.unwrap_or(0) - host.problems.len() {
                lines.push(format!("  {more} more; run `quorate status` on the host"));
            }
        }
        lines.extend(self.incomplete.map(|why| format!("incomplete: {why}")));
        lines.join("\n")
    }
}

fn row(host: &Listed<'_>) -> [String; 10] {
    let time = |time| go::rfc3339::seconds(Duration::from_secs(time)).to_string();
    // A space would shift the later columns for a script.
    let word = |text: &str| cell(text).replace(char::is_whitespace, "_");
    let drain = |drain: &Drain| match drain.reason.as_str() {
        "" => "yes".to_owned(),
        reason => format!("yes: {}", cell(reason)),
    };
    let cells = [
        Some(host.name.to_owned()),
        host.group.map(str::to_owned),
        host.address.map(word),
        Some(host.state.name().to_owned()),
        host.since.map(time),
        host.version.map(word),
        host.certificate_expires.map(time),
        host.instance_count.map(|count| count.to_string()),
        host.problem_count.map(|count| count.to_string()),
        host.drain.map(drain),
    ];
    cells.map(|cell| cell.unwrap_or_else(|| "-".to_owned()))
}

/// A text that a host has written.
fn cell(text: &str) -> String {
    match text.char_indices().nth(CELL_CHARS_MAX) {
        Some((end, _)) => harmless(&text[..end]) + "...",
        None => harmless(text),
    }
}
