//! The reasons why a file was not brought up to date.

use std::io;
use std::path::{Path, PathBuf};

use services::selection::Unavailable;

/// Its text may quote stored values, so escape it for a terminal.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// No change in the cluster can repair it.
    #[error("{0}")]
    InvalidSource(String),
    #[error(transparent)]
    Cluster(#[from] Unavailable),
    #[error("{0}")]
    Rendering(String),
    #[error("cannot {action} {}: {error}", path.display())]
    File {
        action: &'static str,
        path: PathBuf,
        error: io::Error,
    },
    #[error("the check command {0}")]
    Check(String),
    #[error("the reload command {0}")]
    Reload(String),
}

impl Failure {
    /// An argument for `map_err`.
    pub(crate) fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
        let path = path.to_owned();
        move |error| Failure::File {
            action,
            path,
            error,
        }
    }
}
