//! Raises this member's alarm NOSPACE when its data exceeds the quota, and ends it when that has
//! become smaller.
//!
//! The alarm ends 10% below the quota and below the size at which it began ([`Usage::is_healed`]),
//! so that it does not flap. Raising and ending it are log entries, so all members apply them at
//! the same index. A member ends only its own alarm, because it does not know the file sizes of the
//! others. The leader ends the alarms of members that were removed.
//!
//! The leader also raises and ends the alarm [`DISK_ALARM_ID`], while no quorum has disk space.

use std::collections::BTreeSet;

use proto::etcdserverpb::AlarmType;
use proto::etcdserverpb::alarm_request::AlarmAction;
use state::quota::{DISK_ALARM_ID, Usage};
use state::{Fact, ReadView};

use super::REPEAT_US;
use crate::{MemberId, Now};

#[derive(Debug)]
pub(super) struct QuotaAlarm {
    me: u64,
    /// Size of the data in bytes above which the alarm stays. `None`: an operator ends it.
    heals_at_bytes: Option<u64>,
    usage: Usage,
    /// Members with the alarm.
    on: BTreeSet<u64>,
    /// Removed members with the alarm.
    left_behind: BTreeSet<u64>,
    /// A write has exceeded the quota, and no alarm was on.
    is_exceeded: bool,
    /// `None` if this member does not know.
    pub quorum_has_room: Option<bool>,
    /// Time of the last request that is repeated if it has no effect.
    asked_us: Option<u64>,
}

impl QuotaAlarm {
    pub(crate) fn new(me: MemberId, heals_at_bytes: Option<u64>) -> Self {
        QuotaAlarm {
            me: me.0,
            heals_at_bytes,
            usage: Usage::default(),
            on: BTreeSet::new(),
            left_behind: BTreeSet::new(),
            is_exceeded: false,
            quorum_has_room: None,
            asked_us: None,
        }
    }

    pub(crate) fn restore(&mut self, view: &ReadView) {
        let on = view.alarms().get(AlarmType::Nospace as i32);
        self.on = on.into_iter().map(|alarm| alarm.member_id).collect();
        let removed = &view.members().removed;
        self.left_behind = self.on.intersection(removed).copied().collect();
        self.usage = view.usage();
    }

    pub(crate) fn resized(&mut self, usage: Usage) {
        self.usage = usage;
    }

    pub(crate) fn observe(&mut self, fact: &Fact) {
        match fact {
            Fact::QuotaExceeded => self.is_exceeded = true,
            Fact::AlarmRaised { member, kind } if *kind == AlarmType::Nospace as i32 => {
                self.on.insert(*member);
                self.asked_us = None;
            }
            Fact::AlarmCleared { member, kind } if *kind == AlarmType::Nospace as i32 => {
                self.on.remove(member);
                self.left_behind.remove(member);
                self.asked_us = None;
            }
            Fact::MemberRemoved { id } if self.on.contains(id) => {
                self.left_behind.insert(*id);
            }
            _ => {}
        }
    }

    /// The change to propose now, and the member whose alarm changes.
    pub(crate) fn tick(&mut self, now: Now, is_leader: bool) -> Option<(AlarmAction, u64)> {
        assert!(
            self.left_behind.is_subset(&self.on),
            "the leader would end an alarm again and again"
        );
        if std::mem::take(&mut self.is_exceeded) {
            return Some((AlarmAction::Activate, self.me));
        }

        let change = self.due(is_leader)?;
        let is_too_soon = self
            .asked_us
            .is_some_and(|asked| now.monotonic_us < asked + REPEAT_US);
        if is_too_soon {
            return None;
        }
        self.asked_us = Some(now.monotonic_us);
        Some(change)
    }

    fn due(&self, is_leader: bool) -> Option<(AlarmAction, u64)> {
        let quorum_has_room = self.quorum_has_room.filter(|_| is_leader);
        let has_disk_alarm = self.on.contains(&DISK_ALARM_ID);
        if quorum_has_room == Some(false) && !has_disk_alarm {
            return Some((AlarmAction::Activate, DISK_ALARM_ID));
        }

        let heals_at_bytes = self.heals_at_bytes?;
        let member = if self.on.contains(&self.me) && self.usage.is_healed(heals_at_bytes) {
            self.me
        } else if quorum_has_room == Some(true) && has_disk_alarm {
            DISK_ALARM_ID
        } else {
            *self.left_behind.first().filter(|_| is_leader)?
        };
        Some((AlarmAction::Deactivate, member))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOSPACE: i32 = AlarmType::Nospace as i32;

    fn raised(member: u64) -> Fact {
        Fact::AlarmRaised {
            member,
            kind: NOSPACE,
        }
    }

    fn cleared(member: u64) -> Fact {
        Fact::AlarmCleared {
            member,
            kind: NOSPACE,
        }
    }

    fn usage(counted_bytes: u64, alarm_bytes: u64) -> Usage {
        Usage {
            counted_bytes,
            alarm_bytes: Some(alarm_bytes),
        }
    }

    #[test]
    fn an_alarm_that_began_far_below_the_quota_ends_only_when_the_files_have_shrunk() {
        let mut alarm = QuotaAlarm::new(MemberId(1), Some(90));
        alarm.observe(&raised(1));
        for (counted_bytes, ends) in [(50, false), (46, false), (45, true)] {
            alarm.resized(usage(counted_bytes, 50));
            assert_eq!(alarm.tick(Now::at(0), false).is_some(), ends);
        }
    }

    #[test]
    fn an_alarm_ends_when_the_files_are_clearly_below_the_quota() {
        let mut alarm = QuotaAlarm::new(MemberId(1), Some(90));
        alarm.observe(&Fact::QuotaExceeded);
        let begun = alarm.tick(Now::at(0), false);
        assert_eq!(begun, Some((AlarmAction::Activate, 1)));
        alarm.observe(&raised(1));
        alarm.resized(usage(91, 120));
        assert_eq!(alarm.tick(Now::at(1), false), None);
        alarm.resized(usage(90, 120));
        let ended = Some((AlarmAction::Deactivate, 1));
        assert_eq!(alarm.tick(Now::at(2), false), ended);
        assert_eq!(alarm.tick(Now::at(3), false), None, "it was just proposed");
        assert_eq!(alarm.tick(Now::at(2 + REPEAT_US), false), ended);
        alarm.observe(&cleared(1));
        assert_eq!(alarm.tick(Now::at(9 * REPEAT_US), false), None);
    }

    #[test]
    fn the_alarm_of_another_member_is_its_own_affair_until_it_is_removed() {
        let mut alarm = QuotaAlarm::new(MemberId(1), Some(90));
        alarm.observe(&raised(2));
        assert_eq!(alarm.tick(Now::at(0), true), None);
        alarm.observe(&Fact::MemberRemoved { id: 2 });
        assert_eq!(alarm.tick(Now::at(0), false), None);
        let ended = alarm.tick(Now::at(0), true);
        assert_eq!(ended, Some((AlarmAction::Deactivate, 2)));
    }

    #[test]
    fn a_leader_raises_and_ends_the_alarm_of_the_disks_only_on_evidence() {
        let mut alarm = QuotaAlarm::new(MemberId(1), Some(90));
        assert_eq!(alarm.tick(Now::at(0), true), None);
        alarm.quorum_has_room = Some(false);
        assert_eq!(alarm.tick(Now::at(0), false), None);
        let begun = Some((AlarmAction::Activate, DISK_ALARM_ID));
        assert_eq!(alarm.tick(Now::at(0), true), begun);
        alarm.observe(&raised(DISK_ALARM_ID));

        for has_room in [Some(false), None] {
            alarm.quorum_has_room = has_room;
            assert_eq!(alarm.tick(Now::at(1), true), None);
        }
        alarm.quorum_has_room = Some(true);
        let ended = Some((AlarmAction::Deactivate, DISK_ALARM_ID));
        assert_eq!(alarm.tick(Now::at(2), true), ended);

        alarm.observe(&cleared(DISK_ALARM_ID));
        alarm.quorum_has_room = Some(false);
        assert_eq!(alarm.tick(Now::at(3), true), begun);
    }

    #[test]
    fn on_request_only_an_operator_ends_an_alarm() {
        let mut alarm = QuotaAlarm::new(MemberId(1), None);
        alarm.observe(&raised(1));
        alarm.observe(&Fact::MemberRemoved { id: 1 });
        assert_eq!(alarm.tick(Now::at(0), true), None);
    }
}
