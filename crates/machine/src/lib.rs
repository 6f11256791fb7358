//! Operating system services for members and tools: [`memory`] and its limit, the limit on
//! [`open_files`], the [`service_manager`], the [`user`] of a thread, and a small [`text_file`].
#![deny(unsafe_code)]

pub mod memory;
pub mod open_files;
pub mod service_manager;
pub mod text_file;
pub mod user;
