//! Administers this machine: its member or agent, their files, and their services.
//!
//! `install`, `init`, `join`, `rejoin`, `recover`, `leave` and `clean` are built from these parts.
//! Other commands use them to find the local member's options and certificates.
//!
//! Start with [`member::LocalMember`] for a member that exists, and with [`setup`] for a new one.

pub(crate) mod address;
pub(crate) mod agent;
pub(crate) mod connection;
pub(crate) mod contact;
pub(crate) mod contents;
pub(crate) mod error;
pub(crate) mod installation;
pub(crate) mod member;
pub(crate) mod membership;
pub(crate) mod new_data;
pub(crate) mod peers;
pub(crate) mod setup;
pub(crate) mod surroundings;
pub(crate) mod templates;
pub(crate) mod unit;
pub(crate) mod user;

use client::Url;

pub(crate) fn texts(urls: &[Url]) -> Vec<String> {
    urls.iter().map(ToString::to_string).collect()
}
