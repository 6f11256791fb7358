//! gRPC on the wire: framing, compression, metadata and status. Does not know any service.
//!
//! Start with [`frame::Messages`] for requests and [`body::Body`] for responses.

pub mod body;
pub mod compression;
pub mod frame;
pub mod metadata;
mod mismatched;
pub mod refusals;
pub mod status;
