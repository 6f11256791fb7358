//! Rejects writes that would exceed the storage quota, or fill the disks.

use member::Error;
use proto::error;
use proto::etcdserverpb as pb;
use state::auth::Caller;
use state::quota::DISK_ALARM_ID;

use super::{Client, Cost, admit, agent_identity};

/// Checks a request that adds about `bytes`. If they don't fit, it first raises the alarm NOSPACE,
/// which makes every member reject writes.
pub(crate) async fn check(client: &impl Client, bytes: u64) -> Result<(), Error> {
    if bytes == 0 {
        return Ok(());
    }
    let member = &client.shard().member;
    // Even a rejected entry would take room in the WAL, and the state rejects no v2 write.
    if (member.view.load().alarms()).has(DISK_ALARM_ID, pb::AlarmType::Nospace) {
        return Err(Error::from(&error::NO_SPACE));
    }
    // A host stops short of the quota, so that it never stops the writes of others.
    if agent_identity(client.caller()).is_some() {
        let margin = member.limits.quota_bytes.unwrap_or(0) / 50;
        let fits = member.fits_quota(bytes + margin);
        return fits.then_some(()).ok_or(Error::from(&error::NO_SPACE));
    }
    if member.fits_quota(bytes) {
        return Ok(());
    }

    // On the heap, because it would make every write larger.
    Box::pin(raise_alarm(client)).await?;
    Err(Error::from(&error::NO_SPACE))
}

async fn raise_alarm(client: &impl Client) -> Result<(), Error> {
    let shard = client.shard();
    let member = &shard.member;
    let view = member.view.load_full();
    if !member.may_raise_nospace() || view.alarms().has(member.member_id, pb::AlarmType::Nospace) {
        return Ok(());
    }

    view.note_lack_of_room();
    let alarm = pb::InternalRaftRequest {
        alarm: Some(pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate as i32,
            member_id: member.member_id,
            alarm: pb::AlarmType::Nospace as i32,
        }),
        ..Default::default()
    };

    let permit = admit(client, Cost::Request).await?;
    let applied = shard.propose(client, permit, Caller::NOBODY, alarm).await?;
    applied.outcome.map_err(|rejected| rejected.0)?;
    Ok(())
}
