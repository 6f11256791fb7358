//! Lists, drains and forgets hosts, as `quorate host` does.
//!
//! A call never waits for an agent, because it holds the turn of all listings. After a drain, the
//! page repeats `check-drain` instead.

use std::time::Duration;

use client::Client;
use hosts::{Host, HostId, Listed, Removed};
use proto::error::Code;
use proto::etcdserverpb::RangeRequest;
use serde::Deserialize;
use serde_json::{Value, json};
use services::{HostDrain, VisibleHosts};
use tokio::time::timeout;
use transport::grpc::status::Status;

use super::{Request, invalid, parse, to_json};

/// A member that needs longer for a linearizable read may lack a quorum.
const CONFIRM_MAX: Duration = Duration::from_secs(3);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Command {
    action: Action,
    /// `GROUP/NAME`.
    host: String,
    /// Of a drain.
    #[serde(default)]
    reason: String,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Action {
    Show,
    CheckDrain,
    CheckForget,
    Drain,
    Undrain,
    Forget,
}

pub(super) async fn answer(
    client: &impl Client,
    request: &Request<'_>,
    body: &[u8],
) -> Result<String, Status> {
    let command = request.is_post.then(|| parse(body)).transpose()?;
    check_quorum(client).await?;
    match command {
        Some(command) => Ok(run(client, request, &command).await?.to_string()),
        None => list(client, request.limits.directory_bytes).await,
    }
}

/// Fails early, so that the turn is free for the list of services, which needs no quorum.
async fn check_quorum(client: &impl Client) -> Result<(), Status> {
    let request = RangeRequest {
        key: hosts::PREFIX.into(),
        count_only: true,
        ..RangeRequest::default()
    };
    match timeout(CONFIRM_MAX, client.call(&request)).await {
        Ok(Err(why)) if why.is_unavailable() => Err(why.into()),
        // A user who may not read this key may still read some hosts.
        Ok(_) => Ok(()),
        Err(_) => Err(Status::new(
            Code::Unavailable,
            "reading the hosts timed out; that needs a quorum",
        )),
    }
}

async fn list(client: &impl Client, bytes_max: usize) -> Result<String, Status> {
    let mut list = List::new(bytes_max);
    let visible = services::read_hosts(client, |host| list.add(&host)).await;
    let visible = visible.map_err(services::needing_read)?;
    Ok(list.finish(visible.are_all(None)))
}

/// The JSON of `host list`, within a limit. Beyond half of it, hosts are listed without the names
/// of their instances and the texts of their problems. Beyond all of it, they are only counted.
struct List {
    /// The hosts, separated by commas.
    text: String,
    bytes_max: usize,
    is_shortened: bool,
    omitted: usize,
}

impl List {
    fn new(bytes_max: usize) -> List {
        List {
            text: String::new(),
            bytes_max,
            is_shortened: false,
            omitted: 0,
        }
    }

    fn add(&mut self, host: &Host) {
        let mut listed = Listed::of(host);
        if self.text.len() > self.bytes_max / 2 {
            self.is_shortened |= !listed.instances.is_empty() || !listed.problems.is_empty();
            listed.instances = &[];
            listed.problems = &[];
        }
        let json = to_json(&listed);
        if self.text.len() + json.len() >= self.bytes_max {
            self.omitted += 1;
            return;
        }

        if !self.text.is_empty() {
            self.text.push(',');
        }
        self.text += &json;
    }

    fn finish(mut self, sees_all: bool) -> String {
        let omitted = (self.omitted > 0).then(|| {
            format!(
                "{} more exceed the memory; raise the memory limit, or use `quorate host list`",
                self.omitted
            )
        });
        let partial = (!sees_all).then(|| VisibleHosts::PARTIAL.to_owned());
        let reasons = Vec::from_iter(omitted.into_iter().chain(partial));

        self.text.insert_str(0, r#"{"hosts":["#);
        self.text.push(']');
        if !reasons.is_empty() {
            self.text += r#","incomplete":"#;
            self.text += &to_json(&reasons.join("; "));
        }
        if self.is_shortened {
            self.text += r#","shortened":true"#;
        }
        self.text + "}"
    }
}

async fn run(
    client: &impl Client,
    request: &Request<'_>,
    command: &Command,
) -> Result<Value, Status> {
    let host = &find(client, &command.host).await?;
    let prefixes = &request.prefixes;
    let counts = |it: Removed| json!({ "instances": it.instances, "drains": it.drains });
    Ok(match command.action {
        Action::Show => json!({ "host": Listed::of(host), "prefixes": prefixes.to_flag() }),
        Action::CheckDrain => check_drain(client, request, host).await,
        Action::CheckForget => counts(services::preview_forget(client, prefixes, &[host]).await?),
        Action::Drain => {
            let reason = command.reason.trim();
            json!({ "changed": services::drain_host(client, host, reason, ca::now()).await? })
        }
        Action::Undrain => json!({ "changed": services::undrain_host(client, host).await? }),
        Action::Forget => counts(services::forget_hosts(client, prefixes, &[host]).await?),
    })
}

async fn find(client: &impl Client, name: &str) -> Result<Host, Status> {
    let id = HostId::parse(name).ok_or_else(|| invalid("invalid host: expected GROUP/NAME"))?;
    let found = hosts::find(client, &id).await;
    found.map_err(services::needing_read)?.ok_or_else(|| {
        let text = format!("the cluster knows no host \"{id}\"");
        Status::new(Code::NotFound, text)
    })
}

/// What a drain affects, and whether a stored one has taken effect.
async fn check_drain(client: &impl Client, request: &Request<'_>, host: &Host) -> Value {
    let listing = match HostDrain::listing(client, &request.prefixes, request.limits).await {
        Ok(listing) => listing,
        Err(why) => return json!({ "incomplete": why, "failure": HostDrain::unconfirmed(&why) }),
    };

    // An application host may drain only itself.
    let own = hosts::is_application_host(client).then_some(&host.id);
    let drain = HostDrain::of(host, &listing, own);
    json!({
        "instances": Vec::from_iter(drain.instances()),
        "emptied": Vec::from_iter(drain.emptied()),
        "incomplete": listing.incomplete,
        "settled": drain.is_settled(),
        "failure": drain.failure(),
        "warnings": Vec::from_iter(drain.warnings()),
    })
}

#[cfg(test)]
mod tests {
    use hosts::Agent;

    use super::*;

    #[test]
    fn a_list_beyond_its_limit_is_shortened_and_then_counts_what_it_omits() {
        let listed = |count: usize| {
            let mut list = List::new(10_000);
            for number in 0..count {
                list.add(&Host {
                    id: HostId::new(None, &format!("app{number}")).unwrap(),
                    agent: Some(Agent {
                        problems: vec!["x".repeat(1_000)],
                        ..Agent::default()
                    }),
                    enrollment: None,
                    drain: None,
                    is_alive: true,
                    absent_since: None,
                });
            }
            let text = list.finish(true);
            assert!(text.len() < 10_200);
            serde_json::from_str::<Value>(&text).unwrap()
        };

        assert_eq!(listed(0), json!({ "hosts": [] }));
        let some = listed(10);
        assert_eq!(some["hosts"][9]["problems"], json!([]));
        assert_eq!(some["hosts"][9]["problem_count"], 1);
        assert_eq!(some["shortened"], true);
        assert!(some["incomplete"].is_null());

        let many = listed(100);
        let omitted = 100 - many["hosts"].as_array().unwrap().len();
        let reason = many["incomplete"].as_str().unwrap();
        assert!(reason.starts_with(&format!("{omitted} more")));
    }
}
