//! Checks the services that the files of a folder describe, and follows changes of the files.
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
use futures_util::future::{AbortHandle, abortable};
use futures_util::stream::FuturesUnordered;
use serde_json::Value;
use tokio::sync::watch;

use super::{consul, json};
use crate::layout::Prefixes;
use crate::metrics::Counters;
use crate::register::{Instances, Registration, check_forever};

const READ_EVERY: Duration = Duration::from_secs(1);
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Reads the documents in a file of YAML or JSON, given its name and its bytes. Scalars become texts.
pub type ReadDocuments = fn(&str, &[u8]) -> Result<Vec<Value>, String>;

/// The keys and values of one service.
pub(super) type Pairs = Vec<(String, String)>;
/// The bytes of each file, or why it is not read.
type Contents = BTreeMap<PathBuf, Result<Vec<u8>, String>>;

/// Keeps `instances` equal to the files and the results of their checks.
pub(super) async fn follow(
    instances: &watch::Sender<Instances>,
    counters: &Counters,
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
    let mut running = BTreeMap::<String, (Pairs, AbortHandle)>::new();
    let mut checks = FuturesUnordered::new();
    let mut ticks = tokio::time::interval(READ_EVERY);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some(_) = checks.next() => continue,
            _ = ticks.tick() => {}
        }
        if !files.update(folder, own_host) {
            continue;
        }

        // An edited instance stays as it is until its new checks have a result.
        let wanted = files.by_key(prefixes);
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
        for (key, (pairs, registration)) in wanted {
            running.entry(key).or_insert_with_key(|key| {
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
