//! Building blocks of all command-line tools: [`flags`], the parser ([`command_line`]), help in the
//! format of etcd's tools ([`usage`]), [`output`] and [`CommandError`]. It defines no command.

pub mod command_line;
pub mod completion;
mod error;
pub mod flags;
pub mod memory;
pub mod output;
mod progress;
pub mod terminal;
pub mod usage;

pub use error::{
    CommandError, EXIT_BAD_ARGS, EXIT_BAD_CONNECTION, EXIT_BAD_FEATURE, EXIT_INTERRUPTED, end,
    path_error, warn_unreachable,
};
pub use output::harmless;
pub use progress::Progress;
