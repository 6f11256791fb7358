//! The certificate service of a cluster from `quorate init`. See decisions 0020 and 0029.
//!
//! Its parts belong to different layers, because [`Member`](crate::Member) holds one of them, and the
//! others use the member. From top to bottom:
//!
//! - [`enrollment`] serves the connections of joining members and of agents.
//! - [`service`] issues, renews and revokes certificates, and rotates the CAs.
//! - `revocations` puts the applied revocations into effect.
//! - [`managed`] has the CAs and the certificate files.

pub mod enrollment;
pub mod managed;
pub(crate) mod revocations;
pub mod service;
