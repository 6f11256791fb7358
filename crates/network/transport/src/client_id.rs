//! Who counts as one client, wherever something scarce is shared fairly.

use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::LazyLock;

use crate::Caller;
use crate::listen::Remote;

/// Makes numbers of names, which may be long. No client can aim at the number of another one.
static NAMES: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A client, from the widest circle to the narrowest. The clients behind a proxy share a network and
/// a connection, and a user may have many connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientId {
    pub network: Network,
    pub user: u64,
    pub connection: u64,
}

impl ClientId {
    /// The client of a connection. Without a user, each connection counts as one.
    pub fn of(caller: &Caller, user: Option<&str>) -> ClientId {
        let connection = std::ptr::from_ref(caller).addr() as u64;
        ClientId {
            network: Network::of_remote(&caller.remote),
            user: user.map_or(connection, |user| NAMES.hash_one(user)),
            connection,
        }
    }

    /// A client that only claims to be `user`, on any of its connections.
    pub fn claimed(remote: &Remote, user: &str) -> ClientId {
        ClientId {
            network: Network::of_remote(remote),
            user: NAMES.hash_one(user),
            connection: 0,
        }
    }
}

/// Addresses that one machine or household has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Network {
    /// An IPv4 address, or an IPv6 /64: a client chooses the rest of that freely.
    Address(IpAddr),
    /// All clients of Unix sockets.
    Local,
}

impl Network {
    pub fn of(address: Option<IpAddr>) -> Network {
        match address.map(|address| address.to_canonical()) {
            Some(IpAddr::V6(address)) => {
                let network = address.to_bits() & !u128::from(u64::MAX);
                Network::Address(Ipv6Addr::from_bits(network).into())
            }
            Some(address) => Network::Address(address),
            None => Network::Local,
        }
    }

    pub(crate) fn of_remote(remote: &Remote) -> Network {
        Network::of(remote.address.map(|address| address.ip()))
    }
}
