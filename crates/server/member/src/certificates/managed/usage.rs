//! Records which client certificates are in use, on this member and on the others.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ca::protocol::Exchange;
use ca::registry::{CertRow, CertState, RECORDS_MAX};
use ca::usage::{self, AgentUsage, Sighting, Usage};
use futures_util::future::join_all;
use state::ReadView;
use state::membership::Member as ClusterMember;
use storage::wal::Identity;
use transport::tls::Names;

use super::{Managed, departures};
use crate::peer::client::{PeerClient, RequestError};

/// Beyond this, a new certificate evicts the one that has been idle longest.
const SEEN_MAX: usize = 2 * RECORDS_MAX;
/// Time in which a running client is expected to reconnect.
const SETTLE_MAX: Duration = Duration::from_secs(30);
/// Entries of each list in a member's report.
const REPORTED_MAX: usize = 20;

#[derive(Default)]
pub(super) struct Tables {
    seen: BTreeMap<String, Entry>,
    /// When this member began to serve, and the certificates that existed then.
    start: Option<(Instant, BTreeSet<String>)>,
    /// The later of that time and the last change of its CAs.
    polled_since: Option<Instant>,
    /// The last responses of the other members. `None` until they have been asked.
    peers: Option<Vec<Option<(Instant, Usage)>>>,
    /// Serial numbers of the certificates that the last assessment found to be replaced.
    replaced: BTreeSet<String>,
}

struct Entry {
    names: Names,
    connections: u64,
    first: Instant,
    last: Instant,
}

/// Counts an open connection until it is dropped.
pub struct Connection(Arc<Managed>, String);

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(entry) = self.0.tables().seen.get_mut(&self.1) {
            entry.connections -= 1;
            entry.last = Instant::now();
        }
    }
}

/// The client certificates of the cluster, with their use.
pub(crate) struct Clients {
    pub(crate) issued: Vec<CertRow>,
    /// Certificates with connections but without a record: the members' own, such as root's in
    /// `admin/`.
    borrowed: Vec<Sighting>,
    /// Of each member. `None`: it has not responded, or does not serve clients yet.
    pub(crate) agents: Vec<Option<AgentUsage>>,
}

impl Clients {
    /// The issued certificates that clients may depend on, ordered by expiry.
    fn needed(&self) -> Vec<&CertRow> {
        let mut rows = Vec::from_iter(&self.issued);
        rows.retain(|row| !matches!(row.state, CertState::Revoked | CertState::Renewed));
        rows.sort_by_key(|row| row.expires);
        rows
    }

    /// The users that the end of a rotation to `ca` would lock out. Each has the reason, or `None`
    /// if its certificate was not renewed.
    pub(crate) fn of_old_cas(&self, ca: &str) -> BTreeSet<(&str, Option<&'static str>)> {
        let issued = self
            .issued
            .iter()
            .filter(|row| row.state == CertState::OldCa);
        let issued = issued.map(|row| (&*row.name, row.pending.map(usage::Pending::text)));

        let borrowed = self.borrowed.iter().filter(|seen| seen.issuer != ca);
        let borrowed = borrowed.map(|seen| {
            let name = if seen.user.is_empty() {
                "a proxy"
            } else {
                &seen.user
            };
            (name, Some("connected with a member's own files"))
        });

        issued.chain(borrowed).collect()
    }
}

impl Managed {
    /// Counts a client's connection. `None`: its certificate is not managed or is an agent's, or the
    /// table is full.
    pub fn connected(self: &Arc<Self>, names: &Names) -> Option<Connection> {
        if !names.is_managed() || ca::agent::is_user(&names.common_name) {
            return None;
        }

        let seen = &mut self.tables().seen;
        if seen.len() >= SEEN_MAX && !seen.contains_key(&names.serial) {
            let idle = seen.iter().filter(|(_, entry)| entry.connections == 0);
            let oldest = idle.min_by_key(|(_, entry)| entry.last)?.0.clone();
            seen.remove(&oldest);
        }

        let entry = seen.entry(names.serial.clone()).or_insert_with(|| Entry {
            names: names.clone(),
            connections: 0,
            first: Instant::now(),
            last: Instant::now(),
        });
        entry.connections += 1;
        Some(Connection(self.clone(), names.serial.clone()))
    }

    /// Called when this member begins to serve clients.
    pub(crate) fn observe_clients(&self, view: &ReadView) {
        let known = self.certificates(view).into_iter().map(|row| row.serial);
        self.tables().start = Some((Instant::now(), known.collect()));
        self.restart_polls();
    }

    /// The time in which a running client is expected to reconnect. Shorter for short-lived
    /// certificates.
    pub(crate) fn settle_time(&self) -> Duration {
        SETTLE_MAX.min(Duration::from_secs(self.lifetime / 4))
    }

    /// The longest time between two polls of an agent.
    pub(crate) fn poll_interval(&self) -> Duration {
        self.settle_time()
    }

    pub(super) fn restart_polls(&self) {
        self.tables().polled_since = Some(Instant::now());
    }

    /// This member's table. `None` until it serves clients.
    pub(crate) fn usage(&self) -> Option<Usage> {
        let tables = self.tables();
        let now = Instant::now();
        let (since, known) = tables.start.as_ref()?;

        let window = self.poll_interval() * 3 / 2;
        let mut usage = Usage {
            agents: AgentUsage {
                is_settled: tables
                    .polled_since
                    .is_some_and(|since| now - since >= window),
                outdated: Vec::new(),
                epoch: self.agents().epoch(),
            },
            ..Usage::default()
        };
        if now - *since < self.settle_time() {
            usage.unsettled = known.clone();
        }
        for (serial, entry) in &tables.seen {
            let sighting = Sighting {
                user: entry.names.common_name.clone(),
                issuer: entry.names.issuer.clone(),
                expires: entry.names.not_after,
                connections: entry.connections,
                first: now - entry.first,
                last: if entry.connections > 0 {
                    Duration::ZERO
                } else {
                    now - entry.last
                },
            };
            usage.seen.insert(serial.clone(), sighting);
        }
        Some(usage)
    }

    /// Asks the others among `members` for their CAs, and keeps the tables in their responses.
    pub(crate) async fn ask_peers(
        &self,
        client: &PeerClient,
        me: Identity,
        members: Vec<ClusterMember>,
        timeout: Duration,
    ) -> Vec<(u64, Result<Exchange, RequestError>)> {
        let own = &self.authority().version();
        let others = members.into_iter().filter(|other| other.id != me.member_id);
        let asked = others.map(|other| async move {
            let mut response = client.authority(other.peer_urls(), me, own, timeout).await;
            let usage = response
                .as_mut()
                .ok()
                .and_then(|theirs| theirs.usage.take());
            (
                (other.id, response),
                usage.map(|usage| (Instant::now(), usage)),
            )
        });
        let asked: Vec<_> = asked.collect();

        let (responses, tables) = join_all(asked).await.into_iter().unzip();
        self.tables().peers = Some(tables);
        responses
    }

    /// Makes the next [`Managed::clients`] need every member's table again.
    pub(crate) fn forget_conclusions(&self) {
        self.tables().replaced.clear();
    }

    /// The client certificates and their use, as of the last [`Managed::ask_peers`].
    pub(crate) fn clients(&self, view: &ReadView) -> Clients {
        let (peers, replaced) = {
            let tables = self.tables();
            (tables.peers.clone(), tables.replaced.clone())
        };

        // Sightings are ages, so add the time since each peer's response.
        let aged = |(received, mut usage): (Instant, Usage)| {
            let age = received.elapsed();
            for sighting in usage.seen.values_mut() {
                sighting.first = sighting.first.saturating_add(age);
                sighting.last = sighting.last.saturating_add(age);
            }
            usage
        };
        let mut members = vec![self.usage()];
        members.extend(
            peers
                .unwrap_or(vec![None])
                .into_iter()
                .map(|peer| peer.map(aged)),
        );

        let mut issued = self.certificates(view);
        usage::assess(
            &mut issued,
            &members,
            &replaced,
            self.settle_time(),
            ca::now(),
        );
        let replaced = issued.iter().filter(|row| row.state == CertState::Renewed);
        self.tables().replaced = replaced.map(|row| row.serial.clone()).collect();

        let mut seen = usage::merged(&members);
        for row in &issued {
            seen.remove(&row.serial);
        }
        let borrowed = seen
            .into_values()
            .filter(|seen| seen.connections > 0)
            .collect();
        let agents = members
            .into_iter()
            .map(|usage| Some(usage?.agents))
            .collect();
        Clients {
            issued,
            borrowed,
            agents,
        }
    }

    /// The first expiry of an issued certificate that is neither revoked nor replaced.
    pub fn first_client_expiry(&self, view: &ReadView) -> Option<u64> {
        self.clients(view).needed().first().map(|row| row.expires)
    }

    /// Adds the client certificates that expire first, and an unfinished rotation.
    pub(crate) fn report(&self, view: &ReadView, cluster_id: u64, report: &mut health::Report) {
        let clients = self.clients(view);
        let authority = self.authority();
        for row in clients.needed().into_iter().take(REPORTED_MAX) {
            let certificate = (row.name.clone(), row.expires.cast_signed());
            if row.pending.is_some() {
                report.undeployed_certificates.push(certificate.clone());
            }
            report.client_certificates.push(certificate);
        }

        report.borrowed_certificate_expiry = clients
            .borrowed
            .iter()
            .map(|seen| seen.expires.cast_signed())
            .min();

        if authority.is_rotating() {
            let rotation = report.rotation.insert(health::Rotation::default());
            rotation.is_exposed = authority.is_exposed(departures(view, cluster_id));
            for (name, reason) in clients
                .of_old_cas(&authority.client.name)
                .into_iter()
                .take(REPORTED_MAX)
            {
                match reason {
                    None => rotation.to_renew.push(name.to_owned()),
                    Some(_) => rotation.to_deploy.push(name.to_owned()),
                }
            }
            rotation.to_deploy.dedup();
        }
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
