//! Prints a history in the style of `git log -p`.

use ::keys::diff::{printable, unified};
use backup::key_history::{Change, ChangeKind, Entry, KeyHistory, Query, Revisions, Version};
use cli::say;

use crate::table::Invocation;
use crate::times;

/// The flags that lead an undo to the same cluster and backups. Secrets are not among them.
const INHERITED_FLAGS: [&str; 15] = [
    "from",
    "identity",
    "credentials-file",
    "use-metadata",
    "dir",
    "endpoints",
    "discovery-srv",
    "discovery-srv-name",
    "insecure-discovery",
    "insecure-transport",
    "insecure-skip-tls-verify",
    "cacert",
    "cert",
    "key",
    "user",
];

/// Joins the words of an undo command, and the flags that it needs from this command line.
pub(super) fn command(call: &Invocation<'_>, words: &[String]) -> String {
    let mut words = words.to_vec();
    for flag in INHERITED_FLAGS {
        // The undo reads variables and defaults itself, and a variable conflicts with its flag.
        for value in call.line.typed_values(flag) {
            let value = value.to_string_lossy();
            let value = match value.split_once(':') {
                Some((name, _password)) if flag == "user" => name,
                _ => &value,
            };
            words.push(format!("--{flag}={value}"));
        }
    }
    health::shell_join(&words)
}

pub(super) fn history(
    history: &KeyHistory,
    query: &Query,
    hint: Option<String>,
    command: &dyn Fn(&[String]) -> String,
) {
    // All gaps precede the compaction, and all revisions that were not searched follow it.
    let skipped = history
        .not_searched
        .iter()
        .map(|run| (run, "not searched:"));
    let gaps = history.gaps.iter();
    let gaps = gaps.map(|run| (run, "gap: there is no complete record of"));
    let mut gaps = skipped.chain(gaps).peekable();
    for entry in &history.entries {
        while let Some(next) = gaps.next_if(|(run, _)| *run.end() >= entry.revision) {
            gap(next);
        }
        revision(entry);
    }
    gaps.for_each(gap);

    if history.entries.is_empty() {
        let key = go::quote(&query.key);
        let is_skipped = !history.not_searched.is_empty();
        let starts_in_gap = history.gaps.iter().any(|gap| gap.contains(&query.revision));
        if is_skipped && query.is_prefix {
            say!("The search for {key} is incomplete. Without --prefix, it can follow one key.");
        } else if is_skipped {
            say!("The search for {key} is incomplete, and has found nothing so far.");
        } else if starts_in_gap {
            say!(
                "The changes of {key} up to revision {} are unknown.",
                query.revision
            );
        } else if query.is_prefix {
            say!("No changes were found for the prefix {key}.");
        } else {
            say!("No changes were found for the key {key}; --prefix includes the keys below it.");
        }
    }
    if let Some(next) = history.next_revision {
        say!("For earlier changes, add --revision {next}.");
    }
    if let Some(hint) = hint {
        say!("{hint}");
    }

    let Some(newest) = history.entries.first() else {
        return;
    };
    let revision = newest.revision;
    match history.undo(newest) {
        Ok(words) => {
            say!("To revert revision {revision}, and any later changes of the same keys:");
            say!("  {}", command(&words));
        }
        Err(why) => say!("Revision {revision} has no undo command: {why}."),
    }
}

fn gap((run, label): (&Revisions, &str)) {
    let revisions = match (run.start(), run.end()) {
        (first, last) if first == last => format!("revision {first}"),
        (first, last) => format!("revisions {first} to {last}"),
    };
    say!("{label} {revisions}\n");
}

fn revision(entry: &Entry) {
    let facts = entry.attribution.as_ref();
    let time = match facts {
        Some(facts) if facts.is_upper_bound => format!("{} or earlier", times::show(facts.time_ms)),
        Some(facts) => times::show(facts.time_ms),
        None => "unknown".to_owned(),
    };
    let user = facts.and_then(|facts| facts.user.as_deref());

    say!("revision {}", entry.revision);
    say!("Time:  {time}");
    say!("User:  {}", printable(user.unwrap_or("unknown").as_bytes()));
    match (entry.ended_lease(), user) {
        (Some(id), Some(_)) => say!("Cause: lease {id:016x} was revoked"),
        (Some(id), None) => say!("Cause: lease {id:016x} expired or was revoked"),
        (None, _) => {}
    }
    say!("");

    entry.changes.iter().for_each(change);
    if entry.omitted > 0 {
        let count = entry.omitted;
        say!("… and {count} more keys; select fewer keys to see them\n");
    }
}

fn value(version: Option<&Version>) -> &[u8] {
    version.map_or(&[], |version| &version.value)
}

fn change(change: &Change) {
    let old = change.old.as_ref();
    let new = change.new.as_ref();
    let mut title = format!("{} {}", change.kind.name(), printable(&change.key));

    let [old_lease, new_lease] = [old, new].map(|version| version?.lease);
    if let Some(id) = new_lease {
        title += &format!(" (lease {id:016x})");
    }
    if let Some(id) = old_lease.filter(|_| old_lease != new_lease) {
        title += &format!(" (had lease {id:016x})");
    }
    if old.is_none() && change.kind != ChangeKind::Created {
        title += " (previous value unknown)";
    } else if change.kind == ChangeKind::Modified && value(old) == value(new) {
        title += " (same value)";
    }

    say!("{title}\n{}", unified(value(old), value(new)));
}
