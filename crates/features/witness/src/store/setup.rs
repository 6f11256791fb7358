//! Creates, probes and retires a record.

use archive::Put;
use client::BoxFuture;
use replica::witness::{Record, Stored};

use super::{BUSY_BACKOFF, Client, Error, Store, decode};
use crate::record::encode;

const RETIRE_ATTEMPTS: usize = 5;
/// One may meet a rate limit, and one may have the wrong form of the ETag.
const RACE_ATTEMPTS: usize = 3;

impl Store {
    /// Checks that the cluster `cluster_id` may create its record here. Returns the condition for
    /// [`Store::write`].
    ///
    /// # Errors
    /// The cause and the next step.
    pub fn check_unused(
        &mut self,
        cluster_id: u64,
    ) -> BoxFuture<'_, Result<Option<String>, String>> {
        Box::pin(async move {
            let found = self.fetch().await.map_err(advise)?;
            if matches!(&self.client, Some(Client::Etcd(key)) if key.cluster_id == Some(cluster_id))
            {
                return Err(
                    "the key is in this cluster, or in one with the same cluster ID; use a \
                        store that is independent of both members"
                        .into(),
                );
            }
            let cause = match decode(found) {
                Err(Error::Missing) => return Ok(None),
                Ok(stored) if stored.record.is_retired => return Ok(Some(stored.version)),
                Ok(stored) if stored.record.term == 0 => {
                    "the record of an unfinished `witness add` (if that is still running, wait and \
                 repeat this command)"
                }
                Ok(_) => "the record of another cluster, or of an earlier witness",
                Err(_) => "other data, or a corrupt record",
            };
            Err(format!(
                "the key already holds {cause}; choose another key, or delete this one if nothing \
             uses it"
            ))
        })
    }

    /// Verifies that the store enforces both kinds of condition, on the new record of witness `id`.
    /// Returns its sequence number, which each probe increments.
    ///
    /// # Errors
    /// The cause and the next step.
    pub fn probe(&mut self, id: u64) -> BoxFuture<'_, Result<u64, String>> {
        Box::pin(async move {
            let Stored {
                record, version, ..
            } = self.read_own(id).await.map_err(advise)?;
            if record.term != 0 || record.is_retired {
                return Err(advise(Error::Conflict));
            }
            let next = successor(&record);
            let is_atomic = self.write_racing(&next, Some(&version)).await;
            if !is_atomic.map_err(advise)? {
                return Err(not_atomic("If-Match"));
            }
            let unsuitable = |defect| {
                format!("the store {defect}; use one with strongly consistent conditional writes")
            };
            for (expected, defect) in [
                (
                    Some(version.as_str()),
                    "accepted a write with a stale condition (If-Match)",
                ),
                (None, "created the same key twice (If-None-Match)"),
            ] {
                match self.write_retrying(&successor(&next), expected).await {
                    Err(Error::Conflict) => {}
                    Err(why) => return Err(advise(why)),
                    Ok(()) => return Err(unsuitable(defect)),
                }
            }
            match self.read().await.map_err(advise)?.record == next {
                true => Ok(next.sequence),
                false => Err(unsuitable("did not return the last successful write")),
            }
        })
    }

    /// Writes `record` with two overlapping requests. Returns `false` if the store accepted both.
    pub(super) async fn write_racing(
        &mut self,
        record: &Record,
        expected: Option<&str>,
    ) -> Result<bool, Error> {
        let mut backoff = BUSY_BACKOFF;
        for _ in 0..RACE_ATTEMPTS {
            match self.race(record, expected).await? {
                [Put::Written, Put::Written] => return Ok(false),
                [Put::Written, _] | [_, Put::Written] => return Ok(true),
                [Put::ConditionFailed, Put::ConditionFailed] => {
                    if !self.switch_quoting(expected).await? {
                        break;
                    }
                }
                _ => tokio::time::sleep(backoff.pause()).await,
            }
        }
        // A correct store may reject both writers of a conflict.
        self.write_retrying(record, expected).await?;
        Ok(true)
    }

    async fn race(&mut self, record: &Record, expected: Option<&str>) -> Result<[Put; 2], Error> {
        let kept = self.client.take();
        let expected = self.condition(expected);
        let race = async {
            let client = self.connect(kept, self.endpoint).await?;
            // Readers ignore the extra newline. It keeps the second write from looking like a retry.
            let first = encode(record) + "\n";
            let second = encode(record);
            let outcomes = match &client {
                Client::Bucket(object) => {
                    object.race(first.into(), second.into(), expected).await?
                }
                Client::Etcd(_) => {
                    tokio::try_join!(client.put(first, expected), client.put(second, expected))?
                        .into()
                }
            };
            Ok((client, outcomes))
        };
        let (client, outcomes) = self.bounded(Box::pin(race)).await?;
        self.client = Some(client);
        Ok(outcomes)
    }

    /// Marks the record of witness `id` as retired, unless it already is. Returns that record.
    ///
    /// # Errors
    /// [`Error::Foreign`] if it has another ID, or the failure of a request.
    pub fn retire(&mut self, id: u64) -> BoxFuture<'_, Result<Record, Error>> {
        Box::pin(async move {
            for _ in 0..RETIRE_ATTEMPTS {
                let stored = self.read_own(id).await?;
                if stored.record.is_retired {
                    return Ok(stored.record);
                }
                let retired = Record {
                    is_retired: true,
                    ..successor(&stored.record)
                };
                match self.write(&retired, Some(&stored.version)).await {
                    Err(Error::Conflict) => {}
                    outcome => return outcome.map(|()| retired),
                }
            }
            Err(Error::Conflict)
        })
    }

    async fn read_own(&mut self, id: u64) -> Result<Stored, Error> {
        let stored = self.read().await?;
        (stored.record.witness == id)
            .then_some(stored)
            .ok_or(Error::Foreign)
    }
}

pub(super) fn not_atomic(header: &str) -> String {
    format!(
        "the store accepted two concurrent writes with the same condition ({header}), so it is \
         unsafe as a witness; upgrade or replace it (see docs/deploy/witness.md)"
    )
}

fn successor(record: &Record) -> Record {
    Record {
        sequence: record.sequence.saturating_add(1),
        ..record.clone()
    }
}

fn advise(error: Error) -> String {
    let advice = match error {
        Error::Unavailable(_) => "check the URL, and that member's --witness-credentials-file",
        Error::Busy(_) => "try again later",
        Error::Conflict => {
            "check that no other cluster uses this key, and that the store supports If-Match"
        }
        _ => "check that both members reach the same store",
    };
    format!("{}; {advice}", error.to_string().trim_end_matches('.'))
}
