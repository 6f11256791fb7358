//! The instances that a host has taken out of service, which outlast its agent's process.
//!
//! During an outage, the cluster and the agent's cache still have them as passing. Only a check that
//! passes may bring one back.

use std::collections::BTreeSet;

use super::reconcile::Claim;
use crate::directory::Key;
use crate::names::Address;

/// Each has a key and an address. An instance that has moved can be withdrawn at both of its addresses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Withdrawals(pub BTreeSet<(String, Address)>);

impl Withdrawals {
    /// All keys under which a cache may have them.
    pub(crate) fn served_keys(&self) -> Vec<(Key, Address)> {
        let mut all = Vec::new();
        for (key, address) in &self.0 {
            let keys = Claim::new(key.clone().into()).served_keys(address);
            all.extend(keys.into_iter().map(|key| (Key::v3(key), address.clone())));
        }
        all
    }
}
