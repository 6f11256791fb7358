//! The publisher's state for one instance: its health, its keys, and the rejection of its last write.

use std::time::Duration;

use backoff::Backoff;
use client::Error;
use proto::error;
use tokio::time::Instant;

use super::reconcile::{Claim, Seen, Write, Written};
use super::remedy::remedy;
use super::{CHECKING, Desired, STARTING};
use crate::directory::OwnCheck;
use crate::follow::reason;
use crate::problems::Reporter;
use crate::value::Instance;

/// Pauses for an instance whose write the cluster has rejected.
const REJECTED: Backoff =
    Backoff::new(Duration::from_millis(200), Duration::from_secs(5)).doubling();

pub(super) struct Slot {
    /// `None`: the instance is being removed.
    pub desired: Option<Desired>,
    /// The last one that was desired.
    pub check: OwnCheck,
    /// The instance has had no verdict since the start, and its keys are not yet read. Nothing is
    /// written until [`Slot::adopt`] or a verdict ends this.
    pub needs_stored_health: bool,
    pub claim: Claim,
    /// Whether the log says that it is registered.
    is_announced: bool,
    pub rejection: Option<Rejection>,
}

pub(super) struct Rejection {
    pub why: Error,
    pub retry_at: Instant,
    backoff: Backoff,
    problem: Reporter,
}

impl Slot {
    /// Call [`Slot::take`] next.
    pub(super) fn new(key: &str, desired: &Desired) -> Slot {
        Slot {
            desired: None,
            check: OwnCheck {
                address: desired.instance.address.clone(),
                failing: Some(STARTING.to_owned()),
            },
            needs_stored_health: true,
            claim: Claim::new(key.to_owned().into()).with_alias(desired.alias.clone()),
            is_announced: false,
            rejection: None,
        }
    }

    /// Replaces the instance. Without a verdict, it stays passing if its address is the same.
    pub(super) fn take(&mut self, desired: &Desired, is_undecided: bool) {
        let Instance {
            address, failing, ..
        } = &desired.instance;
        let was_passing = self.check.failing.is_none() && self.check.address == *address;
        self.needs_stored_health &= is_undecided;
        self.check = OwnCheck {
            address: address.clone(),
            failing: failing.clone(),
        };
        self.desired = Some(desired.clone());
        if is_undecided && was_passing {
            self.keep_passing();
        }
    }

    /// Continues with the health in `stored`, the states of the keys from before a restart.
    pub(super) fn adopt(&mut self, stored: &[Seen]) {
        let is_passing = |seen: &Seen| {
            let Seen::Stored { value, .. } = seen else {
                return false;
            };
            let instance = Instance::parse(value);
            instance.is_ok_and(|one| one.address == self.check.address && one.failing.is_none())
        };
        if stored.iter().any(is_passing) {
            self.keep_passing();
        }
        // A key that cannot be read may be passing, so only a result may overwrite it.
        self.needs_stored_health =
            stored.contains(&Seen::Hidden) && self.check.failing.as_deref() == Some(CHECKING);
    }

    fn keep_passing(&mut self) {
        self.check.failing = None;
        if let Some(desired) = &mut self.desired {
            desired.instance.failing = None;
        }
    }

    pub(super) fn remove(&mut self) {
        if self.desired.take().is_some()
            && let Some(rejection) = &mut self.rejection
        {
            rejection.retry_at = Instant::now();
        }
        self.needs_stored_health = false;
        self.check.failing = Some("it is no longer registered".to_owned());
    }

    /// The rejection, while it is too early for a retry.
    pub(super) fn waiting(&self) -> Option<&Rejection> {
        (self.rejection.as_ref()).filter(|one| Instant::now() < one.retry_at)
    }

    /// The problem lasts until [`Slot::settle`].
    pub(super) fn reject(&mut self, why: Error, reporter: impl FnOnce() -> Reporter) {
        if why.is(&error::PERMISSION_DENIED) && self.claim.note_denial() {
            return;
        }
        let (mut backoff, problem) = match self.rejection.take() {
            Some(last) => (last.backoff, last.problem),
            None => (REJECTED, reporter()),
        };
        let message = match self.desired {
            Some(_) => "the instance may not be registered; trying again",
            None => "the instance may still be registered; trying again to remove it",
        };
        problem.report(message, &reason(&why), remedy(&why));

        self.is_announced = false;
        self.rejection = Some(Rejection {
            why,
            retry_at: Instant::now() + backoff.pause(),
            backoff,
            problem,
        });
    }

    pub(super) fn attempt(&mut self, write: &Write) {
        let Some(put) = &write.put else { return };
        self.is_announced &= self.claim.lease() == Some(put.lease);
        if !self.claim.attempt(put) {
            return;
        }
        let key = &*String::from_utf8_lossy(&put.key);
        if let Some(rival) = &write.rival {
            let text = "another instance has this id; using a different key to keep both";
            tracing::warn!(key, other = %rival, "{text}");
        }
        if let Some(reason) = write.drained.as_deref() {
            let text = "the instance is drained until `quorate service undrain`";
            tracing::warn!(key, reason, "{text}");
        }
    }

    /// Returns whether the slot is still needed.
    pub(super) fn settle(&mut self, name: &str, stored: Option<Written>) -> bool {
        let key = stored.as_ref().map_or(name.as_bytes(), |one| &one.key);
        let key = String::from_utf8_lossy(key).into_owned();
        self.claim.settle(stored);
        self.rejection = None;
        if self.desired.is_none() {
            tracing::info!(key, "the instance is no longer registered");
            return false;
        }
        let is_checked = !matches!(self.check.failing.as_deref(), Some(STARTING | CHECKING));
        if is_checked && !std::mem::replace(&mut self.is_announced, true) {
            tracing::info!(key, "the instance is registered");
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use proto::error;
    use transport::grpc::status::Status;

    use super::*;
    use crate::names::Address;
    use crate::problems::{Kind, Problems};

    const OWN: &str = "10.0.0.7:80";
    const OTHER: &str = "10.0.0.8:80";

    fn desired(address: &str, failing: Option<&str>) -> Desired {
        let instance = Instance {
            failing: failing.map(str::to_owned),
            ..Instance::at(Address::parse(address).expect("an address"))
        };
        Desired {
            ttl_s: 4,
            instance,
            alias: None,
        }
    }

    fn slot(desired: &Desired, is_undecided: bool) -> Slot {
        let mut slot = Slot::new("services/web/1", desired);
        slot.take(desired, is_undecided);
        slot
    }

    fn is_passing(slot: &Slot) -> bool {
        let failing = &slot.desired.as_ref().expect("desired").instance.failing;
        assert_eq!(*failing, slot.check.failing);
        failing.is_none()
    }

    #[test]
    fn a_restart_adopts_only_a_passing_key_with_the_same_address() {
        let stored = |address, failing| Seen::Stored {
            value: desired(address, failing).instance.to_value().into(),
            lease: 1,
            mod_revision: 1,
        };
        for (seen, expected) in [
            (stored(OWN, None), true),
            (stored(OWN, Some("down")), false),
            (stored(OTHER, None), false),
            (Seen::Missing, false),
            (Seen::Hidden, false),
        ] {
            let undecided = desired(OWN, Some("down"));
            let mut slot = slot(&undecided, true);
            assert!(slot.needs_stored_health);
            slot.adopt(&[Seen::Missing, seen]);
            slot.take(&undecided, true);
            assert_eq!(is_passing(&slot), expected);

            slot.take(&undecided, false);
            assert!(!is_passing(&slot));
        }
    }

    #[test]
    fn a_key_that_cannot_be_read_is_left_alone_until_the_first_result() {
        let mut slot = slot(&desired(OWN, Some(CHECKING)), true);
        slot.adopt(&[Seen::Hidden]);
        assert!(slot.needs_stored_health);

        slot.take(&desired(OWN, Some("down")), true);
        slot.adopt(&[Seen::Hidden]);
        assert!(!slot.needs_stored_health && !is_passing(&slot));
    }

    #[test]
    fn an_edit_keeps_an_instance_passing_only_at_the_same_address() {
        for (before, address, expected) in [
            (None, OWN, true),
            (None, OTHER, false),
            (Some("down"), OWN, false),
        ] {
            let mut slot = slot(&desired(OWN, before), false);
            slot.take(&desired(address, Some("down")), true);
            assert!(!slot.needs_stored_health);
            assert_eq!(is_passing(&slot), expected);
        }
    }

    #[test]
    fn a_rejection_is_one_problem_with_the_remedy_of_its_present_cause() {
        let problems = Problems::default();
        let mut slot = slot(&desired(OWN, None), false);
        for (why, remedy) in [
            (&error::PERMISSION_DENIED, "grant"),
            (&error::NO_SPACE, "alarm disarm"),
            (&error::REQUEST_TOO_LARGE, "tags and metadata"),
        ] {
            let reporter = || problems.reporter(Kind::Registration, "web");
            slot.reject(Status::from(why).into(), reporter);
            let current = problems.current();
            assert!(current.len() == 1 && current[0].remedy.contains(remedy));
        }
        slot.settle("web", None);
        assert_eq!(problems.current(), []);
    }
}
