//! `del`: deletes keys.

use std::time::Duration;

use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{Given as _, rest, switch};
use proto::etcdserverpb::DeleteRangeRequest;

use super::keys;
use super::session::Session;
use super::v2::other_api::print_v2_note;

/// Time to interrupt the deletion of a range.
const WARNING: Duration = Duration::from_secs(2);

pub(super) fn command() -> Command {
    Command::new("del")
        .about("Removes the specified key or range of keys [key, range_end)")
        .override_usage("etcdctl del [options] <key> [range_end] [flags]")
        .arg(rest())
        .args([
            switch(
                "from-key",
                "delete keys that are greater than or equal to the given key using byte compare",
            ),
            switch("prefix", "delete keys with matching prefix"),
            switch("prev-kv", "return deleted key-value pairs"),
            switch("range", "delete range of keys"),
        ])
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let request = request(given)?;
    let session = Session::new(given)?;
    let channel = session.channel().await?;
    let answer = channel.call_until(&request, session.deadline()).await?;
    session.printer.print(&answer)?;

    if answer.deleted == 0 {
        print_v2_note(&session, &channel, &request.key, &request.range_end).await;
    }
    Ok(())
}

/// The request that the flags describe. Transactions use it too.
pub(super) fn request(given: &ArgMatches) -> Result<DeleteRangeRequest, CommandError> {
    let args = given.args();
    if args.is_empty() || args.len() > 2 {
        return Err(CommandError::bad_args(
            "del command needs one argument as key and an optional argument as range_end",
        ));
    }
    let (key, range_end) = keys(&args, given.is_on("prefix"), given.is_on("from-key"))?;
    if args.len() == 2 && !given.is_on("range") {
        let (first, end) = (go::quote(&args[0]), go::quote(&args[1]));
        eprintln!(
            "Warning: Keys between {first} and {end} will be deleted. Please interrupt the command within next 2 \
             seconds to cancel. You can provide `--range` flag to avoid the delay."
        );
        std::thread::sleep(WARNING);
    }
    Ok(DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        prev_kv: given.is_on("prev-kv"),
    })
}
