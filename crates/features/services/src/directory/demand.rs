//! Records when each service was last looked up. An agent probes only for those in use.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::Directory;

/// Longer than the longest wait of a blocking query.
const IN_USE_MS: u64 = 15 * 60_000;

#[derive(Debug, Default)]
pub(super) struct Demand {
    /// Also for services that have just lost their last instance. 0: never.
    asked_ms: BTreeMap<Rc<str>, Cell<u64>>,
    now_ms: u64,
}

impl Demand {
    pub(super) fn admit(&mut self, name: &Rc<str>) {
        self.asked_ms.entry(name.clone()).or_default();
    }
}

impl Directory {
    /// Sets the time of the following lookups and changes.
    pub(crate) fn set_time(&mut self, now_ms: u64) {
        self.demand.now_ms = now_ms;
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.demand.now_ms
    }

    /// [`Directory::find`] includes this. Call it for a response from a cache.
    pub(crate) fn note_lookup(&self, name: &str) {
        if let Some(asked_ms) = self.demand.asked_ms.get(name) {
            asked_ms.set(self.demand.now_ms);
        }
    }

    pub(crate) fn is_in_use(&self, name: &str) -> bool {
        let asked_ms = self.demand.asked_ms.get(name).map_or(0, Cell::get);
        asked_ms > 0 && self.demand.now_ms < asked_ms + IN_USE_MS
    }

    /// Forgets the lookups of the services without an instance, unless they `may_return`.
    pub(crate) fn prune_demand(&mut self, may_return: impl Fn(&str) -> bool) {
        let is_kept = |name: &Rc<str>| self.services.contains_key(name) || may_return(name);
        self.demand.asked_ms.retain(|name, _| is_kept(name));
    }
}
