//! Decides which hashes can confirm or refute a full backup.
//!
//! Every member has the same log, but full backups and hashes reflect only the member that uploaded
//! them. So a full backup is trusted if a majority agreed with that member at the time, or if the
//! log leads from it to the hashes of another member. After a [`Finding`] against a member, what it
//! uploaded earlier is suspect: it proves nothing, and needs such a confirmation itself.

use crate::content::Record;
use crate::replay::content_of;
use crate::{Failure, Finding, History, Kind, Object, Point, Store};

/// Hashes read from a full backup's head or from a hash object. They can confirm or refute a
/// backup.
#[derive(Clone, Copy)]
pub(crate) struct HashEvidence {
    pub(crate) object: Object,
    pub(crate) at: Point,
    pub(crate) record: Record,
}

fn point_of(object: &Object) -> Option<Point> {
    match object.kind {
        Kind::FullBackup { at, .. } | Kind::Hashes(at) => Some(at),
        _ => None,
    }
}

impl HashEvidence {
    fn parse(object: Object, content: &[u8]) -> Result<HashEvidence, Failure> {
        let record = Record::from_content(content);
        Ok(HashEvidence {
            object,
            at: point_of(&object).expect("it has hashes"),
            record: record.map_err(|why| crate::replay::corrupt(&object, why))?,
        })
    }

    pub(crate) fn read(store: &dyn Store, object: &Object) -> Result<HashEvidence, Failure> {
        let read = store.read(vec![*object]).next().expect("one for each");
        HashEvidence::parse(*object, &content_of(object, read)?)
    }

    /// The finding that makes it suspect.
    pub(crate) fn suspicion(&self, history: &History) -> Option<Finding> {
        let may_be = |member| member == 0 || self.record.member.is_none_or(|own| own == member);
        let mut findings = history.findings();
        findings.find(|f| !self.record.is_agreed && f.index > self.at.index && may_be(f.member))
    }

    /// Whether it says more about `full_backup` than that one member was consistent with itself. Older releases
    /// did not record the member, but another term may have had another leader.
    pub(crate) fn is_independent_of(&self, full_backup: &HashEvidence) -> bool {
        match (self.record.member, full_backup.record.member) {
            _ if self.record.is_agreed => true,
            (Some(own), Some(other)) => own != other,
            _ => self.at.term != full_backup.at.term,
        }
    }
}

/// The first of `objects` that can be read, is not suspect, and is wanted.
pub(crate) fn first_evidence(
    store: &dyn Store,
    history: &History,
    objects: Vec<Object>,
    is_wanted: impl Fn(&HashEvidence) -> bool,
) -> Result<Option<HashEvidence>, Failure> {
    for (object, read) in objects.iter().zip(store.read(objects.clone())) {
        match content_of(object, read).and_then(|content| HashEvidence::parse(*object, &content)) {
            Ok(found) if found.suspicion(history).is_none() && is_wanted(&found) => {
                return Ok(Some(found));
            }
            Err(why @ Failure::Store(_)) => return Err(why),
            // A restore needs no key for later points, and `verify` reports corrupt hashes.
            _ => {}
        }
    }
    Ok(None)
}

/// The objects with hashes that the log reaches from `full_backup`, by index.
pub(crate) fn reachable(history: &History, full_backup: &HashEvidence) -> Vec<(Point, Object)> {
    let (first, chain) = (full_backup.at.index, history.chain(full_backup.at.index));
    let last = chain
        .last()
        .map_or(first, |(_, segment)| segment.last.index);
    let others = history
        .whole()
        .filter(|object| **object != full_backup.object);
    let mut found: Vec<_> = others.filter_map(|o| Some((point_of(o)?, *o))).collect();
    found.retain(|(at, _)| (first..=last).contains(&at.index));
    found.sort_unstable();
    found
}

/// Explains why a suspect full backup is not used.
pub(crate) fn unconfirmed(full_backup: &Object, finding: Finding) -> String {
    format!("{full_backup} may have wrong data: {finding}, and no later hashes confirm this backup")
}
