//! Reports that members get about each other besides messages: lost messages, ended processes.
//!
//! A report comes sooner or later or never. It may be outdated when it comes, or false from the
//! beginning.

use super::{Moment, World};

impl World {
    /// The sender of a lost message may notice the loss.
    pub(super) fn may_notice_loss(&mut self, from: usize, to: usize) {
        if self.plan.refusals && self.rng.reports.chance(100) {
            let delay = self.rng.reports.delay(1_000, 100_000);
            self.after(from, delay, Moment::Unreachable(to as u64 + 1));
        }
    }

    /// Reports the end of a process to some of the other members. A machine that runs on refuses
    /// connections at once. After a power cut, connections are refused only while the machine is up
    /// and the process is not. The process may run again when the report arrives.
    pub(super) fn end_is_noticed(&mut self, gone: usize, machine_runs: bool) {
        if !self.plan.refusals {
            return;
        }
        let (chance, typical_us) = if machine_runs {
            (900, 100_000)
        } else {
            (200, 1_000_000)
        };
        for member in 0..self.machines.len() {
            let is_open = self.links.is_open(member, gone) && self.links.is_open(gone, member);
            let is_up = member != gone && self.machines[member].life.is_some();
            if is_open && is_up && self.rng.reports.chance(chance) {
                let delay = self.rng.reports.delay(1_000, typical_us);
                self.after(member, delay, Moment::Gone(gone as u64 + 1));
            }
        }
    }

    /// Reports the end of a process that still runs: another program has taken its port, or a
    /// firewall refuses connections.
    pub(super) fn report_falsely(&mut self, alive: usize) {
        self.links.count("false report");
        for member in 0..self.machines.len() {
            let is_up = member != alive && self.machines[member].life.is_some();
            if is_up && self.rng.reports.chance(700) {
                let delay = self.rng.reports.delay(1_000, 100_000);
                self.after(member, delay, Moment::Gone(alive as u64 + 1));
            }
        }
    }
}
