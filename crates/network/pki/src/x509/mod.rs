//! Reads certificates and verifies their chains by the rules of Go, which are those of etcd.
//!
//! webpki, the verifier of rustls, has the rules of browsers. It refuses much that private
//! authorities issue (version 1, `CA:TRUE` in a server's certificate, `anyExtendedKeyUsage`), and it
//! ignores the limits that a root states for itself. So only the cryptography is the library's.
//!
//! Nothing here reads a file or a clock. Start with [`Certificate::parse`] and [`verify`]. Errors
//! have Go's texts. Source: Go 1.26, `crypto/x509`.

mod certificate;
mod chain;
mod constraints;
mod der;
mod extensions;
mod policy;
mod signature;

pub use certificate::Certificate;
pub use chain::{Invalid, Options, Roots, Usage, check_alone, verify};
