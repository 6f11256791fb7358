//! `endpoint`: questions to each endpoint.

use std::sync::Arc;
use std::time::Instant;

use clap::{ArgMatches, Command};
use cli::CommandError;
use cli::flags::{Given as _, number, rest, switch};
use client::{Channel, Endpoint};
use proto::error;
use proto::etcdserverpb::{
    AlarmRequest, HashKvRequest, MemberListRequest, RangeRequest, StatusRequest,
};

use super::chosen;
use super::session::Session;
use crate::print::{HashOf, Health, StatusOf};

pub(super) fn command() -> Command {
    let command = |name, about| Command::new(name).about(about).arg(rest());
    Command::new("endpoint")
        .about("Endpoint related commands")
        .arg(of_cluster().global(true))
        .subcommands([
            command(
                "hashkv",
                "Prints the KV history hash for each endpoint in --endpoints",
            )
            .arg(number(
                "rev",
                "maximum revision to hash (default: latest revision)",
            )),
            command(
                "health",
                "Checks the healthiness of endpoints specified in `--endpoints` flag",
            ),
            command(
                "status",
                "Prints out the status of endpoints specified in `--endpoints` flag",
            ),
        ])
}

/// The flag `--cluster`.
pub(super) fn of_cluster() -> clap::Arg {
    switch("cluster", "use all endpoints from the cluster member list")
}

/// The endpoints to ask: the given ones, or those of all members.
pub(super) async fn asked(
    session: &Session,
    given: &ArgMatches,
) -> Result<Vec<Endpoint>, CommandError> {
    if !given.is_on("cluster") {
        return Ok(session.endpoints().to_vec());
    }
    let request = MemberListRequest { linearizable: true };
    let listed = async {
        let channel = session.channel().await?;
        let members = channel.call_until(&request, session.deadline()).await?;
        Ok((members, channel.endpoint().await))
    };
    let (members, answered) = listed.await.map_err(|mut why: CommandError| {
        let doing = "failed to fetch endpoints from etcd cluster member list";
        why.text = format!("{doing}: {}", why.text);
        why
    })?;
    let from = client::Vantage::of_client(&answered, members.members.len());
    let urls = members
        .members
        .iter()
        .flat_map(|member| client::dialable(&member.client_ur_ls, &member.peer_ur_ls, from));
    Ok(urls.map(|url| Endpoint::in_list(&url)).collect())
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let (name, given) = chosen(given);
    let session = Session::new(given)?;
    let endpoints = asked(&session, given).await?;
    match name {
        "hashkv" => hashes(&session, endpoints, given.number("rev")).await,
        "health" => health(session, endpoints).await,
        _ => status(&session, endpoints).await,
    }
}

async fn status(session: &Session, endpoints: Vec<Endpoint>) -> Result<(), CommandError> {
    let (mut answers, mut is_complete) = (Vec::new(), true);
    for endpoint in endpoints {
        let name = endpoint.to_string();
        let channel = session.channel_to(vec![endpoint]).await?;
        let request = StatusRequest {};
        match channel.call_until(&request, session.deadline()).await {
            Ok(answer) => answers.push(StatusOf(name, answer)),
            Err(why) => {
                eprintln!("Failed to get the status of endpoint {name} ({why})");
                is_complete = false;
            }
        }
    }
    session.printer.print(&answers)?;
    if is_complete {
        Ok(())
    } else {
        Err(CommandError::reported())
    }
}

async fn hashes(
    session: &Session,
    endpoints: Vec<Endpoint>,
    revision: i64,
) -> Result<(), CommandError> {
    let (mut answers, mut failure) = (Vec::new(), None);
    for endpoint in endpoints {
        let name = endpoint.to_string();
        let channel = session.channel_to(vec![endpoint]).await?;
        let request = HashKvRequest { revision };
        let answer = channel.call_until(&request, session.deadline()).await;
        match answer {
            Ok(answer) => answers.push(HashOf(name, answer)),
            Err(why) => {
                eprintln!("Failed to get the hash of endpoint {name} ({why})");
                failure = Some(why);
            }
        }
    }
    session.printer.print(&answers)?;
    failure.map_or(Ok(()), |why| Err(why.into()))
}

async fn health(mut session: Session, endpoints: Vec<Endpoint>) -> Result<(), CommandError> {
    // The reasons follow the report, whose first line scripts read.
    session.on_unreachable = |_| {};
    let session = Arc::new(session);
    let asked = endpoints.into_iter().map(|endpoint| {
        let session = session.clone();
        tokio::spawn(async move { health_of(&session, endpoint).await })
    });
    let mut answers = Vec::new();
    for answer in asked.collect::<Vec<_>>() {
        answers.push(answer.await.map_err(|why| why.to_string())?);
    }
    // etcd's tool prints in the order of the answers, so endpoints that are down come last.
    answers.sort_by_key(|health| !health.error.is_empty());
    session.printer.print(&answers)?;
    answers
        .iter()
        .filter_map(|health| health.unreachable.as_deref())
        .for_each(cli::warn_unreachable);
    if answers.iter().all(|health| health.error.is_empty()) {
        Ok(())
    } else {
        Err("unhealthy cluster".to_owned().into())
    }
}

async fn health_of(session: &Session, endpoint: Endpoint) -> Health {
    let mut health = Health {
        endpoint: endpoint.to_string(),
        took: String::new(),
        error: String::new(),
        unreachable: None,
    };
    match session.channel_to(vec![endpoint]).await {
        Ok(channel) => {
            let begun = Instant::now();
            let committed = commits(session, &channel).await;
            health.took = go::show_elapsed(begun.elapsed());
            let outcome = match committed {
                Ok(()) => alarms(session, &channel).await,
                Err(why) => {
                    health.unreachable = why.reason;
                    Err(why.text)
                }
            };
            health.error = outcome.err().unwrap_or_default();
        }
        Err(why) => (health.error, health.unreachable) = (why.text, why.reason),
    }
    health
}

/// Reads some key, which needs a leader and a quorum.
async fn commits(session: &Session, channel: &Channel) -> Result<(), CommandError> {
    let request = RangeRequest {
        key: "health".into(),
        ..RangeRequest::default()
    };
    let read = channel.call_until(&request, session.deadline()).await;
    match read {
        Ok(_) => Ok(()),
        // The refusal itself went through the cluster.
        Err(why) if why.is(&error::PERMISSION_DENIED) => Ok(()),
        Err(why) => Err(why.into()),
    }
}

async fn alarms(session: &Session, channel: &Channel) -> Result<(), String> {
    let request = AlarmRequest::default();
    let answer = channel.call_until(&request, session.deadline()).await;
    let answer = answer.map_err(|_| "Unable to fetch the alarm list")?;
    let names = answer
        .alarms
        .iter()
        .map(|alarm| alarm.alarm().as_str_name());
    match names.map(|name| format!("{name} ")).collect::<String>() {
        names if names.is_empty() => Ok(()),
        names => Err(format!("Active Alarm(s): {names}")),
    }
}
