//! The options that should be equal on all members, in a form that can be compared.

use crate::table::{self, Row, Sharing};
use crate::{AutoCompaction, Config};

/// One member's value of such an option. It has no `Debug`, because the value may be secret.
pub struct SharedOption {
    /// Such as `ETCD_BACKUP_URL`.
    pub variable: String,
    /// Spellings with the same effect have the same text. Empty for a secret that is not set.
    pub value: String,
    pub sharing: Sharing,
    /// Whether a new member needs it in its configuration.
    pub is_inherited: bool,
}

/// An unknown variable counts as [`Sharing::PerMember`].
pub fn sharing_of(variable: &str) -> Sharing {
    table::find_variable(variable).map_or(Sharing::PerMember, |row| row.sharing)
}

impl Config {
    /// The options that should be equal on all members.
    pub fn shared_options(&self) -> Vec<SharedOption> {
        let rows = table::rows().filter(|row| row.sharing != Sharing::PerMember);
        rows.map(|row| SharedOption {
            variable: row.env(),
            value: self.normalized(row),
            sharing: row.sharing,
            // `quorate join` has its own default for compaction.
            is_inherited: self.given.is_given(row.name) || row.name.starts_with("auto-compaction"),
        })
        .collect()
    }

    fn normalized(&self, row: &Row) -> String {
        match (row.name, &self.auto_compaction) {
            ("auto-compaction-mode", Some(AutoCompaction::Revision(_))) => "revision".into(),
            ("auto-compaction-mode", _) => "periodic".into(),
            ("auto-compaction-retention", None) => "0".into(),
            ("auto-compaction-retention", Some(AutoCompaction::Revision(count))) => {
                count.to_string()
            }
            ("auto-compaction-retention", Some(AutoCompaction::Periodic(time))) => {
                go::show_elapsed(*time)
            }
            ("quota-backend-bytes", _) => self
                .quota_bytes
                .map_or("-1".into(), |bytes| bytes.to_string()),
            ("bcrypt-cost", _) => self.auth.bcrypt_cost.to_string(),
            _ if row.sharing == Sharing::Secret && !self.given.is_changed(row) => String::new(),
            _ => self.given.value(row.name).to_string(),
        }
    }
}
