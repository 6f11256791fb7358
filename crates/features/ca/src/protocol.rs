//! The JSON messages of `quorate join`, `token` and `cert`, and of members about their CAs.

use serde::{Deserialize, Serialize};

use crate::usage::Usage;
use crate::{Authority, Departures, Version};

/// Needs no certificate. `GET` returns [`Hello`]. `POST` takes [`JoinRequest`] on the peer port, and
/// [`AgentRequest`] on the client port.
pub const JOIN_PATH: &str = "/join";
/// The HTTP status of a poll whose host or group is revoked, or whose group no longer exists.
pub const ACCESS_ENDED: u16 = 410;
/// On the client port, for root: `POST` takes [`Command`].
pub const ADMIN_PATH: &str = "/quorate/pki";
/// Largest request on either path.
pub const REQUEST_BYTES_MAX: usize = 4096;
pub const TOKEN_DAYS_MAX: u64 = 30;
pub const CERTIFICATE_DAYS_MAX: u64 = 3650;

/// Public facts. The caller has not verified the server yet, and must not trust them.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The CAs of this port. A token pins one of them.
    pub trusted: Vec<String>,
    pub time: u64,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct JoinRequest {
    /// Of the token.
    pub secret: String,
    /// A secret of the joining machine, with which it may repeat the request. While it waits, its
    /// peer port responds with the fingerprint of this.
    pub claim: String,
    pub name: String,
    pub peer_url: String,
    /// False: run the checks, and change nothing.
    pub commit: bool,
    /// The name or ID of a lost member to remove.
    pub replace: Option<String>,
    /// False for a read replica.
    pub will_vote: bool,
}

#[derive(Serialize, Deserialize)]
pub struct JoinResponse {
    /// Without the one that joins, and the one that it replaces.
    pub members: Vec<Listed>,
    pub member_id: u64,
    /// Of members' certificates.
    pub lifetime: u64,
    /// Whether the responding member has `--backup-url`.
    pub has_backups: bool,
    pub inherited: Inherited,
    /// Only after a commit.
    pub authority: Option<Authority>,
}

/// The options that a new member takes from the one that admits it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inherited {
    /// Variables and their values.
    pub options: Vec<(String, String)>,
    /// Variables that the operator must copy, because their values may be secret.
    pub withheld: Vec<String>,
    /// The port on which the member publishes services by DNS at its client address.
    pub dns_port: Option<u16>,
}

/// An agent's enrollment, or its poll.
#[derive(Serialize, Deserialize)]
pub struct AgentRequest {
    /// Of the host.
    pub name: String,
    /// Of the token. Without it, the connection's certificate counts.
    pub secret: Option<String>,
    /// For a new certificate. `None`: the caller is not the agent, and only tests the access.
    pub public_key: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct AgentResponse {
    /// A new certificate in PEM, if one is due.
    pub chain: Option<String>,
    /// The client CAs in PEM.
    pub trusted: String,
    /// The client URLs of the voters.
    pub endpoints: Vec<String>,
    /// The longest time until the next poll.
    pub interval_ms: u64,
    /// Flags of `quorate agent` that must match the members' options, and their values.
    pub options: Vec<(String, String)>,
}

/// The access of a group of agents. The name `*` stands for all services.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scope {
    /// It may register only these.
    pub services: Vec<String>,
    /// It may look up only these, and those that it registers.
    pub lookups: Vec<String>,
    /// Further key prefixes that it may read.
    pub reads: Vec<String>,
}

#[derive(Serialize, Deserialize)]
pub struct AgentToken {
    pub token: String,
    /// The prefixes of the group's role.
    pub writable: Vec<String>,
    pub readable: Vec<String>,
}

/// The agents that a revocation denies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Target {
    /// `NAME` in every group, or `GROUP/NAME`.
    Host(String),
    Group(String),
}

/// A member of the cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Listed {
    pub id: u64,
    /// Empty until it has started.
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

impl Listed {
    /// Whether `text` is its name or its hexadecimal ID.
    pub fn is_called(&self, text: &str) -> bool {
        !text.is_empty() && self.name == text || format!("{:x}", self.id) == text
    }
}

/// A member's response to another member's [`Version`].
#[derive(Serialize, Deserialize)]
pub struct Exchange {
    /// The one that its certificate files are of. `None`: it cannot write them.
    pub version: Option<Version>,
    /// Only if it is newer than the caller's.
    pub authority: Option<Authority>,
    pub departures: Departures,
    /// `None` until it serves clients.
    pub usage: Option<Usage>,
}

/// Lifetimes are in seconds.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "kebab-case", deny_unknown_fields)]
pub enum Command {
    /// Returns the token's text.
    TokenCreate {
        ttl: u64,
    },
    /// Creates the group if it is new. Returns [`AgentToken`].
    AgentTokenCreate {
        ttl: u64,
        group: String,
        scope: Scope,
    },
    /// Returns warnings.
    AgentRevoke {
        target: Target,
        /// Although the name is unknown or ambiguous.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        force: bool,
        /// Whether the host's token stays valid. `None`: it ends, unless others may need it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        keeps_token: Option<bool>,
    },
    /// Returns [`crate::registry::TokenRow`]s.
    TokenList,
    TokenRevoke {
        id: String,
    },
    /// Returns [`Signed`]. `replaces` is the serial number of the certificate that it renews.
    CertIssue {
        name: String,
        public_key: String,
        ttl: u64,
        replaces: Option<String>,
        /// The certificate names no user.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        proxy: bool,
    },
    /// Returns [`crate::registry::CertRow`]s.
    CertList,
    /// Takes a user name or a serial number. Returns the revoked serial numbers.
    CertRevoke {
        target: String,
    },
    /// Returns the name of the current client CA.
    CaName,
    /// Returns when all members have the new CAs.
    RotateCa,
    /// `force`: although clients still have certificates of the old CA.
    FinishRotation {
        force: bool,
    },
}

/// Both are PEM.
#[derive(Debug, Serialize, Deserialize)]
pub struct Signed {
    pub chain: String,
    pub trusted: String,
}

/// Checks a lifetime in seconds.
pub fn check_ttl(ttl: u64, days_max: u64) -> Result<(), String> {
    let is_valid = (1..=days_max * crate::DAY).contains(&ttl);
    is_valid
        .then_some(())
        .ok_or(format!("--ttl must be between 1s and {days_max}d"))
}

/// Checks the name of a member or of a client.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.:@".contains(c);
    match (1..=64).contains(&name.len()) && name.chars().all(is_allowed) && !name.starts_with('-') {
        true => Ok(()),
        false => Err(format!(
            "invalid name {name:?}: use 1 to 64 ASCII letters, digits and the characters - _ . : @"
        )),
    }
}
