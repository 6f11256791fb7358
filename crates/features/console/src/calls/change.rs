//! Keys and their changes in JSON. A preview returns changes, and the page sends them back to `apply`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use keys::error::Error;
use keys::plan::{self, Rejection};
use proto::mvccpb::KeyValue;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use transport::grpc::status::Status;

#[derive(Clone, Default)]
pub(super) struct Base64(pub Bytes);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let bytes = STANDARD.decode(String::deserialize(from)?);
        Ok(Base64(bytes.map_err(D::Error::custom)?.into()))
    }
}

/// In decimal and in quotes, as in the JSON gateway, because JavaScript would round the number.
#[derive(Clone, Copy, Default)]
pub(super) struct Lease(i64);

impl Lease {
    fn is_none(&self) -> bool {
        self.0 == 0
    }
}

impl Serialize for Lease {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Lease {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let id = String::deserialize(from)?.parse();
        id.map(Lease).map_err(D::Error::custom)
    }
}

/// One version of a key.
#[derive(Deserialize, Serialize)]
pub(super) struct Version {
    #[serde(default, skip_serializing)]
    key: Base64,
    #[serde(default)]
    value: Base64,
    #[serde(default)]
    modified: i64,
    #[serde(default, skip_serializing_if = "Lease::is_none")]
    lease: Lease,
}

impl From<Version> for KeyValue {
    fn from(version: Version) -> KeyValue {
        KeyValue {
            key: version.key.0,
            value: version.value.0,
            mod_revision: version.modified,
            lease: version.lease.0,
            ..KeyValue::default()
        }
    }
}

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Change {
    key: Base64,
    /// The key must still have this revision. `None`: it must not exist.
    before: Option<Version>,
    /// `None` deletes the key, so the field is required.
    #[serde(deserialize_with = "Option::deserialize")]
    value: Option<Base64>,
    #[serde(default, skip_serializing_if = "Lease::is_none")]
    lease: Lease,
    /// The key that this one replaces under a new name.
    #[serde(skip_serializing)]
    source: Option<Version>,
}

impl Change {
    /// Copies the stored value, because a slice would keep its whole page in memory.
    pub(super) fn new(change: &plan::Change, stored: Option<&KeyValue>) -> Change {
        Change {
            key: Base64(Bytes::copy_from_slice(&change.key)),
            before: stored.map(|stored| Version {
                key: Base64::default(),
                value: Base64(Bytes::copy_from_slice(&stored.value)),
                modified: stored.mod_revision,
                lease: Lease(stored.lease),
            }),
            value: change
                .value
                .as_deref()
                .map(Bytes::copy_from_slice)
                .map(Base64),
            lease: Lease(change.lease),
            source: None,
        }
    }
}

impl From<Change> for plan::Change {
    fn from(change: Change) -> plan::Change {
        let deletion = |source: Version| plan::Change {
            key: source.key.0,
            mod_revision: source.modified,
            ..plan::Change::default()
        };
        plan::Change {
            key: change.key.0,
            mod_revision: change.before.map_or(0, |before| before.modified),
            value: change.value.map(|value| value.0),
            lease: change.lease.0,
            source: change.source.map(deletion).map(Box::new),
        }
    }
}

/// A key that is left alone.
#[derive(Serialize)]
pub(super) struct Skipped {
    key: Base64,
    reason: &'static str,
}

impl Skipped {
    pub(super) fn new(key: &[u8], reason: &'static str) -> Skipped {
        let key = Base64(Bytes::copy_from_slice(key));
        Skipped { key, reason }
    }

    pub(super) fn rejected(key: &[u8], reason: Rejection) -> Skipped {
        let reason = match reason {
            Rejection::Modified => "modified",
            Rejection::LeaseExpired => "lease-ended",
            Rejection::TooLarge => "too-large",
            Rejection::Denied => "denied",
        };
        Skipped::new(key, reason)
    }
}

#[derive(Clone, Copy, Deserialize, Serialize)]
#[serde(remote = "plan::Mode", rename_all = "kebab-case")]
pub(super) enum Mode {
    Atomic,
    StopAtRejection,
    SkipRejected,
}

/// An error of the cluster keeps its code and text, by which the page asks for a sign-in.
pub(super) fn status(error: Error) -> Status {
    match error {
        Error::Cluster(why) => why.into(),
        other => super::invalid(other.to_string()),
    }
}
