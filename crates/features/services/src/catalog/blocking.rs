//! Blocking queries, which wait until an index differs from the client's.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use http::StatusCode;

use super::{Query, Refusal};
use crate::directory::Directory;
use crate::limits::ConnectionLimits;
use crate::problems::{Kind, Reporter};
use crate::shared_mirror::SharedMirror;

/// A blocking query looks this often whether the data was found to be wrong.
const VERDICT_EVERY: Duration = Duration::from_secs(2);
/// The usual and the longest wait of a blocking query.
const WAIT: Duration = Duration::from_secs(5 * 60);
const WAIT_MAX: Duration = Duration::from_secs(10 * 60);

pub(super) struct Blocking {
    mirror: Rc<SharedMirror>,
    limits: ConnectionLimits,
    waiting: Cell<usize>,
    problem: Reporter,
}

/// Counts a query while it waits.
struct Waiting<'a>(&'a Blocking);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let waiting = self.0.waiting.get() - 1;
        self.0.waiting.set(waiting);
        // Clients repeat their queries, so one free place does not end the problem.
        if waiting == self.0.limits.blocking_queries * 15 / 16 {
            self.0.problem.clear();
        }
    }
}

impl Blocking {
    pub(super) fn new(mirror: Rc<SharedMirror>) -> Blocking {
        let problems = &mirror.environment.problems;
        Blocking {
            problem: problems.reporter(Kind::Lookup, "the catalog"),
            limits: ConnectionLimits::of_process(),
            waiting: Cell::new(0),
            mirror,
        }
    }

    fn admit(&self) -> Option<Waiting<'_>> {
        (self.waiting.get() < self.limits.blocking_queries).then(|| {
            self.waiting.set(self.waiting.get() + 1);
            Waiting(self)
        })
    }

    fn refuse(&self) -> Refusal {
        let cause = format!("{} are waiting", self.limits.blocking_queries);
        let remedy = if self.limits.catalog < ConnectionLimits::CATALOG_MAX {
            "raise the hard limit on open files, or watch fewer services"
        } else {
            "watch fewer services, or let Prometheus use /prometheus"
        };
        (self.problem).report("further blocking queries are refused", &cause, remedy);
        let text = format!("too many blocking queries: {cause}; {remedy}");
        (StatusCode::TOO_MANY_REQUESTS, text)
    }

    /// Waits for a change of one service or of any, if the query asks for that.
    pub(super) async fn wait(&self, query: &Query, service: Option<&str>) -> Result<(), Refusal> {
        match parameters(query)? {
            // On the heap, because it would make every request larger.
            Some((seen, wait)) => Box::pin(self.wait_for(service, seen, wait)).await,
            None => Ok(()),
        }
    }

    async fn wait_for(
        &self,
        service: Option<&str>,
        seen: u64,
        wait: Duration,
    ) -> Result<(), Refusal> {
        let index_of = |directory: &Directory| {
            service.map_or(directory.index(), |name| {
                directory.note_lookup(name);
                directory.index_of(name)
            })
        };
        let changed = pin!(self.mirror.other_index(seen, index_of));
        let Some(_waiting) = self.admit() else {
            // A query that need not wait is an ordinary lookup.
            let ready = tokio::time::timeout(Duration::ZERO, changed).await;
            return ready.map_err(|_| self.refuse());
        };
        let until_wrong = async {
            while !(self.mirror.environment.is_wrong)() {
                tokio::time::sleep(VERDICT_EVERY).await;
            }
        };
        tokio::select! {
            _ = tokio::time::timeout(wait, changed) => {}
            () = until_wrong => {}
        }
        Ok(())
    }
}

/// The index that the client has, and how long it waits for another one. The errors begin with
/// Consul's texts.
fn parameters(query: &Query) -> Result<Option<(u64, Duration)>, Refusal> {
    let wrong = |why: &str| (StatusCode::BAD_REQUEST, why.to_owned());
    let given = |name| query.get(name).filter(|value| !value.is_empty());
    let index = given("index").map(str::parse::<u64>).transpose();
    let index = index.map_err(|_| wrong("Invalid index"))?;
    let wait = given("wait").map(go::read_duration).transpose();
    let wait =
        match wait.map_err(|_| wrong("Invalid wait time: expected a duration such as 30s"))? {
            Some(nanos @ 1..) => Duration::from_nanos(nanos.unsigned_abs()).min(WAIT_MAX),
            _ => WAIT,
        };
    Ok(index.map(|index| (index, wait)))
}
