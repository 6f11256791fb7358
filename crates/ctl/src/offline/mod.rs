//! Tools for a member's files: `etcdutl`, `quorate verify`, `quorate migrate` and `etcdctl backup`.
//!
//! They never connect to a server, and never change the data of a running member.
//!
//! Start with `etcdutl.rs`, which has the table of commands and flags.

pub(crate) mod backend;
pub(crate) mod backup;
mod defrag;
pub(crate) mod etcdutl;
mod hashkv;
pub(crate) mod initial_cluster;
pub(crate) mod migrate;
pub(crate) mod restore;
mod snapshot_file;
mod status;
mod storage_version;
pub(crate) mod verify;

use crate::CommandError;
use crate::print::show;

/// Reads the arguments of a command that etcd does not have. `None`: its help was asked for, and is printed.
fn own_command<T: clap::Parser>(name: &str, args: &[String]) -> Result<Option<T>, CommandError> {
    let named = std::iter::once(name).chain(args.iter().map(String::as_str));
    match T::try_parse_from(named) {
        Ok(given) => Ok(Some(given)),
        Err(error) if !error.use_stderr() => {
            show!("{error}");
            Ok(None)
        }
        Err(error) => {
            let text = error.to_string();
            let text = text.trim_start_matches("error: ").trim_end().to_owned();
            Err(CommandError::from(text).with_code(2))
        }
    }
}
