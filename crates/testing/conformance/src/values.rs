//! Values of known compressibility. The same number gives the same value.

use std::fmt::Write as _;

use crate::suite::Rng;

/// Bytes that can't be compressed.
#[must_use]
pub fn noise(number: u64, bytes: usize) -> Vec<u8> {
    let mut rng = Rng(number);
    let words = std::iter::repeat_with(|| rng.next_u64().to_le_bytes());
    words.flatten().take(bytes).collect()
}

/// JSON like that of a pod: the same names of fields, other identifiers.
#[must_use]
pub fn pod(number: u64, bytes: usize) -> Vec<u8> {
    let mut rng = Rng(number);
    let mut text = format!(r#"{{"kind":"Pod","metadata":{{"name":"web-{number}"}},"containers":["#);
    while text.len() < bytes {
        let (id, digest, port) = (rng.next_u64(), rng.next_u64(), rng.below(60_000));
        let _ = write!(
            text,
            r#"{{"name":"c{port}","containerID":"containerd://{id:016x}{digest:016x}","imagePullPolicy":"IfNotPresent","ports":[{{"containerPort":{port},"protocol":"TCP"}}],"resources":{{"limits":{{"memory":"{}Mi"}}}},"terminationMessagePath":"/dev/termination-log","ready":true}},"#,
            rng.below(4_096)
        );
    }
    text.truncate(bytes);
    text.into_bytes()
}
