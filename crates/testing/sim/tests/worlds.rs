//! A few worlds of each theme. `quorate-sim --ci` runs thousands.

use clap::ValueEnum as _;
use sim::plan::{Options, Theme};

#[test]
fn worlds_of_every_theme_pass_all_checks() {
    for &theme in Theme::value_variants() {
        for seed in 1..=5 {
            let run = sim::world::run(&Options {
                seed,
                seconds: 100,
                members: None,
                faults: true,
                theme,
            });
            assert_eq!(run.failure, None, "{theme:?}, seed {seed}");
            if let Some(violation) = sim::checker::check(&run.history).first() {
                panic!("{theme:?}, seed {seed}: {violation}");
            }
        }
    }
}
