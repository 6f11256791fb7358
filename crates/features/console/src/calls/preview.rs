//! The plans of `keys import` and `backup undo`, with their values, for the page to show.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use client::Client;
use keys::error::Error;
use keys::files::{self, Comparison, Import, ImportOptions, Placement, Snapshot, Source};
use keys::plan::{self, Plan};
use keys::undo::{self, Difference, Moment, Span, Undo};
use proto::mvccpb::KeyValue;
use serde::{Deserialize, Serialize};
use transport::grpc::status::Status;

use super::change::{Base64, Change, Mode, Skipped, Version, status};
use super::stand_in::{Given, with_reader};
use super::{Request, Turn, invalid, off_thread, parse, to_json};

/// The memory of a row, or of an object in a request, besides its key and values.
const ROW_BYTES: usize = 256;

#[derive(Serialize)]
struct Preview {
    changes: Vec<Change>,
    skipped: Vec<Skipped>,
    #[serde(with = "Mode")]
    mode: plan::Mode,
    unchanged: u64,
    /// Keys that the file lacks, and that stay.
    kept: u64,
    warnings: Vec<String>,
    /// The reason that the changes are probably a mistake. `force` overrides it.
    refusal: Option<String>,
    /// The bytes that further rows may take.
    #[serde(skip)]
    room: usize,
}

impl Preview {
    fn new(bytes_max: usize) -> Preview {
        Preview {
            changes: Vec::new(),
            skipped: Vec::new(),
            mode: plan::Mode::SkipRejected,
            unchanged: 0,
            kept: 0,
            warnings: Vec::new(),
            refusal: None,
            room: bytes_max,
        }
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), Error> {
        let room = self.room.checked_sub(ROW_BYTES + bytes);
        self.room = room.ok_or(Error::TooLarge)?;
        Ok(())
    }

    fn add(&mut self, change: &plan::Change, stored: Option<&KeyValue>) -> Result<(), Error> {
        let values = [change.value.as_ref(), stored.map(|stored| &stored.value)];
        self.reserve(
            change.key.len() + values.into_iter().flatten().map(Bytes::len).sum::<usize>(),
        )?;
        self.changes.push(Change::new(change, stored));
        Ok(())
    }

    fn skip(&mut self, key: &[u8], reason: &'static str) -> Result<(), Error> {
        self.reserve(key.len())?;
        self.skipped.push(Skipped::new(key, reason));
        Ok(())
    }
}

fn parse_within<T: serde::de::DeserializeOwned>(
    body: Bytes,
    bytes_max: usize,
) -> Result<T, Status> {
    if super::count_objects(&body) > bytes_max / ROW_BYTES {
        return Err(status(Error::TooLarge));
    }
    parse(&body)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ImportRequest {
    /// The name of the file, whose extension selects the format.
    name: String,
    content: Base64,
    prefix: Base64,
    strip: Option<Base64>,
    #[serde(default)]
    prune: bool,
    #[serde(default)]
    force: bool,
    /// Stands for the cluster's keys.
    stored: Option<Vec<Version>>,
}

pub(super) async fn import(
    client: &impl Client,
    request: &Request<'_>,
    body: Bytes,
    turn: Turn,
) -> Result<String, Status> {
    let bytes_max = request.bytes_max;
    let (mut preview, plan, turn) = with_reader(client, request, async move |reader| {
        let mut asked: ImportRequest = parse_within(body, bytes_max)?;
        if asked.prune && asked.prefix.0.is_empty() {
            return Err(invalid("to delete keys, import into a prefix"));
        }
        // The v2 API has no transactions, so its keys need no plan to choose a mode.
        if let Some(stored) = asked.stored.take() {
            let preview = plan_import(&Given::new(stored), asked, bytes_max, None).await;
            return Ok((preview.map_err(status)?, None, turn));
        }

        let mut plan = Plan::new(None).map_err(status)?;
        let preview = plan_import(&reader, asked, bytes_max, Some(&mut plan)).await;
        Ok((preview.map_err(status)?, Some(plan), turn))
    })
    .await?;

    if let Some(mut plan) = plan.filter(|plan| plan.count() > 0 && preview.refusal.is_none()) {
        preview.mode = plan
            .choose_mode(client, &mut |_| {})
            .await
            .map_err(status)?;
    }
    off_thread(request, move || {
        let _turn = turn;
        Ok(to_json(&preview))
    })
    .await
}

async fn plan_import(
    client: &impl Client,
    asked: ImportRequest,
    bytes_max: usize,
    plan: Option<&mut Plan>,
) -> Result<Preview, Error> {
    let with_slash = |Base64(prefix)| {
        let slash = if files::lacks_slash(&prefix) { "/" } else { "" };
        [&prefix[..], slash.as_bytes()].concat()
    };
    let prefix = with_slash(asked.prefix);
    let strip = asked.strip.map(with_slash);
    let placement = Placement {
        prefix: &prefix,
        strip: strip.as_deref(),
    };
    let name = Path::new(&asked.name);
    let source = Source::of_document(name, asked.content.0.into(), placement, bytes_max)?;

    let mut preview = Preview::new(bytes_max);
    preview.warnings = source.warnings();
    if source.count == 0 && source.leased.count() > 0 {
        return Ok(preview);
    }

    let options = ImportOptions {
        prune: asked.prune,
        force_prune: asked.force,
        verbatim: false,
        force: asked.force,
    };
    let snapshot = Snapshot::open(client, &prefix).await?;
    let mut report = |pair: &files::Pair, action: files::Action, _| match action {
        files::Action::SkipLeased => preview.skip(&pair.key, "leased"),
        files::Action::SkipDrainMarker => preview.skip(&pair.key, "drain-marker"),
        files::Action::Unchanged | files::Action::Keep => Ok(()),
        _ => preview.add(&pair.change(), pair.stored.as_ref()),
    };
    let comparison = Comparison { snapshot, source };
    let import = Import::prepare(comparison, options, plan, &mut report).await?;

    preview.unchanged = import.count(files::Action::Unchanged);
    preview.kept = import.count(files::Action::Keep);
    preview.warnings.extend_from_slice(import.warnings());
    preview.refusal = import.check().err().map(|why| why.to_string());
    Ok(preview)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct UndoRequest {
    selection: Vec<Selected>,
    revision: i64,
    #[serde(default)]
    keep_new: bool,
    /// Selects only the keys that the following revision has changed.
    #[serde(default)]
    only_next: bool,
    /// Stands for the keys at `revision`.
    past: Option<Vec<Version>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Selected {
    key: Base64,
    #[serde(default)]
    prefix: bool,
}

pub(super) async fn undo(
    client: &impl Client,
    request: &Request<'_>,
    body: Bytes,
    turn: Turn,
) -> Result<String, Status> {
    let bytes_max = request.bytes_max;
    with_reader(client, request, async move |reader| {
        let _turn = turn;
        let asked: UndoRequest = parse_within(body, bytes_max)?;
        if !(1..i64::MAX).contains(&asked.revision) {
            return Err(invalid("the revision must be positive"));
        }
        let preview = plan_undo(&reader, asked, bytes_max).await;
        Ok(to_json(&preview.map_err(status)?))
    })
    .await
}

async fn plan_undo(
    client: &impl Client,
    asked: UndoRequest,
    bytes_max: usize,
) -> Result<Preview, Error> {
    let span = |Selected { key, prefix }| {
        if prefix {
            Span::prefix(key.0)
        } else {
            Span::exact(key.0)
        }
    };
    let spans = undo::disjoint(asked.selection.into_iter().map(span).collect());
    let past = || Moment(client, asked.revision);
    let mut preview = Preview::new(bytes_max);

    let mut changed = BTreeSet::new();
    if asked.only_next {
        let mut note = |Difference { change, .. }| {
            changed.insert(change.key.to_vec());
            preview.reserve(change.key.len())
        };
        let mut next = Undo::new(Moment(client, asked.revision + 1));
        next.compare(past(), &spans, &mut note).await?;
    }

    let mut report = |Difference {
                          action,
                          change,
                          stored,
                      }| match action {
        _ if asked.only_next && !changed.contains(&change.key[..]) => Ok(()),
        undo::Action::SkipExpired => preview.skip(&change.key, "lease-ended"),
        _ => preview.add(&change, stored.as_ref()),
    };
    let mut undo = Undo::new(Moment(client, 0));
    undo.keeps_new = asked.keep_new;
    match asked.past.map(Given::new) {
        Some(given) => undo.compare(Moment(&given, 0), &spans, &mut report).await?,
        None => undo.compare(past(), &spans, &mut report).await?,
    }
    Ok(preview)
}
