//! Truth values in Go's notation, as etcd's options and the parameters of the v2 API have them.

/// Go's `strconv.ParseBool`.
pub fn read_bool(text: impl AsRef<[u8]>) -> Option<bool> {
    match text.as_ref() {
        b"1" | b"t" | b"T" | b"true" | b"TRUE" | b"True" => Some(true),
        b"0" | b"f" | b"F" | b"false" | b"FALSE" | b"False" => Some(false),
        _ => None,
    }
}
