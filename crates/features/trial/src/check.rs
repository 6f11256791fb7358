//! Compares the copy with a snapshot of each member. `HashKV` would block that member's writes.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use proto::etcdserverpb as pb;
use tokio::time::sleep;

use crate::budget::Request;
use crate::decide::{self, Seen, Verdict};
use crate::follow::{PAUSE, Survey, Trial};
use crate::source::Source;
use crate::{Error, Interruption, Outcome, blockers, blocking, history, lock};

/// The results of one round. Members are numbered as the endpoints.
#[derive(Default)]
struct Tally {
    /// With the compared revision.
    equal: Vec<(usize, i64)>,
    /// With a description.
    different: Vec<(usize, String)>,
    /// Each serving member that was not compared, with the cause.
    skipped: Vec<String>,
}

impl Trial<'_> {
    /// Waits until the copy has a revision that a member has just reported.
    pub(crate) async fn reach(&self, revision: i64) -> Result<(), Interruption> {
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

    /// Returns the revision up to which the member's data equals the copy's.
    async fn compare(&self, source: &Source) -> Result<i64, Interruption> {
        let own = self.store.revision();
        let revision = self.observe(source).await?.header.revision;
        if revision < own {
            return Err(Interruption::Contradicts(format!(
                "its revision {revision} is below the copy's {own}"
            )));
        }

        let download = self.prepare(source, Request::Comparison).await?;
        let reader = Arc::new(self.download(download).await?);
        self.reach(self.observe(source).await?.header.revision)
            .await?;

        let snapshot = reader.clone();
        let view = self.store.view();
        let compared = blocking(move || history::compare(&*snapshot, &view)).await?;
        if compared < revision {
            return Err(Interruption::Unavailable(format!(
                "its snapshot ends at revision {compared} instead of {revision}"
            )));
        }

        self.compact(history::compacted(&*reader)?)?;
        if self.are_users_due() {
            self.refresh_users(&reader)?;
        }
        Ok(compared)
    }

    async fn compare_members(&self, survey: &Survey) -> Result<Tally, Interruption> {
        // The leader is last, so that a follower shows first whether a snapshot does harm.
        let budget = self.store.dir.marker().budget;
        let mut members = decide::serving(&survey.seen);
        members.sort_by_key(|(number, member)| {
            let endpoint = self.members[*number].source.endpoint().to_string();
            (
                budget.harmed_by_snapshot() != Some(endpoint.as_str()),
                member.is_leader,
            )
        });

        let mut tally = Tally::default();
        for (number, _) in members {
            let source = &self.members[number].source;
            match self.compare(source).await {
                Ok(revision) => tally.equal.push((number, revision)),
                Err(Interruption::Contradicts(why)) => tally.different.push((number, why)),
                Err(why @ (Interruption::Fatal(_) | Interruption::Denied(_))) => return Err(why),
                Err(why) => tally
                    .skipped
                    .push(format!("{} was not compared: {why}", source.endpoint())),
            }
        }
        Ok(tally)
    }

    /// Compares, acts on the verdict, and updates the report.
    pub(crate) async fn check(&self, followed: usize) -> Result<Outcome, Interruption> {
        // A corrupt copy is found before the source has any work.
        let view = self.store.view();
        blocking(move || view.rows(|_, _, _| ControlFlow::Continue(()))).await?;
        let survey = self.survey().await;
        let tally = self.compare_members(&survey).await?;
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
        let distinct = survey.seen.iter().filter(|seen| **seen != Seen::Duplicate);
        let mut warnings = Vec::new();
        if voters > distinct.count() {
            warnings.push(format!("the cluster has {voters} voters; list all in --endpoints to compare them and to fail over"));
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
            _ if differences.is_empty() && tally.skipped.is_empty() => Outcome::Verified,
            _ if differences.is_empty() => Outcome::Unverified,
            _ if tally.equal.is_empty() => Outcome::Mismatch,
            _ => Outcome::Diverged,
        };
        for text in differences.iter().chain(&tally.skipped).chain(&warnings) {
            tracing::warn!("{text}");
        }
        let blockers = [
            differences.clone(),
            tally.skipped.clone(),
            blockers::of(&survey, &self.store.view()),
        ]
        .concat();
        {
            let mut report = lock(&self.report);
            report.result = outcome;
            report.checks += u64::from(verdict == Verdict::Verified && tally.skipped.is_empty());
            report.blockers = blockers;
            report.warnings = warnings;

            let equal = tally.equal.iter().map(|(number, _)| *number);
            let compared = equal.chain(tally.different.iter().map(|(number, _)| *number));
            report.compared = compared.map(|number| name(number).to_string()).collect();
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
                self.may_be_spliced.set(false);
                if tally.skipped.is_empty() {
                    tracing::info!(revision, "verified the copy");
                }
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
                // Earlier comparisons may have used only the diverged member.
                self.distrust_backups(None)?;
                match self.settings.once {
                    true => Err(Error::Differs(differences.to_owned()).into()),
                    false => Err(Interruption::Outvoted),
                }
            }
            Verdict::Mismatch => {
                self.distrust_backups(Some(self.store.dir.marker().verified_revision))?;
                Err(self.condemn(differences).into())
            }
        }
    }
}
