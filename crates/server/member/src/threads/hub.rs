//! Runs a watch hub on its thread. While that is idle, connection threads take cheap steps for it.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use replica::watch::{Effect, Hub, Input};
use state::ReadView;

use super::{Alarm, DRAIN_MAX, ThreadContext, now_since};
use crate::Member;
use crate::calls::hubs::{HubInput, Hubs, RunningHub};
use crate::calls::watching::Sink;

/// Bounds of `watch::Limits::small_bytes`. The memory reserve of a stream covers the lower one.
const SMALL_BYTES_MIN: usize = 512;
const SMALL_BYTES_MAX: usize = 16 << 10;
/// Time for which small batches gather at a hub without streams, which only has to free them.
const DOZE: Duration = Duration::from_secs(1);

/// A hub with its connections to the rest of the member.
pub(super) struct HubDriver {
    /// Held from taking inputs until their effects are posted, which keeps both in order.
    hub: Mutex<Hub<ReadView>>,
    hubs: Arc<Hubs>,
    number: usize,
    sink: Sink,
    member: Arc<Member>,
    alarm: Alarm,
    clock: Instant,
}

impl HubDriver {
    pub(super) fn new(
        hubs: &Arc<Hubs>,
        number: usize,
        view: ReadView,
        context: &ThreadContext,
        alarm: Alarm,
    ) -> Arc<HubDriver> {
        let limits = context.watch_limits.clone();
        let driver = Arc::new(HubDriver {
            hub: Mutex::new(match number == hubs.merging() {
                true => Hub::merging(limits, view),
                false => Hub::new(limits, view),
            }),
            hubs: hubs.clone(),
            number,
            sink: context.watch_sink.clone(),
            member: context.member.clone(),
            alarm,
            clock: Instant::now(),
        });
        hubs.get(number)
            .set_running(Arc::<HubDriver>::downgrade(&driver));
        driver
    }

    /// Handles all waiting inputs, then a slice of catching up, and repeats until the member stops.
    pub(super) fn run(&self) {
        let inbox = &self.hubs.get(self.number).inbox;
        while !self.alarm.is_stopping() {
            let mut hub = self
                .hub
                .lock()
                .expect("no thread panics while it holds a hub");
            let mut inputs = Vec::new();
            inbox.take(DRAIN_MAX, &mut inputs);
            if inputs.is_empty() {
                inputs.push(Input::Tick);
            }

            self.share_memory(&mut hub);
            let wants_turn = self.step(&mut hub, inputs);
            if wants_turn || self.alarm.is_stopping() {
                continue;
            }

            let sleep = Sleep::of(&hub);
            drop(hub);
            match sleep {
                Sleep::Doze => inbox.doze(Instant::now() + DOZE),
                Sleep::Until(deadline) => inbox.wait(deadline.map(|after| self.clock + after)),
            }
        }
        inbox.close();
    }

    /// Divides the memory for events among the hubs that have streams.
    fn share_memory(&self, hub: &mut Hub<ReadView>) {
        let in_use = self.hubs.in_use().max(1);
        let memory = &self.member.settings().memory;
        let hard = (memory.share_usize(limits::Share::Events) / in_use).max(1);
        hub.set_hard_bytes(hard);
        // Every stream may get one small message beyond that, so together they get as much again.
        let streams = self.hubs.get(self.number).streams().max(1);
        hub.set_small_bytes((hard / streams).clamp(SMALL_BYTES_MIN, SMALL_BYTES_MAX));
        hub.set_total_bytes(memory.share_usize(limits::Share::QueuedEvents) / in_use);
    }

    /// Handles inputs and posts their effects. Returns whether watchers need to catch up.
    fn step(&self, hub: &mut Hub<ReadView>, inputs: impl IntoIterator<Item = HubInput>) -> bool {
        let mut effects = Vec::new();
        for input in inputs {
            if let Err(fault) = hub.step(now_since(self.clock), input, &mut effects) {
                self.alarm.raise(fault);
                return false;
            }
        }

        let stats = hub.stats();
        self.hubs.get(self.number).set_watchers(stats.watchers);
        self.member.metrics.set_watch_stats(self.number, stats);

        let wants_turn = effects
            .iter()
            .any(|effect| matches!(effect, Effect::WantsTurn));
        if !effects.is_empty() {
            (self.sink)(effects);
        }
        wants_turn
    }
}

impl RunningHub for HubDriver {
    fn step_or_queue(&self, input: HubInput) {
        let inbox = &self.hubs.get(self.number).inbox;
        let hub = self.hub.try_lock().ok();
        // After a fault, the hub may be in the middle of a batch.
        let Some(mut hub) = hub.filter(|_| inbox.is_empty() && !self.alarm.is_stopping()) else {
            return inbox.push(input);
        };

        let sleep = Sleep::of(&hub);
        let needs_thread = self.step(&mut hub, [input]) || Sleep::of(&hub) != sleep;
        drop(hub);
        if needs_thread {
            inbox.interrupt();
        }
    }
}

/// The kind of wait of an idle hub's thread.
#[derive(PartialEq, Eq)]
enum Sleep {
    /// Without streams, batches do not wake it.
    Doze,
    /// Until an input arrives, or until this time on the hub's clock.
    Until(Option<Duration>),
}

impl Sleep {
    fn of(hub: &Hub<ReadView>) -> Sleep {
        if hub.stats().streams == 0 {
            return Sleep::Doze;
        }
        Sleep::Until(
            hub.next_deadline()
                .map(|at| Duration::from_micros(at.monotonic_us)),
        )
    }
}
