//! `member`: shows and changes the members of the cluster.

use clap::{ArgMatches, Command};
use cli::flags::{Given as _, rest};
use cli::{CommandError, say};
use client::Url;
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::json;

use super::session::{BAD_ARGS, Call, Error, Session, parse};

/// A member as servers describe it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Member {
    pub(super) id: String,
    name: String,
    #[serde(rename = "peerURLs")]
    pub(super) peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    pub(super) client_urls: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Members {
    pub(super) members: Vec<Member>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ErrorBody {
    message: String,
}

pub(super) fn command() -> Command {
    let command = |name, usage: &str, about| {
        let usage = format!("etcdctl member {name} {usage}");
        Command::new(name)
            .about(about)
            .override_usage(usage)
            .arg(rest())
    };
    Command::new("member")
        .about("member add, remove and list subcommands")
        .subcommands([
            command(
                "add",
                "<name> <peerURL>",
                "add a new member to the etcd cluster",
            ),
            command("list", "", "enumerate existing cluster members"),
            command(
                "remove",
                "<memberID>",
                "remove an existing member from the etcd cluster",
            ),
            command(
                "update",
                "<memberID> <peerURLs>",
                "update an existing member in the etcd cluster",
            ),
        ])
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let (name, given) = given.subcommand().expect("checked before a command runs");
    let args = given.args();
    let args: Vec<_> = args
        .iter()
        .map(|arg| String::from_utf8_lossy(arg))
        .collect();
    let needs = |text: &str| Err(CommandError::bare(text, BAD_ARGS));
    let outcome = match (name, args.as_slice()) {
        ("list", []) => list(&Session::new(given).await?).await,
        ("list", _) => return needs("No arguments accepted"),
        ("add", [name, url]) => add(&Session::new(given).await?, name, url).await,
        ("add", _) => return needs("Provide a name and a single member peerURL"),
        ("remove", [id]) => return remove(&Session::new(given).await?, id).await,
        ("remove", _) => return needs("Provide a single member ID"),
        ("update", [id, urls]) => update(&Session::new(given).await?, id, urls).await,
        _ => {
            return needs(
                "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)",
            );
        }
    };
    outcome.map_err(Error::exit_bare)
}

async fn list(session: &Session) -> Result<(), Error> {
    let Members { members } = session.get("/v2/members").await?;
    let leader = session.get::<Member>("/v2/members/leader").await;
    let leader =
        leader.map_err(|why| Error::KeysResponse(format!("Failed to get leader:  {why}")))?;
    for member in members {
        let (id, peers) = (&member.id, member.peer_urls.join(","));
        if member.name.is_empty() {
            say!("{id}[unstarted]: peerURLs={peers}");
            continue;
        }
        let (name, clients) = (&member.name, member.client_urls.join(","));
        let is_leader = member.id == leader.id;
        say!("{id}: name={name} peerURLs={peers} clientURLs={clients} isLeader={is_leader}");
    }
    Ok(())
}

async fn add(session: &Session, name: &str, url: &str) -> Result<(), Error> {
    let body = json!({ "peerURLs": checked(url)? }).to_string();
    let call = Call::json(Method::POST, "/v2/members", body);
    let answer = session.send(&call).await?;
    let added: Member = match answer.status() {
        StatusCode::CREATED => parse(answer.body())?,
        StatusCode::CONFLICT => return Err(refusal(answer.body())),
        status => return Err(Error::from_status(status)),
    };
    say!("Added member named {name} with ID {} to cluster", added.id);
    let Members { members } = session.get("/v2/members").await?;
    let mut cluster = Vec::new();
    for member in &members {
        let name = if member.id == added.id {
            name
        } else {
            &member.name
        };
        cluster.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    say!("\nETCD_NAME={}", go::quote(name.as_bytes()));
    say!(
        "ETCD_INITIAL_CLUSTER={}",
        go::quote(cluster.join(",").as_bytes())
    );
    say!("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    Ok(())
}

async fn remove(session: &Session, id: &str) -> Result<(), CommandError> {
    let members = session.get::<Members>("/v2/members").await;
    let members = members.map_err(|why| {
        let why = format!("Error while verifying ID against known members: {why}");
        CommandError::bare(why, BAD_ARGS)
    })?;
    for Member {
        id: known, name, ..
    } in &members.members
    {
        if name == id {
            eprintln!("Found a member named {name}; if this is correct, please use its ID, eg:");
            eprintln!("\tetcdctl member remove {known}\n");
        }
    }
    if !members.members.iter().any(|member| member.id == id) {
        let why = format!("Couldn't find a member in the cluster with an ID of {id}.");
        return Err(CommandError::bare(why, BAD_ARGS));
    }
    let call = Call::new(Method::DELETE, format!("/v2/members/{id}"));
    let answer = session.send(&call).await;
    let outcome = answer.and_then(|answer| match answer.status() {
        StatusCode::NO_CONTENT | StatusCode::GONE => Ok(()),
        status => Err(Error::from_status(status)),
    });
    outcome.map_err(|why| {
        let why = format!("Received an error trying to remove member {id}: {why}");
        CommandError::bare(why, BAD_ARGS)
    })?;
    say!("Removed member {id} from cluster");
    Ok(())
}

async fn update(session: &Session, id: &str, urls: &str) -> Result<(), Error> {
    let body = json!({ "peerURLs": checked(urls)? }).to_string();
    let path = format!("/v2/members/{}", go::url::path_escape(id));
    let answer = session.send(&Call::json(Method::PUT, path, body)).await?;
    match answer.status() {
        StatusCode::NO_CONTENT => {
            say!("Updated member with ID {id} in cluster");
            Ok(())
        }
        StatusCode::NOT_FOUND | StatusCode::CONFLICT => Err(refusal(answer.body())),
        status => Err(Error::from_status(status)),
    }
}

fn refusal(body: &[u8]) -> Error {
    match parse::<ErrorBody>(body) {
        Ok(refusal) => Error::KeysResponse(refusal.message),
        Err(why) => why,
    }
}

/// Peer URLs in order, if all are good.
fn checked(urls: &str) -> Result<Vec<String>, Error> {
    let urls = urls
        .split(',')
        .map(Url::parse)
        .collect::<Result<Vec<_>, _>>();
    let mut urls = urls.map_err(Error::KeysResponse)?;
    urls.sort();
    Ok(urls.iter().map(ToString::to_string).collect())
}
