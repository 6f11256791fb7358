//! Admits expensive calls in fair order.
//!
//! A call passes at once while the weight of the calls in flight is below a limit. Otherwise it
//! waits in the queue of its connection. Scheduling is round-robin among users, and among the
//! connections of each user. So a client with thousands of calls delays only itself: the next call
//! of another client overtakes all but one of them. Opening more connections does not help.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::oneshot;
use transport::client_id::ClientId;

/// Threads may share a queue. It takes no lock unless calls wait.
pub(crate) struct FairQueue {
    /// No call passes while the weight in flight is at least this. A single call may exceed it.
    weight_max: usize,
    /// Maximum number of waiting calls. A user is refused once it occupies as many slots as are
    /// free.
    waiting_max: usize,
    /// Weight of the calls in flight.
    weight: AtomicUsize,
    /// The length of `State::waiting`. A new waiter writes this and then reads `weight`, and a call
    /// that ends does the reverse. So at least one of them sees the other.
    waiting: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Calls that arrived since the last search for cancelled calls.
    since_search: usize,
    /// Calls by user, and then by connection.
    waiting: Round<u64, Round<u64, VecDeque<Waiting>>>,
}

/// Queues that take turns. None of them is empty.
struct Round<K, Q> {
    queues: BTreeMap<K, Q>,
    order: VecDeque<K>,
    /// Calls in all queues together.
    len: usize,
}

/// Calls that wait.
trait Queue: Default {
    /// Selects the inner queue of a call.
    type Key;

    fn push(&mut self, place: Self::Key, call: Waiting);

    fn pop(&mut self) -> Option<Waiting>;

    fn len(&self) -> usize;

    fn forget_cancelled(&mut self);
}

struct Waiting {
    weight: usize,
    turn: oneshot::Sender<QueuePermit>,
}

/// A permit from a [`FairQueue`]. Dropping it admits the next call.
pub(crate) struct QueuePermit {
    turns: Arc<FairQueue>,
    weight: usize,
}

impl FairQueue {
    pub(crate) fn new(weight_max: usize, waiting_max: usize) -> Arc<Self> {
        Arc::new(FairQueue {
            weight_max,
            waiting_max,
            weight: AtomicUsize::new(0),
            waiting: AtomicUsize::new(0),
            state: Mutex::default(),
        })
    }

    /// Waits for a permit. Calls `client` only if the call must wait. `None`: too many calls of
    /// this client are already waiting.
    pub(crate) async fn take(
        self: &Arc<Self>,
        weight: usize,
        client: impl FnOnce() -> ClientId,
    ) -> Option<QueuePermit> {
        match self.pass(weight) {
            None => {
                let turn = self.queue(weight, client())?;
                // A call on another thread may have ended meanwhile.
                self.pass_on();
                turn.await.ok()
            }
            turn => turn,
        }
    }

    /// Weight of the calls in flight.
    pub(crate) fn weight(&self) -> usize {
        self.weight.load(SeqCst)
    }

    /// Number of calls of this client's user that wait.
    pub(crate) fn waiting_of(&self, client: ClientId) -> usize {
        self.state()
            .waiting
            .queues
            .get(&client.user)
            .map_or(0, Queue::len)
    }

    /// Returns a permit if one is available without waiting.
    pub(crate) fn pass(self: &Arc<Self>, weight: usize) -> Option<QueuePermit> {
        if self.waiting.load(SeqCst) > 0 {
            return None;
        }
        let add = |used: usize| (used < self.weight_max).then_some(used + weight);
        self.weight.try_update(SeqCst, SeqCst, add).ok()?;
        Some(QueuePermit {
            turns: self.clone(),
            weight,
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state
            .lock()
            .expect("no thread panics while it holds a queue")
    }

    fn queue(&self, weight: usize, client: ClientId) -> Option<oneshot::Receiver<QueuePermit>> {
        let State {
            since_search,
            waiting,
        } = &mut *self.state();

        *since_search += 1;
        // A search looks at all calls, so it must be rare.
        if waiting.len() >= self.waiting_max / 2 && *since_search > waiting.len() / 64 {
            waiting.forget_cancelled();
            self.waiting.store(waiting.len(), SeqCst);
            *since_search = 0;
        }

        let ClientId {
            user, connection, ..
        } = client;
        let own = waiting.queues.get(&user).map_or(0, Queue::len);
        if own >= self.waiting_max - waiting.len() {
            return None;
        }

        let (turn, receiver) = oneshot::channel();
        waiting.push((user, (connection, ())), Waiting { weight, turn });
        self.waiting.store(waiting.len(), SeqCst);
        Some(receiver)
    }

    /// Admits waiting calls until the limit is reached.
    fn pass_on(self: &Arc<Self>) {
        while self.waiting.load(SeqCst) > 0 {
            let mut state = self.state();
            if self.weight() >= self.weight_max {
                return;
            }
            let Some(next) = state.waiting.pop() else {
                return;
            };
            self.weight.fetch_add(next.weight, SeqCst);
            self.waiting.store(state.waiting.len(), SeqCst);
            drop(state);

            let turn = QueuePermit {
                turns: self.clone(),
                weight: next.weight,
            };
            if let Err(mut cancelled) = next.turn.send(turn) {
                // Dropping it with its weight would recurse once for each cancelled call.
                self.weight
                    .fetch_sub(std::mem::take(&mut cancelled.weight), SeqCst);
            }
        }
    }
}

impl<K, Q> Default for Round<K, Q> {
    fn default() -> Self {
        Round {
            queues: BTreeMap::new(),
            order: VecDeque::new(),
            len: 0,
        }
    }
}

impl<K: Ord + Clone, Q: Queue> Queue for Round<K, Q> {
    type Key = (K, Q::Key);

    fn push(&mut self, (key, place): Self::Key, call: Waiting) {
        self.len += 1;
        if !self.queues.contains_key(&key) {
            self.order.push_back(key.clone());
        }
        self.queues.entry(key).or_default().push(place, call);
    }

    /// Takes the next call from the queue whose turn it is.
    fn pop(&mut self) -> Option<Waiting> {
        let key = self.order.pop_front()?;
        let queue = self.queues.get_mut(&key);
        let queue = queue.expect("each key in the order has a queue");
        let next = queue.pop().expect("no queue is empty");
        self.len -= 1;
        if queue.len() == 0 {
            self.queues.remove(&key);
        } else {
            self.order.push_back(key);
        }
        Some(next)
    }

    fn len(&self) -> usize {
        self.len
    }

    fn forget_cancelled(&mut self) {
        self.queues.retain(|_, queue| {
            queue.forget_cancelled();
            queue.len() > 0
        });
        self.order.retain(|key| self.queues.contains_key(key));
        self.len = self.queues.values().map(Queue::len).sum();
    }
}

impl Queue for VecDeque<Waiting> {
    type Key = ();

    fn push(&mut self, (): (), call: Waiting) {
        self.push_back(call);
    }

    fn pop(&mut self) -> Option<Waiting> {
        self.pop_front()
    }

    fn len(&self) -> usize {
        self.len()
    }

    fn forget_cancelled(&mut self) {
        self.retain(|call| !call.turn.is_closed());
    }
}

impl Drop for QueuePermit {
    fn drop(&mut self) {
        if self.weight > 0 {
            self.turns.weight.fetch_sub(self.weight, SeqCst);
            self.turns.pass_on();
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::future::Future;
    use std::pin::{Pin, pin};
    use std::task::{Context, Poll, Waker};

    use super::*;

    type Taking = Pin<Box<dyn Future<Output = Option<QueuePermit>>>>;

    fn poll(taking: &mut Taking) -> Option<Option<QueuePermit>> {
        match taking
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(turn) => Some(turn),
            Poll::Pending => None,
        }
    }

    /// Begins to wait.
    fn take(turns: &Arc<FairQueue>, connection: u64, weight: usize) -> Taking {
        take_as(turns, client(connection), weight)
    }

    fn take_as(turns: &Arc<FairQueue>, client: ClientId, weight: usize) -> Taking {
        let turns = turns.clone();
        let mut taking: Taking = Box::pin(async move { turns.take(weight, || client).await });
        assert!(poll(&mut taking).is_none(), "this call must wait");
        taking
    }

    #[tokio::test]
    async fn one_call_of_another_client_overtakes_the_many_of_the_first() {
        let turns = FairQueue::new(1, 100);
        let running = turns.take(1, || unreachable!("it need not wait")).await;
        let mut many: Vec<Taking> = (0..10).map(|_| take(&turns, 1, 1)).collect();
        let mut other = take(&turns, 2, 1);
        drop(running);
        let first = poll(&mut many[0]).expect("its turn");
        assert!(poll(&mut many[1]).is_none() && poll(&mut other).is_none());
        drop(first);
        let second = poll(&mut other).expect("its turn");
        assert!(poll(&mut many[1]).is_none());
        drop(second);
        assert!(poll(&mut many[1]).is_some());
    }

    #[tokio::test]
    async fn calls_pass_together_up_to_the_limit_and_one_may_cost_more() {
        let turns = FairQueue::new(10, 100);
        let all = [9, 500].map(|weight| turns.take(weight, || client(0)));
        let all = futures_util::future::join_all(all).await;
        let mut waiting = take(&turns, 1, 1);
        let mut also = take(&turns, 1, 1);
        drop(all);
        assert!(poll(&mut waiting).is_some() && poll(&mut also).is_some());
        assert_eq!(turns.weight(), 0);
        assert!(pin!(turns.take(1, || client(0))).await.is_some());
    }

    #[tokio::test]
    async fn a_greedy_client_is_refused_before_others_and_cancelled_calls_leave_no_trace() {
        let turns = FairQueue::new(1, 30);
        let running = turns.take(1, || client(0)).await;
        let greedy: Vec<Taking> = (0..15).map(|_| take(&turns, 1, 1)).collect();
        assert!(turns.take(1, || client(1)).await.is_none());
        let mut other = take(&turns, 2, 1);
        drop(greedy);
        drop(running);
        assert!(poll(&mut other).is_some());
        let state = turns.state();
        let left = (
            turns.weight(),
            state.waiting.len(),
            state.waiting.queues.len(),
            state.waiting.order.len(),
        );
        assert_eq!(left, (0, 0, 0, 0));
    }

    #[tokio::test]
    async fn a_user_with_many_connections_gets_no_more_turns_than_one_with_one() {
        let turns = FairQueue::new(1, 100);
        let running = turns.take(1, || client(0)).await;
        let of = |user, connection| ClientId {
            user,
            ..client(connection)
        };
        let mut many: Vec<Taking> = (0..10)
            .map(|connection| take_as(&turns, of(100, connection % 5), 1))
            .collect();
        let mut bob: Vec<Taking> = (0..2).map(|_| take_as(&turns, of(101, 7), 1)).collect();
        let mut running = running;
        let mut served = Vec::new();
        while served.len() < 12 {
            drop(running.take());
            let all = many.iter_mut().chain(&mut bob).enumerate();
            let mut left = all.filter(|(number, _)| !served.contains(number));
            let next = left.find_map(|(number, taking)| Some((number, poll(taking)?)));
            let (number, turn) = next.expect("one call goes on");
            served.push(number);
            running = turn;
        }
        assert_eq!(served, [0, 10, 1, 11, 2, 3, 4, 5, 6, 7, 8, 9]);
    }

    #[test]
    fn threads_that_share_a_queue_lose_no_wake_up() {
        let turns = FairQueue::new(1, 100);
        let work = async |connection| {
            for _ in 0..2_000 {
                let turn = turns.take(1, || client(connection));
                let turn = tokio::time::timeout(std::time::Duration::from_secs(60), turn).await;
                assert!(matches!(turn, Ok(Some(_))));
            }
        };
        std::thread::scope(|scope| {
            for connection in 0..4 {
                let work = &work;
                scope.spawn(move || {
                    transport::runtime()
                        .expect("a runtime")
                        .block_on(work(connection))
                });
            }
        });
        assert_eq!(turns.weight(), 0);
    }

    pub(crate) fn client(connection: u64) -> ClientId {
        ClientId {
            network: transport::client_id::Network::Local,
            user: connection,
            connection,
        }
    }
}
