//! The rules about a member's memory and its limit.

use super::{Rules, critical_if, percent};
use crate::Kind::{MemoryExhausted, MemoryHigh, MemoryLimitLower, MemoryShared};
use crate::Remedy::{AlignMemoryLimits, ReclaimMemory, RestartForMemory, SeparateMemory};
use crate::Severity::{Advice, Warning};
use crate::{Member, Report};

const USED_PERCENT_MAX: u64 = 75;
/// A smaller part of the limit is not worth naming.
const OTHERS_PERCENT_MIN: u64 = 10;
/// Hosts of one size report slightly different totals.
const LIMIT_PERCENT_MIN: u64 = 90;

impl Rules<'_> {
    pub(super) fn memory(&mut self, member: &Member, report: &Report) {
        let about = Some(member);
        let mib = |bytes: Option<u64>| bytes.unwrap_or(0) >> 20;
        let others = report.memory_of_others;
        let total = report
            .memory
            .map(|own| own.saturating_add(others.unwrap_or(0)));
        let used = percent(total, report.memory_limit);

        if report.is_memory_short || used >= USED_PERCENT_MAX {
            let is_shared = percent(others, report.memory_limit) >= OTHERS_PERCENT_MIN;
            let remedy = match report.memory_freed_by_restart {
                Some(_) => RestartForMemory,
                None => ReclaimMemory,
            };
            if report.is_memory_short {
                let severity = critical_if(self.count_voters(|it| !it.is_memory_short) == 0);
                self.add((severity, MemoryExhausted, remedy), about, &[]);
            } else if !is_shared {
                self.add((Warning, MemoryHigh, remedy), about, &[&used]);
            }
            if is_shared {
                let sizes = [mib(report.memory), mib(others), mib(report.memory_limit)];
                let values: [&dyn ToString; 3] = [&sizes[0], &sizes[1], &sizes[2]];
                self.add((Warning, MemoryShared, SeparateMemory), about, &values);
            }
        }

        let largest = self.reports().filter_map(|it| it.memory_limit).max();
        if report.memory_limit.is_some()
            && percent(report.memory_limit, largest) < LIMIT_PERCENT_MIN
        {
            let values: [&dyn ToString; 2] = [&mib(report.memory_limit), &mib(largest)];
            self.add(
                (Advice, MemoryLimitLower, AlignMemoryLimits),
                about,
                &values,
            );
        }
    }
}
