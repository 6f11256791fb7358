//! The table of commands. To add a command, write a module with a [`Row`] and list it in [`GROUPS`].
//! Then run `UPDATE_DOCS=1 cargo test -p commands the_reference_is_current`.

use std::ffi::OsString;

use clap::{Arg, ArgMatches, Command};
use cli::CommandError;

use crate::Allocator;

/// The commands by task, in the order of `quorate help`.
#[rustfmt::skip]
pub(crate) const GROUPS: &[(&str, &[Row])] = &[
    ("Set up", &[
        crate::init::ROW,
        crate::join::ROW,
        crate::token::ROW,
        crate::cert::ROW,
    ]),
    ("Cluster", &[
        crate::server::ROW,
        crate::check_config::ROW,
        crate::status::ROW,
        crate::top::ROW,
        crate::console::ROW,
        crate::witness::ROW,
        crate::leave::ROW,
        crate::rejoin::ROW,
        crate::recover::ROW,
crate::clean::ROW,
    ]),
    ("Data", &[
        crate::etcd_tools::ETCDCTL,
        crate::etcd_tools::ETCDUTL,
        crate::keys::ROW,
        crate::backup::ROW,
        crate::trial::ROW,
        crate::migrate::ROW,
        crate::verify::ROW,
    ]),
    ("Network", &[
        crate::service::ROW,
        crate::host::ROW,
        crate::agent::ROW,
        crate::template::ROW,
        crate::gateway::ROW,
        crate::grpc_proxy::ROW,
    ]),
];

/// Commands about the program itself. They share one line of `quorate help`.
pub(crate) const OTHERS: &[Row] = &[
    crate::install::INSTALL,
    crate::install::UNINSTALL,
    crate::help::ROW,
    crate::version::ROW,
    crate::completion::ROW,
    crate::man::ROW,
];

/// A command or a subcommand.
pub(crate) struct Row {
    pub(crate) name: &'static str,
    /// An imperative phrase, short enough for `quorate help` to fit in 80 columns.
    pub(crate) summary: &'static str,
    /// The synopsis after the command's name.
    pub(crate) usage: &'static str,
    /// Paragraphs, which are refilled unless they are indented.
    pub(crate) description: &'static str,
    /// Built with [`cli::flags`].
    pub(crate) flags: fn() -> Vec<Arg>,
    pub(crate) connection: Connection,
    /// A purpose and a command line each. A group shows the first example of each subcommand.
    pub(crate) examples: &'static [(&'static str, &'static str)],
    pub(crate) exit_statuses: &'static [(u8, &'static str)],
    /// Exit status if the command line cannot be parsed. Subcommands use their group's.
    pub(crate) usage_status: u8,
    /// Subcommands use their group's.
    pub(crate) syntax: Syntax,
    pub(crate) action: Action,
}

/// Whether a command has the global flags, variables and defaults files of `etcdctl`, which
/// `ctl::session::Session::new` reads. The lists name further flags that its help shows, such as
/// `write-out`. If a subcommand has them, its group must have them too.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Connection {
    None,
    Used(&'static [&'static str]),
    /// Accepts the flags, but connects to no cluster.
    Unused(&'static [&'static str]),
}

/// The rules for a command's arguments.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Syntax {
    /// As in `etcdctl`: flags in any position, the last value wins, abbreviated subcommands.
    Lenient,
    /// No abbreviations and no repeated flags. A group requires a subcommand.
    Strict,
    /// Words other than the command's own flags go to [`Invocation::server_args`].
    WithServerOptions,
    /// `etcd NAME start`. Without `start` it prints the help and succeeds, as etcd does.
    EtcdProxy,
}

pub(crate) enum Action {
    Run(fn(&Invocation<'_>) -> Result<(), CommandError>),
    Subcommands(&'static [Row]),
    /// One of etcd's tools, which has its own table and parses its own arguments.
    Tool(fn() -> Command, fn(&[OsString]) -> Result<(), CommandError>),
    /// The server, whose options `config` parses.
    Server,
}

/// A parsed command line.
pub(crate) struct Invocation<'a> {
    /// Flags and arguments of the innermost command.
    pub(crate) given: &'a ArgMatches,
    /// The flags as they were typed, including overridden values.
    pub(crate) line: &'a cli::command_line::CommandLine,
    /// All words after the top-level command's name.
    pub(crate) words: &'a [OsString],
    /// See [`Syntax::WithServerOptions`].
    pub(crate) server_args: &'a [String],
    pub(crate) allocator: Allocator,
}

impl Invocation<'_> {
    /// The arguments of [`cli::flags::rest`], as text.
    pub(crate) fn args(&self) -> Vec<String> {
        let args = self.given.get_raw("args").unwrap_or_default();
        args.map(|arg| arg.to_string_lossy().into_owned()).collect()
    }
}

impl Row {
    pub(crate) const DEFAULT: Row = Row {
        name: "",
        summary: "",
        usage: "[flags]",
        description: "",
        flags: Vec::new,
        connection: Connection::None,
        examples: &[],
        exit_statuses: &[],
        usage_status: 1,
        syntax: Syntax::Lenient,
        action: Action::Subcommands(&[]),
    };

    pub(crate) fn subcommands(&self) -> &'static [Row] {
        match self.action {
            Action::Subcommands(rows) => rows,
            _ => &[],
        }
    }

    /// The command for clap, without the connection flags.
    pub(crate) fn command(&self) -> Command {
        let command = match self.action {
            Action::Tool(table, _) => table(),
            _ => Command::new(self.name).args((self.flags)()),
        };
        command
            .about(self.summary)
            .subcommands(self.subcommands().iter().map(Row::command))
    }

    /// The connection flags that the command accepts.
    pub(crate) fn connection_flags(&self) -> Vec<Arg> {
        match self.connection {
            Connection::None => Vec::new(),
            _ => ctl::session::flags(),
        }
    }
}

/// The top-level commands.
pub(crate) fn rows() -> impl Iterator<Item = &'static Row> {
    GROUPS.iter().flat_map(|(_, rows)| *rows).chain(OTHERS)
}

/// Every command and subcommand with its full name, such as `quorate backup list`.
pub(crate) fn all() -> Vec<(String, &'static Row)> {
    fn with_descendants(parent: &str, row: &'static Row) -> Vec<(String, &'static Row)> {
        let name = format!("{parent} {}", row.name);
        let below = row
            .subcommands()
            .iter()
            .flat_map(|row| with_descendants(&name, row));
        std::iter::once((name.clone(), row)).chain(below).collect()
    }
    rows()
        .flat_map(|row| with_descendants("quorate", row))
        .collect()
}

pub(crate) fn find(name: &str) -> Option<&'static Row> {
    rows().find(|row| row.name == name)
}
