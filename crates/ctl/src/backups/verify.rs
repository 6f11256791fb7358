//! `backup verify`: restores all that a repository has, and compares it with the hashes of the live data.

use std::sync::Arc;

use backup::{Failure, Site};
use clap::{ArgMatches, Command};
use storage::disk::OsDiskUnsynced;

use super::scratch::Scratch;
use super::source::{self, Source, progress};
use super::times::show;
use crate::CommandError;
use crate::print::say;

pub(super) fn command() -> Command {
    Command::new("verify")
        .about("Restores all backups in a temporary directory, and compares them with the live data's hashes")
        .override_usage("quorate backup verify --from URL [flags]")
        .after_help("It needs room for the data in $TMPDIR or /var/tmp. The exit status is 0 only if all is proven, of each copy.")
}

pub(super) fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let (all, urls) = (Source::open(given)?, source::urls(given));
    let (scratch, wanted) = (Scratch::temporary()?, source::line(given));
    if let [_] = urls[..] {
        let damaged = "the backups are damaged; a copy of the repository, as a second --from, may make up for it";
        prove(&all, wanted, &scratch, damaged)?;
        say!("The backups are right.");
        return Ok(());
    }
    let (mut failed, mut right) = (Vec::new(), None);
    for (url, (archive, listed)) in urls.iter().zip(&all.copies) {
        say!("copy {url}");
        let listed = listed.clone().map_err(CommandError::from);
        let copy = listed.and_then(|inventory| all.alone(archive, inventory).with_line(wanted));
        if let Err(why) = copy.and_then(|copy| prove(&copy, wanted, &scratch, "it is damaged")) {
            say!("  FAILED  {}", why.text);
            failed.push(url.as_str());
        } else {
            right = Some(url);
        }
    }
    if failed.is_empty() {
        say!("The backups are right, in each copy.");
        return Ok(());
    }
    let failed = failed.join(" and ");
    if let Some(right) = right {
        return Err(format!("{failed} can't be proven. {right} is right, so copy from there what is damaged or missing").into());
    }
    say!("all copies together");
    prove(
        &all,
        wanted,
        &scratch,
        "the backups are damaged, and no copy makes up for it",
    )?;
    Err(format!("{failed} can't be proven alone. Together the copies are right, so give all of them to a restore").into())
}

/// Prints the findings in one line, or in all. `damaged` is the error for damage.
fn prove(
    source: &Source,
    wanted: Option<u32>,
    scratch: &Scratch,
    damaged: &str,
) -> Result<(), CommandError> {
    let (mut problems, mut locked, mut bases) = (0, 0, 0);
    for (line, history) in &source.inventory.lines {
        if wanted.is_some_and(|number| number != line.number) {
            continue;
        }
        say!("line {} of cluster {:x}", line.number, line.cluster_id);
        let mut site = Site {
            disk: Arc::new(OsDiskUnsynced),
            dir: &scratch.dir,
            salt: 0,
            progress: &mut progress("verifying", history.bytes()),
        };
        let report = backup::verify(&source.archive, history, 0, &mut site);
        let report = report.map_err(|failure| source.explain(&failure))?;
        for base in &report.bases {
            let (from, hashes) = (base.from.text(&show), base.compared);
            if let Some(to) = base.to.map(|to| to.text(&show)) {
                say!("  right   from {from}\n          to   {to}; hashes compared: {hashes}");
            }
            if base.locked > 0 {
                say!(
                    "  locked  after {from}; only checksums compared: {}",
                    base.locked
                );
            }
            locked += base.locked;
        }
        for problem in &report.problems {
            say!("  DAMAGE  {}", problem.text(&show));
        }
        problems += report.problems.len();
        bases += report.bases.len();
    }
    let why = match (problems, locked, bases) {
        (1.., _, _) => damaged.to_owned(),
        (_, 1.., _) => format!(
            "the checksums are right, but {}",
            source.explain(&Failure::Locked)
        ),
        (_, _, 0) => {
            "there is no complete base yet; see the log of the cluster's leader".to_owned()
        }
        _ => return Ok(()),
    };
    Err(why.into())
}
