//! Several servers as one cluster: start it, find its leader, end a member, replace a
//! member that lost its disk.

use crate::engine::{Client, Target};
use crate::load::messages;
use crate::relay::Relay;
use crate::servers::{MemberConfig, Server, Spec, free_ports};
use crate::transport::http2::Method;
use anyhow::{Context, Result, bail, ensure};
use std::path::Path;
use std::time::{Duration, Instant};

/// Time limit for a cluster to agree on a leader, or to write again.
const AGREEMENT: Duration = Duration::from_secs(60);
/// Timeout of a request that can simply be repeated.
const SHORT: Duration = Duration::from_millis(250);
/// Pause before measuring, after a member came back.
const SETTLE: Duration = Duration::from_secs(1);

/// The members of one cluster.
pub struct Cluster {
    spec: Spec,
    servers: Vec<Server>,
    /// Empty, or one in front of each member's peer port.
    relays: Vec<Relay>,
}

impl Cluster {
    /// Starts a new cluster of `size` members under `parent`, and waits until all serve and agree
    /// on a leader.
    pub fn start(spec: &Spec, parent: &Path, size: usize, has_tls: bool) -> Result<Cluster> {
        let mut servers = Vec::new();
        for place in MemberConfig::founders(size)? {
            let place = if has_tls { place.with_tls() } else { place };
            servers.push(Server::launch(spec, parent, place)?);
        }
        Cluster::when_ready(spec, servers, Vec::new())
    }

    /// Like [`Cluster::start`], with links that can be cut or delayed.
    pub fn start_relayed(
        spec: &Spec,
        parent: &Path,
        size: usize,
        round_trip: Duration,
    ) -> Result<Cluster> {
        let (mut servers, mut relays) = (Vec::new(), Vec::new());
        for place in MemberConfig::founders(size)? {
            let hidden = format!("127.0.0.1:{}", free_ports(1)?[0].0);
            let spec = spec.with(&format!("--listen-peer-urls=http://{hidden}"));
            relays.push(Relay::start(place.peer, hidden, round_trip / 2)?);
            servers.push(Server::launch(&spec, parent, place)?);
        }
        Cluster::when_ready(spec, servers, relays)
    }

    fn when_ready(spec: &Spec, mut servers: Vec<Server>, relays: Vec<Relay>) -> Result<Cluster> {
        for server in &mut servers {
            server.wait_ready()?;
        }
        let cluster = Cluster {
            spec: spec.clone(),
            servers,
            relays,
        };
        cluster.agreed_leader()?;
        Ok(cluster)
    }

    /// All members, for clients that use all of them.
    pub fn target(&self) -> Target {
        self.target_without(None)
    }

    /// All members but one.
    pub fn target_without(&self, absent: Option<usize>) -> Target {
        let present = (0..self.servers.len()).filter(|i| Some(*i) != absent);
        Target {
            endpoints: present.map(|i| self.servers[i].endpoint()).collect(),
            token: None,
        }
    }

    /// One member.
    pub fn target_of(&self, member: usize) -> Target {
        Target {
            endpoints: vec![self.servers[member].endpoint()],
            token: None,
        }
    }

    /// The members.
    pub fn servers(&self) -> &[Server] {
        &self.servers
    }

    /// Process ids of all members.
    pub fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(Server::pid).collect()
    }

    /// A follower. Under the same leader it is always the same one.
    pub fn follower(&self) -> Result<usize> {
        Ok((self.agreed_leader()? + 1) % self.servers.len())
    }

    /// The leader on which all members agree.
    pub fn agreed_leader(&self) -> Result<usize> {
        let deadline = Instant::now() + AGREEMENT;
        loop {
            let views: Result<Vec<(u64, u64)>> = self.servers.iter().map(view).collect();
            if let Ok(views) = &views
                && views.iter().all(|v| v.1 != 0 && v.1 == views[0].1)
                && let Some(leader) = views.iter().position(|v| v.0 == views[0].1)
            {
                return Ok(leader);
            }
            ensure!(
                Instant::now() < deadline,
                "{}: no leader on which all agree within {} s: {views:?}",
                self.spec.name,
                AGREEMENT.as_secs()
            );
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Waits until a write through any member but `absent` succeeds.
    pub fn wait_writes(&self, absent: Option<usize>) -> Result<()> {
        let endpoints = self.target_without(absent).endpoints;
        let deadline = Instant::now() + AGREEMENT;
        for endpoint in endpoints.iter().cycle() {
            let Err(error) = put(endpoint) else {
                return Ok(());
            };
            if Instant::now() > deadline {
                bail!(
                    "{}: no write within {} s: {error:#}",
                    self.spec.name,
                    AGREEMENT.as_secs()
                );
            }
        }
        bail!("{}: nobody is left to write to", self.spec.name)
    }

    /// Silently stops all traffic between two members of a relayed cluster.
    pub fn cut(&self, a: usize, b: usize) {
        self.relays[a].block(self.servers[b].pid());
        self.relays[b].block(self.servers[a].pid());
    }

    /// Ends a member with SIGKILL.
    pub fn kill(&mut self, member: usize) -> Result<()> {
        self.servers[member].kill()
    }

    /// Ends a member with SIGTERM and waits for its end.
    pub fn stop(&mut self, member: usize) -> Result<()> {
        self.servers[member].stop()
    }

    /// Starts an ended member again, and waits until it serves and all agree on a leader.
    pub fn start_again(&mut self, member: usize) -> Result<()> {
        self.servers[member].start_again()?;
        self.servers[member].wait_ready()?;
        self.agreed_leader()?;
        std::thread::sleep(SETTLE);
        Ok(())
    }

    /// Replaces a member as operators do after its disk is lost: remove it, add another one under
    /// its URL, and start that one with an empty directory. Returns the time from that start to
    /// its first linearizable read.
    pub fn replace(&mut self, member: usize) -> Result<Duration> {
        let leader = self.agreed_leader()?;
        let (id, _) = view(&self.servers[member])?;
        let mut client = Client::connect(
            &self.servers[leader].endpoint(),
            None,
            Duration::from_secs(30),
        )?;
        change(&mut client, Method::MemberRemove, |o| {
            messages::member_remove(o, id)
        })?;
        self.servers[member].kill()?;
        let url = self.servers[member].peer_url();
        change(&mut client, Method::MemberAdd, |o| {
            messages::member_add(o, &url)
        })?;
        let begin = Instant::now();
        self.servers[member].start_empty()?;
        self.servers[member].wait_ready()?;
        Ok(begin.elapsed())
    }
}

/// One put with a short timeout, because a write to a failed leader stays unanswered for seconds.
fn put(endpoint: &str) -> Result<Vec<u8>> {
    Client::connect(endpoint, None, SHORT)?.call(Method::Put, |o| messages::put(o, b"again", b"1"))
}

/// Changes the membership. Members reject changes until they have been connected for a while, so it
/// tries again, as an operator would.
fn change(client: &mut Client, method: Method, encode: impl Fn(&mut Vec<u8>)) -> Result<()> {
    let deadline = Instant::now() + AGREEMENT;
    while let Err(error) = client.call(method, &encode) {
        if Instant::now() > deadline {
            return Err(error).context("changing the membership");
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

/// A member's own id, and the id of the leader that it knows.
fn view(server: &Server) -> Result<(u64, u64)> {
    let status = Client::connect(&server.endpoint(), None, Duration::from_secs(5))?
        .call(Method::Status, |_| {})?;
    Ok((
        messages::header_member(&status),
        messages::status_leader(&status),
    ))
}
