//! `quorate help`: the list of commands, or the [`Page`] of one.

use std::ffi::OsString;

use cli::{CommandError, flags, show};

use crate::page::{Page, TAGLINE};
use crate::parse::{Parsed, Parser, unknown_command};
use crate::table::{self, Action, GROUPS, OTHERS, Row};

pub(crate) const ROW: Row = Row {
    name: "help",
    summary: "List the commands, or explain one",
    usage: "[COMMAND [SUBCOMMAND]]",
    description: "Prints a command's purpose, flags, examples and exit statuses.",
    flags: || vec![flags::rest()],
    examples: &[
        ("List the server's options", "quorate help server"),
        ("Explain a subcommand", "quorate help backup restore"),
    ],
    exit_statuses: &[(0, "Success"), (1, "Unknown command")],
    action: Action::Run(|call| print(&call.args())),
    ..Row::DEFAULT
};

pub(crate) fn print(path: &[String]) -> Result<(), CommandError> {
    let Some((name, below)) = path.split_first() else {
        show!("{}", overview());
        return Ok(());
    };
    let row = table::find(name).ok_or_else(|| unknown_command(path))?;
    let words: Vec<_> = below
        .iter()
        .map(OsString::from)
        .chain(["--help".into()])
        .collect();
    match row.action {
        Action::Tool(_, run) if !below.is_empty() => return run(&words),
        Action::Subcommands(_) => match Parser::new(row, &words, false).parse()? {
            Parsed::Help(text) => show!("{text}"),
            Parsed::Run(_) => return Err("expected only command names".to_owned().into()),
        },
        _ => show!("{}", Page::of(&format!("quorate {name}"), row).text()),
    }
    Ok(())
}

pub(crate) fn overview() -> String {
    let mut text = format!("Quorate is {TAGLINE}.\n");
    text += "Usage: quorate [COMMAND] [flags]. For flags and examples: quorate help COMMAND\n";
    for (title, rows) in GROUPS {
        for (index, row) in rows.iter().enumerate() {
            let title = if index == 0 { *title } else { "" };
            text += &format!("{title:9}{:14}{}\n", row.name, row.summary);
        }
    }
    let others: Vec<_> = OTHERS.iter().map(|row| row.name).collect();
    text + &format!("{:9}{}\n", "Other", others.join(", "))
}
