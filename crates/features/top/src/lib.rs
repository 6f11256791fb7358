//! Attributes load and space to clients and key prefixes, for `quorate top` and the console.

#![forbid(unsafe_code)]

mod prefix;
mod rows;
mod space;

pub use prefix::{Api, Label, Scope};
pub use space::{Space, SpaceRow, space};
