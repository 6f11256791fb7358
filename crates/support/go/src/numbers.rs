//! Integers in Go's notation, as the options of etcd and the flags of its tools have them.

use crate::quote;

/// Reason why a text is not a valid number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberError {
    /// Not in Go's notation.
    Syntax,
    /// Too large or too small.
    Range,
}

impl NumberError {
    /// The reason in the words of Go's package `flag`.
    pub fn flag_text(self) -> &'static str {
        match self {
            NumberError::Syntax => "parse error",
            NumberError::Range => "value out of range",
        }
    }

    /// The error that this function of Go's package `strconv` returns for `text`.
    pub fn strconv_text(self, function: &str, text: &str) -> String {
        let why = match self {
            NumberError::Syntax => "invalid syntax",
            NumberError::Range => "value out of range",
        };
        format!("strconv.{function}: parsing {}: {why}", quote(text))
    }
}

/// Go's `strconv.ParseUint`. With `base` 0 the text chooses: decimal, `0x`, `0o`, `0b` or a leading
/// `0` for octal, and `_` may stand between digits.
pub fn read_uint(text: impl AsRef<[u8]>, base: u32) -> Result<u64, NumberError> {
    let text = text.as_ref();
    let (radix, digits) = match (base, text) {
        (0, [b'0', b'x' | b'X', digits @ ..]) => (16, digits),
        (0, [b'0', b'o' | b'O', digits @ ..]) => (8, digits),
        (0, [b'0', b'b' | b'B', digits @ ..]) => (2, digits),
        (0, [b'0', ..]) => (8, text),
        (0, _) => (10, text),
        _ => (base, text),
    };
    let mut number = 0_u64;
    for byte in digits.iter().filter(|byte| base != 0 || **byte != b'_') {
        let digit = char::from(*byte).to_digit(radix);
        let digit = digit.ok_or(NumberError::Syntax)?;
        number = number
            .checked_mul(radix.into())
            .and_then(|number| number.checked_add(digit.into()))
            .ok_or(NumberError::Range)?;
    }
    if digits.is_empty() || text.split(|byte| *byte == b'_').any(<[u8]>::is_empty) {
        return Err(NumberError::Syntax);
    }
    Ok(number)
}

/// Go's `strconv.ParseInt`: as [`read_uint`], after a sign.
pub fn read_int(text: &str, base: u32) -> Result<i64, NumberError> {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    let size = i128::from(read_uint(digits, base)?);
    let number = if text.starts_with('-') { -size } else { size };
    i64::try_from(number).map_err(|_| NumberError::Range)
}

/// As [`read_uint`], with Go's text for an error.
pub fn parse_uint(text: &str, base: u32) -> Result<u64, String> {
    read_uint(text, base).map_err(|why| why.strconv_text("ParseUint", text))
}

/// As [`read_int`], with Go's text for an error.
pub fn parse_int(text: &str, base: u32) -> Result<i64, String> {
    read_int(text, base).map_err(|why| why.strconv_text("ParseInt", text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_follow_go_notation() {
        for (text, number) in [
            ("0", 0),
            ("10", 10),
            ("0x10", 16),
            ("010", 8),
            ("0b11", 3),
            ("1_000", 1000),
            ("0x_f", 15),
        ] {
            assert_eq!(read_uint(text, 0), Ok(number), "{text}");
        }
        for text in [
            "", "-1", "+1", "1.5", "9a", "_1", "1_", "1__0", "0x", " 1", "0_x1",
        ] {
            assert_eq!(read_uint(text, 0), Err(NumberError::Syntax), "{text}");
        }
        assert_eq!(
            read_uint("18446744073709551616", 0),
            Err(NumberError::Range)
        );
        assert_eq!(read_int("-9223372036854775808", 0), Ok(i64::MIN));
        assert_eq!(read_int("9223372036854775808", 0), Err(NumberError::Range));
        assert_eq!(read_int("--1", 0), Err(NumberError::Syntax));
    }
}
