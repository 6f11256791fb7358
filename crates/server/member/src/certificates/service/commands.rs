//! Carries out the commands of `quorate token` and `quorate cert`.

use std::collections::BTreeMap;
use std::sync::Arc;

use ca::agent::USER_PREFIX;
use ca::protocol::{
    CERTIFICATE_DAYS_MAX, Command, Signed, TOKEN_DAYS_MAX, Target, check_name, check_ttl,
};
use ca::registry::{CertRow, CertState, Fact, PROXY, RECORDS_MAX, Record, token_id};
use ca::{Issued, Subject, Token, TokenKind, fingerprint};
use futures_util::future::try_join_all;
use proto::etcdserverpb as pb;
use serde_json::{Value, json};

use super::{Failure, agents, lockout, records, rotation, update_files};
use crate::Member;
use crate::certificates::managed::Managed;
use crate::cluster::administrator::Administrator;

/// Number of tokens that are revoked concurrently, so that they share log syncs.
const BATCH: usize = 64;

/// Runs one command at a time, and contains its panics. Once it has started, it completes even if
/// the caller is cancelled, because a command may close its own caller's connection.
pub async fn run_exclusively<T: 'static>(
    managed: Arc<Managed>,
    command: impl AsyncFnOnce(&Arc<Managed>) -> T + 'static,
) -> Result<T, String> {
    let lock = managed.command.clone().lock_owned().await;
    let task = tokio::task::spawn_local(async move {
        let _lock = lock;
        let outcome = managed.boundary.run_async(command(&managed)).await;
        outcome.map_err(|why| why.to_string())
    });
    task.await.map_err(|why| why.to_string())?
}

/// Returns the response that [`Command`] documents. Call it after a read barrier, within
/// [`run_exclusively`].
pub async fn run(
    member: &Member,
    managed: &Arc<Managed>,
    by: &Administrator,
    command: Command,
) -> Result<Value, Failure> {
    records::check_intact(member)?;
    by.check(member)?;

    let grants_access = matches!(
        command,
        Command::TokenCreate { .. } | Command::AgentTokenCreate { .. } | Command::CertIssue { .. }
    );
    let response = match command {
        Command::TokenCreate { ttl } => json!(create_token(member, managed, by, ttl).await?),
        Command::AgentTokenCreate { ttl, group, scope } => {
            json!(agents::create_token(member, managed, by, ttl, &group, &scope).await?)
        }
        Command::AgentRevoke {
            target,
            force,
            keeps_token,
        } => {
            let request = lockout::Request {
                target,
                force,
                keeps_token,
            };
            json!(lockout::revoke(member, managed, by, request).await?)
        }
        Command::TokenList => json!(managed.registry(&member.view.load()).tokens()),
        Command::TokenRevoke { id } => match revoke_tokens(member, managed, by, Some(&id)).await? {
            0 => {
                return Err(Failure::rejected(
                    "no token has this ID; see `quorate token list`",
                ));
            }
            _ => Value::Null,
        },
        Command::CertIssue {
            name,
            public_key,
            ttl,
            replaces,
            proxy,
        } => {
            check_name(&name).map_err(Failure::Rejected)?;
            let name = if proxy {
                format!("{PROXY}{name}")
            } else {
                name
            };
            json!(issue(member, managed, by, name, &public_key, ttl, replaces).await?)
        }
        Command::CertList => {
            rotation::exchange(member, managed).await;
            json!(managed.clients(&member.view.load()).issued)
        }
        Command::CertRevoke { target } => {
            let serial = target.replace(':', "").to_lowercase();
            let is_meant = |row: &CertRow| row.name == target || row.serial == serial;
            let serials = revoke(member, managed, by, is_meant).await?;
            if serials.is_empty() {
                return Err(Failure::rejected(
                    "no issued certificate has this name or serial number; see `quorate cert list`. \
                     For agents, pass --host NAME or --group NAME",
                ));
            }
            json!(serials)
        }
        Command::CaName => json!(managed.authority().client.name),
        Command::RotateCa => json!(rotation::begin(member, managed, by).await?),
        Command::FinishRotation { force } => {
            rotation::finish(member, managed, by, force).await?;
            // An attacker with the old keys could have created these tokens to get the new keys.
            records::catch_up(member).await?;
            revoke_tokens(member, managed, by, None).await?;
            Value::Null
        }
    };

    if grants_access {
        // Applying checks the user, but not a revocation that precedes the record in the log.
        by.check(member)?;
    }

    // The records take effect without the files, and the renewal task logs a failure.
    let _ = update_files(member, managed).await;
    Ok(response)
}

/// Revokes the certificates of a deleted user. They name only the user, so a new one of that name,
/// or a restore, would give them access again. A group also loses its tokens, instances and role.
/// Call it as [`run`].
pub async fn revoke_deleted_user(
    member: &Member,
    managed: &Arc<Managed>,
    user: &str,
) -> Result<(), Failure> {
    records::check_intact(member)?;
    // The caller may have deleted itself.
    let by = &Administrator::member();
    let group = user.strip_prefix(USER_PREFIX);
    if let Some(group) = group.filter(|group| check_name(group).is_ok()) {
        let request = lockout::Request {
            target: Target::Group(group.to_owned()),
            force: true,
            keeps_token: None,
        };
        lockout::revoke(member, managed, by, request).await?;
        if member.view.load().auth().role(user).is_some() {
            let request = Some(pb::AuthRoleDeleteRequest { role: user.into() });
            records::propose(member, by, |entry| entry.auth_role_delete = request).await?;
        }
    } else {
        let is_own = |row: &CertRow| row.name == user && !row.is_proxy && !row.state.has_ended();
        revoke(member, managed, by, is_own).await?;
    }
    // As in `run`, the records take effect without the files.
    let _ = update_files(member, managed).await;
    Ok(())
}

pub(super) fn record(managed: &Managed, expires: u64, fact: Fact) -> Record {
    let authority = managed.authority().id.clone();
    Record {
        authority,
        expires,
        fact,
    }
}

async fn create_token(
    member: &Member,
    managed: &Managed,
    by: &Administrator,
    ttl: u64,
) -> Result<String, Failure> {
    check_ttl(ttl, TOKEN_DAYS_MAX).map_err(Failure::Rejected)?;

    let mut voters = member.view.load().members().list();
    voters.retain(|voter| !voter.is_learner);
    voters.sort_by_key(|voter| voter.id != member.member_id);
    let addresses = voters
        .iter()
        .filter_map(|voter| voter.peer_urls().first()?.strip_prefix("https://"));
    let pin = fingerprint(&managed.authority().peer.certificate);
    let token = Token::new(
        TokenKind::Member,
        pin,
        addresses.map(str::to_owned).collect(),
    );
    let hash = fingerprint(&token.secret);
    store_token(member, managed, by, ttl, Fact::Token { hash }).await?;
    Ok(token.to_string())
}

/// Records a token of either kind, after its creator.
pub(super) async fn store_token(
    member: &Member,
    managed: &Managed,
    by: &Administrator,
    ttl: u64,
    token: Fact,
) -> Result<(), Failure> {
    let creator = Fact::Creator {
        hash: token.token().expect("the fact is a token").clone(),
        user: by.user.clone(),
        serial: by.serial.clone(),
    };
    let expires = ca::now() + ttl;
    for fact in [creator, token] {
        records::add(member, by, &record(managed, expires, fact)).await?;
    }
    Ok(())
}

/// Revokes the token with this ID, or all tokens. Returns their number.
pub(super) async fn revoke_tokens(
    member: &Member,
    managed: &Managed,
    by: &Administrator,
    id: Option<&str>,
) -> Result<usize, Failure> {
    let all = managed.completed(&member.view.load()).0.0;
    // At the limit, a deletion must free its space.
    let has_room = all.len() < RECORDS_MAX;
    let is_meant = |hash: &str| id.is_none_or(|id| token_id(hash) == id);

    let mut revocations = Vec::new();
    let mut tokens = Vec::new();
    let mut creators = Vec::new();
    for old in all {
        match &old.fact {
            Fact::Token { hash } | Fact::AgentToken { hash, .. } if is_meant(hash) => {
                // A restore may bring the token back.
                if has_room && old.expires >= ca::now() {
                    revocations.push(record(
                        managed,
                        old.expires,
                        Fact::Revoked { key: hash.clone() },
                    ));
                }
                tokens.push(old);
            }
            Fact::Creator { hash, .. } if is_meant(hash) => creators.push(old),
            _ => {}
        }
    }

    for batch in revocations.chunks(BATCH) {
        try_join_all(batch.iter().map(|new| records::insert(member, by, new))).await?;
    }
    for batch in tokens.chunks(BATCH).chain(creators.chunks(BATCH)) {
        try_join_all(batch.iter().map(|old| records::delete(member, by, old))).await?;
    }
    Ok(tokens.len())
}

/// The certificate leaves this member only after its record is committed, so it can be revoked.
async fn issue(
    member: &Member,
    managed: &Managed,
    by: &Administrator,
    name: String,
    public_key: &str,
    ttl: u64,
    replaces: Option<String>,
) -> Result<Signed, Failure> {
    check_ttl(ttl, CERTIFICATE_DAYS_MAX).map_err(Failure::Rejected)?;

    let key = fingerprint(public_key);
    let known = managed.certificates(&member.view.load());
    let is_revoked = known
        .iter()
        .any(|row| row.key == key && row.state == CertState::Revoked);
    if is_revoked {
        let why = "this key was revoked; run `quorate cert issue` with an empty directory";
        return Err(Failure::rejected(why));
    }

    let is_proxy = name.starts_with(PROXY);
    let replaces_proxy = known
        .iter()
        .any(|row| row.is_proxy && replaces.as_ref() == Some(&row.serial));
    if !is_proxy && replaces_proxy {
        return Err(Failure::rejected(
            "only a proxy's certificate can replace a proxy's certificate",
        ));
    }

    let replaces = replaces.filter(|old| known.iter().any(|row| row.serial == *old));
    let authority = managed.authority();
    let subject = Subject {
        common_name: if is_proxy { "" } else { &name },
        hosts: &[],
    };
    let chain = authority.client.issue(subject, public_key, ca::now(), ttl);
    let chain = chain.map_err(Failure::rejected)?;
    let issued = Issued::read(&chain).ok_or_else(|| Failure::rejected("invalid public key"))?;

    let fact = Fact::Certificate {
        name,
        serial: issued.serial,
        key,
        issuer: issued.issuer,
        replaces,
    };
    records::add(member, by, &record(managed, issued.not_after, fact)).await?;
    Ok(Signed {
        chain,
        // The client keeps this file after a rotation, and a removed machine may have an old CA's key.
        trusted: authority.client.certificate.clone(),
    })
}

/// Revokes keys, because a renewed certificate has the key of its predecessor. Returns the serial
/// numbers of their certificates.
async fn revoke(
    member: &Member,
    managed: &Managed,
    by: &Administrator,
    is_meant: impl Fn(&CertRow) -> bool,
) -> Result<Vec<String>, Failure> {
    let all = managed.certificates(&member.view.load());
    let named = all.iter().filter(|row| is_meant(row));
    let mut keys: BTreeMap<_, _> = named.map(|row| (row.key.clone(), 0)).collect();
    let own = all
        .iter()
        .find(|row| by.serial.as_ref() == Some(&row.serial))
        .map(|row| row.key.clone());

    let mut serials = Vec::new();
    for row in all {
        if let Some(expires) = keys.get_mut(&row.key) {
            *expires = row.expires.max(*expires);
            serials.push(row.serial);
        }
    }

    // Revoke the caller's own key last, because the caller can write nothing afterwards.
    let mut keys = Vec::from_iter(keys);
    keys.sort_by_key(|(key, _)| own.as_ref() == Some(key));
    for (key, expires) in keys {
        records::add(member, by, &record(managed, expires, Fact::Revoked { key })).await?;
    }
    Ok(serials)
}
