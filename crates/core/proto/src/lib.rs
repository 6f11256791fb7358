//! The protocol of etcd 3.7: all messages in requests, between peers and in log files, the service
//! methods, and the error texts.
//!
//! The messages in `generated/` are compiled from `protos/*.proto`, by a test that also checks that
//! they are current. Field numbers and enum values are etcd's and never change.
//! Names follow etcd's in Rust spelling (`ID` is `id`, `peerURLs` is `peer_ur_ls`).
//! All `bytes` fields are [`bytes::Bytes`]: when decoded from `Bytes` they share the input. Fields
//! are written in ascending order of their numbers, and proto3 fields with value 0 are left out, so
//! stored records are byte-identical to etcd's.
//!
//! In the proto2 messages ([`raftpb`], [`walpb`], [`snappb`], [`etcdserverpb::Request`] and
//! [`etcdserverpb::Metadata`]) fields are `Option`s. Their getters (`entry.term()`) return 0 for an
//! absent field, as in etcd. Never distinguish an absent field from 0: up to 3.6 etcd writes zeros,
//! from 3.7 on it leaves them out. The only exceptions are `prev_exist` and `refresh` of a v2
//! request, where absent has its own meaning.
//!
//! This crate only defines messages and texts. It never checks, orders or applies a request, and it
//! has no transport.
//!
//! Start with [`etcdserverpb::InternalRaftRequest`] for the content of raft entries, and with
//! [`methods`] and [`error`] for the interface to clients.
//!
//! Decoding rejects messages nested more than 100 deep (see [`nested`] for transactions), strings that are not UTF-8, and truncated
//! or mistyped fields. It skips unknown fields. `Debug` output never contains passwords, password
//! hashes or tokens.
#![forbid(unsafe_code)]

mod debug;
pub mod descriptors;
pub mod error;
pub mod growth;
pub mod methods;
pub mod nested;
pub mod routes;
pub mod schema;

/// Declares modules of generated code.
macro_rules! generated {
    ($($(#[$doc:meta])* $name:ident = $package:literal;)*) => {$(
        $(#[$doc])*
        #[allow(missing_docs, clippy::all)]
        pub mod $name {
            include!(concat!("generated/", $package, ".rs"));
        }
    )*};
}

generated! {
    /// The client API, the payload of raft entries, and the remains of v2.
    etcdserverpb = "etcdserverpb";
    /// Stored key versions and watch events.
    mvccpb = "mvccpb";
    /// Stored users and roles.
    authpb = "authpb";
    /// Changes of members and versions in raft entries.
    membershippb = "membershippb";
    /// The stored lease record and lease queries between members.
    leasepb = "leasepb";
    /// Raft messages, entries and configuration changes.
    raftpb = "raftpb";
    /// Records of etcd's write-ahead log files.
    walpb = "walpb";
    /// Envelope of etcd's snapshot files.
    snappb = "snappb";
    /// The lock service.
    v3lockpb = "v3lockpb";
    /// The election service.
    v3electionpb = "v3electionpb";
    /// The calls of agents, which etcd does not have.
    quoratepb = "quoratepb";
}

/// The standard gRPC services.
pub mod grpc {
    /// The health service.
    pub mod health {
        generated! {
            /// Version 1, the only one.
            v1 = "grpc.health.v1";
        }
    }

    /// The reflection service.
    pub mod reflection {
        generated! {
            /// Version 1. The older one has the same messages.
            v1 = "grpc.reflection.v1";
        }
    }
}
