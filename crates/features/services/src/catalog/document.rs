//! Writes a response with any number of instances, in slices that keep no other task waiting.
//!
//! Each service is listed as it was at one moment. The services of one response may be of different moments.

use std::cell::Ref;
use std::rc::Rc;

use bytes::Bytes;
use serde::Serialize;

use super::{Refusal, unknown};
use crate::directory::{Directory, Entry, Unknown};

/// The instances of one slice, which takes about 50 microseconds.
const SLICE: usize = 100;

/// The form of one response.
pub(super) trait Document {
    /// The lowercase names of its services. `None`: it has all.
    fn services(&self) -> Option<&[String]>;

    fn is_wanted(&self, _entry: &Entry) -> bool {
        true
    }

    /// Whether a list of all services fails if it is empty, and the directory may lack instances.
    fn needs_instance(&self) -> bool {
        true
    }

    fn begin(&mut self, _directory: &Directory, out: &mut Vec<u8>) {
        out.push(b'[');
    }

    fn item(&mut self, item: &Item, out: &mut Vec<u8>);

    /// # Errors
    /// It would claim an absence without evidence.
    fn end(&mut self, _directory: &Directory, out: &mut Vec<u8>) -> Result<(), Unknown> {
        out.push(b']');
        Ok(())
    }
}

pub(super) struct Item {
    pub entry: Rc<Entry>,
    pub is_unconfirmed: bool,
}

/// A complete response.
#[derive(Clone)]
pub(super) struct Written {
    pub body: Bytes,
    /// The directory's index at its beginning.
    pub version: u64,
    /// The index of its first service, or of all.
    pub index: u64,
    /// The reason why it may lack instances.
    pub doubt: Option<Unknown>,
}

/// Appends an element to a list of JSON.
pub(super) fn push_element(out: &mut Vec<u8>, element: &impl Serialize) {
    if out.last() != Some(&b'[') {
        out.push(b',');
    }
    push_json(out, element);
}

pub(super) fn push_json(out: &mut Vec<u8>, value: &impl Serialize) {
    serde_json::to_writer(out, value).expect("all keys of maps are texts");
}

/// Whether a document fits into one slice.
pub(super) fn is_small(document: &dyn Document, directory: &Directory) -> bool {
    let count = |names: &[String]| {
        let entries = names.iter().flat_map(|name| directory.entries_of(name));
        names.len() + entries.take(SLICE).count()
    };
    document
        .services()
        .is_some_and(|names| count(names) < SLICE)
}

/// Awaits `pause` between two slices.
pub(super) async fn write<'a>(
    document: &mut dyn Document,
    directory: impl Fn() -> Result<Ref<'a, Directory>, Refusal>,
    pause: impl AsyncFn(),
) -> Result<Written, Refusal> {
    let mut out = Vec::new();
    let own = document.services().map(<[_]>::to_vec);
    let first = own.as_ref().and_then(|names| names.first());
    let (names, version, index) = {
        let directory = directory()?;
        document.begin(&directory, &mut out);
        let names: Vec<Rc<str>> = match &own {
            Some(names) => names.iter().map(|name| name.as_str().into()).collect(),
            None => directory.shared_names().cloned().collect(),
        };
        let index = first.map_or(directory.index(), |name| directory.index_of(name));
        (names, directory.index(), index)
    };

    let (mut work, mut is_empty) = (0, true);
    for name in &names {
        let items = {
            let directory = directory()?;
            let is_wanted = |entry: &Entry| {
                work += 1;
                document.is_wanted(entry)
            };
            let entries = match own {
                Some(_) => directory.find(name, is_wanted).map_err(unknown)?,
                None => directory.kept(name, is_wanted),
            };
            Vec::from_iter(entries.into_iter().map(|entry| Item {
                is_unconfirmed: directory.is_unconfirmed(&entry.key),
                entry: entry.clone(),
            }))
        };
        is_empty &= items.is_empty();
        work -= items.len();
        for slice in items.chunks(SLICE).chain([&[][..]]) {
            slice.iter().for_each(|item| document.item(item, &mut out));
            work += slice.len();
            if work >= SLICE {
                work = 0;
                pause().await;
            }
        }
    }

    let directory = directory()?;
    let doubt = directory.doubt(first.map(String::as_str));
    if let Some(why) = doubt.filter(|_| is_empty && own.is_none() && document.needs_instance()) {
        return Err(unknown(why));
    }
    document.end(&directory, &mut out).map_err(unknown)?;
    out.shrink_to_fit();
    Ok(Written {
        body: out.into(),
        version,
        index,
        doubt,
    })
}
