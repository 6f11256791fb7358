//! One file: its source, what it shows, and its problems.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;

use services::problems::Problems;
use services::selection::{Answer, Answers, Query};

use crate::destination::{Destination, Purpose};
use crate::hints::Hints;
use crate::hold::{self, Held, Versions};
use crate::notice::Notice;
use crate::render::{Request, Task};
use crate::update::{Attempts, Candidate, Incomplete, Update};
use crate::worker::{self, Launcher};
use crate::{Definition, Failure, written};

/// The state that all templates of a process share.
pub struct Context {
    pub launcher: Launcher,
    pub problems: Problems,
    /// The prefixes of the keys that hosts write.
    pub foreign: Vec<String>,
}

pub struct Template {
    pub(crate) definition: Definition,
    pub(crate) context: Rc<Context>,
    source: String,
    /// The services in the file. `None`: its record has not been read yet.
    written: RefCell<Option<Answers>>,
    held: RefCell<BTreeMap<String, Holding>>,
    /// The keys with which those services have failed.
    held_with: RefCell<Answers>,
    pub(crate) hints: RefCell<Hints>,
    pub(crate) notices: Notices,
}

struct Holding {
    why: Held,
    /// The answers that have failed.
    news: Vec<Answer>,
    notice: Notice,
}

pub(crate) struct Notices {
    pub file: Notice,
    pub reload: Notice,
    pub hint: Notice,
    check: Notice,
    record: Notice,
}

/// The next content of a file.
pub(crate) struct Plan {
    pub candidate: Candidate,
    /// With the answers that have failed.
    pub held: BTreeMap<String, (Held, Vec<Answer>)>,
}

impl Template {
    /// Reads and compiles the source, which is not read again.
    ///
    /// # Errors
    /// The source is invalid, or is the destination.
    pub async fn open(definition: Definition, context: &Rc<Context>) -> Result<Template, Failure> {
        let source = read_source(&definition.source)?;
        let real_source = definition.source.canonicalize().ok();
        if real_source.is_some() && real_source == definition.dest.canonicalize().ok() {
            let text = "the destination is the template itself";
            return Err(Failure::Rendering(text.to_owned()));
        }

        let notice = || Notice::new(&context.problems, &definition.dest);
        let template = Template {
            notices: Notices {
                file: notice(),
                reload: notice(),
                hint: notice(),
                check: notice(),
                record: notice(),
            },
            definition,
            context: context.clone(),
            source,
            written: RefCell::default(),
            held: RefCell::default(),
            held_with: RefCell::default(),
            hints: RefCell::default(),
        };
        template.ask(Task::Compile).await.1?;
        Ok(template)
    }

    /// Finds the mistakes that show without a cluster.
    ///
    /// # Errors
    /// The first one.
    pub async fn validate(&self) -> Result<(), Failure> {
        self.ask(Task::Validate).await.1?;
        if self.definition.checks_live_file() {
            return Err(Failure::LiveCheck);
        }
        Ok(())
    }

    /// # Errors
    /// The destination can never be written as it is.
    pub fn check_destination(&self) -> Result<(), Failure> {
        Destination::find(&self.definition.dest, Purpose::Preview).map(drop)
    }

    /// The queries of a rendering, and its text.
    pub(crate) async fn ask(&self, task: Task<'_>) -> (BTreeSet<Query>, Result<Vec<u8>, Failure>) {
        let request = Request {
            source: self.source.as_str().into(),
            task,
        };
        let (report, text) = match worker::ask(self.context.launcher, &request).await {
            Ok(response) => response,
            Err(why) => return (BTreeSet::new(), Err(why)),
        };
        let source = self.definition.source.display();
        let failure = report.problem.map(|problem| match problem.line {
            Some(line) => format!("line {line} of {source}: {}", problem.text),
            None => format!("{source}: {}", problem.text),
        });
        (
            report.queries,
            failure.map(Failure::Rendering).map_or(Ok(text), Err),
        )
    }

    /// Also returns the queries of its renderings. Unless it `is_thorough`, a service that has failed
    /// is tried again only if it or a key has changed.
    pub(crate) async fn plan(
        &self,
        update: &mut Update<'_>,
        answers: Answers,
        is_thorough: bool,
    ) -> (BTreeSet<Query>, Result<Result<Plan, Failure>, Incomplete>) {
        let has_same_keys =
            (self.held_with.borrow().iter()).all(|(query, it)| answers.get(query) == Some(it));
        let versions = {
            let content = update.content.as_deref().unwrap_or_default();
            let mut written = self.written.borrow_mut();
            let written = written.get_or_insert_with(|| {
                let record = update.destination.record();
                (record.and_then(|record| written::decode(&record, content))).unwrap_or_default()
            });
            // A service that has left the list may only be hidden.
            let is_unasked = |query: &Query| !answers.contains_key(query);
            if answers.contains_key(&Query::Services) && written.keys().any(is_unasked) {
                return (written.keys().cloned().collect(), Err(Incomplete));
            }
            let has_check = self.definition.check.is_some();
            Versions::new(
                answers,
                written,
                &String::from_utf8_lossy(content),
                has_check,
            )
        };
        let (mut known, mut suspects) = (BTreeMap::new(), BTreeSet::new());
        for (name, holding) in self.held.borrow().iter().filter(|(_, it)| it.why.is_proven) {
            suspects.insert(name.clone());
            if !is_thorough && has_same_keys && holding.news == versions.news_of(name) {
                known.insert(name.clone(), holding.why.clone());
            }
        }

        let mut attempts = Attempts {
            update,
            versions: &versions,
            passed: None,
            queries: BTreeSet::new(),
        };
        let held = match hold::search(&versions, known, &suspects, &mut attempts).await {
            Ok(held) => held,
            Err(Ok(incomplete)) => return (attempts.queries, Err(incomplete)),
            Err(Err(why)) => Err(why),
        };
        let plan = held.map(|held| {
            let candidate = attempts.passed.expect("a search ends with a pass");
            let shown = BTreeSet::from_iter(candidate.used.keys().filter_map(Query::service));
            let lists = candidate.used.contains_key(&Query::Services);
            let matters =
                |name: &String| shown.contains(name) || lists && versions.is_listed_otherwise(name);
            let held = held.into_iter().filter(|(name, _)| matters(name));
            let held = held.map(|(name, why)| {
                let news = versions.news_of(&name);
                (name, (why, news))
            });
            Plan {
                held: held.collect(),
                candidate,
            }
        });
        (attempts.queries, Ok(plan))
    }

    /// Returns whether the file has changed.
    pub(crate) fn write(
        &self,
        update: &mut Update<'_>,
        text: &[u8],
        revision: i64,
    ) -> Result<bool, Failure> {
        if update.content.as_deref() == Some(text) {
            return (update.destination.set_mode(self.definition.mode)).map(|()| false);
        }
        let staged = update.stage(text)?;
        (update.destination).replace(staged, self.definition.reload.is_some())?;
        tracing::info!(file = %self.definition.dest.display(), revision, "updated the file");
        Ok(true)
    }

    /// Notes what the file shows now.
    pub(crate) fn remember(&self, destination: &Destination, plan: &Plan, has_changed: bool) {
        let (keys, mut services): (Answers, Answers) =
            (plan.candidate.used.clone().into_iter()).partition(|(query, _)| query.reads_keys());
        services.retain(|_, answer| !matches!(answer, Answer::Absent { .. }));
        if has_changed || self.written.borrow().as_ref() != Some(&services) {
            let record = written::encode(&services, &plan.candidate.text);
            match destination.set_record(record.as_deref()) {
                Ok(()) => _ = self.notices.record.clear(),
                Err(why) => {
                    (self.notices.record).report("a restart forgets the file's instances", &why)
                }
            }
        }
        self.written.replace(Some(services));
        self.held_with.replace(if plan.held.is_empty() {
            Answers::new()
        } else {
            keys
        });

        let mut old = self.held.take();
        for (name, (why, news)) in plan.held.clone() {
            let notice = old.remove(&name).map(|holding| holding.notice);
            let notice = notice
                .unwrap_or_else(|| Notice::new(&self.context.problems, &self.definition.dest));
            notice.report(&why.message(&name), &why.cause);
            (self.held.borrow_mut()).insert(name, Holding { why, news, notice });
        }
        for service in old.keys() {
            let file = self.definition.dest.display();
            tracing::info!(%file, service, "a service is no longer held back");
        }
    }

    pub(crate) fn note_check(&self, reads_live_file: bool) {
        if reads_live_file {
            let message = "each new version is in place while it is checked";
            self.notices.check.report(message, &Failure::LiveCheck);
        } else {
            self.notices.check.clear();
        }
    }
}

impl Held {
    pub(crate) fn message(&self, name: &str) -> String {
        match (self.is_proven, self.withdraws) {
            (false, _) => format!("the changes of service {name:?} wait for their check"),
            (true, true) => format!("holding back the additions and changes of service {name:?}"),
            (true, false) => format!("keeping the last instances in a list of service {name:?}"),
        }
    }
}

fn read_source(path: &Path) -> Result<String, Failure> {
    let bytes = machine::text_file::read(path).map_err(Failure::file("read", path))?;
    let text = machine::text_file::decode(&bytes);

    if text.trim().is_empty() {
        let why = format!("{} is empty", path.display());
        return Err(Failure::Rendering(why));
    }

    let is_damaged = |line: &str| line.contains([char::REPLACEMENT_CHARACTER, '\0']);
    match text.lines().position(is_damaged) {
        Some(index) => Err(Failure::Rendering(format!(
            "line {} of {} is not UTF-8 text; save the file as UTF-8",
            index + 1,
            path.display()
        ))),
        None => Ok(text),
    }
}
