//! Carries out the commands of `quorate token` and `quorate cert`. The caller is root.

use std::collections::BTreeMap;
use std::sync::Arc;

use ca::protocol::{CERTIFICATE_DAYS_MAX, Command, Signed, TOKEN_DAYS_MAX, check_name, check_ttl};
use ca::registry::{CertState, Fact, Record, token_id};
use ca::{Issued, Subject, Token, fingerprint};
use serde_json::{Value, json};

use super::{Failure, on_disk, records, rotation};
use crate::Member;
use crate::managed::Managed;

/// Returns what [`Command`] says.
pub async fn run(
    member: &Member,
    managed: &Arc<Managed>,
    command: Command,
) -> Result<Value, Failure> {
    records::catch_up(member).await?;
    let _alone = managed.command.lock().await;
    Ok(match command {
        Command::TokenCreate { ttl } => json!(create_token(member, managed, ttl).await?),
        Command::TokenList => json!(managed.registry(&member.view.load()).tokens()),
        Command::TokenRevoke { id } => json!(revoke_token(member, managed, &id).await?),
        Command::CertIssue {
            name,
            public_key,
            ttl,
            replaces,
        } => {
            json!(issue(member, managed, name, &public_key, ttl, replaces).await?)
        }
        Command::CertList => json!(managed.certificates(&member.view.load())),
        Command::CertRevoke { target } => json!(revoke(member, managed, &target).await?),
        Command::RotateCa => json!(rotation::begin(member, managed).await?),
        Command::FinishRotation { force } => {
            rotation::finish(member, managed, force).await?;
            // An attacker with the old keys could have created these tokens to get the new keys.
            let tokens = managed.registry(&member.view.load()).tokens();
            for token in tokens {
                revoke_token(member, managed, &token.id).await?;
            }
            Value::Null
        }
    })
}

fn record(managed: &Managed, expires: u64, fact: Fact) -> Record {
    let authority = managed.authority().id.clone();
    Record {
        authority,
        expires,
        fact,
    }
}

async fn create_token(member: &Member, managed: &Managed, ttl: u64) -> Result<String, Failure> {
    check_ttl(ttl, TOKEN_DAYS_MAX).map_err(Failure::Rejected)?;
    let mut voters = member.view.load().members().list();
    voters.retain(|voter| !voter.is_learner);
    voters.sort_by_key(|voter| voter.id != member.member_id);
    let addresses = voters
        .iter()
        .filter_map(|voter| voter.peer_urls().first()?.strip_prefix("https://"));
    let pin = fingerprint(&managed.authority().peer.certificate);
    let token = Token::new(pin, addresses.map(str::to_owned).collect());
    let hash = fingerprint(&token.secret);
    records::add(
        member,
        &record(managed, ca::now() + ttl, Fact::Token { hash }),
    )
    .await?;
    Ok(token.to_string())
}

async fn revoke_token(member: &Member, managed: &Managed, id: &str) -> Result<(), Failure> {
    let all = managed.registry(&member.view.load()).0;
    let has_id =
        |record: &&Record| matches!(&record.fact, Fact::Token { hash } if token_id(hash) == id);
    let unknown = || Failure::rejected("no token has this ID; see `quorate token list`");
    records::delete(member, all.iter().find(has_id).ok_or_else(unknown)?).await
}

/// The certificate leaves this member only after its record is committed, so it can be revoked.
async fn issue(
    member: &Member,
    managed: &Managed,
    name: String,
    public_key: &str,
    ttl: u64,
    replaces: Option<String>,
) -> Result<Signed, Failure> {
    check_name(&name).map_err(Failure::Rejected)?;
    check_ttl(ttl, CERTIFICATE_DAYS_MAX).map_err(Failure::Rejected)?;
    let (key, known) = (
        fingerprint(public_key),
        managed.certificates(&member.view.load()),
    );
    if known
        .iter()
        .any(|row| row.key == key && row.state == CertState::Revoked)
    {
        let why = "this key was revoked; run `quorate cert issue` with an empty directory";
        return Err(Failure::rejected(why));
    }
    let replaces = replaces.filter(|old| known.iter().any(|row| row.serial == *old));
    let authority = managed.authority();
    let subject = Subject {
        common_name: &name,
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
    records::add(member, &record(managed, issued.not_after, fact)).await?;
    Ok(Signed {
        chain,
        trusted: authority.client.trusted().concat(),
    })
}

/// Revokes keys, because a renewed certificate has the key of its predecessor.
async fn revoke(
    member: &Member,
    managed: &Arc<Managed>,
    target: &str,
) -> Result<Vec<String>, Failure> {
    let all = managed.certificates(&member.view.load());
    let serial = target.replace(':', "").to_lowercase();
    let named = all
        .iter()
        .filter(|row| row.name == target || row.serial == serial);
    let mut keys: BTreeMap<_, _> = named.map(|row| (row.key.clone(), 0)).collect();
    let mut serials = Vec::new();
    for row in all {
        if let Some(expires) = keys.get_mut(&row.key) {
            *expires = row.expires.max(*expires);
            serials.push(row.serial);
        }
    }
    if serials.is_empty() {
        let why = "no issued certificate has this name or serial number; see `quorate cert list`";
        return Err(Failure::rejected(why));
    }
    for (key, expires) in keys {
        records::add(member, &record(managed, expires, Fact::Revoked { key })).await?;
    }
    managed.learn_revocations(&member.view.load());
    // The revocation holds without the file, and the renewal task logs a failure.
    let _ = on_disk(managed, |managed| Ok(managed.renew()?)).await;
    Ok(serials)
}
