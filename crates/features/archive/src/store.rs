//! Joins places and keys into the store of a repository.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, sync_channel};
use std::sync::{Arc, Mutex};

use backup::{
    Contents, Inventory, Kind, OBJECT_BYTES, Object, Scope, Store, StoreError, Timeline, Unreadable,
};
use bytes::Bytes;
use contain::Boundary;

use crate::bucket::Bucket;
use crate::credentials::Strictness;
use crate::directory::Directory;
use crate::{Access, Backend, Identity, Location, Recipient, age, lock};

/// Objects that are read at once. Each waits in memory for its turn.
const LANES: usize = 4;
const LISTING_OBJECTS: (u64, u64) = (4_096, 1 << 20);

/// A repository. Cheap to clone.
#[derive(Clone)]
pub struct Archive(Arc<Shared>);

/// The objects of all copies together, and of each one.
pub struct Listing {
    pub all: Inventory,
    /// Each has only one place. An error is the reason why that can't be listed.
    pub copies: Vec<(Archive, Result<Inventory, String>)>,
}

struct Shared {
    /// Copies of one repository. The first is written.
    backends: Vec<(Location, Arc<dyn Backend>)>,
    recipients: Vec<Recipient>,
    identities: Arc<[Identity]>,
    boundary: Boundary,
    /// See [`Inventory::collect`].
    objects_max: AtomicUsize,
    /// See [`Archive::keep_readable`].
    passing: Mutex<Option<Arc<Identity>>>,
    /// Numbers of the places that the last listing has left out.
    unreachable: Mutex<Vec<usize>>,
    /// By number of the place, its first failure that another one has made up for.
    bypassed: Mutex<BTreeMap<usize, String>>,
}

impl Archive {
    /// For a member. With recipients, it encrypts. Makes no request.
    ///
    /// # Errors
    /// The credentials are missing or can't be used.
    pub fn writer(
        location: Location,
        access: &Access,
        recipients: Vec<Recipient>,
    ) -> Result<Archive, String> {
        Archive::open(
            vec![location],
            access,
            Some(recipients),
            Vec::new(),
            Strictness::Strict,
        )
    }

    /// For a member that must start although [`Archive::writer`] has failed. It ignores harmless
    /// settings. With any other mistake, each request fails without being sent.
    ///
    /// # Errors
    /// The URL is invalid, or the system lacks resources.
    pub fn lenient_writer(
        location: Location,
        access: &Access,
        recipients: Vec<Recipient>,
    ) -> Result<Archive, String> {
        Archive::open(
            vec![location],
            access,
            Some(recipients),
            Vec::new(),
            Strictness::Lenient,
        )
    }

    /// Returns a warning about an accepted setting, if there is one.
    ///
    /// # Errors
    /// The reason that an [`Archive::lenient_writer`] sends no requests.
    pub fn check_settings(&self) -> Result<Option<&'static str>, String> {
        let mut warning = None;
        for (_, backend) in &self.0.backends {
            warning = warning.or(backend.check_settings()?);
        }
        Ok(warning)
    }

    /// For a tool. An object is read from the first of the copies that has it whole. Makes no request.
    ///
    /// # Errors
    /// As [`Archive::writer`].
    pub fn reader(
        copies: Vec<Location>,
        access: &Access,
        identities: Vec<Identity>,
    ) -> Result<Archive, String> {
        Archive::open(copies, access, None, identities, Strictness::Strict)
    }

    fn open(
        locations: Vec<Location>,
        access: &Access,
        recipients: Option<Vec<Recipient>>,
        identities: Vec<Identity>,
        strictness: Strictness,
    ) -> Result<Archive, String> {
        let boundary = Boundary::new("backups");
        let open = |location: Location| {
            let backend: Arc<dyn Backend> = match &location {
                Location::Directory(root) => {
                    Arc::new(Directory::new(root.clone(), recipients.is_some()))
                }
                Location::Bucket {
                    cloud,
                    name,
                    prefix,
                } => {
                    let bucket = Bucket::open(
                        *cloud,
                        name,
                        prefix,
                        access,
                        &boundary,
                        recipients.is_some(),
                        strictness,
                    );
                    Arc::new(bucket.map_err(|why| format!("{location}: {why}"))?)
                }
            };
            Ok((location, backend))
        };
        let backends = locations
            .into_iter()
            .map(open)
            .collect::<Result<_, String>>()?;
        let recipients = recipients.unwrap_or_default();
        Ok(Archive::of(
            backends,
            recipients,
            identities.into(),
            boundary,
        ))
    }

    fn of(
        backends: Vec<(Location, Arc<dyn Backend>)>,
        recipients: Vec<Recipient>,
        identities: Arc<[Identity]>,
        boundary: Boundary,
    ) -> Archive {
        Archive(Arc::new(Shared {
            backends,
            recipients,
            identities,
            boundary,
            objects_max: objects_max(machine::memory::limit()).into(),
            passing: Mutex::default(),
            unreachable: Mutex::default(),
            bypassed: Mutex::default(),
        }))
    }

    /// Sizes listings for this memory limit, instead of the machine's.
    pub fn set_memory_limit(&self, bytes: u64) {
        (self.0.objects_max).store(objects_max(bytes), Ordering::Relaxed);
    }

    /// Contains the panics of backups. Those of a request become its error.
    #[must_use]
    pub fn boundary(&self) -> &Boundary {
        &self.0.boundary
    }

    /// The place that is written.
    #[must_use]
    pub fn location(&self) -> &Location {
        &self.0.backends[0].0
    }

    #[must_use]
    pub fn encrypts(&self) -> bool {
        !self.0.recipients.is_empty()
    }

    /// See [`backup::Options::recipients`].
    #[must_use]
    pub fn recipients_sum(&self) -> u32 {
        let mut keys: Vec<_> = self.0.recipients.iter().map(|key| key.0).collect();
        keys.sort_unstable();
        keys.dedup();
        crc32c::crc32c(keys.as_flattened())
    }

    /// While it is on, full backups are also encrypted to a new in-memory key, so that a member
    /// can prove them.
    pub fn keep_readable(&self, is_on: bool) {
        let is_needed = is_on && self.encrypts();
        *lock(&self.0.passing) = is_needed.then(|| Arc::new(Identity::generate()));
    }

    /// For each copy, the first failed read that another copy has made up for.
    #[must_use]
    pub fn bypassed(&self) -> Vec<String> {
        lock(&self.0.bypassed).values().cloned().collect()
    }

    /// Lists each copy. Later reads leave out those that have failed.
    ///
    /// # Errors
    /// All have failed.
    pub fn listing(&self, scope: Scope) -> Result<Listing, String> {
        let (mut all, mut copies) = (Inventory::default(), Vec::new());
        let (mut unreachable, mut reasons) = (Vec::new(), Vec::new());
        for (number, copy) in self.0.backends.iter().enumerate() {
            let listed = self.0.list(copy, scope).map_err(String::from);
            match &listed {
                Ok(inventory) => all.merge(inventory),
                Err(why) => {
                    unreachable.push(number);
                    reasons.push(why.clone());
                }
            }
            let (identities, boundary) = (self.0.identities.clone(), self.0.boundary.clone());
            let alone = Archive::of(vec![copy.clone()], Vec::new(), identities, boundary);
            copies.push((alone, listed));
        }
        if reasons.len() == copies.len() {
            return Err(reasons.join("\n"));
        }
        *lock(&self.0.unreachable) = unreachable;
        Ok(Listing { all, copies })
    }
}

fn objects_max(memory_limit: u64) -> usize {
    let objects = machine::shares::Share::BackupListing.of(memory_limit) / OBJECT_BYTES;
    objects.clamp(LISTING_OBJECTS.0, LISTING_OBJECTS.1) as usize
}

impl Shared {
    /// A listing that shows corruption is repeated, because it may have raced with a cleanup.
    fn list(
        &self,
        (location, backend): &(Location, Arc<dyn Backend>),
        scope: Scope,
    ) -> Result<Inventory, StoreError> {
        let objects_max = self.objects_max.load(Ordering::Relaxed);
        let once = || {
            let listed = Inventory::collect(objects_max, scope, |visit| backend.list(visit));
            listed.map_err(|why| why.context(format!("cannot list {location}")))
        };
        let sound = Some(once()?).filter(Inventory::is_intact);
        sound.map_or_else(once, Ok)
    }

    fn stored(&self, object: &Object) -> Result<Bytes, Unreadable> {
        let mut numbers: Vec<usize> = (0..self.backends.len()).collect();
        numbers.retain(|number| !lock(&self.unreachable).contains(number));
        // A copy that has failed is asked last, because it may hang.
        let bypassed = lock(&self.bypassed);
        numbers.sort_by_key(|number| bypassed.contains_key(number));
        drop(bypassed);
        let (mut failure, mut failures) = (Unreadable::Missing, Vec::new());
        for number in numbers {
            let (location, backend) = &self.backends[number];
            match backend.get(&object.to_string(), object.size) {
                Ok(None) => {}
                Ok(Some(stored)) => {
                    let Err(why) = object.check(&stored) else {
                        for (number, why) in failures {
                            lock(&self.bypassed).entry(number).or_insert(why);
                        }
                        return Ok(stored);
                    };
                    failures.push((number, format!("{location}: {object} is corrupt: {why}")));
                    failure = Unreadable::Corrupt(why);
                }
                Err(why) => {
                    let why = why.context(format!("{location}: {object} can't be read"));
                    failures.push((number, why.to_string()));
                    failure = Unreadable::Store(why);
                }
            }
        }
        Err(failure)
    }

    fn content(&self, object: &Object) -> Result<Bytes, Unreadable> {
        let stored = self.stored(object)?;
        if !object.is_encrypted {
            return Ok(stored);
        }
        let passing = lock(&self.passing).clone();
        age::decrypt(&stored, self.identities.iter().chain(passing.as_deref())).map(Bytes::from)
    }
}

impl Store for Archive {
    fn check_access(&self) -> Result<(), StoreError> {
        let (location, backend) = &self.0.backends[0];
        let checked = backend.check_access();
        checked.map_err(|why| why.context(format!("cannot use {location}")))
    }

    fn list_scope(&self, scope: Scope) -> Result<Inventory, StoreError> {
        match &self.0.backends[..] {
            [only] => self.0.list(only, scope),
            _ => Ok(self.listing(scope).map_err(StoreError::other)?.all),
        }
    }

    fn read(&self, objects: Vec<Object>) -> Contents<'_> {
        let lane = |first| -> Option<Receiver<_>> {
            let own: Vec<Object> = objects.iter().skip(first).step_by(LANES).copied().collect();
            let (shared, (sender, receiver)) = (self.0.clone(), sync_channel(0));
            let body = move || {
                shared.boundary.adopt_thread();
                own.iter().try_for_each(|o| sender.send(shared.content(o)))
            };
            let thread = std::thread::Builder::new().name("backup-read".into());
            thread.spawn(body).ok().map(|_| receiver)
        };
        let lanes: Vec<_> = (0..LANES.min(objects.len())).map(lane).collect();
        Box::new((0..objects.len()).map(move |number| {
            let read = lanes[number % LANES]
                .as_ref()
                .and_then(|lane| lane.recv().ok());
            read.unwrap_or_else(|| {
                Err(Unreadable::Store(StoreError::other(
                    "the reader thread failed",
                )))
            })
        }))
    }

    fn contains(&self, object: &Object) -> Result<bool, StoreError> {
        let (location, backend) = &self.0.backends[0];
        let found = backend
            .get(&object.to_string(), 0)
            .map(|start| start.is_some());
        found.map_err(|why| why.context(format!("cannot use {location}")))
    }

    fn put(
        &self,
        timeline: Timeline,
        kind: Kind,
        mut content: Bytes,
    ) -> Result<Object, StoreError> {
        if self.encrypts() {
            let is_full_backup = matches!(kind, Kind::FullBackup { .. } | Kind::Part { .. });
            let passing = lock(&self.0.passing).as_ref().map(|key| key.recipient);
            let mut recipients = self.0.recipients.clone();
            recipients.extend(passing.filter(|_| is_full_backup));
            content = age::encrypt(&content, &recipients).into();
        }
        let object = Object::of(timeline, kind, &content, self.encrypts());
        let (location, backend) = &self.0.backends[0];
        let put = backend.put(&object.to_string(), content).map(|()| object);
        put.map_err(|why| why.context(format!("cannot write to {location}")))
    }

    fn remove(&self, object: &Object) -> Result<(), StoreError> {
        let (location, backend) = &self.0.backends[0];
        let removed = backend.remove(&object.to_string());
        removed.map_err(|why| why.context(format!("cannot delete old objects from {location}")))
    }
}
