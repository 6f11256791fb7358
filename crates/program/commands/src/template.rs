//! `quorate template`: renders files from keys and service instances, and keeps them current.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::rc::Rc;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};
use cli::flags::{self, Given as _};
use cli::output::harmless;
use cli::{CommandError, show};
use ctl::Signals;
use ctl::session::Session;
use futures_util::future::join_all;
use services::problems::{Kind, Problems, Reporter};
use services::selection::Feed;
use template::{Context, Definition, Group, Outcome, SETTINGS, Template};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

use crate::local::agent::data_dir;
use crate::local::agent::enrollment::SERVICE_DIR;
use crate::local::templates::{WORKER, worker};
use crate::table::{Action, Connection, Invocation, Row};
use crate::{runtime, shared_flags};

pub(crate) const ROW: Row = Row {
    name: "template",
    summary: "Render a file from keys and services, and keep it current",
    usage: "SOURCE DEST [flags]",
    description: "\
Renders the Jinja template SOURCE to DEST, and again whenever something that it reads changes. A
service that the template or the check rejects is held back, and the others go on changing. On a
missing key or an outage, the last file stays. SIGHUP reads the definitions and templates again.

  {% for i in service(\"web\") %}
  server {{ i.address }};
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
            "No template is valid, or `--once` or `--dry-run` failed or held a service back",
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
        flags::switch("dry-run", "run the check, print a diff, and exit"),
        flags::text(
            "templates-dir",
            "directory of definitions to run instead of SOURCE and DEST",
        ),
        flags::text(
            "agent-data-dir",
            "data directory of the agent that supplies instances and reports problems",
        )
        .default_value(SERVICE_DIR),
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

async fn run_all(given: &ArgMatches) -> Result<(), CommandError> {
    let definitions = definitions(given)?;
    let prefixes = shared_flags::services_prefixes(given)?;
    let agent_dir = data_dir(given, "agent-data-dir");
    let feed = Rc::new(Feed::new(
        Session::new(given)?.options,
        prefixes,
        agent_dir,
    )?);
    let context = Rc::new(Context {
        launcher: worker,
        problems: Problems::default(),
        foreign: feed.foreign_prefixes(),
    });
    let mut signals = Signals::catch()?;

    let process = Process {
        given,
        feed,
        context,
    };
    let is_lasting = !given.is_on("once") && !given.is_on("dry-run");
    // The problems of a single run are its errors.
    let reported = is_lasting.then_some(&process.context.problems);
    let work = async {
        match is_lasting {
            true => process.keep_current(definitions).await,
            false => process.run_once(definitions).await,
        }
    };
    let result = tokio::select! {
        result = work => result,
        never = process.feed.run(reported) => never,
        () = signals.next() => CommandError::exit_with((!is_lasting).into()),
    };
    process.feed.leave().await;
    result
}

type Definitions = Vec<Result<Definition, String>>;

struct Process<'a> {
    given: &'a ArgMatches,
    feed: Rc<Feed>,
    context: Rc<Context>,
}

impl Process<'_> {
    /// The groups of the valid templates, and a problem for each other one.
    async fn open(&self, definitions: Definitions) -> Result<(Vec<Group>, Vec<Reporter>), String> {
        let (mut templates, mut invalid) = (Vec::new(), Vec::new());
        for definition in definitions {
            let opened = async {
                let definition = definition?;
                let dest = definition.dest.display().to_string();
                let template = Template::open(definition, &self.context).await;
                // In a directory, the destination is tried again like any other failure.
                let is_alone = self.given.text("templates-dir").is_empty();
                let check = |it: Template| match is_alone {
                    true => it.check_destination().map(|()| it),
                    false => Ok(it),
                };
                template
                    .and_then(check)
                    .map_err(|why| format!("{dest}: {why}"))
            };
            match opened.await {
                Ok(template) => templates.push(template),
                Err(why) => invalid.push(self.invalid(&why)),
            }
        }
        let patience = self.given.duration("command-timeout");
        Ok((Group::all_of(templates, &self.feed, patience)?, invalid))
    }

    fn invalid(&self, why: &str) -> Reporter {
        eprintln!("Error: {}", harmless(why));
        let (subject, cause) = why.split_once(": ").unwrap_or(("", why));
        let reporter = self.context.problems.reporter(Kind::Template, subject);
        let remedy = "correct it, and run `systemctl reload quorate-template`";
        reporter.record("a template is not rendered", cause, remedy);
        reporter
    }

    async fn run_once(&self, definitions: Definitions) -> Result<(), CommandError> {
        let (groups, invalid) = self.open(definitions).await?;
        let runs = groups
            .iter()
            .map(async |group| match self.given.is_on("dry-run") {
                true => group.preview().await,
                false => group.run_once().await,
            });
        let outcomes = Vec::from_iter(join_all(runs).await.into_iter().flatten());
        outcomes.iter().for_each(print);
        let has_failed = !invalid.is_empty() || outcomes.iter().any(|it| !it.errors.is_empty());
        CommandError::exit_with(has_failed.into())
    }

    async fn keep_current(&self, first: Definitions) -> Result<(), CommandError> {
        let mut hangups = signal(SignalKind::hangup()).map_err(|why| why.to_string())?;
        let (mut groups, mut invalid) = self.open(first).await?;
        // Only an agent can show the failure of a process that keeps running.
        let is_alone = self.given.text("templates-dir").is_empty();
        if groups.is_empty() && !invalid.is_empty() && (is_alone || !self.feed.has_agent().await) {
            return CommandError::exit_with(1);
        }
        loop {
            let is_stopped = watch::Sender::new(false);
            let runs = groups.iter().map(|group| {
                group.run(async { _ = is_stopped.subscribe().wait_for(|it| *it).await })
            });
            let until_hangup = async {
                hangups.recv().await;
                is_stopped.send_replace(true);
            };
            tokio::join!(join_all(runs), until_hangup);

            tracing::info!("reading the definitions again");
            let opened = match definitions(self.given) {
                Ok(definitions) => self.open(definitions).await,
                Err(why) => Err(why.text),
            };
            match opened {
                Ok(opened) => (groups, invalid) = opened,
                Err(why) => invalid = vec![self.invalid(&why)],
            }
            tracing::info!(invalid = invalid.len(), "read the definitions");
        }
    }
}

fn print(outcome: &Outcome<'_>) {
    let dest = outcome.dest.display().to_string();
    let dest = harmless(&dest);
    if let Some((old, new)) = &outcome.preview
        && old.as_ref() != Some(new)
    {
        let old_name = old.as_ref().map_or("/dev/null", |_| &dest);
        show!("--- {old_name}\n+++ {dest}\n");
        let old = old.as_deref().unwrap_or_default();
        if std::io::IsTerminal::is_terminal(&std::io::stdout()) {
            show!("{}", keys::diff::unified(old, new));
        } else {
            cli::output::write_bytes(&keys::diff::exact(old, new));
        }
    }
    for why in &outcome.errors {
        eprintln!("Error: {dest}: {}", harmless(why));
    }
}

fn definitions(given: &ArgMatches) -> Result<Definitions, CommandError> {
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
