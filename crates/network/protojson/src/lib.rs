//! Converts between protobuf messages and the JSON of etcd's gateway, driven by [`proto::schema`].
//!
//! [`scan`] finds the end of a request, [`read`] converts it, and [`mod@write`] converts the response.
//! Source: grpc-gateway v2.29, `runtime`.

#![forbid(unsafe_code)]

pub mod read;
pub mod scan;
pub mod write;

/// Appends a JSON string, escaped as etcd's gateway does.
pub fn write_string(out: &mut Vec<u8>, text: &[u8]) {
    go::json::Encoder::Legacy.write_string(out, text);
}
