//! The content of a command's help, independent of the output format.

#[cfg(test)]
pub(crate) mod reference;
mod render;

use clap::Arg;
use cli::flags::Kind;

use crate::table::{self, Action, Connection, Row};
pub(crate) use render::wrap_within;

/// The connection flags that a page lists. `etcdctl options` has the rest.
const CONNECTION_FLAGS: [&str; 5] = ["endpoints", "cacert", "cert", "key", "user"];

pub(crate) const TAGLINE: &str = "a distributed key-value store that is compatible with etcd";
const CONNECTION_HEADING: &str = "Connection flags";
const EXIT_STATUS_HEADING: &str = "Exit status";

pub(crate) struct Page {
    /// Such as `quorate backup list`.
    pub(crate) name: String,
    summary: &'static str,
    pub(crate) blocks: Vec<Block>,
}

pub(crate) enum Block {
    Heading(String),
    Paragraph(String),
    /// Lines that are not refilled.
    Literal(String),
    /// Terms and their explanations.
    List(Vec<(String, String)>),
}

impl Page {
    pub(crate) fn of(name: &str, row: &Row) -> Page {
        let mut page = Page::without_server_options(name, row);
        if matches!(row.action, Action::Server) {
            page.add_server_options();
        }
        page
    }

    pub(crate) fn without_server_options(name: &str, row: &Row) -> Page {
        let mut page = Page {
            name: name.to_owned(),
            summary: row.summary,
            blocks: Vec::new(),
        };
        page.add(
            "Usage",
            [Block::Literal(
                format!("{name} {}", row.usage).trim_end().to_owned(),
            )],
        );
        page.add("Description", row.description.split("\n\n").map(paragraph));
        let command = row.command();
        let about =
            |it: &clap::Command| it.get_about().map(ToString::to_string).unwrap_or_default();
        page.add_list(
            "Commands",
            command
                .get_subcommands()
                .map(|it| (it.get_name().to_owned(), about(it))),
        );
        if matches!(row.action, Action::Run(_)) {
            page.add_flags(row);
        }
        let inherited = row
            .subcommands()
            .iter()
            .filter_map(|row| row.examples.first());
        let examples = row.examples.iter().chain(inherited);
        let examples: Vec<_> = examples
            .map(|(why, line)| format!("# {why}\n{line}"))
            .collect();
        page.add("Examples", [Block::Literal(examples.join("\n\n"))]);
        let statuses = row.exit_statuses.iter();
        page.add_list(
            EXIT_STATUS_HEADING,
            statuses.map(|(code, text)| (code.to_string(), (*text).to_owned())),
        );
        page
    }

    /// The page of `quorate` itself, which the packages also install as that of `etcd`.
    pub(crate) fn of_program() -> Page {
        let mut page = Page::without_server_options("quorate", &crate::server::ROW);
        page.summary = TAGLINE;
        let link = |row: &Row| (format!("quorate-{}(1)", row.name), row.summary.to_owned());
        page.add_list("Commands", table::rows().map(link));
        page.add_server_options();
        page
    }

    fn add_server_options(&mut self) {
        for (title, options) in config::option_sections() {
            self.add_list(title, options.into_iter());
        }
    }

    fn add_flags(&mut self, row: &Row) {
        let all = row.connection_flags();
        let named = |name: &&str| all.iter().find(|flag| flag.get_id() == name);
        let extra = match row.connection {
            Connection::Used(names) | Connection::Unused(names) => names,
            Connection::None => &[],
        };
        let own = (row.flags)();
        self.add_list(
            "Flags",
            own.iter()
                .chain(extra.iter().filter_map(named))
                .filter_map(describe),
        );
        if matches!(row.connection, Connection::Used(_)) {
            self.add_list(
                CONNECTION_HEADING,
                CONNECTION_FLAGS
                    .iter()
                    .filter_map(named)
                    .filter_map(describe),
            );
            self.blocks.push(paragraph(
                "`quorate etcdctl options` lists more. `ETCDCTL_*` variables and `etcdctl.conf` apply.",
            ));
        }
    }

    fn add(&mut self, title: &str, blocks: impl IntoIterator<Item = Block>) {
        self.blocks.push(Block::Heading(title.to_owned()));
        self.blocks.extend(blocks);
    }

    fn add_list(&mut self, title: &str, items: impl Iterator<Item = (String, String)>) {
        let items: Vec<_> = items.collect();
        if !items.is_empty() {
            self.add(title, [Block::List(items)]);
        }
    }
}

fn paragraph(text: &str) -> Block {
    match text.starts_with(' ') {
        true => Block::Literal(text.to_owned()),
        false => Block::Paragraph(text.split_whitespace().collect::<Vec<_>>().join(" ")),
    }
}

/// A flag with its placeholder, and its help with its default.
fn describe(flag: &Arg) -> Option<(String, String)> {
    let long = flag.get_long().filter(|_| !flag.is_hide_set())?;
    let short = flag
        .get_short()
        .map(|letter| format!("-{letter}, "))
        .unwrap_or_default();
    let term = format!("{short}--{long} {}", placeholder(flag));
    let mut help = match long {
        // The other formats exist only in etcdctl.
        "write-out" => "output format: simple or json".to_owned(),
        _ => flag.get_help()?.to_string(),
    };
    let default = flag
        .get_default_values()
        .first()
        .and_then(|value| value.to_str());
    if let Some(value) = default.filter(|value| !["", "0", "0s", "false"].contains(value)) {
        help += &format!(" (default: {value})");
    }
    Some((term.trim_end().to_owned(), help))
}

/// The name of a flag's value. It replaces the Go type that `cli::flags` stores there.
fn placeholder(flag: &Arg) -> String {
    let name = flag
        .get_value_names()
        .and_then(<[_]>::first)
        .map_or("", |name| name.as_str());
    let last_word = flag.get_long().and_then(|long| long.rsplit('-').next());
    match (Kind::of(flag), last_word.unwrap_or_default()) {
        _ if name.starts_with(char::is_uppercase) => name,
        (Kind::Bool, _) => "",
        (Kind::Int | Kind::Uint | Kind::Uint32, _) => "N",
        (Kind::Duration, _) | (_, "interval" | "timeout" | "ttl") => "DURATION",
        (Kind::List, _) => "LIST",
        (_, "cacert" | "cert" | "key") => "FILE",
        (_, "out") => "FORMAT",
        (_, "srv") => "DOMAIN",
        (_, word) => word,
    }
    .to_uppercase()
}
