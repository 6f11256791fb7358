//! The keys that an undo selects.

use std::collections::BTreeSet;
use std::fmt;

use client::concurrency::end_of_prefix;
use proto::etcdserverpb::RangeRequest;

/// One key, or all keys with a prefix. A prefix sorts directly before the spans that it contains.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    pub key: Vec<u8>,
    is_exact: bool,
}

impl Span {
    pub fn prefix(prefix: impl Into<Vec<u8>>) -> Span {
        Span {
            key: prefix.into(),
            is_exact: false,
        }
    }

    pub fn exact(key: impl Into<Vec<u8>>) -> Span {
        Span {
            key: key.into(),
            is_exact: true,
        }
    }

    pub fn range(&self) -> RangeRequest {
        let (key, range_end) = match self.key.clone() {
            key if self.is_exact => (key, Vec::new()),
            key if key.is_empty() => (vec![0], vec![0]),
            key => (key, end_of_prefix(&self.key)),
        };
        RangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..RangeRequest::default()
        }
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_exact { "key" } else { "prefix" };
        write!(f, "{kind} {}", go::quote(&self.key))
    }
}

/// Drops the spans that a prefix contains: a transaction may change a key only once. Exact keys
/// come first, so that a namespace exists before its objects.
pub fn disjoint(spans: BTreeSet<Span>) -> Vec<Span> {
    let mut spans = Vec::from_iter(spans);
    spans.dedup_by(|next, kept| !kept.is_exact && next.key.starts_with(&kept.key));
    spans.sort_by_key(|span| !span.is_exact);
    spans
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_spans_cover_each_key_once() {
        let span = |word: &str| {
            word.strip_suffix('*')
                .map_or(Span::exact(word), Span::prefix)
        };
        for (given, expected) in [
            ("b* a* b*", "a* b*"),
            ("ab* a a* ac", "a*"),
            ("ab* a ab z", "a z ab*"),
            ("a ab", "a ab"),
        ] {
            let expected: Vec<_> = expected.split(' ').map(span).collect();
            assert_eq!(disjoint(given.split(' ').map(span).collect()), expected);
        }
    }
}
