//! The rules for lost instances that the simulator's plans do not reach.

use std::time::Duration;

use proto::mvccpb::event::EventType;
use proto::mvccpb::{Event, KeyValue};
use serde_json::json;

use super::*;
use crate::layout::Prefixes;
use crate::mirror::{Input, Mirror};
use crate::update::{Update, V2Update};

/// An agent in sync, whose members find every instance stranded, and whose probes all succeed.
struct Rig {
    mirror: Mirror,
    now_ms: u64,
    is_cut: bool,
    questions: usize,
    probes: usize,
}

impl Rig {
    fn new() -> Rig {
        let (prefixes, now_ms) = (Prefixes::default(), 1_800_000_000_000);
        let mut mirror = Mirror::new(prefixes.clone(), prefixes.spans(), 64 << 20, now_ms);
        mirror.enable_probes();
        let mut rig = Rig {
            mirror,
            now_ms,
            is_cut: false,
            questions: 0,
            probes: 0,
        };
        rig.take(Input::V3(Update::Loaded { revision: 1 }));
        rig.take(Input::V2(V2Update::Loaded));
        rig.wait(1);
        rig
    }

    fn take(&mut self, input: Input<'_>) {
        for effect in self.mirror.take(input, self.now_ms) {
            let (ticket, finding, count) = match effect {
                Effect::Ask(ticket, _) => (ticket, Finding::Stranded, &mut self.questions),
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
        let event = |number: u16| {
            let address = format!("10.0.{}.{}:80", number / 256, number % 256);
            let mut value = json!({ "Addr": address, "Checked": true, "Meta": {} });
            for (name, field) in more.as_object().into_iter().flatten() {
                value[name] = field.clone();
            }
            value["Meta"]["quorate_host"] = format!("g/h{number}").into();
            Event {
                r#type: kind.into(),
                kv: Some(KeyValue {
                    key: format!("services/db/{number}").into(),
                    value: value.to_string().into(),
                    lease: i64::from(number) + 1,
                    ..KeyValue::default()
                }),
                prev_kv: None,
            }
        };
        self.take(Input::V3(Update::Events(&Vec::from_iter(
            numbers.map(event),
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
