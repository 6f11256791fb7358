//! Combines a client's probes of several endpoints into one diagnosis.
//!
//! Any part of a probe may be missing. Responses are matched to members by ID and never by URL,
//! because several members may advertise the same one.

use proto::etcdserverpb as pb;
use serde::Serialize;

use crate::Kind::*;
use crate::Remedy::*;
use crate::Severity::{Advice, Critical, Warning};
use crate::rules::witness;
use crate::{
    Alarm, Assessed, Assessment, Finding, Health, Id, Member, Metrics, Overview, Report, assess,
};

/// The responses of one endpoint.
#[derive(Clone, Debug, Default)]
pub struct Probe {
    pub endpoint: String,
    /// The member that advertises this endpoint. `None` if the user specified it.
    pub advertiser: Option<Id>,
    pub status: Option<pb::StatusResponse>,
    /// The reason that `status` or `members` is missing.
    pub failure: Failure,
    pub members: Vec<Member>,
    pub overview: Option<Overview>,
    pub metrics: Metrics,
    pub read: Option<Read>,
    /// Unix time at which the server's certificate from the TLS handshake expires.
    pub certificate_end: Option<i64>,
}

/// The cause of an incomplete probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Failure {
    #[default]
    Timeout,
    LoginTimeout,
    Denied(String),
    Other(String),
}

impl Failure {
    fn text(&self) -> &str {
        match self {
            Failure::Timeout => "timed out",
            Failure::LoginTimeout => "logging in timed out",
            Failure::Denied(text) | Failure::Other(text) => text,
        }
    }
}

/// The outcome of a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    Served,
    Failed,
    Quarantined,
}

/// The output of `quorate status`.
#[derive(Clone, Debug, Serialize)]
pub struct Diagnosis {
    /// Unix time.
    pub time: i64,
    pub cluster: Option<Id>,
    #[serde(flatten)]
    pub state: Assessed,
}

impl Probe {
    /// The member that responded.
    pub fn member(&self) -> Option<Id> {
        Some(Id(self.status.as_ref()?.header?.member_id))
    }

    fn cluster(&self) -> Option<Id> {
        Some(Id(self.status.as_ref()?.header?.cluster_id))
    }

    /// Ranks the members' views of the cluster: an isolated or lagging member's may be stale.
    fn freshness(&self) -> Option<(bool, u64)> {
        let status = self.status.as_ref()?;
        Some((status.leader != 0, status.raft_applied_index))
    }

    fn report_on(&self, id: Id) -> Option<&Report> {
        let mut members = self.overview.as_ref()?.members.iter();
        members.find(|member| member.id == id)?.report.as_ref()
    }

    /// The responding member's report, built without an overview.
    fn basic_report(&self) -> Option<Report> {
        let mut report = Report::from(self.status.as_ref()?);
        // Behind a proxy or load balancer, the metrics may be those of another process.
        if self.metrics.member() == self.member() {
            self.metrics.complete(&mut report);
        }
        report.is_quarantined = self.read == Some(Read::Quarantined);
        report.certificate_expiry = self.certificate_end;
        Some(report)
    }
}

/// Diagnoses the cluster of the first probe that has a member list, at the Unix time `now`.
pub fn diagnose(probes: &[Probe], now: i64) -> Diagnosis {
    let mut listing = probes.iter().filter(|probe| !probe.members.is_empty());
    let cluster = listing.find_map(Probe::cluster);
    Diagnosis {
        time: now,
        cluster,
        state: match cluster {
            Some(cluster) => with_member_list(probes, cluster, now),
            None => without_member_list(probes),
        },
    }
}

fn with_member_list(probes: &[Probe], cluster: Id, now: i64) -> Assessed {
    let in_cluster = |probe: &&Probe| probe.cluster() == Some(cluster);
    let mut responses: Vec<_> = probes.iter().filter(in_cluster).collect();
    responses
        .sort_by_key(|probe| std::cmp::Reverse((!probe.members.is_empty(), probe.freshness())));
    let members = responses[0].members.iter();
    let overviews = || responses.iter().flat_map(|probe| &probe.overview);
    let mut overview = Overview {
        members: members
            .map(|member| merge(member, &responses, probes))
            .collect(),
        alarms: responses[0]
            .status
            .iter()
            .flat_map(Alarm::in_status)
            .collect(),
        ..Overview::default()
    };
    for alarm in overview
        .alarms
        .iter_mut()
        .filter(|alarm| alarm.kind == "CORRUPT")
    {
        let mut detailed = overviews().flat_map(|overview| &overview.alarms);
        alarm.is_quarantine = detailed.any(|it| it.member == alarm.member && it.is_quarantine);
    }

    let mut state = assess(overview, now);
    let mut add = |rule, values: &[&dyn ToString]| {
        state.assessment.add(Finding::new(rule, None, values));
    };
    for probe in probes.iter().filter(|probe| probe.advertiser.is_none()) {
        let endpoint = &probe.endpoint;
        let mut urls = (state.overview.members.iter()).flat_map(|member| &member.client_urls);
        match probe.cluster() {
            Some(other) if other != cluster => {
                add(
                    (Warning, DifferentClusters, CheckEndpoints),
                    &[endpoint, &other],
                );
            }
            // An unreachable member has a finding already.
            None if !urls.any(|url| url.ends_with(endpoint)) => {
                add(
                    (Advice, Unreachable, CheckEndpoints),
                    &[endpoint, &probe.failure.text()],
                );
            }
            _ => {}
        }
    }
    if overviews().next().is_none() && responses.iter().any(|probe| probe.metrics.is_quorate()) {
        add((Advice, LimitedReport, EnableConsole), &[]);
    }
    state
}

/// Combines what a member and its peers report about it.
fn merge(listed: &Member, responses: &[&Probe], probes: &[Probe]) -> Member {
    let id = listed.id;
    let direct = responses.iter().filter(|probe| probe.member() == Some(id));
    let direct =
        direct.max_by_key(|probe| (probe.read == Some(Read::Served), probe.read.is_some()));
    let relayed = || responses.iter().filter_map(|probe| probe.report_on(id));
    // The connection to a hanging peer stays open for seconds, so it counts only with a quorum.
    let is_connected = responses.iter().all(|probe| probe.overview.is_none())
        && (responses.iter())
            .any(|probe| probe.read == Some(Read::Served) && probe.metrics.is_connected_to(id));
    // A member that was restarted without a leader serves only its metrics.
    let own = probes
        .iter()
        .filter(|probe| probe.metrics.member() == Some(id));
    let mut own = own.filter(|probe| probe.status.is_none());
    let blocked = own.find_map(|probe| probe.metrics.blocked_report());
    // Of an etcd member, peers know only the version.
    let report = (relayed().find(|report| report.applied.is_some()).cloned())
        .or_else(|| direct?.basic_report())
        .or_else(|| blocked.clone())
        .or_else(|| relayed().next().cloned())
        .or_else(|| is_connected.then(Report::default));
    let attempt = probes.iter().find(|probe| probe.advertiser == Some(id));
    let error = attempt.map(|probe| match probe.member() {
        Some(other) => format!("{} is served by member {other}", probe.endpoint),
        None => probe.failure.text().to_owned(),
    });
    let read = direct.and_then(|probe| probe.read.filter(|read| *read != Read::Quarantined));
    Member {
        report,
        error: error.filter(|_| direct.is_none() && blocked.is_none()),
        serves_reads: read.map(|read| read == Read::Served),
        ..listed.clone()
    }
}

/// Explains the failure. If members have no leader, lists what their metrics show.
fn without_member_list(probes: &[Probe]) -> Assessed {
    let mut assessment = Assessment {
        health: Health::Unknown,
        leader: None,
        failures_tolerated: None,
        findings: Vec::new(),
    };
    let mut overview = Overview::default();
    let mut add = |kind, remedy, values: &[&dyn ToString]| {
        assessment.add(Finding::new((Critical, kind, remedy), None, values));
    };
    let has_leader = probes
        .iter()
        .filter_map(|probe| probe.metrics.has_leader())
        .max();
    let is_blocked =
        |probe: &Probe| has_leader == Some(false) && probe.metrics.blocked_report().is_some();
    if probes.iter().any(is_blocked) {
        add(NoLeader, CheckPeerNetwork, &[]);
    } else if has_leader == Some(false) {
        add(NoLeader, CheckQuorum, &[]);
    } else if probes
        .iter()
        .any(|probe| probe.failure == Failure::LoginTimeout)
    {
        add(LoginUnavailable, CheckQuorum, &[]);
    }
    for probe in probes {
        let values: [&dyn ToString; _] = [&probe.endpoint, &probe.failure.text()];
        let responds = probe.status.is_some() || probe.metrics.is_learner();
        match probe.failure {
            Failure::LoginTimeout => {}
            Failure::Denied(_) => add(AccessDenied, CheckCredentials, &values),
            _ if is_blocked(probe) => {}
            _ if responds => add(MembersUnknown, AskVoter, &values),
            _ => add(Unreachable, CheckConnection, &values),
        }
        if let Some(id) = probe.metrics.member().filter(|_| has_leader == Some(false)) {
            let mut report = Report::default();
            probe.metrics.complete(&mut report);
            overview.members.push(Member {
                id,
                client_urls: vec![probe.endpoint.clone()],
                is_learner: probe.metrics.is_learner(),
                report: Some(report),
                ..Member::default()
            });
        }
    }
    let problems = (overview.members.iter()).filter_map(|it| witness::problem(it, false));
    assessment.findings.splice(..0, problems);
    if has_leader == Some(false) {
        assessment.health = Health::Unavailable;
    }
    Assessed {
        assessment,
        overview,
    }
}
