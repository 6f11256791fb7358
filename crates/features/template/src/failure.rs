//! The reasons why a file was not brought up to date.

use std::io;
use std::path::{Path, PathBuf};

use services::selection::Unavailable;

use crate::process::Failed;

/// Its text may quote stored values, so escape it for a terminal.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Cluster(#[from] Unavailable),
    #[error("{0}")]
    Rendering(String),
    #[error("cannot {action} {}: {error}", path.display())]
    File {
        action: &'static str,
        path: PathBuf,
        error: String,
    },
    #[error("the check command {0}")]
    Check(Failed),
    #[error("the check command reads the live file; let it read \"$STAGED_FILE\"")]
    LiveCheck,
    #[error("the reload command {0}")]
    Reload(Failed),
}

impl Failure {
    /// An argument for `map_err`.
    pub(crate) fn file(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Failure {
        let path = path.to_owned();
        move |error| Failure::File {
            action,
            path,
            error: error.to_string(),
        }
    }

    /// Its text without the output of a command.
    pub(crate) fn summary(&self) -> String {
        let mut bare = self.clone();
        if let Failure::Check(failed) | Failure::Reload(failed) = &mut bare {
            failed.output.clear();
        }
        bare.to_string()
    }
}
