//! Answers queries about services from a mirror, and leaves out the answers that its caller has.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::query::{Answer, Query, names, targets};
use crate::directory::Directory;
use crate::follow::alignment::{self, Extent};
use crate::follow::{Source, reason};
use crate::shared_mirror::{STALE_POLL, SharedMirror};

/// A look costs as much as the queries, and DNS shares the thread. So with many queries, changes
/// gather for this long for each doubling of them.
const LOOK_GAP: Duration = Duration::from_millis(1);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Reading {
    /// Those that have changed since the last reading.
    pub answers: Vec<(Query, Answer)>,
    /// The keys from which all answers come, each at the same revision.
    pub extents: Result<Vec<Extent>, NotReady>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct NotReady {
    pub cause: Option<String>,
    /// Changes while a load advances.
    pub progress: u64,
}

#[derive(Default)]
pub(super) struct Reader {
    /// For each query, the version of the answer that the caller has.
    seen: BTreeMap<Query, Option<u64>>,
    /// The state of the mirror at the last reading or notice.
    noticed: u64,
}

impl Reader {
    pub(super) fn select(&mut self, queries: &BTreeSet<Query>) {
        let mut old = std::mem::take(&mut self.seen);
        let kept = |query: &Query| (query.clone(), old.remove(query).flatten());
        self.seen = queries.iter().map(kept).collect();
    }

    pub(super) async fn read(&mut self, mirror: &SharedMirror, source: &Source) -> Reading {
        let not_ready = |cause: Option<String>| NotReady {
            cause: source.channel.unreachable().or(cause),
            progress: mirror.state().directory().index(),
        };
        self.noticed = self.fingerprint(mirror);
        let (answers, extents) = (self.changed_answers(mirror), mirror.extents());
        let extents = match extents {
            _ if mirror.state().is_denied() => Ok(Vec::new()),
            // No await separates the answers from the extents, so the comparison covers them.
            Some(extents) if is_current(mirror) => {
                match alignment::common_revision(source, &extents, &|| {}).await {
                    Ok(Some(revision)) => {
                        Ok(extents.into_iter().map(|it| it.at(revision)).collect())
                    }
                    Ok(None) => Err(NotReady::default()),
                    Err(why) => Err(NotReady {
                        progress: 0,
                        ..not_ready(Some(reason(&why)))
                    }),
                }
            }
            _ => {
                let cause = mirror.state().last_error().map(str::to_owned);
                Err(not_ready(cause))
            }
        };
        Reading { answers, extents }
    }

    fn changed_answers(&mut self, mirror: &SharedMirror) -> Vec<(Query, Answer)> {
        let mut answers = Vec::new();
        for (query, seen) in &mut self.seen {
            let version = version_of(mirror, query);
            if version.is_none() || std::mem::replace(seen, version) == version {
                continue;
            }
            let answer = match mirror.served() {
                Some(directory) => answer(&directory, query),
                None => Answer::Refused(mirror.state().last_error().unwrap_or_default().to_owned()),
            };
            answers.push((query.clone(), answer));
        }
        answers
    }

    fn fingerprint(&self, mirror: &SharedMirror) -> u64 {
        let mut hasher = DefaultHasher::new();
        is_current(mirror).hash(&mut hasher);
        (self.seen.keys()).for_each(|query| version_of(mirror, query).hash(&mut hasher));
        hasher.finish()
    }

    /// Waits for a change that this has not shown yet.
    pub(super) async fn changed(&mut self, mirror: &SharedMirror) {
        loop {
            let fingerprint = self.fingerprint(mirror);
            if std::mem::replace(&mut self.noticed, fingerprint) != fingerprint {
                return;
            }
            let _ = timeout(STALE_POLL, mirror.changed.notified()).await;
            if let Some(doublings) = (self.seen.len() / 16).checked_ilog2() {
                sleep(LOOK_GAP * doublings).await;
            }
        }
    }
}

fn is_current(mirror: &SharedMirror) -> bool {
    mirror.problem().is_none()
}

/// `None`: there is no answer yet.
fn version_of(mirror: &SharedMirror, query: &Query) -> Option<u64> {
    let Some(directory) = mirror.served() else {
        return mirror.state().is_denied().then_some(0);
    };
    let mut hasher = DefaultHasher::new();
    if let Some(name) = query.service() {
        directory.note_lookup(&name);
        let index = (directory.has_service(&name)).then(|| directory.index_of(&name));
        (index, directory.doubt(Some(&name))).hash(&mut hasher);
    } else {
        (directory.names().chain(directory.evicted())).for_each(|name| name.hash(&mut hasher));
        directory.doubt(None).hash(&mut hasher);
    }
    Some(hasher.finish())
}

fn answer(directory: &Directory, query: &Query) -> Answer {
    let answer = match query {
        Query::Service { name, tag } => {
            targets(directory, &name.to_ascii_lowercase(), tag.as_deref())
        }
        _ => names(directory),
    };
    answer.unwrap_or_else(Answer::from)
}
