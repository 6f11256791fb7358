//! Real clients that record everything they see, judged by the simulator's checker.
//!
//! A [`Recorder`] starts clients that send requests and clients that watch. They use the real ports
//! of real processes, while the test causes faults. At the end the records go to `sim::checker`,
//! which also judges simulated clusters. One order of all changes must explain every answer and
//! every event, and no acknowledged write may be missing.
//!
//! That order comes from watchers of all keys, one per member ([`watchers::follow`]). They must
//! agree. After an interruption each continues at the revision where it stopped, so the order is
//! complete whatever happens to the members. The checker needs the time from which a change was
//! visible. It is the earliest moment at which any client saw the change, so no rule about time is
//! stricter than the observations.

pub mod clients;
pub mod watchers;

use crate::cluster::admin;
use crate::grpc::{Failure, Grpc, code};
use crate::suite::Rng;
use bytes::Bytes;
use proto::etcdserverpb as pb;
use sim::checker;
use sim::checker::history::{
    Change, History, Op, Outcome, Request, Revision, Watch, WatchKind, WatchMessage,
};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// Time limit for the watchers to see the last revision after all faults are repaired.
const CATCH_UP: Duration = Duration::from_secs(30);

/// A violation quotes whole answers. This much of it is printed.
const VIOLATION_CHARS: usize = 1_500;

/// The behaviour of the clients.
#[derive(Debug, Clone)]
pub struct Workload {
    /// Clients that send requests.
    pub clients: usize,
    /// Clients that watch.
    pub watchers: usize,
    /// Number of keys.
    pub keys: u64,
    /// Largest size of a value.
    pub value_bytes: u64,
    /// Longest pause of a client between two calls.
    pub think: Duration,
    /// Compactions per 1000 calls.
    pub compactions: u64,
    /// Lease requests per 1000 calls.
    pub leases: u64,
    /// Avoid two bugs of old versions of etcd. Before 3.5.8, progress is reported although earlier
    /// events are still on their way (etcd #15220). Before 3.5.16, a watcher that starts at a
    /// compacted revision misses its deletions (etcd #19179).
    pub spares_old_etcd: bool,
    /// Timeout of a client's calls.
    pub timeout: Duration,
}

impl Workload {
    /// All kinds of requests, about a thousand a second on an idle machine.
    pub const MIXED: Workload = Workload {
        clients: 12,
        watchers: 4,
        keys: 24,
        value_bytes: 200,
        think: Duration::from_millis(15),
        compactions: 4,
        leases: 60,
        spares_old_etcd: false,
        timeout: Duration::from_secs(9),
    };
}

/// The running clients, and their records.
pub struct Recorder {
    shared: Arc<Shared>,
    runtime: Runtime,
    callers: Vec<JoinHandle<()>>,
    watchers: Vec<JoinHandle<()>>,
    followers: Vec<JoinHandle<()>>,
    /// Members with a watcher of all keys from the first revision on.
    followed: Vec<SocketAddr>,
}

/// Counts of a run without violations.
#[derive(Debug)]
pub struct Verdict {
    /// Calls.
    pub calls: usize,
    /// Answered calls, including rejections.
    pub answered: usize,
    /// Acknowledged writes.
    pub acknowledged: usize,
    /// Revisions.
    pub revisions: usize,
    /// Messages to watchers, without those of the watchers of all keys.
    pub watched: usize,
}

/// Shared by all clients.
pub(crate) struct Shared {
    workload: Workload,
    /// Members that clients may use.
    addresses: Mutex<Vec<SocketAddr>>,
    /// Counts the calls of [`Recorder::serve_by`]. A connection is used in one generation only.
    generation: AtomicUsize,
    begin: Instant,
    /// Clients make no new calls while this is set.
    hold: AtomicBool,
    pace: Mutex<Pace>,
    /// Calls in progress.
    calling: AtomicUsize,
    stop_calling: AtomicBool,
    /// Ends the moving watchers, which must have reached this revision.
    last: OnceLock<i64>,
    stop_following: AtomicBool,
    seen: Mutex<Seen>,
}

/// The speed of the clients, and their last call.
#[derive(Clone, Copy)]
struct Pace {
    /// Longest pause of a client between two calls.
    think: Duration,
    /// Total number of calls after which the clients stop.
    calls_max: usize,
}

impl Pace {
    fn of(workload: &Workload) -> Pace {
        Pace {
            think: workload.think,
            calls_max: usize::MAX,
        }
    }
}

/// All records so far.
#[derive(Default)]
pub(crate) struct Seen {
    ops: Vec<Op>,
    watches: Vec<Watch>,
    /// Changes by revision, from 2 on, each with the time at which a watcher of all keys first
    /// received it.
    log: Vec<(u64, Vec<Change>)>,
    /// The revision that the watcher of all keys has reached, on each member.
    followed_to: BTreeMap<SocketAddr, i64>,
    /// Violations found without the checker: members that report different changes.
    wrong: Vec<String>,
    /// For [`Recorder::take_failures`].
    failures: Vec<String>,
    /// Acknowledged writes.
    acknowledged: usize,
    /// The highest revision in any answer.
    revision: i64,
    /// The last revision that deleted a key, as far as answers show.
    deleted_at: i64,
    /// The highest revision of a compaction request.
    compacted: i64,
    values: u64,
    lease_last: i64,
    leases: Vec<i64>,
    /// Last known mod revision and version of each key.
    known: BTreeMap<Bytes, (i64, i64)>,
}

impl Recorder {
    /// Starts the clients on members at these addresses. The cluster must be new, without any
    /// change so far.
    pub fn start(workload: Workload, addresses: &[SocketAddr], seed: u64) -> Recorder {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let shared = Arc::new(Shared {
            workload: workload.clone(),
            addresses: Mutex::new(addresses.to_vec()),
            generation: AtomicUsize::new(0),
            hold: AtomicBool::new(false),
            pace: Mutex::new(Pace::of(&workload)),
            calling: AtomicUsize::new(0),
            begin: Instant::now(),
            stop_calling: AtomicBool::new(false),
            last: OnceLock::new(),
            stop_following: AtomicBool::new(false),
            seen: Mutex::new(Seen::default()),
        });
        let mut rng = Rng(seed);
        let callers = (0..workload.clients)
            .map(|_| runtime.spawn(clients::work(shared.clone(), Rng(rng.next_u64()))))
            .collect();
        let followers = addresses
            .iter()
            .map(|address| runtime.spawn(watchers::follow(shared.clone(), *address)))
            .collect();
        let watchers = (0..workload.watchers)
            .map(|_| runtime.spawn(watchers::wander(shared.clone(), Rng(rng.next_u64()))))
            .collect();
        Recorder {
            shared,
            runtime,
            callers,
            watchers,
            followers,
            followed: addresses.to_vec(),
        }
    }

    /// From now on clients use only these members, and send requests only over new connections. So
    /// no later call fails because a member was restarted while its client was idle.
    pub fn serve_by(&mut self, addresses: &[SocketAddr]) {
        *self.shared.addresses() = addresses.to_vec();
        self.shared.generation.fetch_add(1, Ordering::SeqCst);
        for address in addresses {
            if !self.followed.contains(address) {
                self.followed.push(*address);
                let follow = watchers::follow(self.shared.clone(), *address);
                self.followers.push(self.runtime.spawn(follow));
            }
        }
    }

    /// Pauses all calls and then runs `look`. Leases may still expire meanwhile.
    pub fn in_silence<T>(&self, look: impl FnOnce() -> T) -> T {
        self.shared.hold.store(true, Ordering::SeqCst);
        while self.shared.calling.load(Ordering::SeqCst) > 0 {
            std::thread::sleep(Duration::from_millis(2));
        }
        let seen = look();
        self.shared.hold.store(false, Ordering::SeqCst);
        seen
    }

    /// Slows the clients down, and stops them after `calls_max` calls in all. So the log has hardly
    /// more entries than that, however fast the machine is.
    pub fn slow_down(&self, think: Duration, calls_max: usize) {
        *self.shared.pace() = Pace { think, calls_max };
    }

    /// Returns to the speed of the workload.
    pub fn speed_up(&self) {
        *self.shared.pace() = Pace::of(&self.shared.workload);
    }

    /// Acknowledged writes so far. While the number grows, the cluster works.
    pub fn acknowledged(&self) -> usize {
        self.shared.seen().acknowledged
    }

    /// Describes each call that has failed since the last time. Replicated rejections are no failures.
    pub fn take_failures(&self) -> Vec<String> {
        std::mem::take(&mut self.shared.seen().failures)
    }

    /// The highest revision in any answer. A healthy member may be below it only for a short time.
    pub fn revision(&self) -> i64 {
        self.shared.seen().revision
    }

    /// Ends the calls. From now on only expiring leases change anything.
    pub fn stop_calling(&mut self) -> Result<(), String> {
        self.shared.stop_calling.store(true, Ordering::Relaxed);
        join(&self.runtime, std::mem::take(&mut self.callers))
    }

    /// Waits until the watchers have seen every revision up to `last`, the current one, then checks
    /// the records. All members must be healthy again.
    pub fn judge(mut self, last: i64) -> Result<Verdict, String> {
        self.stop_calling()?;
        // The last calls may have added revisions.
        let last = last.max(self.shared.seen().revision);
        let members = self.shared.addresses().clone();
        self.catch_up(|seen| {
            let has_all = |member| seen.followed_to.get(member).is_some_and(|to| *to >= last);
            members.iter().all(has_all)
        });
        // Events on their way to the other watchers arrive within this time. Otherwise they are
        // missing.
        std::thread::sleep(Duration::from_secs(1));
        self.shared.last.get_or_init(|| last);
        join(&self.runtime, std::mem::take(&mut self.watchers))?;
        // Leases still expire. The log must have each such change that a watcher has seen.
        let through = members[0];
        let newest = admin::persist(CATCH_UP, || admin::revision(through));
        let newest = newest.map_err(|failure| format!("the newest revision: {failure}"))?;
        self.catch_up(|seen| seen.log.len() as i64 + 1 >= newest);
        self.shared.stop_following.store(true, Ordering::Relaxed);
        join(&self.runtime, std::mem::take(&mut self.followers))?;
        let seen = std::mem::take(&mut *self.shared.seen());
        judge(seen, last)
    }

    /// Waits until `is_done`. If that takes too long, the checks say what is missing.
    fn catch_up(&self, is_done: impl Fn(&Seen) -> bool) {
        let until = Instant::now() + CATCH_UP;
        while !is_done(&self.shared.seen()) && Instant::now() < until {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

fn join(runtime: &Runtime, tasks: Vec<JoinHandle<()>>) -> Result<(), String> {
    runtime.block_on(async {
        for task in tasks {
            task.await.map_err(|e| format!("a client: {e}"))?;
        }
        Ok(())
    })
}

impl Shared {
    pub(crate) fn seen(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pace(&self) -> MutexGuard<'_, Pace> {
        self.pace.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn addresses(&self) -> MutexGuard<'_, Vec<SocketAddr>> {
        self.addresses
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn generation(&self) -> usize {
        self.generation.load(Ordering::SeqCst)
    }

    /// A random member for a request.
    fn some_member(&self, rng: &mut Rng) -> SocketAddr {
        let addresses = self.addresses();
        addresses[rng.below(addresses.len() as u64) as usize]
    }

    /// Whether clients may still use this member.
    fn serves(&self, address: SocketAddr) -> bool {
        self.addresses().contains(&address)
    }

    /// The number of a member in histories.
    fn number_of(&self, address: SocketAddr) -> u64 {
        let place = self.addresses().iter().position(|known| *known == address);
        place.map_or(0, |place| place as u64 + 1)
    }

    pub(crate) fn now_us(&self) -> u64 {
        self.begin.elapsed().as_micros() as u64
    }
}

fn is_acknowledged(op: &Op) -> bool {
    matches!(
        op.outcome,
        Outcome::Put(_)
            | Outcome::Delete(_)
            | Outcome::Txn(_)
            | Outcome::LeaseGranted { .. }
            | Outcome::LeaseRevoked { .. }
    )
}

/// Makes a history of the records and checks it.
fn judge(seen: Seen, last: i64) -> Result<Verdict, String> {
    if let Some(wrong) = seen.wrong.first() {
        return Err(wrong.clone());
    }
    if (seen.log.len() as i64) + 1 < last {
        return Err(format!(
            "the log ends at revision {}, but {last} was answered: acknowledged writes are lost",
            seen.log.len() + 1
        ));
    }
    let verdict = Verdict {
        calls: seen.ops.len(),
        answered: seen.ops.iter().filter(|op| op.return_us.is_some()).count(),
        acknowledged: seen.acknowledged,
        revisions: seen.log.len(),
        watched: seen.watches.iter().map(|watch| watch.messages.len()).sum(),
    };
    let history = history(seen);
    let violations = checker::check(&history);
    if violations.is_empty() {
        return Ok(verdict);
    }
    let count = violations.len();
    let short = |violation: &checker::Violation| {
        let whole = violation.to_string();
        whole.chars().take(VIOLATION_CHARS).collect::<String>()
    };
    let first: Vec<String> = violations.iter().take(5).map(short).collect();
    Err(format!(
        "{count} violations in {verdict:?}; the first:\n{}",
        first.join("\n")
    ))
}

fn history(seen: Seen) -> History {
    let earliest = earliest_sightings(&seen);
    let log = seen.log.into_iter().zip(2..).zip(earliest);
    History {
        log: log
            .map(|(((_, changes), number), seen_us)| Revision {
                number,
                seen_us,
                changes,
            })
            .collect(),
        ops: seen.ops,
        watches: seen.watches,
        // All processes and the clients use the same clock.
        clock_rate_max: 1000,
        // The membership does not change while these clients run.
        ..History::default()
    }
}

/// For each revision from 2 on, the time at which any client first saw it or a later one.
fn earliest_sightings(seen: &Seen) -> Vec<u64> {
    let mut earliest: Vec<u64> = seen.log.iter().map(|(seen_us, _)| *seen_us).collect();
    let mut sight = |time_us: u64, revision: i64| {
        if let Some(known) = usize::try_from(revision - 2)
            .ok()
            .and_then(|place| earliest.get_mut(place))
        {
            *known = (*known).min(time_us);
        }
    };
    for op in &seen.ops {
        if let (Some(return_us), Some(revision)) = (op.return_us, op.revision()) {
            sight(return_us, revision);
        }
    }
    for message in seen.watches.iter().flat_map(|watch| &watch.messages) {
        sight(message.time_us, message.revision);
        if let WatchKind::Events { events, .. } = &message.kind {
            for kv in events.iter().filter_map(|event| event.kv.as_ref()) {
                sight(message.time_us, kv.mod_revision);
            }
        }
    }
    for place in (1..earliest.len()).rev() {
        earliest[place - 1] = earliest[place - 1].min(earliest[place]);
    }
    earliest
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::mvccpb;

    fn put(value: &str, call_us: u64, return_us: Option<u64>, revision: i64) -> Op {
        let outcome = match return_us {
            None => Outcome::Unknown,
            Some(_) => Outcome::Put(pb::PutResponse {
                header: Some(pb::ResponseHeader {
                    revision,
                    ..Default::default()
                }),
                prev_kv: None,
            }),
        };
        Op {
            call_us,
            return_us,
            member: 1,
            request: Request::Put(pb::PutRequest {
                key: "k".into(),
                value: Bytes::copy_from_slice(value.as_bytes()),
                ..Default::default()
            }),
            outcome,
        }
    }

    fn change(value: &str, create: i64, revision: i64, version: i64) -> Vec<Change> {
        vec![Change {
            key: "k".into(),
            now: Some(mvccpb::KeyValue {
                key: "k".into(),
                create_revision: create,
                mod_revision: revision,
                version,
                value: Bytes::copy_from_slice(value.as_bytes()),
                lease: 0,
            }),
        }]
    }

    fn seen(ops: Vec<Op>, log: Vec<(u64, Vec<Change>)>) -> Seen {
        Seen {
            acknowledged: ops.iter().filter(|op| is_acknowledged(op)).count(),
            ops,
            log,
            ..Seen::default()
        }
    }

    #[test]
    fn what_was_acknowledged_is_in_the_log_or_lost() {
        let ops = || vec![put("a", 10, Some(20), 2), put("b", 30, Some(40), 3)];
        let log = vec![(25, change("a", 2, 2, 1)), (45, change("b", 2, 3, 2))];
        assert_eq!(judge(seen(ops(), log.clone()), 3).unwrap().acknowledged, 2);
        let lost = judge(seen(ops(), log[..1].to_vec()), 3).unwrap_err();
        assert!(lost.contains("lost"), "{lost}");
        // Another write in its place is an error as well.
        let other = vec![(25, change("a", 2, 2, 1)), (45, change("c", 2, 3, 2))];
        assert!(judge(seen(ops(), other), 3).is_err());
    }

    #[test]
    fn a_write_without_an_answer_may_be_there_or_not() {
        let ops = || vec![put("a", 10, None, 0), put("b", 30, Some(40), 2)];
        assert!(judge(seen(ops(), vec![(45, change("b", 2, 2, 1))]), 2).is_ok());
        let late = vec![(45, change("b", 2, 2, 1)), (50, change("a", 2, 3, 2))];
        assert!(judge(seen(ops(), late), 2).is_ok());
    }

    #[test]
    fn a_revision_is_seen_when_the_first_of_all_sees_it() {
        let ops = vec![put("b", 30, Some(40), 3)];
        let log = vec![(90, change("a", 2, 2, 1)), (95, change("b", 2, 3, 2))];
        // A client that got an answer at revision 3 also knew that revision 2 exists.
        assert_eq!(earliest_sightings(&seen(ops, log)), [40, 40]);
    }
}
