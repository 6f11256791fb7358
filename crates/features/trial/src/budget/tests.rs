//! Seeded properties of the budget.

use super::*;
use crate::tests::dice;

const DAY_MS: u64 = 86_400_000;
const ENDPOINTS: [&str; 3] = ["a", "b", "c"];
const POLL: Duration = Duration::from_millis(100);

fn sizes(file: u64, in_use: u64) -> Sizes {
    Sizes { file, in_use }
}

fn restarted(budget: &Budget) -> Budget {
    serde_json::from_value(serde_json::to_value(budget).expect("JSON")).expect("a budget")
}

#[test]
fn a_harmful_request_stays_on_one_member_and_a_harmless_one_is_allowed() {
    for seed in 0..50 {
        let mut below = dice(seed);
        let mut budget = Budget::default();
        let mut now_ms = DAY_MS;
        // For watches and for snapshots, the member that has failed, and when.
        let mut victims: [Option<(&str, u64)>; 2] = [None; 2];

        for _ in 0..300 {
            let step_ms = [below(1_000), below(100_000), DAY_MS][below(3) as usize];
            now_ms += step_ms;
            let endpoint = ENDPOINTS[below(3) as usize];
            let revisions = 1 + below(3_000) as i64;
            let bytes = below(6 << 20);
            let (request, kind) = match below(3) {
                0 => (Request::OldWatch(Backlog { revisions, bytes }), 0),
                1 => (Request::CatchUp, 1),
                _ => (Request::Comparison, 1),
            };

            let is_large = kind == 0 && (revisions > 2_000 || bytes > 4 << 20);
            let is_held = victims[kind]
                .is_some_and(|(victim, at_ms)| victim != endpoint || now_ms < at_ms + 60_000);
            if budget.ask(request, endpoint, now_ms).is_err() {
                assert!(is_large || is_held || step_ms < DAY_MS, "seed {seed}");
                continue;
            }
            assert!(!is_large && !is_held, "seed {seed}");

            let ending = [Ending::Completed, Ending::Abandoned, Ending::Harmed][below(3) as usize];
            let is_killed = ending != Ending::Completed && below(2) == 0;
            if !is_killed {
                budget.ended(ending, now_ms);
            }
            budget = restarted(&budget);
            let responds = |name: &str| name != endpoint || ending != Ending::Harmed;
            budget.surveyed(
                &ENDPOINTS.map(|name| (name.to_owned(), responds(name))),
                now_ms,
            );
            match ending {
                Ending::Completed => victims[kind] = None,
                Ending::Abandoned => {}
                Ending::Harmed => victims[kind] = Some((endpoint, now_ms)),
            }
        }
    }
}

#[test]
fn a_member_that_leaves_the_endpoints_releases_the_others_after_the_hold() {
    let mut budget = Budget::default();
    budget.ask(Request::CatchUp, "a", 0).expect("a permit");
    budget.surveyed(&[("b".to_owned(), true)], 0);
    assert!(budget.ask(Request::CatchUp, "b", 59_000).is_err());
    assert!(budget.ask(Request::CatchUp, "b", 60_000).is_ok());
}

#[test]
fn a_crash_loop_takes_about_one_snapshot_an_hour_and_a_harmful_loop_five_a_day() {
    for (ending, expected) in [(Ending::Abandoned, 24..40), (Ending::Harmed, 5..6)] {
        let mut budget = Budget::default();
        let mut count = 0;
        for now_ms in (DAY_MS..2 * DAY_MS).step_by(10_000) {
            count += u32::from(budget.ask(Request::CatchUp, "a", now_ms).is_ok());
            budget.ended(ending, now_ms);
        }
        assert!(expected.contains(&count), "{count}");
        assert!(
            budget.ask(Request::CatchUp, "a", 0).is_ok(),
            "a clock that went back"
        );
    }
}

#[test]
fn successful_runs_never_wait() {
    let mut budget = Budget::default();
    for now_ms in 0..20 {
        budget.ask(Request::CatchUp, "a", now_ms).expect("a permit");
        budget.ended(Ending::Completed, now_ms);
        assert!(budget.comparison_wait(now_ms).is_zero());
        budget.comparison_began(now_ms);
        assert!(!budget.comparison_wait(now_ms).is_zero());
        budget.comparison_succeeded();
    }
}

#[test]
fn a_backlog_of_unknown_size_counts_as_the_whole_database() {
    let baseline = Baseline {
        compacted: 0,
        sizes: vec![(1, 900)],
    };
    assert_eq!(baseline.backlog_bytes(1, 1_000, false), 100);
    assert_eq!(baseline.backlog_bytes(1, 1_000, true), 1_000);
    assert_eq!(baseline.backlog_bytes(2, 1_000, false), 1_000);
}

#[test]
fn only_a_watch_that_falls_behind_is_closed() {
    let lasts = |written: i64, received: i64, bytes: i64| {
        let mut guard = WatchGuard::default();
        (1..100).all(|poll| {
            let revision = poll * written;
            guard.allows((poll - 1) * received, revision, (revision * bytes) as u64)
        })
    };
    assert!(lasts(10_000, 10_000, 100_000));
    assert!(!lasts(1_000, 900, 10));
    assert!(!lasts(10, 5, 100_000));
}

#[test]
fn repeated_downloads_never_reach_the_quota() {
    const QUOTA: u64 = 32 << 20;
    let mut below = dice(1);
    for _ in 0..200 {
        let live = below(QUOTA / 10 * 8);
        let growth = 10_000 + below(QUOTA / 20);
        let mut file_bytes = live;
        for _ in 0..20 {
            let mut guard = QuotaGuard::new(sizes(file_bytes, live), Some(QUOTA));
            assert!(
                guard.allows(sizes(file_bytes, live), POLL),
                "an idle member"
            );
            let mut in_use = live + growth;
            while guard.allows(sizes(file_bytes.max(in_use), in_use), POLL) {
                in_use += growth;
            }
            // The cancellation takes another interval.
            file_bytes = file_bytes.max(in_use + growth);
            assert!(file_bytes < QUOTA / 20 * 19, "{live} {growth}");
        }
    }
}

#[test]
fn a_file_that_grows_beside_free_pages_ends_the_download() {
    let mut guard = QuotaGuard::new(sizes(600, 100), Some(1_000));
    assert!(guard.allows(sizes(650, 110), POLL));
    assert!(!guard.allows(sizes(720, 120), POLL));
}

#[test]
fn a_poll_is_due_before_the_growth_so_far_can_reach_the_ceiling() {
    let mut guard = QuotaGuard::new(sizes(600, 100), Some(1_000));
    assert!(guard.allows(sizes(600, 100), POLL));
    assert_eq!(guard.poll_timeout(), Duration::MAX);
    assert!(guard.allows(sizes(600, 200), POLL));
    assert_eq!(guard.poll_timeout(), 6 * POLL);
    assert!(guard.allows(sizes(600, 200), POLL));
    assert_eq!(guard.poll_timeout(), 18 * POLL);
}
