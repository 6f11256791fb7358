//! A heavy-hitter table of fixed size.
//!
//! A name's hash selects a set of four slots. A name that finds no slot subtracts its load from all
//! four, and takes the first slot that has nothing left, as in the Misra-Gries algorithm. So rare
//! names only displace each other, and counts are lower bounds.

use crate::Counts;

const WAYS: usize = 4;

/// One cache line. The 64-bit hash stands for the name.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Set {
    hashes: [u64; WAYS],
    /// 0 in a slot that any name may take.
    loads: [u64; WAYS],
}

/// Allocates at its first use.
#[derive(Clone, Default)]
pub(crate) struct Table<Name, const SETS: usize> {
    sets: Vec<Set>,
    slots: Vec<(Name, Counts)>,
}

impl<Name: Clone + Default, const SETS: usize> Table<Name, SETS> {
    /// `load` is that of `counts`. `set_name` runs if the name gets a new slot.
    pub(crate) fn add(
        &mut self,
        hash: u64,
        counts: &Counts,
        load: u64,
        set_name: impl FnOnce(&mut Name),
    ) {
        if self.sets.is_empty() {
            self.allocate();
        }
        let index = (hash >> 32) as usize % SETS;
        let set = &mut self.sets[index];
        if let Some(way) = set.hashes.iter().position(|known| *known == hash) {
            set.loads[way] += load;
            self.slots[index * WAYS + way].1.add(counts);
            return;
        }
        let way = (0..WAYS).min_by_key(|way| set.loads[*way]).unwrap_or(0);
        let paid = load.min(set.loads[way]);
        set.loads = set.loads.map(|held| held - paid);
        if set.loads[way] > 0 {
            return;
        }
        (set.hashes[way], set.loads[way]) = (hash, load);
        let slot = &mut self.slots[index * WAYS + way];
        set_name(&mut slot.0);
        slot.1 = *counts;
    }

    #[cold]
    fn allocate(&mut self) {
        self.sets = vec![Set::default(); SETS];
        self.slots = vec![Default::default(); SETS * WAYS];
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = &(Name, Counts)> {
        self.slots
            .iter()
            .filter(|(_, counts)| *counts != Counts::default())
    }
}

/// Continues a hash, so that one pass over a key gives the hashes of all its prefixes.
pub(crate) fn hash(mut state: u64, bytes: &[u8]) -> u64 {
    fn mix(word: u64) -> u64 {
        let product = u128::from(word) * 0x9e37_79b9_7f4a_7c15;
        product as u64 ^ (product >> 64) as u64
    }
    let (words, rest) = bytes.as_chunks();
    for word in words {
        state = mix(state ^ u64::from_le_bytes(*word));
    }
    // The leading 1 distinguishes the lengths.
    let last = rest
        .iter()
        .fold(1, |word, byte| word << 8 | u64::from(*byte));
    mix(state ^ last)
}
