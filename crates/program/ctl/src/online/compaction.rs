//! `compaction`: drops old revisions.

use clap::{ArgMatches, Command};
use cli::flags::{Given as _, rest, switch};
use cli::{CommandError, say};
use proto::etcdserverpb::CompactionRequest;

use super::only;
use super::session::Session;

pub(super) fn command() -> Command {
    Command::new("compaction")
        .about("Compacts the event history in etcd")
        .override_usage("etcdctl compaction [options] <revision> [flags]")
        .arg(rest())
        .arg(switch(
            "physical",
            "'true' to wait for compaction to physically remove all old revisions",
        ))
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let args = given.args();
    let revision = only(&args, "compaction command needs 1 argument")?;
    let revision = go::parse_int(&String::from_utf8_lossy(revision), 10)?;
    let request = CompactionRequest {
        revision,
        physical: given.is_on("physical"),
    };
    let session = Session::new(given)?;
    session.call(&request).await?;
    say!("compacted revision {revision}");
    Ok(())
}
