//! The facts that other threads collect for `cluster::placement` and `read_replicas`.

use std::collections::BTreeMap;
use std::time::Instant;

use http::{HeaderMap, HeaderName, HeaderValue};
use replica::placement::{Followers, Reason};
use tokio::sync::watch;
use transport::metrics::Counter;

const HEADER: HeaderName = HeaderName::from_static("x-quorate-placement");

/// The options that a member advertises when it connects, so that an idle leader polls nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Preferences {
    pub leader_priority: i64,
    /// Has no effect on a voter.
    pub read_replica: bool,
}

impl Preferences {
    pub(crate) fn add_to(self, headers: &mut HeaderMap) {
        let text = format!(
            "priority={} replica={}",
            self.leader_priority, self.read_replica
        );
        headers.insert(HEADER, HeaderValue::from_str(&text).expect("ASCII"));
    }

    /// Ignores unknown fields. `None` for etcd.
    fn from_headers(headers: &HeaderMap) -> Option<Preferences> {
        let text = headers.get(HEADER)?.to_str().ok()?;
        let field = |name: &str| text.split(' ').find_map(|word| word.strip_prefix(name));
        Some(Preferences {
            leader_priority: field("priority=")?.parse().ok()?,
            read_replica: field("replica=")?.parse().ok()?,
        })
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Facts {
    pub(crate) followers: Followers,
    /// The preferences of the peers that have connected to this process.
    pub(crate) peers: BTreeMap<u64, Preferences>,
    /// The term and leader that the last `MoveLeader` call to this member requested, and its time.
    pub(crate) manual_transfer: Option<((u64, u64), Instant)>,
}

/// Shared placement state. Each change wakes the placement task.
#[derive(Default)]
pub struct Placement {
    pub(crate) facts: watch::Sender<Facts>,
    transfers: [Counter; Reason::ALL.len()],
}

impl Placement {
    /// Completed transfers from this member.
    pub fn transfers(&self, reason: Reason) -> &Counter {
        &self.transfers[reason as usize]
    }

    /// Records that an operator wants `target` to succeed the leader of `term`.
    pub fn set_manual_transfer(&self, term: u64, target: u64) {
        let transfer = ((term + 1, target), Instant::now());
        self.facts
            .send_modify(|facts| facts.manual_transfer = Some(transfer));
    }

    pub(crate) fn set_followers(&self, followers: Followers) {
        self.facts.send_modify(|facts| facts.followers = followers);
    }

    /// Records the preferences in a peer's request, and forgets members that are not in `peers`.
    pub(crate) fn peer_connected(&self, id: u64, headers: &HeaderMap, peers: &[u64]) {
        let advertised = Preferences::from_headers(headers);
        self.facts.send_modify(|facts| {
            facts
                .peers
                .retain(|other, _| *other != id && peers.contains(other));
            facts.peers.extend(advertised.map(|it| (id, it)));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preferences_last_until_the_peer_is_downgraded_or_removed() {
        let (placement, mut headers) = (Placement::default(), HeaderMap::new());
        let sent = Preferences {
            leader_priority: i64::MIN,
            read_replica: true,
        };
        sent.add_to(&mut headers);
        for id in 1..=3 {
            placement.peer_connected(id, &headers, &[1, 2, 3]);
        }
        placement.peer_connected(2, &HeaderMap::new(), &[1, 2]);
        assert_eq!(placement.facts.borrow().peers, [(1, sent)].into());
    }
}
