//! `quorate clean`: deletes set-aside data or a fence, also in a container without `rm`.

use std::path::{Path, PathBuf};

use cli::flags::{Given as _, switch};
use cli::{CommandError, harmless, path_error, say};
use cluster::identity::Process;
use cluster::loss::Loss;
use cluster::recover::Local;
use config::Config;
use lifecycle::data_dir;
use lifecycle::pod::Hold;
use storage::datadir::swap::ASIDE;

use crate::local::member::{LocalMember, dir_flag};
use crate::local::surroundings;
use crate::table::{Action, Invocation, Row, Syntax};

const UNCONFIRMED: &str = "Nothing was changed. Add --yes to delete this.";

pub(crate) const ROW: Row = Row {
    name: "clean",
    summary: "Delete the old data that a recovery or rejoin has kept",
    usage: "[flags] [FILE | SERVER-FLAGS]",
    description: "\
Lists the member's `aside.N` directories, and deletes them with `--yes`. The member may be running.
It refuses unless the member has usable data of its own. It names the writes that only the old data
has, and needs `--discard-writes` in the same cases as `quorate rejoin`.

With `--fence` it deletes the marker that keeps a fenced member from starting. Do that only if the
cluster that caused the fence is permanently gone. It also lets a member continue that waits beside a
restored copy of its cluster, without a restart.

It reads the member's options as `quorate rejoin` does.",
    flags: || {
        vec![
            dir_flag(),
            switch("yes", "delete, instead of only listing"),
            surroundings::discard_flag(),
            switch("fence", "delete the fence instead of old data"),
        ]
    },
    usage_status: 2,
    syntax: Syntax::WithServerOptions,
    examples: &[(
        "Free the space after a verified recovery",
        "quorate clean --yes",
    )],
    exit_statuses: &[
        (0, "Success"),
        (1, "The deletion failed or was refused"),
        (2, "Invalid command line"),
    ],
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    let local_member = LocalMember::of(call)?;
    let config = &local_member.config;
    let is_confirmed = call.given.is_on("yes");
    if call.given.is_on("fence") {
        return Ok(local_member.as_user(|| fence(config, is_confirmed))?);
    }
    let discards_writes = call.given.is_on("discard-writes");
    Ok(local_member.as_user(|| old_data(config, is_confirmed, discards_writes))?)
}

fn fence(config: &Config, is_confirmed: bool) -> Result<(), String> {
    let Some(refusal) = data_dir::fence(config).map(|cause| cause.detail) else {
        say!("This member is not fenced.");
        return Ok(());
    };
    if !is_confirmed {
        say!("{}\n{UNCONFIRMED}", harmless(&refusal));
        return Ok(());
    }

    // Take a hold, because a pod that stands by starts its member when the hold ends.
    let _hold = Hold::take(config)?;
    data_dir::remove_fence(config)?;
    say!("Deleted the fence.");
    Ok(())
}

fn old_data(config: &Config, is_confirmed: bool, discards_writes: bool) -> Result<(), String> {
    let dirs = aside_dirs(config)?;
    if dirs.is_empty() {
        say!("There is no old data in {}.", config.data_dir.display());
        return Ok(());
    }

    let current = data_dir::inspect(config)?.content(config);
    let mut needs_consent = false;
    for dir in &dirs {
        match current
            .stored()
            .and_then(|current| loss_of(config, dir, &current.process))
        {
            Some(loss) => {
                needs_consent |= loss.needs_consent;
                say!("{}\n  Warning: {loss}.", dir.display());
            }
            None if !is_confirmed => say!("{}", dir.display()),
            None => {}
        }
    }
    if !is_confirmed {
        let flag = if needs_consent {
            " --discard-writes"
        } else {
            ""
        };
        say!("Nothing was changed. Add --yes{flag} to delete this.");
        return Ok(());
    }

    if needs_consent && !discards_writes {
        return Err("nothing was deleted, because this may be the only copy of those writes; to lose them, add --discard-writes".to_owned());
    }
    if data_dir::is_prepared(config) || current.stored().is_none() {
        return Err("this member has no usable data, so the old data may be the only copy; finish its recovery or rejoin first".to_owned());
    }

    for dir in dirs {
        std::fs::remove_dir_all(&dir).map_err(|why| path_error("remove", &dir, &why))?;
        say!("Deleted {}.", dir.display());
    }
    Ok(())
}

/// The writes in the directory `aside` that the lineage of `current` lacks.
fn loss_of(config: &Config, aside: &Path, current: &Process) -> Option<Loss> {
    if !aside.join("member").exists() {
        return None;
    }

    let name = aside.file_name()?;
    let mut old = config.clone();
    old.data_dir = aside.to_owned();
    old.wal_dir = config
        .wal_dir
        .as_ref()
        .map(|dir| dir.join(name))
        .filter(|dir| dir.exists());

    let own = match data_dir::inspect(&old).map(|found| found.content(&old)) {
        Ok(Local::Member(stored) | Local::Fenced(stored, _)) => stored.process,
        // The store may still name its lineage.
        _ => Process {
            cluster_id: current.cluster_id,
            lineage: data_dir::lineage(&old),
            ..Process::default()
        },
    };
    surroundings::loss(
        &old,
        &own,
        surroundings::extent(&old),
        surroundings::has_diverged(&old),
        current,
    )
}

/// Lists the `aside.N` directories, except those that an operator has renamed, such as
/// `aside.1.keep`.
fn aside_dirs(config: &Config) -> Result<Vec<PathBuf>, String> {
    let mut dirs = Vec::new();
    for parent in [&config.data_dir].into_iter().chain(&config.wal_dir) {
        let failed = |why| path_error("open", parent, &why);
        for entry in std::fs::read_dir(parent).map_err(failed)? {
            let name = entry.map_err(failed)?.file_name();
            let number = name.to_str().and_then(|name| name.strip_prefix(ASIDE));
            if number.is_some_and(|number| number.parse::<u64>().is_ok()) {
                dirs.push(parent.join(name));
            }
        }
    }
    dirs.sort();
    dirs.dedup();
    Ok(dirs)
}
