//! Examines a host's agent, for `quorate status` and `quorate join`.
//!
//! The catalog says what the agent serves. The members are asked with the agent's own connection.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use cli::harmless;
use client::http1::Http;
use client::{Channel, Endpoint};
use ctl::agent_conf::AgentConf;
use futures_util::future::join_all;
use health::Health;
use proto::etcdserverpb::StatusRequest;
use serde::Serialize;
use services::problems::Problem;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::time::{Instant, timeout};

use super::enrollment::{Enrollment, SERVICE_DIR};
use super::evidence;
use crate::admin::show_time;
use crate::local::contact::Failure;
use crate::local::installation::dir_argument;

/// Largest list of problems from [`super::STATUS_SOCKET`].
const LIST_BYTES_MAX: u64 = 4 << 20;

/// The agent's own view.
#[derive(Default, Serialize)]
pub(crate) struct Served {
    /// The reason why it does not serve the current instances.
    pub(crate) problem: Option<String>,
    age_ms: u64,
    /// Prefixes of services that its user may not read, or only in part.
    unreadable: Vec<String>,
    instances: u64,
    registered: u64,
    pending: u64,
    /// `None`: the agent is of a release that does not list them.
    problems: Option<Vec<Problem>>,
    /// Number of further problems, which it only counts.
    unlisted_problems: u64,
}

impl Served {
    fn listed(&self) -> impl Iterator<Item = &Problem> {
        self.problems.iter().flatten()
    }

    fn has(&self, kind: &str) -> bool {
        self.listed().any(|problem| problem.kind == kind)
    }

    /// One sentence for each problem. `log` is the place of the agent's log.
    pub(crate) fn describe(&self, log: &str) -> Vec<String> {
        let is_listed = |reason: &str| {
            let mut lookups = self.listed().filter(|problem| problem.kind == "lookup");
            lookups.any(|one| reason.starts_with(&one.message))
        };
        let reason = self.problem.iter().filter(|reason| !is_listed(reason));
        // A lockout is a problem of the certificate, and also the cause of failed lookups.
        let is_repeated = |one: &&Problem| {
            let mut lookups = self.listed().filter(|other| other.kind == "lookup");
            one.kind == "certificate"
                && lookups.any(|other| other.to_string().contains(&one.remedy))
        };
        let listed = self.listed().filter(|one| !is_repeated(one));
        let reasons = reason.cloned().chain(listed.map(Problem::to_string));
        let sentence = |why: String| format!("The agent reports: {}.", harmless(&why));
        let mut texts = Vec::from_iter(reasons.map(sentence));

        if self.pending > 0 && !self.has("registration") {
            texts.push(format!(
                "Instances of this host are not registered. The reason is in {log}."
            ));
        }
        if self.unlisted_problems > 0 {
            let count = self.unlisted_problems;
            texts.push(format!("Further problems: {count}. They are in {log}."));
        }
        texts
    }

    /// Whether the agent would report a failed renewal, and reports nothing that prevents one.
    fn can_renew(&self) -> bool {
        self.problems.is_some() && !self.has("certificate") && !self.has("disk")
    }
}

#[derive(Serialize)]
struct Member {
    endpoint: String,
    error: Option<String>,
}

#[derive(Serialize)]
struct Certificate {
    name: String,
    group: String,
    expires: u64,
    /// False unless there is evidence that renewal works.
    renews: bool,
}

#[derive(Serialize)]
pub(crate) struct Report {
    pub(crate) health: Health,
    /// `None`: the catalog is disabled, or does not respond.
    agent: Option<Served>,
    certificate: Option<Certificate>,
    members: Vec<Member>,
    problems: Vec<String>,
}

/// The address of the agent's catalog. `None`: it is disabled.
pub(crate) fn catalog(conf: &AgentConf) -> Option<String> {
    let address = conf.flag("listen-catalog").unwrap_or(super::CATALOG);
    match address.rsplit_once(':')? {
        ("" | "0.0.0.0" | "[::]", port) => Some(format!("127.0.0.1:{port}")),
        _ => Some(address.to_owned()),
    }
}

/// Asks the agent's catalog at `address`.
pub(crate) async fn served(address: &str, limit: Duration) -> Result<Served, String> {
    let (http, endpoint) = (Http::new(None, limit)?, Endpoint::parse(address)?);
    let get = async |path| {
        let request = http::Request::get(path).body(Bytes::new()).expect("a path");
        let response = timeout(limit, http.send(&endpoint, request)).await;
        let response = response.map_err(|_| "timeout".to_owned())?;
        Ok::<_, String>(response.map_err(|why| why.text)?.into_body())
    };
    let health: serde_json::Value =
        serde_json::from_slice(&get("/health").await?).unwrap_or_default();
    let reason = health["reason"].as_str();
    let reason = reason.ok_or("another program responds there")?;
    let metrics = get("/metrics").await?;
    let sum = |prefix: &str| {
        let lines = str::from_utf8(&metrics).unwrap_or_default().lines();
        let lines = lines.filter(|line| line.starts_with(prefix));
        let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
        values.fold(0, u64::saturating_add)
    };
    let problems: Option<Vec<Problem>> = serde_json::from_value(health["problems"].clone()).ok();
    let listed = problems.as_ref().map_or(0, Vec::len) as u64;
    Ok(Served {
        problems,
        unlisted_problems: sum("quorate_agent_problems{").saturating_sub(listed),
        problem: Some(harmless(reason)).filter(|reason| !reason.is_empty()),
        age_ms: health["age_ms"].as_u64().unwrap_or_default(),
        unreadable: serde_json::from_value(health["unreadable"].clone()).unwrap_or_default(),
        instances: sum("quorate_services_instances{"),
        registered: sum("quorate_agent_instances{state=\"registered\"}"),
        pending: sum("quorate_agent_instances{state=\"pending\"}"),
    })
}

/// The socket of an agent without a catalog.
fn status_socket(conf: &AgentConf) -> PathBuf {
    let dir = match (conf.flag("data-dir"), conf.path.parent()) {
        (Some(dir), _) => Path::new(dir),
        (None, Some(dir)) if !conf.is_service() => dir,
        (None, _) => Path::new(SERVICE_DIR),
    };
    dir.join(super::STATUS_SOCKET)
}

/// Asks an agent without a catalog, which reports only its problems. `None`: it has no socket, or
/// this user may not use it.
async fn problems_only(socket: &Path, limit: Duration) -> Option<Result<Served, String>> {
    let read = async {
        let mut json = Vec::new();
        let stream = UnixStream::connect(socket).await?;
        stream.take(LIST_BYTES_MAX).read_to_end(&mut json).await?;
        Ok::<_, io::Error>(Served {
            problems: Some(serde_json::from_slice(&json)?),
            ..Served::default()
        })
    };
    match timeout(limit, read).await {
        Ok(Ok(served)) => Some(Ok(served)),
        Ok(Err(why)) if why.kind() == io::ErrorKind::ConnectionRefused => {
            Some(Err(why.to_string()))
        }
        Ok(Err(_)) => None,
        Err(_) => Some(Err("timeout".to_owned())),
    }
}

async fn ask(
    options: &client::Options,
    enrollment: Option<&Enrollment>,
    endpoint: &Endpoint,
    limit: Duration,
) -> Result<(), Failure> {
    let asked = async {
        if let Some(enrollment) = enrollment {
            return enrollment.poll(&endpoint.to_string(), None).await.map(drop);
        }
        let channel = Channel::new(options.with_endpoints(vec![endpoint.clone()]));
        let channel = channel.map_err(Failure::Refused)?;
        let connected = channel.connect_once().await;
        connected.map_err(|why| Failure::Unreachable(why.text))?;
        let deadline = Some(Instant::now() + limit);
        match channel.call_until(&StatusRequest {}, deadline).await {
            Ok(status) if status.leader == 0 => Err(Failure::Busy("no leader".to_owned())),
            // Some releases show the status only to root.
            Err(why) if why.is(&proto::error::PERMISSION_DENIED) => Ok(()),
            Err(why) if why.is(&proto::error::AUTH_FAILED) => {
                Err(Failure::Refused(why.to_string()))
            }
            Err(why) => Err(Failure::Unreachable(why.to_string())),
            Ok(_) => Ok(()),
        }
    };
    let outcome = timeout(limit, asked).await;
    outcome.unwrap_or(Err(Failure::Unreachable("no response in time".to_owned())))
}

impl Report {
    pub(crate) async fn gather(
        conf: &AgentConf,
        options: &client::Options,
        limit: Duration,
    ) -> Result<Report, String> {
        let enrollment = Enrollment::of(options)?;
        let address = catalog(conf);
        let socket = status_socket(conf);
        let endpoints = options.endpoints.iter();
        let (served, outcomes) = tokio::join!(
            async {
                match &address {
                    Some(address) => Some(served(address, limit).await),
                    None => problems_only(&socket, limit).await,
                }
            },
            join_all(endpoints.map(|one| ask(options, enrollment.as_ref(), one, limit)))
        );

        let mut problems = Vec::new();
        let (start, log) = match (conf.is_service(), conf.path.parent()) {
            (false, Some(dir)) => (
                format!("quorate join{}", dir_argument(dir, false)),
                "its log",
            ),
            _ => (
                "systemctl enable --now quorate-agent".to_owned(),
                "`journalctl -u quorate-agent`",
            ),
        };
        match &served {
            None => problems.push(format!(
                "The agent's state is unknown, because its catalog is disabled and {} cannot be \
                 read. Run this as root, restart the agent, or set --listen-catalog.",
                socket.display()
            )),
            Some(Err(why)) => problems.push(format!(
                "The agent does not respond at {} ({why}). See {log}, and start it: {start}",
                address.as_deref().unwrap_or(&socket.to_string_lossy())
            )),
            Some(Ok(served)) => problems.extend(served.describe(log)),
        }

        let is_cut_off = outcomes.iter().all(Result::is_err);
        let refusal = outcomes.iter().find_map(|outcome| match outcome {
            Err(Failure::Refused(why) | Failure::Ended(why)) => Some(why.as_str()),
            _ => None,
        });
        let refusal = evidence::ended(&outcomes).or(refusal).map(harmless);
        // The agent divides the same reason into a cause and a remedy.
        let is_known = |why: &str| {
            let cause = why.split_once(". ").map_or(why, |(cause, _)| cause);
            problems.iter().any(|known| known.contains(cause))
        };
        match &refusal {
            Some(why) if is_known(why) => {}
            Some(why) if !is_cut_off => {
                problems.push(format!("A member refuses this host: {why}."));
            }
            Some(why) => problems.push(format!("This host has no access: {why}.")),
            None if is_cut_off => problems.push(
                "No member with a quorum responds. Check the network and the firewall, and run \
                 `quorate status` on a member."
                    .to_owned(),
            ),
            None if outcomes.iter().any(Result::is_err) => problems.push(
                "Some members do not serve this host. Run `quorate status` on a member.".to_owned(),
            ),
            None => {}
        }
        let is_untrusted = |outcome: &Result<(), Failure>| matches!(outcome, Err(Failure::Unreachable(why)) if why.contains("unknown authority"));
        if enrollment.is_some() && is_cut_off && outcomes.iter().any(is_untrusted) {
            problems.push(
                "The cluster has other CAs than this host. If the host has missed a rotation, run \
                 `quorate join` with a new token."
                    .to_owned(),
            );
        }

        let is_down = matches!(served, Some(Err(_)));
        let member = |(endpoint, outcome): (&Endpoint, Result<(), Failure>)| Member {
            endpoint: endpoint.to_string(),
            error: outcome.err().map(|why| match why {
                Failure::Refused(_) | Failure::Ended(_) => "refused".to_owned(),
                why => harmless(&why.to_string()),
            }),
        };
        let served = served.and_then(Result::ok);
        let certificate = enrollment.and_then(|enrollment| {
            let issued = enrollment.certificate()?;
            Some(Certificate {
                name: enrollment.name,
                group: issued.common_name.replacen(ca::agent::USER_PREFIX, "", 1),
                expires: issued.not_after,
                renews: !is_cut_off && served.as_ref().is_some_and(Served::can_renew),
            })
        });
        Ok(Report {
            health: match problems.is_empty() {
                true => Health::Healthy,
                false if is_down || is_cut_off => Health::Unavailable,
                false => Health::Degraded,
            },
            agent: served.filter(|_| address.is_some()),
            certificate,
            members: options.endpoints.iter().zip(outcomes).map(member).collect(),
            problems,
        })
    }

    pub(crate) fn text(&self) -> String {
        let state = match self.health {
            Health::Healthy => "healthy",
            Health::Degraded => "degraded",
            Health::Unavailable | Health::Unknown => "unavailable",
        };
        let mut rows = Vec::new();
        let mut row = |name: &str, text: String| rows.push([name.to_owned(), harmless(&text)]);
        if let Some(own) = &self.certificate {
            row("Host", format!("{}, in the group {}", own.name, own.group));
            let end = show_time(own.expires);
            let state = if own.expires < ca::now() {
                format!("expired at {end}")
            } else if own.renews {
                format!("valid until {end}; renews itself")
            } else {
                format!("valid until {end}")
            };
            row("Certificate", state);
        }
        if let Some(served) = &self.agent {
            let age = go::show_elapsed(Duration::from_secs(served.age_ms / 1000));
            let known = served.instances;
            row("Instances", format!("{known} known, confirmed {age} ago"));
            let (registered, pending) = (served.registered, served.pending);
            row(
                "This host's",
                format!("{registered} registered, {pending} pending"),
            );
            if !served.unreadable.is_empty() {
                let prefixes = served.unreadable.join(", ");
                row("Permissions", format!("may not read all of {prefixes}"));
            }
        }
        for member in &self.members {
            let state = member.error.as_deref().unwrap_or("ok");
            row("Member", format!("{}  {state}", member.endpoint));
        }

        let table = cli::output::columns(&rows).join("\n");
        let problems = self.problems.iter().map(|problem| format!("\n{problem}\n"));
        format!("The agent of this host is {state}.\n\n{table}\n") + &String::from_iter(problems)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problem(kind: &str, subject: &str, message: &str) -> Problem {
        Problem {
            kind: kind.to_owned(),
            subject: subject.to_owned(),
            message: message.to_owned(),
            cause: String::new(),
            remedy: "repair it".to_owned(),
        }
    }

    #[test]
    fn each_problem_is_described_once_also_for_an_agent_that_lists_none() {
        let mut served = Served {
            problem: Some("stale".to_owned()),
            pending: 1,
            ..Served::default()
        };
        assert_eq!(
            served.describe("its log"),
            [
                "The agent reports: stale.",
                "Instances of this host are not registered. The reason is in its log."
            ]
        );
        assert!(!served.can_renew());

        served.unlisted_problems = 7;
        served.problems = Some(vec![
            problem("lookup", "", "stale"),
            problem("registration", "web\x1b", "denied"),
        ]);
        assert_eq!(
            served.describe("its log"),
            [
                "The agent reports: stale; repair it.",
                "The agent reports: web\\u{1b}: denied; repair it.",
                "Further problems: 7. They are in its log."
            ]
        );
        assert!(served.can_renew());
    }
}
