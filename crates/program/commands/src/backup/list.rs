//! `backup list`: shows what can be restored, from the names of the objects.

use backup::{History, Point, Span, Timeline};
use clap::ArgMatches;
use cli::flags::Given as _;
use cli::{CommandError, say};
use serde_json::{Value, json};
use storage::human::size;

use crate::repository;
use crate::repository::source::{self, Source};
use crate::table::{Action, Connection, Row};
use crate::times::show;

pub(super) const ROW: Row = Row {
    name: "list",
    summary: "Show the restorable time ranges",
    usage: "[--from URL] [flags]",
    description: "\
Shows each timeline with its restorable ranges, last full backup and last restore test. It reads
only object names, so encrypted backups need no key.",
    flags: repository::source_flags,
    connection: Connection::Unused(&["write-out"]),
    examples: &[
        (
            "Show what can be restored",
            "quorate backup list --from s3://backups/prod",
        ),
        (
            "Check a repository from a script",
            "quorate backup list --from /mnt/backups -w json",
        ),
    ],
    exit_statuses: &[
        (0, "Success"),
        (
            1,
            "The repository is empty, unreadable or corrupt, or a flag is invalid",
        ),
        (4, "Unsupported output format"),
        (128, "Invalid or conflicting arguments"),
    ],
    action: Action::Run(|call| super::checked(call, run)),
    ..Row::DEFAULT
};

fn run(given: &ArgMatches) -> Result<(), CommandError> {
    let is_json = match given.text("write-out") {
        "json" => true,
        "simple" | "table" => false,
        _ => {
            return Err(CommandError::bad_feature(
                "unsupported output format: expected simple or json",
            ));
        }
    };

    let source = Source::open(given)?;
    let wanted = source::timeline(given);
    let timelines = source.inventory.timelines.iter();
    let timelines =
        timelines.filter(|(timeline, _)| wanted.is_none_or(|number| number == timeline.number));
    let is_intact = (timelines.clone()).all(|(_, history)| history.problems().is_empty());
    let timelines = timelines.map(|(timeline, history)| {
        let spans = source.inventory.time_spans(*timeline).into_iter();
        (
            timeline,
            history,
            spans.map(|(span, _)| span).collect::<Vec<_>>(),
        )
    });

    if is_json {
        say!(
            "{}",
            json!({ "timelines": timelines.map(to_json).collect::<Vec<_>>() })
        );
    } else {
        say!(
            "{}",
            timelines.map(to_text).collect::<Vec<_>>().join("\n\n")
        );
    }

    if source.inventory.omitted.count > 0 {
        eprintln!(
            "warning: the repository has {} objects, of which {} are not shown; unless it is append-only, check that the members have delete permission",
            source.inventory.count(),
            source.inventory.omitted.count
        );
    }
    if is_intact && !source.has_corrupt_copy {
        Ok(())
    } else {
        Err(
            "the backups are corrupt; the listed points can still be restored"
                .to_owned()
                .into(),
        )
    }
}

fn is_encrypted(history: &History) -> bool {
    history.objects.keys().any(|object| object.is_encrypted)
}

fn to_text((timeline, history, spans): (&Timeline, &History, Vec<Span>)) -> String {
    let mut rows = vec![format!(
        "timeline {} of cluster {:x}: {} in {} objects{}",
        timeline.number,
        timeline.cluster_id,
        size(history.bytes()),
        history.objects.len(),
        match (
            is_encrypted(history),
            history.objects.keys().all(|object| object.is_encrypted)
        ) {
            (true, true) => ", encrypted",
            (true, false) => ", partly encrypted",
            (false, _) => "",
        }
    )];

    for span in &spans {
        let (from, to) = (span.from.text(&show), span.to.text(&show));
        rows.push(if span.from.index == span.to.index {
            format!("  restorable    at   {from}")
        } else {
            format!("  restorable    from {from}\n                to   {to}")
        });
    }
    if spans.is_empty() {
        rows.push("  nothing can be restored: there is no complete full backup".to_owned());
    }
    if let Some(full_backup) = history.full_backups().last() {
        rows.push(format!(
            "  full backup   {}, {} keys",
            full_backup.at.text(&show),
            full_backup.keys
        ));
    }

    let restore_test = history.restore_test().map(|(_, time_ms)| show(time_ms));
    rows.push(format!(
        "  restore test  {}",
        restore_test.as_deref().unwrap_or("none")
    ));
    rows.extend(history.jumps().iter().map(|jump| {
        let (after, to) = (jump.after.text(&show), show(jump.to_ms));
        format!("  clock         went back to {to} after {after}")
    }));
    match history.trial_mismatch() {
        Some(mismatch) => rows.push(format!("  alarm         {mismatch}")),
        None => rows.extend(
            history
                .findings()
                .map(|found| format!("  alarm         {found}")),
        ),
    }

    if history.is_from_trial() {
        rows.push(format!("  note          {}", source::TRIAL_LIMITS));
    }
    if history.is_discarded() {
        rows.push(
            "  note          its cluster was discarded; a restore needs --timeline".to_owned(),
        );
    }
    if history.is_stale() {
        rows.push("  STALE         uploads from a later leader are missing".to_owned());
    }
    let problems = history.problems().into_iter();
    rows.extend(problems.map(|problem| format!("  CORRUPT       {}", problem.text(&show))));
    rows.join("\n")
}

fn to_json((timeline, history, spans): (&Timeline, &History, Vec<Span>)) -> Value {
    let time = |ms| go::rfc3339::micros(std::time::Duration::from_millis(ms)).to_string();
    let point =
        |at: Point| json!({ "time": time(at.time_ms), "revision": at.revision, "index": at.index });
    let spans = spans.into_iter();
    let spans = spans.map(|span| json!({ "from": point(span.from), "to": point(span.to) }));
    let problems = history.problems().into_iter();
    json!({
        "timeline": timeline.number,
        "cluster": format!("{:x}", timeline.cluster_id),
        "bytes": history.bytes(),
        "objects": history.objects.len(),
        "encrypted": is_encrypted(history),
        "spans": spans.collect::<Vec<_>>(),
        "fullBackups": history.full_backups().iter().map(|full_backup| point(full_backup.at)).collect::<Vec<_>>(),
        "lastRestoreTest": history.restore_test().map(|(_, time_ms)| time(time_ms)),
        "alarms": history.findings().filter(|found| found.member == 0 || !history.is_from_trial()).map(|found| json!({ "index": found.index, "member": format!("{:x}", found.member) })).collect::<Vec<_>>(),
        "trial": history.is_from_trial(),
        "discarded": history.is_discarded(),
        "verifiedBeforeMismatch": history.trial_mismatch().and_then(|mismatch| mismatch.verified),
        "stale": history.is_stale(),
        "corruption": problems.map(|problem| problem.text(&show)).collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_has_the_documented_keys() {
        let timeline = Timeline {
            number: 3,
            cluster_id: 1,
        };
        let item = to_json((&timeline, &History::default(), Vec::new()));
        for (key, value) in [
            ("timeline", json!(3)),
            ("fullBackups", json!([])),
            ("lastRestoreTest", Value::Null),
            ("corruption", json!([])),
        ] {
            assert_eq!(item.get(key), Some(&value));
        }
    }
}
