//! The commands of the `quorate` program.
//!
//! Start with `table.rs`. Dispatch, help, suggestions, completion, man pages and `docs/reference/cli.md` are
//! all derived from its rows. Each command is a module that defines its row.
//!
//! A command names nothing of another command but its row. Code that several commands need has a
//! module of its own: `local` administers this machine, and `repository` reads backups.

mod admin;
mod agent;
mod backup;
mod cert;
mod changes;
mod check_config;
mod clean;
mod completion;
mod console;
mod daemon;
mod dispatch;
mod etcd_tools;
mod gateway;
mod grpc_proxy;
mod help;
mod host;
mod init;
mod install;
mod join;
mod keys;
mod leave;
mod local;
mod man;
mod migrate;
mod page;
mod parse;
mod recover;
mod rejoin;
mod repository;
mod runtime;
mod scratch;
mod server;
mod service;
mod settings;
mod shared_flags;
mod signals;
mod snapshot_file;
mod status;
mod table;
mod template;
mod terminal;
#[cfg(test)]
mod tests;
mod times;
mod token;
mod top;
mod top_tables;
mod trial;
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
