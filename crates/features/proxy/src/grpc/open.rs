//! Rejects new streams and connections before they exhaust the memory, as a member does.

use std::cell::Cell;
use std::rc::Rc;

use machine::memory::SOCKET_BYTES;
use machine::shares::Share;

/// The memory is measured before every so many admissions, which cannot fill the margin.
const MEASURE_EVERY: usize = 32;
/// One stream and one connection are always admitted for so many bytes of the limit, because freed
/// memory may not return to the system.
const BYTES_PER_GUARANTEED: u64 = 256 << 10;

/// Keep it until the stream or connection ends.
pub(super) type Permit = Rc<()>;

/// The streams and connections of all clients.
#[derive(Default)]
pub(super) struct Open {
    /// The memory limit.
    pub limit: Cell<u64>,
    streams: Counter,
    connections: Counter,
}

#[derive(Default)]
struct Counter {
    permits: Permit,
    /// Admissions until the next measurement.
    unmeasured: Cell<usize>,
    is_short: Cell<bool>,
}

impl Counter {
    fn count(&self) -> u64 {
        Rc::strong_count(&self.permits) as u64 - 1
    }
}

impl Open {
    /// Streams are rejected first, which leaves room for the connections of other calls.
    pub(super) fn stream(&self) -> Option<Permit> {
        self.admit(&self.streams, "streams", Share::ProxyStreams)
    }

    pub(super) fn connection(&self) -> Option<Permit> {
        self.admit(&self.connections, "connections", Share::ProxyConnections)
    }

    fn admit(&self, counter: &Counter, name: &str, level: Share) -> Option<Permit> {
        let (open, limit) = (counter.count(), self.limit.get());
        if open < limit / BYTES_PER_GUARANTEED {
            return Some(counter.permits.clone());
        }

        let unmeasured = match counter.unmeasured.get() {
            0 if self.used() > level.of(limit) => {
                if !counter.is_short.replace(true) {
                    tracing::warn!(open, "rejecting new {name}: raise the memory limit");
                }
                return None;
            }
            0 => MEASURE_EVERY,
            left => left - 1,
        };
        counter.unmeasured.set(unmeasured);
        counter.is_short.set(false);
        Some(counter.permits.clone())
    }

    fn used(&self) -> u64 {
        machine::memory::used().unwrap_or(0) + self.connections.count() * SOCKET_BYTES
    }
}
