//! Clients that watch. Each has one stream with several watchers, reads at its own pace, and
//! resumes after a break.
//!
//! A *spec* is a range that a client follows over the whole run. A watcher is one attempt at it.
//! When an attempt ends, the next one starts after the events received so far, as in etcd's
//! clients.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use prost::Message as _;
use proto::etcdserverpb as pb;
use replica::watch::{self, Effect, Message, NO_WATCH_ID, StreamId};
use state::{ReadError, ReadView};

use super::{Event, Moment, World};
use crate::checker::history::{Watch, WatchKind, WatchMessage};

/// Most wishes of one client.
const SPECS_MAX: usize = 6;

/// All watching clients.
pub(super) struct Watching {
    clients: Vec<WatchClient>,
    streams: BTreeMap<u64, Stream>,
    stream_last: u64,
}

#[derive(Default)]
struct WatchClient {
    stream: Option<u64>,
    specs: Vec<WatchSpec>,
}

/// The range and options of a simulated client's watch, kept across reconnects.
struct WatchSpec {
    key: Bytes,
    range_end: Bytes,
    filters: Vec<i32>,
    prev_kv: bool,
    fragment: bool,
    progress_notify: bool,
    /// Revision to continue from; 0: from now on.
    next: i64,
    /// Index of the current attempt in the history.
    record: Option<usize>,
}

/// A stream between a client and a member.
struct Stream {
    client: usize,
    member: usize,
    /// Messages that the member has sent and the client has not read.
    queue: VecDeque<Message>,
    /// The first of them, if its events are being read from history.
    large: Option<Large>,
    /// Wishes whose creation is not answered yet, in order.
    creating: VecDeque<usize>,
    by_id: BTreeMap<i64, usize>,
    /// Watchers ended by a compaction. The client may cancel one before it learns that, and then
    /// gets one more answer.
    overtaken: BTreeSet<i64>,
    reading: bool,
}

/// A message with an unread part, as far as the client has received it.
struct Large {
    rest: watch::DeferredEvents,
    /// Encoded events that the client cannot see before their message ends, and their number.
    events: Vec<u8>,
    event_count: usize,
}

impl Watching {
    pub(crate) fn new(clients: usize) -> Watching {
        Watching {
            clients: (0..clients).map(|_| WatchClient::default()).collect(),
            streams: BTreeMap::new(),
            stream_last: 0,
        }
    }
}

impl World {
    // The member's side.

    pub(super) fn hub_input(&mut self, member: usize, input: watch::Input<ReadView>) {
        self.life(member).hub_inbox.push_back(input);
        self.wake_hub(member);
    }

    fn wake_hub(&mut self, member: usize) {
        let typical = self.plan.hub_us;
        let life = self.life(member);
        if !std::mem::replace(&mut life.hub_scheduled, true) {
            let delay = self.rng.watch.delay(5, typical);
            self.after(member, delay, Moment::Hub);
        }
    }

    /// The hub handles its inputs. If there are none, it takes the turn that it asked for.
    pub(super) fn hub_step(&mut self, member: usize) {
        let now = self.machines[member].clock.read(self.now_us);
        let life = self.life(member);
        life.hub_scheduled = false;
        let mut effects = Vec::new();
        let mut inputs = std::mem::take(&mut life.hub_inbox);
        if inputs.is_empty() && std::mem::take(&mut life.hub_wants_turn) {
            inputs.push_back(watch::Input::Tick);
        }
        for input in inputs {
            if let Err(fault) = life.hub.step(now, input, &mut effects) {
                return self.stopped(member, &fault);
            }
        }
        self.note(
            member,
            "hub",
            effects.len() as u64,
            self.machines[member].lives,
        );
        self.hub_effects(member, effects);
        if self.life(member).hub_wants_turn {
            self.wake_hub(member);
        }
        self.follow_hub_clock(member);
    }

    /// Gives the hub a tick if a progress notification is due.
    pub(super) fn hub_clock(&mut self, member: usize) {
        let now = self.machines[member].clock.read(self.now_us);
        let life = self.life(member);
        life.hub_clock_scheduled = false;
        if life.hub.next_deadline().is_some_and(|due| due <= now) {
            self.hub_input(member, watch::Input::Tick);
        } else {
            self.follow_hub_clock(member);
        }
    }

    fn follow_hub_clock(&mut self, member: usize) {
        let clock = self.machines[member].clock;
        let now = clock.read(self.now_us);
        let life = self.life(member);
        let Some(due) = life.hub.next_deadline() else {
            return;
        };
        if !std::mem::replace(&mut life.hub_clock_scheduled, true) {
            let wait = clock.takes(due.monotonic_us.saturating_sub(now.monotonic_us)) + 1_000;
            self.after(member, wait, Moment::HubClock);
        }
    }

    fn hub_effects(&mut self, member: usize, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Deliver(StreamId(id), message) => self.on_the_way(id, message),
                Effect::Overrun(StreamId(id)) | Effect::Stalled(StreamId(id)) => {
                    self.break_stream(id)
                }
                Effect::WantsTurn => self.life(member).hub_wants_turn = true,
            }
        }
    }

    fn on_the_way(&mut self, id: u64, message: Message) {
        let Some(stream) = self.watching.streams.get_mut(&id) else {
            return;
        };
        stream.queue.push_back(message);
        if !std::mem::replace(&mut stream.reading, true) {
            self.schedule_read(id);
        }
    }

    fn schedule_read(&mut self, stream: u64) {
        let lazy = self.is_safety_phase && self.rng.watch.chance(self.plan.lazy_watchers);
        let delay = if lazy {
            self.rng.watch.between(500_000, 5_000_000)
        } else {
            self.rng.watch.delay(50, 500)
        };
        self.schedule(delay, Event::WatchRead { stream });
    }

    // The client's side.

    /// The client reads a message.
    pub(super) fn watch_read(&mut self, id: u64) {
        let Some(stream) = self.watching.streams.get_mut(&id) else {
            return;
        };
        let member = stream.member;
        if self.machines[member].paused_until_us > self.now_us {
            let wait = self.machines[member].paused_until_us - self.now_us;
            return self.schedule(wait, Event::WatchRead { stream: id });
        }
        if stream.queue.front().is_some_and(|m| m.unread.is_some()) {
            return self.read_piece(member, id);
        }
        let Some(message) = stream.queue.pop_front() else {
            stream.reading = false;
            return;
        };
        self.return_credit(member, id, &message);
        self.note(
            member,
            "watched",
            message.header_revision as u64,
            message.event_count as u64,
        );
        self.received(id, &message);
        self.schedule_read(id);
    }

    fn return_credit(&mut self, member: usize, id: u64, message: &Message) {
        let credit = watch::Input::Credit {
            stream: StreamId(id),
            messages: 1,
            bytes: message.size(),
        };
        self.hub_input(member, credit);
    }

    /// Sends the next piece of the stream's first message from the member's newest view, as the API
    /// does.
    fn read_piece(&mut self, member: usize, id: u64) {
        let view = self.life(member).view.clone();
        let stream = self.watching.streams.get_mut(&id);
        let stream = stream.expect("the stream is read");
        let whole = stream.queue[0].clone();
        let mut large = stream.large.take().unwrap_or_else(|| Large {
            rest: *whole.unread.clone().expect("the message is unread"),
            events: Vec::new(),
            event_count: 0,
        });
        let piece = match large.rest.read_on(&view) {
            Ok(piece) => piece,
            Err(ReadError::Fault(fault)) => return self.stopped(member, &fault),
            Err(ReadError::Rejected(_)) => {
                if view.compact_revision() < large.rest.next_revision() {
                    return self.fail(format!("events are not as measured: {whole:?}"));
                }
                self.links.count("overtaken watch response");
                let stream = StreamId(id);
                self.hub_input(member, watch::Input::Close { stream });
                return self.break_stream(id);
            }
        };
        large.events.extend_from_slice(&piece.events);
        large.event_count += piece.event_count;
        let is_over = large.rest.is_empty();
        let is_visible = is_over || (large.rest.is_fragmented() && large.event_count > 0);
        let visible = is_visible.then(|| Message {
            fragment: !is_over,
            events: std::mem::take(&mut large.events).into(),
            event_count: std::mem::take(&mut large.event_count),
            unread: None,
            ..whole.clone()
        });
        if is_over {
            stream.queue.pop_front();
            self.links.count("large watch response");
            self.return_credit(member, id, &whole);
        } else {
            stream.large = Some(large);
        }
        let (revision, count) = (whole.header_revision as u64, piece.event_count as u64);
        self.note(member, "watched a piece", revision, count);
        if let Some(message) = visible {
            self.received(id, &message);
        }
        self.schedule_read(id);
    }

    fn received(&mut self, id: u64, message: &Message) {
        if message.watch_id == NO_WATCH_ID && !message.created && !message.canceled {
            let stream = &self.watching.streams[&id];
            let client = stream.client;
            for spec in stream.by_id.values().copied().collect::<Vec<_>>() {
                self.progress(client, spec, message.header_revision);
            }
            return;
        }
        let stream = self
            .watching
            .streams
            .get_mut(&id)
            .expect("the stream is read");
        let client = stream.client;
        if message.created {
            let Some(spec) = stream.creating.pop_front() else {
                return self.fail("a watcher was created that nobody asked for");
            };
            if message.canceled {
                return self.fail(format!(
                    "a valid watch was refused: {}",
                    message.cancel_reason
                ));
            }
            stream.by_id.insert(message.watch_id, spec);
            self.record(client, spec, message.header_revision, WatchKind::Created);
            let spec = &mut self.watching.clients[client].specs[spec];
            if spec.next == 0 {
                spec.next = message.header_revision + 1;
            }
            return;
        }
        let Some(&spec) = stream.by_id.get(&message.watch_id) else {
            if message.canceled && stream.overtaken.remove(&message.watch_id) {
                return;
            }
            let watch_id = message.watch_id;
            return self.fail(format!(
                "a message came for watcher {watch_id}, which does not exist: {message:?}"
            ));
        };
        if message.canceled {
            stream.by_id.remove(&message.watch_id);
            if message.compact_revision > 0 {
                stream.overtaken.insert(message.watch_id);
            }
            let compact_revision = message.compact_revision;
            self.record(
                client,
                spec,
                message.header_revision,
                WatchKind::Canceled { compact_revision },
            );
            let spec = &mut self.watching.clients[client].specs[spec];
            spec.record = None;
            // The oldest revision that is still available.
            spec.next = spec.next.max(compact_revision);
        } else if message.event_count == 0 {
            self.progress(client, spec, message.header_revision);
        } else {
            self.events(client, spec, message);
        }
    }

    fn events(&mut self, client: usize, spec: usize, message: &Message) {
        let events = match pb::WatchResponse::decode(message.events.clone()) {
            Ok(response) => response.events,
            Err(error) => return self.fail(format!("a watch response does not decode: {error}")),
        };
        let last = events
            .last()
            .and_then(|event| event.kv.as_ref())
            .map_or(0, |kv| kv.mod_revision);
        let fragment = message.fragment;
        self.record(
            client,
            spec,
            message.header_revision,
            WatchKind::Events { events, fragment },
        );
        let spec = &mut self.watching.clients[client].specs[spec];
        spec.next = if fragment { last } else { last + 1 };
    }

    fn progress(&mut self, client: usize, spec: usize, revision: i64) {
        self.record(client, spec, revision, WatchKind::Progress);
        let spec = &mut self.watching.clients[client].specs[spec];
        spec.next = spec.next.max(revision + 1);
    }

    fn record(&mut self, client: usize, spec: usize, revision: i64, kind: WatchKind) {
        let Some(record) = self.watching.clients[client].specs[spec].record else {
            return;
        };
        let time_us = self.now_us;
        self.history.watches[record].messages.push(WatchMessage {
            time_us,
            revision,
            kind,
        });
    }

    /// A watching client takes its next action.
    pub(super) fn watch_next(&mut self, client: usize) {
        let pause = if self.is_safety_phase {
            self.rng.watch.delay(10_000, 1_000_000)
        } else {
            100_000
        };
        self.schedule(pause, Event::WatchNext { client });
        let Some(stream) = self.watching.clients[client].stream else {
            return self.open_stream(client);
        };
        let member = self.watching.streams[&stream].member;
        if self.machines[member].paused_until_us > self.now_us {
            return;
        }
        if !self.is_safety_phase {
            return self.watch_all(client, stream);
        }
        match self.rng.watch.below(100) {
            0..35 => self.spec(client, stream),
            35..55 => self.watch_all(client, stream),
            55..70 => self.ask_progress(member, stream),
            70..85 => self.cancel_one(member, client, stream),
            85..93 => {
                self.hub_input(
                    member,
                    watch::Input::Close {
                        stream: StreamId(stream),
                    },
                );
                self.break_stream(stream);
            }
            _ => {}
        }
    }

    fn open_stream(&mut self, client: usize) {
        let alive: Vec<usize> = (0..self.machines.len())
            .filter(|m| self.machines[*m].life.is_some())
            .collect();
        if alive.is_empty() {
            return;
        }
        let member = *self.rng.watch.pick(&alive);
        self.watching.stream_last += 1;
        let id = self.watching.stream_last;
        let stream = Stream {
            client,
            member,
            queue: VecDeque::new(),
            large: None,
            creating: VecDeque::new(),
            by_id: BTreeMap::new(),
            overtaken: BTreeSet::new(),
            reading: false,
        };
        self.watching.streams.insert(id, stream);
        self.watching.clients[client].stream = Some(id);
        let jitter = self.rng.watch.any() as u32;
        self.hub_input(
            member,
            watch::Input::Open {
                stream: StreamId(id),
                jitter,
            },
        );
        self.watch_all(client, id);
    }

    /// Creates a spec: from now on, from the past, from the last compaction, or from a future
    /// revision.
    fn spec(&mut self, client: usize, stream: u64) {
        let (newest, compacted, keys) = (
            self.workload.revision,
            self.workload.compacted,
            self.plan.keys,
        );
        if self.watching.clients[client].specs.len() == SPECS_MAX {
            // Drop an old spec that has no watcher. Only the last one can go, because streams refer
            // to wishes by index.
            let specs = &mut self.watching.clients[client].specs;
            let Some(old) = specs.iter().position(|spec| spec.record.is_none()) else {
                return;
            };
            if old + 1 != specs.len() {
                return;
            }
            specs.pop();
        }
        let rng = &mut self.rng.watch;
        let (key, range_end) = World::span(rng, keys);
        let next = match rng.below(10) {
            0..3 => 0,
            3..6 => compacted.max(1),
            6 | 7 => (newest - rng.below(20) as i64).max(1),
            8 => newest + rng.below(10) as i64,
            _ => 1,
        };
        let filters = if rng.chance(200) {
            vec![rng.below(2) as i32]
        } else {
            Vec::new()
        };
        let spec = WatchSpec {
            key,
            range_end,
            filters,
            prev_kv: rng.chance(400),
            fragment: rng.chance(200),
            progress_notify: rng.chance(500),
            next,
            record: None,
        };
        self.watching.clients[client].specs.push(spec);
        let spec = self.watching.clients[client].specs.len() - 1;
        self.create(client, stream, spec);
    }

    /// Tries all wishes that have no watcher.
    fn watch_all(&mut self, client: usize, stream: u64) {
        for spec in 0..self.watching.clients[client].specs.len() {
            if self.watching.clients[client].specs[spec].record.is_none() {
                self.create(client, stream, spec);
            }
        }
    }

    fn create(&mut self, client: usize, id: u64, number: usize) {
        let member = self.watching.streams[&id].member;
        let spec = &mut self.watching.clients[client].specs[number];
        let request = pb::WatchCreateRequest {
            key: spec.key.clone(),
            range_end: spec.range_end.clone(),
            start_revision: spec.next,
            progress_notify: spec.progress_notify,
            filters: spec.filters.clone(),
            prev_kv: spec.prev_kv,
            watch_id: 0,
            fragment: spec.fragment,
        };
        spec.record = Some(self.history.watches.len());
        self.history.watches.push(Watch {
            member: member as u64 + 1,
            call_us: self.now_us,
            create: request.clone(),
            messages: Vec::new(),
            must_reach: 0,
        });
        self.watching
            .streams
            .get_mut(&id)
            .expect("the stream is open")
            .creating
            .push_back(number);
        let revision = self.life(member).view.revision();
        let stream = StreamId(id);
        self.hub_input(
            member,
            watch::Input::Create {
                stream,
                request: request.into(),
                revision,
                refusal: None,
            },
        );
    }

    fn ask_progress(&mut self, member: usize, stream: u64) {
        let revision = self.life(member).view.revision();
        self.hub_input(
            member,
            watch::Input::Progress {
                stream: StreamId(stream),
                revision,
            },
        );
    }

    fn cancel_one(&mut self, member: usize, client: usize, id: u64) {
        let stream = &self.watching.streams[&id];
        let ids: Vec<i64> = stream.by_id.keys().copied().collect();
        if ids.is_empty() {
            return;
        }
        let watch_id = *self.rng.watch.pick(&ids);
        self.note(member, "cancel", client as u64, watch_id as u64);
        self.hub_input(
            member,
            watch::Input::Cancel {
                stream: StreamId(id),
                watch_id,
            },
        );
    }

    /// Ends the stream for the client. Messages that it has not read are lost.
    fn break_stream(&mut self, id: u64) {
        let Some(stream) = self.watching.streams.remove(&id) else {
            return;
        };
        let client = &mut self.watching.clients[stream.client];
        client.stream = None;
        for spec in &mut client.specs {
            spec.record = None;
        }
    }

    /// Ends all streams of a member whose process has ended.
    pub(super) fn streams_broken(&mut self, member: usize) {
        let ids: Vec<u64> = self
            .watching
            .streams
            .iter()
            .filter(|(_, stream)| stream.member == member)
            .map(|(id, _)| *id)
            .collect();
        for id in ids {
            self.break_stream(id);
        }
    }

    /// Whether every spec has a watcher and no message is on its way.
    pub(super) fn watchers_are_quiet(&self) -> bool {
        let streams = self
            .watching
            .streams
            .values()
            .all(|stream| stream.queue.is_empty() && stream.creating.is_empty());
        let specs = self
            .watching
            .clients
            .iter()
            .flat_map(|client| &client.specs);
        let hubs = self
            .machines
            .iter()
            .filter_map(|machine| machine.life.as_ref());
        let behind = hubs
            .map(|life| life.hub.stats().behind + life.hub_inbox.len())
            .sum::<usize>();
        streams && behind == 0 && specs.into_iter().all(|spec| spec.record.is_some())
    }

    /// Requires that every open watcher has received everything.
    pub(super) fn watchers_must_be_done(&mut self) {
        for spec in self
            .watching
            .clients
            .iter()
            .flat_map(|client| &client.specs)
        {
            if let Some(record) = spec.record {
                self.history.watches[record].must_reach = i64::MAX;
            }
        }
    }
}
