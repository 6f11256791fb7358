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
    /// Near matches of the keys that a template has missed, with its failure if it has one.
    #[error("{}{hint}", cause.as_ref().map_or_else(String::new, |why| format!("{why}. Note that ")))]
    Hinted {
        cause: Option<Box<Failure>>,
        hint: String,
    },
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

    /// Its text without the output of a command, and without the names of keys that the template
    /// does not have. Any local user can read it.
    pub(crate) fn summary(&self) -> String {
        if let Failure::Hinted { cause, .. } = self {
            let other = || "a key or a prefix resembles another one".to_owned();
            return cause.as_ref().map_or_else(other, |why| why.summary());
        }
        let mut bare = self.clone();
        if let Failure::Check(failed) | Failure::Reload(failed) = &mut bare {
            failed.output.clear();
        }
        bare.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_log_has_a_hint() {
        let cause = Box::new(Failure::Rendering("line 1 fails".to_owned()));
        for cause in [None, Some(cause)] {
            let hint = "see /secret".to_owned();
            let failure = Failure::Hinted { cause, hint };
            assert!(failure.to_string().ends_with("see /secret"));
            assert!(!failure.summary().contains("secret"));
        }
    }
}
