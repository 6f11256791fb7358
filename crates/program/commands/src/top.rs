//! `quorate top`: the busiest clients and prefixes, and space by prefix. One member collects the
//! report, and [`top_tables`] formats it.

mod screen;

use std::cmp::Reverse;
use std::io::IsTerminal as _;
use std::pin::pin;
use std::time::Duration;

use cli::flags::{self, Given as _};
use cli::{CommandError, harmless, say, show};
use client::Credentials;
use ctl::Format;
use ctl::session::Session;
use proto::routes::Route;
use top::{Counts, Query, Report};

use crate::admin::{self, Target};
use crate::local::connection;
use crate::runtime::block_on;
use crate::table::{Action, Connection, Invocation, Row};
use crate::terminal::{self, CLEAR_SCREEN};
use crate::top_tables::{self, Layout};
use screen::Screen;

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
const ROWS_DEFAULT: usize = 10;
/// Each request waits a few seconds for the measurement of a large store.
const SPACE_RETRIES: usize = 20;

type SortKey = fn(&Counts) -> u64;

const SORT_KEYS: [(&str, SortKey); 11] = [
    ("load", Counts::load),
    ("requests", |counts| counts.requests),
    ("reads", |counts| counts.reads),
    ("writes", |counts| counts.writes),
    ("in", |counts| counts.bytes_in),
    ("out", |counts| counts.bytes_out),
    ("rejected", |counts| counts.rejections),
    ("watchers", |counts| counts.watchers),
    ("events", |counts| counts.events),
    ("leases", |counts| counts.leases),
    ("logins", |counts| counts.logins),
];

pub(crate) const ROW: Row = Row {
    name: "top",
    summary: "Show which clients and prefixes cause load and use space",
    description: "\
Shows the whole cluster's busiest clients and key prefixes over the last five minutes, and space by
prefix, including history and deleted keys. One endpoint is enough. At a terminal it refreshes every
2 seconds until you press q; otherwise, and with -w json, it prints once. With authentication it
needs the root role.",
    flags: || {
        vec![
            connection::dir_flag(),
            flags::text("last", "how far to look back, at most 5m").default_value("5m"),
            flags::text(
                "sort",
                "order clients and prefixes by load or by a column, such as writes",
            )
            .default_value("load"),
            flags::unsigned(
                "limit",
                "rows of each table (default: 10, or what fits the terminal; all in JSON)",
            ),
            flags::switch("once", "print once, even at a terminal"),
        ]
    },
    connection: Connection::Used(&["write-out"]),
    examples: &[
        ("Watch the local cluster", "quorate top"),
        (
            "Find the source of large responses",
            "quorate top --sort out --last 1m",
        ),
        (
            "Save the evidence before a compaction",
            "quorate top -w json",
        ),
    ],
    exit_statuses: admin::EXIT_STATUSES,
    action: Action::Run(|call| block_on(run(call))),
    ..Row::DEFAULT
};

async fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let mut source = Source::new(call)?;
    let is_json = match source.session.format() {
        Format::Fields | Format::Protobuf => {
            return Err("--write-out must be simple, table or json"
                .to_owned()
                .into());
        }
        format => matches!(format, Format::Json),
    };
    let limit = Some(call.given.unsigned("limit") as usize).filter(|limit| *limit > 0);
    let is_screen = std::io::stdout().is_terminal()
        && std::env::var_os("TERM").is_none_or(|term| term != "dumb");
    let sort = call.given.text("sort");

    let mut report = source.fetch().await?;
    if is_screen && !is_json && !call.given.is_on("once") {
        return refresh(source, report, limit, sort).await;
    }

    for _ in 0..SPACE_RETRIES {
        if report.space.is_some() {
            break;
        }
        report = source.fetch().await?;
    }
    if is_json {
        report.truncate(limit.unwrap_or(usize::MAX));
        say!("{}", serde_json::json!(report));
    } else {
        show!(
            "{}",
            top_tables::text(&report, limit.unwrap_or(ROWS_DEFAULT), layout(sort))
        );
    }
    Ok(())
}

/// Output to a pipe or a file has every column and full names.
fn layout(sort: &str) -> Layout<'_> {
    let width = terminal::width();
    Layout { width, sort }
}

/// Redraws until the user quits. After a failure, the last report stays on the screen.
async fn refresh(
    mut source: Source,
    mut report: Report,
    limit: Option<usize>,
    sort: &str,
) -> Result<(), CommandError> {
    let mut screen = Screen::open().map_err(|why| format!("cannot set up the terminal: {why}"))?;
    let mut warning = String::new();
    loop {
        let mut next = pin!(async {
            tokio::time::sleep(REFRESH_INTERVAL).await;
            source.fetch().await
        });
        let fetched = loop {
            let layout = layout(sort);
            let page = |rows| {
                layout.wrap(&warning)
                    + &top_tables::text(&report, rows, layout)
                    + "Press q to quit."
            };
            let rows = limit.unwrap_or_else(|| fitting_rows(page));
            show!("{CLEAR_SCREEN}{}", page(rows));

            tokio::select! {
                fetched = &mut next => break fetched,
                continues = screen.wait() => if !continues {
                    return Ok(());
                },
            }
        };

        match fetched {
            Ok(next) => (report, warning) = (next, String::new()),
            Err(why) => warning = format!("This report is out of date: {}\n", harmless(&why.text)),
        }
    }
}

/// The most rows with which the page fits the terminal, counting wrapped lines.
fn fitting_rows(page: impl Fn(usize) -> String) -> usize {
    let Some((height, width)) = terminal::size() else {
        return ROWS_DEFAULT;
    };
    let wrapped = |line: &str| line.chars().count().div_ceil(width).max(1);
    let fits = |rows: &usize| page(*rows).lines().map(wrapped).sum::<usize>() <= height;
    (1..height).take_while(fits).last().unwrap_or(1)
}

/// Fetches reports. It reuses its token, because a login writes a log entry.
struct Source {
    session: Session,
    login: Credentials,
    is_logged_in: bool,
    target: Target,
    query: Query,
    sort_key: SortKey,
}

impl Source {
    fn new(call: &Invocation<'_>) -> Result<Source, CommandError> {
        let sort = call.given.text("sort");
        let Some((_, sort_key)) = SORT_KEYS
            .iter()
            .find(|(name, _)| name.eq_ignore_ascii_case(sort))
        else {
            let names = SORT_KEYS.map(|(name, _)| name).join(", ");
            return Err(format!("invalid --sort {sort:?}: expected one of {names}").into());
        };
        let seconds = admin::seconds(call.given, "last").ok();
        let Some(seconds) = seconds.filter(|seconds| *seconds <= top::WINDOW.as_secs()) else {
            let last = call.given.text("last");
            return Err(
                format!("invalid --last {last:?}: expected a duration from 1s to 5m").into(),
            );
        };
        let session = connection::session(call)?;
        Ok(Source {
            login: session.options.credentials.clone(),
            is_logged_in: false,
            session,
            target: Target {
                path: Route::Top.path().text(),
                timeout: call.given.duration("command-timeout"),
                not_found: "this endpoint does not attribute load: it runs etcd or a proxy. For \
                            etcd, `quorate trial --once --dir NEW-DIR` with the same connection \
                            flags shows the space used by each prefix. Otherwise, pass a Quorate \
                            member in --endpoints",
            },
            query: Query { seconds },
            sort_key: *sort_key,
        })
    }

    async fn fetch(&mut self) -> Result<Report, CommandError> {
        if !self.is_logged_in {
            self.session.options.credentials = self.login.clone();
            let token = admin::auth_token(&self.session).await?;
            self.session.options.credentials = token.map_or(Credentials::None, Credentials::Token);
        }
        let response = admin::post(&self.session, &self.target, &self.query).await;
        self.is_logged_in = response.is_ok();
        let mut report: Report = response?;
        let sort_key = self.sort_key;
        report
            .clients
            .sort_by_key(|row| Reverse(sort_key(&row.counts)));
        report
            .prefixes
            .sort_by_key(|row| Reverse(sort_key(&row.counts)));
        Ok(report)
    }
}
