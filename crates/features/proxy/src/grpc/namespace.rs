//! Puts the prefix of `--namespace` before the keys of requests, and takes it from those of answers.
//!
//! A message with keys that can't be decoded is refused. Source: upstream `client/v3/namespace/`.

use bytes::{Buf as _, Bytes};
use client::concurrency::end_of_prefix;
use prost::Message;
use proto::error;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response;
use proto::methods::Method;
use proto::mvccpb::KeyValue;
use proto::{v3electionpb as election, v3lockpb as lock};
use transport::grpc::frame;
use transport::grpc::status::Status;

/// A client's request as the member must get it.
pub(crate) fn request(prefix: &[u8], method: Method, message: Bytes) -> Result<Bytes, Status> {
    if prefix.is_empty() {
        return Ok(message);
    }
    let name = |name: &mut Bytes| {
        add(prefix, name, &mut Bytes::new());
        Ok(())
    };
    let leader = |leader: &mut Option<election::LeaderKey>| {
        leader
            .iter_mut()
            .try_for_each(|leader| name(&mut leader.name).and(name(&mut leader.key)))
    };
    match method {
        Method::Range => edit(message, |m: &mut pb::RangeRequest| {
            add_to_key(prefix, &mut m.key, &mut m.range_end)
        }),
        Method::Put => edit(message, |m: &mut pb::PutRequest| {
            add_to_key(prefix, &mut m.key, &mut Bytes::new())
        }),
        Method::DeleteRange => edit(message, |m: &mut pb::DeleteRangeRequest| {
            add_to_key(prefix, &mut m.key, &mut m.range_end)
        }),
        Method::Txn => edit(message, |txn| add_to_txn(prefix, txn)),
        Method::Lock => edit(message, |m: &mut lock::LockRequest| name(&mut m.name)),
        Method::Unlock => edit(message, |m: &mut lock::UnlockRequest| name(&mut m.key)),
        Method::Campaign => edit(message, |m: &mut election::CampaignRequest| {
            name(&mut m.name)
        }),
        Method::Leader | Method::Observe => {
            edit(message, |m: &mut election::LeaderRequest| name(&mut m.name))
        }
        Method::Proclaim => edit(message, |m: &mut election::ProclaimRequest| {
            leader(&mut m.leader)
        }),
        Method::Resign => edit(message, |m: &mut election::ResignRequest| {
            leader(&mut m.leader)
        }),
        _ => Ok(message),
    }
}

/// A member's answer as the client must get it.
pub(crate) fn response(prefix: &[u8], method: Method, message: Bytes) -> Result<Bytes, Status> {
    fn strip<M: Message + Default>(
        message: Bytes,
        change: impl FnOnce(&mut M),
    ) -> Result<Bytes, Status> {
        edit(message, |message| {
            change(message);
            Ok(())
        })
    }
    if prefix.is_empty() {
        return Ok(message);
    }
    match method {
        Method::Range => strip(message, |m: &mut pb::RangeResponse| {
            remove_from(prefix, &mut m.kvs)
        }),
        Method::Put => strip(message, |m: &mut pb::PutResponse| {
            remove_from(prefix, &mut m.prev_kv)
        }),
        Method::DeleteRange => strip(message, |m: &mut pb::DeleteRangeResponse| {
            remove_from(prefix, &mut m.prev_kvs)
        }),
        Method::Txn => strip(message, |txn| remove_from_txn(prefix, txn)),
        Method::LeaseTimeToLive => strip(message, |m: &mut pb::LeaseTimeToLiveResponse| {
            m.keys.retain(|key| key.starts_with(prefix));
            m.keys.iter_mut().for_each(|key| remove(prefix, key));
        }),
        Method::Lock => strip(message, |m: &mut lock::LockResponse| {
            remove(prefix, &mut m.key)
        }),
        Method::Campaign => strip(message, |m: &mut election::CampaignResponse| {
            if let Some(leader) = &mut m.leader {
                remove(prefix, &mut leader.name);
                remove(prefix, &mut leader.key);
            }
        }),
        Method::Leader | Method::Observe => strip(message, |m: &mut election::LeaderResponse| {
            remove_from(prefix, &mut m.kv)
        }),
        _ => Ok(message),
    }
}

fn edit<M: Message + Default>(
    message: Bytes,
    change: impl FnOnce(&mut M) -> Result<(), Status>,
) -> Result<Bytes, Status> {
    let mut message = frame::decode(message)?;
    change(&mut message)?;
    Ok(message.encode_to_vec().into())
}

/// Moves a range into the namespace. A range without an end then ends with it.
pub(crate) fn add(prefix: &[u8], key: &mut Bytes, range_end: &mut Bytes) {
    *key = [prefix, key].concat().into();
    *range_end = match &range_end[..] {
        b"" => Bytes::new(),
        b"\0" => end_of_prefix(prefix).into(),
        end => [prefix, end].concat().into(),
    };
}

fn add_to_key(prefix: &[u8], key: &mut Bytes, range_end: &mut Bytes) -> Result<(), Status> {
    if key.is_empty() {
        return Err(Status::from(&error::EMPTY_KEY));
    }
    add(prefix, key, range_end);
    Ok(())
}

/// The decoder bounds the depth.
fn add_to_txn(prefix: &[u8], txn: &mut pb::TxnRequest) -> Result<(), Status> {
    for compare in &mut txn.compare {
        add_to_key(prefix, &mut compare.key, &mut compare.range_end)?;
    }
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match &mut op.request {
            Some(Request::RequestRange(m)) => add_to_key(prefix, &mut m.key, &mut m.range_end)?,
            Some(Request::RequestPut(m)) => add_to_key(prefix, &mut m.key, &mut Bytes::new())?,
            Some(Request::RequestDeleteRange(m)) => {
                add_to_key(prefix, &mut m.key, &mut m.range_end)?
            }
            Some(Request::RequestTxn(txn)) => add_to_txn(prefix, txn)?,
            None => {}
        }
    }
    Ok(())
}

fn remove(prefix: &[u8], key: &mut Bytes) {
    if key.starts_with(prefix) {
        key.advance(prefix.len());
    }
}

/// Takes the prefix from the keys of pairs.
pub(crate) fn remove_from<'a>(prefix: &[u8], pairs: impl IntoIterator<Item = &'a mut KeyValue>) {
    pairs
        .into_iter()
        .for_each(|pair| remove(prefix, &mut pair.key));
}

fn remove_from_txn(prefix: &[u8], txn: &mut pb::TxnResponse) {
    for op in &mut txn.responses {
        match &mut op.response {
            Some(Response::ResponseRange(m)) => remove_from(prefix, &mut m.kvs),
            Some(Response::ResponsePut(m)) => remove_from(prefix, &mut m.prev_kv),
            Some(Response::ResponseDeleteRange(m)) => remove_from(prefix, &mut m.prev_kvs),
            Some(Response::ResponseTxn(txn)) => remove_from_txn(prefix, txn),
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_requests_never_leave_the_namespace() {
        let samples: [&[u8]; 3] = [
            b"\x0a\x01a",
            b"\x0a\x01\0\x12\x01\0",
            b"\x0a\x01a\x12\x01b\x0a\x01c",
        ];
        fuzz::target("proxy-namespace", &samples, |data| {
            let data = Bytes::copy_from_slice(data);
            let _ = request(b"n\xff", Method::Txn, data.clone());
            if let Ok(moved) = request(b"n\xff", Method::DeleteRange, data) {
                let moved = pb::DeleteRangeRequest::decode(moved).expect("a message");
                let end = &moved.range_end[..];
                assert!(moved.key.starts_with(b"n\xff"));
                assert!(matches!(end, b"" | b"o") || end.starts_with(b"n\xff"));
            }
        });
    }
}
