//! Go's syntax, which etcd's flags, texts and stored JSON have: durations, truth values, numbers,
//! lists, `%q`, JSON strings, times, URL escapes and forms. Errors have Go's texts.
//!
//! Every function depends on its arguments alone, so `state` may use them. The bytes that [`json`]
//! and [`rfc3339`] write are stored and hashed, and must not change.

#![forbid(unsafe_code)]

mod booleans;
mod durations;
pub mod json;
mod lists;
mod mime;
mod numbers;
mod quoting;
pub mod rfc3339;
#[cfg(test)]
mod tests;
pub mod url;

pub use booleans::{parse_bool, read_bool};
pub use durations::{read_duration, read_duration_with_days, show_duration, show_elapsed};
pub use lists::read_csv;
pub use mime::media_type;
pub use numbers::{NumberError, parse_int, parse_uint, read_int, read_uint};
pub use quoting::{quote, unquote};
