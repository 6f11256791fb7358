//! Decides whether a host's access has ended for good. See decision 0029.
//!
//! The only evidence is the word of a verified member, or an expiry on which this host's clock and
//! a verified member's agree. All functions are pure.

use std::time::Duration;

use crate::admin::show_time;
use crate::local::contact::{Failure, SKEW_MAX};

/// The times after a failed handshake, in seconds since 1970.
#[derive(Clone, Copy)]
pub(super) struct Clocks {
    pub expiry: u64,
    pub host: u64,
    pub member: u64,
    /// Whether the member has a certificate of a trusted CA.
    pub is_verified: bool,
}

impl Clocks {
    /// `None`: the clocks do not explain the failure.
    pub(super) fn explain(self) -> Option<Failure> {
        let expired = [self.host, self.member].map(|now| now > self.expiry);
        if self.is_verified && expired == [true, true] {
            return Some(Failure::Ended(format!(
                "the agent's certificate expired at {}. Run `quorate token create --agent GROUP` \
                 on a member, and join with the new token",
                show_time(self.expiry)
            )));
        }

        let skew = self.host.abs_diff(self.member);
        let is_wrong = skew > SKEW_MAX || self.is_verified && expired[0] != expired[1];
        let direction = if self.host > self.member {
            "ahead of"
        } else {
            "behind"
        };
        is_wrong.then(|| {
            Failure::Refused(format!(
                "this host's clock is {} {direction} the member's, so certificates are rejected. \
                 Synchronize the clocks",
                go::show_elapsed(Duration::from_secs(skew))
            ))
        })
    }
}

/// The reason why the access has ended, given the outcomes of one round of polls. One member that
/// accepts the host outweighs all others.
pub(crate) fn ended<T>(outcomes: &[Result<T, Failure>]) -> Option<&str> {
    let reason = outcomes.iter().find_map(|outcome| match outcome {
        Err(Failure::Ended(reason)) => Some(reason.as_str()),
        _ => None,
    });
    reason.filter(|_| outcomes.iter().all(Result::is_err))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_needs_the_clocks_of_the_host_and_of_a_verified_member() {
        let explain = |host, member, is_verified| {
            let clocks = Clocks {
                expiry: 5_000,
                host,
                member,
                is_verified,
            };
            match clocks.explain() {
                Some(Failure::Ended(_)) => "ended",
                Some(why) if why.to_string().contains("ahead of") => "ahead",
                Some(_) => "behind",
                None => "nothing",
            }
        };
        assert_eq!(explain(5_001, 5_001, true), "ended");
        assert_eq!(explain(9_000, 5_001, true), "ended");
        assert_eq!(explain(5_000, 5_000, true), "nothing");
        assert_eq!(explain(5_001, 5_001, false), "nothing");
        assert_eq!(explain(5_100, 4_900, true), "ahead");
        assert_eq!(explain(4_900, 5_100, true), "behind");
        assert_eq!(explain(9_000, 6_000, false), "ahead");
        assert_eq!(explain(0, 4_000, false), "behind");
    }

    #[test]
    fn a_member_that_accepts_the_host_outweighs_one_that_does_not() {
        let failed = |kind: fn(String) -> Failure| Err::<(), _>(kind("why".to_owned()));
        let others = [Failure::Unreachable, Failure::Busy, Failure::Refused];
        let mut outcomes = Vec::from(others.map(failed));
        assert_eq!(ended(&outcomes), None);
        outcomes.push(failed(Failure::Ended));
        assert_eq!(ended(&outcomes), Some("why"));
        outcomes.push(Ok(()));
        assert_eq!(ended(&outcomes), None);
    }
}
