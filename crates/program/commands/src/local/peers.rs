//! Surveys the other members at their peer URLs, with this member's certificates.

use std::io;

use cluster::Survey;
use config::Config;
use lifecycle::old_etcd_among;
use lifecycle::registration::known_urls;
use member::peer::client::PeerClient;
use member::peer::client::survey::{Query, urls_of};
use member::peer::dial;
use state::membership::Member;
use transport::tls::Setup;

/// Queries members at their peer URLs, as this member would. Each call blocks, and opens its own
/// connections.
pub(crate) struct Peers(dial::Dialer);

impl Peers {
    /// # Errors
    /// The certificates for other members can't be loaded.
    pub(crate) fn new(config: &Config) -> Result<Peers, String> {
        let members = lifecycle::tool_tls(config)?;
        let (tls, _) = lifecycle::load_certificates(config, &Setup::default(), &members)?;
        Ok(Peers(dial::to_members(config, tls.members.clone())))
    }

    /// What runs at each URL.
    pub(crate) fn ask(&self, urls: &[String]) -> Result<Survey, String> {
        self.survey(urls.to_vec(), Query::DIRECT)
    }

    pub(crate) fn survey(&self, urls: Vec<String>, query: Query) -> Result<Survey, String> {
        let survey = self.run(async |client| client.survey(urls, query).await);
        survey.map_err(|why| format!("cannot ask the other members: {why}"))
    }

    /// The peer URL and version of an etcd member whose cluster does not support learners.
    pub(crate) fn old_etcd(&self, urls: &[String]) -> Option<(String, String)> {
        let at = |url: &String| Member {
            peer_urls: Some(vec![url.clone()]),
            ..Member::default()
        };
        let members: Vec<_> = urls.iter().map(at).collect();
        let found = self.run(async |client| old_etcd_among(&members, client).await);
        let (member, version) = found.ok()??;
        Some((member.peer_urls().join(","), version))
    }

    /// The replies of `members`, of those in the options, and of those that they list.
    pub(crate) fn positions(&self, config: &Config, members: &[Member]) -> Result<Survey, String> {
        let own = super::texts(&config.urls.advertise_peer);
        self.survey(
            [own, known_urls(config), urls_of(members)].concat(),
            Query::TRANSITIVE,
        )
    }

    fn run<T>(&self, ask: impl AsyncFnOnce(&PeerClient) -> T) -> io::Result<T> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let answer = runtime.block_on(async { ask(&PeerClient::new(self.0.clone())).await });
        runtime.shutdown_background();
        Ok(answer)
    }
}
