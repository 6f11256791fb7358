//! Follows the services directory: reads it, reports its problems, saves it, and runs its checks.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use tokio::sync::watch;

use super::files::{Fault, Files, SETTLE, Wanted};
use super::folder;
use super::host::Locator;
use super::saved::{self, Saved};
use super::service::Pairs;
use crate::counters::Counters;
use crate::layout::Prefixes;
use crate::problems::{Kind, Problems, Reporter};
use crate::register::{Instances, check_forever, check_last};

const READ_EVERY: Duration = Duration::from_millis(800);
/// After this time, the instances count as complete although a file keeps changing.
const FIRST_READ_MAX: Duration = Duration::from_secs(5);

/// The services of this host, and what an earlier process has saved of their files.
pub(super) struct ServicesDir {
    /// `None`: only programs register services.
    path: Option<PathBuf>,
    saved_path: PathBuf,
    saved: Result<Option<Saved>, String>,
    /// Never borrowed across an await.
    pub files: RefCell<Files>,
    pub wanted: watch::Sender<Wanted>,
}

impl ServicesDir {
    /// # Errors
    /// The directory does not exist, and no agent has read it: the flag is probably mistyped.
    pub(super) fn open(
        path: &Path,
        data_dir: &Path,
        prefixes: Prefixes,
    ) -> std::io::Result<ServicesDir> {
        let path = PathBuf::from_iter(std::path::absolute(path)?.components());
        let saved_path = data_dir.join(saved::NAME);
        let is_ours = |saved: &Saved| saved.directory == path.display().to_string();
        let saved = Saved::load(&saved_path).map(|saved| saved.filter(is_ours));

        if let Err(why) = std::fs::read_dir(&path)
            && matches!(why.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
            && !matches!(saved, Ok(Some(_)))
        {
            return Err(why);
        }
        Ok(ServicesDir {
            files: Files::new(&path.display().to_string(), prefixes).into(),
            path: Some(path),
            saved_path,
            saved,
            wanted: watch::Sender::default(),
        })
    }

    pub(super) fn without_files(prefixes: Prefixes) -> ServicesDir {
        ServicesDir {
            path: None,
            saved_path: PathBuf::new(),
            saved: Ok(None),
            files: Files::new("", prefixes).into(),
            wanted: watch::Sender::default(),
        }
    }

    /// Keeps `instances` equal to the files and the results of their checks.
    pub(super) async fn follow(
        &self,
        locator: &Locator,
        instances: &watch::Sender<Instances>,
        counters: &Counters,
        problems: &Problems,
    ) -> ! {
        let saved = watch::Sender::new(self.saved.clone().ok().flatten());
        let disk = || problems.reporter(Kind::Disk, self.saved_path.display().to_string());
        // Both subscribe before the first read.
        let checks = run_checks(self.wanted.subscribe(), instances, counters);
        let writes = saved::keep(&self.saved_path, saved.subscribe(), disk());
        tokio::select! {
            biased;
            never = self.read_forever(locator, instances, &saved, problems, disk()) => never,
            never = writes => never,
            never = checks => never,
        }
    }

    /// Checks each instance once more, after [`ServicesDir::follow`] has ended.
    pub(super) async fn check_last(
        &self,
        instances: &watch::Sender<Instances>,
        counters: &Counters,
    ) {
        let wanted = self.wanted.borrow().clone();
        let checks =
            (wanted.iter()).map(|(key, (_, one))| check_last(key, one, instances, counters));
        futures_util::future::join_all(checks).await;
    }

    async fn read_forever(
        &self,
        locator: &Locator,
        instances: &watch::Sender<Instances>,
        saved: &watch::Sender<Option<Saved>>,
        problems: &Problems,
        corruption: Reporter,
    ) -> ! {
        match &self.saved {
            Ok(Some(saved)) => self.files.borrow_mut().restore(saved.files.clone()),
            Ok(None) => {}
            Err(why) => corruption.report(
                "the last valid version of the service files is lost",
                why,
                "correct the invalid service files; the agent replaces this file by itself",
            ),
        }

        let mut reporters = BTreeMap::new();
        // The loss matters as long as a file that was invalid at the start stays so.
        let mut affected: Option<Vec<String>> = None;
        let mut first_read = Some(Instant::now());
        let mut read = || {
            let mut files = self.files.borrow_mut();
            let listing = match &self.path {
                Some(path) => folder::read(path, |path| files.is_in_use(path)),
                None => Ok(folder::Listing::new()),
            };
            let is_read = listing.is_ok();
            if files.update(Instant::now(), listing, || locator.locate()) {
                report(&files, problems, &mut reporters);
                self.wanted.send_replace(files.wanted().clone());

                let new = self.path.as_ref().map(|path| Saved {
                    directory: path.display().to_string(),
                    files: files.versions(),
                });
                if is_read && *saved.borrow() != new {
                    saved.send_replace(new);
                }

                let faulty = || files.faulty().map(str::to_owned);
                let affected = affected.get_or_insert_with(|| faulty().collect());
                affected.retain(|path| files.faulty().any(|faulty| faulty == path));
                if affected.is_empty() {
                    corruption.clear();
                }
            }
            let is_settling = files.is_settling();
            let is_over = |start: &mut Instant| !is_settling || start.elapsed() > FIRST_READ_MAX;
            if first_read.take_if(is_over).is_some() {
                instances.send_modify(|all| all.expect(files.wanted().keys()));
            }
            if is_settling { SETTLE } else { READ_EVERY }
        };
        loop {
            tokio::time::sleep(read()).await;
        }
    }
}

/// Makes the problems equal to the faults of `files`.
fn report(files: &Files, problems: &Problems, reporters: &mut BTreeMap<Fault, Reporter>) {
    for fault in files.faults() {
        reporters.entry(fault.clone()).or_insert_with(|| {
            let reporter = problems.reporter(Kind::File, &fault.path);
            reporter.report(fault.message, &fault.cause, fault.remedy);
            reporter
        });
    }
    reporters.retain(|fault, _| files.faults().contains(fault));

    for (file, fields) in &files.ignored {
        let text = "ignored unsupported fields in a Consul service definition";
        tracing::warn!(file, fields, "{text}");
    }
}

/// Runs the checks of the instances in `wanted`.
async fn run_checks(
    mut wanted: watch::Receiver<Wanted>,
    instances: &watch::Sender<Instances>,
    counters: &Counters,
) -> ! {
    let mut running = BTreeMap::<String, (Pairs, AbortHandle)>::new();
    let mut checks = FuturesUnordered::new();
    loop {
        tokio::select! {
            Some(_) = checks.next() => continue,
            Ok(()) = wanted.changed() => {}
        }

        // An edited instance stays as it is until its new checks have a result.
        let wanted = wanted.borrow_and_update();
        running.retain(|key, (pairs, check)| {
            let new = wanted.get(key).map(|(pairs, _)| pairs);
            if new.is_none() {
                instances.send_modify(|instances| instances.remove(key));
            }
            if new != Some(pairs) {
                check.abort();
            }
            new == Some(pairs)
        });
        for (key, (pairs, registration)) in &*wanted {
            running.entry(key.clone()).or_insert_with(|| {
                let (key, registration) = (key.clone(), registration.clone());
                let (check, handle) = abortable(async move {
                    check_forever(&key, &registration, instances, counters).await
                });
                checks.push(check);
                (pairs.clone(), handle)
            });
        }
    }
}
