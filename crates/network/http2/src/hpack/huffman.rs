//! The Huffman code of HPACK. Source: RFC 7541, section 5.2 and appendix B.

use std::sync::LazyLock;

use super::Malformed;

/// Longest code, in bits.
const BITS_MAX: usize = 30;
/// Codes up to this length are found by one look into a table.
const SHORT_BITS: usize = 8;
/// The end of a text, which is never sent. Only its first bits fill up the last byte.
const END: u16 = 256;

/// The codes, ordered by length and then by symbol. The code of the RFC is built in this order, so
/// the lengths alone define it.
struct Codes {
    /// The symbol that begins with these bits, and the length of its code. Length 0: it is longer.
    short: [(u8, u8); 1 << SHORT_BITS],
    /// For each length: its first code, its number of codes, and where its symbols begin.
    lengths: [(u32, u32, u32); BITS_MAX + 1],
    symbols: Vec<u16>,
}

static CODES: LazyLock<Codes> = LazyLock::new(|| {
    let mut codes = Codes {
        short: [(0, 0); 1 << SHORT_BITS],
        lengths: [(0, 0, 0); BITS_MAX + 1],
        symbols: Vec::with_capacity(BITS.len()),
    };
    let mut next = 0;
    for length in 1..=BITS_MAX {
        next <<= 1;
        let begin = codes.symbols.len();
        let symbols = (0..=END).filter(|&symbol| usize::from(BITS[symbol as usize]) == length);
        codes.symbols.extend(symbols);
        let count = codes.symbols.len() - begin;
        codes.lengths[length] = (next, count as u32, begin as u32);
        if length <= SHORT_BITS {
            for (n, &symbol) in codes.symbols[begin..].iter().enumerate() {
                let first = (next as usize + n) << (SHORT_BITS - length);
                let same = &mut codes.short[first..][..1 << (SHORT_BITS - length)];
                same.fill((symbol as u8, length as u8));
            }
        }
        next += count as u32;
    }
    assert_eq!(next, 1 << BITS_MAX, "the lengths make a complete code");
    codes
});

/// Decodes a text and appends it to `text`.
pub(crate) fn decode(coded: &[u8], text: &mut Vec<u8>) -> Result<(), Malformed> {
    let codes = &*CODES;
    // The last `count` bits of `bits` are not decoded yet.
    let (mut bits, mut count) = (0u64, 0usize);
    for &byte in coded {
        bits = bits << 8 | u64::from(byte);
        count += 8;
        while let Some((symbol, length)) = codes.first(bits, count) {
            if symbol == END {
                return Err(Malformed("the end of a text within it"));
            }
            text.push(symbol as u8);
            count -= length;
        }
        if count >= BITS_MAX {
            return Err(Malformed("no such Huffman code"));
        }
    }
    let padding = (1u64 << count) - 1;
    if count > 7 || bits & padding != padding {
        return Err(Malformed("wrong end of a Huffman text"));
    }
    Ok(())
}

impl Codes {
    /// The symbol at the beginning of the last `count` bits, and the length of its code. `None`:
    /// more bits are needed.
    fn first(&self, bits: u64, count: usize) -> Option<(u16, usize)> {
        let top = |length: usize| (bits >> (count - length)) as u32 & ((1 << length) - 1);
        if count >= SHORT_BITS {
            let (symbol, length) = self.short[top(SHORT_BITS) as usize];
            if length > 0 {
                return Some((u16::from(symbol), usize::from(length)));
            }
        }
        // Either few bits are left, or the code is a long one.
        let least = if count >= SHORT_BITS {
            SHORT_BITS + 1
        } else {
            1
        };
        (least..=count.min(BITS_MAX)).find_map(|length| {
            let (first, codes, begin) = self.lengths[length];
            let offset = top(length).wrapping_sub(first);
            (offset < codes).then(|| (self.symbols[(begin + offset) as usize], length))
        })
    }
}

/// Length of each symbol's code.
#[rustfmt::skip]
const BITS: [u8; 257] = [
    13, 23, 28, 28, 28, 28, 28, 28, 28, 24, 30, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 30, 28, 28, 28, 28, 28, 28, 28, 28, 28,
    6, 10, 10, 12, 13, 6, 8, 11, 10, 10, 8, 11, 8, 6, 6, 6, 5, 5, 5, 6, 6, 6, 6, 6, 6, 6, 7, 8, 15, 6, 12, 10,
    13, 6, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 7, 8, 7, 8, 13, 19, 13, 14, 6,
    15, 5, 6, 5, 6, 5, 6, 6, 6, 5, 7, 7, 6, 6, 6, 5, 6, 7, 6, 5, 5, 6, 7, 7, 7, 7, 7, 15, 11, 14, 13, 28,
    20, 22, 20, 20, 22, 22, 22, 23, 22, 23, 23, 23, 23, 23, 24, 23, 24, 24, 22, 23, 24, 23, 23, 23, 23, 21, 22, 23, 22, 23, 23, 24,
    22, 21, 20, 22, 22, 23, 23, 21, 23, 22, 22, 24, 21, 22, 23, 23, 21, 21, 22, 21, 23, 22, 23, 23, 20, 22, 22, 22, 23, 22, 22, 23,
    26, 26, 20, 19, 22, 23, 22, 25, 26, 26, 26, 27, 27, 26, 24, 25, 19, 21, 26, 27, 27, 26, 27, 24, 21, 21, 26, 26, 28, 27, 27, 27,
    20, 24, 20, 21, 22, 21, 21, 23, 22, 22, 25, 25, 24, 24, 26, 23, 26, 27, 26, 26, 27, 27, 27, 27, 27, 28, 27, 27, 27, 27, 27, 26,
    30,
];

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(text: &[u8]) -> Vec<u8> {
        let codes = &*CODES;
        let mut bits = String::new();
        for &byte in text {
            let place = codes.symbols.iter().position(|&s| s == u16::from(byte));
            let place = place.expect("every byte has a code") as u32;
            let length = usize::from(BITS[usize::from(byte)]);
            let (first, _, begin) = codes.lengths[length];
            bits += &format!("{:0length$b}", first + place - begin);
        }
        while !bits.len().is_multiple_of(8) {
            bits.push('1');
        }
        let bytes = bits.as_bytes().chunks(8);
        bytes
            .map(|eight| eight.iter().fold(0, |byte, bit| byte << 1 | (bit - b'0')))
            .collect()
    }

    fn decoded(coded: &[u8]) -> Result<Vec<u8>, Malformed> {
        let mut text = Vec::new();
        decode(coded, &mut text).map(|()| text)
    }

    #[test]
    fn every_byte_has_its_code_beside_every_other() {
        // Source: RFC 7541, appendix C.4.1.
        let example = b"\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(decoded(example).expect("the RFC's"), b"www.example.com");
        for a in 0..=255 {
            for b in 0..=255 {
                assert_eq!(decoded(&encode(&[a, b])), Ok(vec![a, b]));
            }
        }
    }

    #[test]
    fn an_end_that_no_encoder_writes_is_refused() {
        for wrong in [&b"\xff\xff\xff\xff"[..], b"\xff", b"\x1f\xff", b"\x18"] {
            assert!(decoded(wrong).is_err(), "{wrong:x?}");
        }
        assert_eq!(decoded(b"\x1f"), Ok(vec![b'a']));
    }
}
