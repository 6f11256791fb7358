//! Applies the updates of v3, which also decide the mirror's age and access.

use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use super::freshness::{Freshness, GRACE_MS};
use super::{Effect, Load, Mirror, Notice, STALE_AFTER_MS, Syncs, Trouble, V3};
use crate::directory::{Api, Gap, Key, Lifetime};
use crate::layout::Span;
use crate::update::Update;

/// If a cache is older, and the cluster responds at the start, then this host was off. That is no
/// reason to doubt a deletion.
const CACHE_TRUST_MS: u64 = 5 * 60_000;

impl Mirror {
    pub(super) fn take_v3(&mut self, update: Update<'_>, now_ms: u64) {
        match update {
            Update::Readable(spans) => self.limit_to(spans),
            Update::Loading => self.begin_load(now_ms),
            Update::Page(span, page) => self.take_page(span, page, now_ms),
            Update::Loaded { revision } => self.end_load(revision, now_ms),
            Update::Watching { is_resumed: false } => {}
            Update::Watching { is_resumed: true } => self.resume(now_ms),
            Update::Events(events) => self.take_events(events, now_ms),
            Update::Confirmed { age } => {
                self.confirm(now_ms.saturating_sub(age.as_millis() as u64), now_ms);
            }
            Update::Failed(why) => self.last_error = Some(why.to_owned()),
            Update::Refused(why) => self.deny(Trouble::Refused, why),
            Update::Suspect => self.load = Load::Planned,
            Update::Untrusted => self.forget(),
        }
    }

    fn limit_to(&mut self, readable: &[Span]) {
        let is_readable = |key: &[u8]| readable.iter().any(|span| span.contains(key));
        self.directory.retain(Api::V3, None, is_readable);
        if let Some(losses) = &mut self.losses {
            losses.retain(is_readable);
        }

        // The gaps that have closed stay until their keys are loaded.
        let before = self.unreadable();
        self.denied = Gap::denied(&self.wanted, readable);
        self.directory.set_gaps(|_| false, self.denied.clone());

        let unreadable = self.unreadable();
        if unreadable != before && !unreadable.is_empty() {
            self.log(Notice::Unreadable(unreadable));
        }
    }

    /// Ends the grace periods in the cache of a host that was off, and returns whether it was.
    fn note_downtime(&mut self, now_ms: u64) -> bool {
        let was_off = self.syncs == Syncs::default()
            && now_ms - self.started_ms < STALE_AFTER_MS
            && self.age_ms(now_ms) > CACHE_TRUST_MS;
        if was_off {
            self.directory.end_grace(u64::MAX);
        }
        was_off
    }

    fn resume(&mut self, now_ms: u64) {
        self.is_catching_up = self.note_downtime(now_ms);
        if self.syncs == Syncs::default() {
            self.freshness.unsettle(now_ms);
        }
        self.syncs.resumes += 1;
        self.effects.push(Effect::RestartV2);
    }

    /// A load means that changes were missed, so a key that it lacks may have expired in a fault.
    fn begin_load(&mut self, now_ms: u64) {
        let was_off = self.note_downtime(now_ms);
        let is_routine =
            self.load == Load::Planned && self.freshness.grace_end_ms(now_ms).is_none();
        self.directory.begin_retry();
        self.load = Load::Running {
            gives_grace: self.v3 == V3::Known && !was_off && !is_routine,
        };
    }

    fn take_page(&mut self, span: &Span, page: &[KeyValue], now_ms: u64) {
        let grace = match self.load {
            Load::Running { gives_grace } => gives_grace.then_some(now_ms + GRACE_MS),
            Load::Idle | Load::Planned => None,
        };
        let is_kept = |key: &[u8]| page.binary_search_by(|kv| kv.key[..].cmp(key)).is_ok();
        for key in self.directory.keys_except(Api::V3, Some(span), is_kept) {
            self.directory.vanish(&key, grace);
        }
        for kv in page {
            self.put(kv, grace);
        }
    }

    fn end_load(&mut self, revision: i64, now_ms: u64) {
        match std::mem::replace(&mut self.load, Load::Idle) {
            Load::Running { gives_grace: true } => self.freshness.unsettle(now_ms),
            // A lockout has discarded its first pages.
            Load::Idle if self.is_denied() => return,
            _ => {}
        }

        let denied = self.denied.clone();
        self.directory.set_gaps(|gap| gap.api == Api::V3, denied);
        self.syncs.loads += 1;
        self.revision = revision;
        self.v3 = V3::Known;
        self.note_recovery(now_ms);
        self.effects.push(Effect::Refused(false));
        self.effects.push(Effect::RestartV2);
    }

    fn take_events(&mut self, events: &[Event], now_ms: u64) {
        if self.is_denied() {
            return;
        }
        let grace = (self.freshness.grace_end_ms(now_ms)).filter(|_| !self.is_catching_up);
        for event in events {
            let Some(kv) = &event.kv else { continue };
            self.revision = self.revision.max(kv.mod_revision);

            let is_deleted = event.r#type() == EventType::Delete;
            let key = Key::v3(kv.key.clone());
            if is_deleted || kv.version > 1 {
                self.directory.discount(&key, is_deleted);
            }
            match is_deleted {
                true if grace.is_none() && !self.is_catching_up => self.lose(&key, now_ms),
                true => self.directory.vanish(&key, grace),
                false => self.put(kv, grace),
            }
        }
    }

    fn put(&mut self, kv: &KeyValue, grace: Option<u64>) {
        let lifetime = Lifetime::of_lease(kv.lease);
        let skipped = self.directory.replace(&kv.key, &kv.value, lifetime, grace);
        self.report_skipped(&kv.key, skipped);
    }

    fn confirm(&mut self, at_ms: u64, now_ms: u64) {
        // The connections of v2 may have stalled in the same fault.
        if self.freshness.has_lapsed(now_ms) {
            self.effects.push(Effect::RestartV2);
        }
        if let Some(pause_ms) = self.freshness.pause_ms(now_ms) {
            self.directory.postpone_grace(pause_ms, now_ms + GRACE_MS);
        }
        self.freshness.confirm(at_ms, now_ms);
        self.is_catching_up = false;

        // Only now is it certain that their owners have not returned.
        for key in self.directory.out_of_grace(at_ms) {
            self.lose(&key, now_ms);
        }
        // After a fault, this host first needs time to correct its keys.
        if self.freshness.grace_end_ms(now_ms).is_none() {
            self.directory.forget_ended_checks(at_ms);
        }
        self.note_recovery(now_ms);
    }

    fn note_recovery(&mut self, now_ms: u64) {
        if !self.freshness.is_stale(now_ms) && !self.is_denied() {
            self.last_error = None;
            if self.logged.take().is_some() {
                self.log(Notice::InSync);
            }
        }
    }

    /// A connection can outlast the certificate that opened it, so current keys stay.
    pub(super) fn lock_out(&mut self, why: &str, now_ms: u64) {
        if self.freshness.is_stale(now_ms) && self.v3 != V3::Denied(Trouble::LockedOut) {
            self.deny(Trouble::LockedOut, why);
        }
    }

    fn deny(&mut self, trouble: Trouble, why: &str) {
        // A host that is locked out may be refused too, which adds nothing.
        let trouble = match self.v3 {
            V3::Denied(Trouble::LockedOut) => Trouble::LockedOut,
            _ => trouble,
        };
        if self.v3 != V3::Denied(trouble) || self.load != Load::Idle {
            self.forget();
            self.v3 = V3::Denied(trouble);
        }
        self.last_error = Some(why.to_owned());
        self.effects.push(Effect::Refused(true));
        self.report(trouble, Some(why.to_owned()));
    }

    fn forget(&mut self) {
        self.directory.clear();
        if let Some(losses) = &mut self.losses {
            losses.retain(|_| false);
        }
        self.v3 = V3::Unknown;
        self.has_read_v2 = false;
        self.revision = 0;
        self.freshness = Freshness::default();
        self.load = Load::Idle;
        self.effects
            .extend([Effect::RestartV2, Effect::DeleteCache]);
    }
}
