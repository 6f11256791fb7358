//! Finds the line of a member's history, and follows what the repository has of it.

use crate::jobs::Run;
use crate::tail::Tail;
use crate::{Finding, History, Inventory, Line, Now, Point, Problem};

/// The line that a leader writes.
pub(super) struct Cursor {
    pub(super) line: Line,
    /// The store has the entries after the index `floor`, up to `sent`.
    pub(super) sent: Point,
    pub(super) floor: u64,
    /// See [`crate::Piece::begins`].
    pub(super) begins: bool,
    pub(super) run: Run,
    /// The newest base.
    pub(super) base: Option<Point>,
    pub(super) base_recipients: u32,
    pub(super) restorable: Option<Point>,
    /// Index of the newest base that was proven, and the time of the last proof by [`Now::mono_ms`].
    pub(super) proven: u64,
    pub(super) proven_ms: Option<u64>,
    pub(super) damage: Option<Problem>,
    /// Index of the last finding, and of the last one in the store. Older bases don't count.
    finding: u64,
    pub(super) stored_finding: u64,
}

/// The line that has the history of `tail`, or a new one. `own` is the line that the member writes already.
///
/// # Errors
/// The repository is another cluster's.
pub(super) fn line_of(
    inventory: &Inventory,
    tail: &mut Tail,
    own: Option<Line>,
    cluster_id: u64,
) -> Result<Line, String> {
    let lines = &inventory.lines;
    // Of two clusters that take the same number at once, one gives way.
    let owner = lines.keys().next();
    let is_rival = |line: &Line| lines.keys().any(|o| o.number == line.number && o < line);
    if let Some(owner) = owner
        && !(lines.keys()).any(|line| line.is_kin(cluster_id) && !is_rival(line))
    {
        return Err(format!(
            "this place has the backups of cluster {:x}, and this is cluster {cluster_id:x}; nothing is uploaded. Give each \
             cluster a folder of its own in --backup-url",
            owner.cluster_id
        ));
    }
    if let Some(own) = own.filter(|own| !is_rival(own))
        && (lines.get(&own).and_then(History::tip)).is_none_or(|tip| tail.has(&tip) != Some(false))
    {
        return Ok(own);
    }
    let ours = (lines.iter()).filter(|(l, _)| l.cluster_id == cluster_id && !is_rival(l));
    let tips = ours.map(|(line, history)| (*line, history.tip()));
    let found = tips.rev().enumerate().find(|(newer, (_, tip))| {
        let Some(tip) = tip else {
            return *newer == 0;
        };
        // Beyond the tail nothing can be compared, and no log is joined: a base comes first.
        let is_before = tip.term <= tail.start.term && tip.revision <= tail.start.revision;
        tail.has(tip).unwrap_or(is_before && *newer == 0)
    });
    let number = lines.keys().map(|line| line.number).max().unwrap_or(0);
    let new = Line {
        number: number.saturating_add(1),
        cluster_id,
    };
    Ok(found.map_or(new, |(_, (line, _))| line))
}

impl Cursor {
    /// Goes on where `history` ends, if the tail reaches back that far.
    pub(super) fn new(line: Line, history: &History, tail: &Tail, now: Now) -> Cursor {
        let base = history.bases().pop();
        let (restorable, proof) = (history.restorable(), history.proof());
        let finding = history.findings().next().map_or(0, |found| found.index);
        let mut cursor = Cursor {
            line,
            sent: tail.last,
            floor: tail.last.index,
            begins: true,
            run: Run::default(),
            base_recipients: base.as_ref().map_or(0, |base| base.recipients),
            base: base.map(|base| base.at),
            restorable,
            proven: proof.map_or(0, |(index, _)| index),
            proven_ms: proof.map(|(_, time_ms)| now.at(time_ms)),
            damage: None,
            finding,
            stored_finding: finding,
        };
        match history
            .log_end()
            .filter(|end| end.index >= tail.start.index)
        {
            Some(end) => {
                let is_reached = restorable.is_some_and(|point| point.index >= end.index);
                (cursor.sent, cursor.begins) = (end, false);
                cursor.floor = if is_reached { 0 } else { end.index };
            }
            None => cursor.skip(tail),
        }
        cursor
    }

    /// Whether the log leads on from the newest base, and that can be trusted.
    pub(super) fn is_whole(&self) -> bool {
        self.base.is_some_and(|base| base.index >= self.floor) && !self.is_suspect()
    }

    /// Whether the newest base is older than a finding.
    pub(super) fn is_suspect(&self) -> bool {
        self.base.is_some_and(|base| base.index < self.finding)
    }

    /// Takes the last finding. Returns whether it is new, and calls for a base.
    pub(super) fn suspect(&mut self, finding: Finding) -> bool {
        let is_new = finding.index > self.finding;
        self.finding = self.finding.max(finding.index);
        is_new && self.is_suspect()
    }

    /// Gives up the entries that the tail has lost.
    pub(super) fn skip(&mut self, tail: &Tail) {
        let base = self.base.filter(|base| base.index >= tail.start.index);
        self.sent = base.unwrap_or(tail.last);
        (self.floor, self.begins, self.run) = (self.sent.index, true, Run::default());
    }

    /// The store has the log up to `last`.
    pub(super) fn logged(&mut self, last: Point) {
        assert!(last.index > self.sent.index, "the stored log only grows");
        (self.sent, self.begins) = (last, false);
        if self.is_whole() {
            self.restorable = self.restorable.max(Some(last));
        }
    }

    pub(super) fn based(&mut self, at: Point) {
        self.base = Some(at);
        let logged = self.is_whole().then_some(self.sent);
        self.restorable = self.restorable.max(Some(at)).max(logged);
    }

    /// The store has lost what came after `good`. Only a base after `index` helps.
    pub(super) fn lost(&mut self, good: Option<Point>, index: u64) {
        (self.base, self.restorable, self.floor) = (None, good, index);
    }
}

impl Now {
    /// A past time of the wall clock, by the other clock.
    pub(super) fn at(self, time_ms: u64) -> u64 {
        (self.mono_ms).saturating_sub(self.wall_ms.saturating_sub(time_ms))
    }
}
