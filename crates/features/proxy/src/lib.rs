//! Programs that stand between clients and servers: the TCP gateway (`quorate gateway start`), the
//! gRPC proxy (`quorate grpc-proxy start`) and the proxy for the v2 API (`--proxy on`).
//!
//! A proxy has no member and no data. It finds the servers, passes requests on, and goes on without
//! those that fail.
//!
//! Start with [`gateway::run`], [`grpc::run`] and [`v2::run`].

mod bypass;
pub mod gateway;
pub mod grpc;
mod srv;
pub mod v2;
