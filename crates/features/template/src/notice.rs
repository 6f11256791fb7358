//! One problem of a template, in the list of problems and in the log.

use std::cell::RefCell;
use std::path::Path;

use services::problems::{Kind, Problems, Reporter};

use crate::Failure;

const SEE_LOG: &str = "the log of `quorate template` has the details; correct the cause";

pub(crate) struct Notice {
    file: String,
    reporter: Reporter,
    /// The message and the cause that were logged last.
    logged: RefCell<Option<(String, String)>>,
}

impl Notice {
    pub(crate) fn new(problems: &Problems, file: &Path) -> Notice {
        let file = file.display().to_string();
        Notice {
            reporter: problems.reporter(Kind::Template, &file),
            file,
            logged: RefCell::default(),
        }
    }

    /// Only the log gets the output of a command, which may quote a secret of the file.
    pub(crate) fn report(&self, message: &str, failure: &Failure) {
        self.reporter.record(message, &failure.summary(), SEE_LOG);
        let new = (message.to_owned(), failure.to_string());
        if self.logged.borrow().as_ref() != Some(&new) {
            tracing::warn!(file = self.file, error = new.1, "{message}");
            self.logged.replace(Some(new));
        }
    }

    /// Returns whether there was a problem.
    pub(crate) fn clear(&self) -> bool {
        self.logged.take();
        self.reporter.clear()
    }
}
