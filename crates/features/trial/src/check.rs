//! Compares the copy with the source's members.

use std::ops::ControlFlow;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use client::pages::{PageSize, Pages};
use prost::Message as _;
use proto::etcdserverpb as pb;
use proto::mvccpb::KeyValue;
use state::ReadView;
use state::digest::{Digest, KeysDigest};
use state::version::Version;
use tokio::time::sleep;

use crate::decide::{self, Verdict};
use crate::follow::{PAUSE, Survey, Trial};
use crate::source::{SCAN_TIMEOUT, Source, ZERO};
use crate::{Error, Interruption, Outcome, blockers, blocking, lock};

/// etcd can return a wrong hash during a compaction, so a difference must repeat.
const HASH_ATTEMPTS: u32 = 3;
const HASH_PAUSE: Duration = Duration::from_millis(500);

/// The results of one round. Members are numbered as the endpoints.
#[derive(Default)]
struct Tally {
    /// With the compared revision.
    equal: Vec<(usize, i64)>,
    /// With a description.
    different: Vec<(usize, String)>,
    warnings: Vec<String>,
}

/// Checks cheaply that the member has the copy's last change. A restored cluster can have the
/// same ID, and pass the same revision with other writes.
pub(crate) async fn continuity(source: &Source, view: ReadView) -> Result<(), Interruption> {
    let revision = view.revision();
    let last = view.events(
        state::Revision {
            main: revision,
            sub: 0,
        },
        revision,
        1,
        1,
    )?;
    let key = last
        .events
        .first()
        .map(|event| event.key.clone())
        .filter(|key| !key.is_empty());
    let request = pb::RangeRequest {
        key: key.unwrap_or(ZERO),
        revision,
        ..Default::default()
    };
    compare_range(&view, &request, &source.read(&request).await?.kvs)
}

fn compare_range(
    view: &ReadView,
    request: &pb::RangeRequest,
    theirs: &[KeyValue],
) -> Result<(), Interruption> {
    let ours = view.range(request)?.kvs.into_iter().map(KeyValue::decode);
    let ours = ours.collect::<Result<Vec<_>, _>>()?;
    let equal = ours.iter().zip(theirs).take_while(|(a, b)| a == b).count();
    let next = ours.get(equal).into_iter().chain(theirs.get(equal));
    match next
        .map(|kv| &kv.key)
        .min()
        .map(|key: &Bytes| key.escape_ascii())
    {
        None => Ok(()),
        Some(key) => Err(Interruption::Contradicts(format!(
            "key \"{key}\" differs at revision {}",
            request.revision
        ))),
    }
}

async fn compare_keys(source: &Source, view: ReadView, revision: i64) -> Result<(), Interruption> {
    let all = pb::RangeRequest {
        key: ZERO,
        range_end: ZERO,
        revision,
        ..Default::default()
    };
    let mut pages = Pages::new(all, PageSize::BULK);
    while pages.has_more {
        let page = source.read_within(&pages.request, SCAN_TIMEOUT).await?;
        // After the last page, the copy must have no further key.
        let limit = page.kvs.len() as i64 + i64::from(!page.more);
        compare_range(
            &view,
            &pb::RangeRequest {
                limit,
                ..pages.request.clone()
            },
            &page.kvs,
        )?;
        pages.advance(&page);
    }
    Ok(())
}

/// Whether this release drops a deletion at the compacted revision, which can change its hash.
fn has_old_hash(version: &str) -> bool {
    Version::parse(version).is_some_and(|version| {
        version < Version::new(3, 4, 34)
            || (Version::new(3, 5, 0)..Version::new(3, 5, 16)).contains(&version)
    })
}

impl Trial<'_> {
    /// Waits until the copy has a revision that a member has just reported.
    async fn reach(&self, revision: i64) -> Result<(), Interruption> {
        let began_ms = self.store.uptime_ms();
        while self.store.revision() < revision {
            if lock(&self.store.lag).complete_ms > Some(began_ms) {
                return Err(Interruption::Contradicts(format!(
                    "its revision {revision} is ahead of the followed member"
                )));
            }
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Returns the member's newest revision, and whether the copy has the same hash there.
    async fn compare_hash(&self, source: &Source) -> Result<(i64, bool), Interruption> {
        let theirs = source
            .read_within(&pb::HashKvRequest { revision: 0 }, SCAN_TIMEOUT)
            .await?;
        let revision = match theirs.hash_revision {
            0 => theirs.header.unwrap_or_default().revision,
            revision => revision,
        };
        self.reach(revision).await?;
        let compacted = theirs.compact_revision;
        self.compact(compacted)?;
        let view = self.store.view();
        if view.compact_revision().max(0) != compacted.max(0) || compacted > revision {
            return Err(Interruption::Unavailable(
                "it has not applied the last compaction".to_owned(),
            ));
        }
        let keys = Some(KeysDigest {
            revision,
            compacted: view.compact_revision(),
            hash: None,
        });
        let ours = blocking(move || {
            Digest {
                keys,
                ..Digest::default()
            }
            .hash_keys(&view)
        })
        .await;
        Ok((
            revision,
            ours.keys.and_then(|keys| keys.hash) == Some(theirs.hash),
        ))
    }

    /// Returns the revision at which the member's data equals the copy's.
    async fn compare(
        &self,
        source: &Source,
        warnings: &mut Vec<String>,
    ) -> Result<i64, Interruption> {
        let own = self.store.revision();
        let seen = self
            .observe(source, self.store.dir.marker().cluster_id)
            .await?;
        let mut revision = seen.header.revision;
        if revision < own {
            return Err(Interruption::Contradicts(format!(
                "its revision {revision} is below the copy's {own}"
            )));
        }
        for attempt in 0..HASH_ATTEMPTS {
            sleep(HASH_PAUSE * attempt).await;
            match self.compare_hash(source).await? {
                (hashed, true) => return Ok(hashed),
                (hashed, false) => revision = hashed,
            }
        }
        compare_keys(source, self.store.view(), revision).await?;
        if self.store.view().compact_revision() > 0 && has_old_hash(&seen.status.version) {
            warnings.push(format!(
                "{}: all keys are equal, but the history is unverified: the hashes differ, which \
                 can happen after a compaction in etcd {}",
                source.endpoint(),
                seen.status.version
            ));
            return Ok(revision);
        }
        Err(Interruption::Contradicts(format!(
            "the history up to revision {revision} differs"
        )))
    }

    async fn compare_members(&self, survey: &Survey) -> Result<Tally, Interruption> {
        let mut tally = Tally::default();
        let mut members = decide::serving(&survey.seen);
        members.sort_by_key(|(_, member)| member.is_leader);
        for (number, member) in members {
            // A hash delays the member's commits.
            if member.is_leader
                && !member.is_suspect
                && tally.equal.len() >= 2
                && tally.different.is_empty()
            {
                continue;
            }
            let source = &self.members[number].source;
            match self.compare(source, &mut tally.warnings).await {
                Ok(revision) => tally.equal.push((number, revision)),
                Err(Interruption::Contradicts(why)) => tally.different.push((number, why)),
                Err(why @ (Interruption::Fatal(_) | Interruption::Denied(_))) => return Err(why),
                Err(why) => tally
                    .warnings
                    .push(format!("{} was not compared: {why}", source.endpoint())),
            }
        }
        Ok(tally)
    }

    /// Compares, acts on the verdict, and updates the report.
    pub(crate) async fn check(&self, followed: usize) -> Result<Outcome, Interruption> {
        // The copy's hash comes from stored checksums, so this must read the values behind them.
        let view = self.store.view();
        blocking(move || view.rows(|_, _, _| ControlFlow::Continue(()))).await?;
        let survey = self.survey().await;
        let mut tally = self.compare_members(&survey).await?;
        let verdict = decide::verdict(tally.equal.len(), tally.different.len(), &survey.seen);

        let listed = self.members[followed]
            .source
            .read(&pb::MemberListRequest::default())
            .await;
        let voters = listed
            .iter()
            .flat_map(|list| &list.members)
            .filter(|member| !member.is_learner)
            .count();
        if voters > self.members.len() {
            tally.warnings.push(format!("the cluster has {voters} voters; list all in --endpoints to compare them and to fail over"));
        }
        let name = |number: usize| self.members[number].source.endpoint();
        let differences: Vec<String> = match verdict {
            Verdict::Outvoted => tally
                .equal
                .iter()
                .map(|(number, _)| format!("{} differs from the majority", name(*number)))
                .collect(),
            _ => tally
                .different
                .iter()
                .map(|(number, why)| format!("{} differs from the copy: {why}", name(*number)))
                .collect(),
        };
        let outcome = match verdict {
            Verdict::Unknown => Outcome::Unverified,
            _ if differences.is_empty() => Outcome::Verified,
            _ if tally.equal.is_empty() => Outcome::Mismatch,
            _ => Outcome::Diverged,
        };
        for text in differences.iter().chain(&tally.warnings) {
            tracing::warn!("{text}");
        }
        let blockers = [
            differences.clone(),
            blockers::of(&survey, &self.store.view()),
        ]
        .concat();
        {
            let mut report = lock(&self.report);
            report.result = outcome;
            report.checks += u64::from(verdict == Verdict::Verified);
            report.blockers = blockers;
            report.warnings = std::mem::take(&mut tally.warnings);
        }
        self.act_on(verdict, tally, &differences.join("; "))?;
        Ok(outcome)
    }

    fn act_on(
        &self,
        verdict: Verdict,
        tally: Tally,
        differences: &str,
    ) -> Result<(), Interruption> {
        if verdict != Verdict::Unknown {
            self.comparisons
                .differs
                .store(verdict != Verdict::Verified, Ordering::Relaxed);
        }
        match verdict {
            Verdict::Unknown | Verdict::Disputed => Ok(()),
            Verdict::Verified => {
                let mut revision = 0;
                for (number, compared) in tally.equal {
                    self.members[number].suspicion.take();
                    revision = revision.max(compared);
                }
                for (number, why) in tally.different {
                    self.members[number].suspicion.replace(Some(why));
                }
                self.store.checkpoint()?;
                self.store
                    .dir
                    .update(|marker| marker.verified_revision = revision)?;
                tracing::info!(revision, "verified the copy");
                Ok(())
            }
            Verdict::Outvoted => {
                for (number, _) in tally.different {
                    self.members[number].suspicion.take();
                }
                for (number, _) in tally.equal {
                    self.members[number]
                        .suspicion
                        .replace(Some("it differs from the majority".to_owned()));
                }
                self.distrust_backups()?;
                match self.settings.once {
                    true => Err(Error::Differs(differences.to_owned()).into()),
                    false => Err(Interruption::Outvoted),
                }
            }
            Verdict::Mismatch => {
                self.distrust_backups()?;
                Err(self.condemn(differences).into())
            }
        }
    }
}
