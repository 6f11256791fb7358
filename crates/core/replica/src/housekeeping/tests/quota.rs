//! The quota under random overwrites: dead records cause no alarm, and the files stay bounded.

use storage::disk::enumerate::Rng;

use super::*;

const QUOTA: u64 = 400_000;

/// Overwrites random keys, and compacts after every 4% of them.
struct Load {
    driver: Driver,
    rng: Rng,
    keys: u64,
    value_bytes: usize,
    /// Bytes that rewrites have read.
    rewritten: u64,
}

impl Load {
    /// Stores keys until they have `bytes`.
    fn new(quota: Option<u64>, segment_bytes: u64, bytes: u64, seed: u64) -> Load {
        let params = state::Params {
            quota_bytes: quota,
            ..state::Params::default()
        };
        let mut rng = Rng(seed);
        let mut load = Load {
            driver: Driver::with(SWEEP_VERSIONS, params, segment_bytes),
            value_bytes: 300 + rng.below(3_000) as usize,
            rng,
            keys: 0,
            rewritten: 0,
        };
        while load.driver.view().live_bytes() < bytes {
            assert!(load.put(load.keys));
            load.keys += 1;
        }
        load
    }

    /// Returns whether the quota had room.
    fn put(&mut self, key: u64) -> bool {
        let mut request = put("");
        let fields = request.put.get_or_insert_default();
        fields.key = key.to_string().into();
        fields.value = vec![b'v'; self.value_bytes].into();

        let job = self.driver.job(vec![(request, Some(Ticket(1)))]);
        let mut effects = Vec::new();
        let stepped = self.driver.scheduler.step([job], &mut effects);
        stepped.expect("the disk works");
        let has_room = effects.iter().any(
            |effect| matches!(effect, Effect::Completion(all) if all[0].applied.outcome.is_ok()),
        );
        self.driver.perform(&mut effects);
        has_room
    }

    /// Returns whether the quota had room for all writes.
    fn round(&mut self) -> bool {
        let has_room = (0..self.keys / 25).all(|_| {
            let key = self.rng.below(self.keys);
            self.put(key)
        });
        let compaction = self.driver.compact(Ticket(2));
        self.driver.turn(vec![compaction, Input::Checkpoint]);
        while self.driver.hashed.is_some() || self.driver.scheduler.is_sweeping() {
            self.driver.turn(Vec::new());
        }
        has_room
    }

    fn run_store_worker(&mut self) {
        while let Some(job) = &self.driver.storing {
            if let StoreJob::Rewrite(rewrite) = job {
                self.rewritten += rewrite.bytes();
            }
            let stored = self.driver.store().expect("the disk has room");
            self.driver.turn(vec![stored]);
        }
    }
}

#[test]
fn overwrites_of_up_to_90_percent_of_the_quota_fit_and_the_files_stay_below_it() {
    for (seed, percent) in (1..).zip([55, 68, 80, 90]) {
        for segment_bytes in [QUOTA / 40, QUOTA / 4, 10 * QUOTA] {
            let case = format!("{percent}% in segments of {segment_bytes}");
            let bytes = QUOTA * percent / 100;
            let mut load = Load::new(Some(QUOTA), segment_bytes, bytes, seed + segment_bytes);
            for round in 0..50 {
                assert!(load.round(), "{case}: no space in round {round}");
                load.run_store_worker();
                let bytes = load.driver.view().file_bytes();
                assert!(bytes < QUOTA, "{case}: {bytes} bytes in round {round}");
            }
        }
    }
}

#[test]
fn a_store_far_below_its_quota_rewrites_as_much_as_one_without_a_quota() {
    let [limited, unlimited] = [Some(QUOTA), None].map(|quota| {
        let mut load = Load::new(quota, QUOTA / 40, QUOTA * 2 / 5, 7);
        for _ in 0..100 {
            assert!(load.round());
            load.run_store_worker();
        }
        load.rewritten
    });
    assert!(unlimited > 0);
    assert_eq!(limited, unlimited);
}

#[test]
fn without_rewrites_the_files_end_at_twice_the_quota() {
    let mut load = Load::new(Some(QUOTA), QUOTA / 40, QUOTA / 2, 3);
    assert!((0..1_000).any(|_| !load.round()), "the files have no bound");
    let bytes = load.driver.view().file_bytes();
    assert!(bytes.abs_diff(2 * QUOTA) < 4_000, "{bytes} bytes");

    load.run_store_worker();
    assert!(load.driver.view().file_bytes() < QUOTA && load.round());
}
