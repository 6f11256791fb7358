//! `keys import`: shows the changes that make a prefix equal to files, asks, and applies them.

use clap::{Arg, ArgMatches};
use cli::flags::{Given as _, switch};
use cli::{CommandError, Progress, say};
use keys::diff::printable;
use keys::error::Error;
use keys::files::{Action, Comparison, Import, ImportOptions, Loss, Pair, Tally};
use keys::plan::{Mode, Plan};

use super::files::{self, Arguments};
use crate::changes::{self, Cluster, SHOWN_MAX, failure};
use crate::scratch::Scratch;
use crate::table::{self, Connection, Invocation, Row};

pub(super) const ROW: Row = Row {
    name: "import",
    summary: "Write files to the keys of a prefix",
    usage: files::USAGE,
    description: "\
Shows the keys that differ from the files, and asks for confirmation. It uses one transaction if
the changes fit, and says so if they do not. It stops rather than overwrite a concurrent change,
and leaves keys with leases alone; if the files have another value for one, it exits with 1.
`quorate keys diff` shows the values.

Names in the files are relative to the prefix. The output of `etcdctl get -w json` and of
`consul kv export` has complete keys. Files that look truncated or damaged, or that probably mean
something else, are refused.",
    flags,
    connection: Connection::Used(&["command-timeout"]),
    examples: &[
        ("Apply edited files", "quorate keys import /app/ config"),
        (
            "Make a prefix equal to a file, in a script",
            "quorate keys import /app/ app.yaml --prune --yes",
        ),
        (
            "Import Consul's keys under another prefix",
            "quorate keys import /app/ consul.json --strip-prefix config/app/",
        ),
    ],
    exit_statuses: &[
        (0, "Success, or nothing to change"),
        (1, "The import failed, is incomplete or was declined"),
        (2, "Invalid arguments, or cannot log in"),
    ],
    action: table::Action::Run(run),
    ..Row::DEFAULT
};

fn flags() -> Vec<Arg> {
    files::flags_with(&[
        switch("dry-run", "list all changes without applying them"),
        switch("yes", "do not ask for confirmation").short('y'),
        switch("prune", "delete the keys that the files lack"),
        switch(
            "force-prune",
            "let --prune delete more than half of the keys",
        ),
        files::strip_flag(),
        switch(
            "force",
            "accept suspicious names and damaged files, and prune keys whose files are ignored",
        ),
        switch(
            "verbatim",
            "accept files that add a byte order mark or CRLF line endings to a value",
        ),
    ])
}

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let given = call.given;
    let arguments = Arguments::read(given)?;
    let (runtime, cluster) = files::connect(call)?;
    let scratch = Scratch::temporary()?;
    let comparison = runtime.block_on(arguments.compare(&cluster, &scratch))?;
    let plan = Plan::new(Some(&scratch.dir)).map_err(failure)?;

    // The temporary files are open by now, and a closed pipe exits without cleaning up.
    drop(scratch);
    let (plan, leased) = runtime
        .block_on(show_plan(given, comparison, plan))
        .map_err(failure)?;
    runtime.block_on(apply(given, &cluster, plan))?;

    match leased.summary() {
        None => Ok(()),
        Some(keys) => Err(format!(
            "these keys have leases, so they keep values that differ from the files: {keys}. \
             Remove them from the files, or delete them in the cluster first"
        )
        .into()),
    }
}

async fn apply(given: &ArgMatches, cluster: &Cluster, mut plan: Plan) -> Result<(), CommandError> {
    if plan.count() == 0 || given.is_on("dry-run") {
        plan.check_largest(cluster).await.map_err(failure)?;
        // Asking the cluster for its other limits would require permission to write.
        if !plan.fits_default_limits() {
            say!("With the default limits, these changes do not fit in one transaction.");
        }
        say!("Nothing was changed.");
        return Ok(());
    }

    let total = plan.count();
    let mut progress = Progress::new();
    let mut show =
        |tested| progress.show(|| format!("Checked permissions: {tested} of {total} keys"));
    let mode = plan
        .choose_mode(cluster, &mut show)
        .await
        .map_err(failure)?;
    drop(progress);
    if mode == Mode::Atomic {
        say!("The import is one transaction.");
    } else {
        say!("The changes do not fit in one transaction, so clients will see them in steps.");
    }
    if !given.is_on("yes") {
        changes::confirm(&plan)?;
    }

    let executed = changes::execute(cluster, plan, mode).await;
    let Some(error) = executed.error else {
        say!("Keys changed: {total}.");
        return Ok(());
    };
    if matches!(error, Error::Cluster(_)) {
        // A transaction that timed out may still commit.
        say!(
            "Keys changed: at least {} of {total}. Repeat the command to finish.",
            executed.changed
        );
    } else {
        say!("Keys changed: {} of {total}.", executed.changed);
    }
    Err(failure(error))
}

/// Lists keys but not values, which may be secrets. Also returns the keys of the files that the plan
/// skips because of their leases.
async fn show_plan(
    given: &ArgMatches,
    comparison: Comparison<'_, Cluster>,
    mut plan: Plan,
) -> Result<(Plan, Tally), Error> {
    let options = ImportOptions {
        prune: given.is_on("prune"),
        force_prune: given.is_on("force-prune"),
        verbatim: given.is_on("verbatim"),
        force: given.is_on("force"),
    };
    let shows_all = given.is_on("dry-run");
    let mut is_abridged = false;
    let mut losses = 0;
    let mut leased = Tally::default();
    let mut progress = files::comparison_progress(comparison.source.count);
    let mut report = |pair: &Pair, action: Action, count: u64| {
        progress(pair);
        if action == Action::SkipLeased && pair.in_files.is_some() {
            leased.add(&pair.key);
        }
        let verb = match action {
            Action::Create => "create",
            Action::Update => "update",
            Action::Delete => "delete",
            Action::SkipLeased => "skip (has a lease)",
            Action::SkipDrainMarker => "skip (marks a drain)",
            Action::Unchanged | Action::Keep => return Ok(()),
        };

        // Harmless updates must not push these off the list.
        let loss = describe_loss(pair).filter(|_| action == Action::Update);
        losses += u64::from(loss.is_some());
        let position = if loss.is_some() { losses } else { count };
        if shows_all || position <= SHOWN_MAX {
            say!(
                "  {verb}: {}{}",
                printable(&pair.key),
                loss.unwrap_or_default()
            );
        } else {
            is_abridged = true;
        }
        Ok(())
    };
    let import = Import::prepare(comparison, options, Some(&mut plan), &mut report).await?;

    if is_abridged {
        say!("  … and more; --dry-run shows all");
    }
    say!(
        "Keys to create: {}. To update: {}. To delete: {}. To skip: {}. Unchanged: {}.",
        import.count(Action::Create),
        import.count(Action::Update),
        import.count(Action::Delete),
        import.count(Action::SkipLeased) + import.count(Action::SkipDrainMarker),
        import.count(Action::Unchanged),
    );
    let kept = import.count(Action::Keep);
    if kept > 0 {
        say!("Keys that the files lack: {kept}. --prune would delete those without a lease.");
    }
    for warning in import.warnings() {
        eprintln!("warning: {warning}");
    }
    import.check()?;
    Ok((plan, leased))
}

fn describe_loss(pair: &Pair) -> Option<String> {
    let old = pair.stored_value()?.len();
    let new = pair.in_files.as_ref()?.len();
    let unit = if old == 1 { "byte" } else { "bytes" };
    Some(match Loss::of(pair)? {
        Loss::Everything => format!(" (becomes empty; had {old} {unit})"),
        Loss::Part => format!(" (shrinks from {old} to {new} bytes)"),
    })
}
