//! `alarm`: lists alarms and ends them.

use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{Given as _, rest};
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmResponse};

use super::chosen;
use super::session::Session;

pub(super) fn command() -> Command {
    let command = |name, about| Command::new(name).about(about).arg(rest());
    Command::new("alarm")
        .about("Alarm related commands")
        .subcommands([
            command("disarm", "Disarms all alarms"),
            command("list", "Lists all alarms"),
        ])
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let (name, given) = chosen(given);
    if !given.args().is_empty() {
        let why = format!("alarm {name} command accepts no arguments");
        return Err(CommandError::bad_args(why));
    }
    let session = Session::new(given)?;
    let channel = session.channel().await?;
    let until = session.deadline();
    let mut request = AlarmRequest::default();
    let listed = channel.call_until(&request, until).await?;
    if name == "list" {
        return session.printer.print(&listed);
    }
    let mut ended = AlarmResponse::default();
    for alarm in listed.alarms {
        request.action = AlarmAction::Deactivate.into();
        (request.member_id, request.alarm) = (alarm.member_id, alarm.alarm);
        let answer = channel.call_until(&request, until).await?;
        ended.alarms.extend(answer.alarms);
    }
    session.printer.print(&ended)
}
