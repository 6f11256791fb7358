//! Keeps answers that took long to make, until their keys change. So a query costs the same for ten
//! instances and for ten thousand.

use std::collections::BTreeMap;
use std::rc::Rc;

use hickory_proto::rr::RecordType;

use super::record::Answer;
use crate::directory::Directory;

/// An answer from fewer keys is made again as quickly as it is written.
const WORK_MIN: usize = 16;
/// Beyond this size, all is forgotten.
const BYTES_MAX: usize = 32 << 20;
/// Estimate of what an answer or a record takes beside its data.
const OVERHEAD: usize = 256;

struct Kept {
    answer: Rc<Answer>,
    /// That of the directory when it was made.
    index: u64,
}

#[derive(Default)]
pub(super) struct Memo {
    by_kind: BTreeMap<u16, BTreeMap<Box<str>, Kept>>,
    bytes: usize,
}

impl Memo {
    pub(super) fn answer(
        &mut self,
        directory: &Directory,
        name: &str,
        kind: RecordType,
        make: impl FnOnce() -> Answer,
    ) -> Rc<Answer> {
        if let Some(answers) = self.by_kind.get_mut(&kind.into())
            && let Some(Kept { answer, index }) = answers.get(name)
        {
            let service = answer.service.as_deref();
            if service.map_or(directory.index(), |name| directory.index_of(name)) <= *index {
                return answer.clone();
            }
            self.bytes -= size_of_answer(answer);
            answers.remove(name);
        }
        let answer = Rc::new(make());
        if answer.work >= WORK_MIN {
            let bytes = size_of_answer(&answer);
            if self.bytes + bytes > BYTES_MAX {
                *self = Memo::default();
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
