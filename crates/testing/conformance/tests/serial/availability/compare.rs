//! Finds the figures in which etcd does better, and the documented reasons for them.

use super::observation::{Client, DEADLINE_MS, INTERVAL_MS, Key, Measure, Observation};
use super::scenario::{DiskFault, Fault, Scenario, Target};

/// A figure in which Quorate is worse by more than the noise.
#[derive(Debug)]
pub struct Difference {
    pub key: Key,
    pub etcd: i64,
    pub quorate: i64,
}

impl Difference {
    /// The case in `docs/migrate/compat.md` that explains this difference.
    pub fn reason(&self, scenario: &Scenario) -> Option<&'static str> {
        let allowed = ALLOWED
            .iter()
            .find(|allowed| (allowed.covers)(scenario, self));
        allowed.map(|allowed| allowed.case)
    }

    /// The amount beyond the noise.
    fn excess(&self) -> i64 {
        self.quorate - self.etcd - margin(self.key.measure)
    }
}

/// The noise between two clusters of etcd; `docs/internals/testing.md` has the measurement.
fn margin(measure: Measure) -> i64 {
    match measure {
        Measure::FailedRequests => 5,
        Measure::OutageMs | Measure::FrozenMs => 2_500,
        Measure::Lost | Measure::NeedsOperator => 0,
    }
}

pub fn compare(etcd: &Observation, quorate: &Observation) -> Vec<Difference> {
    let pairs = quorate.iter().map(|(key, value)| Difference {
        key: key.clone(),
        etcd: etcd.get(key).copied().unwrap_or(0),
        quorate: *value,
    });
    pairs.filter(|difference| difference.excess() > 0).collect()
}

/// A deliberate difference.
struct Allowed {
    /// The first cell of its row in `docs/migrate/compat.md`.
    case: &'static str,
    covers: fn(&Scenario, &Difference) -> bool,
}

const ALLOWED: &[Allowed] = &[Allowed {
    case: "A member's disk stalls",
    covers: is_rejected_instead_of_held,
}];

/// etcd holds requests during a stall, so those within a deadline of its end succeed.
fn is_rejected_instead_of_held(scenario: &Scenario, difference: &Difference) -> bool {
    let deadline_ms = match difference.key.client {
        Client::GoTarget | Client::JsonTarget => DEADLINE_MS,
        // A cycle has two requests.
        Client::Locks => 2 * DEADLINE_MS,
        _ => return false,
    };
    matches!(scenario.fault, Fault::Disk(_, DiskFault::Hung))
        && scenario.target != Target::All
        && scenario.duration_ms > DEADLINE_MS
        && difference.key.measure == Measure::FailedRequests
        && difference.excess() <= deadline_ms / INTERVAL_MS
}

mod tests {
    use super::super::scenario::Volume;
    use super::*;

    fn observation(client: Client, measure: Measure, value: i64) -> Observation {
        let key = Key {
            client,
            operation: "put".into(),
            measure,
        };
        Observation::from([(key, value)])
    }

    #[test]
    fn only_a_figure_that_is_worse_beyond_the_margin_differs() {
        for measure in [Measure::FailedRequests, Measure::OutageMs, Measure::Lost] {
            let of = |value| observation(Client::GoAll, measure, value);
            let limit = 7 + margin(measure);
            assert!(compare(&of(7), &of(limit)).is_empty());
            assert!(compare(&of(limit + 1), &of(7)).is_empty());
            assert_eq!(compare(&of(7), &of(limit + 1)).len(), 1);
            assert_eq!(compare(&Observation::new(), &of(limit)).len(), 1);
        }
    }

    #[test]
    fn a_reason_covers_only_its_fault_its_clients_and_its_amount() {
        let is_allowed = |fault, client, failures| {
            let scenario = Scenario::new(Fault::Disk(Volume::Shared, fault), Target::Follower);
            let quorate = observation(client, Measure::FailedRequests, failures);
            compare(&Observation::new(), &quorate)[0]
                .reason(&scenario)
                .is_some()
        };
        assert!(is_allowed(DiskFault::Hung, Client::GoTarget, 10));
        assert!(!is_allowed(DiskFault::Hung, Client::GoTarget, 30));
        assert!(!is_allowed(DiskFault::Hung, Client::GoAll, 10));
        assert!(!is_allowed(
            DiskFault::Slow { sync_ms: 600 },
            Client::GoTarget,
            10
        ));
    }

    #[test]
    fn the_manual_explains_every_allowed_difference() {
        let path = conformance::programs::repository().join("docs/migrate/compat.md");
        let page = std::fs::read_to_string(path).unwrap();
        for Allowed { case, .. } in ALLOWED {
            assert!(page.contains(&format!("\n| {case} |")), "{case}");
        }
    }
}
