//! Stores the record of a witness in a bucket or in another cluster. [`replica::witness`] decides
//! what to write.
//!
//! Start with [`Store`]. No error contains a credential, or any content of the store.

mod credentials;
mod etcd;
mod explain;
mod location;
pub mod record;
mod store;

pub use archive::Access;
pub use credentials::certificate_expiry;
pub use explain::{Explanation, explain};
pub use location::Location;
pub use store::{Error, SILENCE_MAX, Store};

/// The body of `POST /quorate/witness`.
#[derive(serde::Serialize, serde::Deserialize)]
#[serde(tag = "command", rename_all = "lowercase")]
pub enum Command {
    Add { url: String },
    Remove,
}
