//! Connections to other members for the rest of the server: message queues, requests, dialling.
//!
//! The connections and streams of the peer protocol are in `peer`. Start with
//! [`queues::PeerQueues`] and [`requests::PeerClient`].

pub mod codec;
pub mod dial;
pub mod metrics;
pub mod queues;
pub mod requests;

use http::HeaderName;

/// Header with the id of the sender's cluster.
pub const CLUSTER_ID: HeaderName = HeaderName::from_static("x-etcd-cluster-id");
