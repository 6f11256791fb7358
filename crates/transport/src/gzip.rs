//! Compresses the page of metrics for clients that ask for it.
//!
//! Source: Prometheus `client_golang`, `promhttp/http.go` and its `NegotiateContentEncoding`.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;

/// Whether these values of `Accept-Encoding` rank gzip above no compression. As in promhttp, names
/// are in lower case, and a tie means no compression: so does `*`.
pub fn is_preferred<'a>(values: impl Iterator<Item = &'a [u8]>) -> bool {
    let (mut gzip, mut identity) = (0_f64, 0_f64);
    for value in values.filter_map(|value| str::from_utf8(value).ok()) {
        // The rest of a value is ignored after its first mistake.
        for (name, weight) in value.split(',').map_while(coding) {
            match name {
                "gzip" => gzip = gzip.max(weight),
                "identity" | "*" => identity = identity.max(weight),
                _ => {}
            }
        }
    }
    gzip > identity
}

/// Reads `name` or `name;q=0.5`.
fn coding(text: &str) -> Option<(&str, f64)> {
    let (name, weight) = text.split_once(';').unwrap_or((text, "q=1"));
    let (name, weight) = (name.trim(), weight.trim().strip_prefix("q=")?);
    if name.is_empty() || !weight.starts_with(['0', '1']) {
        return None;
    }
    Some((name, weight.parse().ok()?))
}

pub fn compress(data: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let written = encoder.write_all(data).and_then(|()| encoder.finish());
    written.expect("memory takes what is written to it")
}
