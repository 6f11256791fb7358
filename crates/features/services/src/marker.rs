//! The key that records a drain.
//!
//! It has no lease, so it outlasts the instance. It lies beside the instance's key, so a permission
//! on `services/NAME/` covers it for registrars, readers and operators alike.

use std::sync::Arc;

use bytes::Bytes;
use hosts::{HostId, METADATA_NAME};
use serde_json::{Value, json};

use crate::names::Address;
use crate::value::VALUE_BYTES_MAX;

pub(crate) const SUFFIX: &str = hosts::MARKER_SUFFIX;
pub(crate) const REASON_BYTES_MAX: usize = 512;
/// Begins the reason in the value of an instance whose host is drained.
const HOST_DRAIN: &str = "host drain";

/// The two keys that can drain an instance.
pub(crate) struct MarkerKeys {
    /// `ID@ADDRESS@drained`. Instances that share an ID swap keys when they restart, so only the
    /// address identifies one of them.
    pub by_address: Bytes,
    /// `ID@drained`, which also applies after a restart at another address.
    pub by_id: Bytes,
}

impl MarkerKeys {
    pub(crate) fn of(key: &[u8], address: &Address, lease: i64) -> MarkerKeys {
        // A registrar appends one of these while its ID is taken.
        let at_address = format!("@{address}");
        let at_lease = format!("@{lease:x}");
        let base = key
            .strip_suffix(at_address.as_bytes())
            .or_else(|| key.strip_suffix(at_lease.as_bytes()).filter(|_| lease != 0))
            .unwrap_or(key);

        MarkerKeys {
            by_address: [base, at_address.as_bytes(), SUFFIX.as_bytes()]
                .concat()
                .into(),
            by_id: [base, SUFFIX.as_bytes()].concat().into(),
        }
    }

    /// In order of precedence.
    pub(crate) fn both(self) -> [Bytes; 2] {
        [self.by_address, self.by_id]
    }
}

/// The content of a marker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marker {
    pub reason: Arc<str>,
    /// In a marker by ID, the address of the instance when it was drained.
    pub address: Option<Address>,
    /// The address of an instance that has found the ID taken. If the drained one still runs, it
    /// then replaces the marker with one by its address.
    pub newcomer: Option<Address>,
    /// The host of the instance when it was drained. The marker is deleted with that host.
    pub host: Option<HostId>,
}

impl Marker {
    pub(crate) fn new(reason: &str) -> Marker {
        Marker {
            reason: reason.into(),
            ..Marker::default()
        }
    }

    /// It has no `Addr`, so etcd's gRPC resolver treats it like a failing instance.
    pub(crate) fn to_value(&self) -> Bytes {
        let mut drained = json!({ "Reason": &*self.reason });
        for (name, address) in [("Address", &self.address), ("Newcomer", &self.newcomer)] {
            if let Some(address) = address {
                drained[name] = json!(address.to_string());
            }
        }
        let mut value = json!({ "Drained": drained });
        if let Some(host) = &self.host {
            value["Meta"][METADATA_NAME] = json!(host.to_string());
        }
        value.to_string().into()
    }

    /// `None`: the value is something else, such as a drained instance.
    pub(crate) fn parse(value: &[u8]) -> Option<Marker> {
        if value.len() > VALUE_BYTES_MAX {
            return None;
        }
        let host = HostId::in_value(value);
        let value: Value = serde_json::from_slice(value).ok()?;
        let reason = value["Drained"]["Reason"].as_str()?;
        let address = |name| Address::parse(value["Drained"][name].as_str()?).ok();
        (value["Failing"].is_null() && is_valid_reason(reason)).then(|| Marker {
            reason: reason.into(),
            address: address("Address"),
            newcomer: address("Newcomer"),
            host,
        })
    }
}

/// Whether a stored key records a drain.
pub fn is_drain_marker(key: &[u8], value: &[u8]) -> bool {
    key.ends_with(SUFFIX.as_bytes()) && Marker::parse(value).is_some()
}

/// A registrar copies the reason into its own value, whose size is limited.
pub(crate) fn is_valid_reason(reason: &str) -> bool {
    reason.len() <= REASON_BYTES_MAX && !reason.contains(char::is_control)
}

/// The reason that the instances of a host get from its drain.
pub(crate) fn host_drain(reason: &str) -> Arc<str> {
    if reason.is_empty() || !is_valid_reason(reason) {
        return HOST_DRAIN.into();
    }
    format!("{HOST_DRAIN}: {reason}").into()
}

/// Whether an instance has this reason from the drain of its host.
pub fn is_host_drain(reason: &str) -> bool {
    let rest = reason.strip_prefix(HOST_DRAIN);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(": "))
}
