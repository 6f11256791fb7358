//! The values of a host's keys. `docs/internals/formats/hosts.md` describes them.
//!
//! Times are Unix seconds. A host writes [`Agent`] and [`Drain`] itself, so their texts are untrusted.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The largest value of any key of a host.
pub const RECORD_BYTES_MAX: usize = 32 << 10;
const FORMAT: u32 = 1;

/// JSON with a format version. Unknown fields are ignored.
pub trait Record: Serialize + DeserializeOwned {
    fn encode(&self) -> Bytes {
        let mut value = serde_json::to_value(self).expect("texts and numbers");
        value["format"] = FORMAT.into();
        value.to_string().into()
    }

    /// `None`: it is invalid, or of a later format.
    fn decode(value: &[u8]) -> Option<Self> {
        #[derive(Deserialize)]
        struct Versioned {
            format: u32,
        }
        let Versioned { format } = serde_json::from_slice(value).ok()?;
        serde_json::from_slice(value)
            .ok()
            .filter(|_| format == FORMAT)
    }
}

/// What an agent says about its host.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Agent {
    pub activity: Activity,
    /// The start of the activity, or the return after a failure, by the host's clock.
    pub since: u64,
    pub version: String,
    /// Without a port. Empty if the host has none.
    pub address: String,
    /// The first of its instances, each as `SERVICE/ID`. They stay listed after it has left.
    pub instances: Vec<String>,
    pub instance_count: usize,
    /// The first of its problems, each as a sentence.
    pub problems: Vec<String>,
    pub problem_count: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Activity {
    #[default]
    Running,
    /// The agent has exited, and has left its instances to their leases.
    Stopped,
    /// It has withdrawn its instances, because the host shuts down.
    Left,
}

/// What the members know about a host that has joined with a token. It grants nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Enrollment {
    /// The public ID of its token. `None`: it joined before the members recorded that.
    pub token: Option<String>,
    /// The IP address from which it last enrolled or renewed.
    pub address: String,
    /// The expiry of its certificate.
    pub expires: u64,
    /// The name of the CA of its certificate.
    pub issuer: String,
    /// The time of its revocation.
    pub revoked: Option<u64>,
}

/// Takes all instances of a host out of lookups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Drain {
    pub reason: String,
    pub since: u64,
}

/// The time at which the leader found a host without a live agent. A later [`Agent`] or
/// [`Enrollment`] outdates it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Absence {
    pub since: u64,
}

impl Record for Agent {}
impl Record for Enrollment {}
impl Record for Drain {}
impl Record for Absence {}
