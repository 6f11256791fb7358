//! Writes `docs/reference/cli.md` from the help pages.
//!
//! A help page is read alone, so each one repeats the connection flags and the common exit
//! statuses. The reference states them once, and links to them.

use super::render::wrap;
use super::{Block, CONNECTION_HEADING, EXIT_STATUS_HEADING, Page};
use crate::admin::EXIT_STATUSES as COMMON_STATUSES;
use crate::table;

const HEAD: &str = "# Command reference

<!-- Generated from the rows in crates/program/commands/src/table.rs. To update it, run
     UPDATE_DOCS=1 cargo test -p commands the_reference_is_current -->

`quorate help COMMAND` and `man quorate-COMMAND` show the same information. The server's flags are in
[configuration.md](configuration.md).

| Command | Purpose |
|---|---|
";

const CONNECTION_HEAD: &str = "
## Connection flags

Commands that connect to a cluster accept these flags. You can [set their defaults](../start/keys.md#defaults-for-etcdctl).
";

const EXIT_STATUS_HEAD: &str = "
## Exit status

Each command lists its exit codes. Those marked *common* have these meanings:

";

const CONNECTION_LINK: &str = "\nIt accepts the [connection flags](#connection-flags).\n";

pub(crate) fn document() -> String {
    let pages: Vec<Page> = table::all()
        .into_iter()
        .map(|(name, row)| Page::without_server_options(&name, row))
        .collect();

    let mut out = HEAD.to_owned();
    for row in table::rows() {
        out += &format!("| [`{0}`](#quorate-{0}) | {1} |\n", row.name, row.summary);
    }

    out += CONNECTION_HEAD;
    out += &connection_flags(&pages);

    out += EXIT_STATUS_HEAD;
    for (code, meaning) in COMMON_STATUSES {
        out += &list_item(&code.to_string(), meaning);
    }

    for page in &pages {
        out += &command(page);
    }
    out
}

/// The text that every command with connection flags shows about them.
fn connection_flags(pages: &[Page]) -> String {
    let mut texts: Vec<String> = pages
        .iter()
        .flat_map(sections)
        .filter(|(title, _)| *title == CONNECTION_HEADING)
        .map(|(_, content)| markdown(content))
        .collect();
    texts.dedup();
    assert_eq!(texts.len(), 1, "the connection flags differ: {texts:?}");
    texts.remove(0)
}

fn command(page: &Page) -> String {
    let level = "#".repeat(page.name.split(' ').count());
    let mut out = format!("\n{level} {}\n\n{}.\n", page.name, page.summary);
    for (title, content) in sections(page) {
        out += &match (title, content) {
            ("Usage" | "Description", _) => markdown(content),
            (CONNECTION_HEADING, _) => CONNECTION_LINK.to_owned(),
            (EXIT_STATUS_HEADING, [Block::List(statuses)]) => exit_statuses(statuses),
            _ => format!("\n**{title}**\n{}", markdown(content)),
        };
    }
    out
}

/// Names the codes that have their common meaning, and explains the others.
fn exit_statuses(statuses: &[(String, String)]) -> String {
    let mut common = Vec::new();
    let mut list = String::new();
    for (code, meaning) in statuses {
        let is_common = COMMON_STATUSES
            .iter()
            .any(|(number, text)| number.to_string() == *code && *text == meaning.as_str());
        if is_common {
            common.push(format!("`{code}`"));
        } else {
            list += &list_item(code, meaning);
        }
    }

    if !common.is_empty() {
        list += &format!("- {}: [common](#exit-status)\n", common.join(", "));
    }
    format!("\n**{EXIT_STATUS_HEADING}**\n\n{list}")
}

/// Each heading of a page, with the blocks below it.
fn sections(page: &Page) -> Vec<(&str, &[Block])> {
    page.blocks
        .chunk_by(|_, next| !matches!(next, Block::Heading(_)))
        .map(|section| match section {
            [Block::Heading(title), content @ ..] => (title.as_str(), content),
            _ => panic!("the page of {} starts without a heading", page.name),
        })
        .collect()
}

fn markdown(blocks: &[Block]) -> String {
    let mut out = String::new();
    for block in blocks {
        match block {
            Block::Heading(title) => out += &format!("\n**{title}**\n"),
            Block::Paragraph(text) => out += &format!("\n{}", wrap("", 0, text)),
            Block::Literal(text) => out += &format!("\n```\n{text}\n```\n"),
            Block::List(items) => {
                out.push('\n');
                out.extend(items.iter().map(|(term, text)| list_item(term, text)));
            }
        }
    }
    out
}

fn list_item(term: &str, text: &str) -> String {
    format!("- `{term}`: {text}\n")
}
