//! Clients that watch. Some build the log of all changes. Others move from member to member, and
//! must not miss any event.

use super::*;
use crate::grpc;
use crate::grpc::Call;
use proto::etcdserverpb::watch_create_request::FilterType;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::event::EventType;

/// Longest silence of a stream before a watcher checks whether it has to stop or to leave the
/// member.
const LOOK: Duration = Duration::from_millis(100);
const CONNECT: Duration = Duration::from_secs(2);
/// Pause before a member is tried again.
const AGAIN: Duration = Duration::from_millis(50);
/// Longest time that a moving watcher stays on one stream.
const STAY_MS: u64 = 4_000;

/// Follows all keys on one member from the first revision on. Adds to the log the changes that no
/// other follower has seen yet, and compares all others with the log.
pub(super) async fn follow(shared: Arc<Shared>, member: SocketAddr) {
    let mut next = 2;
    while !shared.stop_following.load(Ordering::Relaxed) {
        let create = pb::WatchCreateRequest {
            key: "\0".into(),
            range_end: "\0".into(),
            start_revision: next,
            ..Default::default()
        };
        let Ok(mut stream) = open(member, create).await else {
            tokio::time::sleep(AGAIN).await;
            continue;
        };
        loop {
            shared.seen().followed_to.insert(member, next - 1);
            match next_message(&mut stream).await {
                Heard::Nothing if shared.stop_following.load(Ordering::Relaxed) => return,
                Heard::Nothing => {}
                Heard::End => break,
                Heard::Message(message) if message.canceled => {
                    // After a long absence, the member may have compacted the revisions that this
                    // watcher needs. Another follower has recorded them. An old etcd may have removed
                    // deletions of the compacted revision, also from the snapshots that it sent.
                    let skipped = i64::from(shared.workload.spares_old_etcd);
                    next = next.max(message.compact_revision + skipped);
                    break;
                }
                Heard::Message(message) => next = shared.log_events(member, next, &message.events),
            }
        }
        tokio::time::sleep(AGAIN).await;
    }
}

/// Watches some keys, on one member after another, and records every message.
pub(super) async fn wander(shared: Arc<Shared>, mut rng: Rng) {
    let (key, range_end) = clients::span(&mut rng, shared.workload.keys);
    let filters = match rng.below(6) {
        0 => vec![FilterType::Noput as i32],
        1 => vec![FilterType::Nodelete as i32],
        _ => Vec::new(),
    };
    let wish = pb::WatchCreateRequest {
        key,
        range_end,
        filters,
        prev_kv: rng.below(2) == 0,
        fragment: rng.below(2) == 0,
        ..Default::default()
    };
    // 0 means "from now on". The exact revision is known only after the watcher is created.
    let mut next = rng.below(2) as i64;
    while shared.last.get().is_none() {
        let member = shared.some_member(&mut rng);
        let create = pb::WatchCreateRequest {
            start_revision: next,
            ..wish.clone()
        };
        let call_us = shared.now_us();
        let Ok(stream) = open(member, create.clone()).await else {
            tokio::time::sleep(AGAIN).await;
            continue;
        };
        let stay = Duration::from_millis(200 + rng.below(STAY_MS));
        let mut watch = Watch {
            member: shared.number_of(member),
            call_us,
            create,
            messages: Vec::new(),
            must_reach: 0,
        };
        attend(&shared, member, stream, &mut watch, stay, &mut rng).await;
        next = resume_from(&watch, next);
        shared.seen().watches.push(watch);
    }
}

/// Reads one stream until it ends, the watcher has stayed long enough, or the test is over.
async fn attend(
    shared: &Shared,
    member: SocketAddr,
    mut stream: Call,
    watch: &mut Watch,
    stay: Duration,
    rng: &mut Rng,
) {
    let since = Instant::now();
    loop {
        let heard = next_message(&mut stream).await;
        match heard {
            Heard::Nothing => {
                if let Some(last) = shared.last.get() {
                    watch.must_reach = *last;
                    return;
                }
            }
            Heard::End => return,
            Heard::Message(message) => {
                let canceled = message.canceled;
                if let Some(kind) = kind_of(message.clone()) {
                    watch.messages.push(WatchMessage {
                        time_us: shared.now_us(),
                        revision: message.header.map_or(0, |header| header.revision),
                        kind,
                    });
                }
                if canceled {
                    return;
                }
            }
        }
        // At the end every watcher stays on its stream, to check that all events arrive.
        let is_ending = shared.stop_calling.load(Ordering::Relaxed);
        if !is_ending && (since.elapsed() > stay || !shared.serves(member)) {
            return;
        }
        if !shared.workload.spares_old_etcd && rng.below(40) == 0 {
            let ask = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
            let request = pb::WatchRequest {
                request_union: Some(ask),
            };
            if stream.send(&request).await.is_err() {
                return;
            }
        }
    }
}

/// The revision at which the next stream continues, chosen as etcd's clients do.
fn resume_from(watch: &Watch, before: i64) -> i64 {
    let mut next = before;
    for message in &watch.messages {
        match &message.kind {
            WatchKind::Created if next == 0 => next = message.revision + 1,
            WatchKind::Created => {}
            WatchKind::Events { events, fragment } => {
                let last = events.last().and_then(|event| event.kv.as_ref());
                // After a part of a revision, the whole revision is requested again.
                let step = i64::from(!fragment);
                next = next.max(last.map_or(0, |kv| kv.mod_revision + step));
            }
            WatchKind::Progress => next = next.max(message.revision + 1),
            WatchKind::Canceled { compact_revision } => next = next.max(*compact_revision),
        }
    }
    next
}

fn kind_of(message: pb::WatchResponse) -> Option<WatchKind> {
    if message.canceled {
        return Some(WatchKind::Canceled {
            compact_revision: message.compact_revision,
        });
    }
    if message.created {
        return Some(WatchKind::Created);
    }
    Some(if message.events.is_empty() {
        WatchKind::Progress
    } else {
        WatchKind::Events {
            events: message.events,
            fragment: message.fragment,
        }
    })
}

async fn open(member: SocketAddr, create: pb::WatchCreateRequest) -> Result<Call, Failure> {
    let opening = async {
        let connection = Grpc::connect(member).await?;
        let mut stream = connection.open(grpc::WATCH).await?;
        let request = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        stream.send(&request).await?;
        Ok(stream)
    };
    tokio::time::timeout(CONNECT, opening)
        .await
        .unwrap_or_else(|_| Err(Failure::Transport("no connection".into())))
}

enum Heard {
    Message(pb::WatchResponse),
    /// No message for a while.
    Nothing,
    /// The stream has ended.
    End,
}

async fn next_message(stream: &mut Call) -> Heard {
    use prost::Message as _;
    match tokio::time::timeout(LOOK, stream.next_bytes()).await {
        Err(_) => Heard::Nothing,
        Ok(Ok(Some(bytes))) => match pb::WatchResponse::decode(bytes) {
            Ok(message) => Heard::Message(message),
            Err(_) => Heard::End,
        },
        Ok(_) => Heard::End,
    }
}

impl Shared {
    /// Adds the events of one message to the log, or compares them with it. Returns the next
    /// expected revision.
    fn log_events(&self, member: SocketAddr, next: i64, events: &[proto::mvccpb::Event]) -> i64 {
        let now_us = self.now_us();
        let mut next = next;
        let mut seen = self.seen();
        for group in events.chunk_by(|a, b| mod_revision(a) == mod_revision(b)) {
            let revision = mod_revision(&group[0]);
            let changes: Vec<Change> = group.iter().filter_map(change_of).collect();
            if revision < next {
                let wrong =
                    format!("member {member} sent revision {revision} again or after {next}");
                seen.wrong.push(wrong);
                continue;
            }
            next = revision + 1;
            let place = (revision - 2) as usize;
            match place.cmp(&seen.log.len()) {
                std::cmp::Ordering::Equal => seen.log.push((now_us, changes)),
                std::cmp::Ordering::Less if seen.log[place].1 == changes => {}
                std::cmp::Ordering::Less => {
                    let wrong = format!(
                        "member {member} says that revision {revision} is {changes:?}, but it was {:?} before",
                        seen.log[place].1
                    );
                    seen.wrong.push(wrong);
                }
                std::cmp::Ordering::Greater => {
                    let wrong = format!(
                        "member {member} sent revision {revision}, but the log ends at {}",
                        seen.log.len() + 1
                    );
                    seen.wrong.push(wrong);
                }
            }
        }
        next
    }
}

fn mod_revision(event: &proto::mvccpb::Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn change_of(event: &proto::mvccpb::Event) -> Option<Change> {
    let kv = event.kv.clone()?;
    Some(Change {
        key: kv.key.clone(),
        now: (event.r#type == EventType::Put as i32).then_some(kv),
    })
}
