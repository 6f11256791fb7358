//! Reads all keys below a prefix, a page at a time, for a search and for the sizes of folders.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::{Duration, Instant};

use bytes::Bytes;
use client::Client;
use client::pages::{PageSize, Pages};
use futures_util::{Stream, TryStreamExt as _, stream};
use memchr::memmem::Finder;
use proto::etcdserverpb::RangeRequest;
use proto::mvccpb::KeyValue;
use serde_json::{Value, json};
use transport::grpc::status::Status;

use super::{PAGE_BYTES, Query, base64};

const PAGE: PageSize = PageSize::interactive(PAGE_BYTES);
/// A search ends with the page that brings it to so many hits.
const HITS_MAX: usize = 1_000;
/// Bytes of a value on each side of a hit.
const EXCERPT_BYTES: usize = 40;
/// Further folders are counted together, and so are those with longer names.
const FOLDERS_MAX: usize = 1_000;
const FOLDER_BYTES_MAX: usize = 1 << 10;
/// Time after which a line reports the progress, and shows whether the client is still there.
const REPORT_EVERY: Duration = Duration::from_millis(100);

pub(super) type Items = Pin<Box<dyn Stream<Item = Result<Value, Status>>>>;

/// The results of a scan.
trait Collector {
    /// Returns whether it wants more.
    fn add(&mut self, pairs: &[KeyValue]) -> bool;
    /// The fields of the next line.
    fn report(&mut self, is_last: bool) -> Value;
}

struct Scan<R, C> {
    client: R,
    collector: C,
    pages: Pages,
    total: Option<i64>,
    scanned: usize,
}

impl<R: Client + 'static, C: Collector + 'static> Scan<R, C> {
    fn items(client: R, collector: C, request: RangeRequest) -> Items {
        let scan = Scan {
            client,
            collector,
            pages: Pages::new(request, PAGE),
            total: None,
            scanned: 0,
        };
        Box::pin(stream::try_unfold(Some(scan), async |scan| {
            let Some(mut scan) = scan else {
                return Ok(None);
            };
            let (line, is_last) = scan.line().await?;
            Ok(Some((line, (!is_last).then_some(scan))))
        }))
    }

    async fn line(&mut self) -> Result<(Value, bool), Status> {
        if self.total.is_none() {
            let count = RangeRequest {
                count_only: true,
                ..self.pages.request.clone()
            };
            self.total = Some(self.client.call(&count).await?.count);
        }
        let reported = Instant::now();
        loop {
            let begun = Instant::now();
            let page = self.pages.next(&self.client).await?;
            self.scanned += page.kvs.len();
            let wants_more = self.collector.add(&page.kvs);
            let has_more = self.pages.has_more;
            let is_last = !has_more || !wants_more;
            drop(page);
            // Other clients get the thread at least half of the time.
            tokio::time::sleep(begun.elapsed()).await;
            if is_last || reported.elapsed() > REPORT_EVERY {
                let mut line = self.collector.report(is_last);
                line["scanned"] = self.scanned.into();
                line["total"] = self.total.into();
                line["end"] = is_last.into();
                line["next"] = (is_last && has_more)
                    .then(|| base64(&self.pages.request.key))
                    .into();
                return Ok((line, is_last));
            }
        }
    }
}

struct Search {
    finder: Finder<'static>,
    lowered: Vec<u8>,
    hits: Vec<Value>,
    count: usize,
    bytes: usize,
}

pub(super) fn search(client: impl Client + 'static, query: &Query) -> Items {
    let search = Search {
        finder: Finder::new(&query.text.to_ascii_lowercase()).into_owned(),
        lowered: Vec::new(),
        hits: Vec::new(),
        count: 0,
        bytes: 0,
    };
    let request = RangeRequest {
        keys_only: !query.in_values,
        ..query.range()
    };
    Scan::items(client, search, request)
}

impl Search {
    fn find(&mut self, text: &[u8]) -> Option<usize> {
        self.lowered.clear();
        self.lowered.extend(text.iter().map(u8::to_ascii_lowercase));
        self.finder.find(&self.lowered)
    }
}

impl Collector for Search {
    fn add(&mut self, pairs: &[KeyValue]) -> bool {
        for pair in pairs {
            let excerpt = self.find(&pair.value).map(|at| {
                let end = at + self.finder.needle().len().min(EXCERPT_BYTES) + EXCERPT_BYTES;
                base64(&pair.value[at.saturating_sub(EXCERPT_BYTES)..end.min(pair.value.len())])
            });
            if excerpt.is_some() || self.find(&pair.key).is_some() {
                self.hits
                    .push(json!({ "key": base64(&pair.key), "excerpt": excerpt }));
                self.count += 1;
                self.bytes += pair.key.len();
            }
        }
        self.count < HITS_MAX && self.bytes < 4 * PAGE_BYTES
    }

    fn report(&mut self, _: bool) -> Value {
        json!({ "hits": std::mem::take(&mut self.hits) })
    }
}

/// The sizes of the folders below a prefix.
pub struct Usage {
    query: Query,
    /// Keys outside of these folders count for the prefix.
    folders: BTreeMap<Vec<u8>, Folder>,
    has_history: bool,
}

#[derive(Default)]
struct Folder {
    keys: u64,
    bytes: u64,
    writes: u64,
    history_bytes: u64,
}

pub(super) fn usage(
    client: impl Client + 'static,
    query: &Query,
    with_history: impl AsyncFnOnce(Usage) -> Result<Usage, Status> + 'static,
) -> Items {
    let usage = Usage {
        query: query.clone(),
        folders: BTreeMap::new(),
        has_history: false,
    };
    let range = query.range();
    let begin = async move {
        // Checks the permission for the history, too.
        let count = RangeRequest {
            count_only: true,
            ..range.clone()
        };
        client.call(&count).await?;
        Ok::<_, Status>(Scan::items(client, with_history(usage).await?, range))
    };
    Box::pin(stream::once(begin).try_flatten())
}

impl Usage {
    /// Returns the prefix of the keys for [`Usage::add_history`].
    pub fn begin_history(&mut self) -> Bytes {
        self.has_history = true;
        self.query.prefix.clone()
    }

    pub fn add_history(&mut self, key: &[u8], bytes: u64) {
        if bytes > 0 && *key >= self.query.from {
            self.folder(key).history_bytes += bytes;
        }
    }

    fn folder(&mut self, key: &[u8]) -> &mut Folder {
        let Usage { query, folders, .. } = self;
        // A name has at least one byte: most keys begin with the separator.
        let folder = query.folder_of(key, query.prefix.len() + 1);
        let has_room = |folder: &&[u8]| {
            folders.len() < FOLDERS_MAX && folder.len() <= FOLDER_BYTES_MAX
                || folders.contains_key(*folder)
        };
        let folder = folder.filter(has_room).unwrap_or(&query.prefix);
        folders.entry(folder.to_vec()).or_default()
    }
}

impl Collector for Usage {
    fn add(&mut self, pairs: &[KeyValue]) -> bool {
        for pair in pairs {
            let folder = self.folder(&pair.key);
            folder.keys += 1;
            folder.bytes += (pair.key.len() + pair.value.len()) as u64;
            folder.writes += pair.version.cast_unsigned();
        }
        true
    }

    fn report(&mut self, is_last: bool) -> Value {
        let row = |(name, folder): (&Vec<u8>, &Folder)| {
            let mut row = json!({
                "folder": base64(name),
                "keys": folder.keys,
                "bytes": folder.bytes,
                "writes": folder.writes,
            });
            if self.has_history {
                row["historyBytes"] = folder.history_bytes.into();
            }
            row
        };
        let folders = self.folders.iter().filter(|_| is_last);
        json!({ "folders": folders.map(row).collect::<Vec<_>>() })
    }
}
