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
        let (others, limit) = (report.memory_of_others, report.memory_limit);
        let left = limit.map(|limit| limit.saturating_sub(others.unwrap_or(0)));
        let used = percent(report.memory, left);
        let is_high = report.is_memory_short || used >= USED_PERCENT_MAX;
        let is_shared = percent(others, limit) >= OTHERS_PERCENT_MIN;

        let remedy = match report.memory_freed_by_restart {
            _ if is_shared && others > report.memory => SeparateMemory,
            Some(_) => RestartForMemory,
            None => ReclaimMemory,
        };
        if report.is_memory_short {
            let severity = critical_if(self.count_voters(|it| !it.is_memory_short) == 0);
            self.add((severity, MemoryExhausted, remedy), about, &[]);
        } else if is_high && !is_shared {
            self.add((Warning, MemoryHigh, remedy), about, &[&used]);
        }
        // The rest of a large, busy cgroup can be plenty for this member.
        if is_shared && (is_high || percent(others, limit) >= USED_PERCENT_MAX) {
            let severity = if is_high { Warning } else { Advice };
            let values: [&dyn ToString; 3] = [&mib(report.memory), &mib(others), &mib(limit)];
            self.add((severity, MemoryShared, SeparateMemory), about, &values);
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
