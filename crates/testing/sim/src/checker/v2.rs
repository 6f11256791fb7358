//! Keys of the v2 API. Each change has an index of its own, and each answer names the index at which it was given; so the rules
//! are those of v3: every answer fits its place in the order of changes, and that order fits the time.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proto::etcdserverpb::Request as V2Request;

use super::Findings;
use super::history::{History, Op, Outcome, Request, V2Change, V2Response};

/// Changes that a member remembers for watchers.
const HISTORY: u64 = 1_000;

/// Files with their values and the time until which they must live.
type Files = BTreeMap<Bytes, (Bytes, Option<u64>)>;

pub(super) fn check(history: &History, findings: &mut Findings) {
    check_values(&history.v2, findings);
    let mut answered: Vec<(u64, usize)> = Vec::new();
    for (number, op) in history.ops.iter().enumerate() {
        let (Request::V2(request), Outcome::V2(answer)) = (&op.request, &op.outcome) else {
            continue;
        };
        if request.wait() {
            check_watch(history, number, request, answer, findings);
        } else {
            answered.push((store_index(answer), number));
        }
    }
    check_time(history, &answered, findings);
    // A write is judged by the files before it, so it comes before the reads at its index.
    answered.sort_unstable_by_key(|(index, number)| {
        (*index, !made_change(&history.ops[*number]), *number)
    });
    let (mut files, mut changes) = (Files::new(), history.v2.iter().peekable());
    for (index, number) in answered {
        let op = &history.ops[number];
        let is_write = made_change(op);
        while let Some(change) =
            changes.next_if(|change| change.index < index || (change.index == index && !is_write))
        {
            follow(&mut files, change, findings);
        }
        let made = changes.peek().filter(|change| change.index == index);
        if let Err(why) = check_answer(op, made.copied().filter(|_| is_write), &files) {
            findings.add("v2: wrong answer", format!("call {number}: {why}: {op:?}"));
        }
        if is_write && let Some(change) = changes.next_if(|change| change.index == index) {
            follow(&mut files, change, findings);
        }
    }
    changes.for_each(|change| follow(&mut files, change, findings));
}

fn store_index(answer: &V2Response) -> u64 {
    match answer {
        V2Response::Event { store_index, .. } => *store_index,
        V2Response::Error { index, .. } => *index,
    }
}

/// Whether the answer says that the call has changed something.
fn made_change(op: &Op) -> bool {
    matches!(&op.outcome, Outcome::V2(V2Response::Event { action, .. }) if *action != "get")
}

/// Every write has a value of its own.
fn check_values(log: &[V2Change], findings: &mut Findings) {
    let mut seen = BTreeSet::new();
    for change in log {
        if let Some(value) = &change.value
            && !seen.insert(value)
        {
            findings.add("v2: applied twice", format!("{change:?}"));
        }
    }
}

/// Nothing but a local read is older than what was known before the call.
fn check_time(history: &History, answered: &[(u64, usize)], findings: &mut Findings) {
    let returned = answered.iter().filter_map(|(index, number)| {
        let return_us = history.ops[*number].return_us?;
        Some((return_us, *index))
    });
    let mut returned: Vec<(u64, u64)> = returned.collect();
    returned.sort_unstable();
    let mut calls: Vec<(u64, u64, usize)> = answered
        .iter()
        .map(|(index, number)| (history.ops[*number].call_us, *index, *number))
        .collect();
    calls.sort_unstable();
    let (mut floor, mut next) = (0, 0);
    for (call_us, index, number) in calls {
        while let Some((_, known)) = returned.get(next).filter(|(at, _)| *at < call_us) {
            floor = floor.max(*known);
            next += 1;
        }
        let op = &history.ops[number];
        if index < floor && !op.may_be_stale() {
            let why = format!("call {number} was answered at index {index} after {floor}: {op:?}");
            findings.add("v2: stale read", why);
        }
    }
}

/// A watcher gets the first change from its index on.
fn check_watch(
    history: &History,
    number: usize,
    request: &V2Request,
    answer: &V2Response,
    findings: &mut Findings,
) {
    let since = request.since();
    match answer {
        V2Response::Event { index, .. } => {
            let place = history.v2.partition_point(|change| change.index < since);
            let first = history.v2.get(place).map(|change| change.index);
            if since > 0 && first != Some(*index) {
                let why =
                    format!("call {number} waited from {since} on and got {index}, not {first:?}");
                findings.add("v2: missed event", why);
            }
        }
        V2Response::Error { index, .. } if index.saturating_sub(since) < HISTORY => {
            let why = format!("call {number} waited from {since} on and was refused: {answer:?}");
            findings.add("v2: missed event", why);
        }
        V2Response::Error { .. } => {}
    }
}

/// Carries out a change. Only what has expired may expire.
fn follow(files: &mut Files, change: &V2Change, findings: &mut Findings) {
    match &change.value {
        Some(value) => {
            files.insert(change.key.clone(), (value.clone(), change.expires_us));
        }
        None => {
            let below = [&change.key[..], b"/"].concat();
            let gone = files.remove(&change.key);
            files.retain(|key, _| !key.starts_with(&below));
            let ends_us = gone.and_then(|(_, expires_us)| expires_us);
            if change.action == "expire" && ends_us.is_none_or(|ends| ends > change.seen_us) {
                let why = format!("{change:?}, it lives until {ends_us:?}");
                findings.add("v2: expired early", why);
            }
        }
    }
}

/// Judges an answer by the files at its index, and a write also by the change that it has `made`.
fn check_answer(op: &Op, made: Option<&V2Change>, files: &Files) -> Result<(), String> {
    let (Request::V2(request), Outcome::V2(answer)) = (&op.request, &op.outcome) else {
        return Ok(());
    };
    let found = files.get(request.path()).map(|(value, _)| value);
    match answer {
        V2Response::Event {
            action: "get",
            value,
            ..
        } if value.as_ref() != found => Err(format!("the file has {found:?}")),
        V2Response::Event { action: "get", .. } => Ok(()),
        V2Response::Event {
            action, key, value, ..
        } => {
            let made = made.ok_or("there is no such change")?;
            if (made.action, &made.key, &made.value) != (*action, key, value) {
                return Err(format!("the change was {made:?}"));
            }
            match *action {
                "create" if found.is_some() => Err("it existed".to_owned()),
                "compareAndSwap" if found.map(|value| &value[..]) != Some(request.prev_value()) => {
                    Err(format!("the value was {found:?}"))
                }
                _ => Ok(()),
            }
        }
        // Directories are not in `files`.
        V2Response::Error { code: 100, .. } if found.is_some() => Err("it exists".to_owned()),
        V2Response::Error { code: 101, .. }
            if found.map(|value| &value[..]) == Some(request.prev_value()) =>
        {
            Err("the value was the same".to_owned())
        }
        V2Response::Error { code: 105, .. } if found.is_none() => {
            Err("it did not exist".to_owned())
        }
        V2Response::Error { .. } => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checker::Violation;

    fn change(index: u64, key: &'static str, value: Option<&'static str>) -> V2Change {
        V2Change {
            index,
            seen_us: index * 100,
            action: if value.is_some() { "set" } else { "expire" },
            key: key.into(),
            value: value.map(Into::into),
            expires_us: Some(250),
        }
    }

    fn op(call_us: u64, request: V2Request, answer: V2Response) -> Op {
        Op {
            call_us,
            return_us: Some(call_us + 10),
            member: 1,
            request: Request::V2(request),
            outcome: Outcome::V2(answer),
        }
    }

    fn get(value: Option<&'static str>, index: u64) -> V2Response {
        V2Response::Event {
            action: "get",
            key: "/1/a".into(),
            value: value.map(Into::into),
            index: 1,
            store_index: index,
        }
    }

    fn rules(history: &History) -> Vec<&'static str> {
        let mut findings = Findings::default();
        check(history, &mut findings);
        findings
            .0
            .iter()
            .map(|Violation { rule, .. }| *rule)
            .collect()
    }

    #[test]
    fn answers_must_fit_the_changes() {
        let read = V2Request {
            method: Some("QGET".into()),
            path: Some("/1/a".into()),
            ..Default::default()
        };
        let wait = |since| V2Request {
            wait: Some(true),
            since: Some(since),
            ..Default::default()
        };
        let mut history = History {
            v2: vec![change(1, "/1/a", Some("1")), change(3, "/1/a", None)],
            ops: vec![
                op(150, read.clone(), get(Some("1"), 2)),
                op(350, wait(1), get(Some("1"), 1)),
            ],
            ..History::default()
        };
        assert_eq!(rules(&history), [""; 0]);
        history.ops.push(op(360, read.clone(), get(Some("1"), 3)));
        assert_eq!(rules(&history), ["v2: wrong answer"]);
        history.ops[2] = op(400, read, get(Some("1"), 1));
        assert_eq!(rules(&history), ["v2: stale read"]);
        history.ops[2] = op(400, wait(2), get(Some("1"), 1));
        assert_eq!(rules(&history), ["v2: missed event"]);
        history.ops.pop();
        history.v2[1].seen_us = 200;
        history.v2.push(change(4, "/1/b", Some("1")));
        assert_eq!(rules(&history), ["v2: applied twice", "v2: expired early"]);
    }
}
