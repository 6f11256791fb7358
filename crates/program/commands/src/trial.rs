//! `quorate trial`: reads the flags for the crate `trial`, and prints its reports.

mod render;

use std::time::Duration;

use clap::{Arg, ArgMatches};
use cli::flags::{Given as _, duration, switch, text};
use cli::{CommandError, harmless, say};
use ctl::Signals;
use ctl::session::Session;
use trial::{Backups, Error, Report, Settings};

use crate::table::{Action, Connection, Invocation, Row};

const EXIT_DIFFERS: u8 = 3;
/// Further reports are dropped, because a blocked output must not hold up the backups.
const UNPRINTED_MAX: usize = 16;

pub(crate) const ROW: Row = Row {
    name: "trial",
    summary: "Keep a verified copy and backups of a running etcd",
    usage: "--dir DIR [flags]",
    description: "\
Follows an etcd or Quorate cluster as a read-only client: one snapshot, then one watch. It replays
every revision into Quorate's storage, compares that with each member, and reports sizes and
obstacles to a migration. List all members in `--endpoints`. With authentication it needs the role
root.

With `--backup-url`, the cluster gains point-in-time recovery through `quorate backup`. The backup
flags have the defaults and the `ETCD_BACKUP_*` variables of a member. These backups lack v2 keys
and remaining lease TTLs, and their users are up to `--users-interval` late.",
    flags,
    connection: Connection::Used(&["command-timeout", "write-out"]),
    examples: &[
        (
            "Verify a copy, and print the report",
            "quorate trial --endpoints 10.0.0.1:2379 --dir trial --once",
        ),
        (
            "Back up etcd continuously",
            "quorate trial --endpoints 10.0.0.1:2379 --dir trial --backup-url s3://backups/prod",
        ),
    ],
    exit_statuses: &[
        (
            0,
            "Verified with --once, or stopped by SIGINT or SIGTERM without it",
        ),
        (1, "The trial failed, or a flag is invalid"),
        (2, "No endpoints"),
        (
            EXIT_DIFFERS,
            "A mismatch, or the source was restored or replaced",
        ),
        (4, "Unsupported output format"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn flags() -> Vec<Arg> {
    let mut flags = vec![
        text(
            "dir",
            "directory for the copy; new, empty, or from an earlier trial",
        ),
        switch("once", "verify, report and exit"),
        duration(
            "check-interval",
            "time between comparisons, which download a snapshot from each member",
        )
        .default_value("1h"),
        duration(
            "users-interval",
            "time between refreshes of the users in backups, each with a comparison; 0 disables them",
        )
        .default_value("24h"),
        text("listen-metrics", "address that serves /metrics over HTTP").value_name("ADDR"),
    ];
    flags.extend(
        backup_options().map(|(name, help, has_value)| match has_value {
            true => text(name, help).value_name("VALUE"),
            false => switch(name, help),
        }),
    );
    flags
}

fn backup_options() -> impl Iterator<Item = (&'static str, &'static str, bool)> {
    config::current_options().filter(|(name, ..)| name.starts_with("backup-"))
}

/// Reads and checks the backup options as a member does.
fn backups(call: &Invocation<'_>) -> Result<Option<Backups>, String> {
    let mut flags = Vec::new();
    for (name, ..) in backup_options() {
        flags.extend(
            call.line
                .values(name)
                .last()
                .map(|value| format!("--{name}={}", value.display())),
        );
    }
    let needs_url = !flags.is_empty();
    let config = crate::settings::of_backups(flags, call.given.text("dir"))?;
    if let Some(why) = lifecycle::unusable_backup_key(&config) {
        return Err(format!("the key of the backups: {why}"));
    }

    let settings = match lifecycle::backup_settings(&config).map_err(|why| why.to_string())? {
        Some(settings) => settings,
        None if needs_url => return Err("the backup flags need a URL in --backup-url".to_owned()),
        None => return Ok(None),
    };
    if let Some(why) = settings.mistake {
        return Err(format!("--backup-url: {why}"));
    }
    crate::settings::check_archive(&settings.archive)?;

    let options = backup::Options {
        cluster_id: 0,
        salt: 0,
        recipients: settings.archive.recipients_sum(),
        is_directory: matches!(settings.archive.location(), archive::Location::Directory(_)),
        previous_timeline: None,
        settings: settings.uploader,
        sizes: backup::Sizes::default(),
    };
    Ok(Some(Backups {
        archive: settings.archive,
        options,
        outbox_bytes_max: settings.wal_bytes_max,
    }))
}

fn at_least_a_second(given: &ArgMatches, flag: &str) -> Result<Duration, CommandError> {
    let time = Some(given.duration(flag)).filter(|time| time.as_secs() > 0);
    time.ok_or_else(|| CommandError::bad_args(format!("--{flag} must be at least 1s")))
}

fn settings(call: &Invocation<'_>) -> Result<Settings, CommandError> {
    let given = call.given;
    if given.text("dir").is_empty() {
        return Err(CommandError::bad_args(
            "specify a directory for the copy with --dir",
        ));
    }
    let listen_metrics = match given.text("listen-metrics").trim_start_matches("http://") {
        "" => None,
        address => Some(
            client::Url::parse(&format!("http://{address}"))
                .map_err(|_| CommandError::bad_args("--listen-metrics: expected HOST:PORT"))?,
        ),
    };
    Ok(Settings {
        dir: given.text("dir").into(),
        timeout: at_least_a_second(given, "command-timeout")?,
        check_interval: at_least_a_second(given, "check-interval")?,
        users_interval: given.duration("users-interval"),
        once: given.is_on("once"),
        listen_metrics,
        backups: backups(call).map_err(CommandError::bad_args)?,
        source: Session::new(given)?.without_send_limit().options,
    })
}

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let format: fn(&Report) -> String = match call.given.text("write-out") {
        "json" => |report| serde_json::json!(report).to_string(),
        "simple" | "table" => render::text,
        _ => {
            return Err(CommandError::bad_feature(
                "unsupported output format: expected simple or json",
            ));
        }
    };
    let settings = settings(call)?;
    if !settings.once {
        // A closed or full output must not end the backups.
        cli::output::ignore_errors();
    }
    (call.allocator.use_small_pages)();
    (call.allocator.return_memory_at_rest)(None);
    let log = logging::Logger::open(&logging::LogConfig::default());
    log.map_err(|why| format!("cannot open the log: {why}"))?
        .install();

    let (reports, unprinted) = std::sync::mpsc::sync_channel::<String>(UNPRINTED_MAX);
    let printer = std::thread::Builder::new().spawn(move || {
        for text in unprinted {
            say!("{text}");
        }
    });
    let printer = printer.map_err(|why| format!("cannot start a thread: {why}"))?;
    let print = |report: &Report| _ = reports.try_send(format(report));

    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    let runtime = runtime.map_err(|why| format!("cannot start the event loop: {why}"))?;
    runtime.spawn(machine::allocator_trim::give_when_asked());
    let result = runtime.block_on(async {
        let mut signals = Signals::catch()?;
        let stop = std::pin::pin!(signals.next());
        trial::run(&settings, stop, &print)
            .await
            .map_err(|error| match error {
                Error::Differs(why) => CommandError::from(harmless(&why)).with_code(EXIT_DIFFERS),
                Error::Failed(why) => harmless(&why).into(),
            })
    });
    runtime.shutdown_background();
    drop(reports);
    printer.join().expect("a panic aborts");
    result
}
