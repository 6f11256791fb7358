//! Reads `--initial-cluster`, and checks it against the member's own name and URLs.
//!
//! Source: upstream `client/pkg/types/urlsmap.go`, `server/config/config.go`, `VerifyBootstrap`.

use super::effective::Config;
use super::given::Given;
use super::table;
use super::validate::quote_list;
use std::collections::BTreeMap;
use std::net::IpAddr;
use transport::go_errors::quote;
use transport::url::{Url, show_list};

/// Checks what matters only for the bootstrap of a new cluster.
pub(super) fn bootstrap(config: &Config, resolve: &dyn Fn(&str) -> Option<String>) -> Vec<String> {
    let cluster = &config.bootstrap.initial_cluster;
    let mut mistakes = Vec::new();
    match cluster.get(&config.name) {
        None => {
            let name = quote(&config.name);
            mistakes.push(format!(
                "couldn't find local name {name} in the initial cluster configuration"
            ));
        }
        Some(initial) if !config.bootstrap.existing => {
            mistakes.extend(
                compare_urls(&config.name, initial, &config.urls.advertise_peer, resolve).err(),
            );
        }
        Some(_) => {}
    }
    let mut all: Vec<_> = cluster.values().flatten().collect();
    let count = all.len();
    all.sort();
    all.dedup();
    if all.len() < count {
        mistakes.push(format!(
            "initial cluster {} has duplicate url",
            show_cluster(cluster)
        ));
    }
    if cluster.is_empty() {
        mistakes.push("initial cluster unset and no discovery endpoints found".into());
    }
    mistakes
}

/// Effective text of `--initial-cluster`. Empty if discovery provides the members.
pub(super) fn initial_cluster_text(given: &Given) -> String {
    let text = given.text("initial-cluster");
    let file = given.is_from_file();
    let discovery = !given.text("discovery").is_empty()
        || !given.text("discovery-srv").is_empty()
        || !given.list("discovery-endpoints").is_empty()
        || (!file && !given.text("discovery-srv-name").is_empty());
    let default = table::find("initial-cluster")
        .expect("the table has it")
        .default;
    let own = if file {
        text != default
    } else {
        given.is_given("initial-cluster")
    };
    if discovery && !own {
        String::new()
    } else {
        text
    }
}

/// Parses `name=url,name=url`. A name without a URL gives the error of an empty URL, as in etcd.
pub(super) fn read_cluster(text: &str) -> Result<BTreeMap<String, Vec<Url>>, String> {
    let mut cluster: BTreeMap<String, Vec<Url>> = BTreeMap::new();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let (name, url) = part.split_once('=').unwrap_or((part, ""));
        cluster
            .entry(name.to_owned())
            .or_default()
            .push(Url::parse(url)?);
    }
    cluster.values_mut().for_each(|urls| urls.sort());
    Ok(cluster)
}

fn show_cluster(cluster: &BTreeMap<String, Vec<Url>>) -> String {
    let mut pairs: Vec<_> = cluster
        .iter()
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    pairs.sort();
    pairs.join(",")
}

/// Checks that the advertised peer URLs are those of the initial cluster, after resolving names.
fn compare_urls(
    name: &str,
    initial: &[Url],
    advertised: &[Url],
    resolve: &dyn Fn(&str) -> Option<String>,
) -> Result<(), String> {
    let Err(why) = same_urls(advertised, initial, resolve) else {
        return Ok(());
    };
    let missing: Vec<_> = initial
        .iter()
        .filter(|url| !advertised.contains(url))
        .collect();
    if !missing.is_empty() {
        let missing: Vec<_> = missing.iter().map(|url| format!("{name}={url}")).collect();
        return Err(format!(
            "--initial-cluster has {} but missing from --initial-advertise-peer-urls={} ({why})",
            missing.join(","),
            show_list(advertised)
        ));
    }
    let missing: Vec<_> = advertised
        .iter()
        .filter(|url| !initial.contains(url))
        .cloned()
        .collect();
    let own = advertised
        .iter()
        .map(|url| format!("{name}={url}"))
        .collect::<Vec<_>>()
        .join(",");
    if missing.is_empty() {
        return Err(format!(
            "failed to resolve {} to match --initial-cluster={own} ({why})",
            show_list(advertised)
        ));
    }
    Err(format!(
        "--initial-advertise-peer-urls has {} but missing from --initial-cluster={own}",
        show_list(&missing)
    ))
}

/// Checks that two lists have the same URLs, after resolving names. Source: upstream
/// `pkg/netutil/netutil.go`, `URLStringsEqual`.
pub fn same_urls(
    a: &[Url],
    b: &[Url],
    resolve: &dyn Fn(&str) -> Option<String>,
) -> Result<(), String> {
    let texts = |urls: &[Url]| quote_list(&urls.iter().map(Url::to_string).collect::<Vec<_>>());
    if a.len() != b.len() {
        return Err(format!("len({}) != len({})", texts(a), texts(b)));
    }
    let sorted = |urls: &[Url]| {
        let mut urls = urls.to_vec();
        urls.sort();
        urls
    };
    if sorted(a) == sorted(b) {
        return Ok(());
    }
    let resolved = |urls: &[Url]| -> Result<Vec<Url>, String> {
        let one = |url: &Url| {
            if url.is_socket()
                || url.hostname() == "localhost"
                || url.hostname().parse::<IpAddr>().is_ok()
            {
                return Ok(url.clone());
            }
            let address = resolve(url.host_port())
                .ok_or_else(|| format!("failed to resolve {}", quote(&url.to_string())))?;
            Ok(url.with_host(address))
        };
        urls.iter()
            .map(one)
            .collect::<Result<Vec<_>, _>>()
            .map(|urls| sorted(&urls))
    };
    let (a, b) = (resolved(a)?, resolved(b)?);
    match a.iter().zip(&b).find(|(a, b)| a != b) {
        Some((a, b)) => Err(format!(
            "resolved urls: {} != {}",
            quote(&a.to_string()),
            quote(&b.to_string())
        )),
        None => Ok(()),
    }
}
