//! The JSON messages of `quorate join`, `token` and `cert`, and of members about their CAs.

use serde::{Deserialize, Serialize};

use crate::usage::Usage;
use crate::{Authority, Departures, Version};

/// On the peer port, without a certificate: `GET` returns [`Hello`], `POST` takes [`JoinRequest`].
pub const JOIN_PATH: &str = "/join";
/// On the client port, for root: `POST` takes [`Command`].
pub const ADMIN_PATH: &str = "/quorate/pki";
/// Largest request on either path.
pub const REQUEST_BYTES_MAX: usize = 4096;
pub const TOKEN_DAYS_MAX: u64 = 30;
pub const CERTIFICATE_DAYS_MAX: u64 = 3650;

/// Public facts. The caller has not verified the server yet, and must not trust them.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The peer CAs. A token pins one of them.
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
    #[serde(default)]
    pub replace: Option<String>,
    /// False for a read replica, and from earlier releases, which check the limit of voters themselves.
    #[serde(default)]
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
    #[serde(default)]
    pub has_backups: bool,
    #[serde(default)]
    pub inherited: Inherited,
    /// Whether the cluster has a witness, which limits it to two voters.
    #[serde(default)]
    pub has_witness: bool,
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
    /// `None` from earlier releases, like `usage`.
    pub departures: Option<Departures>,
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
