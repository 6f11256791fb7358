//! One update of one file: renders and checks its candidates.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};

use services::selection::{Answers, Query};
use tokio::time::Instant;

use crate::check;
use crate::destination::{Destination, Purpose, Staged};
use crate::hold::{Choice, Judge, Versions};
use crate::render::Task;
use crate::{Failure, Template};

/// A search ends after this many times the timeout of a check.
const TIMEOUTS_MAX: u32 = 4;

pub(crate) struct Update<'a> {
    template: &'a Template,
    purpose: Purpose,
    began: Instant,
    pub destination: Destination,
    /// `None`: the file does not exist.
    pub content: Option<Vec<u8>>,
    /// The verdicts of the check, by the hash of a text.
    verdicts: HashMap<u64, Result<(), Failure>>,
    hasher: RandomState,
    /// The last text that was checked, by its hash.
    staged: Option<(u64, Staged)>,
    /// `None`: no check has run.
    pub reads_live_file: Option<bool>,
}

/// A text that has passed, with the answers that it has used.
pub(crate) struct Candidate {
    pub text: Vec<u8>,
    pub used: Answers,
}

/// The attempts at one snapshot.
pub(crate) struct Attempts<'a, 'b> {
    pub update: &'a mut Update<'b>,
    pub versions: &'a Versions,
    pub passed: Option<Candidate>,
    /// The queries of all renderings.
    pub queries: BTreeSet<Query>,
}

/// The snapshot lacks some of [`Attempts::queries`].
pub(crate) struct Incomplete;

impl<'a> Update<'a> {
    pub(crate) fn begin(template: &'a Template, purpose: Purpose) -> Result<Update<'a>, Failure> {
        let destination = Destination::find(&template.definition.dest, purpose)?;
        Ok(Update {
            template,
            purpose,
            began: Instant::now(),
            content: destination.content()?,
            destination,
            verdicts: HashMap::new(),
            hasher: RandomState::new(),
            staged: None,
            reads_live_file: None,
        })
    }

    /// Reads the destination again.
    pub(crate) fn reopen(&mut self) -> Result<(), Failure> {
        self.staged = None;
        *self = Update::begin(self.template, self.purpose)?;
        Ok(())
    }

    /// Stages a text, unless that is done.
    pub(crate) fn stage(&mut self, text: &[u8]) -> Result<Staged, Failure> {
        let hash = self.hasher.hash_one(text);
        match self.staged.take().filter(|(own, _)| *own == hash) {
            Some((_, staged)) => Ok(staged),
            None => (self.destination).stage(text, self.template.definition.mode),
        }
    }

    /// A dry run also checks a text that the file already has.
    async fn check(&mut self, text: &[u8]) -> Result<(), Failure> {
        let (definition, is_real) = (&self.template.definition, self.purpose == Purpose::Replace);
        if definition.check.is_none() || is_real && self.content.as_deref() == Some(text) {
            return Ok(());
        }
        let hash = self.hasher.hash_one(text);
        if let Some(verdict) = self.verdicts.get(&hash) {
            return verdict.clone();
        }

        let staged = self.stage(text)?;
        let verdict = check::check(definition, &self.destination, &staged, is_real).await;
        self.staged = Some((hash, staged));
        self.reads_live_file = Some(verdict.reads_live_file);
        self.verdicts.insert(hash, verdict.result.clone());
        verdict.result
    }
}

impl Judge for Attempts<'_, '_> {
    type Stop = Result<Incomplete, Failure>;

    async fn attempt(&mut self, choice: &Choice) -> Result<Result<(), Failure>, Self::Stop> {
        let (template, mut answers) = (self.update.template, self.versions.answers(choice));
        let pairs = answers.iter();
        let task = Task::Render {
            answers: (pairs.map(|(query, it)| (Cow::Borrowed(query), Cow::Borrowed(it)))).collect(),
            foreign: Cow::Borrowed(&template.context.foreign),
        };
        let (queries, text) = template.ask(task).await;
        answers.retain(|query, _| queries.contains(query));
        let is_complete = answers.len() == queries.len();
        self.queries.extend(queries);
        if !is_complete {
            return Err(Ok(Incomplete));
        }

        let checked = match text {
            Ok(text) => self.update.check(&text).await.map(|()| text),
            Err(why) => Err(why),
        };
        match checked {
            Ok(text) => {
                self.passed = Some(Candidate {
                    text,
                    used: answers,
                })
            }
            // No service causes these.
            Err(why @ (Failure::File { .. } | Failure::LiveCheck)) => return Err(Err(why)),
            Err(why) => return Ok(Err(why)),
        }
        Ok(Ok(()))
    }

    fn has_time(&self) -> bool {
        self.update.began.elapsed() < self.update.template.definition.timeout * TIMEOUTS_MAX
    }
}
