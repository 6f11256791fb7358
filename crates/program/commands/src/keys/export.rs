//! `keys export`: writes one revision of a prefix to files.

use cli::flags::{Given as _, switch};
use cli::{CommandError, Progress, say};
use keys::error::show_path;
use keys::files::Destination;

use super::files::{self, Arguments};
use crate::changes::{count_of_keys, failure};
use crate::scratch::Scratch;
use crate::table::{Action, Connection, Invocation, Row};

const KEPT: &str = "kept files that have no key, because no export has listed them";

pub(super) const ROW: Row = Row {
    name: "export",
    summary: "Write the keys of a prefix to files",
    usage: files::USAGE,
    description: "\
Writes one revision of a prefix to a directory with a file for each key, or to a single JSON or
YAML file. Names are relative to the prefix. Only you can read the files. Keys with leases and
the markers of drained service instances are left out.

It deletes and replaces only what an export of the same prefix has written.",
    flags: || {
        files::flags_with(&[switch(
            "overwrite",
            "replace an earlier export of this prefix, and delete its files that have no key",
        )])
    },
    connection: Connection::Used(&["command-timeout"]),
    examples: &[
        (
            "Write a file for each key",
            "quorate keys export /app/ config",
        ),
        (
            "Update a single file",
            "quorate keys export /app/ app.yaml --overwrite",
        ),
    ],
    exit_statuses: &[
        (0, "Success"),
        (1, "The export failed, or the prefix has no keys"),
        (2, "Invalid arguments, or cannot log in"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let given = call.given;
    let Arguments { prefix, path, .. } = Arguments::read(given)?;
    let destination =
        Destination::check(&path, &prefix, given.is_on("overwrite")).map_err(failure)?;
    let (runtime, cluster) = files::connect(call)?;
    let mut snapshot = runtime.block_on(files::open(&cluster, &prefix))?;

    let scratch = Scratch::new(destination.staging_parent())?;
    let total = snapshot.count;
    let mut progress = Progress::new();
    let mut report = |done: u64| progress.show(|| format!("exporting: {done} of {total} keys"));
    let export = destination.export(&mut snapshot, &scratch.dir, &mut report);
    let exported = runtime.block_on(export).map_err(failure)?;
    drop(scratch);

    files::warn(files::LEASED, &exported.leased);
    files::warn(files::DRAIN_MARKERS, &exported.drain_markers);
    files::warn(KEPT, &exported.kept);
    say!(
        "Exported {} at revision {} to {}",
        count_of_keys(exported.count),
        snapshot.revision,
        show_path(&path)
    );
    Ok(())
}
