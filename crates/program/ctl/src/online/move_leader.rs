//! `move-leader`: makes another member the leader.

use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{Given as _, rest};
use proto::etcdserverpb::{MoveLeaderRequest, StatusRequest};

use super::only;
use super::session::Session;
use crate::print::LeaderMoved;

pub(super) fn command() -> Command {
    Command::new("move-leader")
        .about("Transfers leadership to another etcd cluster member.")
        .override_usage("etcdctl move-leader <transferee-member-id> [flags]")
        .arg(rest())
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let args = given.args();
    let to = only(&args, "move-leader command needs 1 argument")?;
    let to = go::parse_uint(&String::from_utf8_lossy(to), 16).map_err(CommandError::bad_args)?;
    let session = Session::new(given)?;
    let until = session.deadline();
    // Only the leader itself answers such a request.
    for endpoint in session.endpoints() {
        let channel = session.channel_to(vec![endpoint.clone()]).await?;
        let status = channel.call_until(&StatusRequest {}, until).await?;
        let member = status.header.map_or(0, |header| header.member_id);
        if member == status.leader {
            let request = MoveLeaderRequest { target_id: to };
            let answer = channel.call_until(&request, until).await?;
            let from = member;
            return session.printer.print(&LeaderMoved { from, to, answer });
        }
    }
    let endpoints: Vec<String> = session
        .endpoints()
        .iter()
        .map(ToString::to_string)
        .collect();
    let why = format!("no leader endpoint given at [{}]", endpoints.join(" "));
    Err(CommandError::bad_args(why))
}
