//! `quorate man`: writes the man pages.

use std::path::Path;
use std::{fs, io};

use cli::{CommandError, EXIT_BAD_ARGS, flags, path_error};

use crate::page::Page;
use crate::table::{self, Action, Invocation, Row};

pub(crate) const ROW: Row = Row {
    name: "man",
    summary: "Write the man pages",
    usage: "DIR",
    description: "Writes a page for each command of `quorate`, `etcdctl` and `etcdutl` to DIR,
        which is created if necessary. The packages install these pages.",
    flags: || vec![flags::rest()],
    examples: &[("Install the pages", "quorate man /usr/local/share/man/man1")],
    exit_statuses: &[
        (0, "Success"),
        (1, "Cannot write to DIR"),
        (128, "Invalid command line"),
    ],
    usage_status: EXIT_BAD_ARGS,
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let [dir] = &call.args()[..] else {
        return Err(CommandError::bad_args("usage: quorate man DIR"));
    };
    let dir = Path::new(dir);
    Ok(write(dir).map_err(|why| path_error("write", dir, &why))?)
}

fn write(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let save = |page: Page| fs::write(dir.join(page.name.replace(' ', "-") + ".1"), page.roff());
    for (name, row) in table::all() {
        save(Page::of(&name, row))?;
        if let Action::Tool(table, _) = row.action {
            clap_mangen::generate_to(table().disable_help_subcommand(true), dir)?;
        }
    }
    save(Page::of_program())
}
