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
mod left_out;
mod limits;
mod patch;
mod source;

pub use compare::{Comparison, Pair, Snapshot};
pub use export::{Destination, Exported};
pub use import::{Action, Checks, Import, ImportOptions, Loss, is_same_yaml, yaml_error};
pub use limits::VALUE_BYTES_MAX;
pub use patch::{Patch, PatchStyle};
pub use source::{Placement, Source, Tally, lacks_slash};
