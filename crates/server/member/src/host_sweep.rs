//! Keeps the records of hosts current while this member leads. See decision 0029.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::concurrency::end_of_prefix;
use client::{Client, Error};
use hosts::{Expiry, HostId, Removal};
use proto::authpb::permission::Type;
use proto::{authpb, etcdserverpb as pb};
use state::auth::Caller;

use crate::own_client::OwnClient;
use crate::{Consumer, Member};

const INTERVAL: Duration = Duration::from_secs(1);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(600);
/// A pause lasts this many times as long as the reading before it, so that a large fleet that keeps
/// changing takes little of the leader's time.
const PAUSE_FACTOR: u32 = 50;
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Never returns.
pub async fn run(member: Arc<Member>) {
    let mut sweep = Sweep::default();
    loop {
        tokio::time::sleep(std::mem::take(&mut sweep.pause).clamp(INTERVAL, PAUSE_MAX)).await;
        let nospace = pb::AlarmType::Nospace as i32;
        let is_full = !member.view.load().alarms().get(nospace).is_empty();
        if !member.raft.get().is_leader || !member.allows(Consumer::Writes) || is_full {
            sweep = Sweep::default();
        } else if let Err(why) = sweep.step(&member).await {
            tracing::debug!(error = %why, "cannot update the records of hosts");
            sweep.pause = PAUSE_MAX;
        }
    }
}

#[derive(Default)]
struct Sweep {
    /// The revision and the number of the hosts' keys at the last complete step.
    seen: (i64, i64),
    auth_revision: u64,
    expiry: Expiry,
    expired_at: Option<Instant>,
    pause: Duration,
}

impl Sweep {
    async fn step(&mut self, member: &Member) -> Result<(), Error> {
        let client = OwnClient(member);
        let auth_revision = member.view.load().auth().revision();
        if member.settings().managed.is_some() && auth_revision != self.auth_revision {
            grant_groups(&client).await?;
            self.auth_revision = auth_revision;
        }

        let view = member.view.load_full();
        let (start, end) = (hosts::PREFIX, end_of_prefix(hosts::PREFIX.as_bytes()));
        let count = view.count(start.as_bytes(), &end, 0).unwrap_or(0);
        let seen = (view.revision(), count);
        drop(view);
        if count == 0 {
            return Ok(());
        }

        let newer = pb::RangeRequest {
            key: start.into(),
            range_end: end.into(),
            min_mod_revision: self.seen.0 + 1,
            keys_only: true,
            limit: 1,
            ..Default::default()
        };
        let interval = EXPIRY_INTERVAL * member.settings().waits.percent / 100;
        let expires = self.expired_at.is_none_or(|at| at.elapsed() >= interval);
        if expires
            || count != self.seen.1
            || seen != self.seen && !client.call(&newer).await?.kvs.is_empty()
        {
            let began = Instant::now();
            let all = hosts::list(&client, None).await?;
            self.pause = began.elapsed() * PAUSE_FACTOR;
            hosts::note_absences(&client, &all, ca::now()).await?;
            if expires {
                self.expired_at = Some(Instant::now());
                remove(&client, &self.expiry.due(&all, ca::now())).await?;
            }
        }
        self.seen = seen;
        Ok(())
    }
}

async fn remove(client: &OwnClient<'_>, due: &[HostId]) -> Result<(), Error> {
    if due.is_empty() {
        return Ok(());
    }
    let prefixes = client.0.service_prefixes();
    let removed = hosts::remove(client, &prefixes, due, Removal::Expire).await?;
    if removed.hosts > 0 {
        tracing::info!(
            hosts = removed.hosts,
            drains = removed.drains,
            "forgot hosts that have stayed away"
        );
    }
    Ok(())
}

/// Lets the hosts of each group write their records, also if an earlier release has created it.
async fn grant_groups(client: &OwnClient<'_>) -> Result<(), Error> {
    let users = client.0.view.load().auth().users_without_password();
    for user in &users {
        let Some(group) = user.strip_prefix(ca::agent::USER_PREFIX) else {
            continue;
        };
        let key = HostId::group_prefix(group);
        let range_end = end_of_prefix(key.as_bytes());
        let is_missing = {
            let view = client.0.view.load();
            let caller = Caller {
                user,
                revision: u64::MAX,
            };
            let auth = view.auth();
            let has_role = (auth.user(user)).is_some_and(|found| found.roles().contains(user));
            has_role && auth.may_write(caller, key.as_bytes(), &range_end).is_err()
        };
        if is_missing {
            let request = pb::AuthRoleGrantPermissionRequest {
                name: user.clone(),
                perm: Some(authpb::Permission {
                    perm_type: Type::Readwrite as i32,
                    key: key.into(),
                    range_end: range_end.into(),
                }),
            };
            client.call(&request).await?;
        }
    }
    Ok(())
}
