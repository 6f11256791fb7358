//! Decides whether the clients of a renewed certificate have moved to its successor.
//!
//! Each member reports its [`Usage`]. Times are ages, so the members' clocks need not agree.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::registry::{CertRow, CertState, RETENTION};

/// The certificates that one member has seen since it started.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// By serial number.
    pub seen: BTreeMap<String, Sighting>,
    /// Serial numbers whose clients may not have reconnected since the member's recent start.
    pub unsettled: BTreeSet<String>,
    pub agents: AgentUsage,
}

/// The polls of agents at one member.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct AgentUsage {
    /// Whether every running agent has had time to poll since the member got its CAs.
    pub is_settled: bool,
    /// Always empty. Members of release 0.6.0 require this field.
    #[serde(default)]
    pub outdated: Vec<String>,
    /// The latest revocation that the member enforces.
    pub epoch: u32,
}

/// The use of one certificate.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Sighting {
    pub user: String,
    pub issuer: String,
    pub expires: u64,
    pub connections: u64,
    /// Time since the first connection began.
    pub first: Duration,
    /// Time since the last connection ended. Zero while one is open.
    pub last: Duration,
}

/// The reason that a renewed certificate is not replaced yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pending {
    InUse,
    NotDeployed,
    Unconfirmed,
}

impl Pending {
    pub fn text(self) -> &'static str {
        match self {
            Pending::InUse => "renewed, but still in use",
            Pending::NotDeployed => "renewed, but no client has connected with the new files",
            Pending::Unconfirmed => "renewed, but a member is down, outdated or has just started",
        }
    }
}

impl Sighting {
    fn merge(mut self, other: Sighting) -> Sighting {
        self.connections = self.connections.saturating_add(other.connections);
        self.first = self.first.max(other.first);
        self.last = self.last.min(other.last);
        self
    }
}

/// The sightings of all members that have responded.
pub fn merged(members: &[Option<Usage>]) -> BTreeMap<String, Sighting> {
    let mut all = BTreeMap::new();
    for (serial, sighting) in members.iter().flatten().flat_map(|usage| &usage.seen) {
        let known = all.remove(serial).into_iter();
        all.insert(
            serial.clone(),
            known.fold(sighting.clone(), Sighting::merge),
        );
    }
    all
}

/// Marks each renewed certificate as replaced or as pending.
///
/// It is replaced when it has no connection, and a successor was used after it. If both were used
/// side by side, it must also have been idle for `settle`. A member that is `None` is no evidence,
/// but neither does it undo an earlier conclusion, which `replaced` has.
pub fn assess(
    rows: &mut [CertRow],
    members: &[Option<Usage>],
    replaced: &BTreeSet<String>,
    settle: Duration,
    now: u64,
) {
    let seen = merged(members);
    let successors = successor_sightings(rows, &seen);
    for row in rows {
        let own = seen.get(&row.serial);
        row.connections = own.map_or(0, |own| own.connections);
        if row.state == CertState::Revoked || row.successors.is_empty() {
            continue;
        }
        let is_expired = row.state == CertState::Expired;
        let is_settled = |usage: &Option<Usage>| {
            usage
                .as_ref()
                .is_some_and(|usage| !usage.unsettled.contains(&row.serial))
        };
        let was_replaced = replaced.contains(&row.serial);
        row.pending = match (own, successors.get(&row.serial)) {
            _ if row.connections > 0 => Some(Pending::InUse),
            _ if row.expires.saturating_add(RETENTION) < now => None,
            (None, _) | (_, Some(_)) if is_expired => None,
            (Some(old), Some(new)) if old.last < new.last || old.last < new.first.min(settle) => {
                Some(Pending::InUse)
            }
            (Some(old), None) if old.last < settle => Some(Pending::NotDeployed),
            _ if was_replaced => None,
            (_, None) => Some(Pending::NotDeployed),
            _ if members.iter().all(is_settled) => None,
            _ => Some(Pending::Unconfirmed),
        };
        if row.pending.is_none() {
            row.state = CertState::Renewed;
        }
    }
}

/// For each certificate, the use of its renewals and of theirs.
fn successor_sightings(
    rows: &[CertRow],
    seen: &BTreeMap<String, Sighting>,
) -> BTreeMap<String, Sighting> {
    let by_serial: BTreeMap<_, _> = rows.iter().map(|row| (&row.serial, row)).collect();
    let mut renewals: BTreeSet<_> = rows.iter().flat_map(|row| &row.successors).collect();
    // Each certificate comes after the one that it renews.
    let mut order: Vec<_> = rows
        .iter()
        .filter(|row| !renewals.contains(&row.serial))
        .collect();
    let mut next = 0;
    while let Some(&row) = order.get(next) {
        let unvisited = row
            .successors
            .iter()
            .filter(|serial| renewals.remove(serial));
        order.extend(unvisited.filter_map(|serial| by_serial.get(serial).copied()));
        next += 1;
    }
    let mut all = BTreeMap::new();
    for row in order.into_iter().rev() {
        let sightings = row
            .successors
            .iter()
            .flat_map(|serial| [seen.get(serial), all.get(serial)]);
        if let Some(sighting) = sightings.flatten().cloned().reduce(Sighting::merge) {
            all.insert(row.serial.clone(), sighting);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::Pending::*;
    use super::*;

    /// Serial numbers, with the seconds since their first and last use.
    fn member(uses: &[(&str, u64, u64)]) -> Option<Usage> {
        let mut usage = Usage::default();
        for &(serial, first, last) in uses {
            let sighting = Sighting {
                connections: (last == 0).into(),
                first: Duration::from_secs(first),
                last: Duration::from_secs(last),
                ..Sighting::default()
            };
            usage.seen.insert(serial.into(), sighting);
        }
        Some(usage)
    }

    #[test]
    fn a_certificate_is_replaced_only_when_its_clients_have_moved() {
        let restarted = Some(Usage {
            unsettled: ["a".into()].into(),
            ..Usage::default()
        });
        let moved = || member(&[("b", 50, 0)]);
        for (members, was_replaced, expected) in [
            ([member(&[]), member(&[])], false, Some(NotDeployed)),
            (
                [member(&[("a", 90, 60)]), member(&[])],
                false,
                Some(NotDeployed),
            ),
            ([member(&[("a", 90, 0)]), moved()], true, Some(InUse)),
            ([member(&[("a", 90, 5)]), moved()], true, Some(InUse)),
            ([member(&[("a", 90, 40)]), moved()], false, None),
            (
                [member(&[("a", 90, 40)]), member(&[("b", 50, 45)])],
                false,
                Some(InUse),
            ),
            (
                [member(&[("a", 90, 2)]), member(&[("c", 1, 1)])],
                false,
                None,
            ),
            ([None, moved()], false, Some(Unconfirmed)),
            ([restarted, moved()], false, Some(Unconfirmed)),
            ([None, member(&[])], true, None),
        ] {
            let mut rows =
                [("a", vec!["b"]), ("c", vec![]), ("b", vec!["c"])].map(|(serial, successors)| {
                    let row = serde_json::json!({
                        "name": "shop", "serial": serial, "key": "", "expires": 9, "state": "valid",
                        "successors": successors, "issuer": "", "is_proxy": false, "connections": 0,
                    });
                    serde_json::from_value::<CertRow>(row).unwrap()
                });
            let replaced = was_replaced.then(|| "a".to_owned()).into_iter().collect();
            assess(&mut rows, &members, &replaced, Duration::from_secs(30), 0);
            assert_eq!(rows[0].pending, expected, "{members:?}");
            assert_eq!(rows[0].state == CertState::Renewed, expected.is_none());
            assert_eq!(rows[1].state, CertState::Valid);
        }
    }
}
