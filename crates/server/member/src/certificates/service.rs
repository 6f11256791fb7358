//! Managed certificates in a running cluster. [`run`] keeps this member's files current,
//! [`commands`] serves `quorate token` and `quorate cert`, `join` admits new members, `agents`
//! enrolls application hosts, and `lockout` revokes them.

pub(super) mod agents;
pub mod commands;
mod enrollments;
pub(super) mod join;
mod lockout;
mod records;
pub(crate) mod rotation;

use std::sync::Arc;
use std::time::Duration;

use backoff::Backoff;
use ca::protocol::ACCESS_ENDED;
use http::StatusCode;
use proto::error::{self, RpcError};

use super::managed::Managed;
use super::revocations::learn;
use crate::Member;
use crate::notices::Topic;

/// Interval at which the clock is compared with the time of the next renewal.
const TICK: Duration = Duration::from_secs(1);
/// Seconds after which the files are checked even if no renewal is due.
const RECHECK: u64 = 60;
/// Seconds after which a failed renewal is retried.
const RETRY: u64 = 5;
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(5));

/// The error of a command or a join.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// Repeating the request does not help.
    #[error("{0}")]
    Rejected(String),
    /// An agent's host or group is revoked, or its group no longer exists.
    #[error("{0}")]
    Ended(String),
    #[error("{0}")]
    Unavailable(String),
    /// The caller is no longer an administrator.
    #[error("{}", .0.text)]
    Denied(&'static RpcError),
}

impl Failure {
    pub fn status(&self) -> StatusCode {
        match self {
            Failure::Rejected(_) => StatusCode::BAD_REQUEST,
            Failure::Ended(_) => StatusCode::from_u16(ACCESS_ENDED).expect("a status"),
            Failure::Denied(_) => StatusCode::FORBIDDEN,
            Failure::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    fn rejected(why: impl ToString) -> Failure {
        Failure::Rejected(why.to_string())
    }
}

impl From<&'static RpcError> for Failure {
    fn from(why: &'static RpcError) -> Failure {
        if [error::PERMISSION_DENIED, error::USER_NOT_FOUND].contains(why) {
            Failure::Denied(why)
        } else {
            Failure::Unavailable(why.text.to_owned())
        }
    }
}

impl From<client::Error> for Failure {
    fn from(why: client::Error) -> Failure {
        Failure::Unavailable(why.to_string())
    }
}

/// Runs for the life of the member.
pub async fn run(member: Arc<Member>) {
    let Some(managed) = &member.settings().managed else {
        return;
    };
    let work = || async {
        tokio::join!(
            enforce(&member, managed),
            complete_log(&member, managed),
            renew(&member, managed),
            rotation::follow(&member, managed)
        )
    };
    while managed.boundary.run_async(work()).await.is_err() {
        tokio::time::sleep(managed.boundary.backoff()).await;
    }
}

/// The last step before a member that has caught up serves clients.
pub fn before_serving(member: &Member) {
    let Some(managed) = &member.settings().managed else {
        return;
    };
    learn(member, managed);
    let view = member.view.load();
    managed.observe_clients(&view);

    if member.enables_v2() && !view.v2().is_empty() {
        member.notices().report(
            Topic::HIDDEN_V2,
            "the data has v2 keys, which no client can read, because authentication disables the \
             v2 API. If they are not needed, set ETCD_ENABLE_V2=false",
            "",
        );
    }
}

/// Denies access to revoked clients and removed members. Waits for neither the disk nor a quorum.
async fn enforce(member: &Member, managed: &Managed) {
    let mut changes = managed.access_changed.subscribe();
    let cluster_id = member.cluster_id;
    loop {
        learn(member, managed);

        let name = |&member_id| {
            ca::Binding {
                member_id,
                cluster_id,
            }
            .common_name()
        };
        let removed = member
            .view
            .load()
            .members()
            .removed
            .iter()
            .map(name)
            .collect();
        member.tls.members.deny(removed);
        let _ = changes.changed().await;
    }
}

/// Writes back the records that a restore has removed from the log.
async fn complete_log(member: &Member, managed: &Managed) {
    let mut changes = managed.access_changed.subscribe();
    loop {
        let mut backoff = BACKOFF;
        while let Err(why) = records::write_back(member, managed).await {
            if member.raft.has_leader() {
                let message = "cannot replicate the certificate records that only this member has";
                member
                    .notices()
                    .report(Topic::RECORDS, message, &why.to_string());
            }
            tokio::time::sleep(backoff.pause()).await;
        }
        member.notices().clear(Topic::RECORDS);
        let _ = changes.changed().await;
    }
}

/// Renews the certificates when they are due. Follows the wall clock, because the timers of a
/// suspended machine stand still.
async fn renew(member: &Member, managed: &Arc<Managed>) {
    let mut changes = managed.access_changed.subscribe();
    // The period in which the files need no check. An empty one forces a check.
    let mut current = 0..0;
    loop {
        let now = ca::now();
        if !current.contains(&now) {
            let renewed = update_files(member, managed).await;
            if renewed.is_ok() {
                member.notices().clear(Topic::RENEWAL);
            }
            let due = renewed.unwrap_or_else(|error| {
                member.notices().report(
                    Topic::RENEWAL,
                    "cannot renew the certificates; retrying",
                    &error,
                );
                now + RETRY
            });
            current = now..due.min(now + RECHECK);
        }

        if tokio::time::timeout(TICK, changes.changed()).await.is_ok() {
            current = 0..0;
        }
    }
}

/// Returns when the next renewal is due.
async fn update_files(member: &Member, managed: &Arc<Managed>) -> Result<u64, String> {
    learn(member, managed);
    on_disk(member, managed, |managed| Ok(managed.renew()?)).await
}

/// Writes files on another thread, and puts them into effect.
async fn on_disk<T: Send + 'static>(
    member: &Member,
    managed: &Arc<Managed>,
    work: impl FnOnce(&Managed) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let managed = managed.clone();
    let done = tokio::task::spawn_blocking(move || managed.boundary.run(|| work(&managed))).await;
    member.tls.reload().await;
    done.map_err(|why| why.to_string())?
        .map_err(|why| why.to_string())?
}
