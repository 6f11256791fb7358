//! Managed certificates in a running cluster. [`run`] keeps this member's files current,
//! [`commands`] serves `quorate token` and `quorate cert`, and `join` admits new members.

pub mod commands;
pub(crate) mod join;
mod records;
pub(crate) mod rotation;

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use proto::error::RpcError;

use crate::Member;
use crate::managed::Managed;
use crate::notices::Topic;

/// Longest delay of a revocation on another member.
const TICK: Duration = Duration::from_secs(1);
/// Seconds after which the files are checked in any case, and after a failure.
const RECHECK: u64 = 60;
const RETRY: u64 = 5;

/// The error of a command or a join.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    /// Repeating the request does not help.
    #[error("{0}")]
    Rejected(String),
    #[error("{0}")]
    Unavailable(String),
}

impl Failure {
    pub fn status(&self) -> StatusCode {
        match self {
            Failure::Rejected(_) => StatusCode::BAD_REQUEST,
            Failure::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        }
    }

    fn rejected(why: impl ToString) -> Failure {
        Failure::Rejected(why.to_string())
    }
}

impl From<&'static RpcError> for Failure {
    fn from(why: &'static RpcError) -> Failure {
        Failure::Unavailable(why.text.to_owned())
    }
}

/// Runs for the life of the member.
pub async fn run(member: Arc<Member>) {
    let Some(managed) = &member.settings().managed else {
        return;
    };
    let work =
        || async { tokio::join!(renew(&member, managed), rotation::follow(&member, managed)) };
    while managed.boundary.run_async(work()).await.is_err() {
        tokio::time::sleep(managed.boundary.backoff()).await;
    }
}

/// Follows the wall clock, because a suspended machine's timers stand still.
async fn renew(member: &Member, managed: &Arc<Managed>) {
    let (mut seen, mut current) = (None, 0..0);
    loop {
        let (view, now) = (member.view.load_full(), ca::now());
        let removed = &view.members().removed;
        let state = Some((view.auth().revision(), removed.len()));
        if std::mem::replace(&mut seen, state) != state {
            managed.learn_revocations(&view);
            let cluster_id = member.cluster_id;
            let name = |&member_id| {
                ca::Binding {
                    member_id,
                    cluster_id,
                }
                .common_name()
            };
            member.tls.members.deny(removed.iter().map(name).collect());
            current = 0..0;
        }
        drop(view);
        if !current.contains(&now) {
            let renewed = on_disk(managed, |managed| Ok(managed.renew()?)).await;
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
        tokio::time::sleep(TICK).await;
    }
}

/// Writes files on another thread.
async fn on_disk<T: Send + 'static>(
    managed: &Arc<Managed>,
    work: impl FnOnce(&Managed) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let managed = managed.clone();
    let done = tokio::task::spawn_blocking(move || managed.boundary.run(|| work(&managed))).await;
    done.map_err(|why| why.to_string())?
        .map_err(|why| why.to_string())?
}
