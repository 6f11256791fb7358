//! Decides when clients and proxies leave a member that is connected but does not serve.
//!
//! A call that is dropped or overdue proves nothing: the caller may be impatient, the call may wait
//! by design, or the whole cluster may be slow. So it only makes its member suspect ([`observe`]).
//! That starts a background check, which outlives the call ([`Monitor::suspect`]). Traffic moves
//! only if another member passes a probe, and the suspect then fails one with more time.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use backoff::Backoff;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout};
use transport::BoxFuture;

use crate::connection::lock;

/// A delay that is no reason for suspicion. A move takes about three times as long.
const GRACE: Duration = Duration::from_millis(500);
/// Intervals at which a waiting call makes its member suspect. A lock can wait for days.
const OVERDUE: Backoff = Backoff::new(GRACE, Duration::from_secs(60)).doubling();
/// Time for another member to pass a probe, which may include an election.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const PROBE_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(200), Duration::from_secs(1)).doubling();
/// Shortest time between two checks of one member.
const CHECK_GAP: Duration = Duration::from_secs(1);

/// The members that a client can choose from.
pub trait Members: Send + Sync + 'static {
    type Address: Clone + PartialEq + std::fmt::Display + Send + Sync;

    fn addresses(&self) -> Vec<Self::Address>;

    /// Whether the member serves a request that needs a quorum. The caller limits the time.
    fn probe<'a>(&'a self, member: &'a Self::Address) -> BoxFuture<'a, bool>;
}

/// Runs at most one check of each member at a time.
#[derive(Debug)]
pub struct Monitor<M: Members> {
    pub members: M,
    checking: Mutex<Vec<M::Address>>,
}

impl<M: Members> Monitor<M> {
    pub fn new(members: M) -> Arc<Self> {
        Arc::new(Monitor {
            members,
            checking: Mutex::default(),
        })
    }

    /// Starts a check unless one is running. If another member does better, the check awaits
    /// `move_to` with that member's address.
    pub fn suspect<F: Future<Output = ()> + Send>(
        self: &Arc<Self>,
        suspect: &M::Address,
        move_to: impl FnOnce(M::Address) -> F + Send + 'static,
    ) {
        // A call can be dropped after its runtime.
        let Ok(runtime) = tokio::runtime::Handle::try_current() else {
            return;
        };
        {
            let mut checking = lock(&self.checking);
            if checking.contains(suspect) {
                return;
            }
            checking.push(suspect.clone());
        }

        let monitor = self.clone();
        let suspect = suspect.clone();
        runtime.spawn(async move {
            if let Some(better) = monitor.find_better(&suspect).await {
                move_to(better).await;
            }
            sleep(CHECK_GAP).await;
            lock(&monitor.checking).retain(|member| *member != suspect);
        });
    }

    async fn find_better(&self, suspect: &M::Address) -> Option<M::Address> {
        let mut others = self.members.addresses();
        others.retain(|other| other != suspect);
        if others.is_empty() {
            return None;
        }

        let compare = async {
            sleep(GRACE).await;
            let mut probes = FuturesUnordered::new();
            for other in others {
                probes.push(async move { (self.until_serving(&other).await, other) });
            }
            let (latency, better) = timeout(PROBE_TIMEOUT, probes.next()).await.ok()??;
            drop(probes);

            // An election may just have ended, so the suspect's earlier failures do not count.
            let retry = timeout(latency + GRACE, self.until_serving(suspect)).await;
            retry.is_err().then_some(better)
        };
        tokio::select! {
            biased;
            _ = self.until_serving(suspect) => None,
            better = compare => better,
        }
    }

    /// Returns the latency of the first probe that passes.
    async fn until_serving(&self, member: &M::Address) -> Duration {
        let mut backoff = PROBE_BACKOFF;
        loop {
            let began = Instant::now();
            if self.members.probe(member).await {
                return began.elapsed();
            }
            sleep(backoff.pause()).await;
        }
    }
}

/// Awaits a response. Calls `suspect` while it is overdue, and if this future is dropped early.
pub async fn observe<T>(response: impl Future<Output = T>, suspect: impl Fn()) -> T {
    let mut call = Call {
        suspect,
        has_response: false,
    };
    let mut response = pin!(response);
    let mut overdue = OVERDUE;
    loop {
        match timeout(overdue.pause(), &mut response).await {
            Ok(response) => {
                call.finish();
                return response;
            }
            Err(_) => (call.suspect)(),
        }
    }
}

struct Call<F: Fn()> {
    suspect: F,
    has_response: bool,
}

impl<F: Fn()> Call<F> {
    fn finish(&mut self) {
        self.has_response = true;
    }
}

impl<F: Fn()> Drop for Call<F> {
    fn drop(&mut self) {
        if !self.has_response {
            (self.suspect)();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEVER: u64 = 1_000_000;

    struct Model {
        began: Instant,
        /// For each member, in milliseconds: when it starts to serve, and its latency.
        members: Vec<(u64, u64)>,
        probed: Mutex<Vec<usize>>,
    }

    impl Members for Model {
        type Address = usize;

        fn addresses(&self) -> Vec<usize> {
            (0..self.members.len()).collect()
        }

        fn probe<'a>(&'a self, member: &'a usize) -> BoxFuture<'a, bool> {
            Box::pin(async move {
                lock(&self.probed).push(*member);
                let (serves_from, latency) = self.members[*member];
                sleep(Duration::from_millis(latency)).await;
                self.began.elapsed() >= Duration::from_millis(serves_from)
            })
        }
    }

    /// Drops a hundred calls to member 0 after a millisecond each. Returns the moves and the probes.
    async fn drop_calls(members: &[(u64, u64)]) -> (Vec<usize>, Vec<usize>) {
        let monitor = Monitor::new(Model {
            began: Instant::now(),
            members: members.to_vec(),
            probed: Mutex::default(),
        });
        let moves = Arc::new(Mutex::new(Vec::new()));
        for _ in 0..100 {
            let call = observe(std::future::pending::<()>(), || {
                let moves = moves.clone();
                monitor.suspect(&0, move |better| async move { lock(&moves).push(better) });
            });
            let _ = timeout(Duration::from_millis(1), call).await;
        }

        sleep(3 * PROBE_TIMEOUT).await;
        assert!(lock(&monitor.checking).is_empty(), "every check ends");
        (lock(&moves).clone(), lock(&monitor.members.probed).clone())
    }

    #[tokio::test(start_paused = true)]
    async fn traffic_moves_only_to_a_member_that_does_better() {
        for (case, members, moves) in [
            ("frozen", [(0, NEVER), (0, NEVER), (0, 5)], vec![2]),
            (
                "isolated leader",
                [(NEVER, 5), (2_000, 5), (NEVER, 5)],
                vec![1],
            ),
            ("all slow", [(0, 4_000), (0, 2_000), (0, 3_000)], vec![]),
            ("election", [(2_100, 5), (2_000, 5), (2_000, 5)], vec![]),
            ("no quorum", [(0, NEVER), (NEVER, 5), (NEVER, 5)], vec![]),
        ] {
            assert_eq!(drop_calls(&members).await.0, moves, "{case}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn impatient_callers_cost_one_probe_and_none_with_a_single_endpoint() {
        assert_eq!(drop_calls(&[(0, 50), (0, 1)]).await, (vec![], vec![0]));
        assert_eq!(drop_calls(&[(0, NEVER)]).await, (vec![], vec![]));
        observe(sleep(GRACE / 2), || panic!("the response was in time")).await;
    }
}
