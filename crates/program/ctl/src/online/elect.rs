//! `elect`: takes part in an election, or follows it.

use bytes::Bytes;
use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{Given as _, rest, switch};
use client::concurrency::Observer;
use proto::etcdserverpb::RangeResponse;

use super::lock::TTL_S;
use super::lock_session::{LockSession, Signals};
use super::session::Session;

pub(super) fn command() -> Command {
    Command::new("elect")
        .about("Observes and participates in leader election")
        .override_usage("etcdctl elect <election-name> [proposal] [flags]")
        .arg(rest())
        .arg(switch("listen", "observation mode").short('l'))
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let args = given.args();
    match (args.as_slice(), given.is_on("listen")) {
        ([name], true) => observe(given, name).await,
        ([name, proposal], false) => campaign(given, name, proposal).await,
        ([_], false) => Err(CommandError::bad_args(
            "no proposal argument but -l not set",
        )),
        ([_, _], true) => Err(CommandError::bad_args("proposal given but -l is set")),
        _ => Err(CommandError::bad_args(
            "elect takes one election name argument and an optional proposal argument",
        )),
    }
}

async fn observe(given: &ArgMatches, name: &[u8]) -> Result<(), CommandError> {
    let session = Session::new(given)?;
    let channel = session.channel().await?;
    let mut signals = Signals::catch()?;
    let mut observer = Observer::new(&channel, name);
    loop {
        let report = tokio::select! {
            report = observer.next() => report,
            () = signals.next() => return Ok(()),
        };
        let report = report.map_err(|why| CommandError {
            reason: Some(why.to_string()),
            ..CommandError::from("elect: observer lost".to_owned())
        })?;
        session.printer.print(&RangeResponse {
            header: report.header,
            kvs: report.kv.into_iter().collect(),
            ..RangeResponse::default()
        })?;
    }
}

async fn campaign(given: &ArgMatches, name: &[u8], proposal: &[u8]) -> Result<(), CommandError> {
    let session = Session::new(given)?;
    let channel = session.channel().await?;
    let expired = "elect: session expired";
    let mut lease = LockSession::grant(&channel, TTL_S, expired).await?;

    let outcome = async {
        let place = lease
            .acquire(name, Bytes::copy_from_slice(proposal))
            .await?;
        session.printer.print(&lease.read(place.key).await?)?;
        lease.hold(expired).await
    }
    .await;
    lease.release().await;
    outcome
}
