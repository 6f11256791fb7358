//! Tests the load generator's clients against servers built on hyper.

#![cfg(target_os = "linux")]

mod http;
mod interop;
