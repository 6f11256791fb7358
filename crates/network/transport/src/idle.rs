//! Orders the idle connections of a thread, so that a full listener can close the oldest.
//!
//! A connection is idle unless its handler holds a [`Busy`]. That includes a connection with a part
//! of a request, and one whose client does not read its response.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use tokio::task::AbortHandle;

/// The tasks of the idle connections, oldest first. It has at most one entry for each connection.
#[derive(Debug, Default)]
pub(crate) struct IdleQueue {
    tasks: RefCell<BTreeMap<u64, AbortHandle>>,
    last_place: Cell<u64>,
}

impl IdleQueue {
    /// Returns whether there was an idle connection.
    pub(crate) fn close_oldest(&self) -> bool {
        let oldest = self.tasks.borrow_mut().pop_first();
        oldest.inspect(|(_, task)| task.abort()).is_some()
    }
}

/// One connection's entry in the queue.
#[derive(Debug)]
pub(crate) struct Activity {
    queue: Rc<IdleQueue>,
    task: OnceCell<AbortHandle>,
    place: Cell<u64>,
    requests: Cell<u32>,
}

impl Activity {
    pub(crate) fn new(queue: Rc<IdleQueue>) -> Rc<Activity> {
        Rc::new(Activity {
            queue,
            task: OnceCell::new(),
            place: Cell::new(0),
            requests: Cell::new(0),
        })
    }

    /// Enters the queue. Aborting `task` must close the connection.
    pub(crate) fn begin(&self, task: AbortHandle) {
        self.task.get_or_init(|| task);
        self.enter();
    }

    pub(crate) fn busy(self: &Rc<Self>) -> Busy {
        self.requests.set(self.requests.get() + 1);
        self.leave();
        Busy(self.clone())
    }

    fn enter(&self) {
        let place = self.queue.last_place.get() + 1;
        self.queue.last_place.set(place);
        self.place.set(place);
        let entry = self.task.get().map(|task| (place, task.clone()));
        self.queue.tasks.borrow_mut().extend(entry);
    }

    fn leave(&self) {
        self.queue.tasks.borrow_mut().remove(&self.place.get());
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.leave();
    }
}

/// A request in progress, which keeps its connection open. See [`crate::Handler::closes_idle`].
pub struct Busy(Rc<Activity>);

impl Drop for Busy {
    fn drop(&mut self) {
        let requests = self.0.requests.get() - 1;
        self.0.requests.set(requests);
        if requests == 0 {
            self.0.enter();
        }
    }
}
