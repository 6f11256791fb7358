//! The lines of a salvage's report. Each key that [`Report::covers`] is named, or matches a rule.

use migrate::{Finding, Report, Unreadable};
use prost::Message as _;
use proto::mvccpb::KeyValue;
use state::ReadView;
use storage::wal::LogEnd;

const MAY_DIFFER: &str = "may be missing, outdated, or present although deleted";

/// The few lines that concern many keys, or none. `revision` is that of the salvaged data.
pub(super) fn rules(report: &Report, revision: i64) -> Vec<String> {
    let mut lines = Vec::new();
    if let Some(before) = report.unverified_before {
        lines.push(format!(
            "DOUBT    every key whose mod_revision is below {before}, and every key that the file \
             lacks: such keys {MAY_DIFFER}"
        ));
    }

    if let Some(after) = report.uncommitted_after {
        lines.push(format!(
            "DOUBT    the last requests, after revision {after}, are applied although the cluster \
             may never have committed them; they may also have changed users and v2 keys"
        ));
    } else if let Some(after) = report.renumbered_after {
        lines.push(format!(
            "DOUBT    the revisions after {after} may differ from those that clients have seen"
        ));
    }
    if let Some(after) = report.guessed_after {
        lines.push(format!(
            "DOUBT    the history after revision {after} may have other changes than clients have seen"
        ));
    }

    let writes = format!("any writes after revision {revision}, also of leases, users and v2 keys");
    match &report.log {
        LogEnd::Corrupt(why) => lines.push(format!("LOST     {writes}: {why}")),
        LogEnd::Unproven(why) => lines.push(format!(
            "DOUBT    {writes}: {why}; that can be the true end of the log, or corruption"
        )),
        LogEnd::Intact if report.is_empty() => lines.push(format!(
            "Every write up to revision {revision}, where the log ends, is saved. If a client has \
             seen a later revision, the end of the log was removed without a trace."
        )),
        LogEnd::Intact => lines.push(format!(
            "The log ends at revision {revision}. If a client has seen a later revision, the end of \
             the log may have been removed without a trace."
        )),
    }
    lines
}

/// A line for each unreadable range, lost value, and key or lease in doubt.
pub(super) fn list(report: &Report, view: &ReadView) -> Vec<String> {
    let values = report.values.iter().map(|(key, revision)| {
        let saved = view.get(key, view.revision()).ok().flatten();
        let saved = saved.and_then(|kv| KeyValue::decode(kv).ok());
        let now = if report.keys.get(key) == Some(&Finding::ValueLost) {
            "the key is not in the file"
        } else if report.covers(key, saved.as_ref()) {
            "its current state is in doubt"
        } else if saved.is_some() {
            "its current value is saved"
        } else {
            "the key was deleted later"
        };
        let key = key.escape_ascii();
        format!("LOST     the value of \"{key}\" at revision {revision}; {now}")
    });

    let keys = report.keys.iter().filter_map(|(key, finding)| {
        let what = match finding {
            Finding::ValueLost => return None,
            Finding::LeaseEnded => "is not in the file, because its last known lease has ended",
            Finding::Uncertain => MAY_DIFFER,
            Finding::Recounted => {
                "has the right value, but its version and create_revision may differ"
            }
        };
        Some(format!("DOUBT    \"{}\" {what}", key.escape_ascii()))
    });

    let leases = (report.leases.iter())
        .map(|id| format!("DOUBT    lease {id:016x} may be missing, or present although revoked"));
    let ranges = report.unreadable.iter().map(unreadable);
    ranges.chain(values).chain(keys).chain(leases).collect()
}

fn unreadable(lost: &Unreadable) -> String {
    let after = (lost.after).map_or("the start".to_owned(), |at| format!("revision {}", at.main));
    let before = (lost.before).map_or("the log".to_owned(), |at| format!("revision {}", at.main));
    format!(
        "LOST     changes to unknown keys between {after} and {before} (bytes {} to {} of {})",
        lost.bytes.start,
        lost.bytes.end,
        lost.file.display()
    )
}
