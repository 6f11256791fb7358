//! Brings one file up to date, once or continuously.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use services::selection::{Query, Selection};
use tokio::time::{Instant, sleep_until};

use crate::destination::Destination;
use crate::render::Problem;
use crate::schedule::{Schedule, Step};
use crate::worker::{self, Launcher};
use crate::{Definition, Failure, process};

/// Each costs a watcher, and a read for each rendering.
const KEY_QUERIES_MAX: usize = 256;
const QUERIES_MAX: usize = 50_000;
/// Renderings that may each reveal further queries.
const ROUNDS_MAX: usize = KEY_QUERIES_MAX + 16;

/// A template with its connection to the cluster.
pub struct Template {
    definition: Definition,
    source: String,
    selection: Selection,
    launcher: Launcher,
    /// The time after which a silent cluster counts as unavailable.
    patience: Duration,
    /// The queries of the last successful rendering. They stay selected, so that their instances
    /// keep their grace period.
    used: RefCell<BTreeSet<Query>>,
}

impl Template {
    /// Reads the source, which is not read again.
    ///
    /// # Errors
    /// The source is no text file, or the destination is unsuitable.
    pub fn open(
        definition: Definition,
        selection: Selection,
        launcher: Launcher,
        patience: Duration,
    ) -> Result<Template, Failure> {
        let source = read_source(&definition.source)?;
        Destination::find(&definition.dest)?;
        let real_source = definition.source.canonicalize().ok();
        if real_source.is_some() && real_source == definition.dest.canonicalize().ok() {
            let text = "the destination is the template itself";
            return Err(Failure::InvalidSource(text.to_owned()));
        }

        Ok(Template {
            definition,
            source,
            selection,
            launcher,
            patience,
            used: RefCell::default(),
        })
    }

    /// The current content of the file, if it exists, and the new one. Changes nothing.
    ///
    /// # Errors
    /// The template cannot be rendered.
    pub async fn preview(&self) -> Result<(Option<Vec<u8>>, Vec<u8>), Failure> {
        let (new, _) = self.following(self.render()).await?;
        Ok((Destination::find(&self.definition.dest)?.content()?, new))
    }

    /// Updates the file, and runs a reload that is due.
    ///
    /// # Errors
    /// Either has failed.
    pub async fn run_once(&self) -> Result<(), Failure> {
        let updated = self.following(self.update()).await;
        let reloaded = self.reload().await;
        updated.and(reloaded)
    }

    /// Keeps the file current, and logs what prevents that. Ends only if the source is invalid.
    pub async fn run(&self) -> Failure {
        self.following(self.run_schedule()).await
    }

    async fn following<T>(&self, work: impl Future<Output = T>) -> T {
        tokio::select! {
            result = work => result,
            never = self.selection.follow() => never,
        }
    }

    async fn run_schedule(&self) -> Failure {
        let started = Instant::now();
        let mut schedule = Schedule::new(self.definition.debounce, fastrand::u64(..));
        // An earlier process may have left one.
        schedule.request_reload(Duration::ZERO);

        let mut logged = [None, None];
        loop {
            let next = schedule.next();
            let due = async {
                let (time, step) = next?;
                sleep_until(started + time).await;
                Some(step)
            };
            let step = tokio::select! {
                biased;
                Some(step) = due => step,
                () = self.selection.changed() => {
                    schedule.note_change(started.elapsed());
                    continue;
                }
            };

            let result = match step {
                Step::Render => self.update().await,
                Step::Reload => self.reload().await.map(|()| false),
            };
            schedule.finish(step, result.is_ok(), started.elapsed());
            match result {
                Err(failure @ Failure::InvalidSource(_)) => return failure,
                Ok(true) => schedule.request_reload(started.elapsed()),
                _ => {}
            }
            self.log(step, result.err(), &mut logged[step as usize]);
        }
    }

    /// Logs a failure unless it is the same as the last one, and its end.
    fn log(&self, step: Step, failure: Option<Failure>, logged: &mut Option<String>) {
        let error = failure.map(|failure| failure.to_string());
        if error == *logged {
            return;
        }

        let file = self.definition.dest.display();
        match (step, &error) {
            (Step::Render, Some(error)) => tracing::warn!(%file, error, "keeping the last file"),
            (Step::Render, None) => tracing::info!(%file, "the file is current again"),
            (Step::Reload, Some(error)) => {
                tracing::warn!(%file, error, "failed to reload; will retry");
            }
            (Step::Reload, None) => {}
        }
        *logged = error;
    }

    /// Returns whether the file has changed.
    async fn update(&self) -> Result<bool, Failure> {
        let Definition { dest, mode, .. } = &self.definition;
        let (text, revision) = self.render().await?;
        let destination = Destination::find(dest)?;
        if destination.content()?.as_ref() == Some(&text) {
            destination.set_mode(*mode)?;
            return Ok(false);
        }

        let staged = destination.stage(&text, *mode)?;
        if let Some(check) = &self.definition.check {
            let variables = [("STAGED_FILE", staged.path.as_os_str())];
            let checked = process::shell(check, &variables, self.definition.timeout).await;
            checked.map_err(Failure::Check)?;
        }
        destination.replace(staged, self.definition.reload.is_some())?;
        tracing::info!(file = %dest.display(), revision, "updated the file");
        Ok(true)
    }

    /// Runs the reload command, if the file has changed since its last success.
    async fn reload(&self) -> Result<(), Failure> {
        let Some(reload) = &self.definition.reload else {
            return Ok(());
        };
        let destination = Destination::find(&self.definition.dest)?;
        if !destination.is_reload_pending() {
            return Ok(());
        }

        let reloaded = process::shell(reload, &[], self.definition.timeout).await;
        reloaded.map_err(Failure::Reload)?;
        destination.finish_reload()?;
        tracing::info!(file = %self.definition.dest.display(), "reloaded");
        Ok(())
    }

    /// The text, and the revision that it shows.
    async fn render(&self) -> Result<(Vec<u8>, i64), Failure> {
        let mut wanted = self.used.borrow().clone();
        for _ in 0..ROUNDS_MAX {
            let snapshot = self.selection.snapshot(self.patience).await?;
            let answers = &snapshot.answers;
            let (report, text) = worker::render(self.launcher, &self.source, answers).await?;

            let is_missing = |query: &&Query| !answers.contains_key(query);
            let missing: Vec<_> = report.queries.iter().filter(is_missing).collect();
            if missing.is_empty() {
                if let Some(problem) = report.problem {
                    return Err(self.failure_of(problem));
                }
                self.used.replace(report.queries);
                return Ok((text, snapshot.revision));
            }

            check_size(&report.queries)?;
            // Once a service is selected, each round reads the whole catalog. So keys come first.
            let lacks_keys = missing.into_iter().any(reads_keys);
            let is_due =
                |query: &Query| !lacks_keys || reads_keys(query) || answers.contains_key(query);
            wanted.extend(report.queries.into_iter().filter(is_due));
            self.selection.select(wanted.clone());
        }
        Err(Failure::Rendering(format!(
            "the template still reads new keys after {ROUNDS_MAX} passes; read their prefix with \
             keys()"
        )))
    }

    fn failure_of(&self, problem: Problem) -> Failure {
        let source = self.definition.source.display();
        let text = match problem.line {
            Some(line) => format!("line {line} of {source}: {}", problem.text),
            None => format!("{source}: {}", problem.text),
        };
        if problem.is_syntax {
            Failure::InvalidSource(text)
        } else {
            Failure::Rendering(text)
        }
    }
}

fn reads_keys(query: &Query) -> bool {
    matches!(query, Query::Key(_) | Query::Keys(_))
}

fn check_size(queries: &BTreeSet<Query>) -> Result<(), Failure> {
    let key_queries = queries.iter().filter(|query| reads_keys(query));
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

fn read_source(path: &Path) -> Result<String, Failure> {
    let bytes = machine::text_file::read(path).map_err(Failure::file("read", path))?;
    let text = machine::text_file::decode(&bytes);

    if text.trim().is_empty() {
        let why = format!("{} is empty", path.display());
        return Err(Failure::InvalidSource(why));
    }

    let is_damaged = |line: &str| line.contains([char::REPLACEMENT_CHARACTER, '\0']);
    match text.lines().position(is_damaged) {
        Some(index) => Err(Failure::InvalidSource(format!(
            "line {} of {} is not UTF-8 text; save the file as UTF-8",
            index + 1,
            path.display()
        ))),
        None => Ok(text),
    }
}
