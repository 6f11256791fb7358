//! Alarms: the members that have run out of space or found corrupt data.
//!
//! An alarm changes the answers of all members, so it is raised and cleared through the raft log.
//! [`Table::refuses`] has the requests that it blocks. Source of the rules: upstream
//! `server/etcdserver/api/v3alarm/alarms.go`, `apply/capped.go`, `apply/corrupt.go`.
//!
//! # Quarantine
//!
//! If a majority of the members has the same data and one member differs, only that member must
//! stop serving. It gets a mark here instead of the alarm CORRUPT, which blocks the writes of all.
//! Users see the mark as an alarm CORRUPT of this member.
//!
//! The entry that sets the mark is an alarm request with the action ACTIVATE and the type NONE.
//! Members of etcd from 3.5 on do nothing when they apply it; with an older one it is not proposed.
//! The mark has no influence on the
//! result of any other entry, so members of both kinds still agree on all data.

use std::collections::BTreeSet;

use prost::Message;
use proto::error;
use proto::etcdserverpb::{AlarmMember, AlarmType};

use crate::outcome::Rejected;

/// The alarms that are on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Table {
    /// Kind and member. The kind may be a number without a name in this version.
    on: BTreeSet<(i32, u64)>,
    /// Members that must not serve clients, because their data differs from that of a majority.
    quarantined: BTreeSet<u64>,
}

/// Effect of a request, as far as alarms are concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect {
    /// Reads through the log, deletes, compacts or revokes. Blocked by a CORRUPT alarm.
    Touches,
    /// Adds data. Blocked by a CORRUPT or a NOSPACE alarm.
    Grows,
}

impl Table {
    /// Alarms of one kind. The kind `None` returns all. A quarantined member has the alarm CORRUPT.
    #[must_use]
    pub fn get(&self, kind: i32) -> Vec<AlarmMember> {
        let corrupt = AlarmType::Corrupt as i32;
        let quarantined = self.quarantined.iter().map(|member| (corrupt, *member));
        let all: BTreeSet<(i32, u64)> = self.on.iter().copied().chain(quarantined).collect();
        all.into_iter()
            .filter(|(on, _)| kind == AlarmType::None as i32 || kind == *on)
            .map(|(alarm, member_id)| AlarmMember { member_id, alarm })
            .collect()
    }

    /// Alarms that keep this member from serving all requests: those of the whole cluster, and its
    /// own quarantine. By kind, without repetitions.
    #[must_use]
    pub fn hindering(&self, member: u64) -> Vec<i32> {
        let mut kinds: BTreeSet<i32> = self.on.iter().map(|(kind, _)| *kind).collect();
        if self.is_quarantined(member) {
            kinds.insert(AlarmType::Corrupt as i32);
        }
        kinds.into_iter().collect()
    }

    /// Whether this member must not serve clients, because its data differs from that of a
    /// majority.
    #[must_use]
    pub fn is_quarantined(&self, member: u64) -> bool {
        self.quarantined.contains(&member)
    }

    /// Whether this member itself has this alarm.
    #[must_use]
    pub fn has(&self, member: u64, kind: AlarmType) -> bool {
        self.on.contains(&(kind as i32, member))
    }

    /// Whether any member has this alarm. A quarantine does not count: it concerns one member.
    #[must_use]
    pub fn is_on(&self, kind: AlarmType) -> bool {
        self.on.iter().any(|(on, _)| *on == kind as i32)
    }

    /// Turns an alarm on. The kind `None` stands for a quarantine. Returns false if it was on
    /// already.
    pub(crate) fn raise(&mut self, member: u64, kind: i32) -> bool {
        if kind == QUARANTINE {
            self.quarantined.insert(member)
        } else {
            self.on.insert((kind, member))
        }
    }

    /// Turns an alarm off. Returns false if it was off already.
    pub(crate) fn clear(&mut self, member: u64, kind: i32) -> bool {
        if kind == QUARANTINE {
            self.quarantined.remove(&member)
        } else {
            self.on.remove(&(kind, member))
        }
    }

    /// Returns the error for a request that an alarm blocks.
    pub(crate) fn refuses(&self, effect: Effect) -> Result<(), Rejected> {
        if self.is_on(AlarmType::Corrupt) {
            return Err(Rejected(&error::CORRUPT));
        }
        if effect == Effect::Grows && self.is_on(AlarmType::Nospace) {
            return Err(Rejected(&error::NO_SPACE));
        }
        Ok(())
    }
}

/// The kind under which a quarantine is stored. No alarm has it.
pub(crate) const QUARANTINE: i32 = AlarmType::None as i32;

/// Whether a table row has a quarantine, which a member of etcd must not get.
#[must_use]
pub fn is_quarantine(key: &[u8]) -> bool {
    AlarmMember::decode(key).is_ok_and(|row| row.alarm == QUARANTINE)
}

/// The key of an alarm's table row; the value is empty.
pub(crate) fn row_key(member_id: u64, alarm: i32) -> Vec<u8> {
    AlarmMember { member_id, alarm }.encode_to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corruption_forbids_more_than_lack_of_space() {
        let mut table = Table::default();
        let texts = |table: &Table| {
            [Effect::Touches, Effect::Grows]
                .map(|effect| table.refuses(effect).err().map(|no| no.0.text))
        };
        assert_eq!(texts(&table), [None, None]);
        assert!(
            table.raise(1, AlarmType::Nospace as i32) && !table.raise(1, AlarmType::Nospace as i32)
        );
        assert_eq!(texts(&table), [None, Some(error::NO_SPACE.text)]);
        table.raise(0, AlarmType::Corrupt as i32);
        assert_eq!(texts(&table), [Some(error::CORRUPT.text); 2]);
        assert_eq!(table.get(0).len(), 2);
        assert!(
            table.clear(0, AlarmType::Corrupt as i32) && !table.clear(0, AlarmType::Corrupt as i32)
        );
        assert_eq!(texts(&table), [None, Some(error::NO_SPACE.text)]);
    }

    #[test]
    fn a_quarantine_hinders_only_its_member_and_is_shown_as_corruption() {
        let mut table = Table::default();
        assert!(table.raise(3, QUARANTINE) && !table.raise(3, QUARANTINE));
        assert_eq!(table.refuses(Effect::Grows).err().map(|no| no.0.text), None);
        let corrupt = AlarmType::Corrupt as i32;
        let shown = AlarmMember {
            member_id: 3,
            alarm: corrupt,
        };
        assert_eq!(table.get(0), [shown]);
        assert_eq!(table.get(corrupt), [shown]);
        assert_eq!(table.get(AlarmType::Nospace as i32), []);
        assert_eq!(table.hindering(3), [corrupt]);
        assert!(table.hindering(2).is_empty() && !table.is_on(AlarmType::Corrupt));
        assert!(is_quarantine(&row_key(3, QUARANTINE)) && !is_quarantine(&row_key(3, corrupt)));
        assert!(table.clear(3, QUARANTINE) && table.get(0).is_empty());
    }
}
