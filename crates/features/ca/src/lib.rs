//! The certificate authorities of a cluster that `quorate init` has created.
//!
//! [`Authority`] has the CA keys. Each member keeps it in its [`Dir`] and renews its own
//! certificates from it, so renewal needs no other member. The [`registry`] of join tokens and
//! client certificates has no secrets, and is replicated. [`agent`] has the rules for application
//! hosts, and [`protocol`] the messages.
//!
//! Times are seconds since 1970, and are passed in. Decision 0020 has the reasons.

pub mod agent;
mod authority;
mod dir;
pub mod protocol;
pub mod registry;
mod token;
pub mod usage;

use std::path::PathBuf;
use std::time::SystemTime;

use aws_lc_rs::digest::{SHA256, digest};

pub use authority::{Authority, Ca, Departures, Issued, Key, Subject, Version};
pub use dir::{Binding, ClientFiles, Dir, Holder, is_host, write_file};
pub use token::{Token, TokenError, TokenKind};

/// Seconds of a day.
pub const DAY: u64 = 24 * 3600;

/// A failure to issue or store a certificate.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot read {}: {}", .0.display(), .1)]
    Read(PathBuf, std::io::Error),
    #[error("cannot write {}: {}", .0.display(), .1)]
    Write(PathBuf, std::io::Error),
    #[error("{} is corrupt ({}); copy it from another member", .0.display(), .1)]
    Corrupt(PathBuf, String),
    #[error("cannot issue a certificate: {0}")]
    Issue(#[from] rcgen::Error),
}

impl From<Error> for String {
    fn from(why: Error) -> String {
        why.to_string()
    }
}

/// The time of this machine.
pub fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |d| d.as_secs())
}

/// The SHA-256 of `bytes`, in hexadecimal.
pub fn fingerprint(bytes: impl AsRef<[u8]>) -> String {
    hex(digest(&SHA256, bytes.as_ref()).as_ref())
}

/// 128 random bits, in hexadecimal.
pub fn secret() -> String {
    hex(&random())
}

/// Lower case, two digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Skips what is not hexadecimal.
fn unhex(text: &str) -> Vec<u8> {
    let byte = |pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
    text.as_bytes().chunks(2).filter_map(byte).collect()
}

fn random() -> [u8; 16] {
    let mut bytes = [0; 16];
    aws_lc_rs::rand::fill(&mut bytes).expect("the kernel provides random bytes");
    bytes
}
