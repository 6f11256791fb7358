//! The owner that the ID of a lease shows.
//!
//! From the highest bit: a zero, a tag of 13 bits, 34 bits of a hash of the group and the host, and
//! 16 bits that differ between the host's leases. So the leases of a host are one range of IDs.

use std::ops::RangeInclusive;

use ca::agent::Identity;
use client::Client;

const TAG: i64 = 0x1a5d;
const OWNER_BITS: u32 = 34;
const NUMBER_BITS: u32 = 16;

/// A host with a certificate, as far as its leases show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner(i64);

impl Owner {
    /// The TTL of [`Owner::permanent_lease`], which is the longest that etcd accepts.
    pub const PERMANENT_TTL_S: i64 = 9_000_000_000;

    pub fn of(identity: &Identity<'_>) -> Owner {
        let hash = ca::fingerprint(format!("{}/{}", identity.user, identity.host));
        let bits = i64::from_str_radix(&hash[..15], 16).expect("a fingerprint is hexadecimal");
        Owner(TAG << OWNER_BITS | bits >> (60 - OWNER_BITS))
    }

    /// `None`: the lease follows etcd's rules.
    pub fn of_lease(id: i64) -> Option<Owner> {
        (id >> (OWNER_BITS + NUMBER_BITS) == TAG).then_some(Owner(id >> NUMBER_BITS))
    }

    /// Changes an ID that would show an owner by accident.
    pub fn without_owner(id: i64) -> i64 {
        match Owner::of_lease(id) {
            Some(_) => id ^ 1 << (OWNER_BITS + NUMBER_BITS),
            None => id,
        }
    }

    /// An ID for a new lease. It is never that of [`Owner::permanent_lease`].
    pub fn lease(self, number: u16) -> i64 {
        self.0 << NUMBER_BITS | i64::from(number.max(1))
    }

    /// The part of an ID that differs between the leases of its host.
    pub fn number_of(id: i64) -> u16 {
        id as u16
    }

    /// The lease of the service keys that the host has put without one.
    pub fn permanent_lease(self) -> i64 {
        self.0 << NUMBER_BITS
    }

    pub fn leases(self) -> RangeInclusive<i64> {
        self.permanent_lease()..=self.lease(u16::MAX)
    }
}

/// Whether the client's user is that of a group of hosts.
pub fn is_application_host(client: &impl Client) -> bool {
    client.user().is_some_and(|name| ca::agent::is_user(&name))
}

#[cfg(test)]
mod tests {
    use crate::HostId;

    use super::*;

    fn owner(text: &str) -> Owner {
        HostId::parse(text).unwrap().owner().unwrap()
    }

    #[test]
    fn a_lease_shows_the_group_and_the_host() {
        let own = owner("apps/app7");
        for id in [own.permanent_lease(), own.lease(0), own.lease(u16::MAX)] {
            assert!(id > 0 && own.leases().contains(&id));
            assert_eq!(Owner::of_lease(id), Some(own));
            assert_eq!(Owner::of_lease(Owner::without_owner(id)), None);
        }
        assert_ne!(own.lease(0), own.permanent_lease());
        assert_eq!(own, owner("apps/APP7"));
        assert_ne!(own, owner("apps/app8"));
        assert_ne!(own, owner("db/app7"));
        for id in [0, 1, -1, i64::MIN, i64::MAX, 0x694d_5765_fc71_500b] {
            assert_eq!((Owner::of_lease(id), Owner::without_owner(id)), (None, id));
        }
    }
}
