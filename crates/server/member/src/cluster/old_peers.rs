//! Reports the peers that run a release from which no rolling upgrade may start.
//!
//! Such a peer still gets Raft messages. Rejecting it could cost the quorum in the middle of an
//! upgrade, and the Raft headers do not name the release.

use std::collections::BTreeMap;
use std::time::Instant;

use cluster::release;
use state::membership::id_to_hex;

use crate::Member;
use crate::notices::Topic;

/// The result of asking one peer.
struct Checked {
    time: Instant,
    is_too_old: bool,
}

/// Asks each peer once per connection, because a new release needs a restart.
pub(super) async fn monitor(member: &Member) {
    let mut peers = BTreeMap::<u64, Checked>::new();
    loop {
        tokio::time::sleep(member.settings().waits.version_check).await;
        let members = member.view.load().members().list();
        peers.retain(|id, _| members.iter().any(|other| other.id == *id));

        for other in &members {
            let Some(age) = member.connected_for(other.id) else {
                continue;
            };
            let known = peers.get(&other.id);
            if known.is_none_or(|known| known.time.elapsed() > age)
                && let Some(checked) = check(member, other.id, other.peer_urls()).await
            {
                peers.insert(other.id, checked);
            }
        }

        match peers.iter().find(|(_, checked)| checked.is_too_old) {
            Some((id, _)) => member.notices().report(
                Topic::OLD_RELEASE,
                "this upgrade has skipped a release",
                &release::too_old(&format!("member {}", id_to_hex(*id))),
            ),
            None => member.notices().clear(Topic::OLD_RELEASE),
        }
    }
}

/// `None` if a later attempt may succeed.
async fn check(member: &Member, id: u64, urls: &[String]) -> Option<Checked> {
    let time = Instant::now();
    let timeout = member.settings().request_timeout;
    let client = &member.peer_client;
    let is_too_old = match client.report((id, urls), member.identity(), timeout).await {
        Ok(report) => release::is_too_old(&report.program),
        Err(why) if why.may_pass() || why.is_unknown_sender() => return None,
        // etcd has no report.
        Err(_) => false,
    };
    Some(Checked { time, is_too_old })
}
