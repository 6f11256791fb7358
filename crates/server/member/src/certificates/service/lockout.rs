//! Revokes hosts and groups. See decision 0029.
//!
//! ```text
//! choose --> deny certificates --> void tokens --> wait for connections --> delete instances
//! ```
//!
//! The certificate registry decides access. Every later step is safe to repeat.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ca::agent::{self, Access};
use ca::protocol::{Target, check_name};
use ca::registry::Fact;
use hosts::{Host, HostId, Removal, State};
use transport::tls::GRACE;

use super::commands::{record, revoke_tokens};
use super::{Failure, enrollments, records, rotation};
use crate::Member;
use crate::certificates::managed::Managed;
use crate::certificates::revocations::learn;
use crate::cluster::administrator::Administrator;
use crate::own_client::OwnClient;

/// Time for the members that respond to apply a revocation.
const SPREAD_MAX: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Request {
    pub target: Target,
    pub force: bool,
    pub keeps_token: Option<bool>,
}

/// The effect of a [`Request`].
struct Plan<'a> {
    target: Target,
    hosts: Vec<&'a Host>,
    /// The public IDs of the tokens that end.
    tokens: BTreeSet<String>,
    warnings: Vec<String>,
}

/// Returns warnings.
pub(super) async fn revoke(
    member: &Member,
    managed: &Arc<Managed>,
    by: &Administrator,
    request: Request,
) -> Result<Vec<String>, Failure> {
    learn(member, managed);
    let client = OwnClient(member);
    let known = match hosts::list(&client, None).await {
        Err(_) if request.force => Vec::new(),
        listed => listed?,
    };
    let now = ca::now();
    let Plan {
        target,
        hosts,
        tokens,
        mut warnings,
    } = match &request.target {
        Target::Host(name) => plan_for_host(&known, name, &request, &managed.agents(), now),
        Target::Group(name) => {
            let exists = member.view.load().auth().user(&agent::user(name)).is_some();
            plan_for_group(&known, name, exists || request.force)
        }
    }
    .map_err(Failure::Rejected)?;

    let epoch = managed.agents().next_epoch(now);
    let fact = Fact::AgentRevoked { target, epoch };
    let expires = now + agent::REVOCATION_LIFETIME;
    records::add(member, by, &record(managed, expires, fact)).await?;
    learn(member, managed);
    for id in &tokens {
        revoke_tokens(member, managed, by, Some(id)).await?;
        warnings.push(format!(
            "the token {id} is revoked too, so further hosts need a new one"
        ));
    }

    if !is_enforced(member, managed, epoch).await {
        warnings.push(
            "a member has not confirmed the revocation. One that is down enforces it when it \
             returns"
                .to_owned(),
        );
    }
    tokio::time::sleep(GRACE + 2 * PAUSE).await;

    let ids = Vec::from_iter(hosts.iter().map(|host| host.id.clone()));
    records::catch_up(member).await?;
    let removed = hosts::remove(&client, &member.service_prefixes(), &ids, Removal::Revoke).await;
    removed.map_err(|why| {
        Failure::Rejected(format!(
            "the access has ended, but the instances could not be deleted: {why}. Run this again"
        ))
    })?;
    if let Err(why) = enrollments::mark_revoked(member, &hosts, now).await {
        warnings.push(format!(
            "`quorate host list` will not show the revocation: {why}"
        ));
    }
    Ok(warnings)
}

/// Waits for the members that respond. Returns whether all have begun to close the connections.
async fn is_enforced(member: &Member, managed: &Arc<Managed>, epoch: u32) -> bool {
    let deadline = Instant::now() + SPREAD_MAX;
    loop {
        rotation::exchange(member, managed).await;
        let members = managed.clients(&member.view.load()).agents;
        let lags = members.iter().flatten().any(|usage| usage.epoch < epoch);
        if !lags || Instant::now() > deadline {
            return !lags && members.iter().all(Option::is_some);
        }
        tokio::time::sleep(PAUSE).await;
    }
}

fn plan_for_group<'a>(known: &'a [Host], group: &str, exists: bool) -> Result<Plan<'a>, String> {
    check_name(group)?;
    let hosts = Vec::from_iter(known.iter().filter(|host| host.id.group() == Some(group)));
    if hosts.is_empty() && !exists {
        return Err(format!(
            "the cluster knows no group {group}, so nothing was revoked; see `quorate host list`. \
             If it was deleted or is newer than restored data, add --force"
        ));
    }
    Ok(Plan {
        target: Target::Group(group.to_owned()),
        hosts,
        tokens: BTreeSet::new(),
        warnings: Vec::new(),
    })
}

fn plan_for_host<'a>(
    known: &'a [Host],
    text: &str,
    request: &Request,
    access: &Access,
    now: u64,
) -> Result<Plan<'a>, String> {
    let (group, name) = text
        .split_once('/')
        .map_or((None, text), |(group, name)| (Some(group), name));
    let name = HostId::new(group, name)?.name().to_owned();
    let enrolled = || known.iter().filter(|host| host.id.group().is_some());
    let is_active = |host: &&Host| host.state() != State::Revoked;
    let hosts = Vec::from_iter(enrolled().filter(|host| host.id.is_called(text)));
    let mut warnings = Vec::new();

    if hosts.is_empty() && !request.force {
        let first_label = |name: &str| name.split('.').next().map(str::to_owned);
        let similar = enrolled().find(|host| first_label(host.id.name()) == first_label(&name));
        let advice = similar.map_or("See `quorate host list`.".to_owned(), |host| {
            format!("Did you mean {}?", host.id)
        });
        return Err(format!(
            "the cluster knows no host {text} that has joined with a token, so nothing was revoked. \
             {advice} For a host that was forgotten, or has been off since release 0.5.0, add --force"
        ));
    } else if hosts.is_empty() {
        warnings.push(format!(
            "the cluster has no record of {text}, so it cannot confirm the name, and has revoked \
             no token; see `quorate token list`"
        ));
    }
    let active = Vec::from_iter(hosts.iter().copied().filter(is_active));
    if active.len() > 1 && !request.force {
        let names = Vec::from_iter(active.iter().take(10).map(|host| host.id.to_string()));
        return Err(format!(
            "several groups have a host {name}, so nothing was revoked. Name one of {}, or add \
             --force for all",
            names.join(", ")
        ));
    }

    // A host that has joined under release 0.5.0 may have used any token of its group.
    let may_have_used = |host: &Host, group, id: &str| {
        let own = host.enrollment.as_ref().and_then(|it| it.token.as_deref());
        host.id.group() == group && own.is_none_or(|own| own == id)
    };
    let mut tokens = BTreeSet::new();
    let ending = if request.keeps_token.is_some() {
        &hosts
    } else {
        &active
    };
    for host in ending.iter().filter(|_| request.keeps_token != Some(true)) {
        let group = host.id.group();
        let valid = access.tokens_of(group.unwrap_or_default(), now);
        for id in valid.filter(|id| may_have_used(host, group, id)) {
            let users =
                enrolled().filter(|other| is_active(other) && may_have_used(other, group, id));
            let others = users.filter(|other| other.id != host.id).count();
            if others > 0 && request.keeps_token.is_none() {
                return Err(format!(
                    "nothing was revoked, because the token {id}, which {} may have, is still valid, and also \
                     serves {others} other host{}. Whoever has it can enroll under another name. \
                     Add --revoke-token, which affects no enrolled host, or --keep-token",
                    host.id,
                    if others == 1 { "" } else { "s" }
                ));
            }
            tokens.insert(id.to_owned());
        }
    }

    let target = match group {
        Some(group) => format!("{group}/{name}"),
        None => name,
    };
    Ok(Plan {
        target: Target::Host(target),
        hosts,
        tokens,
        warnings,
    })
}
