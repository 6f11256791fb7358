//! The state of the service files: the instances that they describe, and their faults.
//!
//! It reads no service file itself, and time is an argument. Start with [`Files::update`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::definition::{self, CORRECT};
use super::folder::{Content, Listing, Skip};
use super::host::Location;
use super::service::{Pairs, Service};
use super::standalone::{self, Index};
use super::version::Version;
use crate::layout::Prefixes;
use crate::names::quoted;
use crate::register::Registration;

const SERVICES_MAX: usize = 10_000;
/// A change takes effect once the file has stayed the same for this long.
pub(super) const SETTLE: Duration = Duration::from_millis(200);
/// The same for a change that may be half of a write: a removal, a shorter file, or fewer instances.
const SETTLE_LOSS: Duration = Duration::from_secs(2);
/// An entry may be invalid only because its CA file is missing, so it is read again this often.
const RETRY: Duration = Duration::from_secs(5);

const NOT_REGISTERED: &str = "a service is not registered";
pub(super) const NO_SERVICE: &str = "a check has no service";

/// The instances by key.
pub(super) type Wanted = BTreeMap<String, (Pairs, Registration)>;

/// The parts of a problem.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Fault {
    pub path: String,
    pub message: &'static str,
    pub cause: String,
    pub remedy: &'static str,
}

pub(super) struct Files {
    folder: String,
    prefixes: Prefixes,
    files: BTreeMap<String, File>,
    /// The reason why the directory cannot be read.
    unreadable: Option<Skip>,
    location: Location,
    needs_location: bool,
    /// The time of the next retry. `None` until the directory has been read.
    retry: Option<Instant>,
    wanted: Wanted,
    /// The services that programs have registered, by the name that stands for their file.
    local: BTreeMap<String, Service>,
    /// The file of each key, or that name.
    origins: BTreeMap<String, String>,
    /// Whether the faults have changed since the last update.
    has_news: bool,
    faults: BTreeSet<Fault>,
    /// The path and the ignored fields of each file that the last update has read again.
    pub ignored: Vec<(String, String)>,
}

#[derive(Default)]
struct File {
    /// The content in effect. `None`: this process has not read the file yet.
    content: Option<Content>,
    version: Version,
    faults: Vec<Fault>,
    pending: Option<Pending>,
}

/// A change that has not settled.
struct Pending {
    /// `None`: the file is removed.
    content: Option<Content>,
    due: Instant,
    is_loss: bool,
}

impl Files {
    pub(super) fn new(folder: &str, prefixes: Prefixes) -> Files {
        Files {
            folder: folder.to_owned(),
            prefixes,
            files: BTreeMap::new(),
            unreadable: None,
            location: Location::default(),
            needs_location: false,
            retry: None,
            wanted: Wanted::new(),
            local: BTreeMap::new(),
            origins: BTreeMap::new(),
            has_news: false,
            faults: BTreeSet::new(),
            ignored: Vec::new(),
        }
    }

    /// Continues with the versions of an earlier process.
    pub(super) fn restore(&mut self, versions: BTreeMap<String, Version>) {
        for (path, version) in versions {
            self.files.entry(path).or_default().version = version;
        }
    }

    /// Takes the current state of the directory. Returns whether the results may have changed.
    pub(super) fn update(
        &mut self,
        now: Instant,
        listing: Result<Listing, Skip>,
        locate: impl Fn() -> Location,
    ) -> bool {
        self.ignored.clear();
        let is_retry = self.retry.is_some_and(|due| now >= due);
        let mut has_changed = self.unreadable.as_ref() != listing.as_ref().err();
        self.unreadable = listing.as_ref().err().cloned();
        if let Ok(listing) = listing {
            has_changed |= self.take(now, listing, is_retry);
            if is_retry || self.retry.is_none() {
                self.retry = Some(now + RETRY);
            }
        }

        self.follow(has_changed, locate) | std::mem::take(&mut self.has_news)
    }

    /// Adds, replaces or removes a service that a program has registered. It yields to the files.
    pub(super) fn set_local(
        &mut self,
        changes: impl IntoIterator<Item = (String, Option<Service>)>,
        locate: impl Fn() -> Location,
    ) {
        for (origin, service) in changes {
            match service {
                Some(service) => self.local.insert(origin, service),
                None => self.local.remove(&origin),
            };
        }
        self.has_news = self.follow(true, locate);
    }

    pub(super) fn origins(&self) -> &BTreeMap<String, String> {
        &self.origins
    }

    /// Plans again if the services or the host's address have changed, and returns whether it has.
    fn follow(&mut self, mut has_changed: bool, locate: impl Fn() -> Location) -> bool {
        if has_changed {
            let services = self.files.values().flat_map(|file| file.version.services());
            let mut services = services.chain(self.local.values());
            self.needs_location = services.any(|it| it.needs_host() || it.has_stray_loopback());
        }
        if self.needs_location {
            // While there is no route, the instances stay as they are.
            let mut location = locate();
            location.address = location.address.or(self.location.address.clone());
            has_changed |= location != self.location;
            self.location = location;
        }
        if has_changed {
            self.plan();
        }
        has_changed
    }

    fn take(&mut self, now: Instant, mut listing: Listing, is_retry: bool) -> bool {
        // At the start nothing waits, so that a removed file does not return for a moment.
        let is_first = self.retry.is_none();
        let mut has_changed = is_first;
        for (path, content) in &listing {
            if !self.files.contains_key(path) {
                // A renamed file keeps its last valid version.
                let mut same = (self.files.iter()).filter(|(_, old)| {
                    !old.faults.is_empty()
                        && content.is_ok()
                        && old.content.as_ref() == Some(content)
                });
                let renamed = same.find(|(path, _)| !listing.contains_key(*path));
                let version = renamed
                    .map(|(_, old)| old.version.clone())
                    .unwrap_or_default();
                self.files.insert(
                    path.clone(),
                    File {
                        version,
                        ..File::default()
                    },
                );
            }
        }

        self.files.retain(|path, file| {
            let content = listing.remove(path);
            let is_new = content != file.content;
            let was_losing = file.is_losing();
            if !is_new {
                file.pending = None;
            }
            let is_due = match is_new {
                true => is_first || file.has_settled(now, path, &content),
                false => is_retry && file.depends_on_ca_file(),
            };
            has_changed |= is_due || was_losing != file.is_losing();
            match content {
                Some(content) if is_due => {
                    let ignored = file.apply(path, content);
                    if is_new && !ignored.is_empty() {
                        self.ignored.push((path.clone(), ignored.join(", ")));
                    }
                    true
                }
                Some(_) => true,
                None => is_new && !is_due,
            }
        });
        has_changed
    }

    /// Computes the instances and the faults.
    fn plan(&mut self) {
        let mut checks = Index::default();
        for (path, file) in &self.files {
            (file.version.checks.iter()).for_each(|check| checks.add(path, check));
        }
        let mut plan = Plan {
            files: self,
            checks,
            known: self.wanted.values().map(|(a, b)| (a, b)).collect(),
            wanted: Wanted::new(),
            origins: BTreeMap::new(),
            faults: Vec::from_iter(self.files.values().flat_map(|file| file.faults.clone())),
        };
        // Versions that are about to end or are only kept yield to the others, without a fault.
        for (path, file) in self.files.iter().filter(|(_, file)| !file.is_losing()) {
            (file.version.current.iter()).for_each(|service| plan.add(path, service, true));
        }
        for (path, file) in &self.files {
            let ending = file.version.current.iter().filter(|_| file.is_losing());
            (ending.chain(&file.version.kept)).for_each(|service| plan.add(path, service, false));
        }
        // One that is registered keeps its key.
        let has_key = BTreeSet::from_iter(self.origins.values());
        let (old, new): (Vec<_>, Vec<_>) =
            self.local.iter().partition(|(it, _)| has_key.contains(it));
        for (origin, service) in old.into_iter().chain(new) {
            plan.add(origin, service, true);
        }
        plan.limit();
        plan.judge_host();
        plan.judge_checks();

        let Plan {
            wanted,
            faults,
            origins,
            ..
        } = plan;
        let origins = origins
            .into_iter()
            .filter(|(key, _)| wanted.contains_key(key));
        self.origins = origins
            .map(|(key, (path, _))| (key, path.to_owned()))
            .collect();
        self.wanted = wanted;
        self.faults = faults.into_iter().collect();
        if let Some(skip) = &self.unreadable {
            let message = "cannot read the services directory; its last known services stay";
            let fault = Fault::new(&self.folder, message, &skip.cause, skip.remedy);
            self.faults.insert(fault);
        }
    }

    pub(super) fn wanted(&self) -> &Wanted {
        &self.wanted
    }

    pub(super) fn has_standalone_checks(&self, key: &str) -> bool {
        let mut pairs = self
            .wanted
            .get(key)
            .into_iter()
            .flat_map(|(pairs, _)| pairs);
        pairs.any(|(name, _)| name == standalone::MARK)
    }

    pub(super) fn faults(&self) -> &BTreeSet<Fault> {
        &self.faults
    }

    pub(super) fn versions(&self) -> BTreeMap<String, Version> {
        let files = self.files.iter();
        let filled = files.filter(|(_, file)| file.version != Version::default());
        filled
            .map(|(path, file)| (path.clone(), file.version.clone()))
            .collect()
    }

    /// The paths of the files that cannot be used in full.
    pub(super) fn faulty(&self) -> impl Iterator<Item = &str> {
        let files = self.files.iter().filter(|(_, it)| !it.faults.is_empty());
        let folder = self.unreadable.iter().map(|_| self.folder.as_str());
        files.map(|(path, _)| path.as_str()).chain(folder)
    }

    pub(super) fn is_in_use(&self, path: &str) -> bool {
        (self.files.get(path)).is_some_and(|file| !file.version.is_empty())
    }

    pub(super) fn is_settling(&self) -> bool {
        self.unreadable.is_none() && self.files.values().any(|file| file.pending.is_some())
    }
}

impl File {
    /// Notes that the file differs from the content in effect.
    fn has_settled(&mut self, now: Instant, path: &str, content: &Option<Content>) -> bool {
        if let Some(pending) = self.pending.as_ref().filter(|it| it.content == *content) {
            return now >= pending.due;
        }
        let is_loss = match (&self.content, content) {
            _ if self.version.is_empty() => false,
            (Some(Ok(old)), Some(Ok(new))) if new.len() < old.len() => true,
            (_, Some(Ok(new))) => definition::read(path, new)
                .is_ok_and(|new| self.version.loses_in(&self.version.after(&new))),
            (_, content) => content.is_none(),
        };
        self.pending = Some(Pending {
            content: content.clone(),
            due: now + if is_loss { SETTLE_LOSS } else { SETTLE },
            is_loss,
        });
        false
    }

    /// Puts `content` into effect. Returns its ignored fields.
    fn apply(&mut self, path: &str, content: Content) -> Vec<String> {
        let bytes = content.as_ref().map_err(Skip::clone);
        let read = bytes.and_then(|bytes| definition::read(path, bytes));
        if let (Ok(bytes), Err(_)) = (&content, &read) {
            let ids = standalone::service_ids_in(&machine::text_file::decode(bytes));
            self.version.add_hidden_checks(&ids);
        }
        self.content = Some(content);
        self.pending = None;

        let read = match read {
            Ok(definitions) => definitions,
            Err(skip) => {
                let message = match self.version.services().next() {
                    Some(_) => "skipped a service file; its previous version stays registered",
                    None => "skipped a service file",
                };
                self.faults = vec![Fault::new(path, message, &skip.cause, skip.remedy)];
                return Vec::new();
            }
        };
        self.version = self.version.after(&read);
        let invalid = read.entries.iter().filter_map(|entry| entry.as_ref().err());
        let faults = invalid.take(SERVICES_MAX).map(|entry| {
            let message = if self.version.keeps(entry) {
                "skipped an invalid service; its previous version stays registered"
            } else {
                "skipped an invalid service"
            };
            Fault::new(path, message, &entry.cause, CORRECT)
        });
        let checks = read.checks.iter().zip(&self.version.checks);
        let of_checks = checks.filter_map(|(entry, in_effect)| {
            let message = if in_effect.is_skipped() {
                "skipped an invalid check; its services are served without it, as before the upgrade"
            } else if in_effect.is_valid() {
                "skipped an invalid check; its previous version runs"
            } else {
                "a check is invalid, so its services count as failing"
            };
            Some(Fault::new(path, message, entry.cause.as_ref()?, CORRECT))
        });
        self.faults = faults.chain(of_checks).collect();
        read.ignored
    }

    fn is_losing(&self) -> bool {
        self.pending.as_ref().is_some_and(|pending| pending.is_loss)
    }

    fn depends_on_ca_file(&self) -> bool {
        let Some(Ok(bytes)) = self.content.as_ref().filter(|_| !self.faults.is_empty()) else {
            return false;
        };
        machine::text_file::decode(bytes).contains("cacert")
    }
}

impl Fault {
    fn new(path: &str, message: &'static str, cause: &str, remedy: &'static str) -> Fault {
        Fault {
            path: path.to_owned(),
            message,
            cause: cause.to_owned(),
            remedy,
        }
    }
}

/// The instances and faults of all files together.
struct Plan<'a> {
    files: &'a Files,
    checks: Index<'a>,
    /// The registrations so far. Building one again would read its CA file, which may fail.
    known: BTreeMap<&'a Pairs, &'a Registration>,
    wanted: Wanted,
    /// The file and the service of each key.
    origins: BTreeMap<String, (&'a str, &'a Service)>,
    faults: Vec<Fault>,
}

impl<'a> Plan<'a> {
    fn add(&mut self, path: &'a str, service: &'a Service, reports_duplicate: bool) {
        let location = &self.files.location;
        let name = quoted(service.identity().name.unwrap_or_default());
        let mut fault = |message, cause: &str, remedy| {
            let cause = format!("service {name}: {cause}");
            self.faults.push(Fault::new(path, message, &cause, remedy));
        };
        let Some(host) = (location.address.as_deref()).or((!service.needs_host()).then_some(""))
        else {
            let cause = "it has no address, and no route shows the address of this host";
            let remedy = "check the network, or set --advertise-address";
            return fault(NOT_REGISTERED, cause, remedy);
        };

        let checks = self.checks.of(service);
        let pairs = checks.pairs(service, host);
        let known = self.known.get(&pairs).map(|known| Ok((*known).clone()));
        let is_new = known.is_none();
        let registration = match known.unwrap_or_else(|| checks.registration(service, host)) {
            Ok(registration) => registration,
            Err(why) => {
                let remedy = "check --advertise-address, and the files that the service names";
                return fault(NOT_REGISTERED, &why, remedy);
            }
        };
        let key = (self.files.prefixes).key(&registration.name, &registration.id);
        if let Some((first, _)) = self.origins.get(&key) {
            if reports_duplicate {
                fault(
                    "skipped a service with a duplicate name and ID",
                    &format!("{first} already has the ID {}", quoted(&registration.id)),
                    "remove one of them, or give each its own id",
                );
            }
            return;
        }

        if let Some(cause) = checks.conflict() {
            let message = "the checks of a service conflict, so it counts as failing";
            fault(message, cause, "remove a check");
        }
        // A program does not repeat its report when another check of its service changes.
        if is_new
            && let Some((old_pairs, old)) = self.files.wanted.get(&key)
            && standalone::have_same_reports(old_pairs, &pairs)
            && let (Some(earlier), Some(reports)) = (&old.reports, &registration.reports)
        {
            reports.continue_from(earlier);
        }

        if location.are_members_remote && service.has_stray_loopback() {
            fault(
                "other hosts cannot reach a registered service",
                "it has a loopback address",
                "give only its port; if the address is intended, add `allow-loopback: true`",
            );
        }
        self.origins.insert(key.clone(), (path, service));
        self.wanted.insert(key, (pairs, registration));
    }

    /// Drops the new instances that exceed the limit.
    fn limit(&mut self) {
        let excess = self.wanted.len().saturating_sub(SERVICES_MAX);
        let origins = self.origins.iter().rev();
        let new = origins.filter(|(key, _)| !self.files.wanted.contains_key(*key));
        let cause = format!("the files describe more than {SERVICES_MAX} services");
        for (key, (path, _)) in new.take(excess) {
            self.wanted.remove(key);
            (self.faults).push(Fault::new(path, NOT_REGISTERED, &cause, "remove some"));
        }
    }

    /// Reports the standalone checks whose `service_id` is no service's.
    fn judge_checks(&mut self) {
        let files = self.files;
        let services = files.files.values().flat_map(|it| it.version.services());
        let ids = BTreeSet::from_iter(services.chain(files.local.values()).map(Service::consul_id));
        for (path, file) in files.files.iter().filter(|(_, file)| !file.is_losing()) {
            let valid = file.version.checks.iter().filter(|check| check.is_valid());
            let named = valid.filter_map(|check| check.service.as_deref());
            for id in named.filter(|id| !ids.contains(id)) {
                self.faults.push(Fault::new(
                    path,
                    NO_SERVICE,
                    &format!("no service has the ID {}, which a check names", quoted(id)),
                    "set service_id to the service's id, or to its name if it has none",
                ));
            }
        }
    }

    /// Reports an address of this host that is in use, and probably wrong.
    fn judge_host(&mut self) {
        let location = &self.files.location;
        let user = self.origins.values().find(|(_, it)| it.needs_host());
        if let (Some((path, _)), Some(own), Some(better)) =
            (user, &location.address, location.better)
        {
            self.faults.push(Fault::new(
                path,
                "services have an address that other hosts may not reach",
                &format!(
                    "{own} is the address of the default route, but this host reaches the \
                     cluster from {better}"
                ),
                "set --advertise-address to the right address, or to `auto` for the second one",
            ));
        }
    }
}

#[cfg(test)]
mod tests;
