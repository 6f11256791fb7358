//! Hands the results of comparisons from `cluster::comparison` to their consumers.

use replica::digests::Standing;
use tokio::sync::{Notify, watch};

/// The result of the last comparison, and the requests for another one.
#[derive(Default)]
pub(crate) struct Verdicts {
    rounds: watch::Sender<Rounds>,
    wanted: Notify,
}

#[derive(Default)]
struct Rounds {
    begun: u64,
    concluded: u64,
    /// The last standing besides `Unknown`, and the raft index at which it was found.
    found: Option<(Standing, u64)>,
}

impl Verdicts {
    pub(crate) fn last(&self) -> Option<(Standing, u64)> {
        self.rounds.borrow().found
    }

    /// Requests a comparison, and waits for one that begins after this call. The caller needs a
    /// time limit.
    pub(crate) async fn next(&self) {
        let mut rounds = self.rounds.subscribe();
        let round = rounds.borrow().begun + 1;
        self.wanted.notify_one();
        // Fails only if the sender is dropped, and `self` holds it.
        let _ = rounds.wait_for(|rounds| rounds.concluded >= round).await;
    }

    /// Waits until a comparison is requested.
    pub(crate) async fn requested(&self) {
        self.wanted.notified().await;
    }

    /// Requests another comparison.
    pub(crate) fn request(&self) {
        self.wanted.notify_one();
    }

    pub(crate) fn begin(&self) {
        self.rounds.send_modify(|rounds| rounds.begun += 1);
    }

    /// Ends the wait for the current comparison, and drops the result of earlier ones.
    pub(crate) fn forget(&self) {
        (self.rounds).send_modify(|rounds| (rounds.concluded, rounds.found) = (rounds.begun, None));
    }

    /// Ends the wait for the current comparison. It may conclude again when more members respond.
    pub(crate) fn conclude(&self, standing: Standing, index: u64) {
        self.rounds.send_modify(|rounds| {
            rounds.concluded = rounds.begun;
            // A dispute ends when the other member is stopped; a confirmation stays true.
            let is_confirmed = matches!(rounds.found, Some((Standing::Agrees, _)));
            if standing != Standing::Unknown || !is_confirmed {
                rounds.found = (standing != Standing::Unknown).then_some((standing, index));
            }
        });
    }
}
