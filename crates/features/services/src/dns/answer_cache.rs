//! Caches expensive DNS answers until their keys change, so a query costs the same for ten
//! instances as for ten thousand.

use std::collections::BTreeMap;
use std::rc::Rc;

use hickory_proto::rr::RecordType;

use super::record::Answer;
use crate::directory::Directory;

/// An answer from fewer keys is kept only if it is that of one service, which few changes outdate.
const WORK_MIN: usize = 16;
/// Estimate of what an answer or a record takes beside its data.
const OVERHEAD: usize = 256;

struct Kept {
    answer: Rc<Answer>,
    /// That of the directory when it was made.
    index: u64,
}

/// Cached DNS answers by record type and name.
pub(super) struct AnswerCache {
    by_kind: BTreeMap<u16, BTreeMap<Box<str>, Kept>>,
    bytes: usize,
    /// Beyond this size, all is forgotten.
    pub bytes_max: usize,
}

impl AnswerCache {
    pub(super) fn new(bytes_max: usize) -> AnswerCache {
        AnswerCache {
            by_kind: BTreeMap::new(),
            bytes: 0,
            bytes_max,
        }
    }

    pub(super) fn clear(&mut self) {
        *self = AnswerCache::new(self.bytes_max);
    }

    pub(super) fn answer(
        &mut self,
        directory: &Directory,
        name: &str,
        kind: RecordType,
        now_ms: u64,
        make: impl FnOnce() -> Answer,
    ) -> Rc<Answer> {
        if let Some(answers) = self.by_kind.get_mut(&kind.into())
            && let Some(Kept { answer, index }) = answers.get(name)
        {
            let service = answer.service.as_deref();
            let index_of = |name| {
                directory.note_lookup(name);
                directory.index_of(name).max(directory.names_index())
            };
            if service.map_or(directory.index(), index_of) <= *index && now_ms < answer.expires_ms {
                return answer.clone();
            }
            self.bytes -= size_of_answer(answer);
            answers.remove(name);
        }
        let answer = Rc::new(make());
        if (answer.work >= WORK_MIN || answer.service.is_some()) && now_ms < answer.expires_ms {
            let bytes = size_of_answer(&answer);
            if self.bytes + bytes > self.bytes_max {
                self.clear();
            }
            self.bytes += bytes;
            let kept = Kept {
                answer: answer.clone(),
                index: directory.index(),
            };
            self.by_kind
                .entry(kind.into())
                .or_default()
                .insert(name.into(), kept);
        }
        answer
    }
}

fn size_of_answer(answer: &Answer) -> usize {
    let records = answer.records.iter().map(|record| {
        let glue = record.glue.as_ref().map_or(0, |glue| glue.records.len());
        record.data.len() + OVERHEAD * (1 + glue)
    });
    4 * OVERHEAD + records.sum::<usize>()
}
