//! Runs members of Quorate, an etcd-compatible key-value store, inside your program.
//!
//! ```
//! use quorate::{Config, Server};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let folder = tempfile::tempdir()?;
//! let server = Server::start(Config::local(folder.path().join("data")))?;
//! server.ready().await?;
//! println!("other programs connect to {}", server.client_urls()[0]);
//!
//! let client = server.client();
//! client.put("greeting", "hello").await?;
//! let found = client.get("greeting").await?.expect("it was put");
//! assert_eq!(found.value, "hello");
//!
//! server.stop()?;
//! # Ok(())
//! # }
//! ```
//!
//! A process may run any number of members. Each has its own threads, so the futures of this crate work
//! with any executor. The library handles no signal and never ends the process. Its log lines go to the
//! global subscriber of `tracing`, if the program has installed one.
//!
//! Later versions keep the items that are documented here, and may add to them.

#![warn(missing_docs, missing_debug_implementations)]
#![warn(rustdoc::private_intra_doc_links)]

mod client;
mod config;
mod error;
pub mod messages;
mod server;

pub use self::client::{Client, KeyValues, LockGuard, Watch};
pub use self::config::Config;
pub use error::{Error, ErrorKind, Reason};
pub use messages::Request;
pub use server::Server;

#[cfg(doctest)]
#[doc = include_str!("../../../docs/develop/embedding.md")]
struct Manual;
