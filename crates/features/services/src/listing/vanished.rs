//! Adds to a listing what only the records of hosts know: their drains, and the instances that have
//! vanished with them.

use std::collections::BTreeMap;

use client::{Client, Error};
use hosts::{Host, State};
use proto::error::Code;
use serde::{Deserialize, Serialize};
use transport::grpc::status::Status;

use super::{ListedInstance, Listing};
use crate::follow::{Source, is_refusal};
use crate::host_records::read_hosts;
use crate::limits::Limits;

/// The memory of a host or of a vanished instance, apart from texts that the host has chosen.
const ITEM_BYTES: usize = 512;

/// An instance that is no longer registered, because its host's agent does not run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct VanishedInstance {
    pub service: String,
    pub id: String,
    /// `GROUP/NAME`.
    pub host: String,
    pub host_state: State,
    /// The start of that state in Unix seconds, if it is known.
    pub since: Option<u64>,
    /// The reason of its host's drain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_drain: Option<String>,
}

impl Source {
    /// Completes the result of [`Source::list`] for `name` from the records that the user may read.
    /// It leaves a stale listing as it is, because the records need a quorum.
    ///
    /// # Errors
    /// A call has failed for another reason than permissions, or the records exceed the memory.
    pub async fn explain(&self, listing: &mut Listing, name: Option<&str>) -> Result<(), Error> {
        listing.explain(self, name, Limits::of_process()).await
    }
}

impl Listing {
    pub(super) async fn explain(
        &mut self,
        client: &impl Client,
        name: Option<&str>,
        limits: Limits,
    ) -> Result<(), Error> {
        if self.stale.is_some() {
            return Ok(());
        }
        let mut hosts = Vec::new();
        let mut bytes = 0;
        let keep = |mut host: Host| {
            let is_alive = host.state() == State::Alive;
            if is_alive && host.drain.is_none() {
                return;
            }
            if let Some(agent) = &mut host.agent {
                agent.problems = Vec::new();
                agent.instances.retain(|_| !is_alive);
            }
            bytes += kept_bytes(&host);
            if bytes <= limits.directory_bytes {
                hosts.push(host);
            }
        };
        match read_hosts(client, keep).await {
            Ok(_) if bytes > limits.directory_bytes => {
                let text = "the records of absent hosts exceed the memory; raise the memory limit";
                return Err(Status::new(Code::ResourceExhausted, text).into());
            }
            Ok(_) => self.add_hosts(&hosts, name),
            Err(why) if is_refusal(&why) => {}
            Err(why) => return Err(why),
        }
        Ok(())
    }

    fn add_hosts(&mut self, hosts: &[Host], name: Option<&str>) {
        let drain_of = |host: &Host| Some(host.drain.as_ref()?.reason.clone());
        let drains = hosts
            .iter()
            .filter_map(|host| Some((host.id.to_string(), drain_of(host)?)));
        let drains = BTreeMap::from_iter(drains);
        for instance in self.services.iter_mut().flat_map(|one| &mut one.instances) {
            let drain = instance.host.as_ref().and_then(|host| drains.get(host));
            instance.host_drain = drain.cloned();
        }

        let by_id = self.by_id();
        let mut vanished = Vec::new();
        for host in hosts {
            let is_gone = match host.state() {
                State::Failed | State::Left | State::Revoked => true,
                // Its instances outlast it for a while, and may only be unreadable.
                State::Stopped => self.incomplete.is_none(),
                State::Alive | State::Unknown => false,
            };
            let own = host.id.to_string();
            for (service, id) in host.instances().filter(|_| is_gone) {
                let service = service.to_ascii_lowercase();
                // Another host's instance replaces this one only if the ID is its address.
                let stands_for_it = |other: &&ListedInstance| {
                    other.host.as_ref().is_none_or(|host| *host == own) || other.address == id
                };
                let mut others = by_id.get(&(service.as_str(), id)).into_iter().flatten();
                let is_listed = others.any(stands_for_it);
                if !is_listed && name.is_none_or(|name| name.eq_ignore_ascii_case(&service)) {
                    vanished.push(VanishedInstance {
                        service,
                        id: id.to_owned(),
                        host: own.clone(),
                        host_state: host.state(),
                        since: host.since(),
                        host_drain: drain_of(host),
                    });
                }
            }
        }
        vanished.sort();
        vanished.dedup();
        self.vanished = vanished;
    }

    /// The instances by service and ID. One that is registered as `ID@ADDRESS` is also under `ID`.
    pub fn by_id(&self) -> BTreeMap<(&str, &str), Vec<&ListedInstance>> {
        let mut by_id = BTreeMap::<_, Vec<_>>::new();
        for service in &self.services {
            for instance in &service.instances {
                let plain = instance.id.rsplit_once('@').map(|(plain, _)| plain);
                for id in plain.into_iter().chain([instance.id.as_str()]) {
                    let place = (service.name.as_str(), id);
                    by_id.entry(place).or_default().push(instance);
                }
            }
        }
        by_id
    }
}

/// The memory of a host, and of the rows that it can add to a listing.
fn kept_bytes(host: &Host) -> usize {
    let reason = host.drain.as_ref().map_or(0, |drain| drain.reason.len());
    let agents = host.agent.iter();
    let texts = agents.flat_map(|agent| [&agent.version, &agent.address]);
    let instances = host.agent.iter().flat_map(|agent| &agent.instances);
    let rows = instances.map(|name| ITEM_BYTES + reason + 2 * name.len());
    ITEM_BYTES + reason + texts.map(String::len).chain(rows).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use hosts::{Agent, Drain, HostId};

    use super::*;
    use crate::directory::tests::directory;

    fn host(name: &str, is_alive: bool, instances: &[&str]) -> Host {
        Host {
            id: HostId::new(Some("g"), name).unwrap(),
            agent: Some(Agent {
                instances: instances.iter().map(|one| (*one).to_owned()).collect(),
                ..Agent::default()
            }),
            enrollment: None,
            drain: is_alive.then(Drain::default),
            is_alive,
            absent_since: Some(7),
        }
    }

    #[test]
    fn only_an_instance_that_neither_remains_nor_was_replaced_has_vanished() {
        let of_live = r#"{"Addr":"10.0.0.1:80","Meta":{"quorate_host":"g/live"}}"#;
        let of_dead = r#"{"Addr":"10.0.0.2:80","Meta":{"quorate_host":"g/dead"}}"#;
        let directory = directory(&[
            ("services/web/shared", of_live),
            ("services/web/10.0.0.1:80", of_live),
            ("services/web/remains@10.0.0.2:80", of_dead),
        ]);
        let lost = ["Web/shared", "web/10.0.0.1:80", "web/remains", "db/1"];
        let hosts = [host("dead", false, &lost), host("live", true, &["db/2"])];

        for (name, expected) in [(None, "db/1 web/shared"), (Some("WEB"), "web/shared")] {
            let mut listing = Listing::of(&directory, name, None);
            listing.add_hosts(&hosts, name);
            let names = listing.vanished.iter().map(|one| {
                assert_eq!((one.host_state, one.since), (State::Failed, Some(7)));
                format!("{}/{}", one.service, one.id)
            });
            assert_eq!(Vec::from_iter(names).join(" "), expected);
            let instances = listing.services[0].instances.iter();
            let drains = Vec::from_iter(instances.map(|one| one.host_drain.is_some()));
            assert_eq!(drains, [true, false, true]);
        }
    }
}
