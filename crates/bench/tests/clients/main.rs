//! Tests the load generator's clients against servers built on hyper.

mod http;
mod interop;
