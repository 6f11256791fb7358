//! Consults and retires the witness of a cluster that is being replaced.
//!
//! The other member and the witness are a quorum of the old cluster until the record is retired.

use std::time::{Duration, Instant};

use config::Config;
use replica::witness::Record;
use state::membership::Witness;
use witness::Store;

/// Longer than the interval at which a member that runs alone updates the record.
const WATCH: Duration = Duration::from_secs(7);
const POLL: Duration = Duration::from_secs(1);

#[derive(Debug, thiserror::Error)]
#[error(
    "a quorum is alive: member {0:x} is serving alone and updating the witness. Reconnect the \
     members, or run `quorate rejoin` if this one is broken. To replace the cluster anyway, stop \
     that member first"
)]
pub struct PartnerActive(u64);

/// A witness that showed no activity of another member.
pub struct WitnessCheck {
    witness: Witness,
    me: u64,
    record: Result<Record, String>,
}

impl WitnessCheck {
    /// Reads the record, and watches it for some seconds if another member than `me` holds it.
    ///
    /// # Errors
    /// That member is alive. An unusable store is no error, as it may be the reason to recover.
    pub async fn take(config: &Config, witness: &Witness, me: u64) -> Result<Self, PartnerActive> {
        let check = WitnessCheck {
            record: read(config, witness).await,
            witness: witness.clone(),
            me,
        };
        let is_held = |record: &Record| !record.is_retired && other_holder(record, me).is_some();
        let deadline = Instant::now() + WATCH;
        while check.record.as_ref().is_ok_and(is_held) && Instant::now() < deadline {
            tokio::time::sleep(POLL).await;
            check.ensure_inactive(config).await?;
        }
        Ok(check)
    }

    async fn ensure_inactive(&self, config: &Config) -> Result<(), PartnerActive> {
        let now = read(config, &self.witness).await.ok();
        let changed = now.filter(|now| !now.is_retired && self.record.as_ref() != Ok(now));
        let holder = changed.and_then(|now| other_holder(&now, self.me));
        holder.map_or(Ok(()), |holder| Err(PartnerActive(holder)))
    }

    /// Describes what data that ends at the log index `last` lacks.
    pub fn losses(&self, last: u64) -> String {
        let record = match &self.record {
            Ok(record) => record,
            Err(why) => {
                return format!(
                    "Cannot read the witness ({why}). The other member may have accepted writes \
                     alone, and may still be doing so."
                );
            }
        };
        let index = record.index;
        match other_holder(record, self.me) {
            _ if index > last => format!(
                "The witness shows missed writes: the cluster committed up to index {index} or \
                 further, but this data ends at {last}. Those writes will be lost."
            ),
            Some(holder) => format!(
                "The witness shows possibly missed writes: member {holder:x} continued alone. Its \
                 writes after index {last} will be lost."
            ),
            None => "The witness shows that no other member accepted writes alone.".to_owned(),
        }
    }

    /// Whether the witness might vote for this member, whose log ends at the index `last`.
    pub fn is_in_sync(&self, last: u64) -> bool {
        self.record.as_ref().is_ok_and(|record| {
            !record.is_retired && record.in_sync.contains(&self.me) && record.index <= last
        })
    }

    /// Retires the record if the store allows it. Returns the outcome, for the operator.
    ///
    /// # Errors
    /// The other member has become active since the check.
    pub async fn retire(&self, config: &Config) -> Result<String, PartnerActive> {
        self.ensure_inactive(config).await?;
        let retired = async {
            let retired = open(config, &self.witness)?.retire(self.witness.id).await;
            retired.map_err(|why| why.to_string())
        };
        Ok(match retired.await {
            Ok(_) => format!(
                "Retired the witness at {}. Run `quorate witness add` when the cluster has two \
                 members again.",
                self.witness.url
            ),
            Err(why) => Self::not_retired(&self.witness, &why),
        })
    }

    /// The warning for a record that stays as it is.
    pub fn not_retired(witness: &Witness, why: &str) -> String {
        format!(
            "The new cluster has no witness, and the record at {} was NOT retired ({why}). A \
             former member could use it to run as a second cluster. If you are replacing that \
             cluster, keep its members stopped until they rejoin, and delete its record.",
            witness.url
        )
    }
}

fn other_holder(record: &Record, me: u64) -> Option<u64> {
    match record.in_sync[..] {
        [holder] if holder != me => Some(holder),
        _ => None,
    }
}

fn open(config: &Config, witness: &Witness) -> Result<Store, String> {
    Store::open(&witness.url, &crate::witness_access(config)).map_err(|why| why.to_string())
}

async fn read(config: &Config, witness: &Witness) -> Result<Record, String> {
    match open(config, witness)?.read().await {
        Ok(stored) if stored.record.witness == witness.id => Ok(stored.record),
        Ok(_) => Err(witness::Error::Foreign.to_string()),
        Err(why) => Err(why.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_shows_what_a_log_lacks() {
        for (in_sync, index, expected, is_in_sync) in [
            (vec![1, 2], 10, "no other member", true),
            (vec![1], 10, "no other member", true),
            (vec![2], 10, "member 2 continued alone", false),
            (vec![2], 11, "up to index 11", false),
            (vec![1], 11, "up to index 11", false),
        ] {
            let (id, url) = (9, String::new());
            let check = WitnessCheck {
                witness: Witness { id, url },
                me: 1,
                record: Ok(Record {
                    in_sync,
                    index,
                    ..Record::new(id)
                }),
            };
            assert!(check.losses(10).contains(expected), "{}", check.losses(10));
            assert_eq!(check.is_in_sync(10), is_in_sync);
        }
    }
}
