//! The health rules.

mod certificates;
mod memory;
mod neighbors;
mod peer_urls;
mod settings;
pub(crate) mod witness;

use std::collections::BTreeMap;

use cluster::state::{MemberState, Reason};
use cluster::{Voters, release};
use serde::Serialize;
use state::quota::DISK_ALARM_ID;

use crate::Kind::*;
use crate::Remedy::*;
use crate::Severity::{Advice, Critical, Warning};
use crate::remedy::is_conflict;
use crate::{
    BackupObstacle, ConnectionError, Finding, Id, Installation, Kind, Member, Notice, Overview,
    Remedy, Report, Severity, shell_quote,
};
use peer_urls::has_moved;

/// etcd rejects proposals at this gap between committed and applied entries.
const LAG_MAX: u64 = 5000;
const QUOTA_PERCENT_MAX: u64 = 80;
/// The default heartbeat interval.
const LATENCY_SECONDS_MAX: f64 = 0.1;
/// In addition to the upload interval.
const BACKUP_DELAY_SECONDS_MAX: f64 = 60.0;

/// The overall result, determined by the most severe finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    Healthy,
    Degraded,
    /// The cluster cannot accept writes, or a related cluster runs beside it.
    Unavailable,
    /// The cluster is unreachable or denies access.
    Unknown,
}

/// The conclusions drawn from an [`Overview`].
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Assessment {
    pub health: Health,
    /// `None` without a quorum.
    pub leader: Option<Id>,
    /// Number of further voting members that can fail. `None` without a quorum.
    pub failures_tolerated: Option<usize>,
    /// The same after the removal of each member. It lacks those that the quorum needs.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub failures_tolerated_without: BTreeMap<Id, usize>,
    /// The most severe first.
    pub findings: Vec<Finding>,
}

impl Assessment {
    pub(crate) fn new(health: Health) -> Assessment {
        Assessment {
            health,
            leader: None,
            failures_tolerated: None,
            failures_tolerated_without: BTreeMap::new(),
            findings: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, finding: Finding) {
        self.health = match (self.health, finding.severity) {
            (Health::Healthy | Health::Degraded, Critical) => Health::Unavailable,
            (Health::Healthy, Warning) => Health::Degraded,
            (health, _) => health,
        };
        let at = (self.findings).partition_point(|other| other.severity <= finding.severity);
        self.findings.insert(at, finding);
    }
}

/// An overview with its assessment: the response of `/console/api/overview`.
#[derive(Clone, Debug, Serialize)]
pub struct Assessed {
    #[serde(flatten)]
    pub assessment: Assessment,
    #[serde(flatten)]
    pub overview: Overview,
}

/// Applies all rules at the Unix time `now`, and sorts the members by name.
pub fn assess(mut overview: Overview, now: i64) -> Assessed {
    overview.members.sort_by_key(Member::label);
    let members = overview.members.iter();
    let mut rules = Rules {
        overview: &overview,
        voters: members.filter(|member| !member.is_learner).collect(),
        result: Assessment::new(Health::Healthy),
    };
    rules.neighbors();
    rules.quorum();
    rules.removals();
    rules.witness();
    rules.alarms();
    for member in &overview.members {
        let Some(report) = &member.report else {
            rules.unreachable(member);
            continue;
        };
        rules.release(member, report);
        rules.peer_urls(member, report);
        rules.replication(member, report);
        rules.integrity(member, report);
        rules.resources(member, report);
        rules.certificates(member, report, now);
        rules.backups(member, report);
        rules.notices(member, report);
    }
    rules.client_certificates(now);
    rules.configuration();
    rules.settings();
    rules.risky_defaults();
    Assessed {
        assessment: rules.result,
        overview,
    }
}

struct Rules<'a> {
    overview: &'a Overview,
    voters: Vec<&'a Member>,
    result: Assessment,
}

impl<'a> Rules<'a> {
    fn reports(&self) -> impl Iterator<Item = &'a Report> + use<'a> {
        let members = self.overview.members.iter();
        members.filter_map(|member| member.report.as_ref())
    }

    fn count_voters(&self, test: fn(&Report) -> bool) -> usize {
        self.voters
            .iter()
            .filter(|voter| voter.reports(test))
            .count()
    }

    /// The voters, of which those are available whose report passes `test`.
    fn voters_with(&self, test: fn(&Report) -> bool) -> Voters {
        Voters::new(self.voters.len(), self.count_voters(test))
    }

    /// The member to recover from. A read replica may have writes that the surviving voters missed.
    fn survivor(&self) -> Option<&'a Member> {
        let members = self.overview.members.iter();
        let intact = members.filter(|member| member.reports(|r| !r.is_quarantined));

        // A member applies only what it knows to be committed, so its log may have more.
        let last_entry = |member: &Member| member.report.as_ref()?.last_entry;
        let knows_logs = intact.clone().all(|it| last_entry(it).is_some());
        intact.max_by_key(|it| {
            (
                last_entry(it).filter(|_| knows_logs),
                it.applied(),
                !it.is_learner,
                has_known_file(it),
            )
        })
    }

    /// An unreachable member is assumed to be installed like the others.
    fn installation(&self, member: Option<&Member>) -> Installation {
        let known = |member: &Member| {
            let reported = || member.report.as_ref()?.installation.clone();
            member.installation.clone().or_else(reported)
        };
        let assumed = || Some(self.overview.members.iter().find_map(known)?.of_peer());
        Installation {
            name: member.map(Member::label).unwrap_or_default(),
            ..member.and_then(known).or_else(assumed).unwrap_or_default()
        }
    }

    fn revision(&self) -> Option<i64> {
        let intact = self.reports().filter(|report| !report.is_quarantined);
        intact
            .filter_map(|report| report.revision.as_ref()?.parse().ok())
            .max()
    }

    /// The client URLs through which another member can join.
    fn endpoints(&self) -> Vec<String> {
        let serving = self
            .voters
            .iter()
            .filter(|voter| voter.reports(|it| !it.is_quarantined && !it.is_starting));
        serving.flat_map(|voter| voter.dial_urls.clone()).collect()
    }

    fn is_split(&self) -> bool {
        let mut causes = self.overview.members.iter().filter_map(Member::cause);
        self.result.findings.iter().any(Finding::is_split_brain)
            || causes.any(|cause| is_conflict(cause.reason))
    }

    fn has_quorum(&self) -> bool {
        self.result.failures_tolerated.is_some()
    }

    fn has_alarm(&self, kind: &str) -> bool {
        self.overview.alarms.iter().any(|alarm| alarm.kind == kind)
    }

    /// Adds a finding. Without a quorum, a remedy that needs one is replaced.
    fn add(
        &mut self,
        (severity, kind, remedy): (Severity, Kind, Remedy),
        member: Option<&Member>,
        values: &[&dyn ToString],
    ) {
        let recovers = matches!(remedy, Recover | RecoverMoved);
        let is_split = self.is_split() || recovers && self.is_witness_retired();
        let remedy = match remedy {
            Recover | RecoverMoved | RestoreBackup | StartOrRemove | Rejoin | Restart
            | RestartOrRejoin | AllowColdStart
                if is_split =>
            {
                ResolveConflictFirst
            }
            Recover if self.result.findings.iter().any(|it| it.kind == AddedAsNew) => {
                StartAddedFirst
            }
            Promote if self.has_witness() && self.voters.len() > 1 => RemoveWitnessThenPromote,
            _ if self.has_quorum() => remedy,
            RestartOrRejoin => Restart,
            StartOrRemove => Start,
            UpdatePeerUrl | FreePeerUrl => RestoreAddress,
            Rejoin | ReplaceAndDisarm | ReclaimSpace | ReclaimDisk | ReclaimMemory => {
                RestoreQuorumFirst
            }
            Promote | AddMember | AddWitness => return,
            _ => remedy,
        };
        let host = if recovers { self.survivor() } else { member };
        let installation = self.installation(host);
        let remedy = installation.adapt(remedy);
        let mut commands = installation.commands(remedy, &[]);
        commands.extend(self.commands(kind, remedy, member));
        self.result.add(Finding {
            commands,
            ..Finding::new((severity, kind, remedy), member, values)
                .naming(&self.overview.largest_prefixes)
        });
    }

    /// The commands that work on any host.
    fn commands(&self, kind: Kind, remedy: Remedy, member: Option<&Member>) -> Vec<String> {
        let id = member.map(|member| member.id).unwrap_or_default();
        let revision = self.revision().unwrap_or(1);
        let compact = &format!("etcdctl compact {revision} --physical");
        let (defrag, disarm) = ("etcdctl defrag --cluster", "etcdctl alarm disarm");
        let backups = member.and_then(|member| member.report.as_ref()?.backups.as_ref()?.as_ref());
        let url = shell_quote(backups.map_or("", |backups| &backups.url));
        let commands: &[&str] = match remedy {
            UpdatePeerUrl => {
                return member
                    .map(|it| self.peer_url_updates(it))
                    .unwrap_or_default();
            }
            ConfirmFirstStart => {
                let file = member.and_then(confirmation_file).unwrap_or_default();
                &[&format!("touch -- {}", shell_quote(file))]
            }
            StartOrRemove => &[&format!("etcdctl member remove {id}")],
            Promote => &[&format!("etcdctl member promote {id}")],
            ReplaceAndDisarm => &["etcdctl endpoint hashkv --cluster", disarm],
            ReclaimSpace if kind == NospaceAlarm => &[compact, defrag, disarm],
            ReclaimSpace => &[compact, defrag],
            ReclaimDisk | ReclaimMemory => &[compact],
            VerifyBackups => &[&format!("quorate backup verify --from={url}")],
            _ => &[],
        };
        commands.iter().map(ToString::to_string).collect()
    }

    /// Followers name a failed leader until the next election, and a deposed leader names itself.
    fn leader(&self) -> Option<Id> {
        let followers = |id| {
            self.reports()
                .filter(|report| report.leader == Some(id))
                .count()
        };
        let candidates = self.voters.iter().filter_map(|voter| {
            let claimed = voter.report.as_ref()?.leader.unwrap_or(voter.id);
            (claimed == voter.id && followers(voter.id) > 0).then_some(voter.id)
        });
        candidates.max_by_key(|id| followers(*id))
    }

    /// A new voter that the quorum needs, and that waits for an unreachable one (decision 0010).
    fn unconfirmed_voter(&self) -> Option<&'a Member> {
        let has_started = |voter: &Member| !voter.client_urls.is_empty();
        let voters = || self.voters.iter().copied();
        let established =
            Voters::count(voters().map(|voter| has_started(voter) && voter.report.is_some()));
        let is_one_lost = voters().any(|voter| has_started(voter) && voter.report.is_none());

        // Of several, name one that still awaits the operator.
        let new = voters().filter(|voter| !has_started(voter) && voter.report.is_some());
        let new = new.min_by_key(|voter| confirmation_file(voter).is_none())?;
        (is_one_lost && !established.has_quorum()).then_some(new)
    }

    fn quorum(&mut self) {
        let reachable = self.voters_with(|_| true);
        let connected = self.voters_with(|report| !report.is_leaderless());
        // A linearizable read proves a quorum, even if most members are hidden from the client.
        let reader = (self.voters.iter()).find(|voter| voter.serves_reads == Some(true));
        let leader = self.leader().filter(|_| connected.has_quorum());
        let leader = leader.or(self.lone_leader().map(|leader| leader.id));
        if let Some(leader) = leader.or_else(|| reader?.report.as_ref()?.leader) {
            let voters = Voters::count(self.voters.iter().copied().map(can_acknowledge))
                .with_witness(self.has_witness().then(|| self.can_fail_over()));
            self.result.leader = Some(leader);
            self.result.failures_tolerated = Some(voters.failures_tolerated());
        } else if reachable.has_quorum() || self.can_witness_vote() {
            match self.unconfirmed_voter() {
                Some(new) if confirmation_file(new).is_some() && !self.is_split() => {
                    let rule = (Critical, NoLeader, ConfirmFirstStart);
                    self.add(rule, Some(new), &[&new.label()]);
                }
                Some(new) => self.add(
                    (Critical, NoLeader, ConfirmNewMember),
                    None,
                    &[&new.label()],
                ),
                None => self.add((Critical, NoLeader, CheckPeerNetwork), None, &[]),
            }
        } else {
            let (remedy, survivor) = match self.survivor() {
                Some(survivor) if has_moved(survivor) => (RecoverMoved, survivor.label()),
                Some(survivor) => (Recover, survivor.label()),
                None => (RestoreBackup, String::new()),
            };
            let values: [&dyn ToString; _] = [
                &reachable.available,
                &reachable.members,
                &reachable.required(),
                &survivor,
            ];
            self.add((Critical, NoQuorum, remedy), None, &values);
        }
    }

    fn removals(&mut self) {
        for member in &self.overview.members {
            let others = self.voters.iter().filter(|voter| voter.id != member.id);
            let left = Voters::count(others.copied().map(can_acknowledge))
                .with_witness(self.can_fail_over().then_some(true));
            if left.has_quorum() {
                self.result
                    .failures_tolerated_without
                    .insert(member.id, left.failures_tolerated());
            }
        }
    }

    fn alarms(&mut self) {
        let nospace = self
            .overview
            .alarms
            .iter()
            .filter(|it| it.kind == "NOSPACE");
        let (of_disks, of_quotas): (Vec<_>, Vec<_>) =
            nospace.partition(|alarm| alarm.member.0 == DISK_ALARM_ID);
        if !of_quotas.is_empty() {
            self.add((Critical, NospaceAlarm, ReclaimSpace), None, &[]);
        }
        if !of_disks.is_empty() {
            // A compaction would discard history, and this disk could not reclaim the space.
            let is_limited = |report: &Report| {
                (report.notices.iter()).any(|it| it.topic == crate::Notice::DISK_LIMIT)
            };
            let remedy = if self.voters.iter().any(|it| it.reports(is_limited)) {
                LiftDiskLimit
            } else {
                ReclaimDisk
            };
            self.add((Critical, DiskAlarm, remedy), None, &[]);
        }
        // The alarm of a quarantined member does not stop the others.
        let Overview {
            members, alarms, ..
        } = self.overview;
        let stops_writes = alarms.iter().any(|alarm| {
            let member = members.iter().find(|member| member.id == alarm.member);
            let is_quarantined = member.is_some_and(|member| member.reports(|r| r.is_quarantined));
            alarm.kind == "CORRUPT" && !alarm.is_quarantine && !is_quarantined
        });
        if stops_writes {
            self.add((Critical, CorruptAlarm, ReplaceAndDisarm), None, &[]);
        }
    }

    /// Reports the member's own reason for not serving. Returns false if it gives none, or if another
    /// rule knows more about that reason.
    fn cause(&mut self, member: &Member) -> bool {
        let Some(mut cause) = member.cause() else {
            return false;
        };
        let has_own_rule = match cause.reason {
            Reason::Requested => true,
            Reason::Quarantined
            | Reason::Disputed
            | Reason::DiskStalled
            | Reason::DiskReadOnly
            | Reason::WitnessOutage
            | Reason::Learner => member.report.is_some(),
            Reason::Inconsistent => self.has_alarm("CORRUPT"),
            _ => false,
        };
        if has_own_rule {
            return false;
        }

        // A member with a report has this cluster's lineage, so it would join another.
        if self.has_quorum() && member.report.is_none() {
            cause.endpoints = self.endpoints();
        }
        let installation = self.installation(Some(member));
        let mut finding = Finding::of_cause(Warning, member.state(), &cause, &installation);
        finding.member = Some(member.id);
        if !self.has_quorum() {
            finding = finding.without_quorum();
        } else if cause.reason == Reason::Copy && member.report.is_none() {
            // The copy is at the address of a listed member that runs nowhere else.
            let advice = installation.advise(ReplaceCopy, &finding.values, &cause.endpoints);
            finding.alternative = Some(Box::new(advice));
        }
        self.result.add(finding);
        true
    }

    fn unreachable(&mut self, member: &Member) {
        if self.cause(member) || self.is_displaced(member) {
            return;
        }
        if let Some(reason) = &member.waiting {
            return self.add(
                (Warning, MemberWaiting, AwaitStart),
                Some(member),
                &[reason],
            );
        }
        let error = member.error.as_deref().unwrap_or_default();
        let mut alarms = self.overview.alarms.iter();
        let rule = if alarms.any(|alarm| alarm.member == member.id && alarm.is_quarantine) {
            (Warning, Quarantined, Rejoin)
        } else if member.client_urls.is_empty() {
            (Warning, MemberUnstarted, StartOrRemove)
        } else if ConnectionError::InvalidCertificate.is_in(error) {
            (Warning, MemberUnreachable, CheckClock)
        } else {
            (Warning, MemberUnreachable, RestartOrRejoin)
        };
        self.add(rule, Some(member), &[]);
    }

    fn release(&mut self, member: &Member, report: &Report) {
        if release::is_too_old(&report.program) {
            let rule = (Warning, ReleaseTooOld, UpgradeToLastRelease);
            self.add(rule, Some(member), &[&report.program, &release::LAST]);
        }
    }

    fn notices(&mut self, member: &Member, report: &Report) {
        let is_too_old = |it: &Member| it.reports(|it| release::is_too_old(&it.program));
        for notice in &report.notices {
            // Other rules find these problems.
            if notice.topic == Notice::ADDED_AS_NEW
                || notice.topic == Notice::OLD_RELEASE
                    && self.overview.members.iter().any(is_too_old)
            {
                continue;
            }
            if notice.topic == Notice::SEPARATE {
                self.add(
                    (Warning, SeparateCluster, JoinOneCluster),
                    Some(member),
                    &[],
                );
                continue;
            }
            let severity = if notice.is_advice { Advice } else { Warning };
            self.add(
                (severity, MemberNotice, SeeLog),
                Some(member),
                &[&notice.text, &notice.topic],
            );
        }
    }

    fn replication(&mut self, member: &Member, report: &Report) {
        let about = Some(member);
        if let Some(error) = &member.error {
            // An open peer connection alone does not show that the member is healthy.
            let severity = report.applied.map_or(Warning, |_| Advice);
            let remedy = if ConnectionError::UnknownCa.is_in(error) {
                TrustCa
            } else {
                CheckClientUrl
            };
            self.add((severity, ClientUrlUnreachable, remedy), about, &[]);
        }
        if self.cause(member) || !self.has_quorum() {
            return;
        }
        let latest = self.reports().filter_map(|report| report.applied).max();
        let lag = latest
            .zip(report.applied)
            .map_or(0, |(latest, own)| latest - own);
        if report.is_leaderless() {
            self.add((Warning, MemberIsolated, CheckPeerNetwork), about, &[]);
        } else if member.serves_reads == Some(true) {
            // It has caught up. Under load, reports taken milliseconds apart would suggest a lag.
        } else if report.is_starting && lag <= LAG_MAX {
            let severity = critical_if(self.reports().all(|report| report.is_starting));
            self.add(
                (severity, MemberWaiting, AwaitStart),
                about,
                &[&report.state.map_or("it is starting", MemberState::summary)],
            );
        } else if lag > LAG_MAX {
            self.add((Warning, Lagging, CheckLoad), about, &[&lag]);
        } else if member.serves_reads == Some(false) {
            let is_total = (self.voters.iter()).all(|voter| voter.serves_reads != Some(true));
            self.add((critical_if(is_total), ReadsFailing, CheckLoad), about, &[]);
        } else if member.is_learner && !report.is_read_replica && !report.is_quarantined {
            self.add((Advice, Learner, Promote), about, &[]);
        }
    }

    fn integrity(&mut self, member: &Member, report: &Report) {
        let about = Some(member);
        if report.is_quarantined {
            self.add((Warning, Quarantined, Rejoin), about, &[]);
        } else if report.is_disputed {
            self.add((Warning, DataDisputed, ResolveDispute), about, &[]);
        }
        if report.corrupt_files > report.repaired_files {
            self.add((Warning, FilesCorrupt, CheckDisk), about, &[]);
        } else if report.corrupt_files > 0 {
            self.add((Advice, FilesRepaired, CheckDisk), about, &[]);
        }
    }

    fn resources(&mut self, member: &Member, report: &Report) {
        let about = Some(member);
        if report.is_disk_full || report.is_disk_stalled {
            let leader = self.leader();
            let can_leader_append = self
                .voters
                .iter()
                .any(|it| Some(it.id) == leader && it.reports(can_append));
            let severity = critical_if(match self.lone_leader() {
                Some(leader) => !leader.reports(can_append),
                None if can_leader_append => !self.voters_with(can_append).has_quorum(),
                // A leader hands over only to a quorum whose data disks work too.
                None => !self
                    .voters_with(|it| can_append(it) && !lacks_data_disk(it))
                    .has_quorum(),
            });
            let rule = match report.is_disk_full {
                true => (severity, DiskFull, FreeDisk),
                false => (severity, DiskStalled, CheckLoad),
            };
            self.add(rule, about, &[]);
        }

        // A compaction would discard history, and this disk could not reclaim the space.
        let cannot_reclaim =
            report.is_disk_full || report.is_disk_stalled || lacks_data_disk(report);
        let used = percent(report.size, report.quota);
        if used >= QUOTA_PERCENT_MAX && !cannot_reclaim && !self.has_alarm("NOSPACE") {
            self.add((Warning, QuotaNearlyFull, ReclaimSpace), about, &[&used]);
        }
        self.memory(member, report);
        // Only advice: with suitable timeouts, a cluster that spans continents is healthy.
        for (seconds, kind, remedy) in [
            (report.sync_seconds, SlowDisk, UpgradeDisk),
            (report.round_trip_seconds, SlowNetwork, TuneTimeouts),
        ] {
            if let Some(seconds) = seconds.filter(|seconds| *seconds > LATENCY_SECONDS_MAX) {
                self.add((Advice, kind, remedy), about, &[&(seconds * 1e3).round()]);
            }
        }
    }

    fn backups(&mut self, member: &Member, report: &Report) {
        let Some(Some(backups)) = &report.backups else {
            return;
        };
        let (about, behind) = (Some(member), backups.behind_seconds.round());
        let interval = backups.upload_interval_seconds.unwrap_or_default();
        if let Some(details) = &backups.corruption {
            self.add((Warning, BackupsCorrupt, VerifyBackups), about, &[details]);
        }
        if let Some((after, until)) = &backups.gap {
            self.add((Advice, BackupsGap, PreventGaps), about, &[after, until]);
        }
        if let Some(lost) = &backups.lost {
            let flags = format!(" --timeline {} --index {}", lost.timeline, lost.index);
            let rule = (Warning, DataLost, RestoreTimeline);

            // Only the leader reports the loss, but any member with this repository can recover.
            let shares_repository = |other: &Member| {
                let theirs = other
                    .report
                    .as_ref()
                    .and_then(|it| it.backups.as_ref()?.as_ref());
                theirs.is_some_and(|theirs| theirs.url == backups.url)
            };
            let mut voters = self.voters.iter().copied();
            let host = voters
                .find(|it| has_known_file(it) && shares_repository(it))
                .unwrap_or(member);
            self.result.add(Finding {
                commands: self.installation(Some(host)).recover(&flags),
                ..Finding::new(
                    rule,
                    about,
                    &[&lost.timeline, &lost.revision, &host.label()],
                )
            });
        } else if backups.has_conflicts {
            self.add((Advice, BackupsConflict, SeeLog), about, &[]);
        }

        // A follower looks for its leader's uploads, which end with the quorum.
        let lacks_leader =
            !self.has_quorum() && !backups.is_uploading && backups.obstacle.is_none();
        if let Some(error) = backups.error.as_ref().filter(|_| !lacks_leader) {
            let remedy = match backups.obstacle {
                Some(BackupObstacle::Foreign) => SeparateRepository,
                Some(BackupObstacle::Paused) => ResumeBackups,
                Some(BackupObstacle::Unknown) => SeeLog,
                None => CheckRepository,
            };
            self.add((Warning, BackupsFailing, remedy), about, &[error]);
        } else if behind > interval + BACKUP_DELAY_SECONDS_MAX {
            self.add((Warning, BackupsBehind, CheckRepository), about, &[&behind]);
        }
    }

    /// Advises on the two defaults of etcd that most often lead to a breach or an outage.
    fn risky_defaults(&mut self) {
        if !self.has_quorum() {
            return;
        }
        if self.reports().any(|report| report.is_open) {
            self.add((Advice, AuthenticationDisabled, RestrictAccess), None, &[]);
        }

        // Members that differ have a finding already.
        let is_disabled = |report: &Report| {
            let retention = report.settings.get("ETCD_AUTO_COMPACTION_RETENTION");
            retention.map(|value| value == "0")
        };
        if self.reports().filter_map(is_disabled).min() == Some(true) {
            self.add((Advice, CompactionDisabled, EnableCompaction), None, &[]);
        }
    }

    fn configuration(&mut self) {
        let voters = self.voters.len();
        let is_complete = self.count_voters(|_| true) == self.overview.members.len();
        if voters > 0 && voters.is_multiple_of(2) && is_complete && !self.has_witness() {
            self.add(
                (Advice, EvenVoters, AddMember),
                None,
                &[&voters, &(voters - 1)],
            );
            let quorate = self.count_voters(|report| report.program.starts_with("Quorate"));
            if (voters, quorate) == (2, 2) {
                self.add((Advice, NoWitness, AddWitness), None, &[]);
            }
        }
    }
}

/// Whether the operator has named the member's options file, so that its commands are complete.
fn has_known_file(member: &Member) -> bool {
    member
        .installation
        .as_ref()
        .is_some_and(|it| it.file.is_some())
}

fn lacks_data_disk(report: &Report) -> bool {
    report
        .notices
        .iter()
        .any(|it| it.topic == crate::Notice::DATA_DISK)
}

/// Whether a voter appends log entries now. A quarantined one does: its log is intact.
fn can_append(report: &Report) -> bool {
    !report.is_empty() && !report.is_leaderless() && !report.is_disk_full && !report.is_disk_stalled
}

/// Whether the cluster can rely on a voter after any other has failed.
fn can_acknowledge(voter: &Member) -> bool {
    voter.serves_peers != Some(false)
        && voter.serves_reads != Some(false)
        && voter.reports(|report| {
            // A report from etcd or from metrics has only the causes.
            can_append(report) && report.can_acknowledge.unwrap_or(!report.is_quarantined)
        })
}

fn critical_if(stops_writes: bool) -> Severity {
    if stops_writes { Critical } else { Warning }
}

/// Zero if either value is unknown.
fn percent(used: Option<u64>, limit: Option<u64>) -> u64 {
    let percent = || used?.saturating_mul(100).checked_div(limit?);
    percent().unwrap_or_default()
}

fn confirmation_file(member: &Member) -> Option<&str> {
    member.report.as_ref()?.confirmation_file.as_deref()
}
