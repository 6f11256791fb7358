//! The server of a member: connections, protocols, configuration, metrics, and the threads.
//!
//! With `transport`, this crate has all clocks, randomness, sockets and threads of a
//! member. It makes no decision that the cluster must agree on, and knows no format on
//! disk. It decodes and checks a request, passes it to `replica`, and encodes the result.
//!
//! Start with [`run::run`] for the life of a member, with [`threads`] for the work of each thread,
//! and with [`grpc::route`] for the handler of each request.

pub mod calls;
pub mod cluster;
pub mod config;
pub mod grpc;
pub mod heap;
pub mod http;
pub mod links;
pub mod member;
pub mod metrics;
pub mod peer;
pub mod reserves;
pub mod run;
pub mod service;
pub mod signals;
pub mod threads;
