//! The options of `--initial-cluster-state=auto`.

use std::path::PathBuf;

use crate::effective::path;
use crate::given::Given;

/// The options as they were given. The startup checks validate them.
#[derive(Clone, Debug)]
pub struct Auto {
    pub is_enabled: bool,
    /// Whether empty founders restore the newest backup.
    pub restores: bool,
    pub identity_file: Option<PathBuf>,
    /// The StatefulSet whose replicas are the members. Empty: none.
    pub statefulset: String,
    pub service_account_dir: PathBuf,
}

impl Auto {
    pub(crate) fn new(given: &Given) -> Auto {
        Auto {
            is_enabled: given.text("initial-cluster-state") == "auto",
            restores: given.flag("auto-restore"),
            identity_file: path(given, "auto-restore-identity-file"),
            statefulset: given.text("kubernetes-statefulset"),
            service_account_dir: given.text("kubernetes-service-account-dir").into(),
        }
    }
}
