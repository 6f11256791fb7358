//! Enumerates every state that a crash may leave of unsynced data. The crash tests of this crate
//! are built on it.
//!
//! A test runs its code on a [`MemDisk`] that records ([`MemDisk::record`]). It then passes each
//! recorded disk to [`crash_states`], which visits every state that a power cut could leave of it.
//!
//! If there are too many states, it visits a seeded sample. The sample always includes the extreme
//! and regular ones: nothing survives, everything survives, each prefix survives, a single write is
//! lost, a single write survives.
//!
//! ```
//! use std::path::Path;
//! use storage::disk::{Disk, MemDisk, Open, enumerate::{Limits, crash_states}};
//!
//! let disk = MemDisk::new();
//! let file = disk.open(Path::new("a"), Open::CreateNew).unwrap();
//! disk.sync_dir(Path::new(".")).unwrap();
//! file.write_at(0, &[1; 1024]).unwrap();
//! let mut states = 0;
//! crash_states(&disk, &Limits::default(), |crashed| {
//!     assert!(crashed.exists(Path::new("a")).unwrap());
//!     states += 1;
//! });
//! assert_eq!(states, 2 * 2 * 2); // two sectors and one length
//! ```

use super::memory::{Chooser, MemDisk};

/// Limit on the number of crash states to visit.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// All states are visited if there are at most this many; otherwise about this many, drawn with
    /// `seed`.
    pub states_max: u64,
    /// Seed of the sample.
    pub seed: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            states_max: 1 << 12,
            seed: 1,
        }
    }
}

/// Calls `visit` with a copy of the disk as each possible crash would leave it. Returns how many
/// were visited.
pub fn crash_states(disk: &MemDisk, limits: &Limits, mut visit: impl FnMut(MemDisk)) -> u64 {
    let options = unsynced(disk);
    let total = options
        .iter()
        .try_fold(1u64, |total, &options| total.checked_mul(options as u64));
    let mut run = |choices: &[usize]| {
        let copy = disk.fork();
        let mut script = Script {
            choices,
            asked: Vec::new(),
        };
        copy.crash(&mut script);
        let asked = script.asked;
        visit(copy);
        asked
    };
    match total {
        Some(total) if total <= limits.states_max => every(limits, &mut run),
        _ => sample(&options, limits, &mut run),
    }
}

/// For each unsynced item, the number of its possible outcomes, in the order in which a crash asks
/// for them when everything survives.
pub fn unsynced(disk: &MemDisk) -> Vec<usize> {
    let mut options = Vec::new();
    disk.fork().crash(&mut |n: usize| {
        options.push(n);
        n - 1
    });
    options
}

/// A small random number generator (splitmix64) for tests and samples: the same seed gives the same
/// numbers on every machine.
#[derive(Clone, Debug)]
pub struct Rng(pub u64);

impl Rng {
    /// The next number.
    pub fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `bound`, which must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "a number below nothing");
        self.draw() % bound
    }
}

impl Chooser for Rng {
    fn choose(&mut self, options: usize) -> usize {
        self.below(options as u64) as usize
    }
}

/// A chooser that answers from a list, with 0 beyond its end, and records the questions.
struct Script<'a> {
    choices: &'a [usize],
    asked: Vec<(usize, usize)>,
}

impl Chooser for Script<'_> {
    fn choose(&mut self, options: usize) -> usize {
        assert!(options >= 2, "a choice among {options}");
        let choice = self
            .choices
            .get(self.asked.len())
            .copied()
            .unwrap_or(0)
            .min(options - 1);
        self.asked.push((choice, options));
        choice
    }
}

/// Visits all combinations of answers; the last answer changes fastest. A question may depend on
/// earlier answers: if the name of a file is lost, its content is not asked about.
fn every(limits: &Limits, run: &mut impl FnMut(&[usize]) -> Vec<(usize, usize)>) -> u64 {
    let mut choices: Vec<usize> = Vec::new();
    let mut visited = 0;
    loop {
        let asked = run(&choices);
        visited += 1;
        let Some(at) = asked
            .iter()
            .rposition(|&(choice, options)| choice + 1 < options)
        else {
            return visited;
        };
        // The estimate may be a little too low, so allow more states than `states_max`, but never
        // loop endlessly.
        if visited > limits.states_max.saturating_mul(4) {
            return visited;
        }
        choices.clear();
        choices.extend(asked[..at].iter().map(|&(choice, _)| choice));
        choices.push(asked[at].0 + 1);
    }
}

fn sample(
    options: &[usize],
    limits: &Limits,
    run: &mut impl FnMut(&[usize]) -> Vec<(usize, usize)>,
) -> u64 {
    let mut rng = Rng(limits.seed);
    let last: Vec<usize> = options.iter().map(|options| options - 1).collect();
    let mut visited = 0;
    let mut visit = |choices: &[usize]| {
        run(choices);
        visited += 1;
    };
    visit(&vec![0; last.len()]);
    visit(&last);
    // The regular states. If there are very many, only every `step`-th.
    let step = (3 * last.len() as u64 / limits.states_max.max(1) + 1) as usize;
    for at in (0..last.len()).step_by(step) {
        let mut prefix = last.clone();
        prefix[at..].fill(0);
        visit(&prefix);
        let mut loss = last.clone();
        loss[at] = 0;
        visit(&loss);
        let mut survivor = vec![0; last.len()];
        survivor[at] = last[at];
        visit(&survivor);
    }
    let mut choices = vec![0; last.len()];
    let drawn = limits
        .states_max
        .saturating_sub(2 + 3 * last.len().div_ceil(step) as u64);
    for _ in 0..drawn {
        // Draw the share of surviving writes for each state. With a fixed share of one half, almost
        // no state would lose nearly everything or nearly nothing.
        let survive_of_8 = rng.below(9);
        for (choice, &options) in choices.iter_mut().zip(options) {
            *choice = if rng.below(8) < survive_of_8 {
                1 + rng.below(options as u64 - 1) as usize
            } else {
                0
            };
        }
        visit(&choices);
    }
    visited
}
