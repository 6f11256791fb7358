//! Queries every known peer URL for its member list and last log position.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;
use std::io;
use std::time::Duration;

use config::Config;
use futures_util::future::join_all;
use member::peer::client::{PeerClient, RemoteCluster, RequestError};
use state::membership::Member;
use transport::http_client::Error;

/// Time limit per peer URL.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Upper bound for the URLs of one round.
const URLS_MAX: usize = 256;

#[derive(Clone, Debug)]
pub enum Reply {
    Member(RemoteCluster),
    /// A server runs there, but it is starting, or TLS has failed. It may be part of a quorum.
    Rejected(String),
    Silent(String),
}

/// Each peer's reply to the position query, by peer URL.
#[derive(Clone, Debug, Default)]
pub struct PeerPositions(pub BTreeMap<String, Reply>);

impl PeerPositions {
    /// Asks at the URLs of `members` and of the options, and then at those in the replies.
    pub async fn take(client: &PeerClient, config: &Config, members: &[Member]) -> PeerPositions {
        let configured = config.bootstrap.initial_cluster.values().flatten();
        let configured = configured.chain(&config.urls.advertise_peer);
        let mut urls: BTreeSet<_> = configured.map(ToString::to_string).collect();
        urls.extend(members.iter().flat_map(Member::peer_urls).cloned());
        let mut positions = PeerPositions::default();
        for _ in 0..2 {
            let asked = urls.iter().take(URLS_MAX);
            let replies = join_all(asked.map(|url| client.members(url, TIMEOUT))).await;
            let replies = replies.into_iter().map(classify);
            positions.0.extend(urls.into_iter().zip(replies));
            let listed = positions
                .clusters()
                .flat_map(|(_, cluster)| &cluster.members);
            urls = listed.flat_map(Member::peer_urls).cloned().collect();
            urls.retain(|url| !positions.0.contains_key(url));
        }
        positions
    }

    /// The replies of members, with their URLs.
    pub fn clusters(&self) -> impl Iterator<Item = (&String, &RemoteCluster)> + Clone {
        self.0.iter().filter_map(|(url, reply)| match reply {
            Reply::Member(cluster) => Some((url, cluster)),
            _ => None,
        })
    }

    /// The replies at the listed peer URLs of `member`.
    pub fn of<'a>(&'a self, member: &'a Member) -> impl Iterator<Item = &'a Reply> {
        member.peer_urls().iter().filter_map(|url| self.0.get(url))
    }

    /// Whether a member of the cluster has responded at one of `urls`.
    pub fn responds(&self, cluster_id: u64, urls: &[String]) -> bool {
        (self.clusters()).any(|(url, cluster)| cluster.id == cluster_id && urls.contains(url))
    }
}

fn classify(reply: Result<RemoteCluster, RequestError>) -> Reply {
    let why = match reply {
        Ok(cluster) => return Reply::Member(cluster),
        Err(why) if why.applicant().is_some() => {
            return Reply::Silent("it has no usable data, and waits to join".to_owned());
        }
        Err(why) => why,
    };
    let is_tls = |why: &io::Error| why.kind() == io::ErrorKind::InvalidData;
    let has_server = match &why {
        RequestError::Refused { status, .. } => ![404, 502, 504].contains(&status.as_u16()),
        RequestError::Http(Error::Dial(why)) => is_tls(why),
        // With TLS 1.3, a server rejects a client certificate after the handshake.
        RequestError::Http(Error::Connection(why)) => {
            let mut causes = std::iter::successors(why.source(), |&cause| cause.source());
            causes.any(|cause| cause.downcast_ref().is_some_and(is_tls))
        }
        _ => false,
    };
    match has_server {
        true => Reply::Rejected(why.to_string()),
        false => Reply::Silent(why.to_string()),
    }
}
