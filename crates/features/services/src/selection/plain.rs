//! Follows the plain keys of one template. A denial or an excess then fails no other template.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use super::kept::Kept;
use super::query::{Answer, Query};
use super::reader::NotReady;
use crate::follow::alignment::Extent;
use crate::follow::{Follower, Position, Source, Subscriber};
use crate::mirror::STALE_AFTER_MS;
use crate::update::Update;

pub(super) struct PlainKeys {
    pub source: Source,
    kept: RefCell<Kept>,
    position: Rc<RefCell<Option<Position>>>,
    reselected: Notify,
    changed: Rc<Notify>,
    confirmed: Cell<Option<Instant>>,
    last_error: RefCell<Option<String>>,
    pages: Cell<u64>,
}

impl PlainKeys {
    /// `changed` is notified when [`PlainKeys::version`] may have changed, except by time.
    pub(super) fn new(source: Source, changed: Rc<Notify>) -> PlainKeys {
        PlainKeys {
            source,
            kept: RefCell::default(),
            position: Rc::default(),
            reselected: Notify::new(),
            changed,
            confirmed: Cell::new(None),
            last_error: RefCell::default(),
            pages: Cell::new(0),
        }
    }

    pub(super) fn select(&self, queries: BTreeSet<Query>) {
        if self.kept.borrow_mut().select(queries) {
            self.position.take();
            self.reselected.notify_one();
        }
    }

    pub(super) async fn follow(&self) -> ! {
        loop {
            let spans = self.kept.borrow().spans.clone();
            let is_needed = !spans.is_empty();
            let follow = async {
                let follower = Follower::new(&self.source, spans, &[self]);
                follower.sharing(self.position.clone()).run().await
            };
            // The old follower must not run again once the queries have changed.
            tokio::select! {
                biased;
                () = self.reselected.notified() => {}
                never = follow, if is_needed => return never,
            }
        }
    }

    fn is_stale(&self) -> bool {
        let limit = Duration::from_millis(STALE_AFTER_MS);
        self.confirmed.get().is_none_or(|at| at.elapsed() > limit)
    }

    pub(super) fn version(&self) -> (u64, bool) {
        (self.kept.borrow().version, self.is_stale())
    }

    /// The answers, and the keys from which they come.
    pub(super) fn read(&self) -> Result<(BTreeMap<Query, Answer>, Vec<Extent>), NotReady> {
        let kept = self.kept.borrow();
        if kept.spans.is_empty() || kept.refusal.is_some() {
            return Ok((kept.answers(), Vec::new()));
        }
        match &*self.position.borrow() {
            Some(position) if position.covers(&kept.readable) && !self.is_stale() => {
                Ok((kept.answers(), position.extents()))
            }
            _ => Err(NotReady {
                cause: (self.source.channel.unreachable()).or(self.last_error.borrow().clone()),
                progress: self.pages.get(),
            }),
        }
    }
}

impl Subscriber for PlainKeys {
    fn take(&self, update: Update<'_>) {
        let version = self.version();
        self.kept.borrow_mut().take(update);
        match update {
            Update::Page(..) => self.pages.update(|pages| pages + 1),
            Update::Failed(why) => _ = self.last_error.replace(Some(why.to_owned())),
            Update::Confirmed { age } => {
                self.confirmed.set(Instant::now().checked_sub(age));
                self.last_error.take();
            }
            _ => {}
        }
        if self.version() != version {
            self.changed.notify_waiters();
        }
    }

    fn lacks_keys(&self, is_thorough: bool) -> bool {
        is_thorough && self.kept.borrow().may_fit_now
    }
}
