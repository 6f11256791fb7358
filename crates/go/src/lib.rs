//! Go's syntax, which etcd's flags, texts and stored JSON have.

#![forbid(unsafe_code)]

mod booleans;
mod durations;
mod lists;
mod numbers;
mod quoting;

pub use booleans::read_bool;
pub use durations::{read_duration, show_duration};
pub use lists::read_csv;
pub use numbers::{NumberError, read_int, read_uint};
pub use quoting::quote;
