//! Certificates, without files, sockets or a clock. [`x509`] parses and verifies them.

#![forbid(unsafe_code)]

pub mod x509;
