//! The rules for lost instances that the simulator's plans do not reach.

use std::time::Duration;

use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use serde_json::json;

use super::*;
use crate::layout::Prefixes;
use crate::mirror::{Input, Lacks, Mirror, Saved, SavedKey};
use crate::update::{Update, V2Update};

/// An agent in sync, whose members find every instance stranded, and whose probes succeed
/// except at one closed port.
struct Rig {
    mirror: Mirror,
    now_ms: u64,
    is_cut: bool,
    closed: Option<&'static str>,
    questions: usize,
    probes: usize,
}

impl Rig {
    fn starting(now_ms: u64) -> Rig {
        let prefixes = Prefixes::default();
        let mut mirror = Mirror::new(prefixes.clone(), prefixes.spans(), 64 << 20, now_ms);
        mirror.enable_probes();
        Rig {
            mirror,
            now_ms,
            is_cut: false,
            closed: None,
            questions: 0,
            probes: 0,
        }
    }

    fn new() -> Rig {
        let mut rig = Rig::starting(1_800_000_000_000);
        rig.take(Input::V3(Update::Loaded { revision: 1 }));
        rig.take(Input::V2(V2Update::Loaded));
        rig.wait(1);
        rig
    }

    fn take(&mut self, input: Input<'_>) {
        for effect in self.mirror.take(input, self.now_ms) {
            let (ticket, finding, count) = match effect {
                Effect::Ask(ticket, _) => (ticket, Finding::Stranded, &mut self.questions),
                Effect::Probe(ticket, address) if self.closed == Some(&address.to_string()) => {
                    (ticket, Finding::Unreached, &mut self.probes)
                }
                Effect::Probe(ticket, _) => (ticket, Finding::Reached, &mut self.probes),
                _ => continue,
            };
            *count += 1;
            self.take(Input::Found(&ticket, finding));
        }
    }

    fn wait(&mut self, seconds: u64) {
        for _ in 0..seconds {
            let end_ms = self.now_ms + 1_000;
            while let Some(due_ms) = self.mirror.review_due_ms().filter(|ms| *ms < end_ms) {
                self.now_ms = self.now_ms.max(due_ms);
                self.take(Input::Due);
            }
            self.now_ms = end_ms;
            let (unreachable, lockout, age) = (None, None, Duration::ZERO);
            self.take(Input::Tick {
                unreachable,
                lockout,
            });
            if !self.is_cut {
                self.take(Input::V3(Update::Confirmed { age }));
            }
        }
    }

    fn change(&mut self, kind: EventType, numbers: std::ops::Range<u16>, more: &serde_json::Value) {
        let numbered = |number: u16| {
            let address = format!("10.0.{}.{}:80", number / 256, number % 256);
            let mut value = json!({ "Addr": address, "Checked": true, "Meta": {} });
            for (name, field) in more.as_object().into_iter().flatten() {
                value[name] = field.clone();
            }
            value["Meta"]["quorate_host"] = format!("g/h{number}").into();
            event(kind, &number.to_string(), &value, i64::from(number) + 1)
        };
        self.take(Input::V3(Update::Events(&Vec::from_iter(
            numbers.map(numbered),
        ))));
    }

    fn put(&mut self, numbers: std::ops::Range<u16>, more: &serde_json::Value) {
        self.change(EventType::Put, numbers, more);
    }

    fn expire(&mut self, numbers: std::ops::Range<u16>) {
        self.change(EventType::Delete, numbers, &json!({}));
        self.wait(1);
    }

    fn look_up(&self) -> Vec<String> {
        let found = self
            .mirror
            .directory()
            .find("db", |it| it.instance.is_passing());
        found
            .unwrap_or_default()
            .iter()
            .map(|it| it.id.to_string())
            .collect()
    }
}

fn event(kind: EventType, id: &str, value: &serde_json::Value, lease: i64) -> Event {
    Event {
        r#type: kind.into(),
        kv: Some(KeyValue {
            key: format!("services/db/{id}").into(),
            value: value.to_string().into(),
            lease,
            ..KeyValue::default()
        }),
        prev_kv: None,
    }
}

#[test]
fn an_extension_lasts_six_minutes_and_takes_45_probes() {
    let mut rig = Rig::new();
    rig.put(0..1, &json!({}));
    rig.look_up();
    rig.expire(0..1);
    rig.wait(358);
    assert_eq!(rig.look_up(), ["0"]);
    rig.wait(2);
    assert_eq!((rig.look_up().len(), rig.probes), (0, 45));
    assert_eq!(rig.mirror.review_due_ms(), None);
}

#[test]
fn a_service_is_probed_from_its_first_lookup() {
    let mut rig = Rig::new();
    rig.put(0..2, &json!({}));
    rig.expire(0..2);
    rig.wait(100);
    assert_eq!((rig.questions, rig.look_up().len()), (0, 0));
    rig.wait(2);
    assert_eq!(rig.look_up(), ["0", "1"]);
}

#[test]
fn some_instances_are_never_probed() {
    for more in [
        json!({ "Checked": false }),
        json!({ "Meta": { "quorate_probe": "false" } }),
        json!({ "Addr": "127.0.0.1:80" }),
        json!({ "Addr": "169.254.169.254:80" }),
    ] {
        let mut rig = Rig::new();
        rig.put(0..1, &more);
        assert_eq!(rig.look_up(), ["0"]);
        rig.change(EventType::Delete, 0..1, &more);
        assert_eq!((rig.look_up().len(), rig.questions), (0, 0), "{more}");
    }
}

#[test]
fn probes_do_not_keep_the_old_key_of_an_instance_that_fails_under_its_new_one() {
    let old = "x@10.0.0.1:80";
    let passing =
        json!({ "Addr": "10.0.0.1:80", "Checked": true, "Meta": { "quorate_host": "g/h" } });
    // At another address, the failing instance is another one.
    for (address, served) in [("10.0.0.1:80", &[][..]), ("10.0.0.2:80", &[old])] {
        let mut rig = Rig::new();
        rig.take(Input::V3(Update::Events(&[
            event(EventType::Put, old, &passing, 1),
            event(
                EventType::Put,
                "x",
                &json!({ "Failing": { "Addr": address } }),
                2,
            ),
        ])));
        assert_eq!(rig.look_up(), [old]);

        let expiry = event(EventType::Delete, old, &json!({}), 0);
        rig.take(Input::V3(Update::Events(&[expiry])));
        assert_eq!(rig.look_up(), served);
        rig.wait(30);
        assert_eq!(rig.look_up(), served);
    }
}

#[test]
fn a_tag_that_moves_to_another_instance_ends_the_extension_of_its_holder_for_good() {
    let [primary, replica] = ["primary", "replica"].map(|tag| json!({ "Tags": [tag] }));
    let mut rig = Rig::new();
    rig.put(0..1, &primary);
    rig.put(1..4, &replica);
    rig.look_up();
    rig.expire(0..3);
    assert_eq!(rig.look_up(), ["0", "1", "2", "3"]);

    rig.put(3..4, &primary);
    assert_eq!(rig.look_up(), ["1", "2", "3"]);
    rig.expire(3..4);
    rig.wait(20);
    assert_eq!(rig.look_up(), ["1", "2", "3"]);
}

#[test]
fn hosts_whose_leases_end_in_turn_do_not_replace_each_other() {
    let tags = [vec!["z1", "v1"], vec!["z1", "v2"], vec!["z2", "v2"]];
    for (age_s, served) in [(61, &["0", "1", "2"][..]), (1, &["2"])] {
        let mut rig = Rig::new();
        for (number, tags) in (0..).zip(&tags) {
            rig.put(number..number + 1, &json!({ "Tags": tags }));
        }
        rig.wait(age_s);
        rig.look_up();
        (0..3).for_each(|number| rig.expire(number..number + 1));
        assert_eq!(rig.look_up(), served);
    }
}

#[test]
fn a_replaced_or_dead_instance_still_counts_for_its_other_roles() {
    let mut rig = Rig::new();
    rig.put(0..1, &json!({ "Tags": ["primary"] }));
    rig.put(1..3, &json!({ "Tags": ["replica"] }));
    rig.look_up();
    rig.expire(1..2);
    rig.expire(0..1);
    assert_eq!(rig.look_up(), ["0", "2"]);

    let mut rig = Rig::new();
    rig.put(0..3, &json!({}));
    rig.look_up();
    rig.expire(0..2);
    rig.closed = Some("10.0.0.0:80");
    rig.wait(60);
    assert_eq!(rig.look_up(), ["1", "2"]);
}

#[test]
fn a_restarted_agent_examines_its_probed_instances_at_once() {
    for (has_successor, served) in [(false, "0"), (true, "1")] {
        let mut before = Rig::new();
        before.put(0..1, &json!({}));
        before.look_up();
        before.expire(0..1);

        let mirror = &before.mirror;
        let saved = |(key, value, lifetime)| {
            let one = SavedKey {
                grace_end_ms: mirror.saved_grace_end_ms(&key),
                ..SavedKey::confirmed(value, lifetime)
            };
            (key, one)
        };
        let mut rig = Rig::starting(before.now_ms + 2_000);
        rig.take(Input::Restored(Saved {
            keys: mirror.directory().stored().map(saved).collect(),
            ignored: Vec::new(),
            lacks: Some(Lacks::default()),
            revision: 1,
            confirmed_ms: before.now_ms,
        }));
        rig.take(Input::V3(Update::Watching { is_resumed: true }));
        rig.put(1..1 + u16::from(has_successor), &json!({}));
        rig.wait(2);
        assert_eq!(rig.probes, usize::from(!has_successor));
        assert_eq!(rig.look_up(), [served]);
    }
}

#[test]
fn an_outage_of_the_agent_itself_changes_nothing_and_a_denial_ends_all() {
    let mut rig = Rig::new();
    rig.put(0..2, &json!({}));
    rig.look_up();
    rig.expire(0..2);
    rig.is_cut = true;
    rig.wait(500);
    assert_eq!((rig.look_up().len(), rig.probes), (2, 2));

    rig.take(Input::V3(Update::Readable(&[])));
    rig.is_cut = false;
    rig.wait(20);
    assert_eq!((rig.look_up().len(), rig.probes), (0, 2));
}

#[test]
fn the_worst_case_has_a_fixed_cost() {
    let mut rig = Rig::new();
    rig.put(0..5_000, &json!({}));
    rig.look_up();
    rig.expire(0..5_000);
    assert_eq!((rig.look_up().len(), rig.probes), (1_024, 1_024));
    rig.wait(62);
    assert_eq!(rig.look_up().len(), 1_024);
    assert_eq!((rig.probes, rig.questions), (8 * 1_024, 2 * 1_024));
}
