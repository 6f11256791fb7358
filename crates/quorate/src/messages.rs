//! The messages of etcd's v3 API, with the names of its `.proto` files in Rust's spelling.
//!
//! Messages gain fields, and enumerations values, when etcd adds them. So build a message with
//! `..Default::default()`, and give each `match` an arm for the rest.

/// Keys and values. Made from a `&'static str`, a `String` or a `Vec<u8>` by `into()`.
pub use bytes::Bytes;
pub use proto::authpb::{Permission, UserAddOptions, permission};
pub use proto::error::Code;
pub use proto::etcdserverpb::{
    AlarmMember, AlarmType, Compare, DowngradeInfo, LeaseStatus, Member, RequestOp, ResponseHeader,
    ResponseOp, WatchCreateRequest, WatchResponse, alarm_request, compare, downgrade_request,
    range_request, request_op, response_op, watch_create_request,
};
pub use proto::mvccpb::{Event, KeyValue, event};
pub use proto::v3electionpb::LeaderKey;

use proto::methods::Method;

/// The request of a call with one response, for [`Client::call`](crate::Client::call). Other crates
/// cannot implement it.
pub trait Request: sealed::Request {
    /// The message that answers it.
    type Response: sealed::Response;
}

mod sealed {
    pub trait Request: prost::Message + 'static {
        #[doc(hidden)]
        const METHOD: super::Method;
    }

    pub trait Response: prost::Message + Default + 'static {}

    impl<T: prost::Message + Default + 'static> Response for T {}
}

/// Exports the messages of each method, and ties them together.
macro_rules! calls {
    ($($method:ident: $package:ident::{$request:ident, $response:ident},)*) => {$(
        pub use proto::$package::{$request, $response};

        impl sealed::Request for $request {
            const METHOD: Method = Method::$method;
        }

        impl Request for $request {
            type Response = $response;
        }
    )*};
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
