//! `quorate top`: the busiest clients and prefixes, and space by prefix.

pub(crate) mod render;
