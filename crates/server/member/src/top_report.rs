//! Collects the report of `quorate top`: the traffic of all members, and this member's space.

use std::time::Duration;

use futures_util::future::{join, join_all};
use state::membership::{Member as ClusterMember, id_to_hex};
use top::{Coverage, MemberRow, Query, Report, Traffic};

use crate::peer::client::RequestError;
use crate::{Error, Member};

const PEER_TIMEOUT: Duration = Duration::from_secs(2);
const SPACE_TIMEOUT: Duration = Duration::from_secs(3);

/// Needs no leader, and writes nothing.
///
/// # Errors
/// The member is stopping.
pub async fn collect(member: &Member, query: Query) -> Result<Report, Error> {
    let attribution = &member.metrics.attribution;
    let _permit = attribution.reporting.acquire().await;

    let list = member.view.load().members().list();
    let answers = join_all(list.iter().map(|other| traffic_of(member, other, query)));
    let space = attribution.space(member.view.load_full(), SPACE_TIMEOUT);
    let (answers, measured) = join(answers, space).await;

    let (members, parts): (Vec<_>, Vec<_>) = answers.into_iter().unzip();
    let merged = tokio::task::spawn_blocking(|| Report::of(Traffic::merge(parts))).await;
    Ok(Report {
        members,
        space_age_seconds: measured
            .as_ref()
            .map_or(0, |it| it.begun.elapsed().as_secs()),
        space: measured.map(|it| it.space),
        active_leases: member.view.load().leases().count(),
        quota_bytes: member.settings().quota_shown,
        ..merged.map_err(|_| &proto::error::STOPPED)?
    })
}

async fn traffic_of(member: &Member, other: &ClusterMember, query: Query) -> (MemberRow, Traffic) {
    let answer = if other.id == member.member_id {
        Ok(member.metrics.attribution.traffic(query.seconds).await)
    } else {
        let client = &member.peer_client;
        let target = (other.id, other.peer_urls());
        client
            .traffic(target, member.identity(), query.seconds, PEER_TIMEOUT)
            .await
    };

    let (state, error) = match &answer {
        Ok(_) => (Coverage::Counted, None),
        Err(RequestError::Refused { status, .. }) if *status == 404 => {
            (Coverage::Unsupported, None)
        }
        Err(why) => (Coverage::Unreachable, Some(why.to_string())),
    };

    let row = MemberRow {
        id: id_to_hex(other.id),
        name: other.name.clone(),
        state,
        error,
    };
    (row, answer.unwrap_or_default())
}
