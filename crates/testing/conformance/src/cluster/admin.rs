//! An operator's requests to a cluster. Each uses a connection of its own.

use crate::grpc::{self, Failure, Grpc, block_on};
use bytes::Bytes;
use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::watch_request::RequestUnion;
use proto::mvccpb::{Event, KeyValue};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

/// Timeout of one call.
const CALL: Duration = Duration::from_secs(10);

/// Repeats a request until it succeeds or `timeout` is over. Members that have just started reject
/// many requests for a while.
pub fn persist<T, E>(timeout: Duration, ask: impl Fn() -> Result<T, E>) -> Result<T, E> {
    let until = Instant::now() + timeout;
    loop {
        match ask() {
            Err(_) if Instant::now() < until => std::thread::sleep(Duration::from_millis(50)),
            done => return done,
        }
    }
}

/// One call on a connection of its own.
pub fn call<Q: Message, R: Message + Default>(
    address: SocketAddr,
    path: &str,
    request: &Q,
) -> Result<R, Failure> {
    let late = || Failure::Transport(format!("{path}: no answer in {CALL:?}"));
    block_on(async {
        let one = async { Grpc::connect(address).await?.call(path, request).await };
        let answer = tokio::time::timeout(CALL, one).await;
        answer.unwrap_or_else(|_| Err(late()))
    })
}

/// Maintenance.Status: answered by every member, with or without a leader.
pub fn status(address: SocketAddr) -> Result<pb::StatusResponse, Failure> {
    call(address, grpc::STATUS, &pb::StatusRequest::default())
}

/// The newest revision, by a linearizable read.
pub fn revision(address: SocketAddr) -> Result<i64, Failure> {
    let request = pb::RangeRequest {
        key: "revision".into(),
        ..Default::default()
    };
    let answer: pb::RangeResponse = call(address, grpc::RANGE, &request)?;
    Ok(answer.header.map_or(0, |header| header.revision))
}

/// Puts a key.
pub fn put(address: SocketAddr, key: &str, value: Vec<u8>) -> Result<(), Failure> {
    call(
        address,
        grpc::PUT,
        &grpc::put_request(key.to_owned(), value),
    )
}

/// The value of a key, by a linearizable read.
pub fn get(address: SocketAddr, key: &str) -> Result<Option<Bytes>, Failure> {
    let request = pb::RangeRequest {
        key: key.to_owned().into(),
        ..Default::default()
    };
    let mut response: pb::RangeResponse = call(address, grpc::RANGE, &request)?;
    Ok(response.kvs.pop().map(|kv| kv.value))
}

/// Compacts the history up to the newest revision, and waits for the index.
pub fn compact_all(address: SocketAddr) -> Result<(), Failure> {
    let request = pb::CompactionRequest {
        revision: revision(address)?,
        physical: true,
    };
    call(address, grpc::COMPACT, &request)
}

/// All keys at a revision, from the member's own state.
pub fn keys_at(address: SocketAddr, revision: i64) -> Result<Vec<KeyValue>, Failure> {
    let request = pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        revision,
        serializable: true,
        ..Default::default()
    };
    let answer: pb::RangeResponse = call(address, grpc::RANGE, &request)?;
    Ok(answer.kvs)
}

/// Hash of the key space up to a revision, and the compacted revision.
pub fn hash_kv(address: SocketAddr, revision: i64) -> Result<(u32, i64), Failure> {
    let request = pb::HashKvRequest { revision };
    let answer: pb::HashKvResponse = call(address, grpc::HASH_KV, &request)?;
    Ok((answer.hash, answer.compact_revision))
}

/// All changes after the revision `after` and up to `last`, from the member's own state.
pub fn changes(address: SocketAddr, after: i64, last: i64) -> Result<Vec<Event>, Failure> {
    let create = pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision: after + 1,
        ..Default::default()
    };
    let request = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let collect = async {
        let mut stream = Grpc::connect(address).await?.open(grpc::WATCH).await?;
        stream.send(&request).await?;
        let mut events: Vec<Event> = Vec::new();
        let revision = |event: &Event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        while events.last().map_or(after, revision) < last {
            let Some(answer) = stream.next::<pb::WatchResponse>().await? else {
                break;
            };
            if answer.canceled {
                return Err(Failure::Transport(answer.cancel_reason));
            }
            events.extend(answer.events);
        }
        events.retain(|event| revision(event) <= last);
        Ok(events)
    };
    let late = || Failure::Transport(format!("changes up to {last}: not all within {CALL:?}"));
    let collected = block_on(async { tokio::time::timeout(CALL, collect).await });
    collected.unwrap_or_else(|_| Err(late()))
}

/// The members, by a linearizable read.
pub fn member_list(address: SocketAddr) -> Result<Vec<pb::Member>, Failure> {
    let request = pb::MemberListRequest { linearizable: true };
    let answer: pb::MemberListResponse = call(address, grpc::MEMBER_LIST, &request)?;
    Ok(answer.members)
}

/// Adds a member.
pub fn member_add(address: SocketAddr, url: &str, learner: bool) -> Result<(), Failure> {
    let known = member_list(address)?;
    // An earlier attempt succeeded, but its answer was lost.
    if known
        .iter()
        .any(|member| member.peer_ur_ls.iter().any(|u| u == url))
    {
        return Ok(());
    }
    let request = pb::MemberAddRequest {
        peer_ur_ls: vec![url.into()],
        is_learner: learner,
    };
    call::<_, pb::MemberAddResponse>(address, grpc::MEMBER_ADD, &request).map(drop)
}

/// Removes a member.
pub fn member_remove(address: SocketAddr, id: u64) -> Result<(), Failure> {
    let known = member_list(address)?;
    if known.iter().all(|member| member.id != id) {
        return Ok(());
    }
    let request = pb::MemberRemoveRequest { id };
    call::<_, pb::MemberRemoveResponse>(address, grpc::MEMBER_REMOVE, &request).map(drop)
}

/// Makes a learner a voter.
pub fn member_promote(address: SocketAddr, id: u64) -> Result<(), Failure> {
    let known = member_list(address)?;
    if known
        .iter()
        .any(|member| member.id == id && !member.is_learner)
    {
        return Ok(());
    }
    let request = pb::MemberPromoteRequest { id };
    call::<_, pb::MemberPromoteResponse>(address, grpc::MEMBER_PROMOTE, &request).map(drop)
}

/// Transfers the leadership to member `to`.
pub fn move_leader(leader: SocketAddr, to: u64) -> Result<(), Failure> {
    let request = pb::MoveLeaderRequest { target_id: to };
    call::<_, pb::MoveLeaderResponse>(leader, grpc::MOVE_LEADER, &request).map(drop)
}
