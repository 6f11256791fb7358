//! Prepares an existing member for `join --move` and `join --set-aside`. Each stores an intent, which
//! the member completes when it starts.

use std::net::{IpAddr, TcpListener};

use clap::ArgMatches;
use clap::parser::ValueSource;
use cli::flags::Given as _;
use cli::say;
use cluster::PeerStatus;
use config::{Config, Env};
use lifecycle::data_dir;
use lifecycle::registration::Registration;
use member::intent::Intent;
use member::peer::client::survey::urls_of;

use crate::local::address::{Address, local_address};
use crate::local::installation::{Installation, read_config};
use crate::local::peers::Peers;
use crate::local::surroundings::Surroundings;
use crate::local::texts;
use crate::local::unit::systemctl;

/// Surveys the cluster, and refuses on a copy of a running member.
fn survey(config: &Config) -> Result<Surroundings, String> {
    let found = data_dir::inspect(config)?;
    let surroundings = Surroundings::survey(config, &found, &Peers::new(config)?)?;
    match surroundings.original() {
        Some(url) if !found.is_in_use => Err(format!(
            "this member is running at {url}, so this directory is a copy. Stop the original first"
        )),
        _ => Ok(surroundings),
    }
}

fn stop_service(installation: &Installation) -> Result<(), String> {
    match installation.is_service() {
        true => systemctl(&["stop"]),
        false => Ok(()),
    }
}

/// Moves the data aside, if a cluster can replace it.
pub(crate) fn set_aside(
    given: &ArgMatches,
    installation: &Installation,
    config: &Config,
) -> Result<(), String> {
    let surroundings = installation.as_user(|| survey(config))?;
    let own_urls = texts(&config.urls.advertise_peer);
    let mut targets = surroundings.targets(&own_urls);
    targets.retain(|target| surroundings.works_without(target, &own_urls));
    let flag = installation.flag();
    if targets
        .windows(2)
        .any(|pair| !pair[0].process().shares_lineage_with(&pair[1].process()))
    {
        return Err("nothing was changed, because two clusters respond. Stop the members of the one that you give up, and run this again".into());
    }
    let Some(target) = targets.first() else {
        if surroundings
            .survey
            .0
            .values()
            .any(|status| matches!(status, PeerStatus::Rejected(_)))
        {
            return Err(format!(
                "nothing was changed, because the other members reject this one. {}",
                how_to_renew_keys(config, &flag)
            ));
        }
        return Err(format!(
            "nothing was changed, because no cluster with a quorum responds. Start the other \
             members. If they have new addresses, run `quorate rejoin{flag} --set-aside --endpoints URL`; \
             if they are lost, run `quorate recover{flag}`"
        ));
    };
    surroundings
        .check(&target.process(), given.is_on("discard-writes"))
        .map_err(|why| why.to_string())?;
    stop_service(installation)?;
    installation.as_user(|| {
        let lock = data_dir::lock(config)?;
        surroundings.release_backups(config, &target.process());
        Registration::new(surroundings.own.clone(), urls_of(&target.members))
            .store(&installation.dir.0)?;
        Intent::Join
            .store(&config.data_dir)
            .map_err(|why| why.to_string())?;
        for dir in lock.set_aside()? {
            say!("Moved the data to {}.", dir.display());
        }
        Ok(())
    })
}

/// Advice for a member whose keys predate a CA rotation. `flag` is its `--dir` argument.
pub(crate) fn how_to_renew_keys(config: &Config, flag: &str) -> String {
    format!(
        "If it has missed a CA rotation, run `quorate token create` on another member, and here \
         `quorate join TOKEN{flag} --set-aside --discard-writes --replace {}`",
        health::shell_quote(&config.name)
    )
}

/// Moves the data and the keys aside, so that this machine can join with a new token.
pub(crate) fn set_aside_with_keys(
    given: &ArgMatches,
    token: &ca::Token,
    installation: &Installation,
    config: &Config,
) -> Result<(), String> {
    let surroundings = installation.as_user(|| survey(config))?;
    let own_urls = texts(&config.urls.advertise_peer);
    let targets = surroundings.targets(&own_urls);
    let target = targets
        .into_iter()
        .find(|target| surroundings.works_without(target, &own_urls));
    if target.is_some_and(|target| target.member_at(&own_urls).is_some()) {
        return Err(format!(
            "a working cluster accepts this member's keys, so omit the token. To join another \
             cluster, first run `quorate leave{}`, or stop the other members",
            installation.flag()
        ));
    }

    // Only the CA shows that the cluster which responds is the token's.
    let authority = installation.as_user(|| Ok(installation.dir.load().ok()))?;
    let has_pinned_ca = authority.is_some_and(|own| {
        own.peer
            .trusted()
            .iter()
            .any(|pem| ca::fingerprint(pem) == token.pin)
    });
    if let Some(target) = target.filter(|_| has_pinned_ca) {
        surroundings
            .check(&target.process(), given.is_on("discard-writes"))
            .map_err(|why| why.to_string())?;
    } else if installation.has_data(config)? && !given.is_on("discard-writes") {
        return Err(
            "nothing was changed. Without valid keys, this member's data cannot be compared, \
            so the cluster may lack writes in it. To lose them, add --discard-writes"
                .into(),
        );
    }

    stop_service(installation)?;
    installation.as_user(|| {
        for dir in data_dir::lock(config)?.set_aside()? {
            say!("Moved the data to {}.", dir.display());
        }
        // The keys go last: a run that finds none skips this function.
        for name in ["admin", "pki"] {
            let dir = installation.dir.0.join(name);
            let mut names = (1..).map(|number| dir.with_extension(format!("old{number}")));
            let aside = names
                .find(|path| !path.exists())
                .expect("the numbers do not end");
            if dir.exists() {
                std::fs::rename(&dir, &aside)
                    .map_err(|why| cli::path_error("rename", &dir, &why))?;
                say!(
                    "Moved the old keys to {}; delete them once this member has joined.",
                    aside.display()
                );
            }
        }
        Ok(())
    })
}

/// Writes the new address into the member's files. Returns the new configuration.
pub(crate) fn change_address(
    given: &ArgMatches,
    installation: &Installation,
    config: &Config,
) -> Result<Config, String> {
    if ["name", "client-port", "peer-port", "set"]
        .iter()
        .any(|flag| given.value_source(flag) == Some(ValueSource::CommandLine))
    {
        return Err(format!(
            "--move changes only the address; edit the other options in {}",
            installation.conf.display()
        ));
    }
    let address = Address::new(given, None, installation.is_service())?;
    TcpListener::bind((address.peer.ip(), 0))
        .map_err(|why| format!("{} is not an address of this machine: {why}", address.host))?;
    if !installation.has_data(config)? {
        return Err("this member has no data to move; empty its directory, and run `quorate join TOKEN --replace NAME`".into());
    }
    let surroundings = installation.as_user(|| survey(config))?;
    let old = &config.urls.advertise_peer[0];
    let url = format!("https{}{}", url_host(&address.host), old.port_text());
    let own_id = surroundings.own.as_ref().map(|own| own.member_id);
    let mut owners = surroundings
        .survey
        .clusters()
        .filter_map(|(_, cluster)| cluster.member_at(std::slice::from_ref(&url)));
    if let Some(other) = owners.find(|other| Some(other.id) != own_id) {
        return Err(format!(
            "member {:x} already has the peer URL {url}",
            other.id
        ));
    }
    stop_service(installation)?;
    installation.as_user(|| {
        let _lock = data_dir::lock(config)?;
        Intent::Move
            .store(&config.data_dir)
            .map_err(|why| why.to_string())
    })?;
    installation.edit(&|text| with_host(text, old.hostname(), &address.host, address.peer.ip()))?;
    say!(
        "Changed the address in {} to {}.",
        installation.conf.display(),
        address.host
    );
    let has_peers = surroundings
        .own
        .as_ref()
        .is_some_and(|own| own.member_ids.len() > 1);
    if has_peers
        && surroundings
            .targets(&texts(&config.urls.advertise_peer))
            .is_empty()
    {
        say!(
            "No other member responds at its listed address, so this one will wait for them. If they \
             have moved too, stop all members, run `quorate recover{} --moved` on one of them, and \
             then the commands that it prints.",
            installation.flag()
        );
    }
    read_config(&installation.conf, &Env::without_variables())
}

/// The part of a URL between its scheme and its port.
fn url_host(host: &str) -> String {
    match host.contains(':') {
        true => format!("://[{host}]:"),
        false => format!("://{host}:"),
    }
}

/// Replaces the host in this member's own URLs, and keeps all other text.
fn with_host(text: &str, old: &str, new: &str, listen: IpAddr) -> String {
    let edit = |line: &str| {
        let name = line.split('=').next().unwrap_or_default();
        if name.contains("ETCD_LISTEN_") && !line.contains("://") {
            let bare = |host: &str| url_host(host).replace("://", "");
            let edit = |item: &str| match item.strip_prefix(&bare(old)) {
                Some(port) => bare(&listen.to_string()) + port,
                None => item.to_owned(),
            };
            line.split_inclusive(['=', ',', '"', '\''])
                .map(edit)
                .collect()
        } else if name.contains("ETCD_LISTEN_") {
            let mut line = line.replace(&url_host(old), &url_host(&listen.to_string()));
            if listen.is_ipv6() {
                line = line.replace(&url_host("0.0.0.0"), &url_host("::"));
            }
            // A wildcard address includes loopback, which could then not be bound as well.
            let port = line
                .split_once(&url_host(&listen.to_string()))
                .map(|(_, rest)| {
                    rest.chars()
                        .take_while(char::is_ascii_digit)
                        .collect::<String>()
                });
            match port.filter(|_| listen.is_unspecified()) {
                Some(port) => line.replace(&format!(",https://127.0.0.1:{port}"), ""),
                None => line,
            }
        } else if name.contains("ETCDCTL_ENDPOINTS") {
            let local = local_address(listen).to_string();
            line.replacen(&url_host(old), &url_host(&local), 1)
        } else if ["ADVERTISE_", "ETCD_INITIAL_CLUSTER"]
            .iter()
            .any(|part| name.contains(part))
        {
            // The member's own URL is the first in each list.
            line.replacen(&url_host(old), &url_host(new), 1)
        } else {
            line.to_owned()
        }
    };
    text.split_inclusive('\n').map(edit).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_changes_only_the_own_urls() {
        for (before, after) in [
            (
                "ETCD_LISTEN_DNS=10.0.0.1:53,110.0.0.1:54",
                "ETCD_LISTEN_DNS=0.0.0.0:53,110.0.0.1:54",
            ),
            (
                "ETCD_LISTEN_CLIENT_URLS=https://10.0.0.1:1,https://127.0.0.1:1\r\n",
                "ETCD_LISTEN_CLIENT_URLS=https://0.0.0.0:1\r\n",
            ),
            (
                "ETCD_INITIAL_CLUSTER=a=https://10.0.0.1:2,b=https://10.0.0.1:4",
                "ETCD_INITIAL_CLUSTER=a=https://db:2,b=https://10.0.0.1:4",
            ),
            (
                "ETCD_BACKUP_URL=http://10.0.0.1:9",
                "ETCD_BACKUP_URL=http://10.0.0.1:9",
            ),
        ] {
            assert_eq!(with_host(before, "10.0.0.1", "db", [0; 4].into()), after);
        }
    }
}
