//! Decides which effects of a log entry depend on data that is in doubt.
//!
//! An operation is *sure* if the member and the copy both execute it. Its branch must be chosen by
//! comparisons that have the same result on both, and neither may reject the entry alone. The rules
//! mirror those of `state::apply`; the model test fails if they differ.

use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use proto::etcdserverpb::range_request::SortTarget;
use proto::etcdserverpb::request_op::Request;
use proto::mvccpb::KeyValue;
use proto::nested;
use proto::raftpb::{Entry, EntryType};
use state::ReadView;
use state::auth::Caller;
use storage::fault::Fault;
use storage::segments::Lost;

use super::doubts::{Doubt, Doubts, Keys, fault_of};

/// Facts about an entry that was applied to the copy.
#[derive(Clone, Copy)]
pub(super) struct Known {
    pub is_committed: bool,
    pub is_rejected: bool,
}

/// Whether operations change a key, and so take a revision.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Changes {
    No,
    Maybe,
    Yes,
}

/// Updates `doubts` for an entry. `before` is the copy before that entry.
pub(super) fn follow(
    doubts: &mut Doubts,
    before: &ReadView,
    entry: &Entry,
    known: Known,
) -> Result<(), Fault> {
    let data = entry.data.clone().unwrap_or_default();
    let request = pb::InternalRaftRequest::decode(data.clone()).ok();
    let request = request.or_else(|| nested::raft_request(data));
    let Some(request) = request.filter(|_| entry.r#type() == EntryType::EntryNormal) else {
        return Ok(());
    };
    let caller = Caller::of(request.header.as_ref());

    if let Some(grant) = request.lease_grant.filter(|_| !known.is_committed) {
        doubts.guess_lease(before, grant.id);
    }
    if let Some(revoke) = request.lease_revoke {
        return follow_revocation(doubts, before, caller, revoke.id, known);
    }

    let write = (request.put.map(Request::RequestPut))
        .or(request.delete_range.map(Request::RequestDeleteRange))
        .or(request.txn.map(Request::RequestTxn));
    let Some(write) = write else {
        return Ok(());
    };
    let mut plan = Plan {
        doubts,
        view: before,
        steps: Vec::new(),
        may_be_rejected_alone: !known.is_committed,
    };
    plan.check_permissions(caller, &write);
    let mut changes = plan.add(&write, true)?;

    let mut steps = plan.steps;
    if plan.may_be_rejected_alone {
        changes = changes.min(Changes::Maybe);
        for step in &mut steps {
            step.is_sure = false;
        }
    } else if known.is_rejected {
        return Ok(());
    }

    if changes == Changes::Maybe {
        doubts.renumber(before);
    }
    (0..steps.len()).try_for_each(|at| steps[at].follow(doubts, before, &steps[..at]))
}

fn follow_revocation(
    doubts: &mut Doubts,
    before: &ReadView,
    caller: Caller<'_>,
    id: i64,
    known: Known,
) -> Result<(), Fault> {
    let is_sure = known.is_committed && !is_permission_unknown(doubts, before, caller, id);
    // An unknown lease may be missing only here.
    if is_sure && known.is_rejected && !doubts.is_lease_unknown(id) {
        return Ok(());
    }
    let is_sure = is_sure && !known.is_rejected;

    let mut changes = if doubts.is_lease_mixed(id) {
        Changes::Maybe
    } else {
        Changes::No
    };
    for key in before.leases().keys(id) {
        let keys = Keys::one(&key.into());
        if doubts.of(&keys.key, keys.read(before, true)?.first()) == Doubt::Whole {
            continue;
        }
        if is_sure {
            doubts.delete(&keys);
            changes = Changes::Yes;
        } else {
            doubts.guess(before, &keys.key, id);
            changes = Changes::Maybe;
        }
    }

    if changes == Changes::Maybe {
        doubts.renumber(before);
    }
    if is_sure {
        doubts.revoke(id);
    } else {
        doubts.guess_lease(before, id);
    }
    Ok(())
}

/// Whether the caller may use a lease only on one side. That needs access to all of its keys.
fn is_permission_unknown(doubts: &Doubts, view: &ReadView, caller: Caller<'_>, id: i64) -> bool {
    doubts.is_lease_mixed(id) && view.auth().may_write(caller, &[0], &[0]).is_err()
}

/// An operation that the member or the copy may execute.
struct Step<'r> {
    write: Write<'r>,
    is_sure: bool,
}

enum Write<'r> {
    Put(&'r pb::PutRequest),
    Delete(Keys),
}

impl Step<'_> {
    /// `earlier` has the steps before this one in the same entry, which `before` does not show.
    fn follow(
        &self,
        doubts: &mut Doubts,
        before: &ReadView,
        earlier: &[Step<'_>],
    ) -> Result<(), Fault> {
        let keys = match (&self.write, self.is_sure) {
            (Write::Put(put), true) => {
                doubts.put(&put.key, Keys::one(&put.key).read(before, true)?.first());
                return Ok(());
            }
            (Write::Delete(keys), true) => {
                doubts.delete(keys);
                return Ok(());
            }
            (Write::Put(put), false) => {
                doubts.guess(before, &put.key, put.lease);
                &Keys::one(&put.key)
            }
            (Write::Delete(keys), false) => keys,
        };

        // A key that is certainly absent stays so after a deletion.
        for pair in keys.read(before, true)? {
            for pair in Keys::one(&pair.key).read(before, false)? {
                doubts.guess(before, &pair.key, pair.lease);
            }
        }
        for step in earlier {
            if let Write::Put(put) = step.write
                && keys.contain(&put.key)
            {
                doubts.guess(before, &put.key, put.lease);
            }
        }
        Ok(())
    }
}

/// The steps of one entry.
struct Plan<'a, 'r> {
    doubts: &'a Doubts,
    view: &'a ReadView,
    steps: Vec<Step<'r>>,
    /// Whether only one side may reject the entry.
    may_be_rejected_alone: bool,
}

impl<'r> Plan<'_, 'r> {
    /// Permissions are checked in all branches, whichever is chosen.
    fn check_permissions(&mut self, caller: Caller<'_>, request: &Request) {
        match request {
            Request::RequestPut(put) => {
                self.may_be_rejected_alone |=
                    is_permission_unknown(self.doubts, self.view, caller, put.lease);
            }
            Request::RequestTxn(txn) => {
                let ops = txn.success.iter().chain(&txn.failure);
                for request in ops.filter_map(|op| op.request.as_ref()) {
                    self.check_permissions(caller, request);
                }
            }
            Request::RequestRange(_) | Request::RequestDeleteRange(_) => {}
        }
    }

    /// Adds the steps of an operation. Returns what it changes if it is reached.
    fn add(&mut self, request: &'r Request, is_sure: bool) -> Result<Changes, Fault> {
        match request {
            Request::RequestRange(range) => {
                // A past revision may be compacted, or in the future.
                let is_past = range.revision != 0;
                let may_fail = is_past || SortTarget::try_from(range.sort_target).is_err();
                self.may_be_rejected_alone |=
                    (may_fail && !is_sure) || (is_past && self.doubts.is_renumbered(i64::MAX));
                Ok(Changes::No)
            }
            Request::RequestPut(put) => {
                self.may_be_rejected_alone |= self.may_fail_alone(put, is_sure)?;
                let write = Write::Put(put);
                self.steps.push(Step { write, is_sure });
                Ok(Changes::Yes)
            }
            Request::RequestDeleteRange(delete) => {
                let keys = Keys::new(&delete.key, &delete.range_end);
                let changes = self.changes_of_deletion(&keys)?;
                let write = Write::Delete(keys);
                self.steps.push(Step { write, is_sure });
                Ok(changes)
            }
            Request::RequestTxn(txn) => match self.decide(&txn.compare)? {
                Some(true) => self.add_branch(&txn.success, is_sure),
                Some(false) => self.add_branch(&txn.failure, is_sure),
                None => {
                    let success = self.add_branch(&txn.success, false)?;
                    let failure = self.add_branch(&txn.failure, false)?;
                    Ok(if success == failure {
                        success
                    } else {
                        Changes::Maybe
                    })
                }
            },
        }
    }

    fn add_branch(&mut self, ops: &'r [pb::RequestOp], is_sure: bool) -> Result<Changes, Fault> {
        let mut changes = Changes::No;
        for op in ops {
            match &op.request {
                Some(request) => changes = changes.max(self.add(request, is_sure)?),
                None => self.may_be_rejected_alone |= !is_sure,
            }
        }
        Ok(changes)
    }

    /// Whether only one side may lack the lease or the key that this put needs.
    fn may_fail_alone(&self, put: &pb::PutRequest, is_sure: bool) -> Result<bool, Fault> {
        let lacks_lease = put.lease != 0 && self.view.leases().get(put.lease).is_none();
        if self.doubts.is_lease_unknown(put.lease) || (lacks_lease && !is_sure) {
            return Ok(true);
        }
        if !put.ignore_value && !put.ignore_lease {
            return Ok(false);
        }

        let saved = Keys::one(&put.key).read(self.view, true)?.pop();
        let deletes =
            |step: &Step| matches!(&step.write, Write::Delete(keys) if keys.contain(&put.key));
        let may_lack_key = saved.is_none() || self.steps.iter().any(deletes);
        let is_path_sure = is_sure && self.steps.iter().all(|step| step.is_sure);
        // After an uncertain put of the same entry, the value or the lease that it keeps is unknown.
        let guesses = |step: &Step| {
            !step.is_sure && matches!(step.write, Write::Put(other) if other.key == put.key)
        };
        Ok(self.doubts.of(&put.key, saved.as_ref()) == Doubt::Whole
            || (may_lack_key && !is_path_sure)
            || self.steps.iter().any(guesses))
    }

    fn changes_of_deletion(&self, keys: &Keys) -> Result<Changes, Fault> {
        // A range may have millions of keys, so count them if that is enough.
        if !keys.range_end.is_empty() && self.doubts.is_membership_known(keys, &[]) {
            let count = (self.view.count(&keys.key, &keys.range_end, 0)).map_err(fault_of)?;
            return Ok(if count > 0 { Changes::Yes } else { Changes::No });
        }

        let saved = keys.read(self.view, true)?;
        let exists = |pair: &KeyValue| self.doubts.of(&pair.key, Some(pair)) != Doubt::Whole;
        Ok(if saved.iter().any(exists) {
            Changes::Yes
        } else if self.doubts.is_membership_known(keys, &saved) {
            Changes::No
        } else {
            Changes::Maybe
        })
    }

    /// Whether all comparisons hold. `None` if the member may have had the other result.
    fn decide(&self, comparisons: &[pb::Compare]) -> Result<Option<bool>, Fault> {
        let mut decision = Some(true);
        for compare in comparisons {
            match self.holds(compare)? {
                Some(true) => {}
                Some(false) => return Ok(Some(false)),
                None => decision = None,
            }
        }
        Ok(decision)
    }

    fn holds(&self, compare: &pb::Compare) -> Result<Option<bool>, Fault> {
        let target = CompareTarget::try_from(compare.target).ok();
        // etcd 3.2 does not know this target, and its entries are applied as it would.
        if target == Some(CompareTarget::Lease)
            && self.view.auth().is_unsettled()
            && !self.view.cluster_version().is_at_least(3, 3)
        {
            return Ok(None);
        }

        // The numbers of an existing key are positive, so a comparison with 0 needs none of them.
        let needs_number = matches!(
            compare.target_union,
            Some(
                TargetUnion::Version(1..)
                    | TargetUnion::CreateRevision(1..)
                    | TargetUnion::ModRevision(1..)
            )
        );
        let is_unknown = |pair: &KeyValue| {
            let is_recounted = self.doubts.of(&pair.key, Some(pair)) == Doubt::Origin;
            match target {
                Some(CompareTarget::Value) => pair.value == Lost::PLACEHOLDER,
                Some(CompareTarget::Version) => needs_number && is_recounted,
                Some(CompareTarget::Create) => {
                    needs_number
                        && (is_recounted || self.doubts.is_renumbered(pair.create_revision))
                }
                Some(CompareTarget::Mod) => {
                    needs_number && self.doubts.is_renumbered(pair.mod_revision)
                }
                Some(CompareTarget::Lease) | None => false,
            }
        };

        let keys = Keys::new(&compare.key, &compare.range_end);
        let saved = keys.read(self.view, target != Some(CompareTarget::Value))?;
        if !self.doubts.is_membership_known(&keys, &saved) || saved.iter().any(is_unknown) {
            return Ok(None);
        }
        let alone = pb::TxnRequest {
            compare: vec![compare.clone()],
            ..pb::TxnRequest::default()
        };
        let branch = self.view.txn_branch(&alone).map_err(fault_of)?;
        Ok(Some(branch.succeeded))
    }
}
