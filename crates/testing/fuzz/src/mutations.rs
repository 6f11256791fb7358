//! Changes bytes at random.

/// Bytes that mean something to many decoders.
const MARKS: &[u8] = b"\0\x01\x7f\x80\xff\"\\{}[],:%&= \n0";

/// A changed copy of one of the samples. The same seed gives the same bytes.
pub(crate) fn changed(samples: &[&[u8]], seed: u64) -> Vec<u8> {
    let mut rng = SeededRng(seed);
    let mut bytes = rng.of(samples).to_vec();
    for _ in 0..=rng.below(4) {
        rng.change(&mut bytes, samples);
    }
    bytes
}

/// A seeded SplitMix64 random number generator.
struct SeededRng(u64);

impl SeededRng {
    fn roll(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `bound`, or 0.
    fn below(&mut self, bound: usize) -> usize {
        (self.roll() % bound.max(1) as u64) as usize
    }

    fn of<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    /// A part of up to 16 bytes.
    fn part<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let rest = &bytes[self.below(bytes.len())..];
        &rest[..self.below(17).min(rest.len())]
    }

    fn change(&mut self, bytes: &mut Vec<u8>, samples: &[&[u8]]) {
        let at = self.below(bytes.len());
        let rest = bytes.len() - at;
        match self.below(6) {
            0 if rest > 0 => bytes[at] ^= 1 << self.below(8),
            1 if rest > 0 => bytes[at] = self.of(MARKS),
            2 => bytes.truncate(at),
            3 => drop(bytes.drain(at..at + self.below(17).min(rest))),
            4 => {
                let sample = self.of(samples);
                let part = self.part(sample).to_vec();
                bytes.splice(at..at, part);
            }
            _ => {
                // Lengths and numbers that are too large.
                let high = vec![self.of(MARKS); 1 + self.below(8)];
                let end = at + high.len().min(rest);
                bytes.splice(at..end, high);
            }
        }
    }
}
