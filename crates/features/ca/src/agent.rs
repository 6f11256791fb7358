//! The identity of agents, their revocation, and the permissions of their groups. See decision 0029.
//!
//! A certificate carries its [`Identity`], and [`Access`] judges it by the few records of tokens and
//! revocations. The records of hosts grant nothing.

use std::collections::BTreeMap;

use crate::protocol::{Scope, Target};
use crate::registry::{Fact, Registry, token_id};
use crate::{DAY, fingerprint, random, unhex};

/// Precedes the group in the name of its user and role. No other certificate has a slash.
pub const USER_PREFIX: &str = "agent/";
/// Longest validity of an agent's certificate, in seconds.
pub const LIFETIME_MAX: u64 = 30 * DAY;
/// A revocation outlasts every certificate and token that it denies.
pub const REVOCATION_LIFETIME: u64 = LIFETIME_MAX + DAY;
/// Stands for all services in a [`Scope`].
const ALL: &str = "*";
/// The first byte of the serial number. The epoch, the host and random bytes follow.
const SERIAL_FORMAT: &str = "21";

/// The user and role of a group.
pub fn user(group: &str) -> String {
    format!("{USER_PREFIX}{group}")
}

/// Whether a certificate with this common name is an agent's.
pub fn is_user(name: &str) -> bool {
    name.starts_with(USER_PREFIX)
}

/// The part of a serial number that stands for a host name, in any case.
pub fn host_id(name: &str) -> String {
    fingerprint(name.to_lowercase())[..16].to_owned()
}

/// The facts that an agent's certificate keeps through all renewals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity<'a> {
    pub user: &'a str,
    /// See [`host_id`].
    pub host: &'a str,
    /// Revocations up to this epoch preceded the host's token.
    pub epoch: u32,
}

impl<'a> Identity<'a> {
    /// `None`: the certificate was not issued to an agent.
    pub fn of(common_name: &'a str, serial: &'a str) -> Option<Identity<'a>> {
        let rest = serial.strip_prefix(SERIAL_FORMAT)?;
        (is_user(common_name) && serial.len() == 40).then_some(Identity {
            user: common_name,
            epoch: u32::from_str_radix(rest.get(..8)?, 16).ok()?,
            host: rest.get(8..24)?,
        })
    }

    /// A new serial number, of the 20 bytes that X.509 allows.
    pub(crate) fn serial(&self) -> Vec<u8> {
        let mut serial = unhex(&format!("{SERIAL_FORMAT}{:08x}{}", self.epoch, self.host));
        serial.extend(&random()[..7]);
        serial
    }
}

/// The reason why a host gets no certificate.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "the cluster does not know this token: it was revoked, expired long ago, or its creator has lost access. {NEW}"
    )]
    Unknown,
    #[error("the token has expired. {NEW}")]
    Expired,
    #[error("this host or its group was revoked. {NEW}")]
    Revoked,
}

const NEW: &str =
    "Run `quorate token create --agent GROUP` on a member, and join with the new token";

#[derive(Debug)]
struct Grant {
    user: String,
    epoch: u32,
    expires: u64,
}

/// The records about agents, indexed so that no request has to read them all.
#[derive(Debug, Default)]
pub struct Access {
    /// By the hash of the secret.
    tokens: BTreeMap<String, Grant>,
    /// The latest epoch for each revoked host ID, user, or `USER/HOST`.
    revoked: BTreeMap<String, u32>,
}

impl Access {
    /// The void tokens must have been dropped.
    pub fn of(registry: &Registry) -> Access {
        let mut access = Access::default();
        for record in &registry.0 {
            match record.fact.clone() {
                Fact::AgentToken { hash, user, epoch } => {
                    let expires = record.expires;
                    let grant = Grant {
                        user,
                        epoch,
                        expires,
                    };
                    access.tokens.insert(hash, grant);
                }
                Fact::AgentRevoked { target, epoch } => {
                    let subject = match target {
                        Target::Host(name) => match name.split_once('/') {
                            Some((group, name)) => format!("{}/{}", user(group), host_id(name)),
                            None => host_id(&name),
                        },
                        Target::Group(group) => user(&group),
                    };
                    let latest = access.revoked.entry(subject).or_default();
                    *latest = epoch.max(*latest);
                }
                _ => {}
            }
        }
        access
    }

    /// Whether the revocations are the same.
    pub fn denies_like(&self, other: &Access) -> bool {
        self.revoked == other.revoked
    }

    /// The epoch of a new token.
    pub fn epoch(&self) -> u32 {
        self.revoked.values().copied().max().unwrap_or(0)
    }

    /// The epoch of a new revocation. The time keeps it increasing when older records have expired.
    pub fn next_epoch(&self, now: u64) -> u32 {
        as_epoch(now).max(self.epoch().saturating_add(1))
    }

    pub fn is_revoked(&self, identity: &Identity<'_>) -> bool {
        let Identity { user, host, epoch } = identity;
        let denies = |subject: &str| self.revoked.get(subject) > Some(epoch);
        !self.revoked.is_empty()
            && (denies(host) || denies(user) || denies(&format!("{user}/{host}")))
    }

    /// The public IDs of the tokens that enroll hosts into `group`.
    pub fn tokens_of(&self, group: &str, now: u64) -> impl Iterator<Item = &str> {
        let user = user(group);
        let is_valid = move |grant: &Grant| {
            grant.user == user
                && grant.expires >= now
                && self.revoked.get(&user) <= Some(&grant.epoch)
        };
        let valid = self.tokens.iter().filter(move |(_, grant)| is_valid(grant));
        valid.map(|(hash, _)| token_id(hash))
    }

    /// The identity that a token gives to a host.
    pub fn enroll<'a>(
        &'a self,
        secret: &str,
        host: &'a str,
        now: u64,
    ) -> Result<Identity<'a>, Refusal> {
        let grant = self.tokens.get(&fingerprint(secret));
        let grant = grant.ok_or(Refusal::Unknown)?;
        if grant.expires < now {
            return Err(Refusal::Expired);
        }
        let identity = Identity {
            user: &grant.user,
            host,
            epoch: grant.epoch,
        };
        self.renew(identity, now)
    }

    /// The identity of the next certificate. An epoch in the future comes from a stolen CA key, and is
    /// lowered so that the next revocation applies.
    pub fn renew<'a>(&self, identity: Identity<'a>, now: u64) -> Result<Identity<'a>, Refusal> {
        if self.is_revoked(&identity) {
            return Err(Refusal::Revoked);
        }
        let highest = self.epoch().max(as_epoch(now.saturating_sub(DAY)));
        Ok(Identity {
            epoch: identity.epoch.min(highest),
            ..identity
        })
    }
}

fn as_epoch(time: u64) -> u32 {
    time.try_into().unwrap_or(u32::MAX)
}

/// Access to the keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Permission {
    pub prefix: String,
    pub may_write: bool,
}

/// The permissions to add to the role of a group, so that it has `scope`. `roots` are the key prefixes
/// of services, and `allows` tests the role as it is. Only a new group gets defaults, so a later
/// token widens nothing that it does not name.
///
/// A group may write only the spelling of a root that its agents use, so that one
/// `role revoke-permission` ends that access.
///
/// # Errors
/// A name is invalid, a new group has none, or the role already allows more than the scope's limit.
pub fn missing_permissions(
    scope: &Scope,
    roots: &[String],
    is_new: bool,
    allows: impl Fn(&Permission) -> bool,
) -> Result<Vec<Permission>, String> {
    let is_name = |name: &&String| {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        *name == ALL || !name.is_empty() && name.chars().all(is_allowed)
    };
    let mut names = scope.services.iter().chain(&scope.lookups);
    if let Some(name) = names.find(|name| !is_name(name)) {
        return Err(format!(
            "invalid service name {name:?}: use ASCII letters, digits and the characters - _ . or \
             '*' alone for all services"
        ));
    }
    if scope.reads.iter().any(String::is_empty) {
        return Err("--read needs a prefix".to_owned());
    }
    if is_new && scope.services.is_empty() && scope.lookups.is_empty() {
        return Err(
            "a new group needs --service NAME for each service that its hosts may register, or \
             --service '*' for all. If they only look services up, pass --lookup '*'"
                .to_owned(),
        );
    }

    let below = |name: &str, may_write: bool| {
        let spellings = roots.iter().flat_map(|root| {
            let (path, has_slash) = (root.trim().trim_matches('/'), root.trim().starts_with('/'));
            [("", !has_slash), ("/", has_slash)].map(|(slash, is_used)| Permission {
                prefix: format!("{slash}{path}/{name}"),
                may_write: may_write && is_used,
            })
        });
        Vec::from_iter(spellings)
    };
    let mut wanted = Vec::new();
    for (flag, names, may_write) in [
        ("service", &scope.services, true),
        ("lookup", &scope.lookups, false),
    ] {
        let all = below("", may_write);
        if names.iter().any(|name| name == ALL) {
            wanted.extend(all);
            continue;
        }
        let is_granted = |one: &Permission| one.may_write == may_write && allows(one);
        if !names.is_empty() && all.iter().any(is_granted) {
            return Err(format!(
                "--{flag} would not limit this group, which already has that access to all \
                 services. Choose another group"
            ));
        }
        for name in names {
            // An instance of a name with capitals also has a key under the lowercase name.
            for name in [name, &name.to_ascii_lowercase()] {
                wanted.extend(below(&format!("{name}/"), may_write));
            }
        }
    }
    if is_new && scope.lookups.is_empty() {
        wanted.extend(below("", false));
    }
    wanted.extend(scope.reads.iter().map(|prefix| Permission {
        prefix: format!("{}/", prefix.strip_suffix('/').unwrap_or(prefix)),
        may_write: false,
    }));

    // A grant replaces an earlier one for the same prefix, so writing comes last.
    wanted.sort();
    wanted.dedup();
    let all = wanted.clone();
    let is_implied = |one: &Permission| {
        let covers = |other: &Permission| one.prefix.starts_with(&other.prefix) && other != one;
        !one.may_write && all.iter().any(covers)
    };
    wanted.retain(|permission| !allows(permission) && !is_implied(permission));
    Ok(wanted)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{AgentRequest, JoinRequest};
    use crate::registry::{self, Record};

    const NOW: u64 = 1_800_000_000;

    fn add(registry: &mut Registry, fact: Fact) -> Access {
        registry.0.push(Record {
            authority: "a".into(),
            expires: NOW + 100,
            fact,
        });
        Access::of(registry)
    }

    fn create(registry: &mut Registry, secret: &str, group: &str) -> Access {
        let (hash, epoch) = (fingerprint(secret), Access::of(registry).epoch());
        let user = user(group);
        add(registry, Fact::AgentToken { hash, user, epoch })
    }

    fn revoke(registry: &mut Registry, target: Target, now: u64) -> Access {
        let epoch = Access::of(registry).next_epoch(now);
        add(registry, Fact::AgentRevoked { target, epoch })
    }

    #[test]
    fn only_a_token_that_follows_a_revocation_admits_its_target_whatever_the_clocks_say() {
        let mut registry = Registry(Vec::new());
        let [a, b] = ["a", "b"].map(host_id);
        create(&mut registry, "other", "other");
        for (round, now) in [NOW, NOW, NOW - DAY, NOW + 5].into_iter().enumerate() {
            let secret = round.to_string();
            let before = create(&mut registry, &secret, "apps");
            let [first, second] = [&a, &b].map(|host| before.enroll(&secret, host, NOW).unwrap());

            let after = revoke(&mut registry, Target::Host("A".into()), now);
            assert_eq!(after.renew(first, NOW), Err(Refusal::Revoked));
            assert_eq!(after.enroll(&secret, &a, NOW), Err(Refusal::Revoked));
            assert_eq!(after.renew(second, NOW), Ok(second));

            let after = revoke(&mut registry, Target::Group("apps".into()), now);
            assert_eq!(after.renew(second, NOW), Err(Refusal::Revoked));
            assert!(after.enroll("other", &b, NOW).is_ok());
            assert_eq!(after.enroll("other", &b, NOW + 101), Err(Refusal::Expired));
        }
    }

    #[test]
    fn a_name_with_a_group_revokes_no_namesake() {
        let mut registry = Registry(Vec::new());
        create(&mut registry, "first", "a");
        create(&mut registry, "second", "b");
        let access = revoke(&mut registry, Target::Host("a/Ubuntu".into()), NOW);
        let host = host_id("ubuntu");
        assert_eq!(access.enroll("first", &host, NOW), Err(Refusal::Revoked));
        assert!(access.enroll("second", &host, NOW).is_ok());
    }

    #[test]
    fn a_forged_epoch_does_not_survive_a_renewal() {
        let host = host_id("a");
        let forged = Identity {
            user: "agent/apps",
            host: &host,
            epoch: u32::MAX,
        };
        let serial = crate::hex(&forged.serial());
        assert_eq!(Identity::of(forged.user, &serial), Some(forged));
        assert_eq!(Identity::of("root", &serial), None);

        let renewed = Access::default().renew(forged, NOW).unwrap();
        let target = Target::Group("apps".into());
        assert!(revoke(&mut Registry(Vec::new()), target, NOW).is_revoked(&renewed));
    }

    #[test]
    fn stored_records_admit_agents_but_no_member() {
        let lines = include_str!("../fixtures/agent-records-1").lines();
        let records = lines.map(|line| Record::decode(line.as_bytes()).unwrap());
        let registry = Registry(records.collect());
        let access = Access::of(&registry);
        let [lost, other] = ["lost", "other"].map(host_id);
        let user = access.enroll("secret", &other, 0).map(|own| own.user);
        assert_eq!(user, Ok("agent/apps"));
        assert_eq!(access.enroll("secret", &lost, 0), Err(Refusal::Revoked));
        assert_eq!(access.epoch(), 8);

        let request = JoinRequest {
            secret: "secret".into(),
            claim: "c".into(),
            name: "n".into(),
            peer_url: "https://n:2380".into(),
            commit: true,
            replace: None,
            will_vote: true,
        };
        let admitted = registry.admit(&request, &[], |_| false, 0);
        assert_eq!(admitted, Err(registry::Refusal::Unknown));
    }

    #[test]
    fn a_later_token_adds_only_what_it_names() {
        let texts = |text: &str| Vec::from_iter(text.split_whitespace().map(str::to_owned));
        for (services, lookups, has, expected) in [
            ("", "", "", Err("a new group needs --service")),
            ("*", "", "", Ok("/s/+ s/")),
            ("*", "", "/s/+ s/+", Ok("")),
            ("", "*", "", Ok("/s/ s/")),
            ("web", "", "", Ok("/s/ /s/web/+ s/")),
            ("web*", "", "", Err("invalid service name")),
            ("", "db", "", Ok("/s/db/ s/db/")),
            ("", "", "s/db/", Ok("")),
            ("web", "", "s/db/", Ok("/s/web/+ s/web/")),
            ("", "web", "s/web/+ /s/web/+", Ok("")),
            ("web", "", "/s/+", Err("--service would not limit")),
            ("", "db", "/s/", Err("--lookup would not limit")),
            ("a/b", "", "", Err("invalid service name")),
        ] {
            let scope = Scope {
                services: texts(services),
                lookups: texts(lookups),
                reads: Vec::new(),
            };
            let allows = |wanted: &Permission| {
                has.split_whitespace().any(|own| {
                    wanted.prefix.starts_with(own.trim_end_matches('+'))
                        && own.ends_with('+') >= wanted.may_write
                })
            };
            let show = |one: Permission| one.prefix + if one.may_write { "+" } else { "" };
            match missing_permissions(&scope, &["/s/".into()], has.is_empty(), allows) {
                Ok(all) => assert_eq!(
                    Ok(&*Vec::from_iter(all.into_iter().map(show)).join(" ")),
                    expected
                ),
                Err(why) => assert!(why.starts_with(expected.unwrap_err()), "{why}"),
            }
        }
    }

    #[test]
    fn changed_agent_requests_need_the_secret() {
        let access = create(&mut Registry(Vec::new()), "first", "apps");
        let sample = br#"{"name":"a","secret":"first","public_key":"04"}"#;
        let serial = format!("21{}", "0".repeat(38));
        fuzz::target("agent-request", &[sample, serial.as_bytes()], |bytes| {
            let _ = Identity::of("agent/a", &String::from_utf8_lossy(bytes));
            if let Ok(request) = serde_json::from_slice::<AgentRequest>(bytes)
                && let Some(secret) = request.secret
            {
                let host = host_id(&request.name);
                assert_eq!(access.enroll(&secret, &host, 0).is_ok(), secret == "first");
            }
        });
    }
}
