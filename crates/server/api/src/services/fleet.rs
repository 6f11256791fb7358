//! Answers `quoratepb.Fleet`, the calls of agents. Decisions 0032 and 0033 give the reasons.

use std::rc::Rc;
use std::time::Duration;

use client::concurrency::end_of_prefix;
use futures_util::{StreamExt as _, stream};
use hosts::HostId;
use member::Error;
use prost::Message as _;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use proto::quoratepb::{Instance, LoadTurnResponse, StrandedRequest, StrandedResponse};
use state::ReadView;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::range::read_within_budget;
use crate::admission::{Cost, admit, agent_identity};
use crate::call::Call;
use crate::message::{Encoded, Requests, Responses};

/// A load that needs longer for one page, or for all, continues without a turn.
const PAGE_MAX: Duration = Duration::from_secs(2);
const TURN_MAX: Duration = Duration::from_secs(60);
/// More than the keys of a host.
const HOST_KEYS_MAX: i64 = 8;

/// A user learns this about the services that it may look up, although the records of other groups
/// are closed to it.
pub(crate) async fn stranded(
    call: &Call,
    request: StrandedRequest,
) -> Result<StrandedResponse, Error> {
    if request.instances.len() > hosts::STRANDED_MAX {
        let text = format!("quorate: at most {} instances", hosts::STRANDED_MAX);
        return Err(Error::new(Code::InvalidArgument, text));
    }
    let view = call.view(false).await?;
    call.need_user(&view)?;

    let may_read = |prefix: &[u8]| {
        let end = end_of_prefix(prefix);
        (call.permit(&view, |auth, user| auth.may_read(user, prefix, &end))).is_ok()
    };
    let roots = call.member().service_prefixes();
    let permitted = |instance: Instance| {
        let host = HostId::parse(&instance.host)?;
        let mut folders = roots.iter().map(|root| {
            let name = instance.service.to_ascii_lowercase();
            [root, name.as_bytes(), b"/"].concat()
        });
        (folders.any(|folder| may_read(&folder)) || may_read(host.prefix().as_bytes()))
            .then_some((host, instance))
    };
    let questions = Vec::from_iter(request.instances.into_iter().map(permitted));

    let keys = questions.len() as i64 * HOST_KEYS_MAX;
    let read = move |view: &ReadView| {
        let answers = questions.iter().map(|question| match question {
            Some((host, instance)) => is_stranded(view, host, instance),
            None => Ok(false),
        });
        Ok((0, answers.collect::<Result<Vec<_>, _>>()?))
    };
    let (is_stranded, _) = read_within_budget(call, &view, (keys, 0), read).await?;
    Ok(StrandedResponse { is_stranded })
}

fn is_stranded(view: &ReadView, host: &HostId, instance: &Instance) -> Result<bool, Error> {
    let prefix = host.prefix().into_bytes();
    let found = view.range(&pb::RangeRequest {
        range_end: end_of_prefix(&prefix).into(),
        key: prefix.into(),
        limit: HOST_KEYS_MAX,
        ..pb::RangeRequest::default()
    })?;
    let kvs: Result<Vec<_>, _> = found.kvs.into_iter().map(KeyValue::decode).collect();
    let kvs = kvs.map_err(|why| Error::internal(why.to_string()))?;
    let mut hosts = hosts::Host::all_in(&kvs).into_iter();
    Ok(hosts.any(|host| host.has_stranded(&instance.service, &instance.id)))
}

/// A turn only orders the callers that ask for one. It restricts no read.
pub(crate) fn load_turn(call: Rc<Call>, mut requests: Requests) -> Result<Responses, Error> {
    call.need_user(&call.member().view.load())?;
    let owner = agent_identity(&call.caller).map(|identity| hosts::Owner::of(&identity));
    let budgets = &call.shard.limits.budgets;
    let place = owner.map(|owner| {
        budgets
            .loading
            .enter(owner)
            .ok_or(&error::REQUEST_TOO_MANY_REQUESTS)
    });
    let place = place.transpose()?;

    let (granted, response) = tokio::sync::oneshot::channel();
    let hold = async move {
        let permit = admit(&*call, Cost::Load).await?;
        let _ = granted.send(());
        let pages =
            async { while let Ok(Some(Ok(_))) = timeout(PAGE_MAX, requests.next()).await {} };
        // A caller that reads no responses must not keep the turn.
        let held = async { Ok::<_, Error>(timeout(TURN_MAX, pages).await) };
        let _ = permit.run(&*call, held).await?;
        drop(place);
        Ok::<_, Error>(())
    };
    let response = stream::once(response)
        .filter_map(async |granted| granted.ok().map(|()| Ok(Encoded::of(&LoadTurnResponse {}))));
    // In a task, because the transport polls no stream whose client has no window left.
    let mut task = JoinSet::new();
    task.spawn_local(hold);
    let end = stream::once(async move { task.join_next().await })
        .filter_map(async |outcome| outcome?.ok()?.err().map(Err));
    Ok(Box::pin(response.chain(end)))
}
