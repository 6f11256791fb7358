//! Typed calls: the type of a request determines its gRPC method and the type of its response.

use prost::Message;
use proto::etcdserverpb::{RangeRequest, RangeResponse};
use proto::methods::Method;
use transport::grpc::frame::decode;
use transport::grpc::status::Status;

use crate::cost::Server;
use crate::{Channel, Error};

/// Makes unary calls to a cluster, with the permissions of one user.
#[expect(async_fn_in_trait, reason = "callers run on a single thread")]
pub trait Client {
    /// A range response with `more` may have fewer keys than the limit, but has at least one.
    async fn call<Q: Request>(&self, request: &Q) -> Result<Q::Response, Error>;

    /// The program that serves the next call.
    async fn server(&self) -> Server {
        Server::Etcd
    }

    /// The user's name, if known.
    fn user(&self) -> Option<String> {
        None
    }
}

impl Client for &Channel {
    async fn call<Q: Request>(&self, request: &Q) -> Result<Q::Response, Error> {
        self.call_until(request, None).await
    }

    async fn server(&self) -> Server {
        Channel::server(self).await
    }
}

/// Implements [`Client::call`] for a copy of keys, which answers only ranges.
pub fn as_range<Q: Request>(
    request: &Q,
    read: impl FnOnce(RangeRequest) -> Result<RangeResponse, Error>,
) -> Result<Q::Response, Error> {
    if Q::METHOD != Method::Range {
        return Err(Status::internal("a copy of keys answers only ranges").into());
    }
    let response = read(decode(request.encode_to_vec().into())?)?;
    Ok(decode(response.encode_to_vec().into())?)
}

/// The request of a unary call. Other crates cannot implement this trait.
pub trait Request: Sealed + Message + 'static {
    /// The response to this request.
    type Response: Message + Default + 'static;
    #[doc(hidden)]
    const METHOD: Method;
}

pub trait Sealed {}

macro_rules! calls {
    ($($method:ident: $package:ident::{$request:ident, $response:ident},)*) => {
        /// The messages of all unary calls. They are part of the embedding library's stable API.
        pub mod messages {
            $(pub use proto::$package::{$request, $response};)*
        }

        $(impl Sealed for messages::$request {})*

        $(impl Request for messages::$request {
            type Response = messages::$response;
            const METHOD: Method = Method::$method;
        })*

        #[cfg(test)]
        const TABLE: &[(Method, &str, &str)] =
            &[$((Method::$method, stringify!($request), stringify!($response))),*];
    };
}

calls! {
    Range: etcdserverpb::{RangeRequest, RangeResponse},
    Put: etcdserverpb::{PutRequest, PutResponse},
    DeleteRange: etcdserverpb::{DeleteRangeRequest, DeleteRangeResponse},
    Txn: etcdserverpb::{TxnRequest, TxnResponse},
    Compact: etcdserverpb::{CompactionRequest, CompactionResponse},
    LeaseGrant: etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse},
    LeaseRevoke: etcdserverpb::{LeaseRevokeRequest, LeaseRevokeResponse},
    LeaseTimeToLive: etcdserverpb::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse},
    LeaseLeases: etcdserverpb::{LeaseLeasesRequest, LeaseLeasesResponse},
    MemberAdd: etcdserverpb::{MemberAddRequest, MemberAddResponse},
    MemberRemove: etcdserverpb::{MemberRemoveRequest, MemberRemoveResponse},
    MemberUpdate: etcdserverpb::{MemberUpdateRequest, MemberUpdateResponse},
    MemberList: etcdserverpb::{MemberListRequest, MemberListResponse},
    MemberPromote: etcdserverpb::{MemberPromoteRequest, MemberPromoteResponse},
    Alarm: etcdserverpb::{AlarmRequest, AlarmResponse},
    Status: etcdserverpb::{StatusRequest, StatusResponse},
    Defragment: etcdserverpb::{DefragmentRequest, DefragmentResponse},
    Hash: etcdserverpb::{HashRequest, HashResponse},
    HashKV: etcdserverpb::{HashKvRequest, HashKvResponse},
    MoveLeader: etcdserverpb::{MoveLeaderRequest, MoveLeaderResponse},
    Downgrade: etcdserverpb::{DowngradeRequest, DowngradeResponse},
    AuthEnable: etcdserverpb::{AuthEnableRequest, AuthEnableResponse},
    AuthDisable: etcdserverpb::{AuthDisableRequest, AuthDisableResponse},
    AuthStatus: etcdserverpb::{AuthStatusRequest, AuthStatusResponse},
    Authenticate: etcdserverpb::{AuthenticateRequest, AuthenticateResponse},
    UserAdd: etcdserverpb::{AuthUserAddRequest, AuthUserAddResponse},
    UserGet: etcdserverpb::{AuthUserGetRequest, AuthUserGetResponse},
    UserList: etcdserverpb::{AuthUserListRequest, AuthUserListResponse},
    UserDelete: etcdserverpb::{AuthUserDeleteRequest, AuthUserDeleteResponse},
    UserChangePassword: etcdserverpb::{AuthUserChangePasswordRequest, AuthUserChangePasswordResponse},
    UserGrantRole: etcdserverpb::{AuthUserGrantRoleRequest, AuthUserGrantRoleResponse},
    UserRevokeRole: etcdserverpb::{AuthUserRevokeRoleRequest, AuthUserRevokeRoleResponse},
    RoleAdd: etcdserverpb::{AuthRoleAddRequest, AuthRoleAddResponse},
    RoleGet: etcdserverpb::{AuthRoleGetRequest, AuthRoleGetResponse},
    RoleList: etcdserverpb::{AuthRoleListRequest, AuthRoleListResponse},
    RoleDelete: etcdserverpb::{AuthRoleDeleteRequest, AuthRoleDeleteResponse},
    RoleGrantPermission: etcdserverpb::{AuthRoleGrantPermissionRequest, AuthRoleGrantPermissionResponse},
    RoleRevokePermission: etcdserverpb::{AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse},
    Lock: v3lockpb::{LockRequest, LockResponse},
    Unlock: v3lockpb::{UnlockRequest, UnlockResponse},
    Campaign: v3electionpb::{CampaignRequest, CampaignResponse},
    Proclaim: v3electionpb::{ProclaimRequest, ProclaimResponse},
    Leader: v3electionpb::{LeaderRequest, LeaderResponse},
    Resign: v3electionpb::{ResignRequest, ResignResponse},
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    #[test]
    fn the_table_has_exactly_the_unary_methods_of_the_schema() {
        let schema = [
            include_str!("../../../core/proto/protos/rpc.proto"),
            include_str!("../../../core/proto/protos/v3lockpb.proto"),
            include_str!("../../../core/proto/protos/v3electionpb.proto"),
        ];
        // Rust spells `HashKVRequest` as `HashKvRequest`.
        let schema = schema.concat().to_lowercase();
        let declared = schema.lines().map(|line| line.trim().to_owned());
        let unary = declared.filter(|line| line.starts_with("rpc ") && !line.contains("(stream "));
        let table = super::TABLE.iter().map(|(method, request, response)| {
            let name = method.info().name;
            format!("rpc {name}({request}) returns ({response});").to_lowercase()
        });
        assert_eq!(BTreeSet::from_iter(table), BTreeSet::from_iter(unary));
    }
}
