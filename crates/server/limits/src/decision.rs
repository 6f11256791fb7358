//! Decides whether a request gets the memory that it asks for. Everything here is pure.
//!
//! [`decide`] runs for every request, so it neither allocates nor locks, and a [`Demand`] carries
//! the facts that only its own rule needs.

use machine::shares::Pressure;
use state::v2;

use crate::{Overload, Share};

/// Requests up to this size are admitted even while memory is short, and such responses need no
/// memory of a budget. `transport` has a bound for them.
pub const FREE_BYTES: usize = 64 << 10;
/// Copies of a new v2 value: in the tree, and in a checkpoint for its key and its event.
const V2_COPIES: u64 = 3;

/// The measured and computed bytes from which the [`Pressure`] follows.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Totals {
    pub limit: u64,
    pub used: u64,
    /// What a start with the current state would need.
    pub at_start: u64,
    /// What a deletion of all keys would need in addition.
    pub removal: u64,
}

impl Totals {
    /// Bytes that are in use or that a start would need, whichever is more.
    pub(crate) fn needed(self) -> u64 {
        self.used.max(self.at_start)
    }

    /// Bytes that are kept free for deletions, beyond [`Share::Deletions`].
    pub(crate) fn reserve(self) -> u64 {
        self.removal.saturating_sub(Share::Deletions.of(self.limit))
    }

    /// Additional bytes that can be used before memory is short.
    pub(crate) fn headroom(self) -> u64 {
        Share::Short
            .of(self.limit)
            .saturating_sub(self.needed() + self.reserve())
    }

    /// The pressure that follows `before`.
    pub(crate) fn pressure(self, before: Pressure) -> Pressure {
        // Hysteresis: with a single threshold, each request could change the pressure.
        let short = match before {
            Pressure::Short => Share::Recovered,
            _ => Share::Short,
        };
        if self.needed() + self.reserve() > short.of(self.limit) {
            Pressure::Short
        } else if self.used > Share::Tight.of(self.limit) {
            Pressure::Tight
        } else if self.used > Share::Raised.of(self.limit) {
            Pressure::Raised
        } else {
            Pressure::None
        }
    }
}

/// The member's memory at its last measurement.
#[derive(Clone, Copy, Debug)]
pub struct Usage {
    pub limit: u64,
    pub used: u64,
    pub pressure: Pressure,
}

/// Something that a client keeps open, and that is charged at a fixed size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Open {
    /// A streaming call, such as a watch stream.
    Stream,
    Connection,
}

impl Open {
    /// The memory of an idle one, including that in the kernel.
    pub const fn bytes(self) -> usize {
        match self {
            Open::Stream => transport::unfinished::CALL_BYTES,
            Open::Connection => 10 << 10,
        }
    }
}

/// The memory that a request asks for. Sizes are in bytes.
#[derive(Clone, Copy, Debug)]
pub enum Demand {
    /// It stores nothing, or very little: a read, a deletion or a compaction.
    Nothing,
    /// This much of a request is in memory.
    Received(usize),
    /// A new watcher of this size.
    Watcher(usize),
    /// A new stream or connection, beside others of its kind with this size.
    Open(Open, u64),
    Lease,
    /// A change that adds keys or values.
    Write {
        added: u64,
        /// Deleted keys remain, and only a compaction at a new revision can free them.
        unblocks_compaction: bool,
    },
    V2Write {
        added: u64,
        stored: u64,
        /// Accepted writes that `stored` does not include yet.
        in_flight: u64,
        /// What can be used before memory is short.
        headroom: u64,
    },
    /// A change of the users, roles, members or alarms.
    Tables {
        added: u64,
        stored: u64,
    },
}

/// The outcome of [`decide`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Admit,
    /// Admit it if this many bytes fit into the client's part of [`Share::Watchers`].
    Charge(usize),
    Reject(Overload),
}

/// Rejects what would take the member past its memory limit.
#[inline]
pub fn decide(usage: Usage, demand: Demand) -> Decision {
    use Decision::{Admit, Charge, Reject};
    let is_short = usage.pressure == Pressure::Short;
    let share = |share: Share| share.of(usage.limit);

    match demand {
        // The small tables exist in several copies, and each change makes more.
        Demand::Tables { added, stored } => {
            // The bytes count twice, because another large change may not be in the view yet.
            // Further changes wait, and are then checked again.
            let needed = stored + 2 * added;
            if needed > share(Share::Tables) {
                Reject(Overload::Tables)
            } else if is_short && needed > share(Share::TablesShort) {
                Reject(Overload::Memory)
            } else {
                // Adding a member or a user must stay possible.
                Admit
            }
        }
        // A checkpoint copies the changed v2 keys long after they were accepted.
        Demand::V2Write {
            added,
            stored,
            in_flight,
            headroom,
        } => {
            let needed = stored + V2_COPIES * (added + in_flight);
            // Small writes may exceed the share, so that they can push large values out of the
            // history.
            let history = V2_COPIES * v2::HISTORY_MAX * added;
            let checkpoint = needed.min(history).min(share(Share::V2Checkpoint));
            if needed > share(Share::V2Keys) && stored + history > share(Share::V2SmallWrites) {
                Reject(Overload::V2Keys)
            } else if is_short || headroom < checkpoint {
                Reject(Overload::Memory)
            } else {
                Admit
            }
        }
        _ if !is_short => Admit,

        Demand::Nothing => Admit,
        // The request may be a read or a deletion, so some are admitted however much data there is.
        Demand::Received(..=FREE_BYTES) => Admit,
        // Watches are reads too.
        Demand::Watcher(bytes) => Charge(bytes),
        // These cannot be taken back like a cache, so they get what is free. Streams end first,
        // which leaves room for the connection of someone who deletes keys.
        Demand::Open(kind, open) => {
            let level = match kind {
                Open::Stream => Share::Streams,
                Open::Connection => Share::Connections,
            };
            if usage.used > share(level) && open >= share(Share::OpenAnyway) {
                Reject(Overload::Memory)
            } else {
                Admit
            }
        }
        // Without this exception, a member that is full of deleted keys could never free them. It
        // ends as soon as a write is applied.
        Demand::Write {
            added,
            unblocks_compaction: true,
        } if added <= FREE_BYTES as u64 => Admit,
        Demand::Received(_) | Demand::Lease | Demand::Write { .. } => Reject(Overload::Memory),
    }
}

#[cfg(test)]
mod tests {
    use super::Decision::{Admit, Charge, Reject};
    use super::*;

    const MIB: u64 = 1 << 20;
    const LIMIT: u64 = 256 * MIB;
    const SHORT: Decision = Reject(Overload::Memory);
    const LEVELS: [Pressure; 4] = [
        Pressure::None,
        Pressure::Raised,
        Pressure::Tight,
        Pressure::Short,
    ];

    fn usage(limit: u64, pressure: Pressure) -> Usage {
        Usage {
            limit,
            used: limit,
            pressure,
        }
    }

    #[test]
    fn each_demand_has_its_decision_before_and_after_memory_is_short() {
        let write = |added, unblocks_compaction| Demand::Write {
            added,
            unblocks_compaction,
        };
        let tables = |added, stored| Demand::Tables { added, stored };
        let v2 = |added, stored_mib, headroom_mib| Demand::V2Write {
            added,
            stored: stored_mib * MIB,
            in_flight: 0,
            headroom: headroom_mib * MIB,
        };
        let (full_tables, full_v2) = (Reject(Overload::Tables), Reject(Overload::V2Keys));

        #[rustfmt::skip]
        let table = [
            (Demand::Received(FREE_BYTES), Admit, Admit),
            (Demand::Received(FREE_BYTES + 1), Admit, SHORT),
            (Demand::Watcher(600), Admit, Charge(600)),
            (Demand::Lease, Admit, SHORT),
            (write(1, false), Admit, SHORT),
            (write(1, true), Admit, Admit),
            (write(MIB, true), Admit, SHORT),
            (tables(100, 1_000), Admit, Admit),
            (tables(100, MIB), Admit, SHORT),
            (tables(MIB, 2 * MIB), Admit, SHORT),
            (tables(MIB, 2 * MIB + 1), full_tables, full_tables),
            (v2(50_000, 90, 64), Admit, SHORT),
            (v2(50_000, 90, 63), SHORT, SHORT),
            (v2(50_000, 96, 100), full_v2, full_v2),
            (v2(100, 96, 1), Admit, SHORT),
            (v2(100, 128, 100), full_v2, full_v2),
        ];
        for (demand, before, after) in table {
            let decisions = LEVELS.map(|pressure| decide(usage(LIMIT, pressure), demand));
            assert_eq!(decisions, [before, before, before, after], "{demand:?}");
        }
    }

    #[test]
    fn streams_and_then_connections_are_rejected_just_below_the_limit() {
        for (used_mib, open_mib, expected) in [
            (232, 200, [Admit, Admit]),
            (233, 8, [SHORT, Admit]),
            (241, 8, [SHORT, SHORT]),
            (300, 7, [Admit, Admit]),
        ] {
            let usage = Usage {
                used: used_mib * MIB,
                ..usage(LIMIT, Pressure::Short)
            };
            let open = |kind| decide(usage, Demand::Open(kind, open_mib * MIB));
            assert_eq!(
                [Open::Stream, Open::Connection].map(open),
                expected,
                "{used_mib} MiB"
            );
        }
    }

    #[test]
    fn deletions_and_compactions_are_always_admitted() {
        // The request, its effect, and the write after which a compaction frees the last deletions.
        let steps = [
            Demand::Received(FREE_BYTES),
            Demand::Nothing,
            Demand::Write {
                added: 1_000,
                unblocks_compaction: true,
            },
        ];
        for limit in (0..u64::BITS).map(|shift| u64::MAX >> shift) {
            for pressure in LEVELS {
                let usage = usage(limit, pressure);
                assert_eq!(
                    steps.map(|step| decide(usage, step)),
                    [Admit; 3],
                    "{usage:?}"
                );
            }
        }
    }

    #[test]
    fn the_pressure_follows_the_totals() {
        use Pressure::{None, Raised, Short, Tight};
        // Used, needed at a start, needed for a deletion; the pressure before and after.
        for (mib, before, after) in [
            ([144, 24, 0], Short, None),
            ([145, 24, 0], None, Raised),
            ([193, 24, 0], None, Tight),
            ([224, 24, 24], Tight, Tight),
            ([225, 24, 0], None, Short),
            ([209, 24, 0], Short, Short),
            ([208, 24, 0], Short, Tight),
            ([30, 225, 0], None, Short),
            ([200, 24, 49], Tight, Short),
        ] {
            let [used, at_start, removal] = mib.map(|mib| mib * MIB);
            let totals = Totals {
                limit: LIMIT,
                used,
                at_start,
                removal,
            };
            assert_eq!(totals.pressure(before), after, "{mib:?}");
        }
    }
}
