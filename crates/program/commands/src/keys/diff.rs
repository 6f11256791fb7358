//! `keys diff`: prints the differences between a prefix and files, or another prefix.

use std::io::IsTerminal as _;
use std::os::unix::ffi::OsStrExt as _;

use clap::ArgMatches;
use cli::CommandError;
use cli::flags::{Given as _, switch};
use keys::diff::printable;
use keys::error::{Error, show_path};
use keys::files::{Checks, Comparison, ImportOptions, Patch, PatchStyle, Snapshot, Source, Tally};

use super::files::{self, Arguments};
use crate::changes::{Cluster, failure};
use crate::scratch::Scratch;
use crate::table::{Action, Connection, Invocation, Row};

pub(super) const ROW: Row = Row {
    name: "diff",
    summary: "Compare a prefix with files, or with another prefix",
    usage: "PREFIX {DIR | FILE.json | FILE.yaml | OTHER-PREFIX} [flags]",
    description: "\
Prints a unified diff from the cluster to the files: the changes that `quorate keys import` would
make with `--prune`. In a pipe or a file, it is input for `patch` and `git apply`. Keys with leases
are left out, but count as a difference if the files have another value. It warns if that import
would be refused.

The second argument is a prefix if no such path exists, and it begins or ends with a slash.",
    flags: || {
        files::flags_with(&[
            switch(
                "prefixes",
                "compare two prefixes, even if the second is also a path",
            ),
            files::strip_flag(),
            switch("text", "include binary values, except at a terminal"),
        ])
    },
    connection: Connection::Used(&["command-timeout"]),
    examples: &[
        (
            "Compare a prefix with its files",
            "quorate keys diff /app/ config",
        ),
        (
            "Compare two prefixes",
            "quorate keys diff /production/ /staging/",
        ),
    ],
    exit_statuses: &[
        (0, "No differences"),
        (1, "There are differences"),
        (2, "The comparison failed, or an argument is invalid"),
    ],
    action: Action::Run(|call| {
        let differs = run(call).map_err(|why| why.with_code(files::EXIT_TROUBLE))?;
        CommandError::exit_with(differs.into())
    }),
    ..Row::DEFAULT
};

/// Returns whether there are differences.
fn run(call: &Invocation<'_>) -> Result<bool, CommandError> {
    let given = call.given;
    let arguments = Arguments::read(given)?;
    let (runtime, cluster) = files::connect(call)?;
    let scratch = Scratch::temporary()?;
    let other = other_prefix(&arguments, given);
    let comparison = runtime.block_on(async {
        match &other {
            Some(other) => compare_prefixes(&arguments, other, given, &cluster, &scratch).await,
            None => arguments.compare(&cluster, &scratch).await,
        }
    })?;

    let style = if std::io::stdout().is_terminal() {
        PatchStyle::Readable
    } else if given.is_on("text") {
        PatchStyle::ExactWithBinary
    } else {
        PatchStyle::Exact
    };
    let origins = [
        format!("revision {}", comparison.snapshot.revision),
        show_path(&comparison.source.path),
    ];
    let patch = Patch::new(style, &arguments.prefix, origins, &scratch.dir).map_err(failure)?;

    // Only files can be imported.
    let options = ImportOptions {
        prune: true,
        ..ImportOptions::default()
    };
    let checks = other.is_none().then(|| Checks::new(&comparison, options));

    // The temporary files are open by now, and a closed pipe exits without cleaning up.
    drop(scratch);
    runtime
        .block_on(print(comparison, patch, checks))
        .map_err(failure)
}

/// The second argument, if it names a prefix.
fn other_prefix(arguments: &Arguments, given: &ArgMatches) -> Option<Vec<u8>> {
    let other = arguments.path.as_os_str().as_bytes();
    if given.is_on("prefixes") {
        return Some(files::with_slash(other.to_vec(), given));
    }

    let is_missing = arguments.path.try_exists().is_ok_and(|exists| !exists);
    if !is_missing || !(other.starts_with(b"/") || other.ends_with(b"/")) {
        return None;
    }
    // A missing directory with the prefix's own name must not pass as equal.
    Some(files::with_slash(other.to_vec(), given)).filter(|other| *other != arguments.prefix)
}

/// Reads both prefixes at one revision.
async fn compare_prefixes<'a>(
    arguments: &'a Arguments,
    other: &[u8],
    given: &ArgMatches,
    cluster: &'a Cluster,
    scratch: &Scratch,
) -> Result<Comparison<'a, Cluster>, CommandError> {
    let snapshot = files::open(cluster, &arguments.prefix).await?;
    let opened = Snapshot::open_at(cluster, other, snapshot.revision).await;

    let missing = |why: &str| {
        let path = show_path(&arguments.path);
        let prefix = printable(other);
        format!("cannot read {path}: no such file or directory; as the prefix {prefix}: {why}")
    };
    let second = match opened.map_err(failure) {
        opened if given.is_on("prefixes") => opened?,
        Ok(second) if second.count > 0 => second,
        Ok(_) => return Err(missing("it has no keys").into()),
        Err(why) => return Err(missing(&why.text).into()),
    };

    let mut progress = files::read_progress();
    let source = Source::of_prefix(second, arguments.placement(), &scratch.dir, &mut progress);
    let source = source.await.map_err(failure)?;
    files::warn(files::LEASED, &source.leased);
    Ok(Comparison { snapshot, source })
}

async fn print(
    mut comparison: Comparison<'_, Cluster>,
    mut patch: Patch<'_>,
    mut checks: Option<Checks<'_>>,
) -> Result<bool, Error> {
    let mut progress = files::comparison_progress(comparison.source.count);
    let mut leased = Tally::default();
    let mut differing_leased = Tally::default();
    let mut drain_markers = Tally::default();
    let mut differs = false;

    while let Some(pair) = comparison.next_pair().await? {
        progress(&pair);
        if let Some(checks) = &mut checks {
            checks.observe(&pair, &mut comparison.source)?;
        }
        if !pair.differs() {
            continue;
        }
        if pair.has_lease() && pair.in_files.is_some() {
            differs = true;
            differing_leased.add(&pair.key);
        } else if pair.has_lease() {
            leased.add(&pair.key);
        } else if pair.is_drain_marker() {
            drain_markers.add(&pair.key);
        } else {
            differs = true;
            let is_also_folder = comparison.is_also_folder(&pair).await?;
            cli::output::write_bytes(&patch.entry(&pair, is_also_folder)?);
        }
    }

    for entry in patch.finish()? {
        cli::output::write_bytes(entry?.as_bytes());
    }

    files::warn(files::LEASED, &leased);
    files::warn(
        "left out keys that differ, but have leases",
        &differing_leased,
    );
    files::warn(files::DRAIN_MARKERS, &drain_markers);
    if let Some(checks) = checks {
        let import = checks.conclude(&comparison.source);
        for warning in import.warnings() {
            eprintln!("warning: {warning}");
        }
        if let Err(refusal) = import.check() {
            eprintln!("warning: `quorate keys import --prune` would refuse {refusal}");
        }
    }
    Ok(differs)
}
