//! The health rule for options that should be equal on all members.
//!
//! Following its advice never disables backups or encryption, shortens retention or lowers the
//! quota. For other options, the most common value counts.

use std::collections::BTreeMap;

use super::Rules;
use crate::Kind::{BackupsDisabled, BackupsInconsistent, ReplicaBackupsDiffer, SettingsDiffer};
use crate::Remedy::{AlignReplicaBackups, AlignSettings, ConfigureBackups};
use crate::Severity::{Advice, Warning};
use crate::{Backups, HIDDEN, Member, Report, shell_quote};

const BACKUP: &str = "ETCD_BACKUP_";
const URL: &str = "ETCD_BACKUP_URL";
const RECIPIENTS: &str = "ETCD_BACKUP_RECIPIENTS";
const QUOTA: &str = "ETCD_QUOTA_BACKEND_BYTES";
/// In the order of [`crate::BackupPolicy::retention`].
const RETENTION: [&str; 3] = [
    "ETCD_BACKUP_KEEP_LOG",
    "ETCD_BACKUP_KEEP_DAILY",
    "ETCD_BACKUP_KEEP_WEEKLY",
];
/// Options that are valid only in combination, so the advice takes both from one member.
const PAIRS: [[&str; 2]; 2] = [
    [
        "ETCD_AUTO_COMPACTION_MODE",
        "ETCD_AUTO_COMPACTION_RETENTION",
    ],
    ["ETCD_HEARTBEAT_INTERVAL", "ETCD_ELECTION_TIMEOUT"],
];
/// Prefixes of the options that a read replica does not use.
const FOR_VOTERS: [&str; 2] = ["ETCD_WITNESS_", "ETCD_AUTO_COMPACTION_"];
/// Prefixes of the options whose difference can cost data or access after a failover.
const DEGRADING: [&str; 6] = [
    URL,
    RECIPIENTS,
    "ETCD_BACKUP_KEEP_",
    QUOTA,
    "ETCD_AUTO_COMPACTION_",
    "ETCD_CLIENT_CERT_OPTIONAL",
];

/// The known options of one member.
struct Known<'a> {
    member: &'a Member,
    backups: Option<&'a Backups>,
    values: BTreeMap<&'a str, &'a str>,
}

fn has_prefix(name: &str, prefixes: &[&str]) -> bool {
    prefixes.iter().any(|prefix| name.starts_with(prefix))
}

impl<'a> Known<'a> {
    fn new(member: &'a Member, report: &'a Report) -> Known<'a> {
        // A report from metrics has no settings, and reveals only this much.
        let mut values = match &report.backups {
            None => BTreeMap::new(),
            Some(None) => [(URL, ""), (RECIPIENTS, "")].into(),
            Some(Some(backups)) if backups.url.is_empty() => [(URL, HIDDEN)].into(),
            Some(Some(backups)) => {
                let recipients = if backups.is_encrypted { HIDDEN } else { "" };
                [(URL, backups.url.as_str()), (RECIPIENTS, recipients)].into()
            }
        };
        values.extend(
            report
                .settings
                .iter()
                .map(|(name, value)| (name.as_str(), value.as_str())),
        );
        values.retain(|name, _| !(report.is_read_replica && has_prefix(name, &FOR_VOTERS)));
        let backups = report.backups.as_ref().and_then(Option::as_ref);
        Known {
            member,
            backups,
            values,
        }
    }

    /// Whether the member's value applies now. A read replica uploads only after a recovery, so the
    /// voters never adopt its backup options.
    fn uses(&self, name: &str) -> bool {
        self.values.contains_key(name) && !(self.is_read_replica() && name.starts_with(BACKUP))
    }

    fn is_read_replica(&self) -> bool {
        self.member.reports(|report| report.is_read_replica)
    }

    /// Higher for a value that is safer to adopt.
    fn safety(&self, name: &str) -> u64 {
        if let Some(position) = RETENTION.iter().position(|period| *period == name) {
            let policy = self.backups.and_then(|backups| backups.policy);
            return policy.map_or(0, |policy| policy.retention[position].saturating_add(1));
        }
        match self.values[name] {
            "" => 0,
            HIDDEN => 1,
            // A negative quota is unlimited.
            bytes if name == QUOTA => bytes.parse().unwrap_or(u64::MAX),
            _ if name.starts_with(BACKUP) && self.backups.is_some() => 3,
            _ => 2,
        }
    }

    fn agrees(&self, other: &Known<'_>, name: &str) -> bool {
        let is_equal = |name: &str| self.values.get(name) == other.values.get(name);
        match PAIRS.iter().find(|pair| pair.contains(&name)) {
            Some(pair) => pair.iter().copied().all(is_equal),
            None => is_equal(name),
        }
    }
}

impl Rules<'_> {
    pub(super) fn settings(&mut self) {
        let members = self.overview.members.iter();
        let all: Vec<_> = members
            .filter_map(|member| Some(Known::new(member, member.report.as_ref()?)))
            .collect();
        let urls: Vec<_> = all
            .iter()
            .filter(|known| known.uses(URL))
            .map(|known| known.values[URL])
            .collect();
        let has_backups = urls.iter().any(|url| !url.is_empty());
        for own in &all {
            if has_backups {
                self.differences(own, &all, BackupsInconsistent);
            }
            self.differences(own, &all, SettingsDiffer);
        }
        if !has_backups && !urls.is_empty() && self.has_quorum() {
            self.add((Advice, BackupsDisabled, ConfigureBackups), None, &[]);
        }
    }

    /// Adds one finding for all options of this kind that a member should change.
    fn differences(&mut self, own: &Known<'_>, all: &[Known<'_>], kind: crate::Kind) {
        let (mut severity, mut differences, mut lines) = (Advice, Vec::new(), Vec::new());
        for (&name, &value) in &own.values {
            let Some(model) = self.model(all, name) else {
                continue;
            };
            let wanted = model.values[name];
            if value == wanted
                || value == HIDDEN
                || name.starts_with(BACKUP) != (kind == BackupsInconsistent)
            {
                continue;
            }
            if has_prefix(name, &DEGRADING) {
                severity = Warning;
            }
            let (shown, label) = (
                if value.is_empty() { "not set" } else { value },
                model.member.label(),
            );
            differences.push(format!("{name} is {shown}, unlike on {label}"));
            lines.push(match wanted {
                HIDDEN => format!("{name}=<as on {label}>"),
                _ => format!("{name}={}", shell_quote(wanted)),
            });
        }
        if lines.is_empty() {
            return;
        }

        let rule = if kind == BackupsInconsistent && own.is_read_replica() {
            (Advice, ReplicaBackupsDiffer, AlignReplicaBackups)
        } else {
            (severity, kind, AlignSettings)
        };
        self.add(
            rule,
            Some(own.member),
            &[&differences.join("; "), &lines.join(" ")],
        );
    }

    /// The member whose value of an option the others should adopt.
    fn model<'k, 'a>(&self, all: &'k [Known<'a>], name: &str) -> Option<&'k Known<'a>> {
        let candidates = || all.iter().filter(|known| known.uses(name));
        candidates().max_by_key(|known| {
            let count = candidates()
                .filter(|other| known.agrees(other, name))
                .count();
            let is_failing = known
                .backups
                .is_some_and(|backups| backups.is_uploading && backups.error.is_some());
            let is_leader = self.result.leader == Some(known.member.id);
            (known.safety(name), count, !is_failing, is_leader)
        })
    }
}
