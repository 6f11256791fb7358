//! Sequences of messages in temporary files, so that their number does not determine memory use.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Write as _};
use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;

use crate::error::{Error, Result};
use crate::temporary::{Input, Temporary};

const BUFFER_BYTES: usize = 64 << 10;

pub(crate) struct Spool<M> {
    file: BufWriter<Temporary>,
    kind: PhantomData<M>,
}

impl<M: Message + Default> Spool<M> {
    pub(crate) fn new(scratch: Option<&Path>) -> Result<Self> {
        let file = Temporary::new(scratch).map_err(Error::Temporary)?;
        Ok(Spool {
            file: BufWriter::with_capacity(BUFFER_BYTES, file),
            kind: PhantomData,
        })
    }

    pub(crate) fn add(&mut self, message: &M) -> Result<()> {
        let bytes = message.encode_to_vec();
        let length = bytes.len().to_ne_bytes();
        self.file
            .write_all(&length)
            .and_then(|()| self.file.write_all(&bytes))
            .map_err(Error::Temporary)
    }

    /// Reads from the first message. Add none after this, because both share the file position.
    pub(crate) fn read(&mut self) -> Result<Reader<M>> {
        self.file.flush().map_err(Error::Temporary)?;
        let file = self.file.get_ref().reader().map_err(Error::Temporary)?;
        Ok(Reader {
            file: BufReader::with_capacity(BUFFER_BYTES, file),
            kind: PhantomData,
        })
    }
}

pub(crate) struct Reader<M> {
    file: BufReader<Box<dyn Input>>,
    kind: PhantomData<M>,
}

impl<M: Message + Default> Iterator for Reader<M> {
    type Item = Result<M>;

    fn next(&mut self) -> Option<Result<M>> {
        let mut read = || -> io::Result<Option<M>> {
            if self.file.fill_buf()?.is_empty() {
                return Ok(None);
            }
            let mut length = [0; size_of::<usize>()];
            self.file.read_exact(&mut length)?;
            let mut bytes = vec![0; usize::from_ne_bytes(length)];
            self.file.read_exact(&mut bytes)?;
            Ok(Some(M::decode(Bytes::from(bytes))?))
        };
        read().map_err(Error::Temporary).transpose()
    }
}

/// An external merge sort.
pub(crate) struct Sorter<M> {
    scratch: Option<PathBuf>,
    run_bytes: usize,
    pending: Vec<M>,
    pending_bytes: usize,
    runs: Vec<Reader<M>>,
}

impl<M: Message + Default + Ord> Sorter<M> {
    /// Keeps about `run_bytes` in memory, and the rest in a [`Temporary`].
    pub(crate) fn new(scratch: Option<&Path>, run_bytes: usize) -> Self {
        Sorter {
            scratch: scratch.map(Path::to_owned),
            run_bytes,
            pending: Vec::new(),
            pending_bytes: 0,
            runs: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, message: M) -> Result<()> {
        self.pending_bytes += size_of::<M>() + message.encoded_len();
        self.pending.push(message);
        if self.pending_bytes >= self.run_bytes {
            self.write_run()?;
        }
        Ok(())
    }

    fn write_run(&mut self) -> Result<()> {
        let mut run = Spool::new(self.scratch.as_deref())?;
        self.pending.sort_unstable();
        self.pending
            .drain(..)
            .try_for_each(|message| run.add(&message))?;
        self.pending_bytes = 0;
        self.runs.push(run.read()?);
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Result<Sorted<M>> {
        self.write_run()?;
        let mut sorted = Sorted {
            runs: self.runs,
            heads: BinaryHeap::new(),
        };
        (0..sorted.runs.len()).try_for_each(|run| sorted.advance(run))?;
        Ok(sorted)
    }
}

pub(crate) struct Sorted<M> {
    runs: Vec<Reader<M>>,
    /// The smallest unread message of each run.
    heads: BinaryHeap<Reverse<(M, usize)>>,
}

impl<M: Message + Default + Ord> Sorted<M> {
    pub(crate) fn peek(&self) -> Option<&M> {
        self.heads.peek().map(|Reverse((message, _))| message)
    }

    pub(crate) fn pop(&mut self) -> Result<Option<M>> {
        let Some(Reverse((message, run))) = self.heads.pop() else {
            return Ok(None);
        };
        self.advance(run)?;
        Ok(Some(message))
    }

    fn advance(&mut self, run: usize) -> Result<()> {
        if let Some(message) = self.runs[run].next() {
            self.heads.push(Reverse((message?, run)));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_runs_merge_into_one_order() {
        let scratch = tempfile::tempdir().unwrap();
        let mut sorter = Sorter::<u64>::new(Some(scratch.path()), 500);
        for n in 0..1000 {
            sorter.add(n * 387 % 1000).unwrap();
        }
        assert!(sorter.runs.len() > 10);

        let mut sorted = sorter.finish().unwrap();
        assert!(std::iter::from_fn(|| sorted.pop().unwrap()).eq(0..1000));
    }
}
