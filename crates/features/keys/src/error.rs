//! Errors of plans, exports and imports.

use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use crate::diff::printable;
use crate::plan::Rejection;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Cluster(#[from] client::Error),
    #[error("cannot {action} {}: {source}", show_path(.path))]
    File {
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    #[error("cannot use a temporary file: {0}; set TMPDIR to another directory")]
    Temporary(io::Error),
    #[error("there are too many keys for the memory limit; select fewer, or use the command")]
    TooLarge,
    /// The user's file or directory is unsuitable.
    #[error("{}: {problem}", show_path(.path))]
    Invalid { path: PathBuf, problem: String },
    #[error("cannot change {} because {reason}", printable(.key))]
    Rejected { key: Bytes, reason: Rejection },
}

impl Error {
    pub(crate) fn invalid(path: &Path, problem: impl Into<String>) -> Error {
        Error::Invalid {
            path: path.to_owned(),
            problem: problem.into(),
        }
    }

    /// An export would destroy something that it has not written.
    pub(crate) fn not_replaced(path: &Path, problem: &str) -> Error {
        let remedy = "Nothing was changed; move it away, or export to another path";
        Error::invalid(path, format!("{problem}. {remedy}"))
    }

    /// For `map_err`.
    pub(crate) fn file(action: &'static str, path: &Path) -> impl Fn(io::Error) -> Error + Copy {
        move |source| Error::File {
            action,
            path: path.to_owned(),
            source,
        }
    }
}

/// Makes a path safe to print.
pub fn show_path(path: &Path) -> String {
    printable(path.as_os_str().as_bytes())
}
