//! Registers the services that the files of a folder describe, and follows changes of the files.
//!
//! A file has one service or a list of them, with the flags of `service register` as keys, or
//! Consul's service definitions. A file with a mistake spoils only itself, and what it had registered
//! before stays.

use std::cell::OnceCell;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use serde_json::Value;
use tokio::sync::oneshot;

use super::{consul, json};
use crate::follow::Source;
use crate::layout::Prefixes;
use crate::register::{Registrar, Registration};

const READ_EVERY: Duration = Duration::from_secs(1);
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads the documents in a file of YAML or JSON, given its name and its bytes. Scalars become texts.
pub type ReadDocuments = fn(&str, &[u8]) -> Result<Vec<Value>, String>;

/// The keys and values of one service.
pub(super) type Pairs = Vec<(String, String)>;
/// The bytes of each file, or why it is not read.
type Contents = BTreeMap<PathBuf, Result<Vec<u8>, String>>;

/// Ways to end a registration.
enum End {
    Removed,
    /// Another one takes over the key.
    Replaced,
}

pub(super) async fn register(
    source: &Source,
    prefixes: &Prefixes,
    folder: &Path,
    read: ReadDocuments,
    own_host: &dyn Fn() -> Option<String>,
) -> Infallible {
    let mut files = Files {
        read,
        host: OnceCell::new(),
        contents: Contents::new(),
        services: BTreeMap::new(),
    };
    let mut running = BTreeMap::<String, (Pairs, Registration, oneshot::Sender<End>)>::new();
    let mut tasks = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(READ_EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some(()) = tasks.next() => continue,
            _ = ticks.tick() => {}
        }
        if !files.update(folder, own_host) {
            continue;
        }
        let wanted = files.by_key(prefixes);
        let mut replaced = BTreeMap::new();
        for (key, (pairs, previous, end)) in std::mem::take(&mut running) {
            match wanted.get(&key) {
                Some((same, _)) if *same == pairs => {
                    _ = running.insert(key, (pairs, previous, end))
                }
                Some(_) => {
                    _ = end.send(End::Replaced);
                    replaced.insert(key, previous);
                }
                None => _ = end.send(End::Removed),
            }
        }
        for (key, (pairs, registration)) in wanted {
            running.entry(key).or_insert_with_key(|key| {
                let (end, ended) = oneshot::channel();
                let registrar = Registrar::new(source, prefixes, registration.clone())
                    .replacing(replaced.remove(key));
                tasks.push(async move {
                    tokio::select! {
                        never = registrar.run() => match never {},
                        end = ended => if let Ok(End::Removed) = end {
                            registrar.end().await;
                        },
                    }
                });
                (pairs.clone(), registration.clone(), end)
            });
        }
    }
}

struct Files {
    read: ReadDocuments,
    /// This host's address, once a file has needed it.
    host: OnceCell<Option<String>>,
    contents: Contents,
    /// The last valid content of each file.
    services: BTreeMap<PathBuf, Vec<(Pairs, Registration)>>,
}

impl Files {
    /// Reads the folder. Returns whether anything differs from the last time.
    fn update(&mut self, folder: &Path, own_host: &dyn Fn() -> Option<String>) -> bool {
        let contents = contents_of(folder).unwrap_or_else(|why| {
            let mut contents = self.contents.clone();
            contents.insert(folder.to_owned(), Err(why.to_string()));
            contents
        });
        // The network may come up after the agent.
        if self.host.get().is_some_and(|host| *host != own_host()) {
            self.host.take();
            self.contents.clear();
        } else if contents == self.contents {
            return false;
        }
        self.services.retain(|path, _| contents.contains_key(path));
        for (path, content) in &contents {
            if self.contents.get(path) == Some(content) {
                continue;
            }
            let file = path.display().to_string();
            let documents = content.clone().and_then(|bytes| {
                (self.read)(&file, &bytes)
                    .or_else(|why| json::read(&bytes).map(|one| vec![one]).ok_or(why))
            });
            let host = || self.host.get_or_init(own_host).clone();
            match documents.and_then(|documents| services_in(&file, &documents, &host)) {
                Ok(services) => _ = self.services.insert(path.clone(), services),
                Err(reason) if self.services.contains_key(path) => {
                    tracing::warn!(
                        file,
                        reason,
                        "skipped a service file; its previous version stays registered"
                    );
                }
                Err(reason) => tracing::warn!(file, reason, "skipped a service file"),
            }
        }
        self.contents = contents;
        true
    }

    fn by_key(&self, prefixes: &Prefixes) -> BTreeMap<String, &(Pairs, Registration)> {
        let (mut wanted, mut twice) = (BTreeMap::new(), BTreeSet::new());
        for (path, services) in &self.services {
            for service @ (_, Registration { name, id, .. }) in services {
                match wanted.entry(prefixes.key(name, id)) {
                    Entry::Vacant(free) => _ = free.insert(service),
                    Entry::Occupied(taken) => {
                        _ = twice.insert((path.display().to_string(), taken.key().clone()))
                    }
                }
            }
        }
        for (file, key) in twice {
            tracing::warn!(file, key, "skipped a service with a duplicate name and ID");
        }
        wanted
    }
}

fn contents_of(folder: &Path) -> io::Result<Contents> {
    let mut contents = Contents::new();
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        let name = path
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .to_ascii_lowercase();
        // Those of editors and of Kubernetes' volumes.
        if name.starts_with(['.', '#']) || name.ends_with('~') || !path.is_file() {
            continue;
        }
        let content = match name.rsplit_once('.') {
            Some((_, "yaml" | "yml" | "json")) => read_file(&path).map_err(|why| why.to_string()),
            _ => Err("its name does not end in .yaml, .yml or .json".to_owned()),
        };
        contents.insert(path, content);
    }
    Ok(contents)
}

fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)?
        .take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    match bytes.len() as u64 {
        // An editor empties a file before it writes it.
        0 => Err(io::Error::other("it is empty")),
        1..=FILE_BYTES_MAX => Ok(bytes),
        _ => Err(io::Error::other("it is larger than 1 MiB")),
    }
}

fn services_in(
    file: &str,
    documents: &[Value],
    own_host: &dyn Fn() -> Option<String>,
) -> Result<Vec<(Pairs, Registration)>, String> {
    let services = documents.iter().flat_map(|document| match document {
        Value::Array(services) => &services[..],
        Value::Null => &[],
        service => std::slice::from_ref(service),
    });
    let mut all = Vec::new();
    for service in services {
        if !consul::is_definition(service) {
            all.push(pairs_of(service));
            continue;
        }
        let translation = consul::translate(service, own_host)?;
        if !translation.ignored.is_empty() {
            let fields = translation.ignored.join(", ");
            tracing::warn!(
                file,
                fields,
                "ignored unsupported fields in a Consul service definition"
            );
        }
        all.extend(translation.services.into_iter().map(Ok));
    }
    let services = (1..).zip(all).map(|(number, pairs)| {
        let read = pairs.and_then(|pairs| Ok((pairs.clone(), Registration::new(&pairs)?)));
        read.map_err(|why| format!("service {number}: {why}"))
    });
    services.collect()
}

fn pairs_of(service: &Value) -> Result<Pairs, String> {
    let fields = service
        .as_object()
        .ok_or("expected `name: NAME` and `address: HOST:PORT`")?;
    let mut pairs = Pairs::new();
    for (name, value) in fields {
        let name = name.to_ascii_lowercase().replace('_', "-");
        let name = match name.as_str() {
            "tags" => "tag",
            "checks" => "check",
            "metadata" => "meta",
            name => name,
        };
        let text = |value: &Value| {
            let wrong = || {
                format!(
                    "{} must be a string or a list of strings",
                    crate::names::quoted(name)
                )
            };
            value.as_str().map(str::to_owned).ok_or_else(wrong)
        };
        let values: Result<Vec<_>, _> = match value {
            Value::Null => continue,
            Value::Array(values) => values.iter().map(text).collect(),
            Value::Object(values) if name == "meta" => values
                .iter()
                .map(|(name, value)| Ok(format!("{name}={}", text(value)?)))
                .collect(),
            value => text(value).map(|text| vec![text]),
        };
        pairs.extend(values?.into_iter().map(|value| (name.to_owned(), value)));
    }
    Ok(pairs)
}
