//! The work that [`crate::Uploader`] hands out. A job owns what it needs, and runs on any thread.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use state::ReadView;

use crate::content::{self, compress};
use crate::tail::Cut;
use crate::{
    Hashes, History, Inventory, Kind, Line, Object, Piece, Point, Problem, Report, Sizes, Store,
    Unreadable,
};

/// The last small pieces. They go into the store again as one, so that a restore needs few requests. A
/// member can't read them back if they are encrypted.
#[derive(Default)]
pub(crate) struct Run {
    first: Option<Piece>,
    frames: Vec<Bytes>,
}

/// The upload of the next entries.
pub struct Upload {
    pub(crate) epoch: u64,
    pub(crate) line: Line,
    pub(crate) piece: Piece,
    pub(crate) cut: Cut,
    pub(crate) run: Run,
    pub(crate) sizes: Sizes,
}

/// The result of an [`Upload`].
pub struct Uploaded {
    pub(crate) epoch: u64,
    pub(crate) piece: Piece,
    pub(crate) run: Run,
    /// Whether smaller pieces are now surplus.
    pub(crate) outcome: Result<bool, String>,
}

impl Upload {
    /// Makes one request.
    pub fn run(self, store: &dyn Store) -> Uploaded {
        let Upload {
            mut run,
            piece,
            sizes,
            ..
        } = self;
        let frame = compress(&self.cut.chunks);
        drop(self.cut.chunks);
        // The names must show a jump of the clock.
        if self.cut.is_after_jump {
            run = Run::default();
        }
        let bytes = run.frames.iter().map(Bytes::len).sum::<usize>() + frame.len();
        let is_large = frame.len() >= sizes.run_bytes / 2;
        let is_full = is_large || bytes >= sizes.run_bytes || run.frames.len() >= sizes.run_pieces;
        let joined = run.first.filter(|_| is_full);
        let (named, content) = match joined {
            Some(first) => {
                let frames = [&run.frames[..], std::slice::from_ref(&frame)].concat();
                let last = piece.last;
                (Piece { last, ..first }, frames.concat().into())
            }
            None => (piece, frame.clone()),
        };
        let outcome = store.put(self.line, Kind::Log(named), content);
        match outcome {
            Ok(()) if is_full => run = Run::default(),
            Ok(()) => {
                run.first.get_or_insert(piece);
                run.frames.push(frame);
            }
            Err(_) => {}
        }
        Uploaded {
            epoch: self.epoch,
            piece,
            run,
            outcome: outcome.map(|()| joined.is_some()),
        }
    }
}

/// The member's services for a [`Task`].
pub trait Host {
    /// Waits until the member has applied all that is committed.
    ///
    /// # Errors
    /// The member has no quorum.
    fn catch_up(&self) -> Result<(), String>;

    /// Whether a long task is still wanted.
    fn goes_on(&self) -> bool;

    /// Says whether the member must be able to read the bases that follow. If backups are encrypted, that
    /// takes a key of its own, which must be forgotten after the proof.
    fn keep_readable(&self, is_on: bool);

    /// Runs [`crate::verify`] in a temporary directory.
    ///
    /// # Errors
    /// The store has failed, or the member lacks memory or space.
    fn verify(&self, history: &History, first: u64) -> Result<Report, String>;
}

/// Work besides the log. It may take long.
pub struct Task {
    pub(crate) epoch: u64,
    pub(crate) work: Work,
}

pub(crate) enum Work {
    Survey,
    Base {
        line: Line,
        at: Point,
        view: Arc<ReadView>,
        id: u32,
        recipients: u32,
        part_bytes: usize,
        is_to_prove: bool,
    },
    Hashes(Line, Point, Arc<ReadView>),
    Prove {
        line: Line,
        /// Bases before this index are known to be damaged.
        first: u64,
        /// The object that says so afterwards.
        record: Option<Kind>,
    },
    Remove(Vec<Object>),
}

/// The result of a [`Task`].
pub struct Done {
    pub(crate) epoch: u64,
    pub(crate) outcome: Outcome,
}

pub(crate) enum Outcome {
    Surveyed(Result<Inventory, String>),
    Based(Point, Result<(), String>),
    Proven(Result<Vec<Problem>, String>),
    Tidied(Result<(), String>),
}

const UNWANTED: &str = "this member uploads no more";

impl Task {
    /// Makes any number of requests.
    pub fn run(self, store: &dyn Store, host: &dyn Host) -> Done {
        let outcome = match self.work {
            Work::Survey => {
                // After that, an index in the listing that the member lacks is of another history.
                let listed = store.list();
                Outcome::Surveyed(listed.and_then(|listed| host.catch_up().map(|()| listed)))
            }
            Work::Base {
                line,
                at,
                view,
                id,
                recipients,
                part_bytes,
                is_to_prove,
            } => {
                host.keep_readable(is_to_prove);
                let put = |kind, content| match host.goes_on() {
                    true => store.put(line, kind, content),
                    false => Err(UNWANTED.to_owned()),
                };
                Outcome::Based(at, base(&view, at, (id, recipients), part_bytes, put))
            }
            Work::Hashes(line, at, view) => Outcome::Tidied(
                hashes(&view).and_then(|hashes| store.put(line, Kind::Hashes(at), hashes)),
            ),
            Work::Prove {
                line,
                first,
                record,
            } => Outcome::Proven(prove(store, host, line, first, record)),
            Work::Remove(objects) => {
                let mut wanted = objects.iter().take_while(|_| host.goes_on());
                Outcome::Tidied(wanted.try_for_each(|object| store.remove(object)))
            }
        };
        Done {
            epoch: self.epoch,
            outcome,
        }
    }
}

fn hashes(view: &ReadView) -> Result<Bytes, String> {
    let hashes = Hashes::of(view).map_err(|fault| fault.to_string())?;
    Ok(hashes.to_content())
}

fn base(
    view: &ReadView,
    at: Point,
    (id, recipients): (u32, u32),
    part_bytes: usize,
    put: impl Fn(Kind, Bytes) -> Result<(), String>,
) -> Result<(), String> {
    assert_eq!(view.applied().0, at.index, "the name is that of the rows");
    let (mut rows, mut parts, mut sent) = (Vec::new(), 0, Ok(()));
    let mut send = |rows: &mut Vec<u8>| {
        let (index, number) = (at.index, parts);
        let content = compress(&[&rows]);
        rows.clear();
        parts += 1;
        put(Kind::Part { index, id, number }, content)
    };
    let read = view.all_rows(|bucket, key, value| {
        if rows.len() >= part_bytes {
            sent = send(&mut rows);
        }
        content::put_row(&mut rows, bucket, key, value);
        match sent {
            Ok(()) => ControlFlow::Continue(()),
            Err(_) => ControlFlow::Break(()),
        }
    });
    read.map_err(|fault| fault.to_string()).and(sent)?;
    send(&mut rows)?;
    let keys = view.readable_key_count();
    let head = Kind::Base {
        at,
        id,
        parts,
        keys,
        recipients,
    };
    put(head, hashes(view)?)
}

/// Removes damaged bases whose index a whole one has too. An idle cluster replaces one in this way.
fn remove_replaced(store: &dyn Store, history: &mut History) -> Result<(), String> {
    let mut twins = history.all_bases();
    let newest = twins.last().map(|base| base.at.index);
    twins.retain(|base| Some(base.at.index) == newest);
    if twins.len() < 2 {
        return Ok(());
    }
    let (mut damaged, mut has_whole) = (Vec::new(), false);
    for base in twins {
        let (objects, mut is_whole) = ([&[base.head], &base.parts[..]].concat(), base.missing == 0);
        for read in store.read(objects.clone()) {
            match read {
                Ok(_) | Err(Unreadable::Locked) => {}
                Err(Unreadable::Store(why)) => return Err(why),
                Err(Unreadable::Missing | Unreadable::Damaged(_)) => is_whole = false,
            }
        }
        has_whole |= is_whole;
        damaged.extend(objects.into_iter().filter(|_| !is_whole));
    }
    for object in damaged.iter().filter(|_| has_whole) {
        store.remove(object)?;
        history.objects.remove(object);
    }
    Ok(())
}

/// Verifies the last two bases, and so the log between them.
fn prove(
    store: &dyn Store,
    host: &dyn Host,
    line: Line,
    first: u64,
    record: Option<Kind>,
) -> Result<Vec<Problem>, String> {
    let mut history = store.list()?.lines.remove(&line).unwrap_or_default();
    remove_replaced(store, &mut history)?;
    let bases = history.bases();
    let older = bases.get(bases.len().saturating_sub(2));
    let first = first.max(older.map_or(0, |base| base.at.index));
    let mut report = host.verify(&history, first)?;
    host.keep_readable(false);
    if report.bases.is_empty() && report.problems.is_empty() {
        let what = "the newest base is missing".to_owned();
        report.problems.push(Problem { what, good: None });
    }
    if let Some(record) = record.filter(|_| report.problems.is_empty()) {
        store.put(line, record, compress(&[b""]))?;
    }
    Ok(report.problems)
}
