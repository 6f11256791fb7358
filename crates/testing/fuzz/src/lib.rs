//! Makes a test of a decoder a fuzz target. Only tests use this crate.
//!
//! An ordinary run replays the target's corpus, and tries changed copies of the test's samples. They
//! are the same in each run; `QUORATE_MUTATIONS=1000000` makes more of them. `scripts/fuzz.sh` runs
//! the same tests under libFuzzer, and adds the inputs that reach new code to the corpus.

#[cfg(feature = "guided")]
mod guided;
mod mutations;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Changed samples of each target.
const ROUNDS: u64 = 3000;

/// Calls `decode` with many inputs. If it panics, prints the input.
///
/// # Panics
/// If the target has no file in `corpus/`. Begin with an empty one.
pub fn target(name: &str, samples: &[&[u8]], mut decode: impl FnMut(&[u8])) {
    let mut decode = |bytes: &[u8]| {
        let _shown = ShownAtPanic(bytes);
        decode(bytes);
    };
    #[cfg(feature = "guided")]
    if let Some(folder) = std::env::var_os("QUORATE_FUZZ") {
        return guided::run(folder.as_ref(), name, samples, &mut decode);
    }
    corpus(name).iter().for_each(|input| decode(input));
    let rounds = std::env::var("QUORATE_MUTATIONS");
    for seed in 0..rounds.map_or(ROUNDS, |rounds| rounds.parse().expect("a number")) {
        decode(&mutations::changed(samples, seed));
    }
}

/// The stored inputs of a target. Its file has a line of base64 for each.
fn corpus(name: &str) -> Vec<Vec<u8>> {
    let path = format!("{}/corpus/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(&path).expect(&path);
    let inputs = text.lines().map(|line| STANDARD.decode(line).expect(&path));
    inputs.collect()
}

struct ShownAtPanic<'a>(&'a [u8]);

impl Drop for ShownAtPanic<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the bytes were b\"{}\"", self.0.escape_ascii());
        }
    }
}
