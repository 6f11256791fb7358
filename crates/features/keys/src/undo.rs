//! Plans the return of keys to an earlier state.

mod span;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use client::Client;
use client::pages::{PageSize, Pages};
use proto::etcdserverpb::{LeaseTimeToLiveRequest, RangeRequest};
use proto::mvccpb::KeyValue;

pub use self::span::{Span, disjoint};
use crate::error::Result;
use crate::plan::Change;

const LEASES_MAX: usize = 100_000;

/// The effect of an undo on one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Restore,
    Revert,
    Delete,
    /// Without its lease, the key would never expire.
    SkipExpired,
}

/// A key that differs between the past and the present.
pub struct Difference {
    pub action: Action,
    /// It must not be made if the action skips the key.
    pub change: Change,
    pub stored: Option<KeyValue>,
}

/// A cluster or a copy of its keys, and the revision to read. 0 is the newest.
pub struct Moment<'a, C>(pub &'a C, pub i64);

pub struct Undo<'a, C> {
    present: Moment<'a, C>,
    /// Keep the keys that were created later.
    pub keeps_new: bool,
    /// Only restore deleted keys.
    pub keeps_existing: bool,
    /// Whether each lease still exists.
    leases: BTreeMap<i64, bool>,
}

impl<'a, C: Client> Undo<'a, C> {
    pub fn new(present: Moment<'a, C>) -> Self {
        Undo {
            present,
            keeps_new: false,
            keeps_existing: false,
            leases: BTreeMap::new(),
        }
    }

    /// Reports the differences in [`disjoint`] spans, and changes nothing.
    pub async fn compare(
        &mut self,
        past: Moment<'_, impl Client>,
        spans: &[Span],
        report: &mut dyn FnMut(Difference) -> Result<()>,
    ) -> Result<()> {
        for span in spans {
            let mut past = Keys::new(&past, span);
            let mut present = Keys::new(&self.present, span);
            loop {
                let keys = [past.peek().await?, present.peek().await?];
                let Some(key) = keys.into_iter().flatten().min() else {
                    break;
                };
                let then = past.page.pop_front_if(|pair| pair.key == key);
                let stored = present.page.pop_front_if(|pair| pair.key == key);
                let Some(action) = self.action(then.as_ref(), stored.as_ref()).await? else {
                    continue;
                };

                let change = Change {
                    key,
                    mod_revision: stored.as_ref().map_or(0, |now| now.mod_revision),
                    lease: then.as_ref().map_or(0, |then| then.lease),
                    value: then.map(|then| then.value),
                    source: None,
                };
                report(Difference {
                    action,
                    change,
                    stored,
                })?;
            }
        }
        Ok(())
    }

    async fn action(
        &mut self,
        then: Option<&KeyValue>,
        now: Option<&KeyValue>,
    ) -> Result<Option<Action>> {
        Ok(match (then, now) {
            (_, Some(_)) if self.keeps_existing => None,
            (None, _) => (!self.keeps_new).then_some(Action::Delete),
            (Some(a), Some(b)) if (&a.value, a.lease) == (&b.value, b.lease) => None,
            (Some(then), _) if !self.has_lease(then.lease).await? => Some(Action::SkipExpired),
            (Some(_), Some(_)) => Some(Action::Revert),
            (Some(_), None) => Some(Action::Restore),
        })
    }

    async fn has_lease(&mut self, id: i64) -> Result<bool> {
        if id == 0 || self.leases.contains_key(&id) {
            return Ok(id == 0 || self.leases[&id]);
        }
        let request = LeaseTimeToLiveRequest { id, keys: false };
        let answer = self.present.0.call(&request).await?;
        if self.leases.len() >= LEASES_MAX {
            self.leases.clear();
        }
        Ok(*self.leases.entry(id).or_insert(answer.ttl >= 0))
    }
}

/// The keys of a span, in their order.
struct Keys<'a, C> {
    client: &'a C,
    pages: Pages,
    page: VecDeque<KeyValue>,
}

impl<'a, C: Client> Keys<'a, C> {
    fn new(&Moment(client, revision): &Moment<'a, C>, span: &Span) -> Self {
        let range = RangeRequest {
            revision,
            ..span.range()
        };
        Keys {
            client,
            pages: Pages::new(range, PageSize::BULK),
            page: VecDeque::new(),
        }
    }

    async fn peek(&mut self) -> Result<Option<Bytes>> {
        if self.page.is_empty() && self.pages.has_more {
            self.page = self.pages.next(self.client).await?.kvs.into();
        }
        Ok(self.page.front().map(|pair| pair.key.clone()))
    }
}
