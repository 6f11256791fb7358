//! The only way to look instances up, and the evidence that a directory has for an absence.
//!
//! A lookup has three results: instances, none (`Ok` and empty), or [`Unknown`]. It finds none only
//! if no key of the name can be missing from the directory.

use std::rc::Rc;

use serde::{Serialize, Serializer};

use super::{Api, Directory, Entry, Service};
use crate::layout::Span;

/// The reason why a directory may lack instances.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
pub enum Unknown {
    #[error(
        "their keys exceed the memory for services; store fewer or smaller ones, or raise the \
         memory limit"
    )]
    Full,
    #[error("some of their keys could not be read; see `quorate status`")]
    Unread,
    #[error(
        "this user may not read all of their keys; grant it read access, with and without a \
         leading slash"
    )]
    Denied,
}

impl Serialize for Unknown {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for Unknown {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Unknown, D::Error> {
        let text = String::deserialize(deserializer)?;
        let mut known = [Unknown::Full, Unknown::Denied].into_iter();
        Ok((known.find(|why| why.to_string() == text)).unwrap_or(Unknown::Unread))
    }
}

/// Keys that a directory may lack.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Gap {
    pub why: Unknown,
    pub api: Api,
    pub span: Span,
}

impl Gap {
    /// The v3 keys of `wanted` that are not `readable`.
    pub(crate) fn denied(wanted: &[Span], readable: &[Span]) -> Vec<Gap> {
        let spans = wanted.iter().flat_map(|span| span.without(readable));
        let gap = |span| Gap {
            why: Unknown::Denied,
            api: Api::V3,
            span,
        };
        spans.map(gap).collect()
    }
}

impl Directory {
    /// The wanted instances of a service, whose name is in lowercase.
    pub(crate) fn find(
        &self,
        name: &str,
        mut is_wanted: impl FnMut(&Entry) -> bool,
    ) -> Result<Vec<&Rc<Entry>>, Unknown> {
        self.note_lookup(name);
        if self.budget.is_evicted(name) {
            return Err(Unknown::Full);
        }
        let mut found = Vec::new();
        if let Some(service) = self.services.get(name) {
            found.reserve_exact(service.entries.len());
            found.extend(service.entries().filter(|entry| is_wanted(entry)));
        }
        match found.is_empty().then(|| self.doubt(Some(name))).flatten() {
            Some(why) => Err(why),
            None => Ok(found),
        }
    }

    /// The wanted instances of all services.
    pub(crate) fn find_all(
        &self,
        mut is_wanted: impl FnMut(&Entry) -> bool,
    ) -> Result<Vec<&Rc<Entry>>, Unknown> {
        let found = Vec::from_iter(self.entries().filter(|entry| is_wanted(entry)));
        match self.doubt(None).filter(|_| found.is_empty()) {
            Some(why) => Err(why),
            None => Ok(found),
        }
    }

    /// The instances of the hosts with this lowercase name, in any group and of any health.
    pub(crate) fn find_on_host(&self, name: &str) -> Result<Vec<&Entry>, Unknown> {
        let wanted = super::reversed(name);
        let found = self.hosts_from(wanted.clone());
        let found = found.take_while(|(name, _)| *name == wanted);
        let found = Vec::from_iter(found.map(|(_, entry)| entry));
        match found.is_empty().then(|| self.doubt(None)).flatten() {
            Some(why) => Err(why),
            None => Ok(found),
        }
    }

    /// All instances that are kept. For counts, and never for the result of a lookup.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &Rc<Entry>> {
        let services = self.services.iter();
        let whole = services.filter(|(name, _)| !self.budget.is_evicted(name));
        whole.flat_map(|(_, service)| service.entries())
    }

    /// Those of one service. Unlike [`Directory::find`], it is no evidence of an absence.
    pub(crate) fn entries_of(&self, name: &str) -> impl Iterator<Item = &Rc<Entry>> {
        let service = self.services.get(name).filter(|_| !self.is_evicted(name));
        service.into_iter().flat_map(Service::entries)
    }

    /// The wanted ones of [`Directory::entries_of`].
    pub(crate) fn kept(
        &self,
        name: &str,
        mut is_wanted: impl FnMut(&Entry) -> bool,
    ) -> Vec<&Rc<Entry>> {
        self.entries_of(name)
            .filter(|entry| is_wanted(entry))
            .collect()
    }

    /// The gravest reason why instances of one service, or of any, may be missing.
    pub(crate) fn doubt(&self, name: Option<&str>) -> Option<Unknown> {
        if self.budget.may_lack(name) {
            return Some(Unknown::Full);
        }
        self.gaps.first()?;
        self.doubt_in(&match name {
            Some(name) => self.prefixes.folders(name),
            None => self.prefixes.spans(),
        })
    }

    /// The same for the SkyDNS records with a key prefix.
    pub(crate) fn sky_doubt(&self, prefix: &[u8]) -> Option<Unknown> {
        if self.budget.may_lack(Some(super::budget::SKY)) {
            return Some(Unknown::Full);
        }
        self.doubt_in(&[Span::below(prefix)])
    }

    fn doubt_in(&self, spans: &[Span]) -> Option<Unknown> {
        let is_inside = |gap: &&Gap| spans.iter().any(|span| span.overlaps(&gap.span));
        Some(self.gaps.iter().find(is_inside)?.why)
    }

    pub(crate) fn gaps(&self) -> &[Gap] {
        &self.gaps
    }

    /// Replaces the gaps that `is_replaced` selects.
    pub(crate) fn set_gaps(&mut self, is_replaced: impl Fn(&Gap) -> bool, mut gaps: Vec<Gap>) {
        gaps.extend(self.gaps.iter().filter(|gap| !is_replaced(gap)).cloned());
        gaps.sort();
        gaps.dedup();
        if gaps != self.gaps {
            self.gaps = gaps;
            self.note_new_doubt();
        }
    }

    /// Any lookup may have another result now, and the journal of a cache cannot record that.
    pub(super) fn note_new_doubt(&mut self) {
        self.index += 1;
        self.gone_index = self.index;
        self.names_index = self.index;
        self.changes = None;
    }
}
