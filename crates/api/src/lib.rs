//! What clients may ask of a member, over gRPC and plain HTTP.
//!
//! It decodes and checks a request, admits it, passes it to `member`, and encodes the result. It
//! starts no thread of the member and opens no port.
//!
//! Start with [`service`] for the way of a request, `invoke` for the checks of every call, and
//! `route` for the function behind each method.

mod access;
mod admission;
mod call;
mod grpc;
pub mod heap;
mod http;
mod invoke;
mod leadership;
mod local_client;
mod observe;
mod route;
pub mod service;
mod services;
pub mod shard;
mod users;
