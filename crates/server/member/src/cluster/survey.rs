//! A survey of this member's cluster.

use cluster::{PeerStatus, Survey};
use state::membership::Member as ClusterMember;

use crate::Member;
pub use crate::own_status::own_status;
use crate::peer::client::survey::{Query, urls_of};

/// Surveys `members`. This member responds locally, because it may not reach its own address.
pub(crate) async fn of(member: &Member, members: &[ClusterMember]) -> Survey {
    let (own, others): (Vec<_>, Vec<_>) = members
        .iter()
        .partition(|other| other.id == member.member_id);
    let mut survey = member
        .peer_client
        .survey(urls_of(others), Query::DIRECT)
        .await;
    for url in urls_of(own) {
        survey.0.insert(url, PeerStatus::Member(own_status(member)));
    }
    survey.within_lineage(&own_status(member).process())
}
