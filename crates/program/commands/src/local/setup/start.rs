//! Starts a configured member, waits until it votes, and prints the next steps.

use std::process::ExitCode;
use std::time::Duration;

use ca::protocol;
use cli::{CommandError, Progress, say};
use client::Endpoint;
use cluster::Voters;
use config::Config;
use ctl::promotion::Promotion;
use ctl::quorum::{Listing, Quorum, cause};
use health::shell_quote;
use lifecycle::registration::Registration;

use crate::local::address::local_url;
use crate::local::connection;
use crate::local::installation::{Installation, Stage, State};
use crate::local::texts;
use crate::local::unit::{Unit, systemctl};
use crate::runtime::block_on;
use crate::{Allocator, admin, daemon};

const PAUSE: Duration = Duration::from_millis(100);
/// In seconds. It equals the default of `quorate token create`.
const FIRST_TOKEN_TTL: u64 = 3600;

/// With `--dir`, returns only when the member has stopped.
pub(crate) fn start(
    installation: Installation,
    config: Config,
    state: State,
    allocator: Allocator,
) -> Result<(), CommandError> {
    if state.stage == Stage::Done && !installation.has_data(&config)? {
        eprintln!(
            "The data in {} is missing; rejoining the cluster.",
            config.data_dir.display()
        );
        installation.as_user(|| match Registration::read(&config) {
            Some(_) => Ok(()),
            None => Ok(Registration::new(None, Vec::new()).store(&installation.dir.0)?),
        })?;
    }
    if installation.is_service() {
        systemctl(&["enable", "--quiet"])?;
        // A member is ready only with a quorum, and the wait below says what is missing.
        systemctl(&["start", "--no-block"])?;
        return block_on(async {
            tokio::select! {
                done = complete(&installation, &config, state) => done,
                () = until_failed() => Err("etcd.service has failed; see `journalctl -u etcd`, and \
                    run this command again".to_owned().into()),
            }
        });
    }
    // The lock must outlast the thread.
    let installation = std::sync::Arc::new(installation);
    let (shared, own) = (installation.clone(), config.clone());
    let beside = move || cli::end(block_on(complete(&shared, &own, state)));
    let thread = std::thread::Builder::new()
        .name("setup".into())
        .spawn(beside);
    thread.map_err(|why| format!("cannot start a thread: {why}"))?;
    (allocator.use_small_pages)();
    let warnings = config::warnings_of(&installation.conf.to_string_lossy());
    let ended = daemon::serve(allocator, config, &warnings);
    match (1..=u8::MAX).find(|code| ExitCode::from(*code) == ended) {
        Some(code) => Err(CommandError::bare("", code)),
        None => Ok(()),
    }
}

async fn until_failed() {
    loop {
        tokio::time::sleep(10 * PAUSE).await;
        if Unit::find().is_some_and(|unit| unit.has_failed()) {
            return;
        }
    }
}

async fn complete(
    installation: &Installation,
    config: &Config,
    mut state: State,
) -> Result<(), CommandError> {
    let local = connection::local_session(config)?;
    let mut own = Quorum::new(local.clone());
    let progress = async {
        if state.stage == Stage::Begun && !state.endpoints.is_empty() {
            show_catch_up(config, &state).await?;
        }
        std::future::pending::<Result<Listing, CommandError>>().await
    };
    // A learner lists no members, and requests its promotion by itself.
    let listing = tokio::select! {
        listing = until_listed(&mut own) => listing,
        failed = progress => failed?,
    };
    let mut first_token = None;
    if state.stage == Stage::Begun {
        if state.token.is_none() {
            let create = protocol::Command::TokenCreate {
                ttl: FIRST_TOKEN_TTL,
            };
            first_token = Some(admin::send(&local, &create).await?);
        }
        state.stage = Stage::Done;
        installation.store(&state)?;
    }
    say!("{}", summary(installation, config, &listing, first_token));
    Ok(())
}

/// Shows the progress of a new learner until it has caught up.
async fn show_catch_up(config: &Config, state: &State) -> Result<(), CommandError> {
    eprintln!("Copying the data as a learner.");
    let mut session = connection::local_session(config)?;
    session.options.endpoints = state
        .endpoints
        .iter()
        .map(|url| Endpoint::in_list(url))
        .collect();
    let mut quorum = Quorum::new(session);
    let urls = texts(&config.urls.advertise_peer);
    let members = until_listed(&mut quorum).await.members;
    if let Some(own) = members.iter().find(|member| member.peer_ur_ls == urls) {
        Promotion::new(&mut quorum, own.id, None)
            .at(local_url(config))
            .run(&|_| false)
            .await?;
    }
    Ok(())
}

async fn until_listed(quorum: &mut Quorum) -> Listing {
    let mut progress = Progress::new();
    loop {
        match quorum.list().await {
            Ok(listing) => return listing,
            Err(why) => progress.show(|| format!("waiting for the cluster: {}", cause(&why))),
        }

        tokio::time::sleep(PAUSE).await;
    }
}

fn summary(
    installation: &Installation,
    config: &Config,
    listing: &Listing,
    token: Option<String>,
) -> String {
    let voters = listing
        .members
        .iter()
        .filter(|member| !member.is_learner)
        .count();
    let tolerance = match voters {
        ..=1 => "1 voter and tolerates no failure. Add two more members to tolerate one".to_owned(),
        2 => {
            "2 voters and tolerates no failure unless it has a witness. Add a third member, or see \
              `quorate help witness`"
                .to_owned()
        }
        3 | 4 => format!("{voters} voters and tolerates 1 failure"),
        _ => format!(
            "{voters} voters and tolerates {} failures",
            Voters::new(voters, voters).failures_tolerated()
        ),
    };
    let (name, urls) = (
        &config.name,
        texts(&config.urls.advertise_client).join(", "),
    );
    let mut text = format!("Member {name} is ready at {urls}.\nThe cluster has {tolerance}.\n\n");
    let own_urls = texts(&config.urls.advertise_peer);
    let is_learner = listing
        .members
        .iter()
        .any(|own| own.is_learner && own.peer_ur_ls == own_urls);
    if config.raft.read_replica && is_learner {
        text += "This member is a read replica: it serves clients, but does not vote.\n";
    }
    if let Some(token) = token {
        let flags = match config
            .urls
            .advertise_peer
            .iter()
            .all(|url| url.is_loopback())
        {
            true => " --dir NEW-DIR --address 127.0.0.2",
            false if installation.is_service() => "",
            false => " --dir NEW-DIR",
        };
        text += &format!(
            "Run this for the next member. The token works once, for one hour:\n  \
             quorate join {token}{flags}\n"
        );
    }
    text += &format!(
        "Each further member needs a new token:\n  quorate token create{}\n",
        installation.flag()
    );
    text += &format!(
        "Application hosts share one token:\n  quorate token create --agent apps --service NAME{}\n",
        installation.flag()
    );
    text += "To use the cluster:\n";
    if let Some(path) = installation.defaults_to_name() {
        text += &format!(
            "  export QUORATE_ETCDCTL_CONF={}\n",
            shell_quote(&path.to_string_lossy())
        );
        // The member's address may have changed since that file was written.
        let url = local_url(config);
        if !installation.is_service()
            && !std::fs::read_to_string(path).is_ok_and(|file| file.contains(&url))
        {
            text += &format!("  export ETCDCTL_ENDPOINTS={}\n", shell_quote(&url));
        }
    }
    text + "  quorate etcdctl put hello world\n  quorate status"
}
