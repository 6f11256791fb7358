//! Waits until a learner has caught up, and promotes it: for `member add --auto-promote` and for
//! `quorate rejoin`.
//!
//! The leader accepts a learner with nine tenths of the log. In an old cluster the last tenth is
//! millions of entries, and as a voter the learner could hold up every write while it gets them. So
//! the promotion is requested only at a lag of [`LAG_ENTRIES_MAX`].

use std::time::Duration;

use client::{Channel, Endpoint};
use proto::error;
use proto::etcdserverpb as pb;
use storage::human;

use super::quorum::{Listing, Quorum, cause, may_pass};

/// Committed entries that a learner may still have to apply. The commit index is read before the
/// learner's, so entries that are written meanwhile do not count: a busy cluster reaches this, too.
const LAG_ENTRIES_MAX: u64 = 100;
/// Pause between two looks.
const PAUSE: Duration = Duration::from_millis(100);

/// How far a learner is.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// Index of the last applied entry.
    pub applied: u64,
    /// Size of its data. It grows while a snapshot arrives.
    pub bytes: u64,
}

/// Reads the progress of a learner that runs in this process. An error ends the waiting.
pub type Probe<'a> = &'a dyn Fn() -> Result<Progress, String>;

/// The waiting for one learner.
pub struct Promotion<'a> {
    quorum: &'a mut Quorum,
    id: u64,
    /// Without one, the learner is asked at its client URLs.
    probe: Option<Probe<'a>>,
    /// Replaces the client URLs that the learner advertises.
    url: Option<String>,
    learner: Option<Channel>,
    lines: cli::Progress,
}

impl<'a> Promotion<'a> {
    pub fn new(quorum: &'a mut Quorum, id: u64, probe: Option<Probe<'a>>) -> Self {
        Promotion {
            quorum,
            id,
            probe,
            url: None,
            learner: None,
            lines: cli::Progress::new(),
        }
    }

    /// Asks the learner at this URL.
    #[must_use]
    pub fn at(mut self, url: String) -> Self {
        self.url = Some(url);
        self
    }

    /// Waits for the learner and promotes it, if `may_promote` agrees at that moment. Returns the
    /// members then, among which it is a voter unless `may_promote` has refused.
    ///
    /// # Errors
    /// The learner was removed, the probe has failed, or the cluster refuses for good.
    pub async fn run(mut self, may_promote: &dyn Fn(&Listing) -> bool) -> Result<Listing, String> {
        let id = self.id;
        loop {
            let listing = self.until_caught_up().await?;
            let is_learner = listing.member(id).is_some_and(|member| member.is_learner);
            if !is_learner || !may_promote(&listing) {
                return Ok(listing);
            }
            let request = pb::MemberPromoteRequest { id };
            let answer = self.quorum.call_leader(&listing, &request).await;
            // The next listing shows the outcome, also of a call whose answer was lost.
            match answer {
                Ok(pb::MemberPromoteResponse { .. }) => continue,
                Err(why) if why.is(&error::MEMBER_NOT_LEARNER) => {}
                Err(why) if why.is(&error::LEARNER_NOT_READY) || may_pass(&why) => {
                    self.lines
                        .show(|| format!("waiting for the promotion: {}", cause(&why)));
                }
                Err(why) => return Err(format!("member {id:x} was not promoted: {why}")),
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn until_caught_up(&mut self) -> Result<Listing, String> {
        let id = self.id;
        loop {
            let listed = self.quorum.list().await;
            let probed = self.probe.map(|probe| probe()).transpose()?;
            let waiting = match listed {
                Ok(listing) => match self.lack(&listing, probed).await? {
                    Some(lack) => format!("member {id:x} {lack}"),
                    None => return Ok(listing),
                },
                Err(why) if may_pass(&why) => format!("waiting for the cluster: {}", cause(&why)),
                Err(why) => return Err(why.to_string()),
            };
            self.lines.show(|| waiting);
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// What keeps the learner from its promotion, if anything does.
    async fn lack(
        &mut self,
        listing: &Listing,
        probed: Option<Progress>,
    ) -> Result<Option<String>, String> {
        let Some(member) = listing.member(self.id) else {
            return Err(format!("member {:x} was removed in the meantime", self.id));
        };
        // A member publishes its client URLs when the leader's entries have reached its disk.
        let has_started = !member.client_ur_ls.is_empty();
        let urls = client::dialable(
            &member.client_ur_ls,
            &member.peer_ur_ls,
            client::Vantage::AnyHost,
        );
        let progress = match probed {
            _ if !member.is_learner => return Ok(None),
            Some(progress) => progress,
            None if !has_started => {
                return Ok(Some("has not started, or is still receiving data".into()));
            }
            None => match self.ask(&urls).await {
                Ok(progress) => progress,
                Err(why) => return Ok(Some(format!("is not responding yet: {why}"))),
            },
        };
        if has_started && is_near(progress.applied, listing.committed) {
            return Ok(None);
        }
        let [has, all] = [progress.bytes, listing.bytes].map(human::size);
        Ok(Some(format!(
            "has applied {} of {} entries, and has {has} of about {all}",
            progress.applied, listing.committed
        )))
    }

    async fn ask(&mut self, urls: &[String]) -> Result<Progress, String> {
        let urls = self.url.as_ref().map_or(urls, std::slice::from_ref);
        let learner = match (self.learner.take(), &self.quorum.voter) {
            (Some(learner), _) => learner,
            (None, voter) => {
                let voter = voter.as_ref().expect("it has listed the learner");
                // A learner logs no user in, and may not know a token from before its snapshot.
                voter.log_in().await.map_err(|why| cause(&why))?;
                let endpoints = urls.iter().map(|url| Endpoint::in_list(url));
                voter.with_token_to(endpoints.collect()).await?
            }
        };
        let deadline = self.quorum.session.deadline();
        let status = learner.call_until(&pb::StatusRequest {}, deadline);
        let status = status.await.map_err(|why| cause(&why))?;
        // Members that advertise localhost all have the same URL.
        let found = status.header.map_or(0, |header| header.member_id);
        if found != self.id {
            return Err(format!("{} points to member {found:x}", urls.join(",")));
        }
        self.learner = Some(learner);
        Ok(Progress {
            applied: status.raft_applied_index,
            bytes: status.db_size.unsigned_abs(),
        })
    }
}

fn is_near(applied: u64, committed: u64) -> bool {
    committed.saturating_sub(applied) <= LAG_ENTRIES_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lag_counts_in_entries_however_long_the_log_is() {
        assert!(is_near(9_999_900, 10_000_000) && !is_near(9_999_899, 10_000_000));
        // The learner is asked later, and may be further than the voter was.
        assert!(is_near(1_200, 1_000));
    }
}
