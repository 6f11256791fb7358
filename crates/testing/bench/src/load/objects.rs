//! Values that compress like the objects of a Kubernetes control plane: 2.3x to 3.6x with Zstandard.
//!
//! Each value is a random slice of one generated text, so producing it costs only a copy. The text
//! is much larger than a compression frame, so values in the same frame rarely overlap.

use super::keys::Random;
use std::sync::LazyLock;

const TEXT_BYTES: usize = 1 << 20;
const WORDS: &str = "annotations apiVersion conditions container controller creation effect \
    fields generation image kubernetes labels lastProbe limits manager memory message metadata \
    mountPath namespace operation owner policy reason requests resources restart scheduler \
    service status termination volumes";

static TEXT: LazyLock<String> = LazyLock::new(|| {
    let words: Vec<&str> = WORDS.split(' ').collect();
    let (mut random, mut text) = (Random::new(1), String::new());
    while text.len() < TEXT_BYTES {
        let [group, name] = [(); 2].map(|()| words[random.below(words.len() as u64) as usize]);
        text += &format!(r#""{group}.{name}":"{:08x}","#, random.below(1 << 32));
    }
    text
});

/// Replaces the content of `out` with a value of `bytes` bytes.
pub(crate) fn write(bytes: usize, random: &mut Random, out: &mut Vec<u8>) {
    out.clear();
    while out.len() < bytes {
        let rest = &TEXT.as_bytes()[random.below(TEXT_BYTES as u64) as usize..];
        out.extend_from_slice(&rest[..rest.len().min(bytes - out.len())]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Real objects were measured with this frame size and level. The `store` section checks real segments.
    #[test]
    fn values_compress_like_real_objects() {
        let (mut random, mut value) = (Random::new(7), Vec::new());
        for bytes in [500, 1_000, 4_000, 20_000] {
            let mut frame = Vec::new();
            while frame.len() < 16 << 10 {
                write(bytes, &mut random, &mut value);
                assert_eq!(value.len(), bytes);
                frame.extend(&value);
            }
            let ratio = frame.len() as f64 / zstd::bulk::compress(&frame, 1).unwrap().len() as f64;
            assert!((2.3..=3.6).contains(&ratio), "{bytes} B: {ratio}");
        }
    }
}
