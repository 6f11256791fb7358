//! Finds the servers of a cluster that nobody has listed by hand.
//!
//! Members that found a cluster find each other through it: by the SRV records of a domain ([`srv`]),
//! or through a discovery service, which is another cluster that holds a list under a token
//! ([`v2`], [`v3`]). Proxies and tools find the members.
//!
//! It knows no member from inside: names and URLs come in, names and URLs go out. It writes no file.
//!
//! Start with [`registry::join`], which both kinds of service share.

mod http;
pub mod registry;
pub mod srv;
pub mod v2;
pub mod v3;
