//! Reads what members and tools both need from their machine: [`memory`] and its limit, and a small
//! [`text_file`].
#![forbid(unsafe_code)]

pub mod memory;
pub mod text_file;
