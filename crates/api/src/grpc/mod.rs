//! The rules of gRPC, and the services that belong to gRPC itself.

pub mod health;
pub mod reflection;
pub mod serve;
