//! gRPC on the wire: framing, compression, metadata and status. Does not know any service.
//!
//! Start with [`frame::Messages`] for requests and [`body::Body`] for responses.

pub mod body;
pub mod compression;
pub mod frame;
pub mod metadata;
pub mod refusals;
pub mod status;
mod wire_type_mismatch;
