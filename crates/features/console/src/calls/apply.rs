//! Makes the changes that the page has shown, as the commands execute their plans.

use bytes::Bytes;
use client::Client;
use keys::error::Error;
use keys::plan::{self, Outcome, Plan};
use serde::{Deserialize, Serialize};
use transport::grpc::status::Status;

use super::change::{Change, Mode, Skipped, status};

/// The most that `keys import` puts into one transaction. The page divides longer plans.
const CHANGES_MAX: usize = 10_000;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    changes: Vec<Change>,
    #[serde(with = "Mode")]
    mode: plan::Mode,
}

#[derive(Default, Serialize)]
struct Applied {
    changed: u64,
    /// Unless the mode skips rejected changes, this has the one at which the execution stopped.
    skipped: Vec<Skipped>,
}

pub(super) async fn answer(client: &impl Client, body: Bytes) -> Result<String, Status> {
    // Each change is an object, with up to two more inside.
    if super::count_objects(&body) > 3 * CHANGES_MAX + 2 {
        let text = format!("a request may have at most {CHANGES_MAX} changes");
        return Err(super::invalid(text));
    }
    let Request { changes, mode } = super::parse(&body)?;
    drop(body);
    let mut plan = Plan::new(None).map_err(status)?;
    for change in changes {
        plan.add(change.into()).map_err(status)?;
    }

    let mut applied = Applied::default();
    let mut report = |outcome: Outcome<'_>| match outcome {
        Outcome::Committed(count) => applied.changed += count,
        Outcome::Skipped(change, why) => applied.skipped.push(Skipped::rejected(&change.key, why)),
    };
    match plan.execute(client, mode, &mut report).await {
        Ok(()) => {}
        Err(Error::Rejected { key, reason }) => {
            applied.skipped.push(Skipped::rejected(&key, reason));
        }
        Err(why) => return Err(status(why)),
    }
    Ok(super::to_json(&applied))
}
