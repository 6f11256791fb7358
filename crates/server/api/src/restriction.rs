//! Confines a call with an agent's certificate to its own host. See decision 0029.
//!
//! [`Call::apply`] leads every such proposal through [`Host::apply`]. The user's role is still checked
//! when the entry is applied. `services::ownership` has the rules for keys, and
//! `admission::host_limits` the limits.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use hosts::Owner;
use member::Error;
use member::host_leases::ChosenId;
use prost::Message as _;
use proto::error::{self, Code};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;
use proto::etcdserverpb::response_op::Response as Operation;
use proto::mvccpb::KeyValue;
use services::ownership::{Allowed, Refusal, Stored, Writer};
use state::{Applied, ReadView, Response};

use crate::admission::host_limits::{Counts, Rate, Reservation};
use crate::admission::{self, Cost, agent_identity};
use crate::call::{Call, Work};
use crate::services::kv::unexpected;
use crate::services::range::read_within_budget;

/// Each further attempt needs a concurrent change of the same key, or grant of the same ID.
const ATTEMPTS_MAX: usize = 8;
/// A grant that has lost a race skips up to 1,024 numbers.
const GAP_BITS_MAX: usize = 10;
/// What a lease costs of the host's rate: its memory, and its row.
const LEASE_BYTES: u64 = 256;
/// Bytes of stored keys that are read at once.
const PIECE_BYTES: usize = 64 << 10;

/// The host that makes a call.
#[derive(Clone, Copy)]
pub(crate) struct Host<'a> {
    call: &'a Call,
    owner: Owner,
    user: &'a str,
}

impl<'a> Host<'a> {
    /// `None`: the client has no agent's certificate, or has logged in as another user.
    #[inline]
    pub(crate) fn of(call: &'a Call) -> Option<Host<'a>> {
        let identity = agent_identity(&call.caller)?;
        let view = call.member().view.load();
        let user = call.user(&view).ok().flatten();
        let is_other = user.is_some_and(|user| user.at(view.auth()).user != identity.user);
        (!is_other).then(|| Host {
            call,
            owner: Owner::of(&identity),
            user: identity.user,
        })
    }

    /// Denies the renewal or revocation of another host's lease.
    pub(crate) fn check_lease(self, id: i64) -> Result<(), Error> {
        if Owner::of_lease(id).is_some_and(|owner| owner != self.owner) {
            return Err(self.deny(b"", "the lease belongs to another host"));
        }
        Ok(())
    }

    pub(crate) async fn apply(
        self,
        cost: Cost,
        fill: impl FnOnce(&mut pb::InternalRaftRequest),
    ) -> Result<Box<Applied>, Error> {
        let mut entry = Box::<pb::InternalRaftRequest>::default();
        fill(&mut entry);
        Box::pin(self.apply_entry(cost, entry)).await
    }

    async fn apply_entry(
        self,
        cost: Cost,
        mut entry: Box<pb::InternalRaftRequest>,
    ) -> Result<Box<Applied>, Error> {
        let write = (entry.put.take().map(Request::RequestPut))
            .or(entry.delete_range.take().map(Request::RequestDeleteRange))
            .or(entry.txn.take().map(Request::RequestTxn));
        if let Some(request) = write {
            return self.write(cost, request).await;
        }
        if let Some(request) = entry.lease_grant {
            return self.grant(request).await;
        }
        if let Some(request) = &entry.lease_revoke {
            self.check_lease(request.id)?;
        }
        // All other entries need the role root, or change nothing that a host can own.
        (self.call.apply_unrestricted(cost, |empty| *empty = *entry)).await
    }

    async fn grant(self, request: pb::LeaseGrantRequest) -> Result<Box<Applied>, Error> {
        let is_own = Owner::of_lease(request.id) == Some(self.owner);
        if request.id != 0 && (!is_own || request.id == self.owner.permanent_lease()) {
            let text = "quorate: a host cannot choose the ID of its lease; ask for the ID 0";
            return Err(Error::new(Code::PermissionDenied, text));
        }
        let _reserved = self.reserve(Counts { leases: 1, keys: 0 }, LEASE_BYTES)?;

        if request.id != 0 {
            return self.grant_exactly(request.id, request.ttl).await;
        }

        for attempt in 0..ATTEMPTS_MAX {
            let chosen = self.next_lease(attempt).await?;
            let applied = self.grant_exactly(chosen.id, request.ttl).await?;
            if applied.outcome.is_ok() && chosen.has_ended() {
                // The first holder of this ID could renew or revoke the new lease.
                let revoke = Some(pb::LeaseRevokeRequest { id: chosen.id });
                (self.call)
                    .apply_unrestricted(Cost::Request, |entry| entry.lease_revoke = revoke)
                    .await?;
            } else if !is_taken(&applied) {
                return Ok(applied);
            }
            self.has_written_nothing();
        }
        Err(conflict())
    }

    async fn grant_exactly(self, id: i64, ttl: i64) -> Result<Box<Applied>, Error> {
        let request = Some(pb::LeaseGrantRequest { id, ttl });
        (self.call)
            .apply_unrestricted(Cost::Lease, |entry| entry.lease_grant = request)
            .await
    }

    /// The read barrier lets this member learn of the grants through the others.
    async fn next_lease(self, attempt: usize) -> Result<ChosenId<'a>, Error> {
        let view = self.call.view(false).await?;
        // A member that is closer to the leader would win every race for the very next number.
        let gap = fastrand::u16(..1 << (2 * attempt).min(GAP_BITS_MAX));
        let in_use = |id| view.leases().get(id).is_some();
        let leases = &self.call.member().host_leases;
        let chosen = leases.choose(self.owner, view.applied().0, gap, in_use);
        chosen.ok_or_else(conflict)
    }

    async fn write(self, cost: Cost, request: Request) -> Result<Box<Applied>, Error> {
        let mut bytes = match cost {
            Cost::Write(bytes) => bytes,
            _ => 0,
        };
        let request = Arc::new(request);
        for _ in 0..ATTEMPTS_MAX {
            let (request, allowed) = self.check(&request).await?;
            let keys = allowed.new_keys;
            let _reserved = self.reserve(Counts { leases: 0, keys }, std::mem::take(&mut bytes))?;
            if allowed.needs_permanent_lease {
                self.grant_permanent_lease().await?;
            }

            let is_guarded = !allowed.guards.is_empty();
            let fill = |entry: &mut pb::InternalRaftRequest| match request {
                Request::RequestPut(put) if !is_guarded => entry.put = Some(put),
                Request::RequestDeleteRange(delete) if !is_guarded => {
                    entry.delete_range = Some(delete);
                }
                Request::RequestTxn(txn) if !is_guarded => entry.txn = Some(txn),
                request => entry.txn = Some(guarded(allowed.guards, request)),
            };
            let mut applied = self.call.apply_unrestricted(cost, fill).await?;
            match &mut applied.outcome {
                Ok(response) if is_guarded => match unguarded(response)? {
                    Some(inner) => *response = inner,
                    None => {
                        self.has_written_nothing();
                        continue;
                    }
                },
                _ => {}
            }
            return Ok(applied);
        }
        Err(conflict())
    }

    /// Returns the request to propose. A decision that rests on stored keys needs a read barrier.
    async fn check(self, request: &Arc<Request>) -> Result<(Request, Allowed), Error> {
        let mut checked = self.check_at(request, true).await?;
        if !(checked.as_ref()).is_ok_and(|(_, allowed)| allowed.guards.is_empty()) {
            checked = self.check_at(request, false).await?;
        }
        let (request, mut allowed) = checked.map_err(|(key, reason)| self.deny(&key, reason))?;

        // A comparison needs the permission to read, which a role may lack for keys that it writes.
        let view = self.call.member().view.load();
        allowed.guards.retain(|guard| {
            let permitted = self.call.permit(&view, |auth, user| {
                auth.may_read(user, &guard.key, &guard.range_end)
            });
            permitted.is_ok()
        });
        Ok((request, allowed))
    }

    async fn check_at(self, request: &Arc<Request>, serializable: bool) -> Result<Checked, Error> {
        let view = Arc::clone(&*self.call.view(serializable).await?);
        let writer = Writer {
            owner: self.owner,
            group: self.user[ca::agent::USER_PREFIX.len()..].to_owned(),
            prefixes: self.call.member().service_prefixes(),
        };
        let request = request.clone();
        let check = move |view: &ReadView| {
            let mut request = Request::clone(&request);
            match writer.check(&mut request, &Keys(view)) {
                Ok(allowed) => Ok((0, Ok((request, allowed)))),
                Err(Refusal::Denied { key, reason }) => Ok((0, Err((key, reason)))),
                Err(Refusal::Unreadable(why)) => Err(why),
            }
        };
        Ok(read_within_budget(self.call, &view, (1, 0), check).await?.0)
    }

    async fn grant_permanent_lease(self) -> Result<(), Error> {
        let id = self.owner.permanent_lease();
        if self.call.member().view.load().leases().get(id).is_some() {
            return Ok(());
        }
        let applied = self.grant_exactly(id, Owner::PERMANENT_TTL_S).await?;
        self.has_written_nothing();
        match applied.outcome {
            Err(rejected) if !is_taken(&applied) => Err(rejected.0.into()),
            _ => Ok(()),
        }
    }

    /// After an entry that was not the client's write, a refusal is still safe to retry.
    fn has_written_nothing(self) {
        self.call.work.set(Work::Other);
    }

    fn reserve(self, added: Counts, bytes: u64) -> Result<Reservation<'a>, Error> {
        let member = self.call.member();
        let (leases, keys) = member.view.load().leases().count_in(self.owner.leases());
        let limits = &self.call.shard.limits.budgets.hosts;
        let at = (Instant::now(), Rate::of(member));
        let reserved = limits.reserve(self.owner, (Counts { leases, keys }, added), bytes, at);
        reserved.map_err(|why| admission::refused(self.call, why).into())
    }

    fn deny(self, key: &[u8], reason: &'static str) -> Error {
        admission::denied(self.call, self.user, key, reason);
        Error::from(&error::PERMISSION_DENIED)
    }
}

/// The request to propose, or else the key that the host may not change, and why.
type Checked = Result<(Request, Allowed), (Bytes, &'static str)>;

struct Keys<'a>(&'a ReadView);

impl<'v> Stored for Keys<'v> {
    type Error = Error;

    fn revision(&self) -> i64 {
        self.0.revision()
    }

    fn range(
        &self,
        key: &[u8],
        range_end: &[u8],
    ) -> impl Iterator<Item = Result<KeyValue, Error>> + use<'_, 'v> {
        let request = pb::RangeRequest {
            key: Bytes::copy_from_slice(key),
            range_end: Bytes::copy_from_slice(range_end),
            ..Default::default()
        };
        let (first, mut rest) = match self.0.range_head(&request, PIECE_BYTES) {
            Ok((head, cursor)) => (Ok(head.kvs), Some(cursor)),
            Err(why) => (Err(why), None),
        };
        let later = std::iter::from_fn(move || {
            let cursor = rest.as_mut().filter(|cursor| !cursor.is_empty())?;
            Some(self.0.read_on(cursor, PIECE_BYTES))
        });
        let decode = |kv| KeyValue::decode(kv).map_err(|why| Error::internal(why.to_string()));
        std::iter::once(first)
            .chain(later)
            .flat_map(move |piece| match piece {
                Ok(kvs) => Vec::from_iter(kvs.into_iter().map(decode)),
                Err(why) => vec![Err(why.into())],
            })
    }
}

fn guarded(guards: Vec<pb::Compare>, request: Request) -> pb::TxnRequest {
    pb::TxnRequest {
        compare: guards,
        success: vec![pb::RequestOp {
            request: Some(request),
        }],
        failure: Vec::new(),
    }
}

/// Takes the response to the request within [`guarded`]. `None`: a guard has failed.
fn unguarded(response: &mut Response) -> Result<Option<Response>, Error> {
    let Response::Txn(txn) = response else {
        return Err(unexpected(response));
    };
    let header = txn.header;
    Ok(match txn.responses.pop().and_then(|one| one.response) {
        Some(Operation::ResponsePut(put)) => Some(Response::Put(pb::PutResponse { header, ..put })),
        Some(Operation::ResponseDeleteRange(deletion)) => {
            Some(Response::DeleteRange(pb::DeleteRangeResponse {
                header,
                ..deletion
            }))
        }
        Some(Operation::ResponseTxn(txn)) => Some(Response::Txn(pb::TxnResponse { header, ..txn })),
        Some(Operation::ResponseRange(_)) | None => None,
    })
}

fn is_taken(applied: &Applied) -> bool {
    matches!(&applied.outcome, Err(rejected) if *rejected.0 == error::LEASE_EXIST)
}

fn conflict() -> Error {
    let text = "quorate: concurrent requests keep changing the same keys or leases; try again";
    Error::new(Code::Aborted, text)
}
