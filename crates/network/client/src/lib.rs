//! Calls etcd servers: gRPC over HTTP/2 for the v3 API, HTTP/1 for the v2 API.
//!
//! The tools, discovery, the gRPC proxy and the server use it. It knows endpoints, certificates, tokens,
//! time limits and which calls may be repeated. It never prints, and it knows no member: everything it
//! learns, it learns from servers.
//!
//! Start with [`Channel::call_until`] for v3 and [`http1::Http::send`] for v2.

mod address;
mod advertised;
mod body;
mod channel;
pub mod concurrency;
mod connection;
pub mod cost;
mod endpoint;
pub mod endpoints_file;
mod error;
pub mod failover;
pub mod http1;
mod identify;
pub mod lease;
mod link;
pub mod pages;
mod preface;
mod relay;
mod stream;
mod typed;
pub mod watch;

pub use advertised::{Vantage, dialable};
pub use channel::{Channel, Credentials, Options};
pub use endpoint::{Connections, Endpoint, shuffle};
pub use error::Error;
pub use relay::{Relay, Relayed};
pub use stream::{Sender, Stream};
pub use transport::BoxFuture;
/// Certificates and rules for TLS.
pub use transport::tls::ToolOptions as TlsOptions;
/// URLs as etcd accepts them.
pub use transport::url::Url;
pub use typed::{Client, Request, as_range, messages};
