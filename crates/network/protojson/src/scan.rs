//! Finds the end of a JSON value while its text arrives, and names mistakes in Go's words.
//!
//! Memory is bounded: a byte for each open bracket, and no more brackets than Go allows. Source: Go
//! `encoding/json`, `scanner.go`.

/// Brackets that may be open at once.
const DEPTH_MAX: usize = 10_000;

/// Reads one value.
#[derive(Debug)]
pub struct Scanner {
    state: State,
    /// What is open, from the outside.
    open: Vec<Open>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Open {
    /// An object whose next value is a name.
    Name,
    /// An object whose next value belongs to a name.
    Value,
    List,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Value,
    /// After `[`.
    ValueOrEnd,
    Name,
    /// After `{`.
    NameOrEnd,
    String,
    Escape,
    /// Digits that are left of `\uXXXX`.
    Hex(u8),
    Minus,
    Zero,
    Digits,
    Point,
    Fraction,
    Exponent,
    ExponentSign,
    ExponentDigits,
    /// A word, and how many of its letters have come.
    Word(&'static str, usize),
    /// After a value.
    End,
}

impl Default for Scanner {
    fn default() -> Self {
        Scanner {
            state: State::Value,
            open: Vec::new(),
        }
    }
}

impl Scanner {
    /// Reads on. Returns the length of `text` that still belongs to the value, if it has ended.
    ///
    /// # Errors
    /// Go's text for what is wrong.
    pub fn read(&mut self, text: &[u8]) -> Result<Option<usize>, String> {
        for (at, byte) in text.iter().enumerate() {
            if self.is_over() {
                return Ok(Some(at));
            }
            if self.step(*byte)? {
                return Ok(Some(at));
            }
        }
        Ok(self.is_over().then_some(text.len()))
    }

    /// Whether the text may end here: a number at the end has no other sign of its end.
    pub fn may_end(&self) -> bool {
        use State::{Digits, End, ExponentDigits, Fraction, Zero};
        self.open.is_empty()
            && matches!(self.state, End | Zero | Digits | Fraction | ExponentDigits)
    }

    /// Whether nothing but blanks has come.
    pub fn is_blank(&self) -> bool {
        self.open.is_empty() && self.state == State::Value
    }

    fn is_over(&self) -> bool {
        self.open.is_empty() && self.state == State::End
    }

    /// Takes one byte. Returns whether it is the first one behind the value.
    fn step(&mut self, byte: u8) -> Result<bool, String> {
        use State::*;
        let is_blank = matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
        self.state = match (self.state, byte) {
            (Value | ValueOrEnd | Name | NameOrEnd, _) if is_blank => return Ok(false),
            (ValueOrEnd, b']') | (NameOrEnd, b'}') => {
                self.open.pop();
                End
            }
            (Value | ValueOrEnd, _) => self.begin(byte)?,
            (Name | NameOrEnd, b'"') => String,
            (Name | NameOrEnd, _) => {
                return Err(wrong(byte, "looking for beginning of object key string"));
            }
            (String, b'"') => End,
            (String, b'\\') => Escape,
            (String, 0..0x20) => return Err(wrong(byte, "in string literal")),
            (String, _) => String,
            (Escape, b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"') => String,
            (Escape, b'u') => Hex(4),
            (Escape, _) => return Err(wrong(byte, "in string escape code")),
            (Hex(left), _) if byte.is_ascii_hexdigit() => match left {
                1 => String,
                _ => Hex(left - 1),
            },
            (Hex(_), _) => return Err(wrong(byte, "in \\u hexadecimal character escape")),
            (Minus, b'0') => Zero,
            (Minus, b'1'..=b'9') | (Digits, b'0'..=b'9') => Digits,
            (Minus, _) => return Err(wrong(byte, "in numeric literal")),
            (Zero | Digits, b'.') => Point,
            (Point | Fraction, b'0'..=b'9') => Fraction,
            (Point, _) => return Err(wrong(byte, "after decimal point in numeric literal")),
            (Zero | Digits | Fraction, b'e' | b'E') => Exponent,
            (Exponent, b'+' | b'-') => ExponentSign,
            (Exponent | ExponentSign | ExponentDigits, b'0'..=b'9') => ExponentDigits,
            (Exponent | ExponentSign, _) => {
                return Err(wrong(byte, "in exponent of numeric literal"));
            }
            (Word(word, at), _) if byte == word.as_bytes()[at] => match at + 1 {
                end if end == word.len() => End,
                next => Word(word, next),
            },
            (Word(word, at), _) => {
                let expected = char::from(word.as_bytes()[at]);
                let why = format!("in literal {word} (expecting '{expected}')");
                return Err(wrong(byte, &why));
            }
            (Zero | Digits | Fraction | ExponentDigits | End, _) => {
                return self.after_value(byte, is_blank);
            }
        };
        Ok(false)
    }

    /// The first byte of a value.
    fn begin(&mut self, byte: u8) -> Result<State, String> {
        Ok(match byte {
            b'{' => self.open(byte, Open::Name, State::NameOrEnd)?,
            b'[' => self.open(byte, Open::List, State::ValueOrEnd)?,
            b'"' => State::String,
            b'-' => State::Minus,
            b'0' => State::Zero,
            b'1'..=b'9' => State::Digits,
            b't' => State::Word("true", 1),
            b'f' => State::Word("false", 1),
            b'n' => State::Word("null", 1),
            _ => return Err(wrong(byte, "looking for beginning of value")),
        })
    }

    fn open(&mut self, byte: u8, what: Open, next: State) -> Result<State, String> {
        if self.open.len() == DEPTH_MAX {
            return Err(wrong(byte, "exceeded max depth"));
        }
        self.open.push(what);
        Ok(next)
    }

    fn after_value(&mut self, byte: u8, is_blank: bool) -> Result<bool, String> {
        let Some(open) = self.open.last_mut() else {
            return Ok(true);
        };
        self.state = match (*open, byte) {
            _ if is_blank => State::End,
            (Open::Name, b':') => {
                *open = Open::Value;
                State::Value
            }
            (Open::Value, b',') => {
                *open = Open::Name;
                State::Name
            }
            (Open::List, b',') => State::Value,
            (Open::Value, b'}') | (Open::List, b']') => {
                self.open.pop();
                State::End
            }
            (Open::Name, _) => return Err(wrong(byte, "after object key")),
            (Open::Value, _) => return Err(wrong(byte, "after object key:value pair")),
            (Open::List, _) => return Err(wrong(byte, "after array element")),
        };
        Ok(false)
    }
}

fn wrong(byte: u8, place: &str) -> String {
    let shown = match byte {
        b'\'' => "\\'".to_owned(),
        b'"' => "\"".to_owned(),
        _ => {
            let quoted = go::quote(char::from(byte).to_string());
            quoted[1..quoted.len() - 1].to_owned()
        }
    };
    format!("invalid character '{shown}' {place}")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a text in two parts, cut anywhere. The outcome must not depend on the cut.
    fn read(text: &str) -> Result<Option<usize>, String> {
        let mut outcomes = (0..=text.len()).map(|cut| {
            let (first, second) = text.as_bytes().split_at(cut);
            let mut scanner = Scanner::default();
            match scanner.read(first)? {
                Some(end) if end < cut => Ok(Some(end)),
                _ => scanner.read(second).map(|end| end.map(|end| cut + end)),
            }
        });
        let first = outcomes.next().expect("a cut at 0");
        assert!(outcomes.all(|outcome| outcome == first), "{text}");
        first
    }

    #[test]
    fn a_value_ends_where_its_last_bracket_closes() {
        assert_eq!(read("{\"a\":[1,{}]}{"), Ok(Some(12)));
        assert_eq!(read("  {} x"), Ok(Some(4)));
        assert_eq!(read("[[],\"]\\\"\\u00e4\"] "), Ok(Some(16)));
        assert_eq!(read("-1.5e+3,"), Ok(Some(7)));
        assert_eq!(read("null{}"), Ok(Some(4)));
        assert_eq!(read("{\"a\": tru"), Ok(None));
    }

    #[test]
    fn mistakes_are_named_as_in_go() {
        for (text, why) in [
            ("x", "'x' looking for beginning of value"),
            ("{'", "'\\'' looking for beginning of object key string"),
            ("{\"a\" 1", "'1' after object key"),
            ("{\"a\":1 2", "'2' after object key:value pair"),
            (
                "{\"a\":1,}",
                "'}' looking for beginning of object key string",
            ),
            ("[1 2", "'2' after array element"),
            ("[1,]", "']' looking for beginning of value"),
            ("\"\n", "'\\n' in string literal"),
            ("\"\\x", "'x' in string escape code"),
            ("\"\\u12g", "'g' in \\u hexadecimal character escape"),
            ("-x", "'x' in numeric literal"),
            ("1.x", "'x' after decimal point in numeric literal"),
            ("1ex", "'x' in exponent of numeric literal"),
            ("nul\"", "'\"' in literal null (expecting 'l')"),
        ] {
            assert_eq!(
                read(text),
                Err(format!("invalid character {why}")),
                "{text}"
            );
        }
    }

    #[test]
    fn brackets_are_counted_and_not_without_end() {
        let mut scanner = Scanner::default();
        assert_eq!(scanner.read(&vec![b'['; DEPTH_MAX]), Ok(None));
        let why = "invalid character '[' exceeded max depth";
        assert_eq!(scanner.read(b"["), Err(why.to_owned()));
    }
}
