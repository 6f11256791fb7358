//! A watch at a member, and the watchers that get its answers.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::{Rc, Weak};

use proto::etcdserverpb::WatchResponse;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, spawn_local};
use tokio::time::{Instant, sleep_until};

use super::group::{self, Group};
use super::outbox::Batch;
use super::upstream::{Failure, PROGRESS_TIMEOUT, Watch};
use super::{NO_ID, Progress, State, Watcher};
use crate::grpc::namespace;

pub(crate) struct Feed {
    group: Rc<Group>,
    /// All events below this revision have been passed on, and no others.
    pub next: Cell<i64>,
    /// Whether it has no history to catch up with.
    pub is_live: Cell<bool>,
    watchers: RefCell<Vec<Weak<Watcher>>>,
    wants_progress: Rc<Notify>,
    task: OnceCell<AbortHandle>,
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.task.get().inspect(|task| task.abort());
        let count = &self.group.proxy.watches.feeds;
        count.set(count.get() - 1);
    }
}

impl Feed {
    /// A feed from revision `next` on. `call` is an open watch that begins there, at the present.
    pub(crate) fn start(group: &Rc<Group>, next: i64, call: Option<Watch>) -> Rc<Feed> {
        let count = &group.proxy.watches.feeds;
        count.set(count.get() + 1);
        let feed = Rc::new(Feed {
            group: group.clone(),
            next: Cell::new(next),
            is_live: Cell::new(call.is_some()),
            watchers: RefCell::default(),
            wants_progress: Rc::default(),
            task: OnceCell::new(),
        });
        group.add_feed(&feed);
        let (weak, group, wanted) = (
            Rc::downgrade(&feed),
            group.clone(),
            feed.wants_progress.clone(),
        );
        let task = spawn_local(async move {
            let leave = || {
                weak.upgrade()
                    .map(|feed| feed.empty())
                    .unwrap_or_default()
                    .into_iter()
            };
            let call = match call {
                Some(call) => call,
                None => match Box::pin(group.open(next)).await {
                    Ok((_, refusal)) if refusal.canceled => return group::refuse(leave(), refusal),
                    Ok((call, _)) => call,
                    Err(why) => return group.fail(leave(), &why, true),
                },
            };
            if let Err(why) = follow(&weak, call, &wanted).await {
                group.fail(leave(), &why, false);
            }
        });
        feed.task.get_or_init(|| task.abort_handle());
        feed
    }

    pub(crate) fn add(self: &Rc<Self>, watcher: &Rc<Watcher>) {
        let mut watchers = self.watchers.borrow_mut();
        // Without events, nothing else removes those that have gone.
        if watchers.len() > 2 * Rc::strong_count(self) {
            watchers.retain(|watcher| watcher.strong_count() > 0);
        }
        watchers.push(Rc::downgrade(watcher));
        watcher.feed.replace(Some(self.clone()));
        if watcher.progress.get() != Progress::None {
            watcher.progress.set(Progress::Wanted);
            self.ask_for_progress();
        }
    }

    pub(crate) fn ask_for_progress(&self) {
        self.wants_progress.notify_one();
    }

    fn watchers(&self) -> Vec<Rc<Watcher>> {
        self.watchers
            .borrow()
            .iter()
            .filter_map(Weak::upgrade)
            .collect()
    }

    /// Makes all watchers leave, and returns them.
    fn empty(&self) -> Vec<Rc<Watcher>> {
        let watchers = self.watchers();
        self.watchers.take();
        watchers
            .iter()
            .for_each(|watcher| watcher.leave(self.next.get()));
        watchers
    }

    /// Passes on an answer of the member.
    fn receive(self: &Rc<Self>, mut answer: WatchResponse) {
        let proxy = &self.group.proxy;
        let header = answer.header.unwrap_or_default();
        for event in &mut answer.events {
            let pairs = event.kv.iter_mut().chain(&mut event.prev_kv);
            namespace::remove_from(proxy.options.namespace.as_bytes(), pairs);
        }
        let (id, is_canceled, compacted) =
            (answer.watch_id, answer.canceled, answer.compact_revision);
        let batch = Batch::new(answer);
        if is_canceled {
            self.cancel(&batch, compacted);
            return;
        }
        proxy.watches.header.set(header);
        match batch.revisions() {
            Some((first, last)) => {
                self.send_events(&batch, first);
                self.advance(last + 1);
            }
            // The member lags behind one that these watchers had before.
            None if header.revision + 1 < self.next.get() => {}
            // Older releases of etcd may send this ahead of events, so `next` stays.
            None if id == NO_ID => self.answer_progress(&batch, header.revision),
            None => {
                for watcher in self.watchers() {
                    let is_due =
                        watcher.progress_notify && watcher.start.get() <= header.revision + 1;
                    if is_due && !watcher.outbox.is_full() {
                        watcher.outbox.push(watcher.id, &batch);
                    }
                }
                self.advance(header.revision + 1);
            }
        }
    }

    fn send_events(&self, batch: &Rc<Batch>, first: i64) {
        let watches = &self.group.proxy.watches;
        let mut watchers = self.watchers.borrow_mut();
        watchers.retain(|watcher| {
            watcher.upgrade().is_some_and(|watcher| {
                let stays = watcher.outbox.push_events(&watcher, batch);
                if !stays {
                    watches.fell_behind.inc();
                    watcher.leave(first);
                }
                stays
            })
        });
        watches
            .coalesced
            .add(watchers.len().saturating_sub(1) as u64);
    }

    /// Moves on, and merges with a feed that has come exactly as far.
    fn advance(self: &Rc<Self>, next: i64) {
        self.next.set(self.next.get().max(next));
        let is_twin = |other: &Rc<Feed>| !Rc::ptr_eq(self, other) && other.next == self.next;
        if let Some(twin) = self.group.feeds().into_iter().find(is_twin) {
            let mut both = [self, &twin];
            both.sort_by_key(|feed| Rc::strong_count(feed));
            let [smaller, larger] = both;
            larger
                .is_live
                .set(larger.is_live.get() || smaller.is_live.get());
            smaller
                .empty()
                .iter()
                .for_each(|watcher| larger.add(watcher));
        }
    }

    fn cancel(&self, batch: &Rc<Batch>, compacted: i64) {
        let next = self.next.get();
        for watcher in self.empty() {
            // It has joined a feed that began earlier than it needs.
            if compacted > next && watcher.start.get() >= compacted {
                group::admit(&watcher);
            } else {
                watcher.set_state(State::Canceled);
                watcher.outbox.push(watcher.id, batch);
            }
        }
    }

    /// Returns whether any watcher waits for progress.
    fn begin_progress(&self) -> bool {
        let mut is_wanted = false;
        for watcher in self.watchers() {
            if watcher.progress.get() != Progress::None {
                watcher.progress.set(Progress::Asked);
                is_wanted = true;
            }
        }
        is_wanted
    }

    /// One answer serves a whole stream if all of its watchers are here. Otherwise each gets its own,
    /// because other feeds may be at other revisions.
    fn answer_progress(&self, batch: &Rc<Batch>, revision: i64) {
        let mut asked = self.watchers();
        asked.retain(|watcher| {
            let after = match watcher.progress.get() {
                Progress::None | Progress::Wanted => return false,
                Progress::Asked => Progress::None,
                Progress::WantedAgain => Progress::Wanted,
            };
            watcher.progress.set(after);
            true
        });
        asked.retain(|watcher| watcher.start.get() <= revision + 1);
        asked.sort_by_key(|watcher| Rc::as_ptr(&watcher.outbox));
        for watchers in asked.chunk_by(|a, b| Rc::ptr_eq(&a.outbox, &b.outbox)) {
            let outbox = &watchers[0].outbox;
            if watchers.len() == outbox.watchers.get() {
                outbox.push(NO_ID, batch);
            } else {
                watchers
                    .iter()
                    .for_each(|watcher| outbox.push(watcher.id, batch));
            }
        }
    }
}

/// Reads the member's answers until the feed is dropped.
async fn follow(feed: &Weak<Feed>, mut call: Watch, wanted: &Notify) -> Result<(), Failure> {
    // When the open request for progress was sent. One at a time, so that no answer is too old.
    let mut asked: Option<Instant> = None;
    loop {
        let progress_is_due = async {
            match asked {
                Some(asked) => sleep_until(asked + PROGRESS_TIMEOUT).await,
                None => wanted.notified().await,
            }
        };
        let answer = tokio::select! {
            answer = call.next() => Some(answer?),
            () = progress_is_due => None,
        };
        let Some(feed) = feed.upgrade() else {
            return Ok(());
        };
        let Some(answer) = answer else {
            asked = feed.begin_progress().then(Instant::now);
            drop(feed);
            if asked.is_some() {
                call.request_progress();
            }
            continue;
        };
        let revision = answer.header.map_or(0, |header| header.revision);
        if answer.watch_id == NO_ID && revision + 1 >= feed.next.get() {
            asked = None;
        }
        feed.receive(answer);
    }
}
