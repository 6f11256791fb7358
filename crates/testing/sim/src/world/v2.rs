//! Calls of the v2 API: writes with and without TTLs, reads, and clients that wait for the next change as the libraries of
//! that time do, each time with the index after the last one that they saw.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use proto::etcdserverpb::Request;
use replica::v2_watch::{Hub, Outlet, WatchFilter};
use state::v2::{Error, Event, View};

use super::World;
use super::machine::{true_us, unix_ns};
use crate::checker::history::{self, Outcome, V2Change, V2Response};

/// Events that have come, each with the number of the call that waits for it.
type Come = Vec<(usize, Arc<Event>)>;

/// Calls that wait at one member, and the events that have come for them.
pub(super) struct Watchers {
    hub: Hub<Waiting>,
    come: Rc<RefCell<Come>>,
}

/// A call that waits for one event.
struct Waiting {
    op: usize,
    come: Rc<RefCell<Come>>,
}

impl Outlet for Waiting {
    fn send(&mut self, event: Arc<Event>) -> bool {
        self.come.borrow_mut().push((self.op, event));
        true
    }
}

impl Watchers {
    pub(crate) fn new(view: &View) -> Watchers {
        Watchers {
            hub: Hub::new(view.clone()),
            come: Rc::default(),
        }
    }
}

/// Knowledge of all clients about the v2 keys.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// The last file that a write was acknowledged for, with its value.
    written: (Bytes, Bytes),
    /// Index from which the next watcher starts.
    watched_until: u64,
}

impl Known {
    pub(crate) fn learn(&mut self, request: &Request, answer: &V2Response) {
        match answer {
            V2Response::Event { index, .. } if request.wait() => self.watched_until = *index + 1,
            V2Response::Event {
                key,
                value: Some(value),
                ..
            } => self.written = (key.clone(), value.clone()),
            V2Response::Error { index, .. } if request.wait() => self.watched_until = *index + 1,
            _ => {}
        }
    }
}

impl World {
    pub(super) fn draw_v2(&mut self) -> Request {
        let number = self.rng.v2.below(self.plan.keys.min(8));
        let dir = if number.is_multiple_of(2) { "" } else { "d/" };
        let mut request = Request {
            path: Some(format!("/1/{dir}{number}").into()),
            time: Some(unix_ns(self.now_us)),
            ..Request::default()
        };
        let (method, writes) = match self.rng.v2.below(100) {
            0..40 => ("PUT", true),
            40..50 => {
                request.prev_exist = Some(false);
                ("PUT", true)
            }
            50..60 => {
                let (key, value) = self.workload.v2.written.clone();
                if !value.is_empty() {
                    (request.path, request.prev_value) = (Some(key), Some(value));
                }
                ("PUT", true)
            }
            60..68 => {
                if self.rng.v2.chance(200) {
                    request.path = Some(Bytes::from_static(b"/1/d"));
                }
                request.recursive = Some(true);
                ("DELETE", false)
            }
            68..80 => ("QGET", false),
            80..85 => ("GET", false),
            _ => {
                request.path = Some(Bytes::from_static(b"/1"));
                request.recursive = Some(true);
                request.wait = Some(true);
                request.since = Some(self.workload.v2.watched_until);
                ("GET", false)
            }
        };
        request.method = Some(method.to_owned());
        if writes {
            self.workload.values += 1;
            request.val = Some(format!("v{}", self.workload.values).into());
            if self.rng.v2.chance(300) {
                let ttl_us = self.rng.v2.between(1, 4) * 1_000_000;
                request.expiration = Some(unix_ns(self.now_us + ttl_us));
            }
        }
        request
    }

    /// A call that waits for an event, or gets one of the past.
    pub(super) fn watch_v2(&mut self, member: usize, op: usize, request: &Request) {
        let watchers = &mut self.life(member).v2_watchers;
        let wanted = WatchFilter {
            path: request.path(),
            is_recursive: request.recursive(),
            is_stream: false,
            from: request.since(),
        };
        let waiting = Waiting {
            op,
            come: watchers.come.clone(),
        };
        match watchers.hub.watch(&wanted, waiting) {
            Ok(started) => {
                if let Some(event) = started.past.first() {
                    self.answer(member, op, outcome_of(Ok(event)));
                }
            }
            Err(error) => self.answer(member, op, outcome_of(Err(&error))),
        }
    }

    /// A member has published a view.
    pub(super) fn published_v2(&mut self, member: usize, changes: &[state::v2::Change]) {
        let now_us = self.now_us;
        let life = self.life(member);
        let view = life.view.v2().clone();
        life.v2_watchers.hub.publish(&view, changes);
        let come = life.v2_watchers.come.take();
        let is_of_client = |change: &&state::v2::Change| change.event.node.key.starts_with(b"/1");
        for change in changes.iter().filter(is_of_client) {
            if let Err(why) = self
                .ledger
                .v2_change(member, change_of(&change.event, now_us))
            {
                return self.fail(why);
            }
        }
        for (op, event) in come {
            self.answer(member, op, outcome_of(Ok(&event)));
        }
    }
}

/// What a client makes of a result.
pub(super) fn outcome_of(result: Result<&Event, &Error>) -> Outcome {
    Outcome::V2(match result {
        Ok(event) => V2Response::Event {
            action: event.action.name(),
            key: event.node.key.clone().into(),
            value: event.node.value.as_deref().map(Bytes::copy_from_slice),
            index: event.node.modified,
            store_index: event.index,
        },
        Err(error) => V2Response::Error {
            code: error.code.number,
            index: error.index,
        },
    })
}

fn change_of(event: &Event, seen_us: u64) -> V2Change {
    history::V2Change {
        index: event.node.modified,
        seen_us,
        action: event.action.name(),
        key: event.node.key.clone().into(),
        value: event.node.value.as_deref().map(Bytes::copy_from_slice),
        expires_us: event.node.expiration_ns.map(true_us),
    }
}
