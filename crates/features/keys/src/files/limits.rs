//! The limits on the files. Each applies while reading, so that no input can exhaust the memory.

use std::cell::Cell;
use std::io::{self, BufRead, Read};

/// The largest value of one key. etcd advises against requests above 10 MiB.
pub const VALUE_BYTES_MAX: usize = 32 << 20;
/// Holds, in base64, any key that fits in a request of the default size.
const NAME_BYTES_MAX: usize = 2 << 20;
/// The text of one entry of a document. It holds the largest name and value in base64.
const ENTRY_BYTES_MAX: usize = 48 << 20;

pub(super) fn check_value(value: &[u8]) -> Result<(), String> {
    if value.len() > VALUE_BYTES_MAX {
        return Err(value_limit());
    }
    Ok(())
}

/// Call this before a message quotes the name.
pub(super) fn check_name(name: &str) -> Result<(), String> {
    if name.len() > NAME_BYTES_MAX {
        return Err(format!("a name is limited to {} MiB", NAME_BYTES_MAX >> 20));
    }
    Ok(())
}

fn value_limit() -> String {
    format!("a value is limited to {} MiB", VALUE_BYTES_MAX >> 20)
}

/// Replaces `line` with the next line, including its line break. Returns false at the end.
pub(super) fn read_line(input: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    let length = input
        .take(ENTRY_BYTES_MAX as u64 + 1)
        .read_until(b'\n', line)?;
    if length > ENTRY_BYTES_MAX {
        let problem = format!("a line is limited to {} MiB", ENTRY_BYTES_MAX >> 20);
        return Err(io::Error::other(problem));
    }
    Ok(length > 0)
}

/// Counts the bytes that a parser reads for its current entry.
///
/// The parsers hold a whole string before they return it, so only their input can stop them in time.
#[derive(Default)]
pub(super) struct EntryMeter {
    bytes: Cell<usize>,
    finished: Cell<u64>,
}

impl EntryMeter {
    /// The result fails once the current entry exceeds the limit.
    pub(super) fn reader(&self, input: impl Read) -> impl Read {
        Metered { input, meter: self }
    }

    pub(super) fn finish_entry(&self) {
        self.bytes.set(0);
        self.finished.update(|count| count + 1);
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.bytes.get() > ENTRY_BYTES_MAX {
            return Err(format!(
                "entry {} takes more than {} MiB, including the comments before it; {}",
                self.finished.get() + 1,
                ENTRY_BYTES_MAX >> 20,
                value_limit()
            ));
        }
        Ok(())
    }
}

struct Metered<'a, R> {
    input: R,
    meter: &'a EntryMeter,
}

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.input.read(buffer)?;
        self.meter.bytes.update(|bytes| bytes + length);
        self.meter.check().map_err(io::Error::other)?;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_applies_to_each_entry_and_not_to_the_file() {
        let meter = EntryMeter::default();
        let mut input = meter.reader(io::repeat(b'a'));
        let mut read = |bytes: usize| input.read_exact(&mut vec![0; bytes]);
        read(ENTRY_BYTES_MAX).unwrap();
        meter.finish_entry();
        read(ENTRY_BYTES_MAX).unwrap();

        let error = read(1).unwrap_err().to_string();
        assert!(error.starts_with("entry 2 takes more than"), "{error}");
    }
}
