//! Calls that wait for a permit. Each is woken by what it waits for.

use std::pin::pin;
use std::time::Duration;

use limits::memory::Pressure;
use member::Overload;

use super::permit::Held;
use super::{Client, Cost, FREE_BYTES, Permit};

/// Memory of a call that waits, besides its request.
const CALL_BYTES: usize = 4 << 10;
/// Longest wait for the memory of a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason for refusing a call with this cost if it cannot wait, or cannot wait any longer.
pub(crate) fn overload(cost: Cost) -> Overload {
    match cost {
        Cost::Response { .. } => Overload::Responses,
        Cost::LongRange | Cost::DiskRead | Cost::Load => Overload::LongRanges,
        _ => Overload::Writes,
    }
}

pub(crate) async fn wait(client: &impl Client, cost: Cost) -> Result<Permit, Overload> {
    let held = match cost {
        Cost::Response { bytes, kept } => for_memory(client, bytes, kept).await,
        _ => for_turn(client, cost).await,
    };
    let permit = Permit(held.ok_or(overload(cost))?);

    // Check again, because the writes ahead of this call have used memory while it waited.
    client
        .shard()
        .limits
        .check_memory(&client.shard().member, cost)?;
    Ok(permit)
}

/// `None`: too many calls of this client wait already.
async fn for_turn(client: &impl Client, cost: Cost) -> Option<Held> {
    let caller = client.caller();
    let (queue, weight) = client.shard().limits.queue_for(cost);
    loop {
        // The connection pauses the call here.
        caller.caught_up().await;
        let turn = caller
            .unpaused(pin!(queue.take(weight, client.id())))
            .await?;

        // If the client fell behind during the wait, release the permit and queue again.
        if !caller.is_behind() {
            return Some(Held::QueuePermit(turn));
        }
    }
}

/// `None`: the wait times out, too many calls of this client are already waiting, or memory gets
/// tight. The last matters because a waiting call keeps an old view of unknown size alive.
async fn for_memory(client: &impl Client, bytes: usize, kept: usize) -> Option<Held> {
    let shard = client.shard();
    let caller = client.caller();
    let id = client.id();
    let budgets = &shard.limits.budgets;
    let memory = &shard.member.settings().memory;

    client.note_wait();
    let _place = budgets
        .waiting
        .take(id, CALL_BYTES + client.request_bytes() + kept)?;

    let waiting = pin!(async {
        tokio::select! {
            biased;
            part = budgets.responses.wait(id, bytes.min(shard.limits.response_max())) => Some(Held::Memory(part)),
            () = caller.caught_up(), if bytes <= FREE_BYTES => Some(Held::Nothing),
            () = memory.until(Pressure::Tight) => None,
            () = tokio::time::sleep(RESPONSE_TIMEOUT) => None,
        }
    });
    // A paused call would keep its view for ever.
    caller.unpaused(waiting).await
}
