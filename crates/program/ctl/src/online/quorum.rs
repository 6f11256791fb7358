//! Calls through a voter that has just shown that its cluster has a quorum.
//!
//! Commands that change the members in several steps decide each step from a [`Listing`], and so
//! need not know whether a call without an answer was carried out.

use std::time::Duration;

use client::{Channel, Endpoint, Error};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use tokio::time::Instant;

use super::session::Session;

/// Time limit for finding the leader, whose client URLs may be unreachable from here.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster, no older than the call that asked for it.
#[derive(Debug)]
pub struct Listing {
    pub cluster_id: u64,
    pub members: Vec<pb::Member>,
    /// Index of the last committed entry.
    pub committed: u64,
    /// Size of a voter's data.
    pub bytes: u64,
}

impl Listing {
    pub fn member(&self, id: u64) -> Option<&pb::Member> {
        self.members.iter().find(|member| member.id == id)
    }
}

pub struct Quorum {
    pub session: Session,
    /// To the voter that answered last.
    pub voter: Option<Channel>,
    /// The listener of this machine's member, whose advertised URLs may be unreachable from here.
    pub local_url: Option<String>,
}

impl Quorum {
    pub fn new(session: Session) -> Quorum {
        Quorum {
            session,
            voter: None,
            local_url: None,
        }
    }

    /// Asks the last voter, or else all endpoints at once: some may be down or cut off.
    ///
    /// # Errors
    /// Of the endpoints' errors, the one that says most.
    pub async fn list(&mut self) -> Result<Listing, Error> {
        let session = &self.session;
        if let Some(voter) = self.voter.take()
            && let Ok(listing) = listing(session, &voter).await
        {
            self.voter = Some(voter);
            return Ok(listing);
        }
        let ask = async |endpoint: &Endpoint| {
            let voter = session.channel_of(endpoint)?;
            voter.log_in().await?;
            Ok::<_, Error>((listing(session, &voter).await?, voter))
        };
        let mut asked: FuturesUnordered<_> = session.endpoints().iter().map(ask).collect();
        let mut errors = Vec::new();
        while let Some(answer) = asked.next().await {
            match answer {
                Ok((listing, voter)) => {
                    self.voter = Some(voter);
                    return Ok(listing);
                }
                Err(why) => errors.push(why),
            }
        }
        let weight = |why: &Error| (!may_pass(why), unreachable(why).is_none());
        let weightiest = errors.into_iter().max_by_key(weight);
        Err(weightiest.expect("a session has an endpoint"))
    }

    /// One call to the voter of the last listing.
    ///
    /// # Panics
    /// If the last [`Quorum::list`] failed.
    pub async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, Error> {
        let voter = self.voter.as_ref().expect("a listing comes before a call");
        voter.call_until(request, self.session.deadline()).await
    }

    /// Like [`Quorum::call`], but to the leader if it responds at its client URLs. A follower that
    /// forwards a call loses the identity from a client certificate, and older etcd also the token.
    pub async fn call_leader<Q: client::Request>(
        &self,
        listing: &Listing,
        request: &Q,
    ) -> Result<Q::Response, Error> {
        let Some(leader) = self.other_leader(listing).await else {
            return self.call(request).await;
        };
        match leader.call_until(request, self.session.deadline()).await {
            // The token is the voter's, so this channel cannot refresh it.
            Err(why) if why.is(&error::INVALID_AUTH_TOKEN) => {
                let leader = self.session.channel_of(&leader.endpoint().await)?;
                leader.log_in().await?;
                leader.call_until(request, self.session.deadline()).await
            }
            outcome => outcome,
        }
    }

    async fn other_leader(&self, listing: &Listing) -> Option<Channel> {
        let status = async |member: &Channel| {
            let deadline = Some(Instant::now() + LEADER_TIMEOUT);
            let status = member.call_until(&pb::StatusRequest {}, deadline);
            let status = status.await.ok()?;
            Some((status.header?.member_id, status.leader))
        };
        let voter = self.voter.as_ref()?;
        let (_, id) = status(voter).await.filter(|(own, leader)| own != leader)?;
        let leader_at = async |urls: &[String]| {
            let endpoints = urls.iter().map(|url| Endpoint::in_list(url)).collect();
            let leader = voter.with_token_to(endpoints).await.ok()?;
            // Members that advertise localhost all have the same URL.
            (status(&leader).await?.0 == id).then_some(leader)
        };
        let listed = listing.member(id)?;
        let urls = client::dialable(
            &listed.client_ur_ls,
            &listed.peer_ur_ls,
            client::Vantage::AnyHost,
        );
        match leader_at(&urls).await {
            None => leader_at(std::slice::from_ref(self.local_url.as_ref()?)).await,
            leader => leader,
        }
    }
}

async fn listing(session: &Session, voter: &Channel) -> Result<Listing, Error> {
    // etcd 3.4 has no linearizable list of members. After a linearizable read, any list is one.
    let read = pb::RangeRequest {
        key: "\0".into(),
        count_only: true,
        ..Default::default()
    };
    voter.call_until(&read, session.deadline()).await?;
    let request = pb::MemberListRequest::default();
    let list = voter.call_until(&request, session.deadline()).await?;
    let status = voter
        .call_until(&pb::StatusRequest {}, session.deadline())
        .await?;
    Ok(Listing {
        cluster_id: list.header.map_or(0, |header| header.cluster_id),
        members: list.members,
        committed: status.raft_index,
        bytes: status.db_size.unsigned_abs(),
    })
}

/// Whether the same call may succeed later, or at another member.
pub fn may_pass(why: &Error) -> bool {
    match why {
        Error::DeadlineExceeded { .. } => true,
        Error::Status(status) => {
            matches!(status.code, Code::Unavailable | Code::DeadlineExceeded)
                // etcd sends this text with the code Unknown, too.
                || why.is(&error::CONTEXT_DEADLINE_EXCEEDED)
                || why.is(&error::NOT_SUPPORTED_FOR_LEARNER)
        }
    }
}

/// Why no connection was made, if that is the error.
pub fn unreachable(why: &Error) -> Option<&str> {
    match why {
        Error::DeadlineExceeded { unreachable } => unreachable.as_deref(),
        Error::Status(_) => None,
    }
}

/// The text that helps most.
pub fn cause(why: &Error) -> String {
    unreachable(why).map_or_else(|| why.to_string(), str::to_owned)
}
