//! Truth values in Go's notation, as etcd's options and the parameters of the v2 API have them.

use crate::NumberError;

/// Go's `strconv.ParseBool`.
pub fn read_bool(text: impl AsRef<[u8]>) -> Option<bool> {
    match text.as_ref() {
        b"1" | b"t" | b"T" | b"true" | b"TRUE" | b"True" => Some(true),
        b"0" | b"f" | b"F" | b"false" | b"FALSE" | b"False" => Some(false),
        _ => None,
    }
}

/// As [`read_bool`], with Go's text for an error.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    read_bool(text).ok_or_else(|| NumberError::Syntax.strconv_text("ParseBool", text))
}
