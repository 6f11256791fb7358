//! The connection, the question and the execution that `backup undo` and `keys import` share.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _};

use cli::{CommandError, Progress, say, show};
use client::concurrency::end_of_prefix;
use client::cost::Server;
use client::{Channel, Client};
use ctl::session::Session;
use keys::diff::printable;
use keys::error::Error;
use keys::plan::{Mode, Outcome, Plan};
use tokio::runtime::{Builder, Runtime};

/// Changes of each kind that are shown before the question.
pub(crate) const SHOWN_MAX: u64 = 20;

/// The running cluster. Each call has its own `--command-timeout`.
pub(crate) struct Cluster {
    session: Session,
    channel: Channel,
}

/// Its worker keeps a connection alive while this thread reads files, restores a backup or waits
/// for an answer.
pub(crate) fn runtime() -> Result<Runtime, String> {
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    runtime.map_err(|why| format!("cannot start the event loop: {why}"))
}

impl Cluster {
    pub(crate) fn connect(session: Session) -> Result<(Runtime, Cluster), CommandError> {
        let runtime = runtime()?;
        let session = session.without_send_limit();
        let channel = runtime.block_on(session.channel())?;
        Ok((runtime, Cluster { session, channel }))
    }

    /// At a terminal, says if a prefix without keys has some in the v2 API.
    pub(crate) async fn note_v2_keys(&self, prefix: &[u8]) {
        let start = prefix.max(b"\0".as_slice());
        ctl::print_v2_note(&self.session, &self.channel, start, &end_of_prefix(prefix)).await;
    }
}

impl Client for Cluster {
    async fn call<Q: client::Request>(&self, request: &Q) -> Result<Q::Response, client::Error> {
        self.channel
            .call_until(request, self.session.deadline())
            .await
    }

    async fn server(&self) -> Server {
        self.channel.server().await
    }
}

/// Adds the remedy to an error.
pub(crate) fn failure(error: Error) -> CommandError {
    let text = match error {
        Error::Cluster(why) if why.is(&proto::error::USER_EMPTY) => {
            "the cluster requires authentication; add --user NAME".to_owned()
        }
        Error::Cluster(why) if why.is(&proto::error::COMPACTED) => {
            "the cluster compacted the revision that was being read; repeat the command".to_owned()
        }
        Error::Cluster(why) => return why.into(),
        Error::Rejected { reason, .. } => {
            let remedy = reason.remedy().unwrap_or("review that change");
            format!("{error}; {remedy}, then repeat the command")
        }
        _ => error.to_string(),
    };
    text.into()
}

pub(crate) fn confirm(plan: &Plan) -> Result<(), CommandError> {
    show!("Change {}? [y/N] ", count_of_keys(plan.count()));
    let mut answer = String::new();
    let _ = io::stdin().lock().take(100).read_line(&mut answer);
    if !io::stdin().is_terminal() {
        say!("");
    }

    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("nothing was changed; answer y, or add --yes"
            .to_owned()
            .into()),
    }
}

pub(crate) fn count_of_keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}

/// The result of a plan's execution, which may be partial.
#[derive(Default)]
pub(crate) struct Executed {
    pub(crate) changed: u64,
    pub(crate) skipped: u64,
    /// Steps that the operator must take for the skipped keys.
    pub(crate) remedies: BTreeSet<&'static str>,
    pub(crate) error: Option<Error>,
}

/// Executes a plan, and prints its progress and the skipped keys.
pub(crate) async fn execute(cluster: &Cluster, plan: Plan, mode: Mode) -> Executed {
    let total = plan.count();
    let mut executed = Executed::default();
    let mut progress = Progress::new();
    let mut report = |outcome: Outcome<'_>| {
        match outcome {
            Outcome::Committed(count) => executed.changed += count,
            Outcome::Skipped(change, reason) => {
                executed.skipped += 1;
                executed.remedies.extend(reason.remedy());
                say!("  skipped because {reason}: {}", printable(&change.key));
            }
        }
        let done = executed.changed + executed.skipped;
        progress.show(|| format!("changing: {done} of {total} keys"));
    };

    let error = plan.execute(cluster, mode, &mut report).await.err();
    Executed { error, ..executed }
}
