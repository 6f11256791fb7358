//! Reads YAML with libyaml, of which etcd's parser is a port.
//!
//! [`read_documents`] returns a file as JSON values, [`parse`] returns a tree with positions, and
//! [`Parser`] streams the events of a file that may not fit into memory.

mod document;
mod events;
mod messages;
mod plain;

pub use document::{Content, Entry, Limits, Node, Scalar, ScalarType, parse, parse_untyped};
pub use events::{Event, Invalid, Kind, Parser, Position, Problem};
pub use messages::{not_yaml, strange_in_line};
pub use plain::{fields_of, read_documents, read_trees};
