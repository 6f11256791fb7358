//! Names what a template may have meant with a key or a prefix.

use std::collections::BTreeMap;
use std::time::Duration;

use services::selection::{Answer, Answers, Query};
use tokio::time::{Instant, timeout};

/// Each look costs a few small reads, on every host with this template.
const LOOKS_MAX: usize = 16;
const LOOK_MAX: Duration = Duration::from_secs(1);
const WITH_MATCH_EVERY: Duration = Duration::from_secs(5);
const WITHOUT_MATCH_EVERY: Duration = Duration::from_secs(3_600);

/// For each key or prefix that does not exist: the last look, and its result.
#[derive(Default)]
pub(crate) struct Hints(BTreeMap<Query, (Instant, Option<String>)>);

impl Hints {
    /// `answers` are those that a rendering has used. If it `has_failed`, no old result counts.
    pub(crate) async fn find(
        &mut self,
        answers: &Answers,
        has_failed: bool,
        look: impl AsyncFn(&Query) -> Option<String>,
    ) -> Vec<String> {
        let is_missing = |answer: &Answer| match answer {
            Answer::Values(values) => values.is_empty(),
            answer => *answer == Answer::Value(None),
        };
        (self.0).retain(|query, _| answers.get(query).is_some_and(is_missing));
        let is_due = |query: &Query| {
            self.0.get(query).is_none_or(|(at, found)| match found {
                None if !has_failed => at.elapsed() >= WITHOUT_MATCH_EVERY,
                _ => at.elapsed() >= WITH_MATCH_EVERY,
            })
        };
        let due = answers
            .iter()
            .filter(|(query, it)| is_missing(it) && is_due(query));
        let looks = due.take(LOOKS_MAX).map(async |(query, _)| {
            let found = timeout(LOOK_MAX, look(query)).await.unwrap_or_default();
            (query.clone(), (Instant::now(), found))
        });
        let found = futures_util::future::join_all(looks).await;
        self.0.extend(found);

        let missed = self.0.iter().filter_map(|(query, (_, found))| {
            Some(format!("{query} does not exist; {}", found.as_ref()?))
        });
        missed.chain(answers.iter().filter_map(neighbor)).collect()
    }
}

/// `keys("/ups")` also has the keys below `/ups-old/`.
fn neighbor((query, answer): (&Query, &Answer)) -> Option<String> {
    let (Query::Keys(prefix), Answer::Values(values)) = (query, answer) else {
        return None;
    };
    let is_below = |rest: &&String| rest.starts_with('/');
    let other = values
        .keys()
        .find(|rest| !rest.is_empty() && !is_below(rest))?;
    let is_directory = !prefix.ends_with('/') && values.keys().any(|rest| is_below(&rest));
    is_directory.then(|| {
        let [other, meant] = [other, "/"].map(|rest| format!("{prefix}{rest}"));
        format!("{query} also has the key {other:?}; did you mean the prefix {meant:?}?")
    })
}
