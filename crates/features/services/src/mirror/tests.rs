//! The transitions of the mirror, one at a time. `sim` combines them.

use std::time::Duration;

use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};

use super::*;
use crate::directory::Lifetime;
use crate::update::{Update, V2Failure, V2Key, V2Update};

const START_MS: u64 = 1_800_000_000_000;

impl Mirror {
    /// For a planted defect of `sim`: ends the grace periods as if they had run all the time.
    pub(crate) fn end_grace_by_the_clock(&mut self, now_ms: u64) {
        self.directory.end_grace(now_ms);
    }
}

/// A mirror with its time.
struct Rig {
    mirror: Mirror,
    now_ms: u64,
}

fn kv(key: &str) -> KeyValue {
    KeyValue {
        key: key.to_owned().into(),
        value: "10.0.0.1:80".into(),
        lease: 7,
        mod_revision: 5,
        ..KeyValue::default()
    }
}

fn v2_key(key: &str) -> V2Key {
    V2Key {
        key: key.to_owned(),
        value: "10.0.0.2:80".to_owned(),
        lifetime: Lifetime::Until { ms: 0 },
    }
}

fn all() -> Span {
    Span::below(b"services/")
}

impl Rig {
    fn new(bytes_max: usize) -> Rig {
        let prefixes = Prefixes::default();
        let spans = prefixes.spans();
        Rig {
            mirror: Mirror::new(prefixes, spans, bytes_max, START_MS),
            now_ms: START_MS,
        }
    }

    fn loaded(keys: &[&str]) -> Rig {
        let mut rig = Rig::new(1 << 20);
        rig.load(keys);
        rig.v2(V2Update::Loaded);
        rig
    }

    /// A process whose cache has `services/web/a`, with the rest of its grace period.
    fn restarted(age_ms: i64, grace_ms: Option<u64>) -> Rig {
        let mut rig = Rig::new(1 << 20);
        let confirmed_ms = START_MS.saturating_add_signed(-age_ms);
        let saved = SavedKey {
            value: "10.0.0.1:80".into(),
            lifetime: Lifetime::Lease(7),
            grace_end_ms: grace_ms.map(|ms| confirmed_ms + ms),
        };
        rig.take(Input::Restored(Saved {
            keys: vec![(Key::v3("services/web/a".into()), saved)],
            ignored: Vec::new(),
            lacks: Some(Lacks::default()),
            revision: 3,
            confirmed_ms,
        }));
        rig
    }

    fn take(&mut self, input: Input<'_>) -> Vec<Effect> {
        self.mirror.take(input, self.now_ms)
    }

    fn v3(&mut self, update: Update<'_>) -> Vec<Effect> {
        self.take(Input::V3(update))
    }

    fn v2(&mut self, update: V2Update<'_>) -> Vec<Effect> {
        self.take(Input::V2(update))
    }

    fn load(&mut self, keys: &[&str]) -> Vec<Effect> {
        let page: Vec<_> = keys.iter().copied().map(kv).collect();
        self.v3(Update::Loading);
        self.v3(Update::Page(&all(), &page));
        self.confirm();
        self.v3(Update::Loaded { revision: 1 })
    }

    fn event(&mut self, kind: EventType, key: &str) -> Vec<Effect> {
        self.v3(Update::Events(&[Event {
            r#type: kind.into(),
            kv: Some(kv(key)),
            prev_kv: None,
        }]))
    }

    fn confirm(&mut self) -> Vec<Effect> {
        self.v3(Update::Confirmed {
            age: Duration::ZERO,
        })
    }

    fn stay_in_sync(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.now_ms += 1_000;
            self.confirm();
        }
    }

    /// The logged troubles of so many seconds without a confirmation.
    fn wait(&mut self, seconds: u64, unreachable: Option<&str>) -> Vec<Trouble> {
        let mut troubles = Vec::new();
        for _ in 0..seconds {
            self.now_ms += 1_000;
            for effect in self.take(Input::Tick {
                unreachable,
                lockout: None,
            }) {
                if let Effect::Log(Notice::Trouble { trouble, .. }) = effect {
                    troubles.push(trouble);
                }
            }
        }
        troubles
    }

    /// The last parts of the served keys, with `?` for an unconfirmed one.
    fn served(&self) -> String {
        let directory = self.mirror.known().expect("the keys are known");
        let shown = directory.stored().map(|(key, ..)| {
            let mark = if directory.is_unconfirmed(&key) {
                "?"
            } else {
                ""
            };
            let text = String::from_utf8_lossy(&key.bytes).into_owned();
            format!("{}{mark}", text.rsplit('/').next().unwrap_or_default())
        });
        shown.collect::<Vec<_>>().join(" ")
    }

    /// `None`: the lookup fails.
    fn count(&self, name: &str) -> Option<usize> {
        Some(self.mirror.known()?.find(name, |_| true).ok()?.len())
    }

    fn trouble(&self) -> Option<Trouble> {
        self.mirror.trouble(self.now_ms)
    }
}

#[test]
fn nothing_is_served_until_both_apis_have_been_read() {
    let mut rig = Rig::new(1 << 20);
    assert!(!rig.mirror.follows_v2());

    assert!(rig.load(&["services/web/a"]).contains(&Effect::RestartV2));
    assert_eq!(rig.trouble(), Some(Trouble::NotLoaded));
    assert!(rig.mirror.known().is_none() && rig.mirror.follows_v2());

    assert_eq!(rig.v2(V2Update::Loaded), [Effect::Changed]);
    assert_eq!((rig.served(), rig.trouble()), ("a".into(), None));
}

#[test]
fn a_deletion_applies_at_once_in_sync_and_after_the_grace_period_otherwise() {
    let mut rig = Rig::loaded(&["services/web/a", "services/web/b"]);
    rig.event(EventType::Delete, "services/web/a");
    assert_eq!(rig.served(), "b");

    rig.wait(20, None);
    rig.event(EventType::Delete, "services/web/b");
    assert!(rig.confirm().contains(&Effect::RestartV2));
    assert_eq!(rig.mirror.confirmation_due_ms(), Some(rig.now_ms + 15_000));
    rig.stay_in_sync(14);
    assert_eq!(rig.served(), "b?");
    rig.stay_in_sync(1);
    assert_eq!(rig.served(), "");
}

#[test]
fn only_an_expiry_of_v2_gets_grace() {
    let mut rig = Rig::loaded(&[]);
    let page = ["/services/web/a", "/services/web/b", "/services/web/c"].map(v2_key);
    let span = Span::below(b"/services/");
    rig.v2(V2Update::Page(&span, &page));

    rig.wait(20, None);
    rig.v2(V2Update::Deleted("/services/web/a"));
    rig.v2(V2Update::Expired("/services/web/b"));
    rig.v2(V2Update::Page(&span, &[]));
    assert_eq!(rig.served(), "b? c?");
    rig.v2(V2Update::Put(&page[1]));
    assert_eq!(rig.served(), "b c?");
    rig.v2(V2Update::Failed(&span, &V2Failure::NotServed));
    assert_eq!(rig.served(), "");
}

#[test]
fn a_short_interruption_of_v2_gives_grace_only_to_its_keys_and_only_until_it_has_settled() {
    let mut rig = Rig::loaded(&["services/web/d"]);
    let page = ["/services/web/a", "/services/web/b", "/services/web/c"].map(v2_key);
    let span = Span::below(b"/services/");
    rig.v2(V2Update::Page(&span, &page));

    let failure = V2Failure::Disconnected("reset".into());
    rig.v2(V2Update::Failed(&span, &failure));
    rig.stay_in_sync(5);
    rig.v2(V2Update::Page(&span, &page[1..]));
    rig.stay_in_sync(2);
    rig.v2(V2Update::Expired("/services/web/b"));
    rig.event(EventType::Delete, "services/web/d");
    rig.stay_in_sync(1);
    rig.v2(V2Update::Expired("/services/web/c"));
    assert_eq!(rig.served(), "a? b?");
}

#[test]
fn a_restart_gives_grace_unless_only_this_host_was_off_for_long() {
    for (age_ms, cluster_away_s, expected) in [(500, 0, "a?"), (600_000, 0, ""), (600_000, 7, "a?")]
    {
        let mut rig = Rig::restarted(age_ms, None);
        assert_eq!(rig.mirror.age_ms(rig.now_ms), age_ms.unsigned_abs());
        assert_eq!((rig.served(), rig.mirror.revision()), ("a".into(), 3));
        rig.wait(cluster_away_s, None);
        rig.load(&[]);
        assert_eq!(rig.served(), expected, "{age_ms} ms, {cluster_away_s} s");
    }
}

#[test]
fn an_outage_uses_up_one_second_of_a_grace_period() {
    let mut rig = Rig::loaded(&["services/web/a"]);
    rig.wait(20, None);
    rig.load(&[]);
    rig.stay_in_sync(4);

    for _ in 0..10 {
        rig.wait(20, None);
        rig.confirm();
        assert_eq!(rig.served(), "a?");
    }
    rig.stay_in_sync(1);
    assert_eq!(rig.served(), "");
}

#[test]
fn a_late_response_ends_an_outage_but_steadily_slow_ones_are_none() {
    for (gap_ms, age_ms, responses) in [(10_000, 5_000, 20), (5_000, 1_500, 4)] {
        let mut rig = Rig::loaded(&["services/web/a"]);
        rig.wait(20, None);
        rig.load(&[]);
        let age = Duration::from_millis(age_ms);
        let last = (1..).find(|_| {
            rig.now_ms += gap_ms;
            rig.v3(Update::Confirmed { age });
            rig.served().is_empty()
        });
        assert_eq!(last, Some(responses), "{gap_ms} ms");
    }
}

#[test]
fn a_restart_continues_a_grace_period_whatever_the_clock_says() {
    const DAY_MS: u64 = 86_400_000;
    for (age_ms, grace_ms, left_s) in [
        (2_000, 9_000, 7),
        (60_000, 9_000, 8),
        (600_000, 9_000, 0),
        (-86_400_000, 9_000, 9),
        (2_000, 16_000, 14),
        (0, DAY_MS, 21),
    ] {
        let mut rig = Rig::restarted(age_ms, Some(grace_ms));
        assert_eq!(rig.served(), "a?");
        rig.load(&[]);
        let seconds = (0..).find(|_| {
            let is_gone = rig.served().is_empty();
            rig.stay_in_sync(1);
            is_gone
        });
        assert_eq!(seconds, Some(left_s), "{age_ms} ms");
    }
}

#[test]
fn a_refusal_empties_both_apis_and_a_late_response_of_v2_adds_nothing() {
    let mut rig = Rig::loaded(&["services/web/a"]);
    let late = v2_key("/services/web/b");
    rig.v2(V2Update::Put(&late));

    assert!(
        rig.v3(Update::Refused("no"))
            .contains(&Effect::Refused(true))
    );
    rig.v2(V2Update::Put(&late));
    assert_eq!(rig.mirror.directory().stored().count(), 0);
    assert_eq!(
        (rig.count("web"), rig.trouble()),
        (None, Some(Trouble::Refused))
    );
    assert_eq!(rig.wait(20, None), []);

    assert!(
        rig.load(&["services/web/a"])
            .contains(&Effect::Refused(false))
    );
    rig.v2(V2Update::Loaded);
    assert_eq!((rig.served(), rig.trouble()), ("a".into(), None));
}

#[test]
fn keys_that_become_unreadable_get_no_grace_and_are_reported_once() {
    let mut rig = Rig::loaded(&["services/db/a", "services/web/b"]);
    rig.wait(20, None);
    let readable = [Span::below(b"/services/"), Span::below(b"services/web/")];
    let notice = Effect::Log(Notice::Unreadable(vec!["services/".to_owned()]));

    assert_eq!(
        rig.v3(Update::Readable(&readable)),
        [notice, Effect::Changed]
    );
    assert_eq!(rig.v3(Update::Readable(&readable)), []);
    assert_eq!(rig.served(), "b");
    assert_eq!((rig.count("db"), rig.count("web")), (None, Some(1)));

    // A new permission is no evidence until its keys have been read.
    rig.v3(Update::Readable(&Prefixes::default().spans()));
    assert_eq!(rig.count("db"), None);
    rig.load(&["services/web/b"]);
    assert_eq!(rig.count("db"), Some(0));
}

#[test]
fn a_lockout_ends_only_stale_answers_and_only_a_whole_load_ends_it() {
    let mut rig = Rig::loaded(&["services/web/a"]);
    let tick = |rig: &mut Rig| {
        rig.take(Input::Tick {
            unreachable: None,
            lockout: Some("revoked"),
        })
    };
    assert_eq!(tick(&mut rig), []);

    rig.wait(10_000, Some("handshake failure"));
    assert_eq!(rig.count("web"), Some(1));
    rig.v3(Update::Loading);
    assert!(tick(&mut rig).contains(&Effect::DeleteCache));
    rig.event(EventType::Put, "services/web/b");
    rig.confirm();
    rig.v3(Update::Loaded { revision: 9 });
    assert_eq!(
        (rig.count("web"), rig.trouble()),
        (None, Some(Trouble::LockedOut))
    );
    assert!(rig.mirror.lacks_keys(false));

    assert!(
        rig.load(&["services/web/c"])
            .contains(&Effect::Log(Notice::InSync))
    );
    rig.v2(V2Update::Loaded);
    assert_eq!(tick(&mut rig), []);
    assert_eq!(rig.served(), "c");
}

#[test]
fn a_failure_of_v2_keeps_its_keys_and_an_outage_also_keeps_the_absences() {
    let span = Span::below(b"/services/");
    for (failure, is_first, expected) in [
        (V2Failure::Unusable("large".into()), false, (Some(1), None)),
        (
            V2Failure::Unavailable("503".into()),
            false,
            (Some(1), Some(0)),
        ),
        (V2Failure::Unavailable("503".into()), true, (None, None)),
        (
            V2Failure::Disconnected("gRPC".into()),
            true,
            (Some(0), Some(0)),
        ),
        (V2Failure::Denied, false, (None, None)),
        (V2Failure::NotServed, false, (Some(0), Some(0))),
    ] {
        let mut rig = Rig::new(1 << 20);
        rig.load(&[]);
        if !is_first {
            rig.v2(V2Update::Page(&span, &[v2_key("/services/old/a")]));
            rig.v2(V2Update::Loaded);
        }
        rig.v2(V2Update::Failed(&span, &failure));
        rig.v2(V2Update::Loaded);
        assert_eq!(
            (rig.count("old"), rig.count("none")),
            expected,
            "{failure:?}"
        );
        assert_eq!(rig.mirror.v2_error().is_some(), expected.1.is_none());

        rig.v2(V2Update::Page(&span, &[]));
        assert_eq!((rig.count("none"), rig.mirror.v2_error()), (Some(0), None));
    }
}

#[test]
fn suspect_keys_are_served_until_a_load_replaces_them_without_grace() {
    let mut rig = Rig::loaded(&["services/web/a"]);
    assert_eq!(rig.v3(Update::Suspect), []);
    assert_eq!(rig.served(), "a");
    rig.load(&["services/web/b"]);
    assert_eq!(rig.served(), "b");
}

#[test]
fn untrusted_keys_are_discarded_with_the_cache() {
    let mut rig = Rig::loaded(&["services/web/a"]);
    assert!(rig.v3(Update::Untrusted).contains(&Effect::DeleteCache));
    assert!(rig.mirror.known().is_none() && rig.mirror.revision() == 0);

    rig.load(&[]);
    rig.v2(V2Update::Loaded);
    assert_eq!(rig.served(), "");
}

#[test]
fn a_full_directory_asks_for_a_load_once_it_has_room() {
    let keys = ["services/web/a", "services/web/b", "services/web/c"];
    let mut rig = Rig::new(1_000);
    rig.load(&keys);
    rig.v2(V2Update::Loaded);
    assert_eq!(
        (rig.count("web"), rig.count("db"), rig.trouble()),
        (None, Some(0), None)
    );
    assert!(!rig.mirror.lacks_keys(true));

    rig.event(EventType::Delete, keys[2]);
    assert!(!rig.mirror.lacks_keys(false));
    let looks = (1..=70).filter(|_| rig.mirror.lacks_keys(true));
    assert_eq!(Vec::from_iter(looks), [1, 2, 4, 8, 16, 32, 64]);

    rig.take(Input::Budget(1 << 20));
    assert!(rig.mirror.lacks_keys(false));
    rig.load(&keys);
    assert_eq!(rig.count("web"), None);
    rig.v2(V2Update::Loaded);
    assert_eq!(
        (rig.count("web"), rig.mirror.lacks_keys(true)),
        (Some(3), false)
    );
}

#[test]
fn each_trouble_is_logged_once_and_a_quiet_start_is_none() {
    let mut rig = Rig::new(1 << 20);
    assert_eq!(rig.wait(3, Some("refused")), []);
    assert_eq!(rig.wait(11, None), []);
    assert_eq!(rig.wait(5, None), [Trouble::Unknown]);

    rig.load(&[]);
    assert_eq!(rig.wait(6, None), []);
    assert_eq!(rig.wait(60, Some("refused")), [Trouble::Stale]);
    assert!(rig.confirm().contains(&Effect::Log(Notice::InSync)));
    assert_eq!(rig.confirm(), []);
}
