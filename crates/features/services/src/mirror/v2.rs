//! Applies the updates of v2.
//!
//! Its TTLs keep running while members are down, and restored ones may have run out already. Keys
//! can so expire in a fault that is too short to make the mirror stale, and every interruption of
//! the follower counts as one.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::freshness::{GRACE_MS, SETTLE_MS};
use super::{Load, Mirror};
use crate::directory::{Api, Gap, Key, Unknown};
use crate::layout::Span;
use crate::update::{V2Failure, V2Key, V2Update};

impl Mirror {
    pub(super) fn take_v2(&mut self, update: V2Update<'_>, now_ms: u64) {
        // A response may have been on its way when the user was refused.
        if !self.follows_v2() {
            return;
        }

        let is_settled = self.v2_settled_ms.is_some_and(|at_ms| at_ms <= now_ms);
        let grace = match is_settled {
            true => self.freshness.grace_end_ms(now_ms),
            false => Some(now_ms + GRACE_MS),
        };
        match update {
            V2Update::Page(span, page) => {
                let kept: BTreeSet<_> = page.iter().map(|one| one.key.as_bytes()).collect();
                let is_kept = |key: &[u8]| kept.contains(key);
                for key in self.directory.keys_except(Api::V2, Some(span), is_kept) {
                    self.directory.vanish(&key, grace);
                }
                page.iter().for_each(|one| self.put_v2(one));
                self.set_v2_gap(span, None);
                self.v2_settled_ms.get_or_insert(now_ms + SETTLE_MS);
            }
            V2Update::Loaded => {
                self.has_read_v2 = true;
                if !matches!(self.load, Load::Running { .. }) {
                    self.directory.end_retry();
                }
            }
            V2Update::Put(one) => self.put_v2(one),
            // Unlike v3, v2 distinguishes a deletion from an expiry.
            V2Update::Deleted(key) => self.remove_v2(key, None),
            V2Update::Expired(key) => self.remove_v2(key, grace),
            V2Update::Failed(span, why) => self.note_v2_failure(span, why),
        }
    }

    fn note_v2_failure(&mut self, span: &Span, why: &V2Failure) {
        match why {
            V2Failure::NotServed | V2Failure::Denied => {
                self.directory.retain(Api::V2, Some(span), |_| false);
            }
            V2Failure::Unusable(_) => {}
            // An outage changes nothing that is known.
            V2Failure::Unavailable(_) if !self.has_read_v2 => {}
            V2Failure::Unavailable(_) | V2Failure::Disconnected(_) => {
                self.v2_settled_ms = None;
                return;
            }
        }
        self.set_v2_gap(span, why.doubt());
        if why.doubt().is_some() {
            self.v2_error = Some(why.to_string());
        }
    }

    fn set_v2_gap(&mut self, span: &Span, why: Option<Unknown>) {
        let gap = why.map(|why| Gap {
            why,
            api: Api::V2,
            span: span.clone(),
        });
        let is_old = |gap: &Gap| gap.api == Api::V2 && gap.span.overlaps(span);
        self.directory.set_gaps(is_old, Vec::from_iter(gap));
    }

    fn remove_v2(&mut self, key: &str, grace_end_ms: Option<u64>) {
        self.directory.discount(&key_of(key), true);
        self.directory.vanish(&key_of(key), grace_end_ms);
    }

    fn put_v2(&mut self, one: &V2Key) {
        let (key, value) = (one.key.as_bytes(), one.value.as_bytes());
        let skipped = self.directory.put(Api::V2, key, value, one.lifetime);
        self.report_skipped(key, skipped);
    }
}

fn key_of(text: &str) -> Key {
    Key {
        api: Api::V2,
        bytes: Bytes::copy_from_slice(text.as_bytes()),
    }
}
