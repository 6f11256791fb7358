//! The members of a new cluster, where `--initial-cluster` does not name them: SRV records, a
//! discovery URL, or a token in another cluster.
//!
//! Source: upstream `server/embed/config.go`, `PeerURLsMapAndToken`, `server/etcdserver/bootstrap.go`,
//! `bootstrapNewClusterNoWAL`; 3.4 `etcdserver/server.go`, `NewServer`.

use std::borrow::Cow;
use std::collections::BTreeMap;

use client::{Credentials, Endpoint, TlsOptions};
use config::{Config, Discovery, V3};
use discovery::registry::{self, Error, Members};
use discovery::{srv, v2, v3};
use state::membership::{self, id_to_hex};

use super::BootstrapError;

/// The configuration with the members that were found.
///
/// # Errors
/// They were not found, or this member is not among them.
pub(crate) async fn complete(config: &Config) -> Result<Cow<'_, Config>, BootstrapError> {
    let Some(discovery) = &config.bootstrap.discovery else {
        return Ok(Cow::Borrowed(config));
    };

    let own = || {
        let urls = config.urls.advertise_peer.iter();
        urls.map(|url| (config.name.clone(), url.clone())).collect()
    };
    let members: Members = match discovery {
        Discovery::Srv { domain, name } => by_records(config, domain, name).await?,
        // Discovery does not list a running cluster, so etcd continues with this member alone.
        _ if config.bootstrap.existing => own(),
        Discovery::V2 {
            url,
            proxy,
            falls_back,
        } => {
            let list = v2::Url::new(url, proxy)?;
            join(config, &list).await.map_err(|why| match why {
                Error::FullCluster if *falls_back => BootstrapError::ClusterFull(explain(&why)),
                Error::FullCluster => BootstrapError::Failed(format!(
                    "{}, or start it with --discovery-fallback=proxy",
                    explain(&why)
                )),
                why => BootstrapError::Failed(explain(&why)),
            })?
        }
        Discovery::V3(v3) => {
            let list = v3::Token::new(&v3.token, options(v3)?, v3.request_timeout)?;
            join(config, &list).await.map_err(|why| explain(&why))?
        }
    };

    let mut config = config.clone();
    let mut cluster = BTreeMap::<_, Vec<_>>::new();
    for (name, url) in members {
        cluster.entry(name).or_default().push(url);
    }
    cluster.values_mut().for_each(|urls| urls.sort());
    config.bootstrap.initial_cluster = cluster;
    Ok(Cow::Owned(config))
}

async fn by_records(config: &Config, domain: &str, name: &str) -> Result<Members, String> {
    let local_member = srv::LocalMember {
        name: &config.name,
        advertised: &config.urls.advertise_peer,
    };
    let failed = |why: String| format!("error setting up initial cluster: {why}");
    let members = srv::members(domain, name, local_member)
        .await
        .map_err(failed)?;
    if members.iter().all(|(name, _)| *name != config.name) {
        let name = &config.name;
        let why = format!("cannot find local etcd member {name:?} in SRV records");
        return Err(failed(why));
    }
    Ok(members)
}

/// Registers this member under the id that it would have in a cluster of its own.
async fn join(config: &Config, list: &impl registry::Service) -> Result<Members, Error> {
    let mut urls: Vec<_> = config
        .urls
        .advertise_peer
        .iter()
        .map(ToString::to_string)
        .collect();
    urls.sort();
    let id = membership::member_id(&urls, &config.bootstrap.token, None);
    let value: Vec<_> = urls
        .iter()
        .map(|url| format!("{}={url}", config.name))
        .collect();
    registry::join(list, &id_to_hex(id), &value.join(",")).await
}

/// etcd's text, and what to do about it.
fn explain(why: &Error) -> String {
    let advice = match why {
        Error::DuplicateId => {
            "; this member has registered before, but its data directory is empty: check \
             --data-dir if it has run before, otherwise use a new discovery token"
        }
        Error::FullCluster => "; add the member to the running cluster (member add)",
        Error::DuplicateName | Error::InvalidUrl(_) => {
            "; check what the members have registered, and use a new discovery token"
        }
        Error::SizeNotFound => "; the token does not exist: create it with the size of the cluster",
        _ => "",
    };
    format!("failed to join discovery cluster ({why}){advice}")
}

fn options(v3: &V3) -> Result<client::Options, String> {
    let endpoints = v3.endpoints.iter().map(|text| Endpoint::parse(text));
    let mut options = client::Options::to(endpoints.collect::<Result<_, _>>()?);
    options.tls = v3.is_tls.then(|| TlsOptions {
        certificate: v3.certificate.clone(),
        authorities: v3.authorities.clone(),
        skips_verification: v3.skips_verification,
        ..TlsOptions::default()
    });
    if let Some((name, password)) = v3.user.clone() {
        options.credentials = Credentials::User { name, password };
    }
    options.dial_timeout = v3.dial_timeout;
    options.keepalive = v3.keepalive;
    Ok(options)
}
