//! The sizes of the queues and budgets, and the facts that the decision about memory needs.

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use limits::Share;
use limits::decision::{Decision, Demand, decide};
use limits::fair_budget::FairBudget;
use limits::long_calls::DISK_READS_AT_ONCE;
use limits::memory::Memory;
use member::{Member, Overload};
use transport::unfinished;

use super::gate::{Gate, MemberGate};
use super::host_limits::{HostLimits, LoadingHosts};
use super::refusals::Refusals;
use super::{Cost, WRITE_BYTES, watcher_bytes};

/// Maximum weight of the writes in flight on all threads. More writes would not improve the
/// batching of the log, and a later client would wait for all of them.
const WRITES_WEIGHT_MAX: usize = 2_048;
/// Maximum weight of the changes in flight to the small tables. Each change copies the tables.
const TABLES_WEIGHT_MAX: usize = 32;
/// Agents that load the catalog at once. So many fill a link of 1 Gbit/s.
const LOADS_MAX: usize = 8;
/// A thread reports received bytes in steps of this size, so that small requests do not contend for
/// a shared counter.
const UNREPORTED_BYTES_MAX: u64 = 16 << 10;

/// The budgets that the connection threads share.
pub(crate) struct Budgets {
    /// For the requests of all protocols that have not arrived completely.
    pub(crate) unfinished: Arc<unfinished::Budget>,
    /// For large responses that are not sent yet, and for the calls that wait for it.
    pub(super) responses: Arc<FairBudget>,
    pub(super) waiting: Arc<FairBudget>,
    /// For the watchers that are created while memory is short.
    pub(super) watchers: Arc<FairBudget>,
    pub(crate) hosts: HostLimits,
    pub(crate) loading: LoadingHosts,
    response_max: AtomicUsize,
    /// Bytes of a write that add one to its weight.
    write_bytes: AtomicU64,
    writes: Arc<MemberGate>,
    tables: Arc<MemberGate>,
    long_ranges: Arc<MemberGate>,
    disk_reads: Arc<MemberGate>,
    loads: Arc<MemberGate>,
    /// Bytes of requests since a connection thread last measured the memory.
    unmeasured: AtomicU64,
}

impl Budgets {
    pub(crate) fn new(member: &Member) -> Arc<Budgets> {
        let budgets = Budgets {
            unfinished: unfinished::Budget::new(0),
            responses: FairBudget::new(0),
            waiting: FairBudget::new(0),
            watchers: FairBudget::new(0),
            hosts: HostLimits::default(),
            loading: LoadingHosts::default(),
            response_max: AtomicUsize::new(0),
            write_bytes: AtomicU64::new(1),
            writes: MemberGate::new(WRITES_WEIGHT_MAX),
            tables: MemberGate::new(TABLES_WEIGHT_MAX),
            // `limits::long_calls` limits how many of them run.
            long_ranges: MemberGate::new(usize::MAX),
            disk_reads: MemberGate::new(usize::MAX),
            loads: MemberGate::new(LOADS_MAX),
            unmeasured: AtomicU64::new(0),
        };
        budgets.resize(member);
        Arc::new(budgets)
    }

    /// Follows the member's memory limit and its use, and never returns.
    pub(crate) async fn follow(&self, member: &Member) {
        let memory = &member.settings().memory;
        let mut limits = memory.limits();
        let mut pressures = memory.pressures();
        loop {
            self.resize(member);
            // They fail only if their senders are dropped, and the member holds them.
            tokio::select! {
                _ = limits.changed() => {}
                _ = pressures.changed() => {}
            }
        }
    }

    fn resize(&self, member: &Member) {
        let share = |share| member.settings().memory.share_usize(share);

        self.resize_unfinished(&member.settings().memory);
        self.waiting.resize(share(Share::WaitingCalls));
        self.watchers.resize(share(Share::Watchers));

        let write_bytes = (share(Share::Writes) / WRITES_WEIGHT_MAX).max(1);
        self.write_bytes
            .store(write_bytes as u64, Ordering::Relaxed);

        let responses = share(Share::Responses);
        self.response_max.store(responses / 6, Ordering::Relaxed);
        self.responses.resize(responses);
    }

    fn resize_unfinished(&self, memory: &Memory) {
        let share = match memory.is_short() {
            true => Share::UnfinishedShort,
            false => Share::Unfinished,
        };
        self.unfinished.resize(memory.share_usize(share));
    }
}

/// The limits of one connection thread.
pub(crate) struct Limits {
    pub budgets: Arc<Budgets>,
    writes: Gate,
    tables: Gate,
    long_ranges: Gate,
    disk_reads: Gate,
    loads: Gate,
    pub(super) refusals: Refusals,
    /// Bytes of requests that `Budgets::unmeasured` does not include yet.
    unreported: Cell<u64>,
}

impl Limits {
    /// `threads` is the number of connection threads.
    pub(crate) fn new(budgets: Arc<Budgets>, threads: usize) -> Limits {
        // A thread leaves half of the writes to the other threads, if there are any.
        let writes = WRITES_WEIGHT_MAX / threads.min(2);
        Limits {
            writes: Gate::new(&budgets.writes, writes),
            tables: Gate::new(&budgets.tables, TABLES_WEIGHT_MAX / 2),
            long_ranges: Gate::new(&budgets.long_ranges, 1),
            disk_reads: Gate::new(&budgets.disk_reads, DISK_READS_AT_ONCE),
            loads: Gate::new(&budgets.loads, LOADS_MAX),
            budgets,
            refusals: Refusals::default(),
            unreported: Cell::new(0),
        }
    }

    /// Maximum number of bytes charged for one response. A client could rarely reserve more.
    pub(crate) fn response_max(&self) -> usize {
        self.budgets.response_max.load(Ordering::Relaxed)
    }

    fn write_bytes(&self) -> u64 {
        self.budgets.write_bytes.load(Ordering::Relaxed)
    }

    /// The queue in which a write or a long range takes its turn, and its weight there.
    pub(super) fn queue_for(&self, cost: Cost) -> (&Gate, usize) {
        match cost {
            Cost::Write(bytes) | Cost::V2Write(bytes) => {
                (&self.writes, 1 + (bytes / self.write_bytes()) as usize)
            }
            Cost::Tables(bytes) => (&self.tables, 1 + (bytes / WRITE_BYTES) as usize),
            Cost::DiskRead => (&self.disk_reads, 1),
            Cost::Load => (&self.loads, 1),
            _ => (&self.long_ranges, 1),
        }
    }

    /// Refuses what would take the member past its memory limit. Otherwise returns the bytes that
    /// the budget for watchers must cover, if any.
    pub(super) fn check_memory(
        &self,
        member: &Member,
        cost: Cost,
    ) -> Result<Option<usize>, Overload> {
        let memory = &member.settings().memory;
        let demand = self.demand(member, cost);
        match demand {
            Demand::Received(bytes) | Demand::Watcher(bytes) => self.arrived(memory, bytes),
            Demand::Open(kind, _) => self.arrived(memory, kind.bytes()),
            _ => {}
        }
        match decide(memory.usage(), demand) {
            Decision::Admit => Ok(None),
            Decision::Charge(bytes) => Ok(Some(bytes)),
            Decision::Reject(why) => Err(why),
        }
    }

    /// Loads the view only for the demands that depend on it.
    fn demand(&self, member: &Member, cost: Cost) -> Demand {
        let memory = &member.settings().memory;
        match cost {
            Cost::Received(bytes) => Demand::Received(bytes),
            Cost::Watcher(bytes) => Demand::Watcher(watcher_bytes(bytes)),
            Cost::Open(kind) => Demand::Open(kind, memory.open_bytes(kind)),
            Cost::Lease => Demand::Lease,
            Cost::Write(added @ 1..) => Demand::Write {
                added,
                unblocks_compaction: memory.is_short()
                    && member.view.load().needs_revision_to_compact(),
            },
            Cost::V2Write(added @ 1..) => Demand::V2Write {
                added,
                stored: member.view.load().v2().memory_bytes(),
                in_flight: self.budgets.writes.weight() as u64 * self.write_bytes(),
                headroom: memory.headroom(),
            },
            Cost::Tables(added) => Demand::Tables {
                added,
                stored: member.view.load().footprint().tables(),
            },
            Cost::Write(0)
            | Cost::V2Write(0)
            | Cost::Request
            | Cost::LongCall
            | Cost::LongRange
            | Cost::DiskRead
            | Cost::Load
            | Cost::Response { .. } => Demand::Nothing,
        }
    }

    /// Counts received bytes, and measures the memory early if they add up: more can arrive within
    /// one tick than there is memory left.
    pub(super) fn arrived(&self, memory: &Memory, bytes: usize) {
        self.unreported.update(|sum| sum + bytes as u64);
        if self.unreported.get() < UNREPORTED_BYTES_MAX {
            return;
        }

        let bytes = self.unreported.take();
        let unmeasured = &self.budgets.unmeasured;
        let since_measurement = unmeasured.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if since_measurement > memory.share(Share::Unmeasured) {
            unmeasured.store(0, Ordering::Relaxed);
            memory.look();
            // `Budgets::follow` runs on another thread, which may be too late.
            self.budgets.resize_unfinished(memory);
        }
    }
}
