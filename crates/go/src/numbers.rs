//! Integers in Go's notation, as the options of etcd and the flags of its tools have them.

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

    /// The reason in the words of Go's package `strconv`.
    pub fn strconv_text(self) -> &'static str {
        match self {
            NumberError::Syntax => "invalid syntax",
            NumberError::Range => "value out of range",
        }
    }
}

/// Go's `strconv.ParseUint` with base 0: decimal, `0x`, `0o`, `0b` or a leading `0` for octal.
/// Allows `_` between digits.
pub fn read_uint(text: &str) -> Result<u64, NumberError> {
    let lower = text.to_ascii_lowercase();
    let (radix, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, &lower[..]),
    };
    let prefixed = digits.len() < lower.len();
    let digits = digits
        .strip_prefix('_')
        .filter(|_| prefixed)
        .unwrap_or(digits);
    if digits.is_empty()
        || digits.starts_with(['_', '+', '-'])
        || digits.ends_with('_')
        || digits.contains("__")
    {
        return Err(NumberError::Syntax);
    }
    let plain = digits.replace('_', "");
    if !plain.chars().all(|c| c.is_digit(radix)) {
        return Err(NumberError::Syntax);
    }
    u64::from_str_radix(&plain, radix).map_err(|_| NumberError::Range)
}

/// Go's `strconv.ParseInt` with base 0.
pub fn read_int(text: &str) -> Result<i64, NumberError> {
    let (negative, rest) = match text.strip_prefix('-') {
        Some(rest) => (true, rest),
        None => (false, text.strip_prefix('+').unwrap_or(text)),
    };
    let size = i128::from(read_uint(rest)?);
    let number = if negative { -size } else { size };
    i64::try_from(number).map_err(|_| NumberError::Range)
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
            assert_eq!(read_uint(text), Ok(number), "{text}");
        }
        for text in [
            "", "-1", "+1", "1.5", "9a", "_1", "1_", "1__0", "0x", " 1", "0_x1",
        ] {
            assert_eq!(read_uint(text), Err(NumberError::Syntax), "{text}");
        }
        assert_eq!(read_uint("18446744073709551616"), Err(NumberError::Range));
        assert_eq!(read_int("-9223372036854775808"), Ok(i64::MIN));
        assert_eq!(read_int("9223372036854775808"), Err(NumberError::Range));
        assert_eq!(read_int("--1"), Err(NumberError::Syntax));
    }
}
