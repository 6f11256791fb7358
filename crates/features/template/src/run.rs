//! Brings the files with one reload command up to date together, once or continuously.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use services::selection::{Answers, Feed, Query, Selection};
use tokio::time::{Instant, sleep_until};

use crate::destination::{Destination, Purpose};
use crate::schedule::{Schedule, Step};
use crate::template::Plan;
use crate::update::Update;
use crate::{Failure, Template, check};

/// Each costs a watcher, and a read for each rendering.
const KEY_QUERIES_MAX: usize = 256;
const QUERIES_MAX: usize = 50_000;
/// Renderings that may each reveal further queries.
const ROUNDS_MAX: usize = KEY_QUERIES_MAX + 16;

/// Templates that are rendered at one revision, and share one reload.
pub struct Group {
    members: Vec<Member>,
    selection: Selection,
    /// The time after which a silent cluster counts as unavailable.
    patience: Duration,
}

struct Member {
    template: Template,
    /// The answers from which the file is known to be current.
    current: RefCell<Option<Answers>>,
    /// The queries of its last renderings.
    queries: RefCell<BTreeSet<Query>>,
}

/// The state of one file during an update.
struct Pending<'a> {
    update: Result<Update<'a>, Failure>,
    answers: Answers,
    /// `None`: the file is current.
    plan: Option<Result<Plan, Failure>>,
}

/// The result for one file.
pub struct Outcome<'a> {
    pub dest: &'a Path,
    /// The reasons why the file, or a service in it, is not current or not loaded.
    pub errors: Vec<String>,
    /// After a dry run, the present content if there is one, and the new one.
    pub preview: Option<(Option<Vec<u8>>, Vec<u8>)>,
    has_changed: bool,
    has_hint: bool,
}

impl Group {
    /// A template without a reload command is a group of its own.
    ///
    /// # Errors
    /// The options of the connection are invalid.
    pub fn all_of(
        templates: Vec<Template>,
        feed: &Rc<Feed>,
        patience: Duration,
    ) -> Result<Vec<Group>, String> {
        let mut by_command = BTreeMap::<_, Vec<_>>::new();
        for (index, template) in templates.into_iter().enumerate() {
            let command = template.definition.reload.clone().ok_or(index);
            by_command.entry(command).or_default().push(Member {
                template,
                current: RefCell::default(),
                queries: RefCell::default(),
            });
        }
        let group = |members: Vec<Member>| {
            Ok(Group {
                selection: Selection::new(feed, members.len())?,
                members,
                patience,
            })
        };
        by_command.into_values().map(group).collect()
    }

    /// Renders and checks, but changes nothing.
    pub async fn preview(&self) -> Vec<Outcome<'_>> {
        self.following(self.update(Purpose::Preview, true)).await
    }

    /// Updates the files, and runs a reload that is due.
    pub async fn run_once(&self) -> Vec<Outcome<'_>> {
        let mut outcomes = self.following(self.update(Purpose::Replace, true)).await;
        if let Err(why) = self.reload().await {
            outcomes[0].errors.push(why.to_string());
        }
        outcomes
    }

    /// Keeps the files current. `stop` does not interrupt a check or a reload.
    pub async fn run(&self, stop: impl Future<Output = ()>) {
        self.following(self.run_schedule(stop)).await;
    }

    async fn following<T>(&self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            result = work => result,
            never = self.selection.follow() => never,
        }
    }

    fn templates(&self) -> impl Iterator<Item = &Template> {
        self.members.iter().map(|member| &member.template)
    }

    async fn run_schedule(&self, stop: impl Future<Output = ()>) {
        let (started, mut stop) = (Instant::now(), std::pin::pin!(stop));
        let debounce = self.templates().map(|it| it.definition.debounce).min();
        let mut schedule = Schedule::new(debounce.unwrap_or_default(), fastrand::u64(..));
        // An earlier process may have left one.
        schedule.request_reload(Duration::ZERO);
        loop {
            let next = schedule.next();
            let due = async {
                let (time, step) = next?;
                sleep_until(started + time).await;
                Some(step)
            };
            let step = tokio::select! {
                biased;
                () = &mut stop => return,
                Some(step) = due => step,
                () = self.selection.changed() => {
                    schedule.note_change(started.elapsed());
                    continue;
                }
            };

            let has_succeeded = match step {
                Step::Reload => self.reload().await.is_ok(),
                Step::Render => {
                    let is_thorough = schedule.begin_rendering(started.elapsed());
                    let outcomes = self.update(Purpose::Replace, is_thorough).await;
                    if outcomes.iter().any(|outcome| outcome.has_changed) {
                        schedule.request_reload(started.elapsed());
                    }
                    (outcomes.iter()).all(|it| it.errors.is_empty() && !it.has_hint)
                }
            };
            schedule.finish(step, has_succeeded, started.elapsed());
        }
    }

    /// Replaces the files only after all of them are checked.
    async fn update(&self, purpose: Purpose, is_thorough: bool) -> Vec<Outcome<'_>> {
        let mut all = Vec::from_iter(self.templates().map(|template| Pending {
            update: Update::begin(template, purpose),
            answers: Answers::new(),
            plan: None,
        }));
        let revision = self
            .plan(&mut all, is_thorough)
            .await
            .unwrap_or_else(|why| {
                (all.iter_mut()).for_each(|pending| pending.plan = Some(Err(why.clone())));
                0
            });

        let mut written = Vec::new();
        for (template, pending) in self.templates().zip(&mut all) {
            written.push(match (&mut pending.update, &pending.plan) {
                (Err(why), _) => Err(why.clone()),
                (_, Some(Err(why))) => Err(why.clone()),
                (Ok(update), Some(Ok(plan))) if purpose == Purpose::Replace => {
                    template.write(update, &plan.candidate.text, revision)
                }
                _ => Ok(false),
            });
        }
        let outcomes = (all.into_iter().zip(written).enumerate())
            .map(|(index, (pending, written))| self.conclude(index, purpose, pending, written));
        join_all(outcomes).await
    }

    /// Returns the revision that the plans show.
    async fn plan(&self, all: &mut [Pending<'_>], is_thorough: bool) -> Result<i64, Failure> {
        for round in 1.. {
            let snapshot = self.selection.snapshot(self.patience).await?;
            // Another program may have replaced a file during the wait.
            for pending in all.iter_mut().filter(|pending| pending.plan.is_none()) {
                if let Ok(update) = &mut pending.update
                    && let Err(why) = update.reopen()
                {
                    pending.update = Err(why);
                }
            }
            let plans = all.iter_mut().zip(snapshot.answers).enumerate();
            let plans = plans.map(|(index, (pending, answers))| {
                self.plan_one(index, pending, answers, is_thorough, round == ROUNDS_MAX)
            });
            if !join_all(plans).await.contains(&false) {
                return Ok(snapshot.revision);
            }
        }
        unreachable!("the last round completes each plan")
    }

    /// False: the snapshot lacks something that the template reads, which is selected now.
    async fn plan_one(
        &self,
        index: usize,
        pending: &mut Pending<'_>,
        answers: Answers,
        is_thorough: bool,
        is_last: bool,
    ) -> bool {
        let Member {
            template,
            current,
            queries,
        } = &self.members[index];
        let is_planned = pending.plan.is_some() && pending.answers == answers;
        let Ok(update) = &mut pending.update else {
            return true;
        };
        if is_planned {
            return true;
        }
        let is_current = self.members.len() > 1 && current.borrow().as_ref() == Some(&answers);
        (pending.plan, pending.answers) = (None, answers.clone());
        if is_current && update.content.is_some() {
            return true;
        }

        let (mut asked, plan) = template.plan(update, answers, is_thorough).await;
        pending.plan = match (plan, check_size(&asked)) {
            (Ok(plan), _) => Some(plan),
            (_, Err(why)) => Some(Err(why)),
            _ if is_last => Some(Err(Failure::Rendering(format!(
                "the template still reads new keys after {ROUNDS_MAX} passes; read their prefix \
                 with keys()"
            )))),
            _ => {
                asked.extend(queries.take());
                self.selection.select(index, asked.clone());
                queries.replace(asked);
                return false;
            }
        };
        // The next change of the selection drops what is no longer read.
        if let Some(Ok(_)) = pending.plan {
            queries.replace(asked);
        }
        true
    }

    async fn conclude(
        &self,
        index: usize,
        purpose: Purpose,
        pending: Pending<'_>,
        written: Result<bool, Failure>,
    ) -> Outcome<'_> {
        let Member {
            template, current, ..
        } = &self.members[index];
        let mut outcome = Outcome {
            dest: &template.definition.dest,
            errors: Vec::new(),
            preview: None,
            has_changed: matches!(written, Ok(true)),
            has_hint: false,
        };
        let plan = pending
            .plan
            .and_then(Result::ok)
            .filter(|_| written.is_ok());
        if let Ok(update) = pending.update {
            update
                .reads_live_file
                .inspect(|it| template.note_check(*it));
            if let Some(plan) = &plan {
                let held = plan.held.iter();
                let held =
                    held.map(|(name, (why, _))| format!("{}: {}", why.message(name), why.cause));
                outcome.errors.extend(held);
                match purpose {
                    Purpose::Replace => {
                        template.remember(&update.destination, plan, outcome.has_changed)
                    }
                    Purpose::Preview => {
                        outcome.preview = Some((update.content, plan.candidate.text.clone()))
                    }
                }
            }
        }

        let used = match (&plan, &written) {
            (Some(plan), _) => Some(&plan.candidate.used),
            (None, Err(Failure::Rendering(_))) => Some(&pending.answers),
            _ => None,
        };
        let mut hints = Vec::new();
        if let Some(used) = used {
            let look = async |query: &Query| self.selection.similar_key(index, query).await;
            let mut known = template.hints.take();
            hints = known.find(used, written.is_err(), look).await;
            template.hints.replace(known);
        }
        let (notices, hint) = (&template.notices, hints.join("; "));
        outcome.has_hint = !hint.is_empty();
        match written {
            Err(why) => {
                let why = match outcome.has_hint {
                    true => Failure::Hinted {
                        cause: Some(why.into()),
                        hint,
                    },
                    false => why,
                };
                notices.hint.clear();
                notices.file.report("keeping the last file", &why);
                outcome.errors.push(why.to_string());
            }
            Ok(_) => {
                if notices.file.clear() {
                    tracing::info!(file = %outcome.dest.display(), "the file is current again");
                }
                if outcome.has_hint {
                    let hint = Failure::Hinted { cause: None, hint };
                    notices.hint.report("a lookup may miss its keys", &hint);
                } else {
                    notices.hint.clear();
                }
            }
        }
        let is_settled = outcome.errors.is_empty() && !outcome.has_hint;
        current.replace(is_settled.then_some(pending.answers));
        outcome
    }

    /// Runs the reload command, if a file has changed since its last success.
    async fn reload(&self) -> Result<(), Failure> {
        let Some(command) = &self.members[0].template.definition.reload else {
            return Ok(());
        };
        let due = self.templates().filter_map(|template| {
            let destination =
                Destination::find(&template.definition.dest, Purpose::Preview).ok()?;
            destination
                .is_reload_pending()
                .then_some((template, destination))
        });
        let due = Vec::from_iter(due);
        let limit = self.templates().map(|it| it.definition.timeout).max();
        let mut result = match due.is_empty() {
            true => Ok(()),
            false => check::reload(command, limit.unwrap_or_default())
                .await
                .map_err(Failure::Reload),
        };
        result = result.and_then(|()| due.iter().try_for_each(|(_, it)| it.finish_reload()));

        for (template, _) in &due {
            match &result {
                Ok(()) => tracing::info!(file = %template.definition.dest.display(), "reloaded"),
                Err(why) => (template.notices.reload).report("failed to reload; will retry", why),
            }
        }
        if result.is_ok() {
            self.templates()
                .for_each(|template| _ = template.notices.reload.clear());
        }
        result
    }
}

fn check_size(queries: &BTreeSet<Query>) -> Result<(), Failure> {
    let key_queries = queries.iter().filter(|query| query.reads_keys());
    let excess = if key_queries.count() > KEY_QUERIES_MAX {
        format!("{KEY_QUERIES_MAX} keys and prefixes; read a common prefix with keys()")
    } else if queries.len() > QUERIES_MAX {
        format!("{QUERIES_MAX} services")
    } else {
        return Ok(());
    };
    Err(Failure::Rendering(format!(
        "the template reads more than {excess}"
    )))
}
