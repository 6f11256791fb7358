//! Follows etcd's common runbooks on static clusters of etcd and of Quorate.
//!
//! Quorate must complete each one with the same steps and without a command of its own. The run on
//! etcd shows that the steps are right.

mod site;

use super::scenario::MEMBERS;
use super::{Outcome, concurrently};
use conformance::programs;
use conformance::suite::note;
use site::{Site, TOKEN};
use std::time::Instant;

const ALL: [usize; MEMBERS] = [0, 1, 2];

#[derive(PartialEq)]
enum Etcd {
    Succeeds,
    /// Old and new data meet under the same IDs, so the result depends on timing.
    MayFail,
}

fn compare(etcd: Etcd, runbook: fn(&mut Site) -> Outcome) {
    let programs = [programs::etcd_reference(), programs::under_test()].map(Result::unwrap);
    let results = concurrently(&programs, |program| -> Outcome<_> {
        let mut site = Site::start(program)?;
        let began = Instant::now();
        let result = runbook(&mut site).and_then(|()| site.verify_lasting());
        result.map_err(|error| format!("{}: {error}\n{}", program.name, site.logs()))?;
        Ok(began.elapsed())
    });

    for (result, must_succeed) in results.iter().zip([etcd == Etcd::Succeeds, true]).rev() {
        if let Err(error) = result {
            assert!(!must_succeed, "{error}");
        }
    }
    let show = |side: usize| match &results[side] {
        Ok(took) => format!("{} takes {took:.1?}", programs[side].name),
        Err(_) => format!("{} fails", programs[side].name),
    };
    note(&format!("{}, {}", show(0), show(1)));
}

fn restore_in_turn(site: &mut Site, token: &str) -> Outcome {
    site.save_snapshot(0)?;
    site.verify()?;
    for member in ALL {
        site.stop(&[member])?;
        site.restore(member, &ALL, token)?;
        site.boot(&[member])?;
        site.let_members_meet()?;
    }
    site.verify()
}

#[test]
#[ignore = "restarts two clusters several times"]
fn members_are_restored_in_turn_with_the_same_token() {
    compare(Etcd::MayFail, |site| restore_in_turn(site, TOKEN));
}

#[test]
#[ignore = "restarts two clusters several times"]
fn members_are_restored_in_turn_with_new_tokens() {
    compare(Etcd::Succeeds, |site| {
        restore_in_turn(site, "second")?;
        restore_in_turn(site, "third")
    });
}

#[test]
#[ignore = "restarts two clusters several times"]
fn one_snapshot_is_restored_four_times() {
    compare(Etcd::Succeeds, |site| {
        site.save_snapshot(0)?;
        for _ in 0..4 {
            site.verify()?;
            site.stop(&ALL)?;
            for member in ALL {
                site.restore(member, &ALL, TOKEN)?;
            }
            site.boot(&ALL)?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "restarts two clusters several times"]
fn all_members_are_stopped_wiped_and_started() {
    compare(Etcd::Succeeds, |site| {
        site.stop(&ALL)?;
        for member in ALL {
            site.cluster.wipe(member)?;
        }
        site.keys.clear();
        site.boot(&ALL)
    });
}

/// The steps of kubespray's quorum recovery.
#[test]
#[ignore = "restarts two clusters several times"]
fn the_survivor_is_restored_from_its_own_snapshot_and_the_others_are_added() {
    compare(Etcd::Succeeds, |site| {
        site.kill(&[1, 2]);
        site.save_snapshot(0)?;
        site.stop(&[0])?;
        site.restore(0, &[0], TOKEN)?;
        site.boot(&[0])?;
        site.verify()?;

        site.add_empty(1)?;
        site.add_empty(2)
    });
}

#[test]
#[ignore = "restarts two clusters several times"]
fn a_forced_cluster_outlasts_its_returning_members_and_adds_them_again() {
    compare(Etcd::Succeeds, |site| {
        // A forced start drops what its WAL does not show as committed, which can be the last write.
        site.commit_empty_entry()?;
        site.kill(&[1, 2]);
        site.stop(&[0])?;
        site.cluster.start_with(0, &["--force-new-cluster"]);
        site.verify()?;
        site.stop(&[0])?;
        site.boot(&[0])?;
        site.verify()?;

        site.boot(&[1, 2])?;
        site.let_members_meet()?;
        site.verify_on(&[0])?;
        site.kill(&[1, 2]);

        site.add_empty(1)?;
        site.add_empty(2)
    });
}

#[test]
#[ignore = "restarts two clusters several times"]
fn a_removed_host_boots_empty_and_is_added_again() {
    compare(Etcd::Succeeds, |site| {
        let id = site.cluster.id(2)?;
        site.stop(&[2])?;
        site.etcdctl(0, &format!("member remove {id:x}"))?;
        site.cluster.wipe(2)?;

        site.boot(&[2])?;
        site.let_members_meet()?;
        site.verify_on(&[0, 1])?;
        site.kill(&[2]);
        site.add_empty(2)
    });
}

#[test]
#[ignore = "restarts two clusters several times"]
fn each_directory_moves_to_a_new_disk() {
    compare(Etcd::Succeeds, |site| {
        for member in ALL {
            site.stop(&[member])?;
            site.verify()?;
            site.use_new_directory(member);
            site.move_data(member)?;
            site.boot(&[member])?;
            site.verify()?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "restarts two clusters several times"]
fn a_directory_moves_after_a_premature_start_on_the_empty_disk() {
    compare(Etcd::Succeeds, |site| {
        site.stop(&[2])?;
        site.use_new_directory(2);
        site.boot(&[2])?;
        site.let_members_meet()?;
        site.verify_on(&[0, 1])?;

        site.kill(&[2]);
        site.move_data(2)?;
        site.boot(&[2])
    });
}

#[test]
#[ignore = "restarts two clusters several times"]
fn each_directory_moves_to_a_new_address() {
    compare(Etcd::Succeeds, |site| {
        for member in ALL {
            let id = site.cluster.id(member)?;
            site.stop(&[member])?;
            site.use_new_directory(member);
            site.move_data(member)?;

            site.cluster[member].change_ports();
            let url = site.cluster[member].peer_url();
            let update = format!("member update {id:x} --peer-urls={url}");
            site.etcdctl((member + 1) % MEMBERS, &update)?;

            let listed = site.cluster.initial_cluster();
            site.cluster[member].set_initial_cluster(&listed, "new");
            site.boot(&[member])?;
            site.verify()?;
        }
        Ok(())
    });
}
