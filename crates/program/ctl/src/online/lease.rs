//! `lease`: grants, ends, shows and prolongs leases.

use clap::{ArgMatches, Command};
use cli::flags::{Given as _, switch};
use cli::{CommandError, EXIT_BAD_CONNECTION, say};
use client::lease::KeepAlive;
use proto::error;
use proto::etcdserverpb::{
    LeaseGrantRequest, LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};

use super::session::Session;
use super::{chosen, in_group, only};
use crate::print::{Format, Revoked};

pub(super) fn command() -> Command {
    let command = |name, about, usage| in_group("lease", name, about, usage);
    Command::new("lease")
        .about("Lease related commands")
        .subcommands([
            command("grant", "Creates leases", "grant <ttl>"),
            command(
                "keep-alive",
                "Keeps leases alive (renew)",
                "keep-alive [options] <leaseID>",
            )
            .arg(switch(
                "once",
                "Resets the keep-alive time to its original value and exits immediately",
            )),
            command("list", "List all active leases", "list"),
            command("revoke", "Revokes leases", "revoke <leaseID>"),
            command(
                "timetolive",
                "Get lease information",
                "timetolive <leaseID> [options]",
            )
            .arg(switch("keys", "Get keys attached to this lease")),
        ])
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let (name, given) = chosen(given);
    match name {
        "grant" => grant(given).await,
        "keep-alive" => keep_alive(given).await,
        "list" => list(given).await,
        "revoke" => revoke(given).await,
        _ => time_to_live(given).await,
    }
}

async fn grant(given: &ArgMatches) -> Result<(), CommandError> {
    let args = given.args();
    let ttl = only(&args, "lease grant command needs TTL argument")?;
    let ttl = go::parse_int(&String::from_utf8_lossy(ttl), 10)
        .map_err(|why| CommandError::bad_args(format!("bad TTL ({why})")))?;
    let session = Session::new(given)?;
    let request = LeaseGrantRequest { ttl, id: 0 };
    let answer = session.call(&request).await;
    let answer = answer.map_err(|why| why.within("failed to grant lease"))?;
    session.printer.print(&answer)
}

async fn revoke(given: &ArgMatches) -> Result<(), CommandError> {
    let id = id(given, "lease revoke command needs 1 argument")?;
    let session = Session::new(given)?;
    let request = LeaseRevokeRequest { id };
    let answer = session.call(&request).await;
    let answer = answer.map_err(|why| why.within("failed to revoke lease"))?;
    session.printer.print(&Revoked(id, answer))
}

async fn time_to_live(given: &ArgMatches) -> Result<(), CommandError> {
    let id = id(given, "lease timetolive command needs lease ID as argument")?;
    let session = Session::new(given)?;
    let keys = given.is_on("keys");
    let request = LeaseTimeToLiveRequest { id, keys };
    let channel = session.channel().await?;
    let answer = channel.call_until(&request, session.long_deadline()).await;
    let answer = answer.map_err(bad_connection)?;
    session.printer.print(&(answer, keys))
}

async fn list(given: &ArgMatches) -> Result<(), CommandError> {
    let session = Session::new(given)?;
    let channel = session.channel().await?;
    let request = LeaseLeasesRequest {};
    let answer = channel.call_until(&request, session.long_deadline()).await;
    let answer = answer.map_err(bad_connection)?;
    session.printer.print(&answer)
}

async fn keep_alive(given: &ArgMatches) -> Result<(), CommandError> {
    let id = id(given, "lease keep-alive command needs lease ID as argument")?;
    let session = Session::new(given)?;
    let channel = session.channel().await?;
    let mut lease = KeepAlive::new(&channel, id);
    let mut is_first = true;
    while let Some(answer) = lease.next().await.map_err(bad_connection)? {
        session.printer.print(&answer)?;
        if given.is_on("once") {
            return Ok(());
        }
        is_first = false;
    }
    if is_first && given.is_on("once") {
        if let Some(why) = lease.into_failure() {
            return Err(bad_connection(why));
        }
        let why = error::LEASE_NOT_FOUND.text.to_owned();
        return Err(CommandError::from(why).with_code(EXIT_BAD_CONNECTION));
    }
    if session.printer.format == Format::Simple {
        say!("lease {id:016x} expired or revoked.");
    }
    Ok(())
}

fn bad_connection(why: client::Error) -> CommandError {
    CommandError::from(why).with_code(EXIT_BAD_CONNECTION)
}

fn id(given: &ArgMatches, otherwise: &str) -> Result<i64, CommandError> {
    let args = given.args();
    let id = go::parse_int(&String::from_utf8_lossy(only(&args, otherwise)?), 16);
    id.map_err(|why| {
        CommandError::bad_args(format!("bad lease ID arg ({why}), expecting ID in Hex"))
    })
}
