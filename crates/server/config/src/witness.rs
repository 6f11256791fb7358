//! A member's own options for its cluster's witness.

use std::path::PathBuf;

use crate::effective::path;
use crate::given::Given;

/// The options as they were given. The witness's URL is replicated instead.
#[derive(Clone, Debug)]
pub struct Witness {
    pub credentials_file: Option<PathBuf>,
    pub uses_metadata: bool,
    pub allows_cold_start: bool,
}

impl Witness {
    pub(crate) fn new(given: &Given) -> Witness {
        Witness {
            credentials_file: path(given, "witness-credentials-file"),
            uses_metadata: given.flag("witness-use-metadata"),
            allows_cold_start: given.flag("witness-cold-start"),
        }
    }
}
