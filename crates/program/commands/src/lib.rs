//! The commands of the `quorate` program.
//!
//! Start with `table.rs`. Dispatch, help, suggestions, completion, man pages and `docs/reference/cli.md` are
//! all derived from its rows. Each command is a module that defines its row.

#![warn(unreachable_pub)]

mod admin;
mod agent;
mod backup;
mod cert;
mod changes;
mod check_config;
mod clean;
mod completion;
mod console;
mod dispatch;
mod etcd_tools;
mod gateway;
mod grpc_proxy;
mod help;
mod init;
mod install;
mod join;
mod keys;
mod leave;
mod man;
mod migrate;
mod parse;
mod recover;
mod rejoin;
mod runtime;
mod server;
mod service;
mod settings;
mod setup;
mod signals;
mod status;
mod table;
mod template;
#[cfg(test)]
mod tests;
mod token;
mod top;
mod trial;
mod unit;
mod units;
mod verify;
mod version;
mod witness;

pub use dispatch::run;
pub use signals::ignore_unused as ignore_unused_signals;

/// Controls of the program's allocator, for long-running commands.
#[derive(Clone, Copy)]
pub struct Allocator {
    /// Disables transparent huge pages.
    pub use_small_pages: fn(),
    /// Starts returning idle memory to the system. The argument is the configured memory limit.
    pub return_memory_at_rest: fn(Option<u64>),
}
