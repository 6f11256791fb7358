//! Tests the commands that work on files.

mod hostile_rows;
mod restore;
