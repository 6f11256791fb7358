//! Keeps the catalog's recent responses, by their requests. Pure.

use std::collections::HashMap;

use super::document::Written;

/// Estimate of the memory of a response beside its body and its request.
const OVERHEAD: usize = 256;

#[derive(Default)]
pub(super) struct Cache {
    kept: HashMap<String, Kept>,
    bytes: usize,
    /// The size of the largest response since the last sweep. It does not count against the limit,
    /// because its clients would otherwise each have a copy.
    largest: usize,
}

struct Kept {
    written: Written,
    size: usize,
    was_used: bool,
}

impl Cache {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// A response that is as of `version` of the directory, or later.
    pub(super) fn get(&mut self, request: &str, version: u64) -> Option<Written> {
        let kept = self.kept.get_mut(request);
        let kept = kept.filter(|kept| kept.written.version >= version)?;
        kept.was_used = true;
        Some(kept.written.clone())
    }

    pub(super) fn remove(&mut self, request: &str) {
        self.bytes -= self.kept.remove(request).map_or(0, |kept| kept.size);
    }

    /// A response beyond `bytes_max` replaces the previous such one. Otherwise a full cache takes nothing
    /// until a sweep has made room.
    pub(super) fn insert(&mut self, request: String, written: Written, bytes_max: usize) {
        self.remove(&request);
        let size = OVERHEAD + request.len() + written.body.len();
        if size > bytes_max && self.largest > bytes_max {
            self.retain(|kept| kept.size <= bytes_max);
        }
        if self.bytes + size > bytes_max + self.largest.max(size) {
            return;
        }
        self.bytes += size;
        self.largest = self.largest.max(size);
        let kept = Kept {
            written,
            size,
            was_used: true,
        };
        self.kept.insert(request, kept);
    }

    /// Drops the responses that were not used since the last sweep.
    pub(super) fn sweep(&mut self) {
        self.retain(|kept| std::mem::take(&mut kept.was_used));
    }

    fn retain(&mut self, mut is_kept: impl FnMut(&mut Kept) -> bool) {
        self.kept.retain(|_, kept| is_kept(kept));
        let sizes = || self.kept.values().map(|kept| kept.size);
        (self.bytes, self.largest) = (sizes().sum(), sizes().max().unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_keeps_one_large_response_beside_its_limit_and_only_those_in_use() {
        let mut cache = Cache::default();
        for (request, size) in [("a", 100), ("b", 50_000), ("c", 40_000), ("d", 100)] {
            let written = Written {
                body: vec![0; size].into(),
                version: 5,
                index: 5,
                doubt: None,
            };
            cache.insert(request.to_owned(), written, 1_000);
        }
        let has = |cache: &mut Cache, request, version| cache.get(request, version).is_some();
        let kept = ["a", "b", "c", "d"].map(|request| has(&mut cache, request, 5));
        assert_eq!(kept, [true, false, true, true]);
        assert!(!has(&mut cache, "a", 6));

        cache.sweep();
        assert!(has(&mut cache, "a", 4));
        cache.sweep();
        assert_eq!(cache.bytes(), OVERHEAD + 101);
    }
}
