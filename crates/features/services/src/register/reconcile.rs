//! Compares an instance with its stored keys, and decides what to write. Pure.
//!
//! Consul's IDs are unique only per host, so its users give every host the same one. An instance takes
//! the first available key of `ID`, `ID@ADDRESS` and `ID@LEASE`. Start with [`Claim::next_step`].

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use hosts::Owner;

use super::Desired;
use crate::alias::Alias;
use crate::marker::{Marker, MarkerKeys, is_host_drain};
use crate::names::Address;
use crate::value::Instance;

/// The stored state of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    /// The user may not read it.
    Hidden,
    Missing,
    Stored {
        value: Bytes,
        lease: i64,
        mod_revision: i64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The decision needs these keys.
    Read(Vec<Bytes>),
    Write(Write),
    /// The cluster has this instance, or none that is to be removed.
    Done(Option<Written>),
}

/// One transaction's worth of changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Write {
    /// Keys that must still have this revision, which is 0 for a missing one.
    pub guards: Vec<(Bytes, i64)>,
    pub deletes: Vec<Bytes>,
    pub put: Option<Written>,
    /// The puts of an alias or a marker.
    pub more: Vec<Written>,
    /// The instance that has the preferred key, if that is another one.
    pub rival: Option<Address>,
    pub drained: Option<Arc<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Written {
    pub key: Bytes,
    pub value: Bytes,
    pub lease: i64,
}

/// A host's record of the keys of one instance.
#[derive(Debug)]
pub(crate) struct Claim {
    preferred: Bytes,
    alias: Option<Alias>,
    /// Whether the alias is left out, because the user may not write it.
    is_alias_denied: bool,
    /// The last write that is known to have succeeded.
    held: Option<Written>,
    /// Keys that may have this instance, including those of writes that timed out.
    attempted: BTreeSet<Bytes>,
    /// Whether a key that cannot be read may have lost `held`.
    is_in_doubt: bool,
    /// Whether it may leave a key that works for a better one. Hosts that share an ID would all try
    /// at once, so each waits for its next renewal.
    pub may_move: bool,
}

type Look<'a> = &'a dyn Fn(&[u8]) -> Option<Seen>;

impl Claim {
    pub(crate) fn new(preferred: Bytes) -> Claim {
        Claim {
            preferred,
            alias: None,
            is_alias_denied: false,
            held: None,
            attempted: BTreeSet::new(),
            is_in_doubt: false,
            may_move: false,
        }
    }

    pub(crate) fn with_alias(self, alias: Option<Alias>) -> Claim {
        Claim { alias, ..self }
    }

    /// Notes that a write was denied. Returns whether the next one lacks the alias, and so may succeed.
    pub(crate) fn note_denial(&mut self) -> bool {
        self.is_alias_denied = self.alias.is_some() && !self.is_alias_denied;
        self.is_alias_denied
    }

    fn alias(&self) -> Option<&Alias> {
        self.alias.as_ref().filter(|_| !self.is_alias_denied)
    }

    /// The next step towards `desired` with this lease, or without it towards the removal.
    pub(crate) fn next_step(&self, desired: Option<&Desired>, lease: i64, look: Look<'_>) -> Step {
        let step = match desired {
            Some(desired) => self.registration(&desired.instance, lease, look),
            None => self.cleanup(None, lease, look).map(|write| {
                if write.deletes.is_empty() {
                    Step::Done(None)
                } else {
                    Step::Write(write)
                }
            }),
        };
        let mut step = step.unwrap_or_else(Step::Read);
        if let (Step::Write(write), Some(alias)) = (&mut step, self.alias()) {
            let own = write
                .deletes
                .iter()
                .filter(|key| self.attempted.contains(*key));
            let aliases = Vec::from_iter(own.map(|key| alias.key(key)));
            write.deletes.extend(aliases);
            write.more.extend(write.put.clone().map(|put| Written {
                key: alias.key(&put.key),
                ..put
            }));
        }
        step
    }

    /// Call it before the write is sent. Returns whether its key is a new one.
    pub(crate) fn attempt(&mut self, put: &Written) -> bool {
        self.attempted.insert(put.key.clone())
    }

    /// Notes that the cluster has exactly this for the instance.
    pub(crate) fn settle(&mut self, stored: Option<Written>) {
        self.attempted = stored.iter().map(|stored| stored.key.clone()).collect();
        self.held = stored;
        self.is_in_doubt = false;
        self.may_move = false;
    }

    /// Notes that the cluster may have been restored.
    pub(crate) fn doubt(&mut self) {
        self.is_in_doubt = true;
    }

    pub(crate) fn has_preferred_key(&self) -> bool {
        (self.held.as_ref()).is_some_and(|held| held.key == self.preferred)
    }

    pub(crate) fn lease(&self) -> Option<i64> {
        Some(self.held.as_ref()?.lease)
    }

    /// The keys under which other hosts may have read this instance.
    pub(crate) fn served_keys(&self, address: &Address) -> Vec<Bytes> {
        let mut keys = self.candidates(address, 0)[..2].to_vec();
        keys.extend(self.held.iter().map(|held| held.key.clone()));
        keys
    }

    /// The keys on `lease` that the instance needs. Unless `is_settled`, it may still take any.
    pub(crate) fn needed_keys(
        &self,
        address: &Address,
        lease: i64,
        is_settled: bool,
    ) -> Vec<Bytes> {
        let mut keys = Vec::from_iter(self.attempted.iter().cloned());
        if !is_settled || self.held.is_none() {
            keys.extend(self.candidates(address, lease));
        }
        if let Some(alias) = &self.alias {
            keys.extend(Vec::from_iter(keys.iter().map(|key| alias.key(key))));
        }
        keys
    }

    /// All keys that [`Claim::next_step`] may look at.
    pub(crate) fn relevant_keys(
        &self,
        desired: Option<&Desired>,
        lease: i64,
        look: Look<'_>,
    ) -> Vec<Bytes> {
        let mut keys = Vec::from_iter(self.attempted.iter().cloned());
        if let Some(Desired { instance, .. }) = desired {
            for key in self.candidates(&instance.address, lease) {
                keys.extend(MarkerKeys::of(&key, &instance.address, lease).both());
                let unconfirmed = self.alias().filter(|_| self.held.is_none());
                keys.extend(unconfirmed.map(|alias| alias.key(&key)));
                keys.push(key);
            }
            let by_id = MarkerKeys::of(&self.preferred, &instance.address, lease).by_id;
            let newcomer = look(&by_id).and_then(|seen| seen.marker()?.newcomer);
            keys.extend(newcomer.map(|address| self.key_at(&address)));
        }
        keys
    }

    fn candidates(&self, address: &Address, lease: i64) -> [Bytes; 3] {
        let suffixes = [String::new(), format!("@{address}"), format!("@{lease:x}")];
        suffixes.map(|suffix| [&self.preferred, suffix.as_bytes()].concat().into())
    }

    fn key_at(&self, address: &Address) -> Bytes {
        self.candidates(address, 0)[1].clone()
    }

    /// `Err`: the keys to read first.
    fn registration(
        &self,
        instance: &Instance,
        lease: i64,
        look: Look<'_>,
    ) -> Result<Step, Vec<Bytes>> {
        let address = &instance.address;
        let usual = MarkerKeys::of(&self.preferred, address, lease).both();
        require(
            usual.iter().chain([&self.preferred]).chain(&self.attempted),
            look,
        )?;

        let (key, rival) = self.choose_key(address, lease, look)?;
        let markers = MarkerKeys::of(&key, address, lease).both();
        let states = require([&key, &markers[0], &markers[1]], look)?;
        let (own, marked) = (&states[0], &states[1..]);

        let mut instance = instance.clone();
        instance.is_drainable = !marked.contains(&Seen::Hidden);
        // The host's drain is in the value, so that the end of the instance's own does not clear it.
        let of_host = instance.drained.take();
        instance.drained = if instance.is_drainable {
            of_host.or_else(|| marked.iter().find_map(|seen| Some(seen.marker()?.reason)))
        } else {
            let stored = (own.value()).and_then(|value| Instance::parse(value).ok()?.drained);
            stored.filter(|reason| !is_host_drain(reason)).or(of_host)
        };
        let wanted = Written {
            key: key.clone(),
            value: instance.to_value().into(),
            lease,
        };
        let is_current = match own {
            Seen::Hidden => self.held.as_ref() == Some(&wanted) && !self.is_in_doubt,
            seen => seen.is(&wanted),
        };

        let mut write = self.cleanup(Some(&key), lease, look)?;
        let is_newcomer = self.narrow_drain(&mut write, address, &key, &marked[1], look)?;
        // A drain rewrites the instance's value, but not its alias.
        let is_current = is_current
            && match (self.alias(), &self.held) {
                (None, _) => true,
                (Some(_), Some(held)) => *held == wanted,
                (Some(alias), None) => require([&alias.key(&key)], look)?[0].is(&wanted),
            };
        if is_current && write.deletes.is_empty() && write.more.is_empty() {
            return Ok(Step::Done(Some(wanted)));
        }
        // A drain changes the marker and the value at once, but their events may arrive apart.
        for (key, seen) in [key].into_iter().chain(markers).zip(&states) {
            write.guards.extend(seen.guard(key));
        }
        Ok(Step::Write(Write {
            put: Some(wanted),
            rival,
            drained: (instance.drained).filter(|reason| !is_newcomer && !is_host_drain(reason)),
            ..write
        }))
    }

    /// Keeps a drain by ID from taking a second instance: adds the changes that tie it to one address.
    ///
    /// A newcomer cannot see whether the holder of the ID still runs, or is its own predecessor. So it
    /// only names itself in the marker, and the holder does the rest. Returns whether this is a newcomer.
    fn narrow_drain(
        &self,
        write: &mut Write,
        own: &Address,
        key: &Bytes,
        by_id: &Seen,
        look: Look<'_>,
    ) -> Result<bool, Vec<Bytes>> {
        let Some(mut marker) = by_id.marker() else {
            return Ok(false);
        };
        let Some(drained) = marker.address.clone() else {
            return Ok(false);
        };
        let other_in = |key: &Bytes| {
            let instance = require([key], look)?[0]
                .value()
                .and_then(|value| Instance::parse(value).ok());
            Ok::<_, Vec<Bytes>>(instance.filter(|instance| instance.address != *own))
        };
        let has_newcomer = match &marker.newcomer {
            Some(address) => other_in(&self.key_at(address))?.is_some(),
            None => false,
        };
        let holder = match *key == self.preferred {
            true => None,
            false => other_in(&self.preferred)?,
        };

        let keys = |address| MarkerKeys::of(&self.preferred, address, 0);
        let target = match &holder {
            Some(_) if *own == drained => own,
            // Another program's instance does nothing about it.
            Some(holder) if !holder.is_drainable => &holder.address,
            Some(_) => {
                if !has_newcomer && marker.newcomer.replace(own.clone()).as_ref() != Some(own) {
                    write.more.push(lasting(keys(own).by_id, &marker));
                }
                return Ok(true);
            }
            None if has_newcomer && *key == self.preferred => own,
            None => return Ok(false),
        };
        let MarkerKeys { by_address, by_id } = keys(target);
        write.deletes.push(by_id);
        let narrowed = Marker {
            host: marker.host.filter(|_| *target == drained),
            ..Marker::new(&marker.reason)
        };
        write.more.push(lasting(by_address, &narrowed));
        Ok(target != own)
    }

    /// The key to use, and the address in the preferred key if that is another instance's.
    fn choose_key(
        &self,
        address: &Address,
        lease: i64,
        look: Look<'_>,
    ) -> Result<(Bytes, Option<Address>), Vec<Bytes>> {
        let candidates = self.candidates(address, lease);
        if let Some(held) = self.held.as_ref().filter(|_| !self.may_move)
            && candidates.contains(&held.key)
            && look(&held.key).is_some_and(|seen| self.owns(&seen, lease))
        {
            return Ok((held.key.clone(), None));
        }

        let [first, second, last] = candidates;
        let mut rival = None;
        for key in [first, second] {
            match self.rival_in(&require([&key], look)?[0], address, lease) {
                Some(other) => _ = rival.get_or_insert(other),
                None => return Ok((key, rival)),
            }
        }
        Ok((last, rival))
    }

    /// The address in a key that belongs to another instance.
    fn rival_in(&self, seen: &Seen, address: &Address, own_lease: i64) -> Option<Address> {
        let Seen::Stored { value, lease, .. } = seen else {
            return None;
        };
        let other = Instance::parse(value).ok()?.address;
        // With a new lease, another one with this address is taken for its predecessor, from before a
        // restart or from a backup. If that one's process is alive, it moves to the next key.
        // The key of another host is out of reach until its lease ends.
        let owners = Owner::of_lease(*lease).zip(Owner::of_lease(own_lease));
        let may_replace = other == *address
            && (*lease == 0 || self.lease() != Some(own_lease))
            && owners.is_none_or(|(other, own)| other == own);
        (!self.owns(seen, own_lease) && !may_replace).then_some(other)
    }

    fn owns(&self, seen: &Seen, own_lease: i64) -> bool {
        let is_own = |lease| lease != 0 && (lease == own_lease || Some(lease) == self.lease());
        matches!(seen, Seen::Stored { lease, .. } if is_own(*lease))
    }

    /// Deletes the instance from all keys but `kept`.
    fn cleanup(
        &self,
        kept: Option<&Bytes>,
        lease: i64,
        look: Look<'_>,
    ) -> Result<Write, Vec<Bytes>> {
        let others: Vec<_> = (self.attempted.iter())
            .filter(|key| Some(*key) != kept)
            .collect();
        let states = require(others.iter().copied(), look)?;

        let mut write = Write::default();
        for (key, seen) in others.into_iter().zip(states) {
            let was_held = self.held.as_ref().is_some_and(|held| held.key == *key);
            if self.owns(&seen, lease) || (seen == Seen::Hidden && was_held) {
                write.guards.extend(seen.guard(key.clone()));
                write.deletes.push(key.clone());
            }
        }
        Ok(write)
    }
}

impl Seen {
    fn is(&self, wanted: &Written) -> bool {
        matches!(self, Seen::Stored { value, lease, .. } if (value, *lease) == (&wanted.value, wanted.lease))
    }

    fn value(&self) -> Option<&Bytes> {
        match self {
            Seen::Stored { value, .. } => Some(value),
            _ => None,
        }
    }

    fn marker(&self) -> Option<Marker> {
        Marker::parse(self.value()?)
    }

    fn guard(&self, key: Bytes) -> Option<(Bytes, i64)> {
        match self {
            Seen::Hidden => None,
            Seen::Missing => Some((key, 0)),
            Seen::Stored { mod_revision, .. } => Some((key, *mod_revision)),
        }
    }
}

fn lasting(key: Bytes, marker: &Marker) -> Written {
    Written {
        key,
        value: marker.to_value(),
        lease: 0,
    }
}

/// The states of the keys, or else those keys that are not known.
fn require<'a>(
    keys: impl IntoIterator<Item = &'a Bytes>,
    look: Look<'_>,
) -> Result<Vec<Seen>, Vec<Bytes>> {
    let (mut states, mut unknown) = (Vec::new(), Vec::new());
    for key in keys {
        match look(key) {
            Some(seen) => states.push(seen),
            None => unknown.push(key.clone()),
        }
    }
    if unknown.is_empty() {
        Ok(states)
    } else {
        Err(unknown)
    }
}

#[cfg(test)]
mod tests;
