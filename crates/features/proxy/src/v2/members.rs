//! The members of the cluster, as they describe themselves, and the file that keeps their peer URLs.
//!
//! `cluster` in the proxy's folder holds `{"PeerURLs":[…]}`, as etcd writes it. At the next start it
//! wins over discovery and `--initial-cluster`, which may be years old.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use client::{Vantage, dialable};
use discovery::{registry, srv, v2};
use machine::atomic_file;
use serde::{Deserialize, Serialize};
use transport::url::Url;

use super::forward::Forwarder;
use super::upstream::Upstream;
use super::{Options, Source};

/// Time limit for one member's list. Source: upstream `GetClusterFromRemotePeers`.
const ANSWER_MAX: Duration = Duration::from_secs(10);
const ANSWER_BYTES_MAX: usize = 4 << 20;
/// With this interval or a longer one, the members are asked every second while no endpoint is
/// available. Source: upstream `defaultRefreshInterval`.
const REFRESH_DEFAULT: Duration = Duration::from_secs(30);
const REFRESH_SOON: Duration = Duration::from_secs(1);

/// The members, and how to ask them.
pub(crate) struct Members {
    upstream: Upstream,
    peer_urls: Vec<Url>,
    file: PathBuf,
    refresh_interval: Duration,
    /// A failure that was logged and has not ended.
    reported: Option<String>,
}

#[derive(Debug, Default, Deserialize, Serialize)]
struct Cluster {
    #[serde(rename = "PeerURLs")]
    peer_urls: Vec<String>,
}

#[derive(Deserialize)]
struct Described {
    #[serde(default, rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(default, rename = "clientURLs")]
    client_urls: Vec<String>,
}

impl Members {
    /// Finds the first peer URLs: in the file, or where the options say.
    ///
    /// # Errors
    /// The file cannot be read, or discovery fails for good.
    pub(crate) async fn find(options: &Options, upstream: Upstream) -> Result<Self, String> {
        let folder = &options.folder;
        create(folder).map_err(|why| format!("cannot create {}: {why}", folder.display()))?;
        let file = folder.join("cluster");
        let shown = file.display().to_string();
        let peer_urls = match fs::read(&file) {
            Ok(text) => {
                if !matches!(options.source, Source::Peers(_)) {
                    tracing::warn!(
                        "cluster-file" = shown,
                        "discovery ignored since the proxy has already been initialized; valid cluster file found"
                    );
                }
                let cluster: Cluster = serde_json::from_slice(&text)
                    .map_err(|why| format!("{shown}: {why}; remove the file to start over"))?;
                parse_all(&cluster.peer_urls)
            }
            Err(why) if why.kind() == io::ErrorKind::NotFound => discover(&options.source).await?,
            Err(why) => return Err(format!("{shown}: {why}")),
        };
        tracing::info!("peer-urls" = ?peer_urls, "proxy using peer URLS");
        Ok(Members {
            upstream,
            peer_urls,
            file,
            refresh_interval: options.timing.refresh_interval,
            reported: None,
        })
    }

    /// Asks the members for their URLs again and again, for ever.
    pub(crate) async fn follow(mut self, forwarder: &Forwarder) {
        loop {
            self.refresh(forwarder).await;
            let is_available = !forwarder.endpoints.available(Instant::now()).is_empty();
            let pause = if is_available || self.refresh_interval < REFRESH_DEFAULT {
                self.refresh_interval
            } else {
                REFRESH_SOON
            };
            tokio::time::sleep(pause).await;
        }
    }

    async fn refresh(&mut self, forwarder: &Forwarder) {
        match self.ask().await {
            Ok((peer_urls, client_urls)) => {
                if self.reported.take().is_some() {
                    tracing::info!("proxy reconnected to the cluster");
                }
                forwarder.upstream.keep_only(&client_urls);
                forwarder.endpoints.replace(client_urls, fastrand::u64(..));
                let is_new = peer_urls != self.peer_urls;
                if is_new {
                    tracing::info!(from = ?self.peer_urls, to = ?peer_urls, "proxy updated peer URLs");
                }
                if is_new || !self.file.exists() {
                    if let Err(why) = self.write(&peer_urls) {
                        tracing::warn!(error = %why, "proxy failed to write cluster file");
                    }
                    self.peer_urls = peer_urls;
                }
            }
            // The client URLs that are known stay: they may well answer.
            Err(why) if self.reported.as_ref() != Some(&why) => {
                tracing::warn!(
                    "peer-urls" = ?self.peer_urls,
                    error = why,
                    "failed to get cluster from remote peers"
                );
                self.reported = Some(why);
            }
            Err(_) => {}
        }
    }

    /// Peer and client URLs of all members, from the first one that answers.
    async fn ask(&self) -> Result<(Vec<Url>, Vec<Url>), String> {
        let mut last = "no member is known".to_owned();
        for url in &self.peer_urls {
            let answer = tokio::time::timeout(ANSWER_MAX, self.ask_one(url)).await;
            let answer = answer.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()));
            match answer {
                Ok(members) => {
                    let (mut peer_urls, mut client_urls) = (Vec::new(), Vec::new());
                    for member in members {
                        let urls =
                            dialable(&member.client_urls, &member.peer_urls, Vantage::AnyHost);
                        client_urls.extend(parse_all(&urls));
                        peer_urls.extend(parse_all(&member.peer_urls));
                    }
                    peer_urls.sort();
                    return Ok((peer_urls, client_urls));
                }
                Err(why) => last = format!("{url}/members: {why}"),
            }
        }
        Err(last)
    }

    async fn ask_one(&self, url: &Url) -> Result<Vec<Described>, String> {
        let (status, body) = self.upstream.get(url, "/members", ANSWER_BYTES_MAX).await?;
        if status != 200 {
            return Err(format!("status {status}"));
        }
        let members: Vec<Described> = serde_json::from_slice(&body).map_err(|e| e.to_string())?;
        if members.is_empty() {
            return Err("the member reports an empty cluster".to_owned());
        }
        Ok(members)
    }

    /// Replaces the file as a whole, so that a crash leaves the old one or the new one.
    fn write(&self, peer_urls: &[Url]) -> io::Result<()> {
        let cluster = Cluster {
            peer_urls: peer_urls.iter().map(ToString::to_string).collect(),
        };
        let json = serde_json::to_vec(&cluster)?;
        atomic_file::write(&self.file, &self.file.with_extension("bak"), &json, 0o666)
    }
}

async fn discover(source: &Source) -> Result<Vec<Url>, String> {
    let urls = |members: registry::Members| members.into_iter().map(|(_, url)| url).collect();
    match source {
        Source::Peers(urls) => Ok(urls.clone()),
        Source::Srv { domain, name } => {
            let local_member = srv::LocalMember {
                name: "",
                advertised: &[],
            };
            let members = srv::members(domain, name, local_member).await;
            members
                .map(urls)
                .map_err(|why| format!("error setting up initial cluster: {why}"))
        }
        Source::Discovery { url, proxy } => {
            let list = v2::Url::new(url, proxy)?;
            let members = registry::members(&list).await;
            members
                .map(urls)
                .map_err(|why| format!("failed to get discovery cluster ({why})"))
        }
    }
}

/// Folders that only their owner can read, as a member's.
fn create(folder: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)
}

/// URLs that the proxy can use; what members advertise may be anything.
fn parse_all(urls: &[String]) -> Vec<Url> {
    let parse = |url: &String| {
        let parsed = Url::parse(url);
        if let Err(why) = &parsed {
            tracing::warn!(error = why, "upstream URL invalid");
        }
        parsed.ok()
    };
    urls.iter().filter_map(parse).collect()
}
