//! The identity of a client: its address without the port, its user and its certificate.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::prefix::escape;
use crate::table::hash;

/// Longer names are truncated. X.509 has the same limit for a common name.
const NAME_BYTES_MAX: usize = 64;

/// Names are empty if the client has none.
#[derive(Clone, Copy, Debug, Default)]
pub struct Client<'a> {
    /// `None` for a Unix socket.
    pub address: Option<IpAddr>,
    pub user: &'a str,
    pub certificate: &'a str,
}

fn truncated(name: &str) -> &[u8] {
    &name.as_bytes()[..name.len().min(NAME_BYTES_MAX)]
}

impl Client<'_> {
    pub(crate) fn hash(&self, seed: u64) -> u64 {
        let mut state = match self.address {
            Some(IpAddr::V4(address)) => hash(seed, &address.octets()),
            Some(IpAddr::V6(address)) => hash(seed, &address.octets()),
            None => seed,
        };
        state = hash(state, truncated(self.user));
        hash(state, truncated(self.certificate))
    }
}

/// A copy of a [`Client`] that needs no allocation.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoredClient {
    address: Option<IpAddr>,
    /// The user and the certificate, each with its length.
    names: [(u8, [u8; NAME_BYTES_MAX]); 2],
}

impl Default for StoredClient {
    fn default() -> StoredClient {
        StoredClient::new(&Client::default())
    }
}

impl StoredClient {
    pub(crate) fn new(client: &Client<'_>) -> StoredClient {
        let names = [client.user, client.certificate].map(|name| {
            let (name, mut bytes) = (truncated(name), [0; _]);
            bytes[..name.len()].copy_from_slice(name);
            (name.len() as u8, bytes)
        });
        StoredClient {
            address: client.address,
            names,
        }
    }

    pub(crate) fn name(&self) -> ClientName {
        let [user, certificate] = self
            .names
            .map(|(length, bytes)| escape(&bytes[..usize::from(length)]));
        let address = self
            .address
            .map(|address| address.to_canonical().to_string());
        ClientName {
            address: address.unwrap_or_else(|| "unix".to_owned()),
            user,
            certificate,
        }
    }
}

/// A client in a report. Names are escaped like prefixes.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientName {
    pub address: String,
    pub user: String,
    pub certificate: String,
}
