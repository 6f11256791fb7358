//! Calls that a member makes to its own cluster, as root and past all limits on clients.

use client::cost::Server;
use client::{Client, Error};
use contain::core_async;
use prost::Message;
use proto::error::{self, RpcError};
use proto::etcdserverpb as pb;
use proto::methods::Method;
use replica::{Reply, Request};
use state::Response;
use state::auth::{Caller, ROOT};
use transport::grpc::status::Status;

use crate::{Member, reads};

/// Supports `Range`, `Put`, `Txn`, `LeaseRevoke`, `LeaseLeases` and `RoleGrantPermission`. A read sees
/// what this member has applied, so pass a read barrier first if it must be current. The reads of a
/// `Txn` must be small.
pub struct OwnClient<'a>(pub &'a Member);

impl Client for OwnClient<'_> {
    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, Error> {
        let response = self.answer(Q::METHOD, &request.encode_to_vec()).await;
        let response = response.map_err(|why| Status::new(why.code(), why.message()))?;
        Ok(decode(&response))
    }

    async fn server(&self) -> Server {
        Server::Quorate
    }
}

impl OwnClient<'_> {
    async fn answer(&self, method: Method, request: &[u8]) -> Result<Vec<u8>, crate::Error> {
        let mut entry = pb::InternalRaftRequest::default();
        match method {
            Method::Range => return self.range(decode(request)).await,
            Method::LeaseLeases => {
                let view = self.0.view.load();
                let leases = view.leases().all().map(|(id, _)| pb::LeaseStatus { id });
                let (header, leases) = (None, leases.collect());
                return Ok(pb::LeaseLeasesResponse { header, leases }.encode_to_vec());
            }
            Method::Put => entry.put = Some(decode(request)),
            Method::Txn => entry.txn = Some(decode(request)),
            Method::LeaseRevoke => entry.lease_revoke = Some(decode(request)),
            Method::RoleGrantPermission => entry.auth_role_grant_permission = Some(decode(request)),
            _ => return Err((&error::UNKNOWN_METHOD).into()),
        }
        Ok(self.propose(entry).await?)
    }

    async fn range(&self, request: pb::RangeRequest) -> Result<Vec<u8>, crate::Error> {
        let view = self.0.view.load_full();
        let found = reads::beside((), move || view.range(&request)).await??;
        let head = pb::RangeResponse {
            header: self.0.header(found.revision),
            kvs: Vec::new(),
            more: found.more,
            count: found.count,
        };
        let mut response = head.encode_to_vec();
        prost::encoding::bytes::encode_repeated(2, &found.kvs, &mut response);
        Ok(response)
    }

    async fn propose(&self, entry: pb::InternalRaftRequest) -> Result<Vec<u8>, &'static RpcError> {
        // No change of users or roles can outdate this caller.
        let caller = Caller {
            user: ROOT,
            revision: u64::MAX,
        };
        let (id, data) = self.0.proposal(entry, caller);
        let reply = core_async(self.0.ask(Request::Propose { id, data })).await?;
        let Reply::Applied(applied) = reply else {
            return Err(&error::UNKNOWN_METHOD);
        };
        match applied.outcome.map_err(|rejected| rejected.0)? {
            Response::Put(put) => Ok(put.encode_to_vec()),
            Response::Txn(txn) => Ok(txn.encode_to_vec()),
            Response::LeaseRevoke(revoked) => Ok(revoked.encode_to_vec()),
            Response::AuthRoleGrantPermission(granted) => Ok(granted.encode_to_vec()),
            _ => Err(&error::UNKNOWN_METHOD),
        }
    }
}

fn decode<M: Message + Default>(bytes: &[u8]) -> M {
    M::decode(bytes).expect("this process has encoded it")
}
