//! Detects alarms that require a new full backup. Every member does so, because it may become
//! leader.

use prost::Message;
use proto::etcdserverpb::alarm_request::AlarmAction;
use proto::etcdserverpb::{AlarmRequest, AlarmType};
use proto::raftpb::Entry;
use state::ReadView;

use crate::Finding;

/// Older ones are forgotten.
const FINDINGS_MAX: usize = 64;
/// No larger entry raises such an alarm, so most entries are not looked at.
const ALARM_BYTES_MAX: usize = 256;

/// The one field of `InternalRaftRequest` that matters here.
#[derive(Message)]
struct MaybeAlarm {
    #[prost(message, optional, tag = "10")]
    alarm: Option<AlarmRequest>,
}

/// Oldest first.
#[derive(Default)]
pub(super) struct Findings(Vec<Finding>);

fn alarmed(view: &ReadView) -> impl Iterator<Item = u64> {
    let alarms = view.alarms().get(AlarmType::Corrupt as i32).into_iter();
    alarms.map(|alarm| alarm.member_id)
}

/// The member for which an entry raises or clears the alarm CORRUPT or a quarantine, and whether it raises it.
fn alarm_in(entry: &Entry) -> Option<(u64, bool)> {
    let data = entry.data.as_deref()?;
    let data = (data.len() <= ALARM_BYTES_MAX).then_some(data)?;
    let alarm = MaybeAlarm::decode(data).ok()?.alarm?;
    let is_corrupt = alarm.alarm == AlarmType::Corrupt as i32;
    // A quarantine has the kind NONE: see `state::alarm`.
    let is_quarantine = alarm.alarm == AlarmType::None as i32 && alarm.member_id != 0;
    match AlarmAction::try_from(alarm.action).ok()? {
        AlarmAction::Activate if is_corrupt || is_quarantine => Some((alarm.member_id, true)),
        AlarmAction::Deactivate if is_corrupt => Some((alarm.member_id, false)),
        _ => None,
    }
}

impl Findings {
    /// Adds the alarms of a view whose entries were not seen.
    pub(super) fn of_view(&mut self, view: &ReadView) {
        let index = view.applied().0;
        alarmed(view).for_each(|member| self.add(Finding { index, member }));
    }

    /// Adds the alarms that `entries` raise after the view `before`. The next view alone would not do: one
    /// batch may also clear them.
    pub(super) fn of_entries(&mut self, before: &ReadView, entries: &[Entry]) {
        let mut on: Option<Vec<u64>> = None;
        for entry in entries {
            let Some((member, is_raised)) = alarm_in(entry) else {
                continue;
            };
            let on = on.get_or_insert_with(|| alarmed(before).collect());
            if !is_raised {
                on.retain(|other| *other != member);
            } else if !on.contains(&member) {
                on.push(member);
                let index = entry.index();
                self.add(Finding { index, member });
            }
        }
    }

    fn add(&mut self, finding: Finding) {
        self.0.retain(|known| known.member != finding.member);
        if self.0.len() == FINDINGS_MAX {
            self.0.remove(0);
        }
        self.0.push(finding);
    }

    pub(super) fn last(&self) -> Option<Finding> {
        self.0.last().copied()
    }

    pub(super) fn after(&self, index: u64) -> Vec<Finding> {
        let later = self.0.iter().filter(|finding| finding.index > index);
        later.copied().collect()
    }
}
