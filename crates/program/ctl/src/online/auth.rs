//! `auth`: enables and disables authentication.

use clap::{ArgMatches, Command};
use cli::flags::Given as _;
use cli::{CommandError, say};
use client::Channel;
use proto::error;
use proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthStatusRequest,
    AuthUserGrantRoleRequest,
};
use tokio::time::Instant;

use super::session::Session;
use super::{chosen, in_group};

/// Name of the user and of the role that must exist before authentication can be enabled.
const ROOT: &str = "root";

pub(super) fn command() -> Command {
    let command = |name, about| in_group("auth", name, about, name);
    Command::new("auth")
        .about("Enable or disable authentication")
        .subcommands([
            command("disable", "Disables authentication"),
            command("enable", "Enables authentication"),
            command("status", "Returns authentication status"),
        ])
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let (name, given) = chosen(given);
    if !given.args().is_empty() {
        let why = format!("auth {name} command does not accept any arguments");
        return Err(CommandError::bad_args(why));
    }
    let session = Session::new(given)?;
    match name {
        "disable" => {
            let request = AuthDisableRequest {};
            session.call(&request).await?;
            say!("Authentication Disabled");
        }
        "enable" => {
            enable(&session.channel().await?, session.deadline()).await?;
            say!("Authentication Enabled");
        }
        _ => {
            let request = AuthStatusRequest {};
            let answer = session.call(&request).await?;
            session.printer.print(&answer)?;
        }
    }
    Ok(())
}

/// Gives the user root its role if that is missing.
async fn enable(channel: &Channel, deadline: Option<Instant>) -> Result<(), client::Error> {
    let enable = || async {
        let request = AuthEnableRequest {};
        let answer = channel.call_until(&request, deadline).await;
        answer.map(drop)
    };
    match enable().await {
        Err(why) if why.is(&error::ROOT_ROLE_NOT_EXIST) => {}
        outcome => return outcome,
    }
    let role = AuthRoleAddRequest { name: ROOT.into() };
    channel.call_until(&role, deadline).await?;
    let grant = AuthUserGrantRoleRequest {
        user: ROOT.into(),
        role: ROOT.into(),
    };
    channel.call_until(&grant, deadline).await?;
    enable().await
}
