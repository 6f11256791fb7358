//! The replicated records of join tokens and client certificates, and the decisions made from them.
//!
//! Each record is a permission of the role [`ROLE`], which no user has. So the records are outside
//! the key space, only root can read them, and etcd keeps them across a rollback.
//!
//! A token determines the id of its member. The log accepts an id only once, so adding the member
//! is also the atomic step that spends the token.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::agent::USER_PREFIX;
use crate::protocol::{JoinRequest, Listed, Target, check_name};
use crate::usage::Pending;
use crate::{Authority, DAY, fingerprint};

pub const ROLE: &str = "quorate-pki";
/// No token or certificate is added beyond this number of records.
pub const RECORDS_MAX: usize = 2000;
/// Ends with the version of the format.
const PREFIX: &str = "quorate-pki/1/";
/// Time for which an expired record is still listed.
pub(crate) const RETENTION: u64 = 7 * DAY;
/// Precedes the name in the record of a certificate without a user. No user has such a name.
pub const PROXY: &str = "proxy/";
/// The name of a revoked certificate of which only the serial number is known.
const UNKNOWN: &str = "(unknown)";

/// A record never changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Record {
    /// [`Authority::id`]. A restored backup may have the records of other CAs.
    pub authority: String,
    pub expires: u64,
    #[serde(flatten)]
    pub fact: Fact,
}

/// `hash`, `claim` and `key` are fingerprints.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Fact {
    Token {
        hash: String,
    },
    /// A token works only while its creator is an administrator. `serial` is of its certificate.
    Creator {
        hash: String,
        user: String,
        serial: Option<String>,
    },
    /// A machine is about to spend a token.
    Claim {
        hash: String,
        claim: String,
        name: String,
        peer_url: String,
    },
    Certificate {
        name: String,
        serial: String,
        key: String,
        issuer: String,
        replaces: Option<String>,
    },
    /// `key` is that of certificates, or the hash of a token.
    Revoked {
        key: String,
    },
    /// See [`crate::agent`].
    #[serde(rename = "agent-token")]
    AgentToken {
        hash: String,
        user: String,
        epoch: u32,
    },
    #[serde(rename = "agent-revoked")]
    AgentRevoked {
        target: Target,
        epoch: u32,
    },
}

impl Fact {
    /// The hash of a token of either kind.
    pub fn token(&self) -> Option<&String> {
        match self {
            Fact::Token { hash } | Fact::AgentToken { hash, .. } => Some(hash),
            _ => None,
        }
    }

    pub fn is_revocation(&self) -> bool {
        matches!(self, Fact::Revoked { .. } | Fact::AgentRevoked { .. })
    }
}

impl Record {
    pub fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_string(self).expect("texts and numbers");
        format!("{PREFIX}{json}").into_bytes()
    }

    pub fn decode(key: &[u8]) -> Option<Record> {
        serde_json::from_slice(key.strip_prefix(PREFIX.as_bytes())?).ok()
    }

    /// Whether to delete it, among `count` records.
    pub fn is_obsolete(&self, count: usize, now: u64) -> bool {
        let retention = if count < RECORDS_MAX / 2 {
            RETENTION
        } else {
            0
        };
        self.expires.saturating_add(retention) < now
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TokenRow {
    pub id: String,
    pub expires: u64,
    /// The name of the member.
    pub used_by: Option<String>,
    /// The group, for an agents' token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub agent: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CertRow {
    pub name: String,
    pub serial: String,
    /// Fingerprint of its public key.
    pub key: String,
    pub expires: u64,
    pub state: CertState,
    /// The name of its CA.
    pub issuer: String,
    /// It names no user.
    pub is_proxy: bool,
    /// The serial numbers of its unrevoked renewals.
    pub successors: Vec<String>,
    /// Open connections, on the members that have responded.
    pub connections: u64,
    /// The reason that it is not replaced, although it has a successor.
    pub pending: Option<Pending>,
}

/// The first that applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CertState {
    Revoked,
    /// Its clients have moved to a successor; see [`crate::usage`]. It is valid until it expires.
    Renewed,
    Expired,
    /// A rotation has replaced its CA.
    OldCa,
    Valid,
}

impl CertState {
    /// Whether the certificate is revoked or expired.
    #[must_use]
    pub fn has_ended(self) -> bool {
        matches!(self, CertState::Revoked | CertState::Expired)
    }
}

/// A machine may join as `member_id`.
#[derive(Debug, PartialEq, Eq)]
pub struct Admission {
    pub member_id: u64,
    /// To be stored before the member is added. `None`: it is stored.
    pub claim: Option<Record>,
    pub is_added: bool,
    /// The member to remove first.
    pub replaces: Option<u64>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error(
        "the cluster does not know this token: it was revoked, expired long ago, or its creator has lost access. {NEW}"
    )]
    Unknown,
    #[error("the token has expired. {NEW}")]
    Expired,
    #[error("the token has already been used, and works only once. {NEW}")]
    Used,
    #[error("{0}")]
    Invalid(String),
    #[error("member {0:x} already has this name; choose another with --name")]
    NameTaken(u64),
    #[error(
        "member {0:x} already has this address. If this machine replaces it, add --replace {0:x}"
    )]
    AddressTaken(u64),
    #[error("no member is named {0:?}; see `quorate status`. If it was removed, omit --replace")]
    NoSuchMember(String),
}

const NEW: &str = "Run `quorate token create` on a member for a new one";

/// The public name of a token, and the id of its member.
pub fn token_id(hash: &str) -> &str {
    hash.get(..16).unwrap_or(hash)
}

fn member_id(hash: &str) -> u64 {
    u64::from_str_radix(token_id(hash), 16).unwrap_or(0).max(1)
}

/// The records of one [`Authority`].
#[derive(Debug)]
pub struct Registry(pub Vec<Record>);

impl Registry {
    pub fn of(authority: &Authority, mut records: Vec<Record>) -> Registry {
        records.retain(|record| record.authority == authority.id);
        Registry(records)
    }

    /// The records that a member keeps outside the log, so that no restore undoes them. Tokens
    /// grant access, and are left out.
    pub fn lasting(&self, now: u64) -> Vec<Record> {
        let mut records = self.0.clone();
        records.retain(|record| {
            record.expires >= now
                && record.fact.token().is_none()
                && !matches!(record.fact, Fact::Creator { .. })
        });
        records.sort_by_key(|record| !record.fact.is_revocation());
        records.truncate(3 * RECORDS_MAX);
        records
    }

    /// Adds the unexpired `kept` records that are missing, and those that revoke the serial
    /// numbers in `revoked`. Returns the additions.
    pub fn complete(
        &mut self,
        authority: &Authority,
        kept: &[Record],
        revoked: &BTreeMap<String, u64>,
        now: u64,
    ) -> Vec<Record> {
        let count = self.0.len();
        let present: BTreeSet<_> = self.0.iter().collect();
        let is_missing = |record: &&Record| {
            record.authority == authority.id && record.expires >= now && !present.contains(record)
        };
        let missing: Vec<_> = kept.iter().filter(is_missing).cloned().collect();
        self.0.extend(missing);
        let rows = self.certificates(authority, now);
        let rows: BTreeMap<_, _> = rows.iter().map(|row| (&row.serial, row)).collect();
        for (serial, &expires) in revoked.iter().filter(|(_, expires)| **expires >= now) {
            let mut add = |fact| {
                self.0.push(Record {
                    authority: authority.id.clone(),
                    expires,
                    fact,
                })
            };
            match rows.get(serial) {
                Some(row) if row.state == CertState::Revoked => {}
                Some(row) => add(Fact::Revoked {
                    key: row.key.clone(),
                }),
                None => {
                    add(Fact::Revoked {
                        key: serial.clone(),
                    });
                    add(Fact::Certificate {
                        name: UNKNOWN.to_owned(),
                        serial: serial.clone(),
                        key: serial.clone(),
                        issuer: String::new(),
                        replaces: None,
                    });
                }
            }
        }
        self.0[count..].to_vec()
    }

    /// Drops the revoked tokens, and those whose creator's user and serial number fail `is_administrator`.
    pub fn drop_void_tokens(&mut self, is_administrator: impl Fn(&str, Option<&str>) -> bool) {
        let void = self.facts().filter_map(|fact| match fact {
            Fact::Revoked { key } => Some(key.clone()),
            Fact::Creator { hash, user, serial } if !is_administrator(user, serial.as_deref()) => {
                Some(hash.clone())
            }
            _ => None,
        });
        let void: BTreeSet<_> = void.collect();
        self.0
            .retain(|record| record.fact.token().is_none_or(|hash| !void.contains(hash)));
    }

    fn facts(&self) -> impl Iterator<Item = &Fact> {
        self.0.iter().map(|record| &record.fact)
    }

    /// Token hash, claim, name and peer URL.
    fn claims(&self) -> impl Iterator<Item = [&String; 4]> {
        self.facts().filter_map(|fact| match fact {
            Fact::Claim {
                hash,
                claim,
                name,
                peer_url,
            } => Some([hash, claim, name, peer_url]),
            _ => None,
        })
    }

    pub fn tokens(&self) -> Vec<TokenRow> {
        let row = |record: &Record| {
            let hash = record.fact.token()?;
            let agent = match &record.fact {
                Fact::AgentToken { user, .. } => user.strip_prefix(USER_PREFIX),
                _ => None,
            };
            let claim = self.claims().find(|[of, ..]| *of == hash);
            Some(TokenRow {
                id: token_id(hash).to_owned(),
                expires: record.expires,
                agent: agent.map(str::to_owned),
                used_by: claim.map(|[_, _, name, _]| name.clone()),
            })
        };
        self.0.iter().filter_map(row).collect()
    }

    /// No row is [`CertState::Renewed`] yet: [`crate::usage::assess`] decides that.
    pub fn certificates(&self, authority: &Authority, now: u64) -> Vec<CertRow> {
        let revoked = self.facts().filter_map(|fact| match fact {
            Fact::Revoked { key } => Some(key),
            _ => None,
        });
        let revoked: BTreeSet<_> = revoked.collect();
        let mut successors = BTreeMap::<_, Vec<_>>::new();
        for fact in self.facts() {
            if let Fact::Certificate {
                serial,
                key,
                replaces: Some(old),
                ..
            } = fact
                && !revoked.contains(key)
            {
                successors.entry(old).or_default().push(serial.clone());
            }
        }
        let row = |record: &Record| {
            let Fact::Certificate {
                name,
                serial,
                key,
                issuer,
                ..
            } = record.fact.clone()
            else {
                return None;
            };
            let state = match () {
                () if revoked.contains(&key) => CertState::Revoked,
                () if record.expires < now => CertState::Expired,
                () if issuer != authority.client.name => CertState::OldCa,
                () => CertState::Valid,
            };
            Some(CertRow {
                name: name.trim_start_matches(PROXY).to_owned(),
                is_proxy: name.starts_with(PROXY),
                successors: successors.get(&serial).cloned().unwrap_or_default(),
                connections: 0,
                pending: None,
                issuer,
                serial,
                key,
                expires: record.expires,
                state,
            })
        };
        self.0.iter().filter_map(row).collect()
    }

    /// Decides a request. Without a valid token, the caller learns nothing about the members.
    pub fn admit(
        &self,
        request: &JoinRequest,
        members: &[Listed],
        is_removed: impl Fn(u64) -> bool,
        now: u64,
    ) -> Result<Admission, Refusal> {
        let (hash, own) = (fingerprint(&request.secret), fingerprint(&request.claim));
        let token = Fact::Token { hash: hash.clone() };
        let token = self.0.iter().find(|record| record.fact == token);
        let token = token.ok_or(Refusal::Unknown)?;
        let member_id = member_id(&hash);
        let claims: Vec<_> = self.claims().filter(|[of, ..]| **of == hash).collect();
        let is_stored = claims.contains(&[&hash, &own, &request.name, &request.peer_url]);
        if let Some(added) = members.iter().find(|member| member.id == member_id) {
            // A member that has started has its keys, so they are not sent again.
            let is_repeated =
                is_stored && added.name.is_empty() && added.peer_urls == [&*request.peer_url];
            let repeated = Admission {
                member_id,
                claim: None,
                is_added: true,
                replaces: None,
            };
            return is_repeated.then_some(repeated).ok_or(Refusal::Used);
        }
        let is_own = claims.is_empty() || claims.iter().any(|[_, claim, ..]| **claim == own);
        if is_removed(member_id) || !is_own {
            return Err(Refusal::Used);
        }
        if token.expires < now {
            return Err(Refusal::Expired);
        }
        check_name(&request.name).map_err(Refusal::Invalid)?;
        let replaces = match &request.replace {
            Some(name) => replaced(members, name, is_stored)?,
            None => None,
        };
        let mut others = members.to_vec();
        others.retain(|member| Some(member.id) != replaces);
        self.check_unique(request, &others)?;
        let (name, peer_url) = (request.name.clone(), request.peer_url.clone());
        let fact = Fact::Claim {
            hash,
            claim: own,
            name,
            peer_url,
        };
        let claim = (!is_stored).then(|| Record {
            fact,
            ..token.clone()
        });
        Ok(Admission {
            member_id,
            claim,
            is_added: false,
            replaces,
        })
    }

    fn check_unique(&self, request: &JoinRequest, members: &[Listed]) -> Result<(), Refusal> {
        for member in members {
            if member.peer_urls.contains(&request.peer_url) {
                return Err(Refusal::AddressTaken(member.id));
            }
            let has_claimed = |[hash, _, name, _]: [&String; 4]| {
                member.name.is_empty() && member_id(hash) == member.id && *name == request.name
            };
            if member.name == request.name || self.claims().any(has_claimed) {
                return Err(Refusal::NameTaken(member.id));
            }
        }
        Ok(())
    }
}

/// `is_repeated`: an earlier request may have removed the member.
fn replaced(members: &[Listed], name: &str, is_repeated: bool) -> Result<Option<u64>, Refusal> {
    let named: Vec<_> = members
        .iter()
        .filter(|member| member.is_called(name))
        .collect();
    match named[..] {
        [member] => Ok(Some(member.id)),
        [] if is_repeated => Ok(None),
        [] => Err(Refusal::NoSuchMember(name.to_owned())),
        _ => Err(Refusal::Invalid(format!(
            "several members are named {name:?}; pass an ID to --replace"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(secret: &str, machine: &str) -> JoinRequest {
        JoinRequest {
            replace: None,
            will_vote: true,
            secret: secret.into(),
            claim: machine.into(),
            name: machine.into(),
            peer_url: format!("https://{machine}:2380"),
            commit: true,
        }
    }

    fn registry() -> Registry {
        let token = |secret| Record {
            authority: "a".into(),
            expires: 100,
            fact: Fact::Token {
                hash: fingerprint(secret),
            },
        };
        Registry(vec![token("first"), token("second")])
    }

    #[test]
    fn of_two_machines_with_one_token_only_the_added_one_may_repeat_its_request() {
        let mut registry = registry();
        let [a, b, late] = ["a", "b", "late"].map(|machine| request("first", machine));
        let racing = [&a, &b].map(|request| registry.admit(request, &[], |_| false, 0).unwrap());
        let id = racing[0].member_id;
        assert_eq!(racing[1].member_id, id);
        registry
            .0
            .extend(racing.map(|admission| admission.claim.unwrap()));
        let added = [Listed {
            id,
            peer_urls: vec![a.peer_url.clone()],
            ..Listed::default()
        }];
        let started = [Listed {
            name: "a".into(),
            ..added[0].clone()
        }];
        let imitation = JoinRequest {
            claim: b.claim.clone(),
            ..a.clone()
        };
        let namesake = JoinRequest {
            name: "a".into(),
            ..request("second", "c")
        };
        for (request, members, now, expected) in [
            (&a, &[][..], 0, Ok(false)),
            (&a, &[], 101, Err(Refusal::Expired)),
            (&late, &[], 0, Err(Refusal::Used)),
            (&a, &added, 101, Ok(true)),
            (&b, &added, 0, Err(Refusal::Used)),
            (&imitation, &added, 0, Err(Refusal::Used)),
            (&a, &started, 0, Err(Refusal::Used)),
            (&request("other", "a"), &added, 0, Err(Refusal::Unknown)),
            (
                &request("second", "a"),
                &added,
                0,
                Err(Refusal::AddressTaken(id)),
            ),
            (&namesake, &added, 0, Err(Refusal::NameTaken(id))),
            (&namesake, &started, 0, Err(Refusal::NameTaken(id))),
        ] {
            let decided = registry.admit(request, members, |_| false, now);
            assert_eq!(decided.map(|admission| admission.is_added), expected);
        }
        assert_eq!(registry.admit(&a, &[], |_| true, 0), Err(Refusal::Used));
    }

    #[test]
    fn stored_records_and_serial_numbers_complete_an_older_log() {
        const STORED: &str = include_str!("../fixtures/records-1");
        let temporary = tempfile::tempdir().unwrap();
        let dir = crate::Dir(temporary.path().into());
        crate::write_file(&dir.file("records"), STORED, 0o600).unwrap();
        let kept = dir.load_records().unwrap();
        let mut authority = Authority::new(0).unwrap();
        authority.id = "a".into();
        let revoked = [("42".into(), 100), ("44".into(), 100), ("45".into(), 9)].into();
        let mut registry = Registry(Vec::new());
        assert_eq!(registry.complete(&authority, &kept, &revoked, 10).len(), 7);
        assert_eq!(registry.complete(&authority, &kept, &revoked, 10), []);
        let rows = registry.certificates(&authority, 10);
        let states: Vec<_> = rows
            .iter()
            .map(|row| (&*row.serial, row.state == CertState::Revoked))
            .collect();
        assert_eq!(
            states,
            [("41", true), ("42", true), ("43", false), ("44", true)]
        );
    }

    #[test]
    fn changed_join_requests_need_the_secret() {
        let sample = serde_json::to_vec(&request("first", "a")).unwrap();
        let registry = registry();
        fuzz::target("join-request", &[&sample], |bytes| {
            let Ok(request) = serde_json::from_slice::<JoinRequest>(bytes) else {
                return;
            };
            if let Ok(admission) = registry.admit(&request, &[], |_| false, 0) {
                assert!(["first", "second"].contains(&&*request.secret));
                let claim = admission.claim.unwrap();
                assert_eq!(Record::decode(&claim.encode()), Some(claim));
            }
        });
    }
}
