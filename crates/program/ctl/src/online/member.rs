//! `member`: shows and changes the members of the cluster.

use clap::{ArgMatches, Command};
use cli::flags::{Given as _, switch, text};
use cli::{CommandError, say};
use client::Url;
use prost::Message;
use proto::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberPromoteResponse,
    MemberRemoveRequest, MemberUpdateRequest, ResponseHeader,
};

use super::get::is_serializable;
use super::promotion::Promotion;
use super::quorum::Quorum;
use super::session::Session;
use super::{chosen, in_group, member_id, only};
use crate::print::{Format, MemberChanged};

pub(super) fn command() -> Command {
    let command = |name, about, usage| in_group("member", name, about, usage);
    Command::new("member")
        .about("Membership related commands")
        .subcommands([
            command(
                "add",
                "Adds a member into the cluster",
                "add <memberName> [options]",
            )
            .args([
                switch(
                    "auto-promote",
                    "with --learner: wait until the new member has caught up, and promote it",
                ),
                switch("learner", "indicates if the new member is raft learner"),
                text("peer-urls", "comma separated peer URLs for the new member."),
            ]),
            command("list", "Lists all members in the cluster", "list")
                .arg(text("consistency", "Linearizable(l) or Serializable(s)").default_value("l")),
            command(
                "promote",
                "Promotes a non-voting member in the cluster",
                "promote <memberID>",
            ),
            command(
                "remove",
                "Removes a member from the cluster",
                "remove <memberID>",
            ),
            command(
                "update",
                "Updates a member in the cluster",
                "update <memberID> [options]",
            )
            .arg(text(
                "peer-urls",
                "comma separated peer URLs for the updated member.",
            )),
        ])
}

pub(super) async fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let (name, given) = chosen(given);
    match name {
        "add" => add(given).await,
        "list" => list(given).await,
        _ => change(name, given).await,
    }
}

async fn list(given: &ArgMatches) -> Result<(), CommandError> {
    let request = MemberListRequest {
        linearizable: !is_serializable(given.text("consistency"))?,
    };
    let session = Session::new(given)?;
    let answer = session.call(&request).await?;
    session.printer.print(&answer)
}

async fn add(given: &ArgMatches) -> Result<(), CommandError> {
    let args = given.args();
    let name = match args.as_slice() {
        [] => return Err(CommandError::bad_args("member name not provided")),
        [name] => String::from_utf8_lossy(name),
        args => {
            let args = args.iter().map(|arg| String::from_utf8_lossy(arg));
            let urls = args.filter(|arg| arg.to_lowercase().starts_with("http"));
            let hints = urls.map(|url| format!(", did you mean --peer-urls={url}"));
            let why = format!("too many arguments{}", hints.collect::<String>());
            return Err(CommandError::bad_args(why));
        }
    };
    let urls = peer_urls(given)?;
    let promotes = given.is_on("auto-promote");
    if promotes && !given.is_on("learner") {
        return Err(CommandError::bad_args("--auto-promote needs --learner"));
    }
    let session = Session::new(given)?;
    urls.iter().try_for_each(|url| Url::parse(url).map(drop))?;
    let request = MemberAddRequest {
        peer_ur_ls: urls.clone(),
        is_learner: given.is_on("learner"),
    };
    let answer = session.call(&request).await?;
    let encoded = answer.encode_to_vec();
    let member = answer.member.unwrap_or_default();
    let changed = MemberChanged {
        change: if member.is_learner {
            "added as learner to"
        } else {
            "added to"
        },
        id: member.id,
        header: answer.header,
        added: Some(member),
        members: answer.members,
        encoded,
    };
    session.printer.print(&changed)?;
    if session.printer.format == Format::Simple {
        let mut cluster = Vec::new();
        for member in &changed.members {
            let name = if member.id == changed.id {
                &name
            } else {
                member.name.as_str()
            };
            let urls = member.peer_ur_ls.iter();
            cluster.extend(urls.map(|url| format!("{name}={url}")));
        }
        let quote = |text: &str| go::quote(text.as_bytes());
        say!("\nETCD_NAME={}", quote(&name));
        say!("ETCD_INITIAL_CLUSTER={}", quote(&cluster.join(",")));
        say!(
            "ETCD_INITIAL_ADVERTISE_PEER_URLS={}",
            quote(&urls.join(","))
        );
        say!("ETCD_INITIAL_CLUSTER_STATE=\"existing\"");
    }
    if promotes {
        promote_when_caught_up(session, changed.id).await?;
    }
    Ok(())
}

async fn promote_when_caught_up(session: Session, id: u64) -> Result<(), CommandError> {
    eprintln!("\nStart the member now. It is promoted when it has caught up.");
    let (printer, deadline) = (session.printer, session.long_deadline());
    let mut quorum = Quorum::new(session);
    let promotion = Promotion::new(&mut quorum, id, None).run(&|_| true);
    let listing = match deadline {
        None => promotion.await?,
        Some(deadline) => tokio::time::timeout_at(deadline, promotion)
            .await
            .map_err(|_| {
                format!("context deadline exceeded; when the learner has caught up, run `etcdctl member promote {id:x}`")
            })??,
    };
    let answer = MemberPromoteResponse {
        header: Some(ResponseHeader {
            cluster_id: listing.cluster_id,
            ..ResponseHeader::default()
        }),
        members: listing.members,
    };
    printer.print(&MemberChanged {
        change: "promoted in",
        id,
        encoded: answer.encode_to_vec(),
        header: answer.header,
        added: None,
        members: answer.members,
    })
}

/// `promote`, `remove` and `update`, whose answers have the same fields.
async fn change(name: &str, given: &ArgMatches) -> Result<(), CommandError> {
    let args = given.args();
    let id = member_id(only(&args, "member ID is not provided")?)?;
    let mut peer_ur_ls = Vec::new();
    if name == "update" {
        peer_ur_ls = peer_urls(given)?;
    }
    let session = Session::new(given)?;
    let (change, header, members, encoded) = match name {
        "promote" => {
            let request = MemberPromoteRequest { id };
            let answer = session.call(&request).await?;
            let encoded = answer.encode_to_vec();
            ("promoted in", answer.header, answer.members, encoded)
        }
        "remove" => {
            let request = MemberRemoveRequest { id };
            let answer = session.call(&request).await?;
            let encoded = answer.encode_to_vec();
            ("removed from", answer.header, answer.members, encoded)
        }
        _ => {
            let request = MemberUpdateRequest { id, peer_ur_ls };
            let answer = session.call(&request).await?;
            let encoded = answer.encode_to_vec();
            ("updated in", answer.header, answer.members, encoded)
        }
    };
    session.printer.print(&MemberChanged {
        change,
        id,
        header,
        added: None,
        members,
        encoded,
    })
}

fn peer_urls(given: &ArgMatches) -> Result<Vec<String>, CommandError> {
    match given.text("peer-urls") {
        "" => Err(CommandError::bad_args("member peer urls not provided")),
        urls => Ok(urls.split(',').map(str::to_owned).collect()),
    }
}
