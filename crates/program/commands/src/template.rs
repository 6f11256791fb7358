//! `quorate template`: renders files from keys and service instances, and keeps them current.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};
use cli::flags::{self, Given as _};
use cli::output::harmless;
use cli::{CommandError, show};
use ctl::Signals;
use ctl::session::Session;
use futures_util::future::join_all;
use machine::executable::Executable;
use services::selection::Selection;
use services::{Prefixes, Source};
use template::{Definition, SETTINGS, Template};

use crate::table::{Action, Connection, Invocation, Row};
use crate::{runtime, shared_flags};

/// Makes the command a worker process of another one.
const WORKER: &str = "QUORATE_TEMPLATE_WORKER";

pub(crate) const ROW: Row = Row {
    name: "template",
    summary: "Render a file from keys and services, and keep it current",
    usage: "SOURCE DEST [flags]",
    description: "\
Renders the Jinja template SOURCE to DEST, and again whenever something that it reads changes. On
a missing key, a service without instances, an outage or a failed check, the last file stays.

  {% for i in service(\"web\") %}
  server {{ i.address }} weight={{ i.weight }};
  {% endfor %}
  client_max_body_size {{ key(\"/config/web/max-body\", \"1m\") }};

The functions are `service`, `services`, `key`, `keys` and `env`. Each YAML file in
`--templates-dir` has `source`, `dest`, and optionally `check`, `reload`, `timeout`, `debounce`
and `mode`.",
    flags,
    connection: Connection::Used(&["command-timeout"]),
    examples: &[
        (
            "Keep nginx's configuration current",
            "quorate template nginx.conf.j2 /etc/nginx/nginx.conf \\\n    \
             --check 'nginx -t -c \"$STAGED_FILE\"' --reload 'nginx -s reload'",
        ),
        (
            "Show what would change",
            "quorate template nginx.conf.j2 /etc/nginx/nginx.conf --dry-run",
        ),
    ],
    exit_statuses: &[
        (
            0,
            "Stopped by a signal, or `--once` or `--dry-run` succeeded",
        ),
        (
            1,
            "A template is invalid, or `--once` or `--dry-run` failed",
        ),
        (2, "No endpoints"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn flags() -> Vec<Arg> {
    let settings = SETTINGS.iter().map(|setting| {
        let flag = flags::text(setting.name, setting.help).value_name(setting.kind);
        match setting.default {
            "" => flag,
            default => flag.default_value(default),
        }
    });
    let others = [
        flags::switch("once", "update DEST and reload once, then exit"),
        flags::switch("dry-run", "print a diff and exit; runs no command"),
        flags::text(
            "templates-dir",
            "directory of definitions to run instead of SOURCE and DEST",
        ),
        shared_flags::services_prefix_flag().help("key prefixes of services"),
        flags::rest(),
    ];
    settings.chain(others).collect()
}

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    if std::env::var_os(WORKER).is_some() {
        return Ok(template::worker::serve().map_err(|why| why.to_string())?);
    }
    (call.allocator.use_small_pages)();
    runtime::with_log(run_all(call.given))
}

fn worker() -> std::io::Result<Command> {
    let mut command = Executable::find()?.command_of_same_version();
    command.arg0("quorate").arg(ROW.name);
    command.env(WORKER, "1").env("QUORATE_ETCDCTL_CONF", "");
    Ok(command)
}

async fn run_all(given: &ArgMatches) -> Result<(), CommandError> {
    let definitions = definitions(given)?;
    let prefixes = shared_flags::services_prefixes(given)?;
    let session = Session::new(given)?;
    let mut signals = Signals::catch()?;

    // One template's failure does not end the others.
    let runs = definitions.into_iter().map(async |definition| {
        let result = match definition {
            Ok(definition) => run_one(given, &session, &prefixes, definition).await,
            Err(why) => Err(why),
        };
        if let Err(why) = &result {
            eprintln!("Error: {}", harmless(why));
        }
        result.is_ok()
    });
    tokio::select! {
        results = join_all(runs) => CommandError::exit_with(results.contains(&false).into()),
        () = signals.next() => {
            CommandError::exit_with((given.is_on("once") || given.is_on("dry-run")).into())
        }
    }
}

fn definitions(given: &ArgMatches) -> Result<Vec<Result<Definition, String>>, CommandError> {
    let is_given = |name| given.value_source(name) == Some(ValueSource::CommandLine);
    let path = |bytes: &[u8]| PathBuf::from(OsString::from_vec(bytes.to_vec()));

    match (&given.args()[..], given.text("templates-dir")) {
        ([source, dest], "") => {
            let mut definition = Definition::new(path(source), path(dest));
            for setting in &SETTINGS {
                let result = definition.set(setting.name, given.text(setting.name));
                result.map_err(CommandError::bad_args)?;
            }
            Ok(vec![Ok(definition)])
        }
        ([], dir) if !dir.is_empty() => {
            if let Some(setting) = SETTINGS.iter().find(|setting| is_given(setting.name)) {
                return Err(CommandError::bad_args(format!(
                    "--{} conflicts with --templates-dir; set it in each definition",
                    setting.name
                )));
            }

            let definitions = Definition::in_directory(dir.as_ref())
                .map_err(|why| cli::path_error("cannot list", dir.as_ref(), &why))?;
            if definitions.is_empty() {
                tracing::warn!(dir, "there are no definitions; add a .yaml file");
            }
            Ok(definitions)
        }
        _ => Err(CommandError::bad_args(
            "expected either SOURCE and DEST, or --templates-dir",
        )),
    }
}

async fn run_one(
    given: &ArgMatches,
    session: &Session,
    prefixes: &Prefixes,
    definition: Definition,
) -> Result<(), String> {
    let dest = definition.dest.display().to_string();
    let failed = |failure| format!("{dest}: {failure}");
    let selection = Selection::new(Source::lasting(session.options.clone())?, prefixes.clone());
    let patience = given.duration("command-timeout");
    let template = Template::open(definition, selection, worker, patience).map_err(failed)?;

    if given.is_on("dry-run") {
        let (old, new) = template.preview().await.map_err(failed)?;
        if old.as_ref() != Some(&new) {
            let new_name = harmless(&dest);
            let old_name = old.as_ref().map_or("/dev/null", |_| &new_name);
            show!("--- {old_name}\n+++ {new_name}\n");
            let old = old.unwrap_or_default();
            if std::io::IsTerminal::is_terminal(&std::io::stdout()) {
                show!("{}", keys::diff::unified(&old, &new));
            } else {
                cli::output::write_bytes(&keys::diff::exact(&old, &new));
            }
        }
        Ok(())
    } else if given.is_on("once") {
        template.run_once().await.map_err(failed)
    } else {
        Err(failed(template.run().await))
    }
}
