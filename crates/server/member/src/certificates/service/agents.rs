//! Creates the tokens of agents, issues their certificates, and revokes them. See decision 0029.
//!
//! An agent's request costs a read barrier and a signature. It writes nothing to the log or the disk.

use std::collections::BTreeSet;

use ca::agent::{self, Identity, Permission, Refusal};
use ca::protocol::{
    AgentRequest, AgentResponse, AgentToken, Scope, TOKEN_DAYS_MAX, Target, check_name, check_ttl,
};
use ca::registry::Fact;
use ca::usage::AgentUsage;
use ca::{Token, TokenKind, fingerprint};
use client::concurrency::end_of_prefix;
use proto::authpb::permission::Type;
use proto::{authpb, etcdserverpb as pb};
use state::ReadView;
use transport::listen::Remote;

use super::commands::{record, store_token};
use super::{Failure, records, rotation};
use crate::Member;
use crate::certificates::managed::Managed;
use crate::certificates::revocations::learn;
use crate::cluster::administrator::Administrator;

const SERVICES_PREFIX: &str = "ETCD_SERVICES_PREFIX";
/// The options that agents take from the members: the variable, and the agent's flag.
const INHERITED: [(&str, &str); 3] = [
    (SERVICES_PREFIX, "services-prefix"),
    ("ETCD_DNS_DOMAIN", "dns-domain"),
    ("ETCD_SERVICES_DATACENTER", "services-datacenter"),
];

/// Responds to an enrollment or a poll.
pub(crate) async fn respond(
    member: &Member,
    managed: &Managed,
    remote: &Remote,
    request: AgentRequest,
) -> Result<AgentResponse, Failure> {
    check_name(&request.name).map_err(Failure::Rejected)?;
    records::catch_up(member).await?;
    learn(member, managed);

    let (access, authority, now) = (managed.agents(), managed.authority(), ca::now());
    let name = request.name.to_lowercase();
    let host = agent::host_id(&name);
    let presented = remote.certificate.as_ref();
    let presented = presented.filter(|_| request.secret.is_none());
    let identity = match (&request.secret, presented) {
        (Some(secret), _) => access.enroll(secret, &host, now),
        (None, Some(names)) if names.is_managed() && !managed.is_revoked(&names.serial) => {
            let own = Identity::of(&names.common_name, &names.serial);
            let own = own.filter(|own| own.host == host);
            let why = "the certificate is not that of an agent with this name";
            access.renew(own.ok_or_else(|| Failure::rejected(why))?, now)
        }
        (None, _) => {
            return Err(Failure::rejected(
                "an agent's token or certificate is required",
            ));
        }
    };
    let view = member.view.load();
    // Only a poll learns that its access has ended. An enrollment had none.
    let ended = match presented {
        Some(_) => Failure::Ended,
        None => Failure::Rejected,
    };
    let identity = identity.map_err(|why| match why {
        Refusal::Revoked => ended(why.to_string()),
        Refusal::Unknown | Refusal::Expired => Failure::rejected(why),
    })?;
    check_group(&view, identity.user, ended)?;

    let lifetime = managed.lifetime.min(agent::LIFETIME_MAX);
    let has_old_ca = presented.is_some_and(|names| names.issuer != authority.client.name);
    let is_due = has_old_ca
        || presented.is_none_or(|names| names.not_after.saturating_sub(now) <= lifetime * 2 / 3);
    let issue = |key| (authority.client).issue_to_agent(identity, key, now, lifetime);
    let chain = request.public_key.as_deref().filter(|_| is_due).map(issue);
    let chain = chain.transpose().map_err(Failure::rejected)?;
    if request.public_key.is_some() {
        managed.record_poll(&name, has_old_ca);
    }
    if chain.is_some() && presented.is_none() {
        let remote = remote.address.map(|address| address.ip().to_string());
        tracing::info!(
            host = name,
            user = identity.user,
            remote,
            "enrolled an agent"
        );
    }

    let given = &member.settings().inherited.options;
    let option = |(variable, flag): (&str, &str)| {
        let (_, value) = given.iter().find(|(name, _)| name == variable)?;
        Some((flag.to_owned(), value.clone()))
    };
    Ok(AgentResponse {
        chain,
        trusted: authority.client.trusted().concat(),
        endpoints: endpoints(&view, 0),
        interval_ms: managed.poll_interval().as_millis() as u64,
        options: INHERITED.into_iter().filter_map(option).collect(),
    })
}

/// Fails unless a certificate of this user gives limited access. `missing` makes the error for a
/// group that does not exist.
fn check_group(view: &ReadView, user: &str, missing: fn(String) -> Failure) -> Result<(), Failure> {
    let group = user.trim_start_matches(agent::USER_PREFIX);
    match view.auth().user(user) {
        _ if !view.auth().is_enabled() => Err(Failure::rejected(
            "authentication is disabled, so an agent could change everything. Run `etcdctl auth \
             enable` on a member",
        )),
        Some(found) if found.is_root() => Err(Failure::Rejected(format!(
            "the user {user} has the role root, which agents must not have. Run `etcdctl user \
             revoke-role {user} root` on a member"
        ))),
        Some(_) => Ok(()),
        None => Err(missing(format!(
            "the group {group} no longer exists: it was deleted, or older data was restored. \
             Run `quorate token create --agent {group}` with its original options on a member, \
             which gives all its hosts access again"
        ))),
    }
}

/// The client URLs of the voters, beginning with those of the member `first`.
fn endpoints(view: &ReadView, first: u64) -> Vec<String> {
    let mut voters = view.members().list();
    voters.retain(|voter| !voter.is_learner);
    voters.sort_by_key(|voter| voter.id != first);
    let urls = voters.iter().flat_map(|voter| {
        client::dialable(&voter.client_urls, voter.peer_urls(), client::Vantage::Peer)
    });
    let mut seen = BTreeSet::new();
    urls.filter(|url| url.starts_with("https://") && seen.insert(url.clone()))
        .collect()
}

pub(super) async fn create_token(
    member: &Member,
    managed: &Managed,
    by: &Administrator,
    ttl: u64,
    group: &str,
    scope: &Scope,
) -> Result<AgentToken, Failure> {
    check_ttl(ttl, TOKEN_DAYS_MAX).map_err(Failure::Rejected)?;
    check_name(group).map_err(Failure::Rejected)?;
    let urls = endpoints(&member.view.load(), member.member_id);
    let addresses = urls.iter().map(|url| url["https://".len()..].to_owned());
    let pin = fingerprint(&managed.authority().client.certificate);
    let token = Token::new(TokenKind::Agent, pin, addresses.collect());
    if token.addresses.is_empty() {
        return Err(Failure::rejected("no voter advertises an https client URL"));
    }

    let user = agent::user(group);
    set_up_group(member, by, &user, scope).await?;
    let view = member.view.load_full();
    check_group(&view, &user, Failure::Rejected)?;

    learn(member, managed);
    let fact = Fact::AgentToken {
        hash: fingerprint(&token.secret),
        user: user.clone(),
        epoch: managed.agents().epoch(),
    };
    store_token(member, managed, by, ttl, fact).await?;

    let prefixes = |is_readable: bool| {
        let granted = permissions_of(&view, &user).iter();
        let granted = granted.filter(|one| (one.perm_type() == Type::Read) == is_readable);
        Vec::from_iter(granted.map(|one| String::from_utf8_lossy(&one.key).into_owned()))
    };
    Ok(AgentToken {
        token: token.to_string(),
        writable: prefixes(false),
        readable: prefixes(true),
    })
}

fn permissions_of<'a>(view: &'a ReadView, role: &str) -> &'a [authpb::Permission] {
    let role = view.auth().role(role);
    role.map_or(&[], |role| &role.key_permission)
}

/// Creates the role and then the user, so that no host gets a part of its permissions.
async fn set_up_group(
    member: &Member,
    by: &Administrator,
    name: &str,
    scope: &Scope,
) -> Result<(), Failure> {
    let view = member.view.load_full();
    let user = view.auth().user(name);
    let is_new = user.is_none();
    let roots = member.settings().shared.get(SERVICES_PREFIX);
    let roots = roots.map_or("services", String::as_str).split(',');
    let roots = roots.filter(|root| !root.trim().trim_matches('/').is_empty());
    let roots = Vec::from_iter(roots.map(str::to_owned));
    let allows = |wanted: &Permission| {
        let (start, end) = (
            wanted.prefix.as_bytes(),
            end_of_prefix(wanted.prefix.as_bytes()),
        );
        permissions_of(&view, name).iter().any(|own| {
            let is_enough = own.perm_type() == Type::Readwrite
                || own.perm_type() == Type::Read && !wanted.may_write;
            is_enough && *own.key <= *start && (*own.range_end >= *end || *own.range_end == [0])
        })
    };
    let missing = agent::missing_permissions(scope, &roots, is_new, allows);
    let missing = missing.map_err(Failure::Rejected)?;

    if view.auth().role(name).is_none() {
        let request = pb::AuthRoleAddRequest { name: name.into() };
        records::propose(member, by, |entry| entry.auth_role_add = Some(request)).await?;
    }
    for Permission { prefix, may_write } in missing {
        let kind = if may_write {
            Type::Readwrite
        } else {
            Type::Read
        };
        let request = Some(pb::AuthRoleGrantPermissionRequest {
            name: name.into(),
            perm: Some(authpb::Permission {
                perm_type: kind as i32,
                range_end: end_of_prefix(prefix.as_bytes()).into(),
                key: prefix.into(),
            }),
        });
        records::propose(member, by, |entry| {
            entry.auth_role_grant_permission = request
        })
        .await?;
    }
    if user.is_none() {
        let request = pb::AuthUserAddRequest {
            name: name.into(),
            options: Some(authpb::UserAddOptions { no_password: true }),
            ..Default::default()
        };
        records::propose(member, by, |entry| entry.auth_user_add = Some(request)).await?;
    }
    if user.is_none_or(|user| user.roles().iter().all(|role| role != name)) {
        let request = Some(pb::AuthUserGrantRoleRequest {
            user: name.into(),
            role: name.into(),
        });
        records::propose(member, by, |entry| entry.auth_user_grant_role = request).await?;
    }
    Ok(())
}

/// Returns warnings.
pub(super) async fn revoke(
    member: &Member,
    managed: &std::sync::Arc<Managed>,
    by: &Administrator,
    target: Target,
) -> Result<Vec<String>, Failure> {
    let (Target::Host(name) | Target::Group(name)) = &target;
    check_name(name).map_err(Failure::Rejected)?;
    let mut warnings = Vec::new();
    match &target {
        Target::Host(name) if !managed.has_polled(&name.to_lowercase()) => warnings.push(format!(
            "no agent named {name} has contacted this member since it started. Check the name: the \
             members log it at the enrollment"
        )),
        Target::Group(name) if member.view.load().auth().user(&agent::user(name)).is_none() => {
            warnings.push(format!("no group is named {name}; see `etcdctl user list`"));
        }
        _ => {}
    }

    learn(member, managed);
    let now = ca::now();
    let epoch = managed.agents().next_epoch(now);
    let fact = Fact::AgentRevoked { target, epoch };
    let expires = now + agent::REVOCATION_LIFETIME;
    records::add(member, by, &record(managed, expires, fact)).await?;

    rotation::exchange(member, managed).await;
    if (managed.clients(&member.view.load()).agents.iter()).any(Option::is_none) {
        warnings.push(
            "a member has not confirmed the revocation. One that is down enforces it when it \
             returns"
                .to_owned(),
        );
    }
    Ok(warnings)
}

/// Fails if the end of the rotation may lock a running agent out.
pub(super) fn check_rotated(
    member: &Member,
    managed: &Managed,
    members: &[Option<AgentUsage>],
) -> Result<(), Failure> {
    let users = member.view.load().auth().users_without_password();
    if !users.iter().any(|user| agent::is_user(user)) {
        return Ok(());
    }
    let outdated = members.iter().flatten().flat_map(|usage| &usage.outdated);
    let outdated = Vec::from_iter(BTreeSet::from_iter(outdated.map(String::as_str)));
    if !outdated.is_empty() {
        return Err(Failure::Rejected(format!(
            "these agents cannot replace their certificate of the old CA: {}. Run `quorate status` \
             on them, or add --force to lock them out",
            outdated.join(", ")
        )));
    }
    if members.iter().flatten().any(|usage| !usage.is_settled) {
        return Err(Failure::Rejected(format!(
            "agents may still have a certificate of the old CA. They renew it by themselves; run \
             this again in {} seconds",
            (managed.poll_interval() * 3 / 2).as_secs() + 1
        )));
    }
    Ok(())
}
