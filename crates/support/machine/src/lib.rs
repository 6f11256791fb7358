//! Operating system services for members and tools.
//!
//! The public functions exist on every platform. Their platform-specific parts are in `os`;
//! `docs/deploy/platforms.md` lists the differences that users see.

pub mod allocator_trim;
pub mod atomic_file;
pub mod executable;
pub mod host;
pub mod kernel;
pub mod memory;
pub mod mounts;
pub mod network;
pub mod open_files;
mod os;
pub mod process;
pub mod service_manager;
pub mod shares;
pub mod signals;
pub mod text_file;
pub mod user;
