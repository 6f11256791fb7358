//! Searches with ranges alone, where a watch would burden etcd.
//!
//! A version of a key names its own revision, so one range leads to the version before it. Nothing
//! names a deletion: it is found by probing earlier revisions, and by bisection. Keys can come and
//! go between two probes, so those revisions stay unknown.

use backup::key_history::{Query, Revisions, Search};
use client::pages::{PageSize, Pages};
use client::{Client, Error};
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;

use super::Progress;

/// This many revisions are probed one by one, before the distance starts to double.
const ADJACENT_PROBES: i64 = 16;

pub(super) struct Walk<'a, C> {
    client: &'a C,
    search: &'a mut Search,
    query: Query,
    /// The last version that was read as a previous value, and the revision of that read.
    previous: Option<(i64, KeyValue)>,
}

impl<'a, C: Client> Walk<'a, C> {
    pub(super) fn new(client: &'a C, search: &'a mut Search) -> Self {
        Walk {
            client,
            query: search.query().clone(),
            search,
            previous: None,
        }
    }

    /// Adds what ranges can prove about `revisions`. The revision before them must be readable.
    pub(super) async fn run(
        &mut self,
        revisions: Revisions,
        progress: Progress<'_>,
    ) -> Result<(), Error> {
        let (oldest, mut newest) = revisions.into_inner();
        while let Some(run) = self.search.missing(oldest..=newest) {
            let revision = *run.end();
            progress(format_args!("revision {revision}"));

            newest = if self.query.is_prefix {
                // The keys that remain say nothing about those that were deleted beside them.
                if self.count(revision).await? > 0 {
                    break;
                }
                self.skip_absence(run).await?
            } else if let Some(pair) = self.get(revision).await? {
                self.add_version(&pair, oldest..=revision).await?;
                pair.mod_revision - 1
            } else {
                self.skip_absence(run).await?
            };
        }
        Ok(())
    }

    async fn get(&mut self, revision: i64) -> Result<Option<KeyValue>, Error> {
        if let Some((_, pair)) = self.previous.take_if(|(read, _)| *read == revision) {
            return Ok(Some(pair));
        }
        let request = self.query.range(revision);
        Ok(self.client.call(&request).await?.kvs.pop())
    }

    /// Reads only etcd's index.
    async fn count(&self, revision: i64) -> Result<i64, Error> {
        let request = RangeRequest {
            count_only: true,
            ..self.query.range(revision)
        };
        Ok(self.client.call(&request).await?.count)
    }

    /// Takes the version that the single key has at the end of `readable`.
    async fn add_version(&mut self, pair: &KeyValue, readable: Revisions) -> Result<(), Error> {
        let revision = pair.mod_revision;
        self.search.cover(revision + 1..=*readable.end());
        if revision < *readable.start() || self.search.missing(revision..=revision).is_none() {
            return Ok(());
        }

        let mut previous = None;
        if pair.version > 1 {
            previous = self.get(revision - 1).await?;
        }
        self.search.add_event(pair, previous.as_ref());
        self.search.cover(revision..=revision);
        self.previous = previous.map(|pair| (revision - 1, pair));
        Ok(())
    }

    /// Takes a run at whose end no selected key exists. Adds a deletion in it, if the probes find
    /// one, and returns the revision at which the walk continues.
    async fn skip_absence(&mut self, run: Revisions) -> Result<i64, Error> {
        let floor = run.start() - 1;
        let mut absent = *run.end();
        let (mut present, mut count) = loop {
            if absent == floor {
                return Ok(floor);
            }
            let distance = run.end() - absent;
            let step = if distance < ADJACENT_PROBES {
                1
            } else {
                distance
            };
            let probe = (absent - step).max(floor);
            match self.count(probe).await? {
                // One revision cannot both create and delete a key.
                0 if probe + 1 == absent => self.search.cover(absent..=absent),
                0 => {}
                count => break (probe, count),
            }
            absent = probe;
        };

        while present + 1 < absent {
            let probe = present.midpoint(absent);
            match self.count(probe).await? {
                0 => absent = probe,
                found => (present, count) = (probe, found),
            }
        }
        self.add_deletion(absent, count).await?;
        Ok(present)
    }

    /// Adds the revision that has deleted all `count` selected keys.
    async fn add_deletion(&mut self, revision: i64, mut count: i64) -> Result<(), Error> {
        let mut pages = Pages::new(self.query.range(revision - 1), PageSize::BULK);
        let mut result = Ok(());
        while result.is_ok() && pages.has_more && self.search.has_room(revision) {
            result = pages.next(self.client).await.map(|page| {
                count -= page.kvs.len() as i64;
                for pair in &page.kvs {
                    let deleted = KeyValue {
                        key: pair.key.clone(),
                        mod_revision: revision,
                        ..KeyValue::default()
                    };
                    self.search.add_event(&deleted, Some(pair));
                }
            });
        }

        // After a compaction, the pages so far are still part of the result.
        if self.search.omit(revision, count.max(0).unsigned_abs()) {
            self.search.cover(revision..=revision);
        }
        result
    }
}
