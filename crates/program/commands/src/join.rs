//! `quorate join`: adds this machine to a cluster that `quorate init` has created.

mod agent;

use std::io::{IsTerminal as _, Read as _};
use std::time::{Duration, Instant};

use ca::protocol::{JoinRequest, JoinResponse};
use ca::{Token, TokenKind, fingerprint};
use cli::flags::{self, Given as _};
use cli::{CommandError, Progress, harmless};
use config::Config;
use machine::text_file;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;

use crate::local::agent::is_application_host;
use crate::local::contact::{self, Contact, Failure};
use crate::local::installation::{Installation, Stage, State};
use crate::local::setup;
use crate::local::surroundings;
use crate::runtime::block_on;
use crate::table::{Action, Invocation, Row};

/// Longest wait for an election, or for another machine that is joining.
const BUSY_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(300);
const INPUT_BYTES_MAX: u64 = 64 << 10;

pub(crate) const ROW: Row = Row {
    name: "join",
    summary: "Add this machine to a cluster, with a token",
    usage: "[TOKEN | -] [flags]",
    description: "\
Verifies the cluster against the CA that the token pins, and checks the connections to and from
every member. Only then does it spend the token. It writes the same files as `quorate init`, starts
the member as a learner, and promotes it when it has caught up. `-` reads the token from standard
input, which keeps it out of the process list.

The same command restarts the member or completes an interrupted run. Once `etcd.conf` is written,
the token may be omitted. A member that has lost its data, but not its keys, rejoins by itself.
With a new token, `--set-aside` also replaces keys that the cluster no longer accepts.

With a token from `quorate token create --agent`, this machine becomes no member. It gets a
certificate that renews itself, and runs `quorate agent`. `--name` is then the name by which the host
can be revoked, by default its host name, and `--set` takes the agent's flags. `--address` is the
address of its services, by default the one from which it reaches the cluster.",
    flags: || {
        let own = vec![
            flags::rest(),
            flags::text("token-file", "read the token from this file"),
            flags::switch("resolved", "let systemd-resolved ask this host's agent for services"),
            flags::switch("read-replica", "serve clients, but never become a voter"),
            flags::text("replace", "remove this lost member, and take its place")
                .value_name("NAME"),
            flags::switch("move", "give the existing member a new --address"),
            flags::switch(
                "set-aside",
                "move the existing member's data to aside.N, and copy the cluster's",
            ),
            surroundings::discard_flag(),
        ];
        [setup::flags(), own].concat()
    },
    usage_status: 2,
    examples: &[
        ("Set up etcd.service, or the agent", "quorate join TOKEN"),
        ("Replace a lost machine", "quorate join TOKEN --replace m2"),
        (
            "Change this member's address",
            "quorate join --move --address 10.0.0.9",
        ),
        (
            "Run a second member on the same machine",
            "quorate join --token-file token.txt --dir m2 --address 127.0.0.2",
        ),
    ],
    exit_statuses: setup::EXIT_STATUSES,
    action: Action::Run(run),
    ..Row::DEFAULT
};

fn run(call: &Invocation<'_>) -> Result<(), CommandError> {
    cli::output::ignore_errors();
    machine::process::hide_arguments(&call.args());
    let token = given_token(call)?;
    match &token {
        Some(token) if token.kind == TokenKind::Agent => {
            return Ok(agent::run(call.given, Some(token))?);
        }
        None if is_application_host(call.given) => return Ok(agent::run(call.given, None)?),
        _ => {}
    }
    if call.given.is_on("resolved") && token.is_some() {
        return Err("--resolved is for agents, but this is a member's token"
            .to_owned()
            .into());
    }
    let is_change = call.given.is_on("move") || call.given.is_on("set-aside");
    if call.given.is_on("move") && (call.given.is_on("set-aside") || token.is_some()) {
        return Err(
            CommandError::from("--move takes neither a token nor --set-aside".to_owned())
                .with_code(ROW.usage_status),
        );
    }

    let installation = Installation::open(call.given.get_one("dir"))?;
    let has_token = token.is_some();
    if let Some(token) = token.as_ref().filter(|_| call.given.is_on("set-aside"))
        && let Some((config, state)) = installation.existing(true)?
        && state.token != Some(fingerprint(&token.secret))
    {
        block_on(async { Ok(Contact::verify(token).await.map(drop)?) })?;
        setup::change::set_aside_with_keys(call.given, token, &installation, &config)?;
    }

    let (config, state) = match (installation.existing(has_token)?, token) {
        (Some((_, state)), Some(token)) if state.token != Some(fingerprint(&token.secret)) => {
            return Err(format!(
                "{} already describes a member, which was not created with this token. To start it, \
                 run `quorate join{flag}` without a token. To replace its data by the cluster's, add \
                 --set-aside, and keep the token only if it has missed a CA rotation. To join another cluster, first run \
                 `quorate leave{flag}`, or, if it was removed, move the contents of {} away",
                installation.conf.display(),
                installation.dir.0.display(),
                flag = installation.flag()
            )
            .into());
        }
        (None, None) if is_change => {
            return Err(format!(
                "{} describes no member; check --dir",
                installation.conf.display()
            )
            .into());
        }
        (Some(_), None) if !call.given.text("replace").is_empty() => {
            return Err(
                "--replace needs a token, and a machine that is not a member"
                    .to_owned()
                    .into(),
            );
        }
        (Some((config, state)), _) if call.given.is_on("move") => (
            setup::change::change_address(call.given, &installation, &config)?,
            state,
        ),
        (Some((config, state)), _) => {
            setup::check_unchanged(call.given, &installation, &config)?;
            if call.given.is_on("read-replica") && !config.raft.read_replica {
                return Err(format!(
                    "{} already describes a voter. To convert it, first run `quorate leave{}`",
                    installation.conf.display(),
                    installation.flag()
                )
                .into());
            }
            // With the member's own token, this repeats a run that has already replaced the data.
            if call.given.is_on("set-aside") && !has_token {
                setup::change::set_aside(call.given, &installation, &config)?;
            }
            (config, state)
        }
        (None, token) => {
            let token = token.map_or_else(read_stdin, Ok)?;
            if token.kind == TokenKind::Agent {
                drop(installation);
                return Ok(agent::run(call.given, Some(&token))?);
            }
            block_on(async { Ok(enroll(call, &installation, &token).await?) })?
        }
    };
    setup::start(installation, config, state, call.allocator)
}

/// Reads the token that the command line names, if any. A token that was wrapped across lines
/// arrives as several arguments.
fn given_token(call: &Invocation<'_>) -> Result<Option<Token>, String> {
    match (&*call.args().concat(), call.given.text("token-file")) {
        ("", "") => Ok(None),
        ("-", "") | ("", "-") => read_stdin().map(Some),
        ("", path) => {
            let bytes = text_file::read(path)
                .map_err(|why| cli::path_error("open", path.as_ref(), &why))?;
            parse(&bytes).map(Some)
        }
        (text, "") => parse(text.as_bytes()).map(Some),
        _ => Err("pass either a token or --token-file".into()),
    }
}

fn read_stdin() -> Result<Token, String> {
    if std::io::stdin().is_terminal() {
        eprintln!("Paste a token from `quorate token create`, then press Enter and Ctrl-D:");
    }
    let mut bytes = Vec::new();
    let read = std::io::stdin()
        .take(INPUT_BYTES_MAX)
        .read_to_end(&mut bytes);
    if read.map_err(|why| format!("cannot read the token: {why}"))? == 0 {
        return Err("no token was given; run `quorate token create` on a member".into());
    }
    parse(&bytes)
}

fn parse(bytes: &[u8]) -> Result<Token, String> {
    Token::parse(&text_file::decode(bytes)).map_err(|why| why.to_string())
}

/// Asks the cluster to add this machine as a learner, and writes the member's files.
async fn enroll(
    call: &Invocation<'_>,
    installation: &Installation,
    token: &Token,
) -> Result<(Config, State), String> {
    let contact = Contact::verify(token).await?;
    let mut draft = setup::draft(call.given, installation, contact.local_address().await)?;
    if call.given.is_on("read-replica") {
        draft.set_read_replica();
    }

    let replace = Some(call.given.text("replace").trim()).filter(|name| !name.is_empty());
    // Take over the replaced member's name, unless it is a default name (the old address) or an ID.
    let is_chosen = |name: &&str| {
        !name.contains(['.', ':']) && (name.len() < 12 || u64::from_str_radix(name, 16).is_err())
    };
    if let (Some(name), "") = (replace.filter(is_chosen), call.given.text("name")) {
        ca::protocol::check_name(name).map_err(|why| format!("--replace: {why}"))?;
        draft.name = name.to_owned();
    }

    draft.keep_additions(installation);
    installation.check_empty(&draft.config(installation)?, false)?;
    let hash = Some(fingerprint(&token.secret));
    let earlier = installation
        .state()?
        .filter(|state| state.stage == Stage::Begun);
    let mut state = State {
        token: hash,
        ..earlier.unwrap_or(State::new(Stage::Begun, None))
    };
    installation.begin(&state)?;

    let request = JoinRequest {
        secret: token.secret.clone(),
        claim: state.claim.clone(),
        name: draft.name.clone(),
        peer_url: draft.address.peer_url(),
        commit: false,
        replace: replace.map(str::to_owned),
        will_vote: !draft.config(installation)?.raft.read_replica,
    };

    let listener = TcpListener::bind(draft.address.peer).await;
    let listener =
        listener.map_err(|why| format!("cannot listen on {}: {why}", draft.address.peer))?;

    let admitted = tokio::select! {
        admitted = negotiate(&contact, request, call.given.is_on("set-aside")) => admitted?,
        never = greet(listener, fingerprint(&state.claim)) => never,
    };
    eprintln!(
        "The cluster has added this machine as member {:x}.",
        admitted.member_id
    );

    for member in admitted.members {
        // Use IDs as names: only this member's own name matters, and the others' may be any text.
        (draft.others).extend(
            member
                .peer_urls
                .iter()
                .map(|url| format!("{:x}={url}", member.id)),
        );
        state.endpoints.extend(client::dialable(
            &member.client_urls,
            &member.peer_urls,
            client::Vantage::Peer,
        ));
    }

    draft.lifetime = admitted.lifetime;
    draft.inherit(&admitted.inherited, &installation.conf);
    let authority = admitted.authority.ok_or("the cluster has sent no CAs")?;
    authority.check()?;
    installation.store(&state)?;
    let config = setup::commit(installation, &draft, &authority)?;

    // The URL may be withheld as a secret, or overridden with --set.
    if admitted.has_backups && config.backups.url.is_empty() {
        let effect = if config.raft.read_replica {
            "a recovery from this member would ignore and end the cluster's backups"
        } else {
            "the cluster's backups pause whenever this member leads"
        };
        eprintln!(
            "warning: {effect}. Copy the ETCD_BACKUP_* options of another member to {}, and \
             restart this one",
            installation.conf.display()
        );
    }
    Ok((config, state))
}

/// Sends `greeting` to each member that calls back, to show that it has reached this process.
async fn greet(listener: TcpListener, greeting: String) -> ! {
    loop {
        match listener.accept().await {
            Ok((mut stream, _)) => _ = stream.write_all(greeting.as_bytes()).await,
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Checks the request with every voter, and then commits it. `was_member`: this machine replaces
/// itself, and cannot know whether the cluster still lists it.
async fn negotiate(
    contact: &Contact,
    mut check: JoinRequest,
    was_member: bool,
) -> Result<JoinResponse, String> {
    if let Some(name) = check.replace.clone().filter(|_| was_member)
        && let Err(why) = ask(contact, &contact.url, &check).await
        // The protocol reports a refusal only as text.
        && why.ends_with(&ca::registry::Refusal::NoSuchMember(name).to_string())
    {
        check.replace = None;
    }

    let check_all = async |listed: &JoinResponse| {
        let mut last = None;
        for voter in listed.members.iter().filter(|member| !member.is_learner) {
            let url = voter.peer_urls.first().ok_or("a member has no peer URL")?;
            last = Some(ask(contact, url, &check).await?);
        }
        Ok::<_, String>(last)
    };

    let listed = ask(contact, &contact.url, &check).await?;
    check_all(&listed).await?;
    contact::check_client_ports(&listed.members).await?;

    let commit = JoinRequest {
        commit: true,
        ..check.clone()
    };
    let mut admitted = ask(contact, &contact.url, &commit).await?;
    // Each member responds only when it has applied the addition, which the first start needs.
    let of_voter = check_all(&admitted).await?;

    // A read replica works without some shared options, so it may lack them.
    let mut learners = admitted.members.iter().filter(|member| member.is_learner);
    if learners.any(|learner| learner.peer_urls.contains(&contact.url))
        && let Some(voter) = of_voter
    {
        admitted.inherited = voter.inherited;
        admitted.has_backups = voter.has_backups;
    }
    Ok(admitted)
}

async fn ask(contact: &Contact, url: &str, request: &JoinRequest) -> Result<JoinResponse, String> {
    let deadline = Instant::now() + BUSY_TIMEOUT;
    let mut progress = Progress::new();
    loop {
        let why = match contact.send(url, request).await {
            Ok(response) => return Ok(response),
            Err(Failure::Busy(why)) if Instant::now() < deadline => {
                progress.show(|| format!("waiting: {}", harmless(&why)));
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            Err(Failure::Busy(why) | Failure::Refused(why) | Failure::Ended(why)) => {
                format!("the member at {url} refused: {why}")
            }
            Err(Failure::Unreachable(why)) => format!(
                "cannot reach the member at {url}: {why}. Check the firewall, or start or remove \
                 that member, and run this again"
            ),
        };
        return Err(harmless(&why));
    }
}
