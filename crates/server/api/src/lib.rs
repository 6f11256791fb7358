//! The client API of a member, over gRPC and plain HTTP.
//!
//! It decodes and checks a request, admits it, passes it to `member`, and encodes the result. It
//! starts no thread of the member and opens no port.
//!
//! Start with `service` for the path of a request, `invoke` for the checks of every call, `route`
//! for the handler of each method, `http::routes` for plain HTTP, and `admission` for all limits on
//! clients.

mod access;
mod admission;
mod call;
mod grpc;
pub mod heap;
mod http;
mod invoke;
mod leadership;
mod local_client;
mod message;
mod observe;
mod restriction;
mod route;
mod service;
mod services;
mod settings;
mod shard;
mod startup;
mod users;

pub use observe::traces::Traces;
pub use service::Api;
pub use settings::Settings;
