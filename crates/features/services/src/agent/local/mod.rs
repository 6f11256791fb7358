//! Accepts the registrations of local programs, and adds them to those of the files.
//!
//! ```text
//! catalog::local --> routes, consul_routes --> entries --> files --> checks
//! ```
//!
//! Start with [`Context::run`].

mod access;
mod consul_routes;
mod entries;
mod routes;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hosts::Record as _;
use http::StatusCode;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::follow::ServicesDir;
use super::host::Locator;
use crate::catalog::Refusal;
use crate::catalog::local::{Call, LocalApi, Program, Reply};
use crate::clock::unix_ms;
use crate::names::quoted;
use crate::problems::{Kind, Problems, Reporter};
use crate::register::{Instances, Progress, Reports};
pub use access::Access;
use entries::{Entries, Entry};

const NAME: &str = "local.json";
/// Stands for the file of a registration, before its name.
const ORIGIN: &str = "the local registration ";
/// Requests that wait, and requests in progress.
const CALLS_MAX: usize = 256;
/// A request waits this long for the cluster. After that it succeeds, and the agent keeps trying.
const CONFIRM_MAX: Duration = Duration::from_secs(2);
/// After a start, a program has this time to hold its registration again.
const RETURN_MAX: Duration = Duration::from_secs(10);
const SWEEP_EVERY: Duration = Duration::from_secs(2);

type Calls = mpsc::Receiver<(Call, oneshot::Sender<Result<Reply, Refusal>>)>;

pub(super) struct Local {
    access: Access,
    users: watch::Sender<Option<BTreeSet<u32>>>,
    unknown_users: Vec<String>,
    calls: Mutex<Calls>,
    /// Never borrowed across an await.
    entries: RefCell<Entries>,
    /// The connection of each held entry, which ends when its receiver is dropped.
    holds: RefCell<BTreeMap<String, oneshot::Receiver<()>>>,
    path: PathBuf,
    is_unsaved: Cell<bool>,
    saving: Mutex<()>,
    disk: Reporter,
    _loss: Reporter,
}

/// The parts of the agent that the requests use.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub local: &'a Local,
    pub folder: &'a ServicesDir,
    pub locator: &'a Locator,
    pub instances: &'a watch::Sender<Instances>,
    pub progress: &'a watch::Sender<Progress>,
}

impl Local {
    pub(super) fn open(access: Access, data_dir: &Path, problems: &Problems) -> (Local, LocalApi) {
        let path = data_dir.join(NAME);
        let reporter = || problems.reporter(Kind::Disk, path.display().to_string());
        let loss = reporter();
        let entries = match std::fs::read(&path) {
            Err(why) if why.kind() == ErrorKind::NotFound => Ok(Entries::default()),
            Err(why) => Err(why.to_string()),
            Ok(bytes) => {
                Entries::decode(&bytes).ok_or("it is corrupt, or of a later release".to_owned())
            }
        };
        let entries = entries.unwrap_or_else(|cause| {
            let _ = std::fs::rename(&path, path.with_extension("json.lost"));
            let remedy = "restart those programs, and then the agent";
            loss.report(
                "the registrations of local programs are lost",
                &cause,
                remedy,
            );
            Entries::default()
        });

        let (ids, unknown_users) = access.look_up();
        let (users, (sender, calls)) = (watch::Sender::new(ids), mpsc::channel(CALLS_MAX));
        let api = LocalApi {
            calls: sender,
            users: users.subscribe(),
            has_consul: access.has_consul,
            networks: access.networks.clone(),
        };
        let local = Local {
            access,
            users,
            unknown_users,
            calls: calls.into(),
            entries: entries.into(),
            holds: RefCell::default(),
            is_unsaved: Cell::new(false),
            saving: Mutex::new(()),
            disk: reporter(),
            _loss: loss,
            path,
        };
        (local, api)
    }

    /// Returns once the present entries are on the disk, or that has failed.
    async fn save(&self) {
        let _turn = self.saving.lock().await;
        if !self.is_unsaved.replace(false) {
            return;
        }
        let (path, bytes) = (self.path.clone(), self.entries.borrow().encode());
        let write =
            move || machine::atomic_file::write(&path, &path.with_extension("new"), &bytes, 0o600);
        match tokio::task::spawn_blocking(write)
            .await
            .unwrap_or_else(|why| Err(why.into()))
        {
            Ok(()) => _ = self.disk.clear(),
            Err(why) => {
                self.is_unsaved.set(true);
                let message = "a restart of the agent would lose registrations of local programs";
                self.disk
                    .report(message, &why.to_string(), "free some space in --data-dir");
            }
        }
    }
}

impl Context<'_> {
    /// Adds the saved entries. This must precede the first read of the files.
    pub(super) fn restore(self) {
        let entries = self.local.entries.borrow();
        let services = entries
            .entries
            .iter()
            .map(|(name, it)| (origin(name), Some(it.in_effect())));
        (self.folder.files.borrow_mut()).set_local(services, || self.locator.locate());
    }

    pub(super) async fn run(self, problems: &Problems) -> ! {
        let local = self.local;
        let problem = problems.reporter(Kind::Registration, "--allow-users");
        tokio::select! {
            never = local.access.wait_for_users(local.unknown_users.clone(), &local.users, problem) => never,
            never = self.serve() => never,
            never = self.sweep() => never,
        }
    }

    async fn serve(self) -> ! {
        let mut calls = self.local.calls.lock().await;
        let mut running = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some((call, reply)) = calls.recv(), if running.len() < CALLS_MAX => {
                    running.push(async move { _ = reply.send(self.answer(&call).await) });
                }
                Some(()) = running.next() => {}
                name = std::future::poll_fn(|cx| self.poll_holds(cx)) => {
                    tracing::info!(name, "the connection of a local registration has ended");
                    self.set(&name, None);
                }
            }
        }
    }

    fn poll_holds(self, cx: &mut std::task::Context<'_>) -> std::task::Poll<String> {
        let mut holds = self.local.holds.borrow_mut();
        let mut ended =
            holds.extract_if(.., |_, hold| std::pin::Pin::new(hold).poll(cx).is_ready());
        ended
            .next()
            .map_or(std::task::Poll::Pending, |(name, _)| name.into())
    }

    async fn answer(self, call: &Call) -> Result<Reply, Refusal> {
        if call.path.starts_with("/v1/") {
            return self.answer_consul(call).await;
        }
        self.answer_own(call).await
    }

    /// Removes the entries whose programs are gone, or are no longer allowed.
    async fn sweep(self) -> ! {
        let (local, start) = (self.local, Instant::now());
        loop {
            tokio::time::sleep(SWEEP_EVERY).await;
            let (mut gone, has_changed) = {
                let (files, instances) = (self.folder.files.borrow(), self.instances.borrow());
                let keys =
                    BTreeMap::from_iter(files.origins().iter().map(|(key, from)| (from, key)));
                let is_failing = |name: &str| instances.has_failed(keys.get(&origin(name))?);
                let has_standalone_checks = |name: &str| {
                    (keys.get(&origin(name))).is_some_and(|key| files.has_standalone_checks(key))
                };
                let now = unix_ms(SystemTime::now()) / 1_000;
                (local.entries.borrow_mut()).sweep(now, is_failing, has_standalone_checks)
            };
            local.is_unsaved.set(local.is_unsaved.get() || has_changed);

            for (name, entry) in &local.entries.borrow().entries {
                let is_abandoned = entry.is_held
                    && start.elapsed() >= RETURN_MAX
                    && !local.holds.borrow().contains_key(name);
                let is_allowed = match entry.owner {
                    None => local.access.has_consul,
                    // A name that has no user now may be this one's.
                    Some(user) => {
                        !local.unknown_users.is_empty()
                            || (local.users.borrow().as_ref()).is_none_or(|all| all.contains(&user))
                    }
                };
                gone.extend((is_abandoned || !is_allowed).then(|| name.clone()));
            }
            for name in gone {
                tracing::info!(
                    name,
                    "removed a local registration whose program is gone or not allowed"
                );
                self.set(&name, None);
            }
            local.save().await;
        }
    }

    /// Puts a change into effect.
    fn set(self, name: &str, entry: Option<Entry>) {
        let service = entry.as_ref().map(Entry::in_effect);
        if !entry.as_ref().is_some_and(|entry| entry.is_held) {
            self.local.holds.borrow_mut().remove(name);
        }
        let entries = &mut self.local.entries.borrow_mut().entries;
        if entries.get(name) == entry.as_ref() {
            return;
        }
        match entry {
            Some(entry) => entries.insert(name.to_owned(), entry),
            None => entries.remove(name),
        };
        self.local.is_unsaved.set(true);

        let mut files = self.folder.files.borrow_mut();
        files.set_local([(origin(name), service)], || self.locator.locate());
        self.folder.wanted.send_replace(files.wanted().clone());
    }

    /// The key of an entry's instance. `None`: it has none, which is a problem.
    fn key_of(self, name: &str) -> Option<String> {
        let (files, wanted) = (self.folder.files.borrow(), origin(name));
        let mut origins = files.origins().iter();
        origins
            .find(|(_, from)| **from == wanted)
            .map(|(key, _)| key.clone())
    }

    /// `None`: the entry has no instance that takes reports.
    fn reports_of(self, name: &str) -> Option<Reports> {
        let key = self.key_of(name)?;
        self.folder.wanted.borrow().get(&key)?.1.reports.clone()
    }

    /// Adds or replaces an entry, which keeps its last report, and returns its key. Follow it with
    /// [`Context::confirm`].
    fn register(self, name: &str, program: Program, entry: Entry) -> Result<String, Refusal> {
        let old = self.local.entries.borrow().own(name, program)?.cloned();
        self.local.entries.borrow().check_room(name, &entry)?;
        let before = self.reports_of(name);
        let replace = |entry| {
            self.set(name, entry);
            if let Some((before, after)) = before.as_ref().zip(self.reports_of(name)) {
                after.continue_from(before);
            }
        };
        replace(Some(entry));
        if let Some(key) = self.key_of(name) {
            return Ok(key);
        }

        let cause = {
            let files = self.folder.files.borrow();
            let fault = files
                .faults()
                .iter()
                .find(|fault| fault.path == origin(name));
            fault.map_or_else(String::new, |fault| fault.cause.clone())
        };
        replace(old);
        Err((
            StatusCode::CONFLICT,
            format!("{} is not registered: {cause}", quoted(name)),
        ))
    }

    /// Waits for the disk, and briefly for the cluster.
    ///
    /// # Errors
    /// This host may not register the entry, which is removed.
    async fn confirm(self, name: &str, key: &str) -> Result<(), Refusal> {
        let is_wanted = self.folder.wanted.borrow().contains_key(key);
        let published = async {
            let mut instances = self.instances.subscribe();
            let taken = instances
                .wait_for(|all| all.health(key).is_some() == is_wanted)
                .await;
            let generation = taken.map(|all| all.generation).ok()?;
            let mut progress = self.progress.subscribe();
            let done = progress
                .wait_for(|done| done.generation >= generation)
                .await;
            Some(done.ok()?.denied.contains(key))
        };
        let ((), is_denied) = tokio::join!(self.local.save(), timeout(CONFIRM_MAX, published));
        if !is_wanted || is_denied != Ok(Some(true)) {
            return Ok(());
        }
        self.set(name, None);
        self.local.save().await;
        let text = format!(
            "this host may not write {key}; its group needs a token with --service for this name"
        );
        Err((StatusCode::FORBIDDEN, text))
    }

    /// Returns whether there was an entry.
    async fn deregister(self, name: &str, program: Program) -> Result<bool, Refusal> {
        if self.local.entries.borrow().own(name, program)?.is_none() {
            return Ok(false);
        }
        let key = self.key_of(name).unwrap_or_default();
        self.set(name, None);
        self.confirm(name, &key).await.map(|()| true)
    }

    /// Takes a program's word on the health of the instance with this key.
    fn report(self, key: &str, program: Program, failing: Option<&str>) -> Result<(), Refusal> {
        let files = self.folder.files.borrow();
        if let Some(name) = files
            .origins()
            .get(key)
            .and_then(|from| from.strip_prefix(ORIGIN))
        {
            self.local.entries.borrow().own(name, program)?;
        }
        let reports = files
            .wanted()
            .get(key)
            .and_then(|(_, it)| it.reports.as_ref());
        let why = "the instance takes no reports, because it has no TTL check";
        reports
            .ok_or((StatusCode::CONFLICT, why.to_owned()))?
            .add(failing);
        Ok(())
    }

    /// The file that has the instance with this key, unless a program has registered it.
    fn file_of(self, key: &str) -> Option<String> {
        let files = self.folder.files.borrow();
        files
            .origins()
            .get(key)
            .filter(|from| !from.starts_with(ORIGIN))
            .cloned()
    }
}

fn origin(name: &str) -> String {
    format!("{ORIGIN}{name}")
}

fn reply(body: String) -> Reply {
    Reply {
        status: StatusCode::OK,
        body,
        hold: None,
    }
}

fn owned_by_file(name: &str, file: &str) -> Refusal {
    let text = format!(
        "{} belongs to the file {file}, which only an operator can change; `quorate service drain` takes it out of service",
        quoted(name)
    );
    (StatusCode::FORBIDDEN, text)
}

fn invalid(why: impl Into<String>) -> Refusal {
    (StatusCode::BAD_REQUEST, why.into())
}
