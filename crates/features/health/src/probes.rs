//! Combines a client's probes of several endpoints into one diagnosis.
//!
//! Any part of a probe may be missing. Responses are matched to members by ID and never by URL,
//! because several members may advertise the same one.

use cluster::identity::{Ancestry, Lineage, Process, relate};
use cluster::state::{Cause, MemberState, Reason};
use proto::etcdserverpb as pb;
use serde::Serialize;

use crate::Kind::*;
use crate::Remedy::*;
use crate::Severity::{Advice, Critical, Warning};
use crate::rules::witness;
use crate::{
    Alarm, Assessed, Assessment, ConnectionError, Finding, Health, Id, Installation, Member,
    Metrics, Neighbor, Overview, Relation, Remedy, Report, Waiting, assess,
};

/// An ALPN protocol and a header name. A starting member accepts only connections that begin with it.
pub const MARKER: &str = "x-quorate-status";

/// A member on this machine, as its files describe it.
#[derive(Clone, Debug, Default)]
pub struct Local {
    pub peer_urls: Vec<String>,
    pub installation: Installation,
    /// The reason that it must not start, or that it has stopped.
    pub cause: Option<Cause>,
    /// It has no data, and would not rejoin by itself.
    pub lacks_data: bool,
    /// Its options name no cluster, and no other host could reach it.
    pub is_unconfigured: bool,
}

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
    /// One for each other client URL of the responding member that does not lead to it.
    pub url_errors: Vec<String>,
    /// Unix time at which the server's certificate from the TLS handshake expires.
    pub certificate_end: Option<i64>,
    pub waiting: Option<Waiting>,
    /// A read without credentials has succeeded at an address that other hosts can reach.
    pub is_open: bool,
    /// Set if the endpoint is this machine's member.
    pub local: Option<Local>,
}

/// The cause of an incomplete probe.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Failure {
    #[default]
    Timeout,
    LoginTimeout,
    Denied(String),
    /// The probe could not connect.
    Connection(Option<ConnectionError>, String),
    /// Any other error. A gRPC proxy reports its own connection errors this way.
    Other(String),
}

impl Failure {
    /// Whether the probe, or a proxy that it reached, has failed to connect for this reason.
    pub fn is(&self, kind: ConnectionError) -> bool {
        match self {
            Failure::Connection(own, _) => *own == Some(kind),
            Failure::Other(text) => kind.is_in(text),
            Failure::Timeout | Failure::LoginTimeout | Failure::Denied(_) => false,
        }
    }

    /// The remedy for an endpoint that has not responded.
    fn remedy(&self) -> Remedy {
        match self {
            Failure::Timeout => CheckReachability,
            _ if self.is(ConnectionError::InvalidCertificate) => CheckClock,
            _ if self.is(ConnectionError::UnknownCa) => TrustCa,
            _ => CheckConnection,
        }
    }

    fn text(&self) -> &str {
        match self {
            Failure::Timeout => "timed out",
            Failure::LoginTimeout => "logging in timed out",
            Failure::Denied(text) | Failure::Connection(_, text) | Failure::Other(text) => text,
        }
    }
}

/// The outcome of a linearizable read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Read {
    Served,
    Failed,
    OutOfService,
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
        match &self.status {
            Some(status) => Some(Id(status.header?.member_id)),
            None => self.overview.as_ref()?.collector,
        }
    }

    /// Whether the process has said that it serves no clients yet.
    pub fn is_starting(&self) -> bool {
        self.waiting.is_some() || self.own_report().is_some_and(|report| report.is_starting)
    }

    /// Takes the reason of a waiting member from its metrics, if it has given no other response.
    /// With authentication its overview needs a login, which a waiting member does not serve.
    pub fn infer_waiting(&mut self) {
        let has_responded =
            self.status.is_some() || self.overview.is_some() || self.waiting.is_some();
        let Some(reason) = self.metrics.waits_for().filter(|_| !has_responded) else {
            return;
        };

        self.waiting = Some(Waiting {
            state: Some(MemberState::Waiting(reason)),
            ..reason.summary().to_owned().into()
        });
        // The wait explains the failed calls and the missing leader. Neither shows a lost quorum.
        self.failure = Failure::default();
        self.metrics = Metrics::default();
    }

    fn cluster(&self) -> Option<Id> {
        match &self.status {
            Some(status) => Some(Id(status.header?.cluster_id)),
            None => self.overview.as_ref()?.cluster,
        }
    }

    fn process(&self) -> Process {
        let ancestry = self
            .overview
            .as_ref()
            .and_then(|overview| overview.ancestry.as_deref());
        Process {
            cluster_id: self.cluster().unwrap_or_default().0,
            member_ids: self.members.iter().map(|member| member.id.0).collect(),
            ancestry: ancestry.and_then(Ancestry::decode).unwrap_or_default(),
            lineage: self
                .overview
                .as_ref()
                .and_then(|overview| Lineage::decode(overview.lineage.as_deref()?)),
            ..Process::default()
        }
    }

    fn is_new_cluster(&self) -> bool {
        self.waiting.as_ref().is_some_and(|it| it.is_new_cluster)
    }

    /// The state of a process that has no report, or else of this machine's stopped member.
    fn state(&self) -> Option<MemberState> {
        match &self.waiting {
            Some(waiting) => waiting.state,
            None => self.cause().map(|cause| MemberState::Stopped(cause.reason)),
        }
    }

    fn cause(&self) -> Option<Cause> {
        match &self.waiting {
            Some(waiting) => waiting
                .cause
                .clone()
                .or_else(|| waiting.state?.reason().map(Cause::from)),
            None => self.local.as_ref()?.cause.clone(),
        }
    }

    /// An empty directory has no record of a reason, but the cluster knows that the member has started.
    fn lost_data(&self, listed: &Member) -> Option<Cause> {
        // An unused configuration file may have the same client port.
        let local = self
            .local
            .as_ref()
            .filter(|it| it.peer_urls == listed.peer_urls)?;
        let has_started = !listed.client_urls.is_empty();
        let detail = "it has started before, but its data directory is empty or not mounted";
        (local.lacks_data && has_started && self.waiting.is_none())
            .then(|| Cause::new(Reason::DataLost, detail))
    }

    /// Only the process knows its ID and unit, and only the operator the file with its options.
    fn installation(&self) -> Option<Installation> {
        let reported = match &self.waiting {
            Some(waiting) => waiting.installation.clone(),
            None => self.own_report().and_then(|own| own.installation.clone()),
        };
        let local = self.local.as_ref().map(|local| local.installation.clone());
        match (reported, local) {
            (Some(reported), Some(local)) => Some(Installation {
                pid: reported.pid,
                lacks_unit: reported.lacks_unit,
                ..local
            }),
            (reported, local) => reported.or(local),
        }
    }

    /// Whether both have a quorum, and this one does not list the other's leader. The cluster IDs may
    /// be equal, because a bootstrap derives them from the options.
    fn excludes(&self, other: &Probe) -> bool {
        let leader = |probe: &Probe| {
            let has_quorum = probe.read == Some(Read::Served) && !probe.members.is_empty();
            probe
                .status
                .as_ref()
                .filter(|status| has_quorum && status.leader != 0)
                .map(|status| Id(status.leader))
        };
        leader(self)
            .zip(leader(other))
            .is_some_and(|(own, theirs)| {
                own != theirs && self.members.iter().all(|member| member.id != theirs)
            })
    }

    /// Whether two processes have the same IDs, and one of them is a cluster by itself. All members
    /// that were created with the default options have the same IDs.
    fn is_twin_of(&self, other: &Probe) -> bool {
        let Some((own, theirs)) = self.own_entry().zip(other.own_entry()) else {
            return false;
        };
        let has_same_ids = own.id == theirs.id && self.cluster() == other.cluster();
        let is_alone = self.members.len() == 1 || other.members.len() == 1;

        // One process gives the same responses at all its addresses. A proxy has its own metrics.
        let started = |probe: &Probe| {
            let is_direct = probe.metrics.member() == Some(own.id);
            probe.metrics.start_time().filter(|_| is_direct)
        };
        let starts = started(self).zip(started(other));
        let is_other_process = own.name != theirs.name
            || own.peer_urls != theirs.peer_urls
            || own.client_urls != theirs.client_urls
            || starts.is_some_and(|(own, theirs)| own.abs_diff(theirs) > 1);
        has_same_ids && is_alone && is_other_process
    }

    fn own_entry(&self) -> Option<&Member> {
        self.members
            .iter()
            .find(|member| Some(member.id) == self.member())
    }

    /// Ranks the members' views of the cluster: an isolated or lagging member's may be stale.
    fn freshness(&self) -> Option<(bool, u64)> {
        match &self.status {
            Some(status) => Some((status.leader != 0, status.raft_applied_index)),
            None => self
                .own_report()
                .and_then(|own| Some((!own.is_leaderless(), own.applied?))),
        }
    }

    fn has_leader(&self) -> bool {
        self.freshness().is_some_and(|(has_leader, _)| has_leader)
            && self.read != Some(Read::Failed)
    }

    fn own_report(&self) -> Option<&Report> {
        self.report_on(self.member()?)
    }

    /// Whether the endpoint is an address of this member, whatever runs there.
    fn is_at(&self, member: &Member) -> bool {
        self.advertiser == Some(member.id)
            || !self.endpoint.is_empty()
                && member
                    .client_urls
                    .iter()
                    .chain(&member.dial_urls)
                    .any(|url| url.ends_with(&self.endpoint))
            || self
                .local
                .as_ref()
                .is_some_and(|local| local.peer_urls == member.peer_urls)
    }

    /// Explains a waiting or local process that no member list includes. `cluster` is the one that
    /// has responded instead.
    fn unlisted_finding(&self, cluster: Option<&Assessment>) -> Option<Finding> {
        let severity = cluster.map_or(Critical, |_| Warning);
        let has_quorum = cluster.map(|cluster| cluster.leader.is_some());
        let mut installation = self.installation().unwrap_or_default();
        if installation.name.is_empty() {
            installation.name.clone_from(&self.endpoint);
        }
        let name = &installation.name;

        // Restored members with different tokens report only the consequence, another lineage.
        let token = self
            .waiting
            .as_ref()
            .and_then(|it| it.token_differs.as_ref());
        if let Some((url, other_url)) = token {
            return Some(Finding {
                severity,
                ..Finding::token_differs(url, other_url)
            });
        }
        if let Some(cause) = self.cause() {
            let finding = Finding::of_cause(severity, self.state(), &cause, &installation);
            return Some(if has_quorum == Some(false) {
                finding.without_quorum()
            } else {
                finding
            });
        }
        if self
            .waiting
            .as_ref()
            .is_some_and(|waiting| waiting.is_added)
        {
            return Some(Finding {
                severity,
                ..Finding::added_as_new(&self.endpoint)
            });
        }
        if let Some(waiting) = &self.waiting {
            let remedy = if has_quorum == Some(true) {
                AwaitStart
            } else if waiting.is_new_cluster {
                StartFounders
            } else {
                AwaitQuorum
            };
            return Some(Finding::new(
                (severity, MemberWaiting, remedy),
                None,
                &[name, &waiting.waiting],
            ));
        }
        if self.metrics.is_v2_proxy() {
            return Some(Finding::new(
                (severity, V2Proxy, BypassProxy),
                None,
                &[&self.endpoint],
            ));
        }

        // A start would create an empty cluster, which then looks healthy.
        let local = self.local.as_ref()?;
        if local.lacks_data && local.is_unconfigured {
            let rule = (severity, NoLocalMember, NameCluster);
            return Some(Finding::new(
                rule,
                None,
                &[&self.endpoint, &self.failure.text()],
            ));
        }
        Some(Finding {
            commands: installation.commands(Restart, &[]),
            ..Finding::new(
                (severity, Unreachable, Restart),
                None,
                &[name, &self.failure.text()],
            )
        })
    }

    fn row(&self, id: Id) -> Option<&Member> {
        self.overview
            .as_ref()?
            .members
            .iter()
            .find(|member| member.id == id)
    }

    fn report_on(&self, id: Id) -> Option<&Report> {
        self.row(id)?.report.as_ref()
    }

    /// The responding member's report, built without an overview.
    fn basic_report(&self) -> Option<Report> {
        let mut report = Report::from(self.status.as_ref()?);
        // Behind a proxy or load balancer, the metrics may be those of another process.
        if self.metrics.member() == self.member() {
            self.metrics.complete(&mut report);
        }
        if self.read == Some(Read::OutOfService) {
            let alarm = format!("memberID:{} alarm:CORRUPT", self.member()?.0);
            report.is_quarantined = self
                .status
                .as_ref()?
                .errors
                .iter()
                .any(|error| error.starts_with(&alarm));
            report.is_disk_stalled |= !report.is_quarantined;
        }
        report.is_open = self.is_open;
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
    // Among lineages with one cluster ID, the first endpoint selects the one to describe.
    let first = probes
        .iter()
        .find(|probe| probe.cluster() == Some(cluster) && !probe.members.is_empty());
    let own = first.map(Probe::process).unwrap_or_default();
    let in_cluster =
        |probe: &&Probe| probe.cluster().is_some() && own.shares_lineage_with(&probe.process());
    let mut responses: Vec<_> = probes.iter().filter(in_cluster).collect();
    responses
        .sort_by_key(|probe| std::cmp::Reverse((!probe.members.is_empty(), probe.freshness())));
    let best = responses[0];
    let is_separate = |probe: &Probe| {
        !in_cluster(&probe)
            || probe.excludes(best)
            || best.excludes(probe)
            || probe.is_twin_of(best)
    };
    responses.retain(|probe| !is_separate(probe));
    let members = best.members.iter();
    let overviews = || responses.iter().flat_map(|probe| &probe.overview);
    let mut overview = Overview {
        members: members
            .map(|member| merge(member, &responses, probes))
            .collect(),
        alarms: match (&best.status, &best.overview) {
            (None, Some(overview)) => overview.alarms.clone(),
            (status, _) => status.iter().flat_map(Alarm::in_status).collect(),
        },
        largest_prefixes: overviews()
            .map(|overview| overview.largest_prefixes.clone())
            .find(|largest| !largest.is_empty())
            .unwrap_or_default(),
        neighbors: overviews().flat_map(|it| it.neighbors.clone()).collect(),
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

    for probe in probes.iter().filter(|probe| is_separate(probe)) {
        // A member that its peers reach may advertise a URL that means another host here.
        let mut missing = overview
            .members
            .iter()
            .filter(|member| member.report.is_none());
        let listed = missing
            .find(|member| probe.is_at(member))
            .map(|member| member.id);
        overview.neighbors.extend(probe.cluster().map(|cluster| {
            Neighbor {
                url: probe.endpoint.clone(),
                cluster,
                relation: if probe.is_twin_of(best) {
                    Relation::Twin
                } else {
                    relate(&best.process(), &probe.process()).into()
                },
                is_loss_accepted: Neighbor::accepts_loss(&best.process(), &probe.process()),
                lineage: probe.process().lineage_id().map(Id),
                revision: probe
                    .own_report()
                    .cloned()
                    .or_else(|| probe.basic_report())
                    .and_then(|own| own.revision),
                revision_max: None,
                endpoints: probe
                    .own_entry()
                    .map(|own| own.dial_urls.clone())
                    .unwrap_or_default(),
                listed,
                is_unformed: false,
                token_differs_from: None,
                is_endpoint: probe.advertiser.is_none(),
            }
        }));
    }

    let mut state = assess(overview, now);
    let assessment = &mut state.assessment;
    for probe in probes.iter().filter(|probe| probe.advertiser.is_none()) {
        // An unreachable member has a finding already.
        if probe.cluster().is_none()
            && !state
                .overview
                .members
                .iter()
                .any(|member| probe.is_at(member))
        {
            let finding = probe.unlisted_finding(Some(assessment));
            let is_known = |new: &Finding| {
                let mut known = assessment.findings.iter();
                known.any(|it| it.kind == new.kind && it.values.first() == new.values.first())
            };
            if finding
                .as_ref()
                .is_some_and(|it| it.kind == TokenDiffers && is_known(it))
            {
                continue;
            }
            assessment.add(finding.unwrap_or_else(|| {
                Finding::new(
                    (Advice, Unreachable, probe.failure.remedy()),
                    None,
                    &[&probe.endpoint, &probe.failure.text()],
                )
            }));
        }
    }
    if overviews().next().is_none() && responses.iter().any(|probe| probe.metrics.is_quorate()) {
        assessment.add(Finding::new(
            (Advice, LimitedReport, EnableConsole),
            None,
            &[],
        ));
    }
    state
}

/// Whether every other voter reaches the member. An isolated voter reaches nobody, and is ignored.
fn serves_peers(id: Id, responses: &[&Probe]) -> Option<bool> {
    let has_leader = responses.iter().any(|probe| probe.has_leader());
    let views = responses.iter().filter_map(|probe| {
        let observer = probe.row(probe.overview.as_ref()?.collector?)?;
        let counts = observer.id != id && !observer.is_learner && probe.has_leader() == has_leader;
        probe.row(id)?.serves_peers.filter(|_| counts)
    });

    // A member that has moved tries its listed address itself.
    let mut own = responses.iter().filter(|probe| probe.member() == Some(id));
    views
        .min()
        .or_else(|| own.find_map(|probe| probe.row(id)?.serves_peers))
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
    // Without a leader no login succeeds, which leaves only the metrics. They have no lineage ID.
    let has_other_lineage = |other: &Neighbor| {
        use Relation::{Newer, Older, Rival};
        other.listed == Some(id) && matches!(other.relation, Newer | Older | Rival)
    };
    let is_displaced = (responses.iter().flat_map(|probe| &probe.overview))
        .any(|overview| overview.neighbors.iter().any(has_other_lineage));
    let own = probes
        .iter()
        .filter(|probe| probe.metrics.member() == Some(id) && !is_displaced);
    let mut own = own.filter(|probe| probe.cluster().is_none());
    let blocked = own.find_map(|probe| probe.metrics.leaderless_report());
    // Of an etcd member, peers know only the version.
    let report = (relayed().find(|report| report.applied.is_some()).cloned())
        .or_else(|| direct?.basic_report())
        .or_else(|| blocked.clone())
        .or_else(|| relayed().next().cloned())
        .or_else(|| is_connected.then(Report::default));
    let attempt = probes.iter().find(|probe| probe.advertiser == Some(id));
    let error = attempt.map(|probe| match probe.member().zip(probe.cluster()) {
        Some((other, cluster)) => format!(
            "{} is served by member {other} of cluster {cluster}",
            probe.endpoint
        ),
        None => probe.failure.text().to_owned(),
    });
    let mut url_errors: Vec<_> = (responses.iter())
        .filter(|probe| probe.member() == Some(id))
        .flat_map(|probe| probe.url_errors.clone())
        .collect();
    url_errors.sort();
    let url_error = (!url_errors.is_empty()).then(|| url_errors.join("; "));
    let read = direct.and_then(|probe| probe.read.filter(|read| *read != Read::OutOfService));
    let at_address = || probes.iter().filter(|probe| probe.is_at(listed));
    let waiting = at_address()
        .find_map(|probe| Some(probe.waiting.as_ref()?.waiting.clone()))
        .or_else(|| {
            responses
                .iter()
                .find_map(|probe| probe.row(id)?.waiting.clone())
        });
    let silent = || at_address().filter(|probe| report.is_none() && probe.member().is_none());
    let lost = silent().find_map(|probe| probe.lost_data(listed));
    Member {
        state: silent()
            .find_map(Probe::state)
            .or(lost.as_ref().map(|it| MemberState::Stopped(it.reason))),
        cause: silent().find_map(Probe::cause).or(lost),
        installation: responses
            .iter()
            .copied()
            .filter(|probe| probe.member() == Some(id))
            .chain(silent())
            .find_map(Probe::installation),
        report,
        error: error
            .filter(|_| direct.is_none() && blocked.is_none() && waiting.is_none())
            .or(url_error),
        waiting,
        serves_peers: serves_peers(id, responses),
        serves_reads: read.map(|read| read == Read::Served),
        ..listed.clone()
    }
}

/// Explains the failure. If members have no leader, lists what their metrics show.
fn without_member_list(probes: &[Probe]) -> Assessed {
    let mut assessment = Assessment::new(Health::Unknown);
    let mut explanations = Vec::new();
    let mut overview = Overview::default();
    let mut add = |kind, remedy, values: &[&dyn ToString]| {
        assessment.add(Finding::new((Critical, kind, remedy), None, values));
    };
    let has_leader = probes
        .iter()
        .filter_map(|probe| probe.metrics.has_leader())
        .max();
    let is_blocked = |probe: &Probe| {
        let witness = probe
            .metrics
            .leaderless_report()
            .and_then(|report| report.witness);
        witness.is_some_and(|witness| witness.problem.is_some())
    };
    let mut responding = probes
        .iter()
        .filter(|probe| probe.metrics.has_leader().is_some());
    if has_leader == Some(false) && responding.all(Probe::is_new_cluster) {
        // Each waiting member has a finding that names the missing ones.
    } else if has_leader == Some(false) && probes.iter().any(is_blocked) {
        add(NoLeader, CheckPeerNetwork, &[]);
    } else if has_leader == Some(false) {
        add(NoLeader, CheckQuorum, &[]);
    } else if probes
        .iter()
        .any(|probe| probe.failure == Failure::LoginTimeout)
    {
        let remedy = if has_leader == Some(true) {
            CheckLoad
        } else {
            CheckQuorum
        };
        add(LoginUnavailable, remedy, &[]);
    }
    for probe in probes {
        let values: [&dyn ToString; _] = [&probe.endpoint, &probe.failure.text()];
        let responds = probe.status.is_some() || probe.metrics.is_learner();
        match probe.failure {
            Failure::LoginTimeout => {}
            Failure::Denied(_) => add(AccessDenied, CheckCredentials, &values),
            _ if probe.waiting.is_some()
                || probe.metrics.is_v2_proxy()
                || probe.local.is_some() && !responds =>
            {
                explanations.extend(probe.unlisted_finding(None))
            }
            _ if !responds && has_leader == Some(false) && probe.metrics.member().is_some() => {}
            _ if responds => add(MembersUnknown, AskVoter, &values),
            _ => add(Unreachable, probe.failure.remedy(), &values),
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
    for member in &overview.members {
        // The metrics lack the name, and an ID does not identify a host.
        let named = Member {
            name: member.client_urls.concat(),
            ..member.clone()
        };
        if let Some((rule, error)) = witness::problem(member, false) {
            explanations.push(Finding::new(rule, Some(&named), &[&error, &named.name]));
        }
    }
    assessment.findings.splice(..0, explanations);
    if has_leader == Some(false) {
        assessment.health = Health::Unavailable;
    }
    Assessed {
        assessment,
        overview,
    }
}
