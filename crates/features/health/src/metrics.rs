//! Reads `/metrics`, which needs neither a login nor a quorum, and which etcd serves too.

use cluster::state::Reason;

use crate::{Backups, Id, Notice, Report, Witness};

/// A page in the Prometheus text format. Empty if it could not be fetched.
#[derive(Clone, Debug, Default)]
pub struct Metrics(pub String);

impl Metrics {
    /// The labels and the value of each series of a metric.
    fn series(&self, name: &'static str) -> impl Iterator<Item = (&str, f64)> {
        self.0.lines().filter_map(move |line| {
            let (labels, value) = line.strip_prefix(name)?.rsplit_once(' ')?;
            (labels.is_empty() || labels.starts_with('{')).then_some((labels, value.parse().ok()?))
        })
    }

    fn value(&self, name: &'static str) -> Option<u64> {
        self.series(name).next().map(|(_, value)| value as u64)
    }

    fn is_set(&self, name: &'static str) -> bool {
        self.value(name).is_some_and(|value| value > 0)
    }

    /// Whether the member has a leader.
    pub fn has_leader(&self) -> Option<bool> {
        self.value("etcd_server_has_leader").map(|value| value > 0)
    }

    pub(crate) fn member(&self) -> Option<Id> {
        let (labels, _) = self.series("etcd_server_id").next()?;
        Id::try_from(labels.split('"').nth(1)?.to_owned()).ok()
    }

    /// Unix time.
    pub(crate) fn start_time(&self) -> Option<u64> {
        self.value("process_start_time_seconds")
    }

    /// Whether the member is a learner.
    pub fn is_learner(&self) -> bool {
        self.is_set("etcd_server_is_learner")
    }

    /// The reason, if the member is in the state `waiting`.
    pub(crate) fn waits_for(&self) -> Option<Reason> {
        let (labels, _) = self.series("quorate_member_state").next()?;
        let (_, rest) = labels.split_once("reason=\"")?;
        let reason = Reason::from_name(rest.split('"').next()?);
        labels.contains("state=\"waiting\"").then_some(reason)
    }

    pub(crate) fn is_v2_proxy(&self) -> bool {
        self.value("etcd_proxy_requests_total").is_some()
    }

    pub(crate) fn is_quorate(&self) -> bool {
        self.value("quorate_memory_limit_bytes").is_some()
    }

    pub(crate) fn is_connected_to(&self, peer: Id) -> bool {
        let label = format!("Remote=\"{peer}\"");
        let mut peers = self.series("etcd_network_active_peers");
        peers.any(|(labels, value)| labels.contains(&label) && value > 0.0)
    }

    /// Adds the values that the `Status` RPC lacks.
    pub(crate) fn complete(&self, report: &mut Report) {
        report.leader = (report.leader).or((self.has_leader() == Some(false)).then_some(Id(0)));
        report.applied = (report.applied).or(self.value("etcd_server_proposals_applied_total"));
        report.size = (report.size).or(self.value("etcd_mvcc_db_total_size_in_bytes"));
        report.quota = self
            .value("etcd_server_quota_backend_bytes")
            .or(report.quota);
        report.memory = self.value("process_resident_memory_bytes");
        if self.is_quorate() {
            report.program = "Quorate".to_owned();
            report.memory = self.value("quorate_memory_used_bytes");
            report.memory_limit = self.value("quorate_memory_limit_bytes");
            report.is_memory_short = self.is_set("quorate_memory_short");
            self.add_disks(report);
            report.is_read_replica = self.is_set("quorate_read_replica");
            report.corrupt_files = self.value("quorate_damaged_files_total").unwrap_or(0);
            report.repaired_files = self.value("quorate_repaired_files_total").unwrap_or(0);
            report.backups = Some(self.backups());
            report.witness = self.witness();
            if self.is_set("quorate_separate_cluster") {
                report.notices.push(Notice {
                    topic: Notice::SEPARATE.to_owned(),
                    ..Notice::default()
                });
            }
        }
    }

    fn add_disks(&self, report: &mut Report) {
        let is_full = self.is_set("quorate_disk_full");
        if !self.is_set("quorate_disk_buffering") {
            report.is_disk_full = is_full;
            report.is_disk_stalled = self.is_set("quorate_disk_stalled");
            return;
        }

        // The member still counts towards the quorum.
        let state = if is_full { "full" } else { "stalled" };
        report.notices.push(Notice {
            topic: Notice::DATA_DISK.to_owned(),
            text: format!(
                "the disk of the data directory is {state}. This member accepts writes only \
                 while they fit into its memory"
            ),
            ..Notice::default()
        });
    }

    fn witness(&self) -> Option<Witness> {
        let mut problems = self.series("quorate_witness_problem");
        let problem = problems.find(|(_, value)| *value > 0.0);
        self.is_set("quorate_witness_enabled").then(|| Witness {
            is_alone: self.is_set("quorate_witness_alone"),
            is_ready: self.is_set("quorate_witness_ready"),
            problem: problem.and_then(|(labels, _)| Some(labels.split('"').nth(1)?.to_owned())),
            ..Witness::default()
        })
    }

    /// The report of a member that has no leader.
    pub(crate) fn leaderless_report(&self) -> Option<Report> {
        let mut report = Report::default();
        self.complete(&mut report);
        report.is_leaderless().then_some(report)
    }

    fn backups(&self) -> Option<Backups> {
        let is_uploading = self.value("quorate_backup_uploading")? > 0;
        let revision = self.value("quorate_backup_restorable_revision");
        let revision = revision.filter(|revision| *revision > 0);
        let behind = self
            .value("quorate_backup_restorable_age_seconds")
            .unwrap_or(0) as f64;
        let has_failed = self.is_set("quorate_backup_failures_total");
        let is_failing = is_uploading && has_failed && revision.is_none()
            || self.is_set("quorate_backup_base_overdue_seconds")
            || self.is_set("quorate_backup_conflicting_timelines")
            || self.is_set("quorate_backup_follower_check_failed");
        Some(Backups {
            is_uploading,
            revision: revision.map(|revision| revision.to_string()),
            behind_seconds: behind,
            // No metric has the interval. If nothing has ever failed, it explains the delay.
            upload_interval_seconds: (!has_failed).then_some(behind),
            error: is_failing.then(|| "see the member's log".to_owned()),
            ..Backups::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_only_a_notice_while_the_member_buffers_writes() {
        for (buffering, expected) in [(0, (true, 0)), (1, (false, 1))] {
            let page = format!("quorate_disk_full 1\nquorate_disk_buffering {buffering}\n");
            let mut report = Report::default();
            Metrics(page).add_disks(&mut report);
            assert_eq!((report.is_disk_full, report.notices.len()), expected);
        }
    }
}
