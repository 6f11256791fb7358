//! Compresses pages of metrics and messages of gRPC.

use std::io::Write as _;

use flate2::Compression;
use flate2::write::GzEncoder;

pub fn compress(data: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    let written = encoder.write_all(data).and_then(|()| encoder.finish());
    written.expect("memory takes what is written to it")
}
