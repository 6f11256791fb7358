//! Examines a host's agent, for `quorate status` and `quorate join`.
//!
//! The catalog says what the agent serves. The members are asked with the agent's own connection.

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
use tokio::time::{Instant, timeout};

use super::enrollment::Enrollment;
use crate::admin::show_time;
use crate::join::contact::Failure;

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
    Ok(Served {
        problem: Some(harmless(reason)).filter(|reason| !reason.is_empty()),
        age_ms: health["age_ms"].as_u64().unwrap_or_default(),
        unreadable: serde_json::from_value(health["unreadable"].clone()).unwrap_or_default(),
        instances: sum("quorate_services_instances{"),
        registered: sum("quorate_agent_instances{state=\"registered\"}"),
        pending: sum("quorate_agent_instances{state=\"pending\"}"),
    })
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
        let endpoints = options.endpoints.iter();
        let (served, outcomes) = tokio::join!(
            async { Some(served(address.as_ref()?, limit).await) },
            join_all(endpoints.map(|one| ask(options, enrollment.as_ref(), one, limit)))
        );

        let mut problems = Vec::new();
        let (start, log) = match (conf.is_service(), conf.path.parent()) {
            (false, Some(dir)) => (
                format!("quorate join{}", crate::setup::dir_argument(dir, false)),
                "its log",
            ),
            _ => (
                "systemctl enable --now quorate-agent".to_owned(),
                "`journalctl -u quorate-agent`",
            ),
        };
        match &served {
            None => {}
            Some(Err(why)) => problems.push(format!(
                "The agent does not respond at {} ({why}). See {log}, and start it: {start}",
                address.as_deref().unwrap_or_default()
            )),
            Some(Ok(served)) => {
                let problem = served.problem.iter();
                problems.extend(problem.map(|why| format!("The agent reports: {why}.")));
                if served.pending > 0 {
                    problems.push(format!(
                        "Instances of this host are not registered. The reason is in {log}."
                    ));
                }
            }
        }

        let is_cut_off = outcomes.iter().all(Result::is_err);
        let refusal = outcomes.iter().find_map(|outcome| match outcome {
            Err(Failure::Refused(why)) => Some(harmless(why)),
            _ => None,
        });
        match &refusal {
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
                Failure::Refused(_) => "refused".to_owned(),
                why => harmless(&why.to_string()),
            }),
        };
        let certificate = enrollment.and_then(|enrollment| {
            let issued = enrollment.certificate()?;
            Some(Certificate {
                name: enrollment.name,
                group: issued.common_name.replacen(ca::agent::USER_PREFIX, "", 1),
                expires: issued.not_after,
            })
        });
        Ok(Report {
            health: match problems.is_empty() {
                true => Health::Healthy,
                false if is_down || is_cut_off => Health::Unavailable,
                false => Health::Degraded,
            },
            agent: served.and_then(Result::ok),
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
            row("Certificate", format!("valid until {end}; renews itself"));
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
