//! One module per platform, each with the same functions. Their public callers document them.
//!
//! `macos` is `portable` plus a few queries of the kernel. `portable` also runs on Linux: in this
//! crate's tests, and in the whole program with the feature `portable`.

#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
pub(crate) use linux::*;

#[cfg(target_os = "macos")]
mod macos;
#[cfg(target_os = "macos")]
pub(crate) use macos::*;

#[cfg(any(test, feature = "portable", not(target_os = "linux")))]
#[allow(dead_code, reason = "each platform replaces some of its functions")]
mod portable;
#[cfg(all(
    any(feature = "portable", not(target_os = "linux")),
    not(target_os = "macos")
))]
pub(crate) use portable::*;

#[cfg(target_os = "linux")]
pub(crate) mod seccomp;

#[cfg(test)]
mod tests;
