//! Admission control: [`admit`] gives a client a [`Permit`] for a [`Cost`], or the reason why not.
//!
//! Only a permit lets a request reach the replica, or a large message stay in memory. A new limit on
//! clients is a variant of [`Cost`], its rule in [`try_admit`], and a row of [`Overload`].
//! The rules about memory are in `limits::decision`.
//!
//! | cost | limit | at the limit |
//! |---|---|---|
//! | [`Cost::Received`] | while memory is short, no large request | refused |
//! | [`unfinished`] | one budget for the requests that are still arriving | the longest silent one is refused |
//! | [`Cost::Open`] | the memory that is free | refused |
//! | [`Cost::Request`], [`Cost::LongCall`] | requests of one connection | refused |
//! | [`Cost::Lease`] | memory is not short | refused |
//! | [`Cost::Write`], [`Cost::V2Write`] | memory, unless it only deletes; writes in flight | refused; waits for its turn |
//! | [`Cost::Tables`] | the share of users, roles, members and alarms; such changes in flight | refused; waits for its turn |
//! | [`Cost::Watcher`] | while memory is short, a fair share of what is set aside for watchers | refused |
//! | [`Cost::LongRange`] | one on each thread | waits for its turn |
//! | [`Cost::DiskRead`] | eight on each thread | waits for its turn |
//! | [`Cost::Load`] | eight in the member, and one for each host | waits for its turn; refused |
//! | [`Cost::Response`] | a fair share of the memory for responses | waits; refused after 30 s |
//! | [`host_limits`] | the leases, keys and rate of writing of a host with an agent's certificate | refused |
//!
//! After admission, some work has its own limits: hashes and snapshots, which other members ask
//! for too (`limits::long_calls`), and passwords. The hubs bound the events of watches
//! (`replica::watch`), and `transport` the connections and what they buffer.

pub(crate) mod body_limit;
mod client;
mod fair_queue;
mod gate;
pub(crate) mod host_limits;
mod limits;
pub(crate) mod method_costs;
mod permit;
pub(crate) mod quota;
mod refusals;
pub(crate) mod unfinished;
mod waiting;

use ::limits::decision::FREE_BYTES;
pub(crate) use ::limits::decision::Open;
use futures_util::future::Either;
use member::{Error, Overload};

pub(crate) use self::limits::{Budgets, Limits};
pub(crate) use self::refusals::log_refused_page;
pub(crate) use client::{Anonymous, Client, agent_identity};
use permit::Held;
pub(crate) use permit::Permit;
pub(crate) use refusals::{denied, note as refused};

/// Bytes of a write that cost as much as the write itself.
const WRITE_BYTES: u64 = 4 << 10;
/// Replaces `FREE_BYTES` for a client that exceeds the transport's bound, so that its writes in
/// flight still get their responses.
const FREE_BYTES_BEHIND: usize = 1 << 10;
/// Requests of one connection that may wait for the replica.
const REQUESTS_MAX: u32 = 100_000;

/// Memory of a watcher with this many bytes of keys.
fn watcher_bytes(key_bytes: usize) -> usize {
    512 + 2 * key_bytes
}

/// What a request is about to use.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cost {
    /// This many bytes of a request are in memory.
    Received(usize),
    /// A new streaming call or connection. Keep the permit until it ends.
    Open(Open),
    /// A request to the replica that stores nothing for the client, or very little.
    Request,
    /// Like `Request`, but the call may hold a resource that other clients wait for.
    LongCall,
    /// A new lease.
    Lease,
    /// A change of keys that adds about this many bytes. 0 if it only deletes.
    Write(u64),
    V2Write(u64),
    /// A change that adds about this many bytes to the users, roles, members or alarms.
    Tables(u64),
    /// A new watcher, with this many bytes of keys.
    Watcher(usize),
    /// A read over many keys, on another thread.
    LongRange,
    /// A read that waits for the disk, on another thread.
    DiskRead,
    /// The turn of an agent that reads the whole catalog.
    Load,
    /// Memory for a response until it is sent. The call keeps `kept` bytes while it waits, besides its
    /// request.
    Response {
        bytes: usize,
        kept: usize,
    },
}

/// Waits until the client may have a permit.
///
/// # Errors
/// The limit that refused the request. The refusal is also logged and counted.
pub(crate) fn admit<C: Client>(
    client: &C,
    cost: Cost,
) -> impl Future<Output = Result<Permit, Overload>> {
    match try_admit(client, cost).transpose() {
        Some(decided) => Either::Left(std::future::ready(decided)),
        // On the heap, because it would make every call larger.
        None => Either::Right(Box::pin(async move {
            waiting::wait(client, cost)
                .await
                .map_err(|why| refusals::note(client, why))
        })),
    }
}

/// Like [`admit`], but refuses instead of waiting.
pub(crate) fn admit_now(client: &impl Client, cost: Cost) -> Result<Permit, Overload> {
    try_admit(client, cost)?.ok_or_else(|| refusals::note(client, waiting::overload(cost)))
}

/// Admits `work`, and runs it; see [`Permit::run`].
pub(crate) async fn admitted<T, E: Into<Error>>(
    client: &impl Client,
    cost: Cost,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, Error> {
    admit(client, cost).await?.run(client, work).await
}

/// Builds a response with `make`, which also returns the response's memory in bytes. If no permit
/// is available for that memory, drops the response, waits for a permit, and builds it again.
pub(crate) async fn admit_response<T>(
    client: &impl Client,
    kept: usize,
    mut make: impl AsyncFnMut() -> Result<(usize, T), Error>,
) -> Result<(T, Permit), Error> {
    let mut waited_for: Option<Permit> = None;
    loop {
        let (bytes, response) = make().await?;
        let cost = Cost::Response { bytes, kept };
        let enough =
            |permit: Permit| permit.shrunk_to(bytes.min(client.shard().limits.response_max()));

        // A call that waits has no permit, so no two calls can wait for each other.
        let permit = match waited_for.take().and_then(enough) {
            None => try_admit(client, cost)?,
            permit => permit,
        };
        if let Some(permit) = permit {
            return Ok((response, permit));
        }

        drop(response);
        waited_for = Some(admit(client, cost).await?);
    }
}

/// The rule of each cost. `None`: the call must wait.
fn try_admit(client: &impl Client, cost: Cost) -> Result<Option<Permit>, Overload> {
    let limits = &client.shard().limits;
    let caller = client.caller();
    let refuse = |why| refusals::note(client, why);
    let charge = limits.check_memory(&client.shard().member, cost);
    if let Some(bytes) = charge.map_err(refuse)? {
        let part = limits.budgets.watchers.take(client.id(), bytes);
        let part = part.ok_or_else(|| refuse(Overload::Memory))?;
        return Ok(Some(Permit(Held::Memory(part))));
    }

    let held = match cost {
        Cost::Received(_) | Cost::Watcher(_) => Some(Held::Nothing),
        Cost::Open(kind) => Some(Held::Open(
            client.shard().member.settings().memory.open(kind),
        )),
        Cost::Request | Cost::LongCall | Cost::Lease => {
            if caller.requests.get() >= REQUESTS_MAX {
                return Err(refuse(Overload::Requests));
            }
            Some(Held::request(caller, matches!(cost, Cost::LongCall)))
        }
        // A client that does not read its responses must wait until it has caught up.
        Cost::Write(_) | Cost::V2Write(_) | Cost::Tables(_) | Cost::LongRange | Cost::DiskRead
            if caller.is_behind() =>
        {
            None
        }
        Cost::Write(_)
        | Cost::V2Write(_)
        | Cost::Tables(_)
        | Cost::LongRange
        | Cost::DiskRead
        | Cost::Load => {
            let (queue, weight) = limits.queue_for(cost);
            queue.pass(weight).map(Held::QueuePermit)
        }
        Cost::Response {
            bytes: ..=FREE_BYTES_BEHIND,
            ..
        } => Some(Held::Nothing),
        Cost::Response {
            bytes: ..=FREE_BYTES,
            ..
        } if !caller.is_behind() => Some(Held::Nothing),
        Cost::Response { bytes, .. } => {
            let part = limits
                .budgets
                .responses
                .take(client.id(), bytes.min(limits.response_max()));
            part.map(Held::Memory)
        }
    };
    Ok(held.map(Permit))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt as _;
    use proto::methods::Method;

    use super::*;
    use crate::call::Work;
    use crate::call::tests::call;

    const LARGEST: Cost = Cost::Response {
        bytes: usize::MAX,
        kept: 0,
    };

    #[tokio::test(start_paused = true)]
    async fn a_call_waits_until_an_earlier_answer_is_sent_but_not_for_ever() {
        let call = call(Method::Range, &[]);
        let answer = || admit_now(&call, LARGEST).map(|permit| permit.into_hold().attach("answer"));
        let (_other, unsent) = (answer().expect("room"), answer().expect("room").slice(3..));
        assert!(
            admit_now(
                &call,
                Cost::Response {
                    bytes: FREE_BYTES,
                    kept: 0
                }
            )
            .is_ok()
        );
        assert_eq!(admit(&call, LARGEST).await.err(), Some(Overload::Responses));
        call.work.set(Work::Write { index: 1 });
        assert_eq!(answer().err(), Some(Overload::ResponseOfWrite));

        let mut waiting = Box::pin(admit(&call, LARGEST));
        assert!(
            tokio::time::timeout(Duration::from_secs(15), &mut waiting)
                .await
                .is_err()
        );
        drop(unsent);
        assert!(
            matches!(waiting.now_or_never(), Some(Ok(_))),
            "without any time passing"
        );
    }

    #[tokio::test]
    async fn a_connection_has_a_bound_for_its_requests() {
        let call = call(Method::Range, &[]);
        let mut permits: Vec<_> =
            std::iter::from_fn(|| admit_now(&call, Cost::Request).ok()).collect();
        assert_eq!(permits.len(), REQUESTS_MAX as usize);
        assert_eq!(
            admit_now(&call, Cost::Lease).err(),
            Some(Overload::Requests)
        );
        permits.pop();
        assert!(admit_now(&call, Cost::Lease).is_ok());
    }
}
