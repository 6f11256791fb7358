//! Counts the requests of one connection thread. Recording neither allocates nor reads a clock.

use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::client::StoredClient;
use crate::prefix::Levels;
use crate::table::{Table, hash};
use crate::watchers::Watchers;
use crate::{Client, Counts, Keys, StoredKeys, Traffic, WatcherGuard};

/// Records of an interval after which small ones are sampled.
const EXACT_RECORDS: u64 = 30_000;
const SAMPLE_ONE_IN: u64 = 8;
/// A record with more load always counts, because a few such records can be the culprit.
const SAMPLED_LOAD_MAX: u64 = 16 << 10;

/// Other threads take its locks only to copy or replace the content.
#[derive(Default)]
pub struct Recorder {
    accepted: Mutex<Tables>,
    /// Separate, so that other load neither displaces rare rejections nor causes them to be sampled.
    rejected: Mutex<Tables>,
    watchers: Mutex<Watchers>,
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Recorder {
    /// Adds to the counts of a client, and to those of the keys and all their prefixes.
    #[inline(never)]
    pub fn record(&self, client: &Client<'_>, keys: Option<Keys<'_>>, counts: &Counts) {
        let mut tables = lock(if counts.rejections == 0 {
            &self.accepted
        } else {
            &self.rejected
        });
        tables.total.add(counts);
        let Some(counts) = &tables.sample(counts) else {
            return;
        };
        let hash = client.hash(tables.seed);
        tables.clients.add(hash, counts, counts.load(), |name| {
            *name = StoredClient::new(client)
        });
        if let Some(keys) = keys {
            tables.add_keys(keys, counts);
        }
    }

    /// Counts a watcher until the guard is dropped.
    #[inline(never)]
    pub fn watcher(&self, client: &Client<'_>, keys: Keys<'_>) -> WatcherGuard {
        lock(&self.watchers).add(client, keys)
    }

    /// The counts since the last call.
    pub(crate) fn take(&self) -> [Traffic; 2] {
        let tables =
            [&self.accepted, &self.rejected].map(|tables| std::mem::take(&mut *lock(tables)));
        tables.map(Tables::into_traffic)
    }

    /// The counts since [`Recorder::take`], and the open watchers.
    pub(crate) fn read(&self) -> [Traffic; 3] {
        let accepted = lock(&self.accepted).clone();
        let rejected = lock(&self.rejected).clone();
        let watchers = lock(&self.watchers).census();
        [
            accepted.into_traffic(),
            rejected.into_traffic(),
            watchers.into_traffic(),
        ]
    }
}

#[derive(Clone)]
struct Tables {
    /// Random, so that the same names do not compete for a set in every interval.
    seed: u64,
    total: Counts,
    records: u64,
    clients: Table<StoredClient, 64>,
    prefixes: Table<StoredKeys, 128>,
    /// Consecutive counts for the same keys enter the table together. This makes fan-out cheap.
    last_keys: StoredKeys,
    last_counts: Counts,
}

impl Default for Tables {
    fn default() -> Tables {
        Tables {
            seed: fastrand::u64(..),
            total: Counts::default(),
            records: 0,
            clients: Table::default(),
            prefixes: Table::default(),
            last_keys: StoredKeys::default(),
            last_counts: Counts::default(),
        }
    }
}

impl Tables {
    /// The counts that a record stands for. The choice is random, so no pattern of requests evades it.
    fn sample(&mut self, counts: &Counts) -> Option<Counts> {
        self.records += 1;
        if self.records <= EXACT_RECORDS || counts.load() > SAMPLED_LOAD_MAX {
            return Some(*counts);
        }
        let is_chosen = hash(self.seed, &self.records.to_le_bytes()).is_multiple_of(SAMPLE_ONE_IN);
        is_chosen.then(|| Counts::from_columns(counts.columns().map(|count| count * SAMPLE_ONE_IN)))
    }

    fn add_keys(&mut self, keys: Keys<'_>, counts: &Counts) {
        if self.last_keys.get() != keys {
            self.flush();
            self.last_keys.set(keys);
        }
        self.last_counts.add(counts);
    }

    #[inline(never)]
    fn flush(&mut self) {
        let (keys, counts) = (self.last_keys.get(), std::mem::take(&mut self.last_counts));
        let load = counts.load();
        if load == 0 {
            return;
        }
        let (mut state, mut start) = (self.seed ^ keys.api as u64, 0);
        for end in Levels::of(keys.name).ends() {
            state = hash(state, &keys.name[start..end]);
            start = end;
            let prefix = Keys::new(keys.api, &keys.name[..end], false);
            self.prefixes
                .add(state, &counts, load, |name| name.set(prefix));
        }
        if keys.is_key || start < keys.name.len() {
            state = hash(state, &keys.name[start..]) ^ u64::from(keys.is_key);
            self.prefixes
                .add(state, &counts, load, |name| name.set(keys));
        }
    }

    fn into_traffic(mut self) -> Traffic {
        self.flush();
        let (clients, prefixes) = (self.clients.entries(), self.prefixes.entries());
        Traffic {
            seconds: 0,
            total: self.total,
            clients: clients
                .map(|(client, counts)| (client.name(), *counts))
                .collect(),
            prefixes: prefixes
                .map(|(keys, counts)| (keys.get().node(), *counts))
                .collect(),
        }
    }
}
