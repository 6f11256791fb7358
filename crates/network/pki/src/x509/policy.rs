//! Certificate policies. They matter only if an authority in the chain requires an explicit one.
//!
//! RFC 5280 (6.1) builds a graph with a level for each certificate. etcd accepts any policy, so the
//! chain is valid if the last level is not empty, and only the current level is kept here.
//!
//! Source: Go `crypto/x509`, `verify.go`, `policiesValid`.

use std::collections::BTreeSet;

use super::certificate::Certificate;
use super::der::{INTEGER, OID, Reader, SEQUENCE, primitive};

const ANY_POLICY: &[u8] = &[0x55, 0x1d, 32, 0];

type Level<'a> = BTreeSet<&'a [u8]>;

/// The four extensions about policies. A number counts the certificates after which its rule
/// begins.
#[derive(Debug, Default)]
pub(crate) struct Policies<'a> {
    asserted: Level<'a>,
    /// A policy of the issuer, and the subject's name for it.
    mappings: Vec<(&'a [u8], &'a [u8])>,
    require_explicit: Option<usize>,
    inhibit_mapping: Option<usize>,
    inhibit_any: Option<usize>,
}

impl<'a> Policies<'a> {
    pub(crate) fn read_asserted(&mut self, mut value: Reader<'a>) -> Option<()> {
        let listed = value.list(|list| list.enter(SEQUENCE)?.oid())?;
        self.asserted.extend(&listed);
        (self.asserted.len() == listed.len()).then_some(())
    }

    pub(crate) fn read_mappings(&mut self, mut value: Reader<'a>) -> Option<()> {
        self.mappings = value.list(|list| {
            let mut pair = list.enter(SEQUENCE)?;
            pair.read(OID).zip(pair.read(OID))
        })?;
        Some(())
    }

    pub(crate) fn read_constraints(&mut self, mut value: Reader<'_>) -> Option<()> {
        let mut fields = value.enter(SEQUENCE)?;
        for (tag, count) in [
            (primitive(0), &mut self.require_explicit),
            (primitive(1), &mut self.inhibit_mapping),
        ] {
            if fields.is_at(tag) {
                *count = fields.i64(tag)?.try_into().ok();
            }
        }
        Some(())
    }

    pub(crate) fn read_inhibit_any(&mut self, mut value: Reader<'_>) -> Option<()> {
        self.inhibit_any = value.i64(INTEGER)?.try_into().ok();
        Some(())
    }

    /// The policies that stay valid at this certificate.
    fn narrow(&self, expected: Level<'a>, counts_any: bool) -> Level<'a> {
        let expects_any = expected.contains(ANY_POLICY);
        let named = self.asserted.iter().filter(|policy| **policy != ANY_POLICY);
        let named = named.filter(|policy| expects_any || expected.contains(*policy));
        let mut valid: Level = named.copied().collect();
        if counts_any && self.asserted.contains(ANY_POLICY) {
            valid.extend(expected);
        }
        valid
    }

    /// The policies that the next certificate may assert. `None` if a mapping is invalid.
    fn map(&self, valid: Level<'a>, may_map: bool) -> Option<Level<'a>> {
        let mut expected = valid.clone();
        for (issuers, _) in &self.mappings {
            expected.remove(issuers);
        }
        for (issuers, subjects) in self.mappings.iter().filter(|_| may_map) {
            if [*issuers, *subjects].contains(&ANY_POLICY) {
                return None;
            }
            if valid.contains(issuers) || valid.contains(ANY_POLICY) {
                expected.insert(subjects);
            }
        }
        Some(expected)
    }
}

/// Whether a chain, from the leaf to the root, satisfies its policies. Those of the root don't
/// count.
pub(crate) fn is_valid(chain: &[&Certificate<'_>]) -> bool {
    let [leaf, intermediates @ .., _root] = chain else {
        return true;
    };
    let [mut explicit, mut mapping, mut any] = [chain.len(); 3];
    // `None` from the first certificate without policies on.
    let mut level = Some(Level::from([ANY_POLICY]));
    for certificate in intermediates.iter().rev() {
        let policies = &certificate.extensions.policies;
        let is_self_issued = certificate.issuer.der == certificate.subject.der;
        if let Some(expected) = level.take().filter(|_| !policies.asserted.is_empty()) {
            let valid = policies.narrow(expected, any > 0 || is_self_issued);
            level = policies.map(valid, mapping > 0);
            if level.is_none() {
                return false;
            }
        }
        for (count, limit) in [
            (&mut explicit, policies.require_explicit),
            (&mut mapping, policies.inhibit_mapping),
            (&mut any, policies.inhibit_any),
        ] {
            let left = count.saturating_sub(usize::from(!is_self_issued));
            *count = left.min(limit.unwrap_or(left));
        }
    }
    let policies = &leaf.extensions.policies;
    let is_required = explicit <= 1 || policies.require_explicit == Some(0);
    !is_required || level.is_some_and(|expected| !policies.narrow(expected, any > 0).is_empty())
}
