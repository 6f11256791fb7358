//! `downgrade`: lowers the version of the cluster by one minor, so that older members can join.

use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::Given as _;
use proto::etcdserverpb::DowngradeRequest;
use proto::etcdserverpb::downgrade_request::DowngradeAction;

use super::session::Session;
use super::{chosen, in_group};
use crate::print::Downgraded;

pub(super) fn command() -> Command {
    let command = |name, about, usage| in_group("downgrade", name, about, usage);
    Command::new("downgrade")
        .about("Downgrade related commands")
        .subcommands([
            command(
                "cancel",
                "Cancel the ongoing downgrade action to cluster",
                "cancel",
            ),
            command(
                "enable",
                "Start a downgrade action to cluster",
                "enable <TARGET_VERSION>",
            ),
            command(
                "validate",
                "Validate downgrade capability before starting downgrade",
                "validate <TARGET_VERSION>",
            ),
        ])
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let (name, given) = chosen(given);
    let (name, action) = match name {
        "cancel" => ("cancel", DowngradeAction::Cancel),
        "enable" => ("enable", DowngradeAction::Enable),
        _ => ("validate", DowngradeAction::Validate),
    };
    let args = given.args();
    let version = match args.as_slice() {
        _ if action == DowngradeAction::Cancel => String::new(),
        [] => return Err(CommandError::bad_args("TARGET_VERSION not provided")),
        [version] if version.is_empty() => {
            return Err(CommandError::bad_args("target version not provided"));
        }
        [version] => String::from_utf8_lossy(version).into_owned(),
        _ => return Err(CommandError::bad_args("too many arguments")),
    };
    let session = Session::new(given)?;
    let request = DowngradeRequest {
        action: action.into(),
        version,
    };
    let answer = session.call(&request).await?;
    session.printer.print(&Downgraded { name, answer })
}
