//! Probes the other members for the facts that the startup decision needs.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use member::peer::client::{Coverage, PeerClient, RequestError};
use state::membership::Member;
use storage::wal::Identity;
use transport::http_client::Error::Dial;

use super::decision::{History, Presence};

/// Time limit per peer URL.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);
/// The same for the history, for which the other member calls back and may wait for a quorum.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(4);

/// The result of probing this cluster's peer URLs.
#[derive(Default)]
pub(super) struct PeerProbe {
    /// Peer URLs at which a member has responded, also one that is starting.
    present: BTreeSet<String>,
    /// Peer URLs whose host has refused the connection.
    closed: BTreeSet<String>,
    /// The member lists of those that run.
    pub lists: Vec<Vec<Member>>,
}

impl PeerProbe {
    /// Asks at `urls`, and then the further members that are listed there. They may have been added
    /// while this one was down.
    pub(super) async fn take(client: &PeerClient, me: Identity, urls: Vec<String>) -> PeerProbe {
        let (mut probe, mut asked) = (PeerProbe::default(), BTreeSet::new());
        let mut urls = urls;
        for _ in 0..2 {
            urls.retain(|url| asked.insert(url.clone()));
            let replies = join_all(urls.iter().map(|url| client.members(url, TIMEOUT))).await;
            for (url, reply) in urls.into_iter().zip(replies) {
                match reply {
                    Ok(cluster) if cluster.id == me.cluster_id => probe.lists.push(cluster.members),
                    Err(why) if why.is_starting(me.cluster_id) => {}
                    Err(RequestError::Http(Dial(why)))
                        if why.kind() == ErrorKind::ConnectionRefused =>
                    {
                        probe.closed.insert(url);
                        continue;
                    }
                    _ => continue,
                }
                probe.present.insert(url);
            }
            urls = other_urls(probe.lists.iter().flatten(), me);
        }
        probe
    }

    /// The presence of the voters in `list`.
    pub(super) fn presence(&self, list: &[Member], me: Identity) -> Presence {
        let voters = list.iter().filter(|member| !member.is_learner);
        let is_present = |voter: &&Member| {
            let mut urls = voter.peer_urls().iter();
            voter.id != me.member_id && urls.any(|url| self.present.contains(url))
        };
        let is_unreachable = |voter: &&Member| {
            let is_stopped = voter
                .peer_urls()
                .iter()
                .all(|url| self.closed.contains(url));
            voter.id != me.member_id && !is_present(voter) && !is_stopped
        };
        Presence {
            voters: voters.clone().count(),
            unreachable: voters.clone().filter(is_unreachable).count(),
            present: voters.filter(is_present).count(),
            is_copy: false,
        }
    }

    /// The best presence by the lists of the other members and by `own`, which may be outdated.
    pub(super) fn best_presence(&self, own: &[Member], me: Identity) -> Presence {
        let lists = self
            .lists
            .iter()
            .map(Vec::as_slice)
            .filter(|list| !list.is_empty());
        let margin = |found: &Presence| 2 * found.present as i64 - found.voters as i64;
        let all = lists.chain([own]).map(|list| self.presence(list, me));
        all.max_by_key(margin).expect("there is the own list")
    }
}

/// The peer URLs of all members but this one.
pub(super) fn other_urls<'a>(
    members: impl Iterator<Item = &'a Member>,
    me: Identity,
) -> Vec<String> {
    let others = members.filter(|member| member.id != me.member_id);
    others
        .flat_map(|member| member.peer_urls().to_vec())
        .collect()
}

/// Asks the other voters whether they have this member's last committed entry.
///
/// # Errors
/// None has responded. The reason for each.
pub(super) async fn history(
    client: &PeerClient,
    me: Identity,
    members: &[Member],
    committed: (u64, u64),
) -> Result<History, Vec<String>> {
    let voters = members.iter().filter(|member| !member.is_learner);
    let (all, others) = (
        voters.clone().count(),
        voters.filter(|m| m.id != me.member_id),
    );
    let ask = |other: &'_ Member| {
        let urls = other.peer_urls().to_vec();
        async move {
            (
                client.coverage(&urls, me, committed, HISTORY_TIMEOUT).await,
                urls,
            )
        }
    };
    let mut replies: FuturesUnordered<_> = others.map(ask).collect();
    let (asked, mut silent) = (replies.len(), Vec::new());
    let mut coverages = Vec::new();
    while let Some((reply, urls)) = replies.next().await {
        match reply {
            Ok(coverage) => coverages.push(coverage),
            // No evidence for a fence: that member may be behind, or in the wrong cluster itself.
            Err(why) if why.is_unknown_sender() => tracing::warn!(
                "peer-urls" = urls.join(","),
                error = %why,
                "another member does not know this one. If the cluster was restored or replaced \
                 without this member, stop it, run `quorate rejoin --set-aside` with its options, \
                 and start it again"
            ),
            // etcd, or an earlier release.
            Err(why @ RequestError::Refused { .. }) if !why.is_starting(me.cluster_id) => {}
            Err(why) => silent.push(format!("{}: {why}", urls.join(","))),
        }
        if is_confirmed(&coverages, all) {
            break;
        }
    }
    if asked > 0 && silent.len() == asked {
        return Err(silent);
    }
    Ok(judge(&coverages, all))
}

fn count(coverages: &[Coverage], wanted: Coverage) -> usize {
    coverages.iter().filter(|found| **found == wanted).count()
}

/// Whether this member and others that have its entry form a majority.
fn is_confirmed(coverages: &[Coverage], voters: usize) -> bool {
    let others = count(coverages, Coverage::Reached);
    others > 0 && 2 * (others + 1) > voters
}

/// A majority outweighs a member that lacks the entry, because that member may have diverged itself.
fn judge(coverages: &[Coverage], voters: usize) -> History {
    if is_confirmed(coverages, voters) {
        History::Shared
    } else if coverages.contains(&Coverage::Missing) {
        History::Foreign
    } else if 2 * count(coverages, Coverage::Unconfirmed) > voters {
        History::Doubtful
    } else {
        History::Shared
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_member_cannot_fence_another_against_a_majority() {
        use Coverage::{Missing, Reached, Unconfirmed};
        for (coverages, voters, expected) in [
            (&[Missing, Reached][..], 3, History::Shared),
            (&[Missing, Reached, Reached], 5, History::Shared),
            (&[Missing], 3, History::Foreign),
            (&[Reached, Missing, Missing, Missing], 5, History::Foreign),
            (&[Unconfirmed, Unconfirmed], 3, History::Doubtful),
            (&[Unconfirmed], 3, History::Shared),
        ] {
            assert_eq!(judge(coverages, voters), expected, "{coverages:?}");
        }
    }
}
