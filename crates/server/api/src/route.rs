//! Maps each method to the function that answers it.

use std::pin::Pin;
use std::rc::Rc;

use bytes::Bytes;
use member::Error;
use prost::Message;
use proto::error::Code;
use proto::methods::Method;
use proto::nested;
use state::validate;

use crate::admission::{Cost, Permit, admit, admit_now, admitted, method_costs};
use crate::call::Call;
use crate::grpc::{health, reflection};
use crate::message::{self, Encoded, Requests, Response, Responses};
use crate::services::{
    auth, cluster, fleet, keepalive, kv, lease, lock, maintenance, range_stream, watch,
};
use crate::services::{range, read_only_txn};

/// The pending response of a method. It is boxed, so that each call needs only the memory of its
/// own method and not that of the largest one. Keep those of frequent methods within 1 KiB, the
/// limit of mimalloc's fast path.
pub(crate) type ResponseFuture<'a> = Pin<Box<dyn Future<Output = Result<Response, Error>> + 'a>>;

/// Answers a unary method.
pub(crate) fn unary<'a>(call: &'a Call, message: Bytes) -> ResponseFuture<'a> {
    match call.method {
        Method::Range => {
            Box::pin(async move { range::range(call, message::decode(message)?).await })
        }
        Method::Put => Box::pin(async move { kv::put(call, message::decode(message)?).await }),
        Method::DeleteRange => {
            Box::pin(async move { kv::delete_range(call, message::decode(message)?).await })
        }
        Method::Txn => Box::pin(async move {
            let decoded = message::decode(message.clone());
            let request = decoded.or_else(|why| nested::txn(message).ok_or(why));
            let request = request?;
            validate::txn(&request, call.member().limits.txn_ops_max)?;
            if validate::is_read_only(&request) {
                return read_only_txn::answer(call, request).await;
            }
            kv::txn(call, request).await
        }),
        Method::Compact => decoded(call, message, kv::compact),
        Method::LeaseGrant => decoded(call, message, lease::grant),
        Method::LeaseRevoke => decoded(call, message, lease::revoke),
        Method::LeaseTimeToLive => {
            Box::pin(async move { lease::time_to_live(call, message::decode(message)?).await })
        }
        Method::LeaseLeases => {
            Box::pin(async move { lease::leases(call, message::decode(message)?).await })
        }
        Method::MemberList => decoded(call, message, cluster::member_list),
        Method::MemberAdd => decoded(call, message, cluster::member_add),
        Method::MemberRemove => decoded(call, message, cluster::member_remove),
        Method::MemberUpdate => decoded(call, message, cluster::member_update),
        Method::MemberPromote => decoded(call, message, cluster::member_promote),
        Method::Alarm => decoded(call, message, maintenance::alarm),
        Method::Status => decoded(call, message, maintenance::status),
        Method::Defragment => decoded(call, message, maintenance::defragment),
        Method::Hash => decoded(call, message, maintenance::hash),
        Method::HashKV => decoded(call, message, maintenance::hash_kv),
        Method::MoveLeader => decoded(call, message, maintenance::move_leader),
        Method::Downgrade => decoded(call, message, maintenance::downgrade),
        Method::AuthEnable => decoded(call, message, auth::enable),
        Method::AuthDisable => decoded(call, message, auth::disable),
        Method::AuthStatus => decoded(call, message, auth::status),
        Method::Authenticate => decoded(call, message, auth::authenticate),
        Method::UserAdd => decoded(call, message, auth::user_add),
        Method::UserGet => decoded(call, message, auth::user_get),
        Method::UserList => decoded(call, message, auth::user_list),
        Method::UserDelete => decoded(call, message, auth::user_delete),
        Method::UserChangePassword => decoded(call, message, auth::user_change_password),
        Method::UserGrantRole => decoded(call, message, auth::user_grant_role),
        Method::UserRevokeRole => decoded(call, message, auth::user_revoke_role),
        Method::RoleAdd => decoded(call, message, auth::role_add),
        Method::RoleGet => decoded(call, message, auth::role_get),
        Method::RoleList => decoded(call, message, auth::role_list),
        Method::RoleDelete => decoded(call, message, auth::role_delete),
        Method::RoleGrantPermission => decoded(call, message, auth::role_grant_permission),
        Method::RoleRevokePermission => decoded(call, message, auth::role_revoke_permission),
        Method::Lock => decoded(call, message, lock::lock),
        Method::Unlock => decoded(call, message, lock::unlock),
        Method::Campaign => decoded(call, message, lock::campaign),
        Method::Proclaim => decoded(call, message, lock::proclaim),
        Method::Leader => decoded(call, message, lock::leader),
        Method::Resign => decoded(call, message, lock::resign),
        Method::Stranded => decoded(call, message, fleet::stranded),
        Method::HealthCheck => decoded(call, message, health::check),
        Method::HealthList => decoded(call, message, health::list),
        other => Box::pin(std::future::ready(Err(not_yet(other)))),
    }
}

/// Opens a streaming method.
pub(crate) async fn stream(call: Rc<Call>, requests: Requests) -> Result<Responses, Error> {
    match call.method {
        Method::Watch => Ok(watch::watch(call, requests)),
        Method::LeaseKeepAlive => Ok(keepalive::keep_alive(call, requests)),
        Method::RangeStream => range_stream::range_stream(call, requests).await,
        Method::Snapshot => maintenance::snapshot(call, requests).await,
        Method::Observe => lock::observe(call, requests).await,
        Method::LoadTurn => fleet::load_turn(call, requests),
        Method::HealthWatch => health::watch(call, requests).await,
        Method::Reflect | Method::ReflectAlpha => Ok(reflection::reflect(call, requests)),
        other => Err(not_yet(other)),
    }
}

/// Decodes the request and calls the handler, with the permits that the method's row asks for.
fn decoded<'a, Q, R, F>(call: &'a Call, message: Bytes, handler: F) -> ResponseFuture<'a>
where
    Q: Message + Default + 'a,
    R: Message,
    F: AsyncFnOnce(&'a Call, Q) -> Result<R, Error> + 'a,
{
    let adding = method_costs::of_request(call.method, &message);
    let work = message::decode(message).map(|request| -> Work<'a> {
        Box::pin(async move { Ok(Encoded::of(&handler(call, request).await?)) })
    });
    Box::pin(with_permits(call, adding, work))
}

/// A handler that has not started. Its type is erased, so that admission is compiled only once.
type Work<'a> = Pin<Box<dyn Future<Output = Result<Encoded, Error>> + 'a>>;

async fn with_permits(
    call: &Call,
    adding: Option<Cost>,
    work: Result<Work<'_>, Error>,
) -> Result<Response, Error> {
    let work = work?;

    let answer = async {
        let listing = method_costs::of_response(call.method, call.member().view.load().footprint());
        let reserved = match listing {
            Some(cost) => Some(admit(call, cost).await?),
            None => None,
        };
        Ok::<_, Error>((work.await?, reserved))
    };
    let (response, mut permit) = match adding {
        Some(cost) => admitted(call, cost, answer).await?,
        None => answer.await?,
    };

    // A `Leader` response contains a whole value, so it needs memory from the budget. The call
    // changes nothing, so it can still be refused after it has run.
    if call.method == Method::Leader {
        let bytes = response.len();
        permit = Some(admit_now(call, Cost::Response { bytes, kept: 0 })?);
    }
    let hold = permit.map(Permit::into_hold).unwrap_or_default();
    Ok(Response::Whole(response.holding(hold)))
}

/// Error for a method of etcd that this version does not support. `docs/migrate/compat.md` lists them.
pub(crate) fn not_yet(method: Method) -> Error {
    let name = method.info().name;
    Error::new(
        Code::Unimplemented,
        format!("quorate: {name} is not available yet"),
    )
}
