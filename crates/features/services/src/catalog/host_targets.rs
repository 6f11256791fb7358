//! The hosts as targets for Prometheus's `http_sd_configs`. A host stays a target in every state.
//!
//! The records are read on demand, by one request at a time, and the result serves all requests for
//! a few seconds.

use std::rc::Rc;
use std::time::Duration;

use hosts::HostId;
use http::StatusCode;
use serde_json::json;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use super::document::push_element;
use super::{Query, Refusal, unavailable};
use crate::follow::{Source, is_refusal, reason};
use crate::host_records::VisibleHosts;
use crate::names::{Address, Host, quoted};

/// Time for which a result, also a failure, is reused.
const KEPT: Duration = Duration::from_secs(5);
const READ_MAX: Duration = Duration::from_secs(10);
/// The default port of an agent's catalog, which serves its metrics.
const AGENT_PORT: u16 = 8500;
/// Estimate of the memory of a [`Target`], with the longest names.
const TARGET_BYTES: usize = 512;

pub(super) struct HostTargets {
    source: Rc<Source>,
    last: Mutex<Option<(Instant, Outcome)>>,
}

type Outcome = Result<Rc<Targets>, Refusal>;

pub(super) struct Targets {
    all: Vec<Target>,
    visible: VisibleHosts,
}

struct Target {
    id: HostId,
    /// `None`: it has no valid one, so its name stands in.
    address: Option<Host>,
    state: hosts::State,
    is_drained: bool,
    version: String,
}

/// The parameters of a request.
pub(super) struct Selection<'a> {
    group: Option<&'a str>,
    port: u16,
}

impl<'a> Selection<'a> {
    pub(super) fn parse(query: &'a Query) -> Result<Self, Refusal> {
        let wrong = |text: String| (StatusCode::BAD_REQUEST, text);
        let mut selection = Selection {
            group: None,
            port: AGENT_PORT,
        };
        for (name, value) in &query.0 {
            let shown = quoted(value);
            match name.as_str() {
                "group" if selection.group.is_some() => {
                    return Err(wrong("expected at most one group".to_owned()));
                }
                "group" if HostId::parse(&format!("{value}/a")).is_none() => {
                    return Err(wrong(format!("invalid group {shown}")));
                }
                "group" => selection.group = Some(value),
                "port" => {
                    let port = value.parse().ok().filter(|port| *port != 0);
                    selection.port = port.ok_or_else(|| {
                        wrong(format!("invalid port {shown}: expected 1 to 65535"))
                    })?;
                }
                _ => {
                    let name = quoted(name);
                    return Err(wrong(format!(
                        "unknown parameter {name}; expected group, port"
                    )));
                }
            }
        }
        Ok(selection)
    }
}

impl HostTargets {
    pub(super) fn new(source: Rc<Source>) -> HostTargets {
        HostTargets {
            source,
            last: Mutex::new(None),
        }
    }

    /// Fails unless it has all selected hosts, because Prometheus would drop the others without
    /// an alert. After an error it keeps its last targets.
    pub(super) async fn get(&self, selection: &Selection<'_>, bytes_max: usize) -> Outcome {
        let mut last = self.last.lock().await;
        last.take_if(|(time, _)| time.elapsed() >= KEPT);
        let outcome = match last.clone() {
            Some((_, outcome)) => outcome,
            None => {
                let outcome = self.read(bytes_max / TARGET_BYTES).await;
                *last = Some((Instant::now(), outcome.clone()));
                outcome
            }
        };

        let targets = outcome?;
        if !targets.visible.are_all(selection.group) {
            return Err(denied());
        }
        Ok(targets)
    }

    async fn read(&self, count_max: usize) -> Outcome {
        let (mut all, mut count) = (Vec::new(), 0);
        let reading = self.source.read_hosts(|host| {
            count += 1;
            if count <= count_max {
                all.push(Target::of(&host));
            }
        });
        let unknown = |why: &str| unavailable(&format!("the hosts are unknown: {why}"));
        let visible = match timeout(READ_MAX, reading).await {
            Ok(Ok(visible)) => visible,
            Ok(Err(why)) if is_refusal(&why) => return Err(denied()),
            Ok(Err(why)) => return Err(unknown(&reason(&why))),
            Err(_) => return Err(unknown(&self.source.silence())),
        };
        if count > count_max {
            return Err(unknown(&format!(
                "there are {count}, and memory for only {count_max}; raise the memory limit"
            )));
        }
        Ok(Rc::new(Targets { all, visible }))
    }
}

impl Targets {
    pub(super) fn to_json(&self, selection: &Selection<'_>) -> Vec<u8> {
        let selected = (self.all.iter())
            .filter(|target| selection.group.is_none_or(|group| group == target.group()));
        let mut out = b"[".to_vec();
        selected.for_each(|target| push_element(&mut out, &target.to_json(selection.port)));
        out.push(b']');
        out
    }
}

impl Target {
    fn of(host: &hosts::Host) -> Target {
        Target {
            id: host.id.clone(),
            address: host.address().and_then(Host::parse),
            state: host.state(),
            is_drained: host.drain.is_some(),
            version: host.version().unwrap_or_default().to_owned(),
        }
    }

    fn group(&self) -> &str {
        self.id.group().unwrap_or("-")
    }

    fn to_json(&self, port: u16) -> serde_json::Value {
        let name = || Host::Name(self.id.name().replace([':', '@'], "-").into());
        let address = Address {
            host: self.address.clone().unwrap_or_else(name),
            port: Some(port),
        };
        json!({
            "targets": [address.to_string()],
            "labels": {
                "__meta_quorate_host": self.id.name(),
                "__meta_quorate_host_group": self.group(),
                "__meta_quorate_host_state": self.state.name(),
                "__meta_quorate_host_drained": self.is_drained.to_string(),
                "__meta_quorate_agent_version": self.version,
            },
        })
    }
}

fn denied() -> Refusal {
    let text = format!(
        "the hosts are unknown: this user may not read all of {}; ask a member's catalog, or \
         select an agent's own group with ?group=NAME",
        hosts::PREFIX
    );
    (StatusCode::FORBIDDEN, text)
}
