//! The instances that a host has taken out of service, which outlast its agent's process.
//!
//! During an outage, the cluster and the agent's cache still have them as passing. Only a check that
//! passes may bring one back.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::reconcile::Claim;
use crate::directory::OwnCheck;
use crate::names::Address;

const REASON: &str = "it was withdrawn before its agent restarted";

/// The addresses, by preferred key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Withdrawals(pub BTreeMap<String, Address>);

impl Withdrawals {
    /// The results that stand for their checks until those have run.
    pub(crate) fn checks(&self) -> BTreeMap<Bytes, OwnCheck> {
        let mut checks = BTreeMap::new();
        for (key, address) in &self.0 {
            let check = OwnCheck {
                address: address.clone(),
                failing: Some(REASON.to_owned()),
            };
            let keys = Claim::new(key.clone().into()).served_keys(address);
            checks.extend(keys.into_iter().map(|key| (key, check.clone())));
        }
        checks
    }
}
