//! Finds the obstacles to a migration that a client can see.

use std::collections::BTreeSet;

use migrate::DISTRIBUTIONS;
use state::version::Version;
use state::{Params, ReadView};

use crate::follow::Survey;

pub(crate) fn of(survey: &Survey, copy: &ReadView) -> Vec<String> {
    let mut blockers = BTreeSet::new();
    for why in &survey.unavailable {
        blockers.insert(format!("a member is unavailable: {why}"));
    }
    for status in &survey.statuses {
        let name = &status.version;
        match Version::parse(name).map(Version::minor_only) {
            Some(version) if version > Params::default().version => {
                blockers.insert(format!("etcd {name} is newer than this release supports"));
            }
            Some(version) if version < Version::new(3, 4, 0) => {
                blockers.insert(format!(
                    "etcd {name} migrates only with all members stopped"
                ));
            }
            _ => {}
        }
        if status
            .downgrade_info
            .as_ref()
            .is_some_and(|info| info.enabled)
        {
            blockers.insert("a downgrade is in progress; finish or cancel it".to_owned());
        }
        for error in &status.errors {
            blockers.insert(format!(
                "the cluster reports {}; see `quorate status`",
                error.trim()
            ));
        }
    }
    for (name, prefix) in DISTRIBUTIONS {
        let end = [prefix.as_bytes(), &[0xff]].concat();
        if copy
            .count(prefix.as_bytes(), &end, 0)
            .is_ok_and(|count| count > 0)
        {
            blockers.insert(format!(
                "the keys under {prefix} suggest {name}, whose built-in etcd must not be migrated"
            ));
        }
    }
    blockers.into_iter().collect()
}
