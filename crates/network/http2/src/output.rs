//! Bytes on their way to the client: short ones one after another, and large ones as slices of
//! shared memory.

use std::collections::VecDeque;
use std::io::IoSlice;

use bytes::{Buf as _, Bytes};

/// Shorter data is copied: that costs less than another slice.
const COPIED_MAX: usize = 2 << 10;
/// Own bytes that may be kept after they are sent.
const SENT_MAX: usize = 64 << 10;

#[derive(Debug, Default)]
pub struct Output {
    own: Vec<u8>,
    /// Bytes at the start of `own` that are sent.
    sent: usize,
    /// Data of others, and the place in `own` before which it belongs.
    shared: VecDeque<(usize, Bytes)>,
    shared_bytes: usize,
}

impl Output {
    /// Number of bytes that are not sent yet.
    pub fn len(&self) -> usize {
        self.own.len() - self.sent + self.shared_bytes
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// For bytes that are appended.
    pub fn own(&mut self) -> &mut Vec<u8> {
        &mut self.own
    }

    pub fn push(&mut self, data: Bytes) {
        if data.len() <= COPIED_MAX {
            self.own.extend_from_slice(&data);
        } else {
            self.shared_bytes += data.len();
            self.shared.push_back((self.own.len(), data));
        }
    }

    /// Fills `slices` with the first unsent bytes. Returns how many of them are used.
    pub fn slices<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let (mut at, mut count) = (self.sent, 0);
        let ends = self.shared.iter().map(|(place, data)| (*place, &data[..]));
        for (place, data) in ends.chain([(self.own.len(), &[][..])]) {
            for part in [&self.own[at..place], data] {
                if count == slices.len() {
                    return count;
                }
                if !part.is_empty() {
                    slices[count] = IoSlice::new(part);
                    count += 1;
                }
            }
            at = place;
        }
        count
    }

    /// Forgets the first `count` bytes, which are sent.
    pub fn advance(&mut self, mut count: usize) {
        while let Some((place, data)) = self.shared.front_mut() {
            let own = count.min(*place - self.sent);
            self.sent += own;
            count -= own;
            let shared = count.min(data.len());
            data.advance(shared);
            self.shared_bytes -= shared;
            count -= shared;
            if !data.is_empty() {
                self.compact();
                return;
            }
            self.shared.pop_front();
        }
        assert_eq!(self.shared_bytes, 0, "bytes are counted that are not there");
        self.sent += count;
        assert!(self.sent <= self.own.len(), "more was sent than there was");
        if self.sent == self.own.len() {
            self.own.clear();
            self.sent = 0;
        }
        self.compact();
    }

    /// Gives back the memory of sent bytes, for a client that always leaves some unsent.
    fn compact(&mut self) {
        if self.sent >= SENT_MAX {
            assert!(
                self.shared
                    .front()
                    .is_none_or(|(place, _)| *place >= self.sent),
                "own bytes have overtaken shared ones"
            );
            self.own.drain(..self.sent);
            self.shared
                .iter_mut()
                .for_each(|(place, _)| *place -= self.sent);
            self.sent = 0;
        }
    }

    /// Takes memory for own bytes, if there is none.
    pub fn lend(&mut self, memory: &mut Vec<u8>) {
        assert!(memory.is_empty(), "bytes of another connection");
        if self.own.capacity() == 0 {
            self.own = std::mem::take(memory);
        }
    }

    /// Gives the memory back if everything is sent. So connections that have nothing to send need
    /// none.
    pub fn give_back(&mut self, memory: &mut Vec<u8>) {
        if self.is_empty() {
            *memory = std::mem::take(&mut self.own);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_leave_in_their_order_however_much_is_sent_at_once() {
        let large = |byte| Bytes::from(vec![byte; COPIED_MAX + 1]);
        let parts = [
            large(1),
            large(2),
            Bytes::from_static(b"ab"),
            large(3),
            large(4),
        ];
        for step in [1, 7, COPIED_MAX, COPIED_MAX + 1, COPIED_MAX + 2, 1 << 20] {
            let mut output = Output::default();
            let mut expected = Vec::new();
            for part in &parts {
                output.own().extend_from_slice(b"head");
                output.push(part.clone());
                expected.extend_from_slice(b"head");
                expected.extend_from_slice(part);
            }
            output.own().extend_from_slice(b"end");
            expected.extend_from_slice(b"end");
            assert_eq!(output.len(), expected.len());
            let mut got = Vec::new();
            while !output.is_empty() {
                let mut slices = [IoSlice::new(&[]); 3];
                let used = output.slices(&mut slices);
                let bytes: Vec<u8> = slices[..used].iter().flat_map(|s| s.to_vec()).collect();
                let count = bytes.len().min(step);
                got.extend_from_slice(&bytes[..count]);
                output.advance(count);
            }
            assert!(got == expected, "steps of {step}");
            assert!(output.own.is_empty() && output.shared.is_empty());
        }
    }
}
