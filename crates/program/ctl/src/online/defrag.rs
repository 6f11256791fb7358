//! `defrag`: frees space on each endpoint.

use std::time::Instant;

use clap::{ArgMatches, Command};
use cli::flags::rest;
use cli::{CommandError, say};
use proto::etcdserverpb::DefragmentRequest;

use super::endpoint;
use super::session::Session;

pub(super) fn command() -> Command {
    Command::new("defrag")
        .about("Defragments the storage of the etcd members with given endpoints")
        .arg(rest())
        .arg(endpoint::of_cluster())
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let session = Session::new(given)?;
    let mut is_complete = true;
    for endpoint in endpoint::asked(&session, given).await? {
        let name = endpoint.to_string();
        let channel = session.channel_to(vec![endpoint]).await?;
        let begun = Instant::now();
        let request = DefragmentRequest {};
        let answer = channel.call_until(&request, session.deadline()).await;
        let took = go::show_elapsed(begun.elapsed());
        match answer {
            Ok(_) => say!("Finished defragmenting etcd member[{name}]. took {took}"),
            Err(why) => {
                eprintln!("Failed to defragment etcd member[{name}]. took {took}. ({why})");
                is_complete = false;
            }
        }
    }
    if is_complete {
        Ok(())
    } else {
        Err(CommandError::reported())
    }
}
