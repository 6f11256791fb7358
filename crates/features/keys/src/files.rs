//! Keys as files: a directory with a file for each key, or one JSON or YAML document.
//!
//! A *name* is a key without the prefix. Names are sorted on disk and merged with the pages of one
//! revision, so memory holds one page of values. `docs/develop/config-files.md` describes the formats.

mod compare;
mod directory;
mod document;
mod export;
mod import;
mod label;
mod patch;
mod source;

pub use compare::{Comparison, Pair, Snapshot};
pub use export::{Destination, Exported};
pub use import::{Action, Import, ImportOptions, Loss, is_same_yaml, yaml_error};
pub use patch::{Patch, PatchStyle};
pub use source::{Placement, Source, Tally, lacks_slash};

/// The largest file of one key. etcd advises against requests above 10 MiB.
pub const VALUE_BYTES_MAX: usize = 32 << 20;
