//! Creates the tokens of agents, and issues their certificates. See decision 0029.
//!
//! An agent's request costs a read barrier, and for a new certificate a signature and one write.

use std::collections::BTreeSet;

use ca::agent::{self, Identity, Permission, Refusal};
use ca::protocol::{
    AgentRequest, AgentResponse, AgentToken, Scope, TOKEN_DAYS_MAX, check_name, check_ttl,
};
use ca::registry::{Fact, token_id};
use ca::usage::AgentUsage;
use ca::{Token, TokenKind, fingerprint};
use client::concurrency::end_of_prefix;
use hosts::{Enrollment, HostId};
use proto::authpb::permission::Type;
use proto::{authpb, etcdserverpb as pb};
use state::ReadView;
use transport::listen::Remote;

use super::commands::store_token;
use super::enrollments::{self, Policy};
use super::{Failure, records};
use crate::Member;
use crate::certificates::managed::Managed;
use crate::certificates::revocations::learn;
use crate::cluster::administrator::Administrator;
use crate::own_client::OwnClient;

/// Hosts that a message names.
const NAMED_MAX: usize = 20;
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
    let view = member.view.load_full();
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
    let id = HostId::new(identity.user.strip_prefix(agent::USER_PREFIX), &name);
    let remote = remote
        .address
        .map(|address| address.ip().to_canonical().to_string());
    if let (None, Ok(id)) = (presented, &id) {
        check_name_is_free(member, id, remote.as_deref().unwrap_or_default()).await?;
    }

    let lifetime = managed.lifetime.min(agent::LIFETIME_MAX);
    let has_old_ca = presented.is_some_and(|names| names.issuer != authority.client.name);
    let is_due = has_old_ca
        || presented.is_none_or(|names| names.not_after.saturating_sub(now) <= lifetime * 2 / 3);
    let issue = |key| (authority.client).issue_to_agent(identity, key, now, lifetime);
    let chain = request.public_key.as_deref().filter(|_| is_due).map(issue);
    let chain = chain.transpose().map_err(Failure::rejected)?;
    if let (Some(_), Ok(id)) = (&request.public_key, id) {
        // A renewed certificate counts once the host has stored it, and polls with it.
        let (issuer, expires) = presented
            .map_or((&authority.client.name, now + lifetime), |names| {
                (&names.issuer, names.not_after)
            });
        let seen = Enrollment {
            token: (request.secret.as_ref())
                .map(|secret| token_id(&fingerprint(secret)).to_owned()),
            address: remote.clone().unwrap_or_default(),
            expires,
            issuer: issuer.clone(),
            revoked: None,
        };
        let issuer = &authority.client.name;
        let policy = Policy {
            issuer,
            lifetime,
            now,
        };
        let is_revoked = || {
            learn(member, managed);
            managed.agents().is_revoked(&identity)
        };
        enrollments::note(member, &id, seen, &policy, is_revoked).await?;
    }
    if chain.is_some() && presented.is_none() {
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

/// Fails while another machine has this name, because the new one would own its instances. The
/// caller retries, so the replacement of a host waits until that host's lease has ended.
async fn check_name_is_free(member: &Member, id: &HostId, address: &str) -> Result<(), Failure> {
    match hosts::find(&OwnClient(member), id).await? {
        Some(host) if host.is_alive_elsewhere(address) => Err(Failure::Unavailable(format!(
            "the host {id} is alive at {}. Choose another --name, or stop its agent if this \
             machine replaces it",
            host.address().unwrap_or("another address")
        ))),
        _ => Ok(()),
    }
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
             Run `quorate token create --agent {group}` with its original options on a member. \
             After a restore, that gives all its hosts access again"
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
    set_up_group(member, by, group, scope).await?;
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
        let granted = granted.filter(|one| !one.key.starts_with(hosts::PREFIX.as_bytes()));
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
    group: &str,
    scope: &Scope,
) -> Result<(), Failure> {
    let (view, name) = (member.view.load_full(), &*agent::user(group));
    let user = view.auth().user(name);
    // An interrupted creation leaves only the role.
    let is_new = user.is_none() && permissions_of(&view, name).is_empty();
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
    let mut missing = missing.map_err(Failure::Rejected)?;
    let records = Permission {
        prefix: HostId::group_prefix(group),
        may_write: true,
    };
    missing.extend((!allows(&records)).then_some(records));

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

/// Fails if the end of the rotation may lock a host out.
pub(super) async fn check_rotated(
    member: &Member,
    managed: &Managed,
    members: &[Option<AgentUsage>],
) -> Result<(), Failure> {
    let users = member.view.load().auth().users_without_password();
    if !users.iter().any(|user| agent::is_user(user)) {
        return Ok(());
    }
    let (known, now) = (hosts::list(&OwnClient(member), None).await?, ca::now());
    let current = &managed.authority().client.name;
    let is_outdated = |host: &&hosts::Host| {
        let has_old_ca = (host.enrollment.as_ref()).is_some_and(|own| own.issuer != *current);
        has_old_ca && host.expires().is_some_and(|expires| expires > now)
    };
    let describe = |host: &hosts::Host| format!("{} ({})", host.id, host.state().name());
    let outdated = Vec::from_iter(known.iter().filter(is_outdated).map(describe));
    if !outdated.is_empty() {
        let mut names = outdated[..outdated.len().min(NAMED_MAX)].join(", ");
        if outdated.len() > NAMED_MAX {
            names += &format!(" and {} more", outdated.len() - NAMED_MAX);
        }
        return Err(Failure::Rejected(format!(
            "these hosts still have a certificate of the old CA: {names}. A running agent renews it \
             within {} seconds, or else `quorate status` on its host says why. Start the others, \
             run `quorate host forget` for those that are gone, or add --force to lock them out",
            managed.poll_interval().as_secs()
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
