//! The leader's duty: it notes since when a host is absent, and removes hosts that stay away.

use std::collections::BTreeSet;

use bytes::Bytes;
use client::concurrency::end_of_prefix;
use client::{Client, Error};
use proto::etcdserverpb as pb;
use proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use proto::etcdserverpb::request_op::Request;

use crate::host::Host;
use crate::id::{HostId, Part};
use crate::record::{Absence, Record};
use crate::removal::{commit, operation, unchanged};

const HOUR: u64 = 3_600;
/// As Consul's `reconnect_timeout`.
const KEPT_S: u64 = 72 * HOUR;
/// A repair can take weeks, and the host must return drained.
const DRAINED_KEPT_S: u64 = 30 * 24 * HOUR;

/// Writes an [`Absence`] for each host that needs one.
///
/// # Errors
/// A call has failed.
pub async fn note_absences(client: &impl Client, hosts: &[Host], now: u64) -> Result<(), Error> {
    let absent = (hosts.iter()).filter(|host| !host.is_alive && host.absent_since.is_none());
    let notes = absent.map(|Host { id, .. }| {
        let is_not_forgotten = pb::Compare {
            result: CompareResult::Greater as i32,
            target: CompareTarget::Create as i32,
            key: id.prefix().into(),
            range_end: Bytes::from(end_of_prefix(id.prefix().as_bytes())),
            target_union: Some(TargetUnion::CreateRevision(0)),
        };
        let put = pb::PutRequest {
            key: id.key(Part::Absence).into(),
            value: Absence { since: now }.encode(),
            ..pb::PutRequest::default()
        };
        Request::RequestTxn(pb::TxnRequest {
            compare: vec![is_not_forgotten, unchanged(id.key(Part::Alive).into(), 0)],
            success: vec![operation(Request::RequestPut(put))],
            failure: Vec::new(),
        })
    });
    commit(client, notes.collect()).await
}

/// Chooses the hosts to remove. Pure.
#[derive(Default)]
pub struct Expiry {
    overdue: BTreeSet<(HostId, u64)>,
}

impl Expiry {
    /// The hosts that were also overdue at the previous call, so that a clock that is briefly wrong
    /// removes none.
    pub fn due(&mut self, hosts: &[Host], now: u64) -> Vec<HostId> {
        let overdue = hosts.iter().filter_map(|host| {
            let kept = host.drain.as_ref().map_or(KEPT_S, |_| DRAINED_KEPT_S);
            let since = (host.absent_since).filter(|since| now.saturating_sub(*since) > kept)?;
            Some((host.id.clone(), since))
        });
        let before = std::mem::replace(&mut self.overdue, overdue.collect());
        let both = before.intersection(&self.overdue);
        both.map(|(id, _)| id.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_is_removed_if_it_is_overdue_twice_in_a_row() {
        let host = |name, absent_since, is_drained: bool| Host {
            id: HostId::new(None, name).unwrap(),
            agent: None,
            enrollment: None,
            drain: is_drained.then(Default::default),
            is_alive: false,
            absent_since,
        };
        let hosts = [
            host("away", Some(0), false),
            host("drained", Some(0), true),
            host("unnoticed", None, false),
        ];
        let mut expiry = Expiry::default();
        let mut due = |hours: u64| {
            let due = expiry.due(&hosts, hours * HOUR);
            Vec::from_iter(due.iter().map(HostId::name)).join(" ")
        };
        let hours = [71, 72, 9_999, 72, 73, 74, 721, 722];
        let expected = ["", "", "", "", "", "away", "away", "away drained"];
        assert_eq!(hours.map(&mut due), expected);
    }
}
