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

#[doc(inline)]
pub use ::client::{Request, messages::*};
